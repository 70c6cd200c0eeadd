# Plants bugs in the servers, and reports how many random seeds of the simulation each one takes.
name: Mutants

on:
  workflow_dispatch:
  schedule:
    - cron: "17 2 * * 6"

permissions:
  contents: read

jobs:
  mutants:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - run: rustup default "$(sed -n 's/^RUST=//p' deploy/toolchain.sh)"
      - run: .github/install-micromamba
      # Naming the shell makes it fail on an error within a pipe.
      - shell: bash
        run: tests/mutants | tee -a "$GITHUB_STEP_SUMMARY"
