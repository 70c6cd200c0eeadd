//! Pushes the messages of topics to HTTP subscribers (webhooks), on the leader of the topic's
//! shard.
//!
//! ```text
//!  hidden queue of a subscription ──receive──> worker ──POST──> endpoint
//!          ^  ack after a 2xx; otherwise nack with a retry delay    │
//!          └────────────────────────────────────────────────────────┘
//! ```
//!
//! Each subscription keeps its messages in a hidden queue, which clients cannot address. That queue
//! provides leases, retries, retention and dead letters. If the leader fails, its leases expire and
//! the next leader pushes those messages again.
//!
//! A push in one of CMQ's formats is signed with the subscription's secret, and a notification of
//! SNS with the cluster's key.
//!
//! A slow subscriber does not delay those of other teams.
//!
//! Invariant: only addresses that the operator allows are contacted.

mod address_filter;
mod connector;
mod destinations;
mod error;
mod notification;
mod post;
mod resolver;
mod signature;
mod tls_client;
mod window;
mod worker;

pub(crate) use address_filter::AddressFilter;
pub(crate) use destinations::{Destinations, check_destinations};
pub(crate) use signature::{
    bind_secret, generate_secret, has_publisher_key, is_valid_publisher_key, is_valid_secret,
};
pub(crate) use tls_client::TlsClient;
pub(crate) use worker::run;
