# Checks the crates against the RustSec database, which changes even when the code does not.
name: Advisories

on:
  workflow_dispatch:
  schedule:
    - cron: "23 5 * * *"

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup default "$(sed -n 's/^RUST=//p' deploy/toolchain.sh)"
      - run: .github/install-micromamba
      # Unlike tests/run, this fails if the database is out of reach.
      - name: Check the advisories
        run: |
          source cluster/setup.sh
          "$(install_from_conda cargo-deny=0.19.0)/bin/cargo-deny" --locked check advisories
