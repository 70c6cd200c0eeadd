//! A month of red packets: some sell out and some expire, while the sweeps look for credits and
//! refunds that are not booked.

use redpacket_packets::{
    AccountId, Audience, ChatId, Command, Fen, OpenPacket, OrderId, PacketId, PacketTerms,
    PacketType, PacketsMachine, Reply, UserId, sweep,
};
use tercet_machine::TimestampMs;

use super::{MINUTE_MS, Run, scatter};

const CHAT: ChatId = ChatId(1);
const USER: UserId = UserId(1);
const PACKETS: u64 = 8;
const SWEEP_ITEMS: usize = 100;

fn name() -> String {
    "li".to_owned()
}

impl Run<PacketsMachine> {
    fn accept(&mut self, kind: &'static str, command: &Command) -> Reply {
        let reply = self.apply(kind, command);
        assert!(!matches!(reply, Reply::Refused(_)), "{command:?}: {reply:?}");
        reply
    }

    /// Creates a packet, and opens one share of it. Returns the packet and that share.
    fn create_and_open(&mut self, number: u64, shares: u16) -> (PacketId, u16) {
        let order = OrderId(u128::from(scatter(self.round * 1_000 + number)) << 8);
        let terms = PacketTerms {
            order,
            reference: redpacket_packets::OrderId::default(),
            sender: USER,
            payer: AccountId(1),
            kind: PacketType::GroupLucky { chat: CHAT },
            total: Fen(100),
            shares,
            greeting: String::new(),
            cover: String::new(),
            passphrase: None,
            lifetime_ms: 2 * MINUTE_MS,
        };
        let packet = PacketId::of_order(USER, order);
        self.accept(
            "create",
            &Command::CreatePacket {
                packet,
                terms: Box::new(terms),
                fence: 0,
                audience: Audience::default(),
            },
        );
        let open =
            OpenPacket { packet, user: USER, membership: Some(0), passphrase: None, name: name() };
        let reply = self.accept("open", &Command::OpenPacket(open));
        let Reply::Opened(credit) = reply else { panic!("{reply:?}") };
        (packet, credit.share)
    }
}

fn round(run: &mut Run<PacketsMachine>, stuck: PacketId) {
    // What the sweeps find now is from earlier rounds.
    let now = run.now;
    let credits = run.read("credit sweep", |_, rows| sweep::uncredited(rows, now, SWEEP_ITEMS));
    for credit in credits.expect("the rows can be read") {
        if credit.packet != stuck {
            run.accept(
                "mark",
                &Command::MarkCredited { packet: credit.packet, share: credit.share },
            );
        }
    }
    let refunds =
        run.read("refund sweep", |_, rows| sweep::pending_refunds(rows, None, SWEEP_ITEMS));
    for refund in refunds.expect("the rows can be read") {
        if refund.packet != stuck {
            run.accept("mark", &Command::MarkRefunded { packet: refund.packet });
        }
    }
    for number in 0..PACKETS {
        let (packet, share) = run.create_and_open(number, if number % 2 == 0 { 1 } else { 2 });
        if number % 4 == 0 {
            run.accept("mark", &Command::MarkQueued { packet, share });
        }
    }
    let until = TimestampMs(now.0 - 1);
    let unqueued =
        run.read("credit sweep", |_, rows| sweep::unqueued(rows, None, until, SWEEP_ITEMS));
    unqueued.expect("the rows can be read");
}

#[test]
fn packets_cost_as_much_after_a_month() {
    let mut run = Run::new();
    for user in [USER, UserId(2)] {
        run.accept("create", &Command::RegisterUser { user, name: name() });
    }
    run.accept(
        "create",
        &Command::CreateChat {
            chat: CHAT,
            owner: USER,
            name: name(),
            owner_name: name(),
            id: None,
        },
    );
    run.accept(
        "create",
        &Command::JoinChat { chat: CHAT, user: UserId(2), invitation: 1, name: name(), id: None },
    );
    // Its credit and its refund are never booked, so both indexes have a row before all tombstones.
    let (stuck, _) = run.create_and_open(0, 2);
    run.check_month(&["due", "credit sweep", "refund sweep"], |run| round(run, stuck));
}
