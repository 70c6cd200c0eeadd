//! Audits real state machines in memory. A fault is planted as a wrong or missing command, or as a
//! shard that falls back to older rows, as after a recovery.
//!
//! A share is *claimed* in its packet shard, then *booked* in the ledger, and finally *marked* as
//! credited in the packet shard. Until it is booked, its money is in the packet's escrow.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use redpacket_ledger::{
    CreditShare, Currency, CustomerKind, ExternalTransfer, LedgerMachine, Money, OpenAccount,
    Operation, PayPacket, RefundPacket,
};
use redpacket_packets::{
    AccountId, Audience, ChatId, Command, Fen, OpenPacket, PacketTerms, PacketType, PacketsMachine,
    UserId,
};
use tercet_machine::{
    BodyRef, EntryWriter, LogIndex, Machine, MemoryStore, OutboxStream, RequestId, RowVisitor,
    ScanRange, StoreFailure, SystemCommand,
};

use super::*;

/// The ledger shards of the audited set and of another one.
const LEDGERS: [ShardId; 2] = [ShardId(1), ShardId(3)];
const PACKETS: ShardId = ShardId(2);
const CHAT: ChatId = ChatId(9);
const LATE_AFTER_MS: u64 = 1000;

/// The rows of all shards. Packets have 100 fen in two equal shares.
#[derive(Clone, Default)]
struct Cluster {
    stores: BTreeMap<ShardId, MemoryStore>,
    index: u64,
    now: u64,
    rows_read: Cell<u64>,
    /// The rows that replace these when the audit catches up for the second time.
    later: Option<Box<Self>>,
    catch_ups: Cell<u32>,
}

/// The sender of all packets, another user of the same set, and a user of the other set.
fn users() -> [u128; 3] {
    [1, 2, SetId(1).id(3)]
}

