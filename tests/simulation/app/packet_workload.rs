//! The phones: users of all sets send and open red packets, and leave and join their chat.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use futures::future::try_join_all;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{random, random_range, random_ratio};
use redpacket_client::Id;
use redpacket_client::phone::{
    CreditState, NewPacket, PacketKind, PhoneClient, PhoneError, Sent, Session, StatementLineKind,
};
use redpacket_ledger::{AccountKey, IdempotencyKey};
use redpacket_packets::{OrderId, PacketId, SetId, UserId};
use tokio::task::JoinHandle;

use super::accounts::{CHAT, OWNER, users_of};
use super::history::{Outcome, PacketPurchase, Posting};
use super::ledger_workload::random_timeout;
use super::run::Run;
use super::streams::Watcher;
use crate::harness::admin::connector;
use crate::harness::server::Server;
use crate::harness::world::pause;

const OPENERS: usize = 2;
/// Users choose the packet to open among this many of the newest.
const RECENT_PACKETS: usize = 4;
/// The most that one page of a statement has.
const STATEMENT_LINES: u32 = 100;
const CHAT_ID: Id = CHAT.0.to_be_bytes();

pub(crate) fn phone_client(nodes: impl IntoIterator<Item = u64>) -> PhoneClient {
    let addresses = nodes.into_iter().map(|node| Server::App.http_address(node).to_string());
    PhoneClient::new(addresses.collect(), &connector()).expect("there are nodes")
}

pub(crate) async fn register(client: &PhoneClient, user: UserId) -> Result<Session, String> {
    let name = format!("user {}", user.set());
    client.register(None, user.0.to_be_bytes(), &name, 0).await.map_err(|error| error.to_string())
}

/// Starts the clients. They end when the faults are healed.
pub(crate) fn start(phones: &Rc<Phones>) -> Vec<JoinHandle<()>> {
    let process = &phones.run.world.clients;
    let mut clients = vec![
        process.run(Rc::clone(phones).send_packets()),
        process.run(Rc::clone(phones).change_members()),
    ];
    clients.extend((0..OPENERS).map(|_| process.run(Rc::clone(phones).open_packets())));
    clients
}

pub(crate) struct Phones {
    run: Rc<Run>,
    client: PhoneClient,
    sessions: BTreeMap<UserId, Session>,
    invitation: Id,
    /// The packets that were acknowledged, and their senders.
    sent: RefCell<Vec<(UserId, NewPacket)>>,
}

impl Phones {
    /// Registers the users of all sets, and lets them join the chat.
    pub(crate) async fn register(run: &Rc<Run>) -> Result<Self, String> {
        let client = phone_client(run.app.members());
        let users: Vec<UserId> = run.plan.sets().flat_map(users_of).collect();
        let sessions = try_join_all(users.iter().map(|user| register(&client, *user))).await?;
        let sessions: BTreeMap<_, _> = users.into_iter().zip(sessions).collect();
        let chat = client.create_chat(&sessions[&OWNER], CHAT_ID, "all").await;
        let invitation =
            chat.map_err(|error| error.to_string())?.invitation.ok_or("no invitation")?;
        let joins = sessions.values().map(|session| client.join_chat(session, CHAT_ID, invitation));
        try_join_all(joins).await.map_err(|error| error.to_string())?;
        Ok(Self { run: Rc::clone(run), client, sessions, invitation, sent: RefCell::default() })
    }

    /// Opens the streams of the chat's owner, and of a user of the last set, who may leave the
    /// chat.
    pub(crate) fn watch(&self) -> [Rc<Watcher>; 2] {
        let member = self.sessions.values().next_back().expect("there are users");
        [
            Watcher::start(&self.run, &self.sessions[&OWNER], Some(CHAT_ID)),
            Watcher::start(&self.run, member, None),
        ]
    }

    /// A client that begins at a random node.
    fn client(&self) -> PhoneClient {
        self.client.starting_at(random::<u8>().into()).with_timeout(random_timeout())
    }

    fn random_user(&self) -> UserId {
        *self.sessions.keys().choose(&mut rand::rng()).expect("there are users")
    }

    fn random_packet(&self, sender: UserId) -> NewPacket {
        // Neighbouring ids must not collide.
        let order = OrderId(self.run.world.next_number().into());
        let recipient = self.random_user();
        let is_direct = recipient != sender && random_ratio(1, 5);
        let shares = if is_direct { 1 } else { random_range(1..=4) };
        NewPacket {
            order: order.0.to_be_bytes(),
            kind: if is_direct { PacketKind::Direct } else { PacketKind::Lucky },
            chat: (!is_direct).then_some(CHAT_ID),
            recipients: is_direct.then(|| recipient.0.to_be_bytes()).into_iter().collect(),
            total_fen: i64::from(shares) * random_range(1..60),
            shares,
            lifetime_ms: random_range(500..4_000),
            ..NewPacket::default()
        }
    }

