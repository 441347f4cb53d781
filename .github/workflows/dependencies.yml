name: Dependencies

on:
  push:
    branches: [main]
  pull_request:
    paths: ["**/Cargo.toml", "**/Cargo.lock", deny.toml, .github/workflows/dependencies.yml]
  # Advisories also appear while nothing changes here.
  schedule:
    - cron: "43 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  deny:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    strategy:
      fail-fast: false
      matrix:
        workspace: [., crates/compiler, crates/test-guest]
    steps:
      - uses: actions/checkout@v4
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny@0.19.0
      - run: cargo deny --locked --manifest-path ${{ matrix.workspace }}/Cargo.toml check
