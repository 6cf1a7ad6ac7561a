# Runs the tests that are too slow for every push.
name: Soak

on:
  schedule:
    - cron: "17 2 * * 0" # Sundays at 02:17 UTC
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  soak:
    runs-on: ubuntu-24.04
    # The maximum for a hosted runner.
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      # There is no cache, so this also tests the set-up of a fresh machine.
      - run: .ci/in-debian make soak
        # Leaves time to upload the log.
        timeout-minutes: 340
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        if: ${{ !cancelled() }}
        with:
          name: soak-log
          path: target/soak.log
