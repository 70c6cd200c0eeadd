//! Several sets, connected by their outboxes. Notices are delayed and repeated at random. Each
//! audit must be clean at every moment, and in the end each home must show what its users have
//! done.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use redpacket_packets::limits::{DEFAULT_LIFETIME_MS, MAX_SHARE_FEN};
use redpacket_packets::read::{self, GrabResult};
use redpacket_packets::{
    Chat, Claim, Command, Credit, Fen, Notice, OpenPacket, PacketId, PacketTerms, Refusal, Reply,
    SetId, UserId, lists,
};
use tercet_machine::{
    Answer, DeliveryReply, EntryWriter, Layout as _, LogIndex, OutboxStream, RequestId,
    SystemCommand,
};

use crate::shard::{CHAT, HOME, START, TestShard, direct, lucky, name, register};

const SETS: u16 = 3;
const USERS: u16 = 2 * SETS;

/// User `number` is in set `number % SETS`.
fn user(number: u16) -> UserId {
    UserId(SetId(number % SETS).id(u128::from(number) + 1))
}

fn streams() -> impl Iterator<Item = (SetId, SetId)> {
    (0..SETS).flat_map(|from| (0..SETS).map(move |to| (SetId(from), SetId(to))))
}

pub(crate) struct Sets {
    pub(crate) shards: Vec<TestShard>,
    /// The notices that have arrived, by source and target.
    delivered: BTreeMap<(SetId, SetId), Vec<Bytes>>,
    packets: Vec<PacketId>,
    credits: BTreeMap<(UserId, PacketId), Credit>,
    luckiest: BTreeMap<PacketId, UserId>,
}

impl Sets {
    fn new() -> Self {
        let mut sets = Self {
            shards: (0..SETS).map(|set| TestShard::empty(SetId(set))).collect(),
            delivered: BTreeMap::new(),
            packets: Vec::new(),
            credits: BTreeMap::new(),
            luckiest: BTreeMap::new(),
        };
        for user in (0..USERS).map(user) {
            assert_eq!(sets.at(user.set()).run(&register(user)), Reply::Done);
        }
        sets
    }

    fn with_members(members: &[u16]) -> Self {
        let mut sets = Self::new();
        members.iter().for_each(|member| sets.join(user(*member)));
        sets.deliver_all();
        sets
    }

    /// Set 1 has received each kind of notice, and has each kind of row that they write.
    pub(crate) fn example() -> Self {
        let mut sets = Self::with_members(&[0, 1, 4]);
        for is_dropped in [true, false] {
            sets.advance(1);
            let packet = sets.send(user(0), lucky(0, 2, 2)).expect("a member sends");
            for member in [1, 4] {
                sets.open(packet, user(member)).expect("a share is left");
            }
            if is_dropped {
                sets.drop_ended();
            }
        }
        sets.send(user(0), direct(0, user(1).0, 7));
        sets.deliver_all();
        sets
    }

    pub(crate) fn delivered_to(&self, set: SetId) -> impl Iterator<Item = &Bytes> {
        self.delivered.iter().filter(move |((_, to), _)| *to == set).flat_map(|(_, all)| all)
    }

    fn at(&mut self, set: SetId) -> &mut TestShard {
        &mut self.shards[usize::from(set.0)]
    }

    fn advance(&mut self, ms: u64) {
        self.shards.iter_mut().for_each(|shard| shard.advance(ms));
    }

    fn chat_in(&mut self, set: SetId) -> Option<Chat> {
        read::chat_in(&self.at(set).store, set, CHAT).expect("rows")
    }

    fn membership(&mut self, user: UserId) -> Option<u64> {
        read::membership(&self.at(user.set()).store, CHAT, user).expect("rows")
    }

    /// Joins the chat, or creates it if there is none.
    fn join(&mut self, user: UserId) {
        let command = match self.chat_in(HOME).map(|chat| chat.invitation) {
            Some(invitation) => {
                Command::JoinChat { chat: CHAT, user, invitation, name: name(), id: None }
            }
            None => Command::CreateChat {
                chat: CHAT,
                owner: user,
                name: name(),
                owner_name: name(),
                id: None,
            },
        };
        assert_eq!(self.at(HOME).run(&command), Reply::Done);
    }

    fn leave(&mut self, user: UserId) {
        let shard = self.at(HOME);
        let successor = read::successor(&shard.store, CHAT, user).expect("rows");
        assert_eq!(
            shard.run(&Command::LeaveChat { chat: CHAT, user, successor, id: None }),
            Reply::Done
        );
    }

