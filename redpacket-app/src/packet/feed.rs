//! The feed of one phone: the user's whole state, and then each change of it.
//!
//! Invariant: a feed subscribes before it reads the state, so it misses nothing. A change may be in
//! both.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use redpacket_packets::limits::MAX_PAGE_ITEMS;
use redpacket_packets::lists::{self, ListCursor};
use redpacket_packets::{Chat, ChatId, PacketId, UserId, read};
use tercet_machine::LoadError;
use tokio::time::{Instant, sleep_until};

use crate::failure::Failure;
use crate::limits::{MAX_WATCHED_SHARES, SHARE_CHECK_EVERY};
use crate::packet::RedPacket;
use crate::packet::lists::ReceivedShare;
use crate::packet::notifier::{PacketUpdate, Subscription, Update};
use crate::packet::user_state::{ListedItem, ShownTimeline, UserState, read_state};
use crate::tenpay::accounts::Balance;
use crate::tenpay::ledger_writer::status_in_wallet;

/// What is sent to a phone.
pub(crate) enum FeedEvent {
    /// The session may have ended. It must be checked before any further event is sent.
    Login,
    State(Box<UserState>),
    Balance(Balance),
    Chat(Arc<(ChatId, Chat)>),
    Packet(Arc<PacketUpdate>),
    /// A share of the user is new, or has another status.
    Received(Box<ListedItem<ReceivedShare>>),
}

/// Turns the updates of the notifier into the events for one phone.
pub(crate) struct Feed {
    home: Arc<RedPacket>,
    user: UserId,
    shown: ShownTimeline,
    subscription: Subscription,
    /// The chats that the phone has, each with the user's membership.
    memberships: BTreeMap<ChatId, u64>,
    balance: Option<Balance>,
    /// The shares that have not arrived, with the status that the phone was last sent, newest
    /// first.
    waiting: VecDeque<ListedItem<ReceivedShare>>,
    /// The status of a share can change without a change of the wallet.
    next_share_check: Instant,
}

impl Feed {
    /// `home` must be the user's own set.
    pub(crate) fn new(home: Arc<RedPacket>, user: UserId, shown: ShownTimeline) -> Self {
        Self {
            subscription: home.notifier.subscribe(user),
            home,
            user,
            shown,
            memberships: BTreeMap::new(),
            balance: None,
            waiting: VecDeque::new(),
            next_share_check: Instant::now(),
        }
    }

    /// Waits for events; there may be none. It is safe to cancel. Fails if this node cannot read a
    /// shard.
    pub(crate) async fn next(&mut self) -> Result<Vec<FeedEvent>, Failure> {
        let mut events = Vec::new();
        tokio::select! {
            updates = self.subscription.next() => {
                for update in updates {
                    self.apply(update, &mut events)?;
                }
            }
            () = sleep_until(self.next_share_check), if !self.waiting.is_empty() => {
                self.check_waiting_shares(&mut events)?;
            }
        }
        Ok(events)
    }

    fn apply(&mut self, update: Update, events: &mut Vec<FeedEvent>) -> Result<(), Failure> {
        match update {
            Update::Reload => {
                let state = Box::new(self.reload()?);
                events.extend([FeedEvent::Login, FeedEvent::State(state)]);
            }
            Update::Login => events.push(FeedEvent::Login),
            Update::Wallet => {
                self.check_balance(events)?;
                self.check_waiting_shares(events)?;
            }
            Update::Share(packet) => self.add_share(packet, events)?,
            Update::Chat(chat) if self.memberships.contains_key(&chat.0) => {
                events.push(FeedEvent::Chat(chat));
            }
            Update::Packet(update) if self.may_see(&update) => {
                events.push(FeedEvent::Packet(update));
            }
            Update::Chat(_) | Update::Packet(_) => {}
        }
        Ok(())
    }

    fn reload(&mut self) -> Result<UserState, Failure> {
        let shards = &self.home.shards;
        self.memberships = shards.packets.read_local(|state| {
            let mut chats = lists::chats_of(state.rows, self.user, None, MAX_PAGE_ITEMS)?;
            // The chat that is shown may be beyond the first page.
            if let ShownTimeline::Chat(chat) = self.shown
                && let Some(membership) = read::membership(state.rows, chat, self.user)?
            {
                chats.push((chat, membership));
            }
            Ok::<_, LoadError>(chats.into_iter().collect())
        })?;
        self.subscription.follow_chats(self.memberships.keys().copied());

        let state = read_state(shards, &self.home.tenpay.accounts, self.user, self.shown)?;
        self.balance = state.balance;
        self.waiting =
            state.received.iter().filter(|(_, share)| !share.status.is_final()).cloned().collect();
        Ok(state)
    }

    /// The user may have left the packet's chat a moment ago, or joined it after the packet.
    fn may_see(&self, update: &PacketUpdate) -> bool {
        let packet = &update.item.item.packet;
        let Some(chat) = packet.terms.kind.chat() else { return true };
        packet.terms.sender == self.user || packet.was_sent_to(self.memberships.get(&chat).copied())
    }

    fn check_balance(&mut self, events: &mut Vec<FeedEvent>) -> Result<(), Failure> {
        let balance = self.home.tenpay.accounts.local_balance(self.user.account())?;
        if balance != self.balance {
            self.balance = balance;
            if let Some(balance) = balance {
                events.push(FeedEvent::Balance(balance));
            }
        }
        Ok(())
    }

    fn add_share(&mut self, packet: PacketId, events: &mut Vec<FeedEvent>) -> Result<(), Failure> {
        let shards = &self.home.shards;
        let item = shards.packets.read_local(|state| {
            match lists::packet_item(state.rows, shards.id, packet)? {
                Some(item) => lists::received_item(state.rows, self.user, packet, item),
                None => Ok(None),
            }
        })?;
        let Some(item) = item else { return Ok(()) };

        let status = status_in_wallet(shards, packet, item.claim.share)?;
        let share = (ListCursor { at: item.claim.claimed, packet }, ReceivedShare { item, status });

        if self.waiting.is_empty() {
            self.next_share_check = Instant::now() + SHARE_CHECK_EVERY;
        }
        self.waiting.retain(|(cursor, _)| cursor.packet != packet);
        if !status.is_final() {
            self.waiting.push_front(share.clone());
            self.waiting.truncate(MAX_WATCHED_SHARES);
        }

        events.push(FeedEvent::Received(Box::new(share)));
        Ok(())
    }

    fn check_waiting_shares(&mut self, events: &mut Vec<FeedEvent>) -> Result<(), Failure> {
        for (cursor, share) in &mut self.waiting {
            let status =
                status_in_wallet(&self.home.shards, cursor.packet, share.item.claim.share)?;
            if status != share.status {
                share.status = status;
                events.push(FeedEvent::Received(Box::new((*cursor, share.clone()))));
            }
        }

        self.waiting.retain(|(_, share)| !share.status.is_final());
        self.next_share_check = Instant::now() + SHARE_CHECK_EVERY;
        Ok(())
    }
}
