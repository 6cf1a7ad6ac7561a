# Builds, tests and drafts a release for a version tag. docs/internals/releasing.md explains how to sign and publish the draft.
name: Release

on:
  push:
    tags: ["v[0-9]+.*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

env:
  # The version that .tools/release/with-toolchain.sh requires.
  RUSTUP_TOOLCHAIN: 1.100.1
  CARGO_INCREMENTAL: 0
  CARGO_PROFILE_DEV_DEBUG: false

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # Later jobs download by id. Any job can replace an artifact of a given name, and the tests install unpinned tools.
    outputs:
      artifact: ${{ steps.upload.outputs.artifact-id }}
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - name: Check that the tag matches the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Check the release keys
        run: .tools/release/check-keys.sh
        env:
          MESH30K_RELEASE_KEYS: ${{ vars.MESH30K_RELEASE_KEYS }}
      - uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-version: 2.9.0-0
          init-shell: none
      - name: Install the tools
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          sudo apt-get update
          sudo apt-get install --yes debian-archive-keyring libclang-dev mmdebstrap python3-venv
      - run: make release
        env:
          MESH30K_RELEASE_URL: ${{ github.server_url }}/${{ github.repository }}/releases/latest/download
          MESH30K_RELEASE_KEYS: ${{ vars.MESH30K_RELEASE_KEYS }}
          MESH30K_NETWORKS: ${{ vars.MESH30K_NETWORKS }}
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        id: upload
        with:
          name: release
          path: target/publish
          if-no-files-found: error

  try:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.build.outputs.artifact }}
          path: publish
      - name: Install the release and run the demo
        run: |
          sh publish/install.sh publish
          ~/.local/bin/mesh30k testnet up --once
      - name: Run the container image
        run: |
          docker load --input publish/*-"$(uname -m)"-linux.oci.tar
          docker run --rm "mesh30k:${GITHUB_REF_NAME#v}" --version
      # These tests pin job results and state roots, and use the real seccomp filter.
      - name: Test the sandbox and the ledger on this architecture
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          .tools/setup.sh --tests
          cargo test --locked --package mesh30k-sandbox --package mesh30k-ledger

  # Nothing is published for macOS, so the draft does not wait for this job.
  macos:
    runs-on: macos-15
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - name: Install the tools
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          brew install cargo-nextest hledger minisign
      - run: cargo build --locked --package mesh30k
      # The whole-system tests and the benchmarks need Linux.
      - run: cargo nextest run --locked --workspace --exclude mesh30k-tests --exclude mesh30k-bench --exclude mesh30k-fuzz
      - name: Run the demo
        if: ${{ !cancelled() }}
        run: target/debug/mesh30k testnet up --once

  draft:
    needs: [build, try]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          artifact-ids: ${{ needs.build.outputs.artifact }}
          path: publish
      - run: gh release create "$GITHUB_REF_NAME" publish/* --draft --verify-tag --title "mesh30k ${GITHUB_REF_NAME#v}" --notes "See CHANGELOG.md."
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
