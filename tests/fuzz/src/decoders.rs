//! Fuzzes the decoders of network and disk formats. No input may cause a panic.
//!
//! The first byte selects the decoder. `FUZZ_ONLY=n` selects decoder `n` for the whole run.
//!
//! The decoders are the servers' own source files, included by path. So they must not depend on
//! RocksDB or sockets.
#![no_main]
#![expect(dead_code, unused_imports, reason = "only the decoding functions are called")]

mod api;
#[path = "../../../crates/replica/src/cluster_clock.rs"]
mod cluster_clock;
#[path = "../../../crates/replica/src/cluster_id.rs"]
mod cluster_id;
#[path = "../../../crates/replica/src/codec.rs"]
mod codec;
#[path = "../../../crates/replica/src/disk_health.rs"]
mod disk_health;
#[path = "../../../crates/replica/src/limits.rs"]
mod limits;
mod log;
#[path = "../../../crates/replica/src/memory_only.rs"]
mod memory_only;
mod net;
#[path = "../../../crates/replica/src/raft_runtime.rs"]
mod raft_runtime;
#[path = "../../../crates/replica/src/raft_types.rs"]
mod raft_types;
#[path = "../../../crates/replica/src/rng.rs"]
mod rng;
mod rpc;
mod service;
mod state;
#[path = "../../../crates/replica/src/shard/urgency.rs"]
mod urgency;
#[path = "../../../crates/replica/src/volume.rs"]
mod volume;

use std::sync::OnceLock;

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use tercet_machine::{EntryView, Layout as _, SystemCommand};
use urgency::Urgency;

const DECODERS: [fn(Bytes); 8] =
    [fuzz_entries, log::fuzz, net::fuzz, state::fuzz, api::http, api::tcp, rpc::queue, rpc::others];

/// Log entries, with and without a valid checksum, and their commands.
fn fuzz_entries(bytes: Bytes) {
    let _ = codec::read_entry(&bytes);
    let _ = codec::read_entry(&codec::with_checksum(&bytes));
    let _ = SystemCommand::from_bytes(&bytes);
    if let Ok(view) = EntryView::decode(bytes) {
        assert!(view.commands.len() <= tercet_machine::limits::MAX_COMMANDS_PER_ENTRY);
    }
}

fuzz_target!(|input: &[u8]| {
    static FIXED_DECODER: OnceLock<Option<usize>> = OnceLock::new();
    let fixed_decoder = *FIXED_DECODER
        .get_or_init(|| std::env::var("FUZZ_ONLY").ok().and_then(|number| number.parse().ok()));
    let [selector, rest @ ..] = input else { return };
    DECODERS[fixed_decoder.unwrap_or(usize::from(*selector)) % DECODERS.len()](
        Bytes::copy_from_slice(rest),
    );
});
