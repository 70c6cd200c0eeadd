//! Notifies the [feeds](super::feed) of this node's phones of the changes in its replicas.
//!
//! ```text
//!  apply ── changed rows ──> pending changes ── read once ──> the mailbox of each phone that it concerns
//! ```
//!
//! Invariant: no change is lost. If one of these buffers overflows, its phones reload their whole
//! state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use redpacket_packets::lists::{self, ListCursor};
use redpacket_packets::{Change, Chat, ChatId, PacketId, PacketType, SetId, UserId, read};
use tercet_replica::ChangeListener;
use tokio::sync::Notify;
use tokio::task::coop::consume_budget;
use tokio::time::sleep;

use crate::failure::Failure;
use crate::limits::{MAX_PENDING_CHANGES, MAX_RELOADS_AT_ONCE, MAX_UNREAD_UPDATES, NOTIFY_EVERY};
use crate::packet::timeline::{TimelineItem, with_claims};
use crate::sets::{SetShards, Sets};

/// A notification for a feed.
#[derive(Clone, Debug)]
pub(super) enum Update {
    /// The whole state has to be read again.
    Reload,
    /// A session of the user may have ended.
    Login,
    Wallet,
    /// The user's share of this packet.
    Share(PacketId),
    Chat(Arc<(ChatId, Chat)>),
    Packet(Arc<PacketUpdate>),
}

/// A packet that is new or has changed, with the claims that are new to those who get it.
#[derive(Debug)]
pub(crate) struct PacketUpdate {
    pub(crate) cursor: ListCursor,
    pub(crate) item: TimelineItem,
    pub(crate) encoded: EncodedEvents,
}

/// Caches the two forms of a packet's event. The first stream that sends one encodes it for all.
#[derive(Debug, Default)]
pub(crate) struct EncodedEvents {
    /// For the users who may open the packet.
    pub(crate) for_recipients: OnceLock<Bytes>,
    pub(crate) for_others: OnceLock<Bytes>,
}