    async fn send_packets(self: Rc<Self>) {
        while !self.run.is_healed() {
            let sender = self.random_user();
            let packet = self.random_packet(sender);
            if self.send(sender, &packet).await.is_ok() {
                self.sent.borrow_mut().push((sender, packet));
            }
            pause(100..1_000).await;
        }
    }

    /// Sends the packets of a set again, as phones do that have missed the replies.
    pub(crate) async fn repeat_sends(self: Rc<Self>, set: SetId) {
        for (sender, packet) in self.sent.take().iter().filter(|(sender, _)| sender.set() == set) {
            let _ = self.send(*sender, packet).await;
            pause(100..500).await;
        }
    }

    /// Sends a packet, and adds it to the history.
    async fn send(&self, sender: UserId, request: &NewPacket) -> Result<Sent, PhoneError> {
        let order = OrderId::of_sender(sender, OrderId(u128::from_be_bytes(request.order)));
        let packet = PacketId::of_order(sender, order);
        let total_fen = request.total_fen;
        let shares = u16::try_from(request.shares).expect("a few shares");
        self.run
            .history
            .borrow_mut()
            .purchases
            .insert(packet, PacketPurchase { total_fen, shares });
        self.run.history.borrow_mut().purchased.push(packet);
        let sent = self.client().send(&self.sessions[&sender], request, "").await;
        let outcome = match &sent {
            Ok(_) => Outcome::Booked(None),
            Err(error) if error.may_have_happened() => Outcome::Unknown,
            Err(_) => Outcome::Refused,
        };
        let debit = AccountKey::Customer(sender.account());
        let posting = Posting { debit, credit: AccountKey::Escrow(packet), fen: total_fen };
        let key = (sender.set().ledger_shard(), IdempotencyKey::Order(order));
        self.run.history.borrow_mut().record(key, posting, outcome);
        sent
    }

    fn recent_packet(&self) -> Option<PacketId> {
        let purchased = &self.run.history.borrow().purchased;
        purchased[purchased.len().saturating_sub(RECENT_PACKETS)..]
            .choose(&mut rand::rng())
            .copied()
    }

    async fn open_packets(self: Rc<Self>) {
        while !self.run.is_healed() {
            pause(10..400).await;
            let Some(packet) = self.recent_packet() else { continue };
            let user = self.random_user();
            let id = packet.bits().to_be_bytes();
            match self.client().open(&self.sessions[&user], id, "").await {
                Ok(claim) => {
                    let has_arrived = claim.credit == CreditState::Arrived;
                    self.run
                        .history
                        .borrow_mut()
                        .opened
                        .entry((packet, user))
                        .or_default()
                        .push(claim);
                    if has_arrived {
                        self.check_arrival(user, id).await;
                    }
                }
                Err(PhoneError::Refused { status: 400 | 401, text, .. }) => {
                    self.run.world.report(format!("unexpected: an open is refused: {text}"));
                }
                // The packet may not exist yet, be empty, have expired, or be for others.
                Err(_) => {}
            }
        }
    }

    /// "Arrived" means that the wallet has the money. A statement is a linearizable read.
    async fn check_arrival(&self, user: UserId, packet: Id) {
        let statement = self.client().statement(&self.sessions[&user], 0, STATEMENT_LINES).await;
        let Some(statement) = statement.ok().filter(|statement| statement.next == 0) else {
            return;
        };
        let mut shares =
            statement.lines.iter().filter(|it| it.kind == StatementLineKind::ShareReceived);
        if !shares.any(|line| line.packet == Some(packet)) {
            self.run
                .world
                .report(format!("arrival: {user:?} was told of a share that the wallet lacks"));
        }
    }

    /// Lets users leave the chat, and mostly join it again. The invariants hold whatever the
    /// replies. A send that is refused meanwhile is repeated afterwards, as a late copy would be.
    async fn change_members(self: Rc<Self>) {
        while !self.run.is_healed() {
            let user = self.random_user();
            pause(200..1_500).await;
            if user != OWNER {
                let _ = self.client().leave_chat(&self.sessions[&user], CHAT_ID).await;
            }
            let packet = self.random_packet(user);
            let is_refused = self.send(user, &packet).await.is_err_and(|it| it.refusal().is_some());
            pause(100..600).await;
            if random_ratio(3, 4) {
                let _ =
                    self.client().join_chat(&self.sessions[&user], CHAT_ID, self.invitation).await;
            }
            if is_refused && self.send(user, &packet).await.is_ok() {
                self.run
                    .world
                    .report(format!("outcome: a refused send of {user:?} has succeeded later"));
            }
        }
    }
}
