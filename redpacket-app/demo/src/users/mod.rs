//! Simulated users sign up, send red packets to chats, look at them, and open them. They call the
//! HTTP API as the phone's page does, each with a session of its own. Afterwards every account
//! statement is compared with the replies that the users received.
//!
//! A packet's money is split into shares, and a user that opens the packet gets one. If the share
//! cannot be booked at once, its credit goes through the queue and arrives later.
//!
//! ```text
//!  sign_up ─> small_load, or a crowd of pages ─> reference_model ─> accounts ─> results
//! ```

mod accounts;
mod crowd;
mod page;
mod reference_model;
mod results;
mod sign_up;
mod small_load;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use redpacket_client::Id;
use redpacket_client::phone::{NewPacket, PacketKind, Page, PhoneClient, PhoneError, Session};

pub use self::crowd::{Crowd, CrowdFigures, LineFigures};
pub use self::page::SimulatedPage;
pub use self::reference_model::CreditWait;
use self::reference_model::ReferenceModel;
pub use self::reference_model::{PaymentTotals, StatementDifferences};
pub use self::results::{PaymentResults, seconds};
pub use self::small_load::SmallLoad;

/// Packets that users look at; older ones are forgotten.
const RECENT_PACKETS: usize = 400;
/// One in this many packets expires soon, so that the rest of its money goes back to the sender.
const SHORT_LIFETIME_ONE_IN: u32 = 8;
const SHORT_LIFETIME_MS: u64 = 3_000;
/// The text on each packet.
const GREETING: &str = "Good luck in the new year";

/// What a user does.
#[derive(Clone, Debug)]
enum UserAction {
    /// Sends a packet to a chat. `openers` are the members that will open it.
    Send { sender: Id, packet: NewPacket, chat: Arc<SimulatedChat>, openers: Vec<Id> },
    /// Takes a share of a packet.
    Open { user: Id, packet: Id },
    /// Reads the number of shares that are left.
    Grab { user: Id, packet: Id },
    /// Looks at a packet and its claims.
    View { user: Id, packet: Id },
    /// Lists the packets that the user has opened.
    List { user: Id },
}

/// A chat and its members. The first one is the owner.
#[derive(Debug)]
struct SimulatedChat {
    id: Id,
    invitation: Id,
    members: Vec<Id>,
}

impl SimulatedChat {
    /// A packet for this chat, with a new order id and shares of random size.
    fn new_packet(&self, total_fen: i64, shares: u32) -> NewPacket {
        NewPacket {
            order: rand::random(),
            kind: PacketKind::Lucky,
            chat: Some(self.id),
            total_fen,
            shares,
            greeting: GREETING.to_owned(),
            ..NewPacket::default()
        }
    }
}

/// How many users there are, and how they behave.
#[derive(Clone, Copy, Debug)]
pub struct UserSettings {
    /// The number of chats. Each user is in one.
    pub chats: usize,
    /// The members of a chat, with its owner.
    pub users_per_chat: usize,
    /// Whether the users sign up with a password, as on the page. Otherwise they are registered,
    /// which saves the servers a hash for each.
    pub has_account_passwords: bool,
    /// Whether each user sets a payment password, and gives it with each packet.
    pub has_pay_passwords: bool,
    /// Whether a phone calls a node of its own set, as behind a load balancer that routes by set.
    pub is_routed: bool,
    /// Seed of the choice of actions.
    pub seed: u64,
}

/// The phone of one user.
#[derive(Debug)]
struct Phone {
    session: Session,
    /// The node that it calls first, modulo the number of nodes.
    node: usize,
    /// Repeats a call until its outcome is known, and stays with a node until that fails.
    client: PhoneClient,
}

/// All users of a load, and the results of their calls.
#[derive(Debug)]
pub struct SimulatedUsers {
    phones: HashMap<Id, Phone>,
    chats: Vec<Arc<SimulatedChat>>,
    /// Empty if the users have none.
    pay_password: &'static str,
    rng: Mutex<StdRng>,
    model: Mutex<ReferenceModel>,
    /// Opens that are still to be made, as `(user, packet)`.
    unopened: Mutex<VecDeque<(Id, Id)>>,
    /// The newest packets, each with its chat.
    recent: Mutex<VecDeque<(Arc<SimulatedChat>, Id)>>,
    /// Opens with an unknown outcome, as `(user, packet)`. The final check repeats them.
    unanswered: Mutex<BTreeSet<(Id, Id)>>,
}

