//! The test harness: the state machine of one shard of packets with its rows in memory, and
//! short constructors for commands.

use std::collections::BTreeSet;

use bytes::Bytes;
use redpacket_packets::limits::DEFAULT_LIFETIME_MS;
use redpacket_packets::{
    AccountId, ChatId, Command, Credit, Fen, LivePackets, Login, LoginSession, OpenPacket, OrderId,
    OrphanedPayment, PacketId, PacketPassphraseHash, PacketTerms, PacketType, PacketsMachine,
    Passkey, Refusal, Reply, SetId, UserId, audit, audit_since, read, retention,
};
use tercet_machine::{FeatureLevel, Host, LogIndex, MemoryStore, TimestampMs};

pub(crate) const HOME: SetId = SetId(0);
pub(crate) const CHAT: ChatId = ChatId(0xc0);
pub(crate) const SENDER: UserId = UserId(1);
/// The first instant of the year 2026 in China.
pub(crate) const START: TimestampMs = TimestampMs(1_767_196_800_000);

/// A shard with its rows and the current time.
pub(crate) struct TestShard {
    pub(crate) set: SetId,
    pub(crate) store: MemoryStore,
    pub(crate) host: Host<PacketsMachine>,
    pub(crate) index: u64,
    pub(crate) now: TimestampMs,
}

impl TestShard {
    /// A shard without users.
    pub(crate) fn empty(set: SetId) -> Self {
        let store = MemoryStore::with_feature_level(FeatureLevel::LATEST);
        let host = store.host(set.packet_shard()).expect("an empty store loads");
        Self { set, store, host, index: 0, now: START }
    }

    /// A shard with users 1 to `users`, all in one chat.
    pub(crate) fn with_users(users: u128) -> Self {
        let mut shard = Self::empty(HOME);
        for user in 1..=users {
            assert_eq!(shard.run(&register(UserId(user))), Reply::Done);
        }
        let chat = Command::CreateChat {
            chat: CHAT,
            owner: SENDER,
            owner_name: name(),
            name: "new year".to_owned(),
            id: None,
        };
        assert_eq!(shard.run(&chat), Reply::Done);
        for user in 2..=users {
            assert_eq!(
                shard.run(&Command::JoinChat {
                    chat: CHAT,
                    user: UserId(user),
                    invitation: 1,
                    name: name(),
                    id: None
                }),
                Reply::Done
            );
        }
        shard
    }

    /// Applies a command in its own log entry.
    pub(crate) fn run(&mut self, command: &Command) -> Reply {
        self.index += 1;
        let (index, now) = (LogIndex(self.index), self.now);
        tercet_recorder::run(&mut self.store, &mut self.host, index, now, command)
            .expect("the command and its reply decode")
    }

    /// Applies a command that must be refused.
    pub(crate) fn expect_refusal(&mut self, command: &Command) -> Refusal {
        match self.run(command) {
            Reply::Refused(refusal) => refusal,
            other => panic!("not refused: {other:?}"),
        }
    }

    /// Creates a packet for the present members, and returns its id.
    pub(crate) fn send(&mut self, terms: PacketTerms) -> PacketId {
        let packet = PacketId::of_order(terms.sender, terms.order);
        let fence = self.host.machine().counts().packets;
        let chat = read::chat_in(&self.store, self.set, CHAT).expect("rows");
        let audience = chat.map(|chat| chat.audience()).unwrap_or_default();
        let reply =
            self.run(&Command::CreatePacket { packet, terms: Box::new(terms), fence, audience });
        assert!(matches!(reply, Reply::Created { .. }), "the packet was refused: {reply:?}");
        packet
    }

    /// Opens a packet in the chat.
    pub(crate) fn open(&mut self, packet: PacketId, user: u128) -> Result<Credit, Refusal> {
        match self.run(&open(packet, user)) {
            Reply::Opened(credit) => Ok(credit),
            Reply::Refused(refusal) => Err(refusal),
            other => panic!("unexpected reply to an open: {other:?}"),
        }
    }

    /// Creates a packet with two random shares, which users 1 and 2 open and receive.
    pub(crate) fn settle(&mut self, number: u128) -> PacketId {
        let packet = self.send(lucky(number, 100, 2));
        for share in 1..=2 {
            self.open(packet, u128::from(share)).expect("a share is left");
            assert_eq!(self.run(&Command::MarkCredited { packet, share }), Reply::Done);
        }
        packet
    }

    /// Drops all packets that were settled before now.
    pub(crate) fn drop_settled(&mut self) {
        while let Some(command) = retention::drop_command(&self.store, self.now, u64::MAX, 9)
            .expect("the rows can be read")
        {
            assert_eq!(self.run(&command), Reply::Done);
        }
    }

