# Runs the checks that are too long for the gate, and `cargo deny`: every night, on request, and before each release.
name: long

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  long:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # The checks install Debian's packages, and start containers and network namespaces.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
        with:
          cache: long
      - run: .ci/run long
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: long-logs
          path: target/verify