    /// Sends a packet, unless the sender's home knows that the sender may not.
    fn send(&mut self, sender: UserId, terms: PacketTerms) -> Option<PacketId> {
        let order = crate::shard::order(self.packets.len() as u128 + 1);
        let terms = PacketTerms { order, sender, ..terms };
        redpacket_packets::check_terms(&terms).ok()?;
        if terms.kind.chat().is_some() {
            self.membership(sender)?;
        }
        let packet = self.at(sender.set()).send(terms);
        self.packets.push(packet);
        Some(packet)
    }

    /// Opens a packet with the membership that the user's home has, as a server does.
    fn open(&mut self, packet: PacketId, user: UserId) -> Result<(), Refusal> {
        let membership = self.membership(user);
        let shard = self.at(packet.set());
        let grab = read::grab(&shard.store, packet, user, membership, shard.now).expect("rows");
        let open = OpenPacket { packet, user, membership, passphrase: None, name: name() };
        match shard.run(&Command::OpenPacket(open)) {
            Reply::Opened(credit) => {
                assert!(!matches!(grab, GrabResult::Refused(_)), "{grab:?}");
                shard.run(&Command::MarkCredited { packet, share: credit.share });
                let view = read::packet(&shard.store, packet).expect("rows").expect("the packet");
                self.luckiest.extend(view.luckiest().map(|user| (packet, user)));
                self.credits.insert((user, packet), credit);
                Ok(())
            }
            Reply::Refused(refusal) => {
                assert_eq!(grab, GrabResult::Refused(refusal));
                Err(refusal)
            }
            other => panic!("unexpected reply to an open: {other:?}"),
        }
    }

    fn drop_ended(&mut self) {
        self.advance(1);
        self.shards.iter_mut().for_each(TestShard::drop_settled);
    }

    /// Applies notices in a new incarnation of their source, so that the inbox skips none.
    fn apply(&mut self, (from, to): (SetId, SetId), records: Vec<Bytes>) -> DeliveryReply {
        let shard = self.at(to);
        shard.index += 1;
        let (source, stream) = (from.packet_shard(), OutboxStream::default());
        let deliver =
            SystemCommand::Deliver { source, stream, incarnation: shard.index, first: 1, records };
        let mut entry = EntryWriter::default();
        entry.push(RequestId::NONE, &tercet_machine::Command::System(deliver));
        let entry = (LogIndex(shard.index), entry.finish(shard.now, 0));
        let outcome =
            tercet_recorder::apply(&mut shard.host, &[entry], &shard.store).expect("rows");
        shard.store.commit(&outcome.rows);
        shard.check();
        match outcome.answers.into_iter().flatten().next() {
            Some(Answer::Reply(reply)) => DeliveryReply::from_bytes(&reply).expect("it decodes"),
            other => panic!("unexpected answer to a delivery: {other:?}"),
        }
    }

    /// Delivers the next notice of a stream. Returns whether there was one.
    fn deliver(&mut self, (from, to): (SetId, SetId)) -> bool {
        let source = self.at(from);
        let posted = source.host.outbox_records(to.packet_shard(), usize::MAX, &source.store);
        let delivered = self.delivered.entry((from, to)).or_default();
        let Some(next) = posted.expect("rows").into_iter().nth(delivered.len()) else {
            return false;
        };
        assert_ne!(from, to, "a set posts nothing to itself");
        delivered.push(next.bytes.clone());
        assert_eq!(self.apply((from, to), vec![next.bytes]).refused, None);
        true
    }

    fn deliver_all(&mut self) {
        for stream in streams() {
            while self.deliver(stream) {}
        }
    }

    /// The rows of the state machine of a set.
    fn rows(&mut self, set: SetId) -> Vec<(Bytes, Bytes)> {
        let rows = self.at(set).store.rows().filter(|(key, _)| key[0] >= 0x10);
        rows.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Delivers the last `count` notices of a stream again, as after a restore.
    fn repeat(&mut self, stream: (SetId, SetId), count: usize) {
        let delivered = self.delivered.entry(stream).or_default();
        let records = delivered[delivered.len().saturating_sub(count)..].to_vec();
        let before = self.rows(stream.1);
        assert_eq!(self.apply(stream, records).refused, None);
        assert_eq!(self.rows(stream.1), before, "repeated notices change nothing");
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Join(user) => self.join(user),
            Step::Leave(user) => self.leave(user),
            Step::Remove(user) => {
                let Some(Chat { owner, .. }) = self.chat_in(HOME) else { return };
                self.at(HOME).run(&Command::RemoveFromChat { chat: CHAT, owner, user, id: None });
            }
            Step::Send(sender, shares) => drop(self.send(sender, lucky(0, 100, shares))),
            Step::SendDirect(sender, to) => drop(self.send(sender, direct(0, to.0, 8))),
            Step::Open(user, age) => {
                let Some(packet) = self.packets.iter().rev().nth(age).copied() else { return };
                // `open` compares a refusal with the grab.
                let _ = self.open(packet, user);
            }
            Step::Drop => self.drop_ended(),
            Step::Deliver(stream) => drop(self.deliver(stream)),
            Step::Repeat(stream, count) => self.repeat(stream, count),
        }
        self.shards.iter().for_each(TestShard::check);
    }

