//! The packet service: grabs and opens, users and chats, lists, and the state that clients show.
//!
//! A *grab* checks whether a packet has a share left, and an *open* takes one. No money moves here:
//! an open stores a *claim*, and [`crate::tenpay`] then books the *credit* that pays the share into
//! the user's wallet.

pub(crate) mod chats;
pub(crate) mod feed;
pub(crate) mod lists;
pub(crate) mod notifier;
pub(crate) mod open;
pub(crate) mod refunds;
pub(crate) mod sweep;
pub(crate) mod timeline;
pub(crate) mod user_state;
pub(crate) mod users;
pub(crate) mod visits;

use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use redpacket_packets::read::PacketView;
use redpacket_packets::{PacketId, ResultCache};

use self::chats::Chats;
use self::notifier::Notifier;
use self::open::PacketOpener;
use crate::keys::HmacKey;
use crate::limits::MAX_CACHED_DETAILS;
use crate::overload::LoadMonitor;
use crate::overload::degradation::Degradation;
use crate::queues::Queues;
use crate::sets::SetShards;
use crate::tenpay::Tenpay;

/// What the packets of all sets of a node share.
pub(crate) struct RedPacketNode {
    pub(crate) notifier: Arc<Notifier>,
    results: Arc<Mutex<ResultCache>>,
    invitation_key: HmacKey,
    load: LoadMonitor,
    degradation: Arc<Degradation>,
}

impl RedPacketNode {
    pub(crate) fn new(
        invitation_key: HmacKey,
        load: LoadMonitor,
        degradation: Arc<Degradation>,
    ) -> Self {
        Self {
            notifier: Arc::default(),
            results: Arc::default(),
            invitation_key,
            load,
            degradation,
        }
    }
}

/// The users, chats and packets of one set.
pub(crate) struct RedPacket {
    shards: Arc<SetShards>,
    tenpay: Arc<Tenpay>,
    load: LoadMonitor,
    notifier: Arc<Notifier>,
    pub(crate) chats: Chats,
    packet_opener: PacketOpener,
    /// Results of opens that can no longer change.
    results: Arc<Mutex<ResultCache>>,
    /// The details of ended packets of other sets.
    ended_packets: Mutex<LruCache<PacketId, Arc<PacketView>>>,
}

impl RedPacket {
    pub(crate) fn new(
        node: &RedPacketNode,
        shards: &Arc<SetShards>,
        queues: &Queues,
        tenpay: &Arc<Tenpay>,
    ) -> Self {
        node.notifier.listen_to(shards);

        Self {
            shards: Arc::clone(shards),
            tenpay: Arc::clone(tenpay),
            load: node.load.clone(),
            notifier: Arc::clone(&node.notifier),
            chats: Chats {
                shards: Arc::clone(shards),
                invitation_key: node.invitation_key.clone(),
            },
            packet_opener: PacketOpener {
                shard: Arc::clone(&shards.packets),
                ledger_writer: tenpay.ledger_writer.clone(),
                queues: queues.clone(),
                credit_status: tenpay.credit_status.clone(),
                degradation: Arc::clone(&node.degradation),
                load: node.load.clone(),
            },
            results: Arc::clone(&node.results),
            ended_packets: Mutex::new(LruCache::sparse(MAX_CACHED_DETAILS)),
        }
    }
}
