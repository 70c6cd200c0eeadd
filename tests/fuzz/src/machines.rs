//! Fuzzes the state machines. A panic in `apply` would halt a shard on all its replicas.
//!
//! The first byte selects the state machine and the feature level. Steps follow, each as `kind u8 |
//! length u16 | bytes`. By `kind % 8`, a step advances the clock and applies `bytes` as a command
//! (0), delivers `bytes` as a record from another shard's outbox (1), applies the timer command
//! that is due (2), or only applies `bytes` as a command (the rest).
//!
//! Kind 255 ends the steps. The rest of the input then overwrites one stored row.
#![no_main]

use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use redpacket_ledger::LedgerMachine;
use redpacket_packets::PacketsMachine;
use tercet_machine::{
    Command, EntryWriter, FeatureLevel, Host, Layout as _, LogIndex, Machine, MemoryStore,
    OutboxStream, RequestId, ShardId, SystemCommand, TimestampMs,
};
use tercet_queue_core::QueueMachine;
use tercet_queue_directory::DirectoryMachine;

const MAX_ENTRIES: u64 = 64;

fn fuzz_machine<M: Machine>(level: FeatureLevel, mut input: &[u8]) {
    let mut store = MemoryStore::with_feature_level(level);
    let Ok(mut host) = Host::<M>::load(ShardId(1), &store, FeatureLevel::LATEST) else { return };
    let mut now = TimestampMs(1_700_000_000_000);
    for index in 1..=MAX_ENTRIES {
        let [kind, length_high, length_low, rest @ ..] = input else { break };
        if *kind == u8::MAX {
            input = rest;
            break;
        }
        let length = usize::from(u16::from_be_bytes([*length_high, *length_low])).min(rest.len());
        let (bytes, remaining) = rest.split_at(length);
        input = remaining;
        let bytes = Bytes::copy_from_slice(bytes);
        let mut command = Command::Machine(bytes.clone());
        match kind % 8 {
            0 => now = now.plus(u64::from(*length_low) << (length_high % 32)),
            1 => {
                let source = ShardId(u32::from(kind / 64));
                command = Command::System(SystemCommand::Deliver {
                    source,
                    stream: OutboxStream::default(),
                    // A new incarnation begins at 1, so the record reaches the state machine.
                    incarnation: index,
                    first: 1,
                    records: vec![bytes],
                });
            }
            2 => match host.machine().due(&store, now) {
                Ok(Some(due)) => command = Command::Machine(due.to_bytes()),
                _ => continue,
            },
            _ => {}
        }
        let mut writer = EntryWriter::default();
        writer.push(RequestId::NONE, &command);
        let entry = writer.finish(now, index);
        if let Ok(outcome) = host.apply(&[(LogIndex(index), entry)], &store)
            && outcome.halted.is_none()
        {
            store.commit(&outcome.rows);
        }
    }
    // A corrupt row may load or fail to load, but must not cause a panic.
    let mut rows: std::collections::BTreeMap<_, _> =
        store.rows().map(|(key, value)| (key.clone(), value.clone())).collect();
    if let [selector, bytes @ ..] = input
        && let Some(value) = rows.values_mut().nth(usize::from(*selector))
    {
        *value = Bytes::copy_from_slice(bytes);
        let mut corrupt_store = MemoryStore::default();
        corrupt_store.replace(rows, std::collections::BTreeMap::new());
        drop(Host::<M>::load(ShardId(1), &corrupt_store, FeatureLevel::LATEST));
    }
    assert!(
        Host::<M>::load(ShardId(1), &store, FeatureLevel::LATEST).is_ok(),
        "the state machine loads its own rows"
    );
}

fuzz_target!(|input: &[u8]| {
    let [selector, rest @ ..] = input else { return };
    // The two levels differ once there is a level 2.
    let level = if selector / 5 % 2 == 0 { FeatureLevel::FIRST } else { FeatureLevel::LATEST };
    match selector % 5 {
        0 => fuzz_machine::<QueueMachine>(level, rest),
        1 => fuzz_machine::<DirectoryMachine>(level, rest),
        2 => fuzz_machine::<LedgerMachine>(level, rest),
        3 => fuzz_machine::<PacketsMachine>(level, rest),
        _ => fuzz_machine::<redpacket_packets::directory::DirectoryMachine>(level, rest),
    }
});
