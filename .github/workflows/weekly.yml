name: Weekly

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # `cargo xtask test --long` in parts, because a job is stopped after six hours. Nothing is cached, so this also shows
  # that every download still works.
  long:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        part: [host, cluster, workloads, workloads-stale, other-areas]
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    env:
      CARGO_PROFILE_DEV_INCREMENTAL: "false"
      PART: ${{ matrix.part }}
    steps:
      - uses: actions/checkout@v4
        with:
          # The test of rolling upgrades builds an old commit.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - run: cargo xtask doctor --install --yes --for tests --for interop --for long-tests
      - name: Install MinIO and Traefik
        run: |
          micromamba create -y -c conda-forge -p "$RUNNER_TEMP/servers" minio-server traefik
          ln -s "$RUNNER_TEMP"/servers/bin/minio "$RUNNER_TEMP"/servers/bin/traefik /usr/local/bin
      - name: cargo xtask test --long
        shell: bash
        run: |
          case $PART in
            host) selection=(--host-only) ;;
            workloads) selection=(--no-ignored workloads) ;;
            # The builds come before these three hours, and the last test may end more than an hour after them.
            workloads-stale) selection=(--stale --for 3h workloads) ;;
            other-areas) mapfile -t selection < <(sed -n 's/^mod \(.*\);$/\1/p' tests/qemu/main.rs | grep -vx -e cluster -e workloads) ;;
            *) selection=("$PART") ;;
          esac
          cargo xtask test --long --junit "target/junit-$PART.xml" "${selection[@]}"
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: test-results-${{ matrix.part }}
          path: |
            target/junit*.xml
            target/xtask/serial
            tests/long-run.tsv
