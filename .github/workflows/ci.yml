name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - part: quick
            command: .ci/run
          # The kernel that is flashed. Its build is too long for .ci/run.
          - part: optimised
            command: cargo xtask test --interop --release
    container:
      # Debian 12 is the system whose packages the tests are written against.
      image: rust:1.100-bookworm
      # The lab network needs network namespaces and tap devices.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - id: rust
        run: |
          version=$(rustc --version | cut -d' ' -f2)
          echo "version=$version" >>"$GITHUB_OUTPUT"
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      # Cargo reuses the dependencies in these directories, and builds our own crates again because their sources are newer.
      - uses: actions/cache@v4
        with:
          key: dependencies-${{ matrix.part }}-${{ steps.rust.outputs.version }}-${{ hashFiles('**/Cargo.lock', 'Cargo.toml', '.cargo/config.toml', 'xtask/src/examples.rs') }}
          path: |
            /usr/local/cargo/registry/cache
            /usr/local/cargo/registry/index
            target/compiler
            target/debug
            target/guest
            target/init
            target/loader
            target/quick
            target/release
            target/x86_64-unknown-none
            target/xtask/*==*
            target/xtask/*@*
            target/xtask/components
            target/xtask/linux
            target/xtask/zig
      - run: ${{ matrix.command }}
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: test-results-${{ matrix.part }}
          path: |
            target/junit*.xml
            target/xtask/serial
