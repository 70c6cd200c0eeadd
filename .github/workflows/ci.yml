name: CI

on:
  workflow_call:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        command: [.ci/run, tests/run --long]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: .github/install-micromamba
      # Only this version makes the lints fail.
      - run: rustup default "$(sed -n 's/^LINTED_RUST=//p' tests/run)"
      - uses: actions/cache@27d5ce7f107fe9357f9df03efb73ab90386fccae # v5.0.5
        with:
          path: |
            ~/.cache/tercet
            ~/.cargo/registry
          key: ${{ runner.os }}-${{ hashFiles('Cargo.lock', 'tests/run') }}
      # The runner's default compiler predates C23.
      - run: sudo ln -s "$(command -v gcc-14)" /usr/local/bin/cc
      - run: .github/install-toolchains
      - run: ${{ matrix.command }}
