//! The audit finds every lost, additional or changed row.

use bilrost::encoding::opaque::{OpaqueMessage, OpaqueValue};
use bilrost::{Message as _, OwnedMessage as _};
use std::collections::BTreeMap;

use bytes::Bytes;
use redpacket_packets::{Command, LivePackets, PacketTerms, UserId, audit, audit_since};
use tercet_machine::MemoryStore;

use crate::sets::Sets;
use crate::shard::{TestShard, direct, exclusive, lucky, register};

type RowMap = BTreeMap<Bytes, Bytes>;

/// A shard with packets in every phase, and credits in every state.
fn shard() -> TestShard {
    let mut shard = TestShard::with_users(3);
    shard.run(&register(UserId(4)));
    shard.settle(5);
    shard.advance(1);
    shard.drop_settled();
    let expired = shard.send(PacketTerms { lifetime_ms: 1, ..lucky(1, 50, 5) });
    let refunded = shard.send(PacketTerms { lifetime_ms: 1, ..direct(2, 2, 7) });
    shard.open(expired, 2).expect("a share is left");
    shard.advance(1);
    shard.run(&Command::Tick { packets: vec![expired, refunded] });
    shard.run(&Command::MarkRefunded { packet: refunded });
    let sold_out = shard.send(lucky(3, 100, 3));
    for user in 1..=3 {
        shard.open(sold_out, user).expect("a share is left");
    }
    shard.run(&Command::MarkCredited { packet: sold_out, share: 1 });
    shard.run(&Command::MarkQueued { packet: sold_out, share: 2 });
    shard.send(exclusive(4, &[2], 5));
    shard.check();
    shard
}

/// The rows of the state machine. Keys below 0x10 belong to the `Host` that runs it.
fn rows(shard: &TestShard) -> RowMap {
    let rows = shard.store.rows().filter(|(key, _)| key.first().is_some_and(|tag| *tag >= 0x10));
    rows.map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// The rows of [`shard`], and those of a set with copies and receipts.
fn own_and_copied_rows() -> [RowMap; 2] {
    let mut copied = rows(&Sets::example().shards[1]);
    // Nothing else records when the last dropped copy was created.
    copied.retain(|key, _| key[0] != 0x53);
    [rows(&shard()), copied]
}

#[test]
fn a_misplaced_copy_or_receipt_is_found() {
    let [_, rows] = own_and_copied_rows();
    for (key, value) in rows.iter().filter(|(key, _)| matches!(key[0], 0x24 | 0x25 | 0x41..=0x43)) {
        let (mut broken, mut moved) = (rows.clone(), key.to_vec());
        moved[5] ^= 1;
        broken.remove(key);
        broken.insert(moved.into(), value.clone());
        assert!(!is_clean(&broken), "with row {key:02x?} moved");
    }
}

fn is_clean(rows: &RowMap) -> bool {
    let mut store = MemoryStore::default();
    store.replace(rows.clone(), BTreeMap::new());
    audit(&store, &mut |_| Ok(())).is_ok_and(|report| report.is_clean())
}

#[test]
fn a_lost_row_is_found() {
    for rows in own_and_copied_rows() {
        assert!(is_clean(&rows));
        for key in rows.keys() {
            let mut broken = rows.clone();
            broken.remove(key);
            assert!(!is_clean(&broken), "without row {key:02x?}");
        }
    }
}

#[test]
fn an_additional_row_is_found() {
    for rows in own_and_copied_rows() {
        for (key, value) in &rows {
            let mut extra_key = key.to_vec();
            // The second byte of a key is the highest byte of an id or a time. It is below 0x40 in
            // all rows of this test, so changing it gives a key that does not exist yet.
            match extra_key.get_mut(1) {
                Some(byte) => *byte ^= 0x40,
                None => continue,
            }
            let mut broken = rows.clone();
            broken.insert(extra_key.into(), value.clone());
            assert!(!is_clean(&broken), "with a row like {key:02x?}");
        }
    }
}

#[test]
fn a_changed_amount_is_found() {
    let rows = rows(&shard());
    // Each pair is the tag of a row and that of an amount in it: `PacketProgress::left`,
    // `Claim::fen`, `Share::fen` and `PacketCounts::claims`.
    for (tag, field) in [(0x21, 2), (0x22, 2), (0x23, 2), (0x50, 5)] {
        for (key, value) in rows.iter().filter(|(key, _)| key.first() == Some(&tag)) {
            let fields = OpaqueMessage::decode(&value[..]).expect("the row is a message");
            let others = fields.into_iter().filter(|(tag, _)| *tag != field);
            let changed: OpaqueMessage<'_> =
                others.chain([(field, OpaqueValue::i64(777))]).collect();
            let changed = changed.encode_to_vec();
            let mut broken = rows.clone();
            broken.insert(key.clone(), changed.into());
            assert!(!is_clean(&broken), "with another amount in row {key:02x?}");
        }
    }
}

#[test]
fn a_periodic_audit_reads_no_live_packet_in_which_nothing_happens() {
    let mut shard = TestShard::with_users(3);
    let packets: Vec<_> = (1..=20).map(|order| shard.send(lucky(order, 300, 3))).collect();
    assert!(shard.open(packets[7], 2).is_ok());

    for (live, expected) in [(LivePackets::All, 20), (LivePackets::Uncredited, 1)] {
        let mut read = 0;
        let report = audit_since(&shard.store, 0, live, &mut |_| {
            read += 1;
            Ok(())
        });
        assert!(report.expect("the rows can be read").is_clean());
        assert_eq!(read, expected, "{live:?}");
    }
}
