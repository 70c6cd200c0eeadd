//! `redpacket-demo`: the program that `./cluster/demo` builds and runs.

use std::process::ExitCode;

use clap::Parser as _;
use redpacket_demo::Demo;
use tercet_cli::Effect;
use tercet_cli::connection::CredentialFiles;

fn main() -> ExitCode {
    let demo = Demo::parse();
    tercet_cli::run_command(CredentialFiles::default(), Effect::Changes, Box::pin(demo.run()))
}
