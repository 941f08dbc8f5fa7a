# The other workflows run their commands here. Debian 12 gives a program that needs only glibc 2.34.
name: Run on Debian 12
on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
permissions:
  contents: read
jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      # A newer clippy has new lints, so the version is fixed.
      image: rust:1.95-bookworm
      # Tests create namespaces, control groups and loop devices. Their overlays need a file system that is no overlay.
      options: --privileged --init --cgroupns=host --volume /mnt/cache:/cache --volume /tmp
    env:
      XDG_CACHE_HOME: /cache
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/cache@v4
        with:
          path: /cache/tresor/rocksdb
          key: rocksdb-${{ hashFiles('Cargo.lock', 'scripts/rocksdb.sh') }}
      - run: rustup component add clippy rustfmt && git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: bash -ec "$COMMAND"
        env:
          COMMAND: ${{ inputs.command }}
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: /cache/tresor/target/dist
          if-no-files-found: ignore
