name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  # Nothing is cached, so no other workflow can change what is signed.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100.1-bookworm
      # The build needs a mount namespace.
      options: --privileged --init
    env:
      RUSTUP_TOOLCHAIN: 1.100.1
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: The tag is the workspace's version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: xtask/release/pin-debian.sh
        env:
          DEBIAN_SNAPSHOTS: ${{ vars.DEBIAN_SNAPSHOTS }}
      - run: cargo xtask doctor --install --yes --for build --for programs --for linux-containers --for iso --for qcow2 --for vm-bios
      - run: cargo xtask release --public-key "$UPDATE_PUBLIC_KEY"
        env:
          UPDATE_PUBLIC_KEY: ${{ vars.UPDATE_PUBLIC_KEY }}
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist

  # Only this job has the secret key. It runs neither cargo nor anything that the build has produced.
  draft:
    needs: build
    environment: release
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist
      - run: sha256sum --check SHA256SUMS
        working-directory: dist
      - name: Sign the update
        env:
          UPDATE_KEY: ${{ secrets.UPDATE_KEY }}
        run: printenv UPDATE_KEY | base64 --decode | xtask/release/sign-update.sh dist /dev/stdin
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "RayOS ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md." dist/*
