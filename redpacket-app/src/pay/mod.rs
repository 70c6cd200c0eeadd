//! The payment service: payments for packets and for merchants' orders, payment passwords, refunds,
//! risk checks.
//!
//! A booked payment is never rolled back. A paid packet that cannot be created yet is created
//! later, and a payment for an order that has closed in the meantime is returned by a compensating
//! transfer.

mod common_passwords;
mod entrance;
pub(crate) mod merchant_keys;
pub(crate) mod merchant_orders;
pub(crate) mod merchant_profile;
pub(crate) mod merchant_refunds;
pub(crate) mod merchant_registration;
pub(crate) mod orphaned_payments;
pub(crate) mod outbox_relay;
pub(crate) mod packet_creator;
pub(crate) mod packet_order;
pub(crate) mod packet_sender;
pub(crate) mod payment_passwords;
pub(crate) mod reconciliation;
pub(crate) mod risk;
pub(crate) mod wallet;
pub(crate) mod webhooks;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

pub(crate) use merchant_keys::MerchantKeys;
pub(crate) use merchant_orders::MerchantOrders;
pub(crate) use orphaned_payments::OrphanedPayments;
pub(crate) use packet_creator::PacketCreator;
pub(crate) use packet_sender::{PacketLimits, PacketSender};
pub(crate) use payment_passwords::PaymentPasswords;
pub(crate) use risk::{RiskCheck, RiskClient};
pub(crate) use webhooks::WebhookPublisher;

use crate::keys::ClusterKeys;
use crate::queues::Queues;
use crate::sets::SetShards;
use crate::tenpay::Tenpay;

/// What the payments of all sets of a node share.
pub(crate) struct PayNode {
    pub(crate) keys: ClusterKeys,
    pub(crate) risk: Arc<RiskCheck>,
    pub(crate) packet_limits: PacketLimits,
    pub(crate) orphaned_after_ms: u64,
    /// Number of webhooks that were dropped because the queue refused them.
    pub(crate) dropped_webhooks: Arc<AtomicU64>,
}

/// The payments of the users and merchants of one set.
pub(crate) struct Pay {
    shards: Arc<SetShards>,
    tenpay: Arc<Tenpay>,
    pub(crate) passwords: PaymentPasswords,
    pub(crate) packet_sender: PacketSender,
    pub(crate) orders: MerchantOrders,
    pub(crate) webhooks: WebhookPublisher,
    pub(crate) merchant_keys: MerchantKeys,
    pub(crate) orphaned_payments: OrphanedPayments,
}

impl Pay {
    pub(crate) fn new(
        node: &PayNode,
        shards: &Arc<SetShards>,
        queues: &Queues,
        tenpay: &Arc<Tenpay>,
    ) -> Self {
        let merchant_keys = MerchantKeys::new(Arc::clone(&shards.ledger), &node.keys);

        Self {
            shards: Arc::clone(shards),
            tenpay: Arc::clone(tenpay),
            passwords: PaymentPasswords::new(
                Arc::clone(shards),
                tenpay.ledger_writer.clone(),
                node.keys.payment_passwords.clone(),
            ),
            packet_sender: PacketSender {
                shards: Arc::clone(shards),
                accounts: tenpay.accounts.clone(),
                pending: tenpay.pending.clone(),
                packet_creator: PacketCreator { shards: Arc::clone(shards) },
                limits: node.packet_limits,
                risk: Arc::clone(&node.risk),
            },
            orders: MerchantOrders {
                shards: Arc::clone(shards),
                accounts: tenpay.accounts.clone(),
                pending: tenpay.pending.clone(),
                risk: Arc::clone(&node.risk),
            },
            webhooks: WebhookPublisher {
                queues: queues.clone(),
                ledger: Arc::clone(&shards.ledger),
                keys: merchant_keys.clone(),
                dropped: Arc::clone(&node.dropped_webhooks),
            },
            merchant_keys,
            orphaned_payments: OrphanedPayments::new(node.orphaned_after_ms),
        }
    }
}