fn id(packet: u128) -> PacketId {
    PacketId::new(packet << 8)
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self { now: 1, ..Self::default() };
        for user in users() {
            let (account, name) = (redpacket_ledger::AccountId(user), "somebody".to_owned());
            let open = OpenAccount { account, kind: CustomerKind::User, currency: Currency::CNY };
            let (id, money) = (redpacket_ledger::TransferId(user), Money::cny(1_000_000));
            cluster.book(user, Operation::OpenAccount(open));
            cluster.book(user, Operation::Fund(ExternalTransfer { id, account, money, memo: 0 }));
            let user = UserId(user);
            if user.set() == CHAT.set() {
                cluster.run(&Command::RegisterUser { user, name: name.clone() });
            }
            let owner_name = name.clone();
            cluster.run(&Command::CreateChat {
                chat: CHAT,
                owner: user,
                name: name.clone(),
                owner_name,
                id: None,
            });
            cluster.run(&Command::JoinChat { chat: CHAT, user, invitation: 1, name, id: None });
        }
        cluster
    }

    fn apply<M: Machine>(&mut self, shard: ShardId, command: &M::Command) -> M::Reply {
        let store = self.stores.entry(shard).or_default();
        let mut host = store.host::<M>(shard).expect("the rows load");
        self.index += 1;
        store.run(&mut host, LogIndex(self.index), TimestampMs(self.now), command).expect("applied")
    }

    fn run(&mut self, command: &Command) {
        self.apply::<PacketsMachine>(PACKETS, command);
    }

    fn book(&mut self, account: u128, operation: Operation) {
        let shard = SetId::of(account).ledger_shard();
        let reply =
            self.apply::<LedgerMachine>(shard, &redpacket_ledger::Command::Single(operation));
        assert!(matches!(reply.body, redpacket_ledger::ReplyBody::Single(Ok(_))), "{reply:?}");
    }

    fn pay(&mut self, packet: u128, payer: u128, fen: i64) {
        let (packet, order) = (id(packet), redpacket_ledger::OrderId(packet << 8));
        let (money, details) = (Money::cny(fen), Bytes::new());
        let pay =
            PayPacket { order, packet, payer: redpacket_ledger::AccountId(payer), money, details };
        self.book(payer, Operation::PayPacket(pay));
    }

    fn create(&mut self, packet: u128) {
        let terms = PacketTerms {
            order: redpacket_packets::OrderId(packet << 8),
            reference: redpacket_packets::OrderId::default(),
            sender: UserId(users()[0]),
            payer: AccountId(users()[0]),
            kind: PacketType::GroupEqual { chat: CHAT },
            total: Fen(100),
            shares: 2,
            greeting: String::new(),
            cover: String::new(),
            passphrase: None,
            lifetime_ms: 10,
        };
        self.run(&Command::CreatePacket {
            packet: id(packet),
            terms: Box::new(terms),
            fence: u64::MAX,
            audience: Audience { last_membership: 0, sets: [SetId(1)].into() },
        });
    }

    fn send(&mut self, packet: u128) {
        self.pay(packet, users()[0], 100);
        self.create(packet);
    }

    fn claim(&mut self, packet: u128, user: u128) {
        let (packet, user) = (id(packet), UserId(user));
        self.run(&Command::OpenPacket(OpenPacket {
            packet,
            user,
            membership: Some(0),
            passphrase: None,
            name: "somebody".to_owned(),
        }));
    }

    fn credit(&mut self, packet: u128, share: u32, payee: u128, fen: i64) {
        let (payer, account) =
            (redpacket_ledger::AccountId(users()[0]), redpacket_ledger::AccountId(payee));
        let share = ShareId { packet: id(packet), share };
        let (to_shard, money) = (SetId::of(payee).ledger_shard(), Money::cny(fen));
        let credit = CreditShare { share, payer, account, to_shard, money };
        self.book(payer.0, Operation::CreditShare(credit));
    }

    fn refund(&mut self, packet: u128, payer: u128, fen: i64) {
        let (packet, money) = (id(packet), Money::cny(fen));
        let refund = RefundPacket {
            packet,
            payer: redpacket_ledger::AccountId(payer),
            money,
            is_undone: false,
        };
        self.book(payer, Operation::RefundPacket(refund));
    }

    /// Delivers the outbox of the first shard to the second.
    fn deliver(&mut self) {
        let [source, target] = LEDGERS;
        let store = &self.stores[&source];
        let host = store.host::<LedgerMachine>(source).expect("the rows load");
        let pending = host.outbox_records(target, 1 << 20, store).expect("the records are read");
        let Some((first, upto)) = pending.first().zip(pending.last()) else { return };
        let (first, upto, stream) = (first.sequence, upto.sequence, OutboxStream::default());
        let records = pending.into_iter().map(|record| record.bytes).collect();
        for (shard, command) in [
            (target, SystemCommand::Deliver { source, stream, incarnation: 1, first, records }),
            (source, SystemCommand::Acknowledge { target: target.into(), upto }),
        ] {
            let (store, mut entry) =
                (self.stores.entry(shard).or_default(), EntryWriter::default());
            entry.push(RequestId::NONE, &tercet_machine::Command::System(command));
            self.index += 1;
            let entry = (LogIndex(self.index), entry.finish(TimestampMs(self.now), 0));
            let mut host = store.host::<LedgerMachine>(shard).expect("the rows load");
            let applied = host.apply(&[entry], &*store).expect("the entry is applied");
            store.commit(&applied.rows);
        }
    }

    fn mark(&mut self, packet: u128, share: u16) {
        self.run(&Command::MarkCredited { packet: id(packet), share });
    }

    fn expire(&mut self, packet: u128) {
        self.now += 10;
        self.run(&Command::Tick { packets: vec![id(packet)] });
    }

    /// Sends a packet, and pays its shares to users of both sets.
    fn settle(&mut self, packet: u128) {
        self.send(packet);
        for (share, user) in (1..).zip(&users()[1..]) {
            self.claim(packet, *user);
            self.credit(packet, u32::from(share), *user, 50);
            self.deliver();
            self.mark(packet, share);
        }
    }

    /// Drops all packets that `checkpoint` covers.
    fn drop_audited(&mut self, checkpoint: &Checkpoint) {
        let (settled, audited) = (checkpoint.settled.unwrap_or(0), checkpoint.ledger.last.0);
        while let Some(command) =
            retention::drop_command(&self.stores[&PACKETS], TimestampMs(u64::MAX), settled, audited)
                .expect("the rows are read")
        {
            self.run(&command);
        }
    }

    /// Makes `change`, which `shard` then loses.
    fn lose(&mut self, shard: ShardId, change: impl FnOnce(&mut Self)) {
        let before = self.stores[&shard].clone();
        change(self);
        self.stores.insert(shard, before);
    }

    /// Returns the violated invariants and the next checkpoint.
    fn audit(&self, from: &Checkpoint) -> (Vec<u32>, Checkpoint) {
        let scope =
            AuditScope { set: CHAT.set(), late_after_ms: LATE_AFTER_MS, live: LivePackets::All };
        self.rows_read.set(0);
        let (report, next) = check(self, &scope, from.clone()).expect("the rows are read");
        let broken = report.items.iter().filter(|item| item.violations > 0);
        (broken.map(|item| item.number).collect(), next)
    }

    /// Runs an audit that must pass, and returns its checkpoint.
    fn pass(&self, from: &Checkpoint) -> Checkpoint {
        let (broken, next) = self.audit(from);
        assert_eq!(broken, [0; 0]);
        next
    }
}

