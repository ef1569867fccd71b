# Prepares a container of rust:1-bookworm for `.ci/run`, which installs all other tools itself.
name: toolchains
description: Installs Python, Node.js, Go, Maven and micromamba, and restores the caches.

inputs:
  cache:
    description: Names the caches. Jobs that build the same things should use the same name.
    required: true

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        git config --global --add safe.directory "$PWD"
        apt-get update
        apt-get install --yes --no-install-recommends \
          maven openjdk-17-jdk-headless python3-pip python3-venv xz-utils zstd
        # Java takes the home folder from the user's account, and not from HOME.
        mkdir -p "$HOME/.m2"
        ln -sfnT "$HOME/.m2" /root/.m2
    - uses: actions/setup-node@v4
      with:
        node-version: 20
    - uses: actions/setup-go@v5
      with:
        go-version-file: packages/go/go.mod
        cache: false
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cache }}
    - uses: actions/cache@v4
      with:
        # Jeton's own Java packages must come from the commit under test.
        path: |
          ~/.cache/go-build
          ~/.cache/pip
          ~/.m2/repository/*/*
          !~/.m2/repository/io/github
          ~/.npm
          ~/go/pkg/mod
        key: packages-${{ inputs.cache }}-${{ hashFiles('**/go.sum', '**/package-lock.json', '**/pom.xml', '**/check') }}
        restore-keys: packages-${{ inputs.cache }}-