impl SimulatedUsers {
    /// The source of the random choices. Unlock it before an action is chosen, which locks it
    /// again.
    fn rng(&self) -> MutexGuard<'_, StdRng> {
        self.rng.lock()
    }

    fn random_chat(&self, rng: &mut StdRng) -> &Arc<SimulatedChat> {
        &self.chats[rng.random_range(0..self.chats.len())]
    }

    /// An action that sends a packet with a random amount and a random number of shares.
    fn send_action(&self) -> UserAction {
        let rng = &mut *self.rng();
        let chat = self.random_chat(rng);
        let shares: u32 = rng.random_range(2..=8);

        // Equal shares must be whole fen.
        let mut packet = chat.new_packet(i64::from(shares) * rng.random_range(10..=400), shares);
        if rng.random() {
            packet.kind = PacketKind::Equal;
        }
        if rng.random_ratio(1, SHORT_LIFETIME_ONE_IN) {
            packet.lifetime_ms = SHORT_LIFETIME_MS;
        }

        // There is one opener more than there are shares, so the last one finds the packet empty.
        let openers = shares as usize + 1;
        let openers = chat.members.sample(rng, openers).copied().collect();
        let sender = random_member(chat, rng);
        UserAction::Send { sender, packet, chat: Arc::clone(chat), openers }
    }

    /// An action that opens the newest packet that a user has yet to open. Falls back to
    /// [`Self::read_action`].
    fn open_action(&self) -> UserAction {
        let next_open = self.unopened.lock().pop_back();
        match next_open {
            Some((user, packet)) => UserAction::Open { user, packet },
            None => self.read_action(),
        }
    }

    /// A read-only action: it reads a recent packet, or lists the packets that a user has opened.
    fn read_action(&self) -> UserAction {
        let rng = &mut *self.rng();
        let recent = self.recent.lock();
        if recent.is_empty() || rng.random_ratio(1, 10) {
            return UserAction::List { user: random_member(self.random_chat(rng), rng) };
        }

        let (chat, packet) = &recent[rng.random_range(0..recent.len())];
        let user = random_member(chat, rng);
        // Most users only check whether a share is left.
        if rng.random_ratio(2, 3) {
            UserAction::Grab { user, packet: *packet }
        } else {
            UserAction::View { user, packet: *packet }
        }
    }

    /// Performs an action, and adds its result to the reference model.
    async fn perform(&self, action: UserAction) -> Result<(), PhoneError> {
        let phone = &self.phones[&action.user()];
        let client = &phone.client;
        let session = &phone.session;
        match action {
            UserAction::Send { packet, chat, openers, .. } => {
                let packet = self.send(client, session, &packet).await?;
                self.unopened.lock().extend(openers.iter().map(|user| (*user, packet)));
                let mut recent = self.recent.lock();
                recent.push_front((chat, packet));
                recent.truncate(RECENT_PACKETS);
                Ok(())
            }
            UserAction::Open { packet, .. } => self.open(client, session, packet).await,
            UserAction::Grab { packet, .. } => client.grab(session, packet).await.map(drop),
            UserAction::View { packet, .. } => client.look_at(session, packet).await.map(drop),
            UserAction::List { .. } => client.received(session, Page::default()).await.map(drop),
        }
    }

    /// Sends a packet, and records in the model that its payment has or may have happened.
    async fn send(
        &self,
        client: &PhoneClient,
        session: &Session,
        packet: &NewPacket,
    ) -> Result<Id, PhoneError> {
        let sent = client.send(session, packet, self.pay_password).await.map(|sent| sent.packet);

        let mut model = self.model.lock();
        match &sent {
            Ok(id) => {
                model.add_packet(session.user, packet, true);
                model.add_expiry(session.user, packet, *id);
            }
            Err(error) if error.may_have_happened() => {
                model.add_packet(session.user, packet, false);
            }
            Err(_) => {}
        }
        sent
    }

    /// Opens a packet, and records the share in the model, or the open as unanswered.
    async fn open(
        &self,
        client: &PhoneClient,
        session: &Session,
        packet: Id,
    ) -> Result<(), PhoneError> {
        let opened = client.open(session, packet, "").await;
        match &opened {
            Ok(claim) => self.model.lock().add_share(session.user, packet, claim),
            Err(error) if error.may_have_happened() => {
                self.unanswered.lock().insert((session.user, packet));
            }
            Err(_) => {}
        }
        opened.map(drop)
    }
}

impl UserAction {
    const fn user(&self) -> Id {
        match self {
            Self::Send { sender: user, .. }
            | Self::Open { user, .. }
            | Self::Grab { user, .. }
            | Self::View { user, .. }
            | Self::List { user } => *user,
        }
    }
}

fn random_member(chat: &SimulatedChat, rng: &mut StdRng) -> Id {
    chat.members[rng.random_range(0..chat.members.len())]
}
