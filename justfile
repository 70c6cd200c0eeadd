# The commands of CONTRIBUTING.md.

export CARGO_TARGET_DIR := env("CARGO_TARGET_DIR", env("HOME") / ".cache/tercet/target")

# Without jemalloc and the slow suites.
quick := "--no-default-features"

# List these commands.
help:
    @just --list --unsorted

# Run the tests of a crate, or those whose names contain a word: just test tercet-queue-core dedup
test crate *words: _setup
    @if [ {{ crate }} = tercet-tests ]; then cargo build {{ quick }} --bins; fi
    PROPTEST_CASES="${PROPTEST_CASES:-4}" cargo test {{ quick }} --package {{ crate }} --tests -- --quiet --skip measure_memory {{ words }}

# Check the format, the lints and the structure of the repository.
check: _setup
    cargo fmt --all --check
    cargo clippy --workspace --all-targets -- -D warnings
    cargo test --package tercet-tests --test tidy -- --quiet

# Run all checks and tests, as CI does.
ci:
    .ci/run

# Build and start the test server: just dev --queue orders
dev *flags: _setup
    cargo run --quiet {{ quick }} --bin tercet -- dev {{ flags }}

# Run an hour of load with faults on a release build. Disk faults need root.
soak *flags: _setup
    cargo build --release --package tercet --package redpacket-app --package tercet-bench
    "$CARGO_TARGET_DIR/release/tercet-bench" soak {{ flags }}

_setup:
    @bash -euo pipefail -c 'source cluster/setup.sh; install_tools; install_rocksdb'