struct CountedStore<'a> {
    store: &'a MemoryStore,
    rows_read: &'a Cell<u64>,
}

impl RowSource for CountedStore<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        self.rows_read.set(self.rows_read.get() + 1);
        self.store.get(key)
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        self.store.scan_range(range, &mut |key, value| {
            self.rows_read.set(self.rows_read.get() + 1);
            visit(key, value)
        })
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        self.store.body(body)
    }
}

impl AuditedShards for Cluster {
    fn scan<T>(
        &self,
        shard: ShardId,
        scan: impl FnOnce(&dyn RowSource, TimestampMs) -> Result<T, LoadError>,
    ) -> Result<T, LoadError> {
        let scan = std::cell::Cell::new(Some(scan));
        self.read(shard, |rows| scan.take().expect("one attempt")(rows, TimestampMs(self.now)))
    }

    fn read<T>(
        &self,
        shard: ShardId,
        read: impl FnOnce(&dyn RowSource) -> Result<T, LoadError>,
    ) -> Result<T, LoadError> {
        let later = self.later.as_deref().filter(|_| self.catch_ups.get() > 1);
        read(&CountedStore {
            store: &later.unwrap_or(self).stores[&shard],
            rows_read: &self.rows_read,
        })
    }

    fn catch_up(&self) -> Result<(), LoadError> {
        self.catch_ups.set(self.catch_ups.get() + 1);
        Ok(())
    }

    fn show_progress(&self, _: ShardId, _: u64, _: u64) {}
}

type Step = fn(&mut Cluster);

#[test]
fn money_in_transit_is_not_reported() {
    let steps: [Step; 15] = [
        |cluster| cluster.pay(1, users()[0], 100),
        |cluster| cluster.create(1),
        |cluster| cluster.claim(1, users()[2]),
        |cluster| cluster.credit(1, 1, users()[2], 50),
        |cluster| cluster.expire(1),
        |cluster| cluster.refund(1, users()[0], 50),
        |cluster| cluster.run(&Command::MarkRefunded { packet: id(1) }),
        Cluster::deliver,
        |cluster| cluster.mark(1, 1),
        |cluster| cluster.send(2),
        |cluster| cluster.claim(2, users()[1]),
        |cluster| cluster.claim(2, users()[0]),
        |cluster| cluster.credit(2, 2, users()[0], 50),
        |cluster| cluster.mark(2, 2),
        |cluster| cluster.settle(3),
    ];
    let (mut cluster, mut checkpoint) = (Cluster::new(), Checkpoint::default());
    let mut history: Vec<(Cluster, Checkpoint)> = Vec::new();
    for step in steps {
        step(&mut cluster);
        checkpoint = cluster.pass(&checkpoint);
        assert_eq!(checkpoint, cluster.pass(&Checkpoint::default()));
        // Any number of steps may happen while an audit runs.
        for (earlier, from) in &mut history {
            (earlier.later, earlier.catch_ups) = (Some(Box::new(cluster.clone())), Cell::new(0));
            earlier.pass(from);
        }
        history.push((cluster.clone(), checkpoint.clone()));
    }
}

