//! What the API of SQS and SNS shares with pushes: identifiers in AWS's forms, and the
//! notifications, links and delivery policies of SNS.

pub(crate) mod delivery_policy;
mod ids;
pub(crate) mod links;
mod notification;
mod signature_cache;
mod signer;
mod signing_keys;
mod unsigned_queues;

pub(crate) use ids::{is_random_uuid, random_uuid, topic_arn, uuid_of};
pub(crate) use notification::{Notifier, SUBJECT, SnsNotification};
pub(crate) use signature_cache::SignatureInput;
pub(crate) use signer::Signer;
pub(crate) use tercet_proto::ids::message_uuid;
pub(crate) use tercet_proto::sqs::{ACCOUNT, DEFAULT_REGION, arn, is_binary};

/// The key under which the metadata of a topic or subscription has an attribute of SNS.
pub(crate) fn metadata_key(attribute: &str) -> String {
    format!("sns:{attribute}")
}
