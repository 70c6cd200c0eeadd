//! Simulated users send red packets to chats, look at them, and open them. Afterwards every account
//! statement is compared with the replies that the users received.
//!
//! A packet's money is split into shares, and a user that opens the packet gets one. If the share
//! cannot be booked at once, its credit goes through the queue and arrives later.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};
use redpacket_cli::app::CallError;
use redpacket_cli::audit;
use redpacket_proto::admin::v1::AuditReply;
use redpacket_proto::packet::v1::{Claim, CreditState, PacketKind};
use tercet_cli::cluster_dir::{ClusterFile, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::output;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::limits::{CALL_TIMEOUT, CONCURRENT_USER_CALLS, READY_TIMEOUT, SETTLE_TIMEOUT};
use crate::packet_client::{Id, PacketClient, PacketOffer, hex};
use crate::payments::PaymentResults;
use crate::reference_model::{ReferenceModel, StatementDifferences};
use crate::sets::{Sets, choice_of, id_in_set, set_of};

/// Opening balance: 10,000 yuan.
const BALANCE_FEN: i64 = 1_000_000;
/// Packets that users look at; older ones are forgotten.
const RECENT_PACKETS: usize = 400;
/// One in this many packets expires soon, so that the rest of its money goes back to the sender.
const SHORT_LIFETIME_ONE_IN: u32 = 8;
const SHORT_LIFETIME_MS: u64 = 3_000;
/// Pause before accounts with missing credits are read again.
const CHECK_PAUSE: Duration = Duration::from_millis(200);
/// The number of the refusal "no such packet".
const PACKET_UNKNOWN: u16 = 1;

/// The size of [`run_small_load`], which the demo and `check payments` use.
const CHATS: usize = 5;
const USERS_PER_CHAT: usize = 12;
/// Pause of a user between two actions. Units: milliseconds.
const PAUSE_MS: std::ops::RangeInclusive<u64> = 100..=700;
/// One in this many actions sends a packet; the others open one.
const SEND_ONE_IN: u32 = 5;

/// What a user does.
#[derive(Clone, Debug)]
pub(crate) enum UserAction {
    /// Sends a packet to a chat. `openers` are the members that will open it.
    Send { offer: PacketOffer, chat: Arc<SimulatedChat>, openers: Vec<Id> },
    /// Takes a share of a packet.
    Open { user: Id, packet: Id },
    /// Reads the number of shares that are left.
    Grab { user: Id, packet: Id },
    /// Looks at a packet and its claims.
    View { user: Id, packet: Id },
    /// Lists the packets that the user has opened.
    List { user: Id },
}

/// A chat and its members.
#[derive(Debug)]
pub(crate) struct SimulatedChat {
    pub(crate) id: Id,
    pub(crate) members: Vec<Id>,
}

impl SimulatedChat {
    /// A chat in the set of its owner, which is the first member.
    pub(crate) fn new(members: Vec<Id>, rng: &mut StdRng) -> Self {
        Self { id: id_in_set(members.first().copied().map_or(0, set_of), rng), members }
    }
}

/// How many users there are, and how they connect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UserSettings {
    pub(crate) chats: usize,
    pub(crate) users_per_chat: usize,
    /// Connections that all users share.
    pub(crate) connections: usize,
    /// How long a user waits for a reply.
    pub(crate) call_timeout: Duration,
}

/// All users of a load, and the results of their calls.
#[derive(Debug)]
pub(crate) struct SimulatedUsers {
    chats: Vec<Arc<SimulatedChat>>,
    /// Connections, which users share.
    clients: Vec<PacketClient>,
    model: Mutex<ReferenceModel>,
    /// Opens that are still to be made, as `(user, packet)`.
    unopened: Mutex<VecDeque<(Id, Id)>>,
    /// The newest packets, each with its chat.
    recent: Mutex<VecDeque<(Arc<SimulatedChat>, Id)>>,
    /// Opens with an unknown outcome, as `(user, packet)`. The final check repeats them.
    unanswered: Mutex<Vec<(Id, Id)>>,
}

