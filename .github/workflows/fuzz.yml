# Builds the fuzz targets, and runs each for three minutes: every week, and before a release.
name: Fuzz

on:
  workflow_call:
  workflow_dispatch:
  schedule:
    - cron: "41 3 * * 1"

permissions:
  contents: read

jobs:
  fuzz:
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup default "$(sed -n 's/^RUST=//p' deploy/toolchain.sh)"
      - run: tests/fuzz/run 180
      - name: Keep the inputs, with those that failed
        if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: fuzz-inputs
          path: ~/.cache/tercet/target/fuzz/corpora
