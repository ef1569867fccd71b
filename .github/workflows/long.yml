# Runs the checks that are too long for the gate, each as a job of its own: every night, on request, and before each release.
name: long

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  # Builds the optimized program that all checks use, and lists the checks.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1-bookworm
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
      - uses: Swatinem/rust-cache@v2
      - run: |
          git config --global --add safe.directory "$PWD"
          scripts/size
      - uses: actions/upload-artifact@v4
        with:
          name: optimized
          path: target/release/jeton
          retention-days: 1
      - id: list
        run: |
          names=$(scripts/verify --list long | awk '$1 ~ /^long-/ && $1 != "long-size" { print "\"" $1 "\"" }' | paste -sd,)
          echo "parts=[$names]" >>"$GITHUB_OUTPUT"

  check:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.build.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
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
      # The gate's workflow fills this cache. Without it, the checks that need released binaries build them.
      - uses: actions/cache/restore@v4
        with:
          path: target/releases
          key: releases-${{ runner.arch }}-${{ hashFiles('scripts/releases') }}
      - uses: actions/download-artifact@v4
        with:
          name: optimized
          path: target/optimized
      - run: |
          chmod +x "$JETON"
          .ci/run ${{ matrix.part }}
        env:
          JETON: target/optimized/jeton
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.part }}
          path: target/verify
