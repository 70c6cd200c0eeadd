//! Generates the code of the payment server's contracts, as `../build.rs` does for the queue.

use std::error::Error;
use std::path::PathBuf;

use prost::Message as _;

const CONTRACTS: [&str; 4] = [
    "redpacket/ledger/v1/ledger.proto",
    "redpacket/pay/v1/pay.proto",
    "redpacket/admin/v1/degradation.proto",
    "redpacket/admin/v1/audit.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    for folder in ["admin", "ledger", "pay"] {
        println!("cargo::rerun-if-changed={folder}");
    }

    let descriptors = protox::compile(CONTRACTS, [".."])?;
    let out_dir = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out_dir.join("redpacket.bin"), descriptors.encode_to_vec())?;

    let generator = tonic_prost_build::configure().bytes(".").btree_map(".");
    Ok(generator.codec_path("tercet_proto::codec::ExactCodec").compile_fds(descriptors)?)
}
