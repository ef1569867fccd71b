# Builds the packages for a version's tag, and attaches them to a draft of the release. It makes no container images.
# The draft is made only if the gate and the long checks pass.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/gate.yml

  long:
    uses: ./.github/workflows/long.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # The packages are made with Debian's tools.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - name: Check that the tag names the version of the source
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Install the tools that make the packages
        run: |
          git config --global --add safe.directory "$PWD"
          apt-get update
          apt-get install --yes --no-install-recommends help2man jq npm python3-venv
      - run: packaging/release-all target/out
      - run: tar --create --file=jeton-packages.tar --directory=target/out .
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: jeton-packages.tar

  draft:
    needs: [gate, long, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." jeton-packages.tar
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
