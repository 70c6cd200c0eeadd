//! One set on this node: its two shards, and the services that work on them.

use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use redpacket_ledger::{AccountId, LedgerMachine};
use redpacket_packets::read::PacketView;
use redpacket_packets::{PacketId, PacketsMachine, ResultCache, SetId};
use tercet_machine::ShardId;

use super::Sets;
use crate::access::load_shedding::LoadShedder;
use crate::access::logins::Logins;
use crate::access::password_verifier::PasswordVerifier;
use crate::app::App;
use crate::audit::Auditor;
use crate::failure::Failure;
use crate::limits::MAX_CACHED_DETAILS;
use crate::packet::chats::Chats;
use crate::packet::open::PacketOpener;
use crate::pay::{
    MerchantKeys, MerchantOrders, OrphanedPayments, PacketCreator, PacketSender, PaymentPasswords,
    WebhookPublisher,
};
use crate::queues::Queues;
use crate::shard::Shard;
use crate::tenpay::accounts::Accounts;
use crate::tenpay::credit_status::CreditStatusUpdater;
use crate::tenpay::ledger_writer::LedgerWriter;
use crate::tenpay::pending_credits::PendingCredits;

/// The shard with the accounts of a set.
pub(crate) type LedgerShard = Shard<LedgerMachine>;
/// The shard with the users, chats and packets of a set.
pub(crate) type PacketShard = Shard<PacketsMachine>;

/// This node's replicas of a set, and the way to the other sets.
pub(crate) struct SetShards {
    pub(crate) id: SetId,
    pub(crate) ledger: Arc<LedgerShard>,
    pub(crate) packets: Arc<PacketShard>,
    pub(crate) sets: Arc<Sets>,
}

impl SetShards {
    /// The ledger shard to which this one sends money for `account`. For an id that names no set it
    /// is this one, which refuses the unknown account.
    pub(crate) async fn shard_to_credit(&self, account: AccountId) -> Result<ShardId, Failure> {
        let set = SetId::of(account.0);
        Ok(if self.sets.exists(set).await? { set } else { self.id }.ledger_shard())
    }

    /// Whether the set was restored from a backup, and is not released yet.
    pub(crate) fn is_held(&self) -> bool {
        self.ledger.raft.is_restored() || self.packets.raft.is_restored()
    }

    /// Completes when one of the replicas is closed, as after the set has moved to other nodes.
    pub(crate) async fn closed(&self) {
        tokio::select! {
            () = self.ledger.raft.wait_closed() => {}
            () = self.packets.raft.wait_closed() => {}
        }
    }
}

/// The services of a set.
pub(crate) struct Set {
    pub(crate) shards: Arc<SetShards>,
    /// That of the node.
    pub(crate) shedder: LoadShedder,
    pub(crate) queues: Queues,
    pub(crate) logins: Logins,
    pub(crate) account_passwords: PasswordVerifier,
    /// The six-digit passwords for payments. `account_passwords` checks those for signing in.
    pub(crate) passwords: PaymentPasswords,
    pub(crate) chats: Chats,
    pub(crate) ledger_writer: LedgerWriter,
    pub(crate) accounts: Accounts,
    pub(crate) pending: PendingCredits,
    pub(crate) credit_status: CreditStatusUpdater,
    pub(crate) packet_sender: PacketSender,
    pub(crate) packet_opener: PacketOpener,
    /// Results of opens that can no longer change. All sets of the node share them.
    pub(crate) results: Arc<Mutex<ResultCache>>,
    /// The details of ended packets of other sets.
    pub(crate) ended_packets: Mutex<LruCache<PacketId, Arc<PacketView>>>,
    pub(crate) orders: MerchantOrders,
    pub(crate) webhooks: WebhookPublisher,
    pub(crate) merchant_keys: MerchantKeys,
    pub(crate) auditor: Arc<Auditor>,
    pub(crate) orphaned_payments: OrphanedPayments,
}

impl Set {
    /// Must be called within a runtime.
    pub(super) fn new(app: &App, shards: Arc<SetShards>) -> Self {
        let App { config, keys, risk, .. } = app;
        let shared = || Arc::clone(&shards);
        app.changes.listen_to(&shards);
        let queues = Queues::new(app.queue_client.clone(), shards.id);
        let ledger_writer = LedgerWriter::start(shared());
        let pending = PendingCredits::new(shared(), ledger_writer.clone());
        let credit_status = CreditStatusUpdater::start(Arc::clone(&shards.packets));
        let accounts = Accounts {
            shards: shared(),
            ledger_writer: ledger_writer.clone(),
            initial_limits: config.initial_limits(),
        };
        let merchant_keys = MerchantKeys::new(shared(), ledger_writer.clone(), keys);
        Self {
            logins: Logins::new(shared(), Arc::clone(&app.changes), config.session_ms()),
            account_passwords: PasswordVerifier::new(
                ledger_writer.clone(),
                Arc::clone(&app.hashing),
            ),
            passwords: PaymentPasswords::new(
                shared(),
                ledger_writer.clone(),
                keys.payment_passwords.clone(),
            ),
            chats: Chats { shards: shared(), invitation_key: keys.invitations.clone() },
            packet_sender: PacketSender {
                shards: shared(),
                accounts: accounts.clone(),
                pending: pending.clone(),
                packet_creator: PacketCreator { shards: shared() },
                limits: config.packet_limits(),
                risk: Arc::clone(risk),
            },
            packet_opener: PacketOpener {
                shard: Arc::clone(&shards.packets),
                ledger_writer: ledger_writer.clone(),
                queues: queues.clone(),
                credit_status: credit_status.clone(),
                degradation: Arc::clone(&app.degradation),
                shedder: app.admission.shedder.clone(),
            },
            results: Arc::clone(&app.results),
            ended_packets: Mutex::new(LruCache::sparse(MAX_CACHED_DETAILS)),
            orders: MerchantOrders {
                shards: shared(),
                accounts: accounts.clone(),
                pending: pending.clone(),
                risk: Arc::clone(risk),
            },
            webhooks: WebhookPublisher {
                queues: queues.clone(),
                ledger: Arc::clone(&shards.ledger),
                keys: merchant_keys.clone(),
                dropped: Arc::clone(&app.dropped_webhooks),
            },
            auditor: Arc::new(Auditor::new(config, shared())),
            orphaned_payments: OrphanedPayments::new(config.orphaned_after_ms),
            shedder: app.admission.shedder.clone(),
            shards,
            queues,
            ledger_writer,
            accounts,
            pending,
            credit_status,
            merchant_keys,
        }
    }
}
