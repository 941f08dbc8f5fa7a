name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  build:
    uses: ./.github/workflows/debian.yml
    with:
      command: |
        grep -x -F "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
        make test dist
  suites:
    uses: ./.github/workflows/suites.yml
  soak:
    uses: ./.github/workflows/debian.yml
    with:
      command: make soak MINUTES=30
  draft:
    needs: [build, suites, soak]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - run: sha256sum --check SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "CHANGELOG.md has the changes and the upgrade steps." ./*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