impl SimulatedUsers {
    /// Registers users with an opening balance, and creates their chats.
    pub(crate) async fn register(
        cluster: &ClusterFile,
        settings: UserSettings,
        rng: &mut StdRng,
    ) -> Result<Arc<Self>, Error> {
        let UserSettings { chats, users_per_chat, connections, call_timeout } = settings;
        let client = PacketClient::new(cluster.addresses(NodeKind::App), CALL_TIMEOUT)?;
        let chats = spread_over_sets(Sets::of(cluster).await?, chats, users_per_chat, rng);
        let connect = |number| client.new_connection(number, call_timeout);
        let users = Self {
            clients: (0..connections).map(connect).collect::<Result<_, _>>()?,
            chats,
            model: Mutex::default(),
            unopened: Mutex::default(),
            recent: Mutex::default(),
            unanswered: Mutex::default(),
        };
        users.register_all(&client).await.map_err(Error::call("register users"))?;
        Ok(Arc::new(users))
    }

    async fn register_all(&self, client: &PacketClient) -> Result<(), CallError> {
        let users = self.chats.iter().flat_map(|chat| &chat.members).enumerate();
        let registered = stream::iter(users).map(|(number, user)| async move {
            client.register(*user, &format!("User {}", number + 1), BALANCE_FEN).await?;
            self.model.lock().add_user(*user, BALANCE_FEN);
            Ok::<_, CallError>(())
        });
        registered.buffer_unordered(CONCURRENT_USER_CALLS).try_collect::<()>().await?;
        let created =
            stream::iter(self.chats.iter().enumerate()).map(|(number, chat)| async move {
                create_chat(client, &chat_name(number), chat).await
            });
        created.buffer_unordered(CONCURRENT_USER_CALLS).try_collect().await
    }

    /// A random user.
    fn random_user(&self, rng: &mut StdRng) -> Id {
        let chat = self.chats.choose(rng);
        chat.and_then(|chat| chat.members.choose(rng)).copied().unwrap_or_default()
    }

    /// The chats of all users.
    pub(crate) fn chats(&self) -> &[Arc<SimulatedChat>] {
        &self.chats
    }

    /// The ids of all users.
    pub(crate) fn ids(&self) -> impl Iterator<Item = Id> {
        self.chats.iter().flat_map(|chat| chat.members.iter().copied())
    }

    /// An action that sends a packet with a random amount and a random number of shares.
    pub(crate) fn send_action(&self, rng: &mut StdRng) -> UserAction {
        let shares: u32 = rng.random_range(2..=8);
        let chat = &self.chats[rng.random_range(0..self.chats.len())];
        let offer = PacketOffer {
            order: rng.random(),
            sender: chat.members.choose(rng).copied().unwrap_or_default(),
            kind: if rng.random() { PacketKind::GroupLucky } else { PacketKind::GroupEqual },
            chat: chat.id,
            // Equal shares must be whole fen.
            total_fen: i64::from(shares) * rng.random_range(10..=400),
            shares,
            lifetime_ms: if rng.random_ratio(1, SHORT_LIFETIME_ONE_IN) {
                SHORT_LIFETIME_MS
            } else {
                0
            },
        };
        // There is one opener more than there are shares, so the last one finds the packet empty.
        let openers = usize::try_from(shares).unwrap_or(usize::MAX).saturating_add(1);
        let openers = chat.members.choose_multiple(rng, openers).copied().collect();
        UserAction::Send { offer, chat: Arc::clone(chat), openers }
    }

    /// An action that opens the newest packet that a user has yet to open. Falls back to
    /// [`Self::read_action`].
    pub(crate) fn open_action(&self, rng: &mut StdRng) -> UserAction {
        let next_open = self.unopened.lock().pop_back();
        match next_open {
            Some((user, packet)) => UserAction::Open { user, packet },
            None => self.read_action(rng),
        }
    }

