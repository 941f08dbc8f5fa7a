name: Long tier
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  suites:
    uses: ./.github/workflows/suites.yml
  soak:
    uses: ./.github/workflows/debian.yml
    with:
      command: make soak MINUTES=30
  soak-with-servers:
    uses: ./.github/workflows/debian.yml
    with:
      command: make soak MINUTES=10 ONLY='schedules_on_ceph|schemathesis'
