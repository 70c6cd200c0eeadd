//! Property tests with random commands. Replies must match the reference model in `model.rs`, every
//! audit must be clean, and the result must not depend on batches or restarts.

use bytes::Bytes;
use proptest::prelude::*;
use redpacket_packets::{
    Audience, Command, OpenPacket, PacketId, PacketTerms, PacketType, PacketsMachine, UserId,
};
use tercet_machine::{
    Answer, Command as EntryCommand, EntryWriter, Host, Layout, LogIndex, MemoryStore, RequestId,
    TimestampMs,
};

use crate::model::Model;
use crate::shard::{
    CHAT, HOME, SENDER, START, TestShard, direct, exclusive, lucky, name, order, orphaned_payment,
    terms,
};

const USERS: u128 = 5;

fn packet() -> impl Strategy<Value = PacketId> {
    (1_u128..=5).prop_map(|number| PacketId::of_order(SENDER, order(number)))
}

fn any_terms() -> impl Strategy<Value = PacketTerms> {
    let numbers = (1_u128..=5, 1_i64..=9, 1_u16..=4, 1_u64..=400);
    (numbers, 0_u8..4).prop_map(|((number, share_fen, shares, lifetime_ms), kind)| {
        let total = share_fen * i64::from(shares);
        let terms = match kind {
            0 => direct(number, 2 + number % 3, total),
            1 => exclusive(number, &[2, 3], 2 * share_fen),
            2 => terms(number, PacketType::GroupEqual { chat: CHAT }, total, shares),
            _ => lucky(number, total + share_fen % 3, shares),
        };
        PacketTerms { lifetime_ms, ..terms }
    })
}

fn command() -> impl Strategy<Value = Command> {
    let share = || (packet(), 1_u16..=4);
    prop_oneof![
        3 => any_terms().prop_map(|terms| {
            Command::CreatePacket { packet: PacketId::of_order(SENDER, terms.order), terms: Box::new(terms), fence: 0, audience: Audience::default() }
        }),
        12 => (packet(), 1..=USERS + 1).prop_map(|(packet, user)| {
            Command::OpenPacket(OpenPacket { packet, user: UserId(user), membership: Some(0), name: name(), passphrase: None })
        }),
        2 => share().prop_map(|(packet, share)| Command::MarkQueued { packet, share }),
        3 => share().prop_map(|(packet, share)| Command::MarkCredited { packet, share }),
        1 => packet().prop_map(|packet| Command::MarkRefunded { packet }),
        1 => (1_u128..=5, 1_i64..=9).prop_map(|(number, total)| Command::RefundOrphanedPayment(orphaned_payment(number, total))),
        1 => prop::collection::vec(packet(), 0..4).prop_map(|packets| Command::Tick { packets }),
    ]
}

/// Commands, each with the milliseconds that pass before it.
fn commands() -> impl Strategy<Value = Vec<(u64, Command)>> {
    prop::collection::vec((prop_oneof![4 => Just(0_u64), 1 => 1_u64..80], command()), 1..80)
}

/// Applies `entries` to a copy of `start` in batches of `batch` entries, and returns rows and
/// replies.
fn apply(
    start: &MemoryStore,
    entries: &[(LogIndex, Bytes)],
    batch: usize,
) -> (MemoryStore, Vec<Answer>) {
    let mut store = start.clone();
    let mut host: Host<PacketsMachine> = store.host(HOME.packet_shard()).expect("the rows load");
    let mut answers = Vec::new();
    for chunk in entries.chunks(batch) {
        let outcome = host.apply(chunk, &store).expect("rows in memory can be read");
        store.commit(&outcome.rows);
        answers.extend(outcome.answers.into_iter().flatten());
    }
    (store, answers)
}

/// Packs the commands into Raft log entries, `per_entry` commands in each.
fn entries(commands: &[(u64, Command)], per_entry: usize) -> Vec<(LogIndex, Bytes)> {
    let mut now = START.plus(1);
    let mut entries = Vec::new();
    for (index, chunk) in (1_000_u64..).zip(commands.chunks(per_entry)) {
        let mut entry = EntryWriter::default();
        for (ms, command) in chunk {
            now = TimestampMs(now.0 + ms);
            entry.push(RequestId::NONE, &EntryCommand::Machine(command.to_bytes()));
        }
        entries.push((LogIndex(index), entry.finish(now, index.wrapping_mul(0x9e37_79b9))));
    }
    entries
}

const CASES: u32 = if cfg!(feature = "slow") { 192 } else { 16 };

proptest! {
    #![proptest_config(ProptestConfig::with_cases(CASES))]

    #[test]
    fn replies_match_the_model_and_every_audit_is_clean(commands in commands()) {
        let mut shard = TestShard::with_users(USERS);
        let mut model = Model::new(USERS);
        for (ms, command) in commands {
            shard.advance(ms);
            let reply = shard.run(&command);
            model.check(&command, shard.now, &reply);
            shard.check();
        }
    }

    #[test]
    fn batches_of_any_size_give_the_same_rows_and_replies(commands in commands(), per_entry in 1_usize..9) {
        let start = TestShard::with_users(USERS).store;
        let entries = entries(&commands, per_entry);
        let one_by_one = apply(&start, &entries, 1);
        prop_assert_eq!(&one_by_one, &apply(&start, &entries, 7));
        prop_assert_eq!(&one_by_one, &apply(&start, &entries, entries.len()));
    }

    #[test]
    fn a_restart_from_rows_gives_the_same_result(commands in commands(), cut in 0_usize..80) {
        let start = TestShard::with_users(USERS).store;
        let entries = entries(&commands, 3);
        let (before, after) = entries.split_at(cut.min(entries.len()));
        let (rows_at_restart, mut answers) = apply(&start, before, 4);
        let (rows, later_answers) = apply(&rows_at_restart, after, 5);
        answers.extend(later_answers);
        prop_assert_eq!((rows, answers), apply(&start, &entries, 2));
    }

    #[test]
    fn commands_survive_encoding_and_decoding_never_panics(
        command in command(),
        noise: Vec<u8>,
        damaged_byte in 0_usize..64,
    ) {
        let bytes = command.to_bytes();
        prop_assert_eq!(Command::from_bytes(&bytes), Ok(command));
        let mut broken = bytes.to_vec();
        if let Some(byte) = broken.get_mut(damaged_byte) {
            *byte ^= 0x55;
        }
        // Decoding may fail, but must not panic.
        let _ = Command::from_bytes(&broken.into());
        let _ = Command::from_bytes(&noise.into());
    }
}