    /// A read-only action: it reads a recent packet, or lists the packets that a user has opened.
    pub(crate) fn read_action(&self, rng: &mut StdRng) -> UserAction {
        let recent = self.recent.lock();
        if recent.is_empty() || rng.random_ratio(1, 10) {
            return UserAction::List { user: self.random_user(rng) };
        }
        let (chat, packet) = &recent[rng.random_range(0..recent.len())];
        let (user, packet) = (chat.members.choose(rng).copied().unwrap_or_default(), *packet);
        // Most users only check whether a share is left.
        if rng.random_ratio(2, 3) {
            UserAction::Grab { user, packet }
        } else {
            UserAction::View { user, packet }
        }
    }

    /// Performs an action and adds its result to the reference model. Fails only if the outcome is
    /// unknown: a refusal is a valid reply.
    pub(crate) async fn perform(&self, action: UserAction) -> Result<(), String> {
        let result = match action {
            UserAction::Send { offer, chat, openers } => self.send(offer, chat, &openers).await,
            UserAction::Open { user, packet } => self.open(user, packet).await,
            UserAction::Grab { user, packet } => {
                self.client(user).grab(user, packet).await.map(drop)
            }
            UserAction::View { user, packet } => {
                self.client(user).get_packet(user, packet).await.map(drop)
            }
            UserAction::List { user } => self.client(user).list_received(user).await,
        };
        match result {
            Ok(()) | Err(CallError::Refused { .. }) => Ok(()),
            Err(error @ CallError::Unknown { .. }) => Err(error.to_string()),
        }
    }

    /// The connection of a user.
    pub(crate) fn client(&self, user: Id) -> &PacketClient {
        &self.clients[choice_of(user, self.clients.len())]
    }

    async fn send(
        &self,
        offer: PacketOffer,
        chat: Arc<SimulatedChat>,
        openers: &[Id],
    ) -> Result<(), CallError> {
        let sent = self.client(offer.sender).send(&offer, "").await;
        match &sent {
            Ok(packet) => self.add_sent_packet(&offer, *packet, chat, openers),
            Err(CallError::Refused { may_have_happened: false, .. }) => {}
            Err(_) => self.add_packet(&offer, false),
        }
        sent.map(drop)
    }

    /// Opens a packet as one user.
    async fn open(&self, user: Id, packet: Id) -> Result<(), CallError> {
        let opened = self.client(user).open(user, packet).await;
        match &opened {
            Ok(claim) => self.add_share(user, packet, claim),
            Err(CallError::Refused { may_have_happened: false, .. }) => {}
            Err(_) => self.add_unanswered_open(user, packet),
        }
        opened.map(drop)
    }

    /// Records the payment for a packet. `is_certain` is `false` if its outcome is unknown.
    pub(crate) fn add_packet(&self, offer: &PacketOffer, is_certain: bool) {
        self.model.lock().add_packet(offer, is_certain);
    }

    /// Records a packet that was sent. Later actions read it and open it.
    pub(crate) fn add_sent_packet(
        &self,
        offer: &PacketOffer,
        packet: Id,
        chat: Arc<SimulatedChat>,
        openers: &[Id],
    ) {
        self.add_packet(offer, true);
        self.model.lock().add_expiry(offer, packet);
        self.unopened.lock().extend(openers.iter().map(|user| (*user, packet)));
        let mut recent = self.recent.lock();
        recent.push_front((chat, packet));
        recent.truncate(RECENT_PACKETS);
    }

    /// Records the reply to an open.
    pub(crate) fn add_share(&self, user: Id, packet: Id, claim: &Claim) {
        self.model.lock().add_share(user, packet, claim);
        if claim.credit() == CreditState::Unknown {
            self.add_unanswered_open(user, packet);
        }
    }

    /// Records an open with an unknown outcome.
    pub(crate) fn add_unanswered_open(&self, user: Id, packet: Id) {
        self.unanswered.lock().push((user, packet));
    }

    /// Makes an open the last of those that are still to be made.
    pub(crate) fn postpone_open(&self, user: Id, packet: Id) {
        self.unopened.lock().push_front((user, packet));
    }