    /// Advances the time.
    pub(crate) fn advance(&mut self, ms: u64) {
        self.now = self.now.plus(ms);
    }

    /// Checks that the audit is clean, and that the state in memory matches the rows.
    pub(crate) fn check(&self) {
        let report = audit(&self.store, &mut |_| Ok(())).expect("the rows can be read");
        assert!(report.is_clean(), "after entry {}: {:?}", self.index, report.violations);
        assert_eq!(&report.counts, self.host.machine().counts());
        for live in [LivePackets::All, LivePackets::Uncredited] {
            let since = audit_since(&self.store, 0, live, &mut |_| Ok(()));
            assert_eq!(since.expect("the rows can be read").violations, []);
        }
        let fen = &report.counts.fen;
        let sum = [fen.left, fen.claimed, fen.refunding, fen.refunded].into_iter().sum::<Fen>();
        assert_eq!(sum, fen.sent, "the amounts add up");
        let reloaded =
            self.store.host::<PacketsMachine>(self.set.packet_shard()).expect("the rows load");
        assert_eq!(reloaded.machine(), self.host.machine());
    }
}

pub(crate) fn account(user: UserId) -> AccountId {
    AccountId(user.0 | 0xacc0_0000)
}

/// The displayed name in a command.
pub(crate) fn name() -> String {
    "li".to_owned()
}

pub(crate) fn register(user: UserId) -> Command {
    Command::RegisterUser { user, name: format!("user {}", user.0) }
}

/// The order with this number. The lowest byte stays zero, because packet ids ignore it.
pub(crate) fn order(number: u128) -> OrderId {
    OrderId(number << 8)
}

pub(crate) fn open(packet: PacketId, user: u128) -> Command {
    Command::OpenPacket(OpenPacket {
        packet,
        user: UserId(user),
        membership: Some(0),
        name: name(),
        passphrase: None,
    })
}

/// The terms of a packet from [`SENDER`].
pub(crate) fn terms(number: u128, kind: PacketType, total: i64, shares: u16) -> PacketTerms {
    PacketTerms {
        order: order(number),
        reference: OrderId::default(),
        sender: SENDER,
        payer: account(SENDER),
        kind,
        total: Fen(total),
        shares,
        greeting: "good luck".to_owned(),
        cover: String::new(),
        passphrase: None,
        lifetime_ms: DEFAULT_LIFETIME_MS,
    }
}

/// The terms of a packet with random shares for the members of [`CHAT`].
pub(crate) fn lucky(number: u128, total: i64, shares: u16) -> PacketTerms {
    terms(number, PacketType::GroupLucky { chat: CHAT }, total, shares)
}

pub(crate) fn direct(number: u128, recipient: u128, total: i64) -> PacketTerms {
    terms(number, PacketType::Direct { recipient: UserId(recipient) }, total, 1)
}

/// The terms of a packet with one equal share for each of `users`.
pub(crate) fn exclusive(number: u128, users: &[u128], total: i64) -> PacketTerms {
    let users: BTreeSet<UserId> = users.iter().copied().map(UserId).collect();
    let shares = u16::try_from(users.len()).expect("a test names few users");
    terms(number, PacketType::Exclusive { chat: CHAT, users }, total, shares)
}

/// A payment of [`SENDER`] without a packet.
pub(crate) fn orphaned_payment(number: u128, total: i64) -> OrphanedPayment {
    OrphanedPayment {
        order: order(number),
        sender: SENDER,
        payer: account(SENDER),
        total: Fen(total),
        fence: 0,
    }
}

pub(crate) fn passphrase(byte: u8) -> PacketPassphraseHash {
    PacketPassphraseHash([byte; 32])
}

/// A login with one passkey and one session.
pub(crate) fn login(username: &str, revision: u64) -> Login {
    let passkey = Passkey {
        id: Bytes::from_static(&[0xa1]),
        public_key: Bytes::from_static(&[0xa2]),
        state: Bytes::from_static(&[0xa3]),
        device: "p".to_owned(),
        created: TimestampMs(4),
        last_challenge: TimestampMs(5),
    };
    let session =
        LoginSession { id: 6, device: "s".to_owned(), began: TimestampMs(7), ends: TimestampMs(8) };
    Login {
        revision,
        username: username.to_owned(),
        password_hash: Bytes::from_static(&[0xb1]),
        recovery_hash: [0; 32],
        passkeys: vec![passkey],
        sessions: vec![session],
        recovered: TimestampMs(0),
        unfinished_reset: [0; 32],
    }
}

pub(crate) fn put_login(user: u128, login: Login) -> Command {
    Command::PutLogin { user: UserId(user), login: Box::new(login) }
}
