//! Generates the messages of CMQ's TCP protocol from the queue server's definition.

use std::error::Error;

fn main() -> Result<(), Box<dyn Error>> {
    const CONTRACT: &str = "../../queue-server/src/api/cmq_tcp";
    println!("cargo::rerun-if-changed={CONTRACT}/cmq.proto");
    let descriptors = protox::compile(["cmq.proto"], [CONTRACT])?;
    prost_build::Config::new().bytes(["."]).compile_fds(descriptors)?;
    Ok(())
}