/// What a feed subscribes to, within its user's set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Topic {
    User(UserId),
    Chat(ChatId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SetChange {
    /// Any row may have changed, as after a snapshot.
    Everything,
    Packets(Change),
    Wallet(UserId),
}

/// The updates that one feed has not taken yet.
#[derive(Debug, Default)]
struct Mailbox {
    updates: Mutex<Vec<Update>>,
    has_updates: Notify,
}

impl Mailbox {
    fn push(&self, update: Update) {
        let mut updates = self.updates.lock();
        // A reload covers all later updates too.
        if matches!(updates.first(), Some(Update::Reload)) {
            return;
        }

        if matches!(update, Update::Reload) || updates.len() >= MAX_UNREAD_UPDATES {
            *updates = vec![Update::Reload];
        } else {
            updates.push(update);
        }
        drop(updates);
        self.has_updates.notify_one();
    }
}

/// Mailboxes by the numbers of their subscriptions.
type Mailboxes = BTreeMap<u64, Arc<Mailbox>>;

/// The notifier of a node.
#[derive(Debug, Default)]
pub(crate) struct Notifier {
    /// The changes for which no notification has been sent yet.
    pending: Mutex<BTreeSet<(SetId, SetChange)>>,
    has_pending: Notify,
    topics: Mutex<BTreeMap<(SetId, Topic), Mailboxes>>,
    /// The phones that still have to reload their state. Reloading all at once would stall the
    /// node.
    stale: Mutex<Mailboxes>,
    /// The number of subscriptions. While it is zero, no changes are recorded.
    subscriptions: AtomicUsize,
    next_number: AtomicU64,
}

impl Notifier {
    /// Records the changes in a set from now on.
    pub(super) fn listen_to(self: &Arc<Self>, shards: &SetShards) {
        shards.packets.raft.set_change_listener(|| self.listener(shards.id, change_of_packet_row));
        shards.ledger.raft.set_change_listener(|| self.listener(shards.id, change_of_ledger_row));
    }

    fn listener(self: &Arc<Self>, set: SetId, change_of: ChangeOfRow) -> Arc<RowListener> {
        Arc::new(RowListener { notifier: Arc::clone(self), set, change_of })
    }

    /// The first update is [`Update::Reload`].
    pub(super) fn subscribe(self: &Arc<Self>, user: UserId) -> Subscription {
        self.subscriptions.fetch_add(1, Ordering::SeqCst);
        let mut subscription = Subscription {
            notifier: Arc::clone(self),
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            user,
            topics: Vec::new(),
            mailbox: Arc::default(),
        };

        subscription.mailbox.push(Update::Reload);
        subscription.follow_chats([]);
        subscription
    }

    fn record(&self, set: SetId, change: SetChange) {
        let mut pending = self.pending.lock();
        let is_full = pending.len() >= MAX_PENDING_CHANGES;
        pending.insert((set, if is_full { SetChange::Everything } else { change }));
        if pending.len() == 1 {
            self.has_pending.notify_one();
        }
    }

    /// Sends notifications for the pending changes, in batches. It never returns.
    pub(crate) async fn run(self: Arc<Self>, sets: Arc<Sets>) {
        loop {
            self.has_pending.notified().await;

            let changes = std::mem::take(&mut *self.pending.lock());
            for (set, change) in changes {
                // The streams of a set that has left this node end by themselves.
                if let Some(shards) = sets.local::<SetShards>(set)
                    && let Err(failure) = self.tell(&shards, change)
                {
                    tracing::warn!(set = set.0, %failure, "cannot tell the phones of a change");
                    self.record(set, SetChange::Everything);
                }
                consume_budget().await;
            }

            self.reload_some();
            sleep(NOTIFY_EVERY).await;
        }
    }

    fn tell(&self, shards: &SetShards, change: SetChange) -> Result<(), Failure> {
        match change {
            SetChange::Everything => self.reload_all(shards.id),
            SetChange::Wallet(user) => self.tell_user(shards.id, user, &Update::Wallet),
            SetChange::Packets(Change::Login(user)) => {
                self.tell_user(shards.id, user, &Update::Login);
            }
            SetChange::Packets(Change::Memberships(user)) => {
                self.tell_user(shards.id, user, &Update::Reload);
            }
            SetChange::Packets(Change::Chat(chat)) => self.tell_chat(shards, chat)?,
            SetChange::Packets(Change::Packet(packet)) => self.tell_packet(shards, packet, None)?,
            SetChange::Packets(Change::Claim(packet, user)) => {
                self.tell_packet(shards, packet, Some(user))?;
            }
        }
        Ok(())
    }

    /// Schedules a reload for every phone of a set.
    fn reload_all(&self, set: SetId) {
        for ((home, topic), mailboxes) in &*self.topics.lock() {
            if *home == set && matches!(topic, Topic::User(_)) {
                self.stale.lock().extend(mailboxes.clone());
            }
        }
    }

    /// Starts the next few scheduled reloads, and asks for another round if more may be left.
    fn reload_some(&self) {
        let mut stale = self.stale.lock();
        for _ in 0..MAX_RELOADS_AT_ONCE {
            let Some((_, mailbox)) = stale.pop_first() else { return };
            mailbox.push(Update::Reload);
        }
        self.has_pending.notify_one();
    }

    fn tell_user(&self, set: SetId, user: UserId, update: &Update) {
        push_to_all(&self.mailboxes(set, &[Topic::User(user)]), update);
    }

    fn tell_chat(&self, shards: &SetShards, id: ChatId) -> Result<(), Failure> {
        let mailboxes = self.mailboxes(shards.id, &[Topic::Chat(id)]);
        if let Some(chat) =
            shards.packets.read_local(|state| read::chat_in(state.rows, shards.id, id))?
        {
            push_to_all(&mailboxes, &Update::Chat(Arc::new((id, chat))));
        }
        Ok(())
    }

    /// Notifies the sender and the recipients of a packet. A new claim concerns only the sender and
    /// its `claimant`.
    fn tell_packet(
        &self,
        shards: &SetShards,
        packet: PacketId,
        claimant: Option<UserId>,
    ) -> Result<(), Failure> {
        let shard = &shards.packets;
        let item = shard.read_local(|state| lists::packet_item(state.rows, shards.id, packet))?;
        let Some(item) = item else { return Ok(()) };

        let terms = &item.packet.terms;
        let audience = match claimant {
            Some(user) => Topic::User(user),
            None => recipients_of(&terms.kind),
        };
        let mailboxes = self.mailboxes(shards.id, &[audience, Topic::User(terms.sender)]);
        if mailboxes.is_empty() {
            return Ok(());
        }

        let cursor = ListCursor { at: item.packet.created, packet };
        let item =
            shard.read_local(|state| with_claims(state.rows, claimant, packet, item.clone()))?;
        let luckiest = item.luckiest.as_ref().map(|claim| claim.user);
        let update = PacketUpdate { cursor, item, encoded: EncodedEvents::default() };
        push_to_all(&mailboxes, &Update::Packet(Arc::new(update)));

        if let Some(user) = claimant.or(luckiest) {
            self.tell_user(shards.id, user, &Update::Share(packet));
        }
        Ok(())
    }

    /// The mailboxes that have one of `topics`, each once.
    fn mailboxes(&self, set: SetId, topics: &[Topic]) -> Mailboxes {
        let all = self.topics.lock();
        let subscribed = topics.iter().filter_map(|topic| all.get(&(set, *topic))).flatten();
        subscribed.map(|(number, mailbox)| (*number, Arc::clone(mailbox))).collect()
    }
}

const fn recipients_of(kind: &PacketType) -> Topic {
    match kind {
        PacketType::Direct { recipient } => Topic::User(*recipient),
        PacketType::GroupEqual { chat }
        | PacketType::GroupLucky { chat }
        | PacketType::Exclusive { chat, .. } => Topic::Chat(*chat),
    }
}

fn push_to_all(mailboxes: &Mailboxes, update: &Update) {
    for mailbox in mailboxes.values() {
        mailbox.push(update.clone());
    }
}

/// The updates about a user and the user's chats, until this is dropped.
pub(super) struct Subscription {
    notifier: Arc<Notifier>,
    number: u64,
    user: UserId,
    topics: Vec<Topic>,
    mailbox: Arc<Mailbox>,
}

impl Subscription {
    /// Waits for updates, and takes all. It is safe to cancel.
    pub(super) async fn next(&self) -> Vec<Update> {
        self.mailbox.has_updates.notified().await;
        std::mem::take(&mut *self.mailbox.updates.lock())
    }

    /// Follows these chats instead of the previous ones.
    pub(super) fn follow_chats(&mut self, chats: impl IntoIterator<Item = ChatId>) {
        self.set_topics(
            chats.into_iter().map(Topic::Chat).chain([Topic::User(self.user)]).collect(),
        );
    }

    fn set_topics(&mut self, topics: Vec<Topic>) {
        let set = self.user.set();
        let mut all = self.notifier.topics.lock();

        for topic in std::mem::replace(&mut self.topics, topics) {
            let mailboxes = all.entry((set, topic)).or_default();
            mailboxes.remove(&self.number);
            if mailboxes.is_empty() {
                all.remove(&(set, topic));
            }
        }

        for topic in &self.topics {
            all.entry((set, *topic)).or_default().insert(self.number, Arc::clone(&self.mailbox));
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.set_topics(Vec::new());
        self.notifier.subscriptions.fetch_sub(1, Ordering::SeqCst);
    }
}

type ChangeOfRow = fn(&[u8]) -> Option<SetChange>;

fn change_of_packet_row(key: &[u8]) -> Option<SetChange> {
    Change::of_row(key).map(SetChange::Packets)
}

/// A wallet has the same id as its user.
fn change_of_ledger_row(key: &[u8]) -> Option<SetChange> {
    redpacket_ledger::account_of_row(key).map(|account| SetChange::Wallet(UserId(account.0)))
}

/// Listens to the changes of one shard.
struct RowListener {
    notifier: Arc<Notifier>,
    set: SetId,
    change_of: ChangeOfRow,
}

impl ChangeListener for RowListener {
    fn on_row_change(&self, key: &[u8]) {
        if self.notifier.subscriptions.load(Ordering::SeqCst) > 0
            && let Some(change) = (self.change_of)(key)
        {
            self.notifier.record(self.set, change);
        }
    }

    fn on_reset(&self) {
        self.notifier.record(self.set, SetChange::Everything);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USER: UserId = UserId(1);

    #[tokio::test]
    async fn a_phone_that_falls_behind_gets_its_whole_state_instead() {
        let notifier = Arc::new(Notifier::default());
        let subscription = notifier.subscribe(USER);
        assert!(matches!(subscription.next().await[..], [Update::Reload]));

        for count in [MAX_UNREAD_UPDATES, 3 * MAX_UNREAD_UPDATES, 2] {
            (0..count).for_each(|_| notifier.tell_user(USER.set(), USER, &Update::Wallet));

            let updates = subscription.next().await;
            if count > MAX_UNREAD_UPDATES {
                assert!(matches!(updates[..], [Update::Reload]));
            } else {
                assert_eq!(updates.len(), count);
            }
        }
    }

    #[test]
    fn after_a_snapshot_the_phones_get_their_state_a_few_at_a_time() {
        let notifier = Arc::new(Notifier::default());
        let phones: Vec<_> = (0..=MAX_RELOADS_AT_ONCE).map(|_| notifier.subscribe(USER)).collect();
        let take_reloads =
            || phones.iter().filter_map(|it| it.mailbox.updates.lock().pop()).count();
        take_reloads();

        notifier.reload_all(USER.set());
        for expected in [MAX_RELOADS_AT_ONCE, 1, 0] {
            notifier.reload_some();
            assert_eq!(take_reloads(), expected);
        }
    }

    #[test]
    fn a_subscription_leaves_nothing_behind() {
        let notifier = Arc::new(Notifier::default());
        let mut subscription = notifier.subscribe(USER);
        subscription.follow_chats([ChatId(1), ChatId(2)]);
        subscription.follow_chats([ChatId(3)]);
        assert_eq!(notifier.topics.lock().len(), 2);

        drop(subscription);
        assert!(notifier.topics.lock().is_empty());
    }
}
