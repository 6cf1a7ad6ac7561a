# Tests every push and pull request. The run as an ordinary user also finds tests that need root and do not declare it.
name: Test

on:
  push:
  pull_request:

# A new commit cancels the run for the previous commit of its pull request.
concurrency:
  group: test-${{ github.event.pull_request.number || github.run_id }}
  cancel-in-progress: true

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        user: [root, ordinary]
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - uses: actions/cache@668228422ae6a00e4ad889ee87cd7109ec5666a7 # v5.0.4
        with:
          # See .tools/dependency-cache.sh.
          path: ~/.cache/mesh30k/dependencies
          key: dependencies-${{ matrix.user }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/run', '.tools/setup.sh') }}
      - name: Test as root on Debian, with the optional tools
        if: matrix.user == 'root'
        run: .ci/in-debian bash .ci/run
      - name: Test as an ordinary user on Ubuntu
        if: matrix.user == 'ordinary'
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          make test
        env:
          # The runner's own Rust is newer than the oldest version that we support.
          RUSTUP_TOOLCHAIN: 1.100.1
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: ${{ !cancelled() && matrix.user == 'root' }}
        with:
          name: junit-${{ matrix.user }}
          path: target/nextest/extended/junit.xml
