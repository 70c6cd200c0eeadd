//! The payment service: payments for packets and for merchants' orders, payment passwords, refunds,
//! risk checks.
//!
//! A booked payment is never rolled back. A paid packet that cannot be created yet is created
//! later, and a payment for an order that has closed in the meantime is returned by a compensating
//! transfer.

mod common_passwords;
pub(crate) mod merchant_keys;
pub(crate) mod merchant_orders;
pub(crate) mod merchant_profile;
pub(crate) mod merchant_refunds;
pub(crate) mod merchant_registration;
pub(crate) mod orphaned_payments;
pub(crate) mod packet_creator;
pub(crate) mod packet_order;
pub(crate) mod packet_sender;
pub(crate) mod payment_passwords;
pub(crate) mod reconciliation;
pub(crate) mod risk;
pub(crate) mod wallet;
pub(crate) mod webhooks;

pub(crate) use merchant_keys::MerchantKeys;
pub(crate) use merchant_orders::MerchantOrders;
pub(crate) use orphaned_payments::OrphanedPayments;
pub(crate) use packet_creator::PacketCreator;
pub(crate) use packet_sender::{PacketLimits, PacketSender};
pub(crate) use payment_passwords::PaymentPasswords;
pub(crate) use risk::{RiskCheck, RiskClient};
pub(crate) use webhooks::WebhookPublisher;
