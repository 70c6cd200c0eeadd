//! Generates the contracts' code from `tercet/**/*.proto` into `OUT_DIR`, with the descriptor set
//! for reflection.
//!
//! The code is generated in every build, so it cannot differ from the `.proto` files. The compiler
//! is the crate `protox`, so the build needs no `protoc`.

use std::error::Error;
use std::path::PathBuf;

use prost::Message as _;

const CONTRACTS: [&str; 11] = [
    "tercet/queue/v1/queue.proto",
    "tercet/queue/v1/topic.proto",
    "tercet/queue/v1/history.proto",
    "tercet/queue/v1/schedule.proto",
    "tercet/queue/v1/migration.proto",
    "tercet/queue/v1/partitions.proto",
    "tercet/admin/v1/admin.proto",
    "tercet/admin/v1/backup.proto",
    "tercet/admin/v1/keys.proto",
    "tercet/admin/v1/members.proto",
    "tercet/admin/v1/quotas.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=tercet");
    let descriptors = protox::compile(CONTRACTS, ["."])?;
    let out_dir = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out_dir.join("tercet.bin"), descriptors.encode_to_vec())?;
    // With `bytes`, message bodies are slices of the receive buffer and need no copy. With
    // `btree_map`, maps are encoded in a deterministic order.
    let generator = tonic_prost_build::configure()
        .bytes(".")
        .btree_map(".")
        .codec_path("crate::codec::ExactCodec");
    generator.compile_fds(descriptors)?;
    Ok(())
}