    /// Checks that each set has the chat, and each home its users' memberships.
    fn check_chat(&mut self) {
        let chat = self.chat_in(HOME);
        for set in (1..SETS).map(SetId) {
            assert_eq!(self.chat_in(set), chat.clone().filter(|chat| chat.sets.contains_key(&set)));
        }
        let members = lists::members(&self.at(HOME).store, CHAT, None, 99).expect("rows");
        let members = BTreeMap::from_iter(members);
        assert!(chat.is_none_or(|chat| members.contains_key(&chat.owner)));
        for user in (0..USERS).map(user) {
            assert_eq!(self.membership(user), members.get(&user).map(|member| member.membership));
        }
    }

    /// Checks the lists and the totals in a user's home against the replies to opens.
    fn check_home(&mut self, user: UserId) {
        let store = |set: SetId| &self.shards[usize::from(set.0)].store;
        let stored = |id: PacketId| read::packet_in(store(id.set()), id.set(), id).expect("rows");
        let home = store(user.set());
        let credits = || self.credits.values().filter(|credit| credit.user == user);
        let is_luckiest = |id| self.luckiest.get(&id) == Some(&user);
        let year = read::year(home, user, 2026).expect("rows");
        assert_eq!(year.totals.received, credits().count() as u64);
        assert_eq!(year.totals.received_fen, credits().map(|credit| credit.fen).sum());
        assert_eq!(year.luckiest, credits().filter(|it| is_luckiest(it.packet)).count() as u64);

        let kept = credits().filter(|credit| stored(credit.packet).is_some());
        let expected: BTreeSet<_> =
            kept.map(|it| (it.packet, it.fen, is_luckiest(it.packet))).collect();
        let received = lists::received(home, user, None, 99).expect("rows").items.into_iter();
        assert_eq!(
            expected,
            received.map(|(at, it)| (at.packet, it.claim.fen, it.is_luckiest)).collect()
        );

        let membership = read::membership(home, CHAT, user).expect("rows");
        let visible = self.packets.iter().copied().filter(|id| {
            stored(*id)
                .is_some_and(|it| it.terms.kind.is_recipient(user, it.was_sent_to(membership)))
        });
        let mut listed = lists::of_chat(home, user.set(), CHAT, None, 99).expect("rows").items;
        listed.retain(|(_, item)| item.packet.was_sent_to(membership));
        listed.extend(lists::direct_to(home, user, None, 99).expect("rows").items);
        let listed: BTreeSet<_> = listed.iter().map(|(at, _)| at.packet).collect();
        assert_eq!(listed, visible.collect());
    }

    fn check_delivered(&mut self) {
        self.deliver_all();
        self.check_chat();
        (0..USERS).for_each(|number| self.check_home(user(number)));
        let counts = || self.shards.iter().map(|shard| shard.host.machine().counts());
        let exported: Fen = counts().map(|counts| counts.exported.fen).sum();
        assert_eq!(exported, counts().map(|counts| counts.imported.fen).sum());
    }

