# Runs the lanes of the gate, `scripts/verify`, side by side on every change.
name: gate

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # The upgrade tests start clusters of each release. The binaries are built only when the list of releases changes.
  releases:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/cache@v4
        with:
          path: target/releases
          key: releases-${{ runner.arch }}-${{ hashFiles('scripts/releases') }}
      - run: |
          git config --global --add safe.directory '*'
          scripts/releases build target/releases
          tar --create --file=releases.tar --directory=target/releases .
      - uses: actions/upload-artifact@v4
        with:
          name: releases
          path: releases.tar
          retention-days: 1

  lane:
    needs: releases
    strategy:
      fail-fast: false
      matrix:
        lane: [rust, lint, clients, interop, deploy]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The gate installs Debian's packages, and its tests mount disks and make network namespaces.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/toolchains
        with:
          cache: ${{ matrix.lane }}
      - uses: actions/download-artifact@v4
        with:
          name: releases
      - run: |
          mkdir /opt/releases
          tar --extract --file=releases.tar --directory=/opt/releases
          rm releases.tar
      - run: .ci/run ${{ matrix.lane }}
        env:
          JETON_RELEASES: /opt/releases

  # The optimized build is too slow for a lane.
  size:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      - uses: Swatinem/rust-cache@v2
      - run: scripts/size