    /// Repeats the opens with an unknown outcome. Those that stay unknown are kept.
    pub(crate) async fn repeat_unanswered_opens(&self) {
        let unanswered = self.unanswered.lock().clone();
        let repeated = stream::iter(unanswered).map(|(user, packet)| async move {
            let is_answered = match self.client(user).open(user, packet).await {
                Ok(claim) => {
                    self.model.lock().add_share(user, packet, &claim);
                    claim.credit() != CreditState::Unknown
                }
                Err(error) => matches!(error, CallError::Refused { .. }),
            };
            if is_answered {
                self.unanswered.lock().retain(|open| *open != (user, packet));
            }
        });
        repeated.buffer_unordered(CONCURRENT_USER_CALLS).count().await;
    }

    /// Makes [`Self::check`] expect the refund of each packet with a short lifetime. All opens must
    /// have ended. Returns the number of refunds.
    pub(crate) fn expect_refunds(&self) -> usize {
        self.model.lock().expect_refunds()
    }

    /// A client for set-up and checks. Unlike the users' clients, it has a timeout that is long
    /// enough for an overloaded cluster.
    pub(crate) fn control_client(&self) -> Result<PacketClient, Error> {
        self.clients[0].new_connection(0, CALL_TIMEOUT)
    }

    /// Compares all account statements with the reference model, and runs the servers' audit. Waits
    /// a limited time for missing credits.
    pub(crate) async fn check(&self, cluster: &ClusterFile) -> Result<PaymentResults, Error> {
        let client = self.control_client()?;
        let mut differences = StatementDifferences::default();
        let unanswered = std::mem::take(&mut *self.unanswered.lock());
        let opened = stream::iter(unanswered).map(|(user, packet)| {
            let client = &client;
            async move { (user, packet, client.open(user, packet).await) }
        });
        for (user, packet, opened) in
            opened.buffer_unordered(CONCURRENT_USER_CALLS).collect::<Vec<_>>().await
        {
            match opened {
                Ok(claim) => self.model.lock().add_share(user, packet, &claim),
                // A repeated open would return the user's share, so a refusal means there is none.
                Err(CallError::Refused { .. }) => {}
                Err(error) => differences.other.push(format!(
                    "account {}: cannot open packet {}: {error}",
                    hex(&user),
                    hex(&packet)
                )),
            }
        }
        let model = self.model.lock().clone();
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let mut unchecked_users: Vec<Id> = model.users().collect();
        while !unchecked_users.is_empty() {
            let checks = stream::iter(std::mem::take(&mut unchecked_users)).map(|user| {
                let (client, model) = (&client, &model);
                async move { (user, check_user(client, model, user).await) }
            });
            let checked: Vec<_> = checks.buffer_unordered(CONCURRENT_USER_CALLS).collect().await;
            for (user, user_differences) in checked {
                if user_differences.missing.is_empty() || Instant::now() >= deadline {
                    differences.add(user_differences);
                } else {
                    unchecked_users.push(user);
                }
            }
            if !unchecked_users.is_empty() {
                sleep(CHECK_PAUSE).await;
            }
        }
        let audit = fetch_audit(cluster).await?;
        Ok(PaymentResults { totals: model.totals(), differences, audit })
    }
}

/// Chats with new users. All sets have equally many users and chats, and the members of each chat
/// are spread over the sets at random.
fn spread_over_sets(
    sets: Sets,
    chats: usize,
    users_per_chat: usize,
    rng: &mut StdRng,
) -> Vec<Arc<SimulatedChat>> {
    let mut users: Vec<Id> = (0..chats * users_per_chat).map(|turn| sets.id(turn, rng)).collect();
    let (owners, others) = users.split_at_mut(chats);
    others.shuffle(rng);
    let mut others = others.iter().copied();
    let chat = |owner: &Id| {
        let members = [*owner].into_iter().chain(others.by_ref().take(users_per_chat - 1));
        Arc::new(SimulatedChat::new(members.collect(), rng))
    };
    owners.iter().map(chat).collect()
}

fn chat_name(position: usize) -> String {
    format!("Chat {}", position + 1)
}