    /// Ends and drops all packets and the chat. Only users, totals and counters may remain.
    fn check_nothing_remains(&mut self) {
        self.advance(DEFAULT_LIFETIME_MS);
        for packet in self.packets.clone() {
            self.at(packet.set()).run(&Command::Tick { packets: vec![packet] });
            self.at(packet.set()).run(&Command::MarkRefunded { packet });
        }
        self.drop_ended();
        (0..USERS).for_each(|number| self.leave(user(number)));
        self.check_delivered();
        for (key, _) in (0..SETS).flat_map(|set| self.rows(SetId(set))) {
            assert!(matches!(key[0], 0x10 | 0x44 | 0x50..), "row {key:02x?} remains");
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Join(UserId),
    Leave(UserId),
    Remove(UserId),
    Send(UserId, u16),
    SendDirect(UserId, UserId),
    /// Opens the packet with this many newer ones.
    Open(UserId, usize),
    Drop,
    Deliver((SetId, SetId)),
    Repeat((SetId, SetId), usize),
}

fn step() -> impl Strategy<Value = Step> {
    let user = || (0..USERS).prop_map(user);
    let stream =
        || prop::sample::select(streams().filter(|(from, to)| from != to).collect::<Vec<_>>());
    prop_oneof![
        3 => user().prop_map(Step::Join),
        3 => user().prop_map(Step::Leave),
        1 => user().prop_map(Step::Remove),
        3 => (user(), 1..=3_u16).prop_map(|(sender, shares)| Step::Send(sender, shares)),
        1 => (user(), user()).prop_map(|(sender, to)| Step::SendDirect(sender, to)),
        10 => (user(), 0..2_usize).prop_map(|(user, age)| Step::Open(user, age)),
        1 => Just(Step::Drop),
        10 => stream().prop_map(Step::Deliver),
        2 => (stream(), 1..20_usize).prop_map(|(stream, count)| Step::Repeat(stream, count)),
    ]
}

const CASES: u32 = if cfg!(feature = "slow") { 96 } else { 8 };

proptest! {
    #![proptest_config(ProptestConfig::with_cases(CASES))]

    #[test]
    fn homes_agree_with_packets_and_chats_however_notices_are_delayed(
        members in prop::collection::vec(0..USERS, 0..8),
        steps in prop::collection::vec(step(), 1..100),
    ) {
        let mut sets = Sets::with_members(&members);
        steps.into_iter().for_each(|step| sets.step(step));
        sets.check_delivered();
        sets.check_nothing_remains();
    }
}

#[test]
fn a_former_member_whose_set_gets_no_copy_cannot_open_before_the_notice_arrives() {
    for is_id_reused in [false, true] {
        let mut sets = Sets::with_members(&[0, 1]);
        sets.leave(user(1));
        if is_id_reused {
            sets.leave(user(0));
            sets.join(user(0));
        }
        let packet = sets.send(user(0), lucky(0, 100, 2)).expect("a member sends");
        assert_eq!(sets.open(packet, user(1)), Err(Refusal::NotRecipient));
        sets.check_delivered();
    }
}

#[test]
fn repeated_notices_of_a_dropped_packet_are_not_counted_again() {
    let mut sets = Sets::example();
    for count in 1..=sets.delivered_to(SetId(1)).count() {
        sets.repeat((HOME, SetId(1)), count);
    }
    sets.check_nothing_remains();
}

#[test]
fn a_packet_that_its_set_has_forgotten_is_created_and_claimed_again() {
    let (stream, mut lost) = ((HOME, SetId(1)), Sets::with_members(&[0, 1, 4]));
    let known = lost.delivered_to(SetId(1)).count();
    let packet = lost.send(user(0), lucky(0, 300, 3)).expect("a member sends");
    for member in [1, 4] {
        lost.open(packet, user(member)).expect("a share is left");
    }
    lost.deliver_all();
    let mut notices: Vec<Bytes> = lost.delivered_to(SetId(1)).skip(known).cloned().collect();
    notices.push(Notice::Recovered.to_bytes());

    let mut sets = Sets::with_members(&[0, 1, 4]);
    sets.apply(stream, notices);
    sets.advance(5);
    assert_eq!(sets.send(user(0), lucky(0, 300, 3)), Some(packet));
    sets.open(packet, user(1)).expect("a share is left");
    sets.deliver_all();
    let received = lists::received(&sets.at(SetId(1)).store, user(1), None, 9).expect("rows");
    let times: Vec<_> = received.items.iter().map(|(_, item)| item.claim.claimed).collect();
    assert_eq!(times, [START.plus(5)]);

    sets.advance(DEFAULT_LIFETIME_MS);
    sets.at(HOME).run(&Command::Tick { packets: vec![packet] });
    sets.at(HOME).run(&Command::MarkRefunded { packet });
    sets.drop_ended();
    sets.deliver_all();
    for member in [1, 4] {
        let received = lists::received(&sets.at(SetId(1)).store, user(member), None, 9);
        assert_eq!(received.expect("the list is readable").items, []);
    }
}

#[test]
fn a_stranger_who_leaves_causes_no_notice() {
    let mut sets = Sets::with_members(&[0, 1]);
    sets.leave(user(2));
    assert!(!streams().any(|stream| sets.deliver(stream)));
}

#[test]
fn a_notice_with_an_impossible_amount_is_refused() {
    let mut sets = Sets::example();
    let packet = *sets.packets.last().expect("a packet");
    for fen in [i64::MIN, 0, MAX_SHARE_FEN + 1, i64::MAX].map(Fen) {
        let claim = Claim { share: 1, fen, claimed: START };
        let notice = Notice::Claimed { packet, user: user(1), claim };
        assert_eq!(sets.apply((HOME, SetId(1)), vec![notice.to_bytes()]).applied, 0, "{fen}");
    }
}