#[test]
fn violation_is_reported_with_its_invariant_until_it_is_repaired() {
    // Packet 1 is live. Its first share is claimed by a user of the payer's shard.
    let table: [(&str, Step, &[u32]); 14] = [
        ("marked, not booked", |cluster| cluster.mark(1, 1), &[4]),
        ("another amount", |cluster| cluster.credit(1, 1, users()[1], 41), &[4]),
        ("booked, not claimed", |cluster| cluster.credit(1, 2, users()[1], 50), &[4]),
        ("another payee", |cluster| cluster.credit(1, 1, users()[0], 50), &[4]),
        (
            "another payee in another set",
            |cluster| {
                cluster.credit(1, 1, users()[2], 50);
                cluster.deliver();
            },
            &[4],
        ),
        ("refunded while live", |cluster| cluster.refund(1, users()[0], 50), &[7]),
        (
            "marked as refunded, not booked",
            |cluster| {
                cluster.expire(1);
                cluster.run(&Command::MarkRefunded { packet: id(1) });
            },
            &[6],
        ),
        ("not paid", |cluster| cluster.create(2), &[8]),
        (
            "a fen too many",
            |cluster| {
                cluster.pay(2, users()[0], 101);
                cluster.create(2);
            },
            &[8],
        ),
        ("late", |cluster| cluster.now += LATE_AFTER_MS + 1, &[9]),
        (
            "late and queued",
            |cluster| {
                cluster.run(&Command::MarkQueued { packet: id(1), share: 1 });
                cluster.now += LATE_AFTER_MS + 1;
            },
            &[],
        ),
        ("lost packet", |cluster| cluster.lose(PACKETS, |cluster| cluster.settle(2)), &[4]),
        ("lost payment", |cluster| cluster.lose(LEDGERS[0], |it| it.settle(2)), &[4, 8]),
        (
            "lost payment of a dropped packet",
            |cluster| {
                cluster.lose(LEDGERS[0], |cluster| {
                    cluster.settle(2);
                    let checkpoint = cluster.pass(&Checkpoint::default());
                    cluster.drop_audited(&checkpoint);
                });
            },
            &[4],
        ),
    ];
    let mut start = Cluster::new();
    start.settle(9);
    let checkpoint = start.pass(&Checkpoint::default());
    start.drop_audited(&checkpoint);
    start.send(1);
    start.claim(1, users()[1]);
    let checkpoint = start.pass(&checkpoint);
    for (name, fault, expected) in table {
        let mut cluster = start.clone();
        fault(&mut cluster);
        for from in [&checkpoint, &Checkpoint::default()] {
            let (broken, next) = cluster.audit(from);
            assert_eq!(broken, expected, "{name}");
            assert_eq!(cluster.audit(&next).0, expected, "{name}, in the next audit");
        }
    }
}

#[test]
fn damaged_rows_are_reported_with_their_invariant() {
    // Each case removes the rows with one tag.
    let table = [
        (LEDGERS[0], 0x10, &[1, 2, 10][..]),
        (LEDGERS[0], 0x11, &[4, 8, 12]),
        (PACKETS, 0x22, &[5, 10]),
        (PACKETS, 0x41, &[10]),
    ];
    for (shard, tag, expected) in table {
        let mut cluster = Cluster::new();
        cluster.settle(1);
        let store = cluster.stores.get_mut(&shard).expect("the shard exists");
        let rows = store.rows().filter(|(key, _)| key.first() != Some(&tag));
        let rows = rows.map(|(key, value)| (key.clone(), value.clone())).collect();
        store.replace(rows, BTreeMap::new());
        assert_eq!(cluster.audit(&Checkpoint::default()).0, expected, "tag {tag:#x}");
    }
}

#[test]
fn checkpoint_of_another_history_is_discarded() {
    let (mut cluster, mut other) = (Cluster::new(), Cluster::new());
    other.settle(1);
    cluster.create(2);
    let (broken, next) = cluster.audit(&other.pass(&Checkpoint::default()));
    assert_eq!((broken, next), (vec![8], Checkpoint::default()));
}

#[test]
fn audit_reads_what_is_new_or_open_and_a_full_audit_is_linear() {
    for is_dropping in [false, true] {
        // Both histories fill whole rows of each statement, so the new lines are stored alike.
        let [short, long] = [16, 160].map(|old_packets| {
            let mut cluster = Cluster::new();
            cluster.send(1);
            (10..10 + old_packets).for_each(|packet| cluster.settle(packet));
            let checkpoint = cluster.pass(&Checkpoint::default());
            if is_dropping {
                cluster.drop_audited(&checkpoint);
            }
            cluster.settle(2);
            let next = cluster.pass(&checkpoint);
            let continued = cluster.rows_read.get();
            assert_eq!(next, cluster.pass(&Checkpoint::default()));
            (continued, cluster.rows_read.get())
        });
        assert_eq!(short.0, long.0, "rows read from the checkpoint");
        assert!(long.1 <= 10 * short.1, "rows read in full: {} and {}", short.1, long.1);
        assert!(long.1 > 10 * long.0, "{long:?}");
    }
}
