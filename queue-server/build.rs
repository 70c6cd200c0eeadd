//! Generates the messages of CMQ's TCP protocol from `src/api/cmq_tcp/cmq.proto` into `OUT_DIR`.
//!
//! Must never: need a program that a bare machine with Rust lacks; the compiler of `.proto` files
//! is a crate.

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=src/api/cmq_tcp/cmq.proto");
    let descriptors = protox::compile(["cmq.proto"], ["src/api/cmq_tcp"])?;
    let out_dir = std::env::var("OUT_DIR")?;
    std::fs::write(format!("{out_dir}/cmq.bin"), prost::Message::encode_to_vec(&descriptors))?;
    // Bodies become slices of the receive buffer.
    prost_build::Config::new().bytes(["."]).compile_fds(descriptors)?;
    Ok(())
}
