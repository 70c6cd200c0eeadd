# Short forms of the commands in CONTRIBUTING.md. They use the prebuilt RocksDB.

export CARGO_INCREMENTAL := "1"

# List these commands.
help:
    @just --list --unsorted

# Run the quick tests of a crate, or those whose names contain a word: just test tercet-queue-core dedup
test crate *words:
    cluster/cargo test --package {{ crate }} --tests -- --quiet {{ words }}

# Check the format, the lints and the structure of the repository.
check:
    cargo fmt --all --check
    cluster/cargo clippy --workspace --all-targets --all-features -- -D warnings
    cluster/cargo test --package tercet-tests --test tidy -- --quiet

# Run the checks and tests that a change must pass.
ci:
    .ci/run

# Build and start the test server: just dev --queue orders
dev *flags:
    cluster/cargo run --quiet --no-default-features --bin tercet -- dev {{ flags }}

# Run an hour of load with faults on a release build. Disk faults need root.
soak *flags:
    cluster/cargo build --release --package tercet --package redpacket-app --package tercet-bench
    "${CARGO_TARGET_DIR:-$HOME/.cache/tercet/target}/release/tercet-bench" soak {{ flags }}