/// Creates a chat; all its members join it.
pub(crate) async fn create_chat(
    client: &PacketClient,
    name: &str,
    chat: &SimulatedChat,
) -> Result<(), CallError> {
    let owner = chat.members.first().copied().unwrap_or_default();
    let invitation = client.create_chat(chat.id, name, owner).await?;
    for member in &chat.members {
        client.join_chat(chat.id, *member, invitation).await?;
    }
    Ok(())
}

/// Compares one user's statement with the model, and checks that the API shows each queued share as
/// arrived.
async fn check_user(
    client: &PacketClient,
    model: &ReferenceModel,
    user: Id,
) -> StatementDifferences {
    let mut differences = match client.statement(user).await {
        Ok(statement) => model.compare(user, &statement),
        Err(error) => {
            let missing = vec![format!("account {}: no statement: {error}", hex(&user))];
            return StatementDifferences { missing, ..StatementDifferences::default() };
        }
    };
    for (packet, fen) in model.queued_shares(user) {
        match client.open(user, packet).await {
            Ok(claim) if (claim.fen, claim.credit()) == (fen, CreditState::Arrived) => {}
            // The servers drop a packet some time after it has ended. The statement has the share.
            Err(CallError::Refused { number: PACKET_UNKNOWN, .. }) if model.has_expiry(packet) => {}
            reply => differences.missing.push(format!(
                "account {}: the share of packet {} is not shown as arrived: {reply:?}",
                hex(&user),
                hex(&packet)
            )),
        }
    }
    differences
}

/// Fetches the servers' audit. Failed calls are retried, because leaders may still be changing.
async fn fetch_audit(cluster: &ClusterFile) -> Result<AuditReply, Error> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        match audit::fetch(cluster).await {
            Err(Error::Call { .. }) if Instant::now() < deadline => sleep(CHECK_PAUSE).await,
            result => return result,
        }
    }
}

/// Runs a load of 60 simulated users until `scenario` ends, then checks all accounts.
///
/// Fails if the users cannot be registered, `scenario` fails, or no audit is possible.
pub(crate) async fn run_small_load<T>(
    cluster: &ClusterFile,
    seed: u64,
    scenario: impl Future<Output = Result<T, Error>>,
) -> Result<(PaymentResults, T), Error> {
    let mut rng = StdRng::seed_from_u64(seed);
    let count = CHATS * USERS_PER_CHAT;
    let settings = UserSettings {
        chats: CHATS,
        users_per_chat: USERS_PER_CHAT,
        connections: count,
        call_timeout: CALL_TIMEOUT,
    };
    let users = SimulatedUsers::register(cluster, settings, &mut rng).await?;
    let (chat, client) = (&users.chats[0], users.control_client()?);
    // A repeat of the creation returns the invitation.
    if let Ok(invitation) = client.create_chat(chat.id, &chat_name(0), chat.members[0]).await {
        output::note(&format!(
            "{count} simulated users send red packets to {CHATS} chats; invitation to the first: {}/{}",
            hex(&chat.id),
            hex(&invitation)
        ));
    }
    let (stop, stopped) = watch::channel(false);
    let mut tasks = JoinSet::new();
    for _ in 0..count {
        let (users, mut stopped) = (Arc::clone(&users), stopped.clone());
        let mut rng = StdRng::seed_from_u64(rng.random());
        tasks.spawn(async move {
            loop {
                let pause = Duration::from_millis(rng.random_range(PAUSE_MS));
                if timeout(pause, stopped.wait_for(|is_stopped| *is_stopped)).await.is_ok() {
                    return;
                }
                let action = if rng.random_ratio(1, SEND_ONE_IN) {
                    users.send_action(&mut rng)
                } else {
                    users.open_action(&mut rng)
                };
                // Errors are expected during faults. The reference model records unknown outcomes.
                let _ = users.perform(action).await;
            }
        });
    }
    let result = scenario.await;
    stop.send_replace(true);
    while tasks.join_next().await.is_some() {}
    let result = result?;
    output::note("The load has ended. Checking every account");
    Ok((users.check(cluster).await?, result))
}
