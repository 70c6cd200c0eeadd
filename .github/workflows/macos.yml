# Builds the program on macOS with a plain cargo, and starts the test server and a local cluster.
name: macOS

on:
  workflow_dispatch:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}
  cancel-in-progress: true

jobs:
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup default "$(sed -n 's/^RUST=//p' deploy/toolchain.sh)"
      - run: cargo build --locked --package tercet
      - run: tests/smoke-test target/debug/tercet
