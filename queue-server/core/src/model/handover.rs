//! What the target of a migration needs to create its queue.

use tercet_machine::TimestampMs;

use crate::model::attributes::Attributes;

/// The queue to create at the target.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct NewQueueRequest {
    /// The number of the migration at its source.
    #[bilrost(1)]
    pub(crate) number: u64,
    #[bilrost(2)]
    pub(crate) name: String,
    #[bilrost(3)]
    pub(crate) attributes: Attributes,
    #[bilrost(4)]
    pub(crate) created: TimestampMs,
    /// See [`crate::OutgoingMigration::revision`].
    #[bilrost(5)]
    pub(crate) revision: u64,
    /// The number of lanes (see `lanes`) that the target must have capacity for.
    #[bilrost(6)]
    pub(crate) lanes: u64,
    /// The messages in flight, and the half messages, that the target must have capacity for.
    #[bilrost(7)]
    pub(crate) in_flight: u64,
    #[bilrost(8)]
    pub(crate) half_messages: u64,
    /// See [`crate::model::name_hash::NameHash`]. The rate windows have only the hashes of their
    /// tenants.
    #[bilrost(9)]
    pub(crate) hash_key: u64,
    /// The time of the source.
    #[bilrost(10)]
    pub(crate) sent_at: TimestampMs,
}

/// A queue as it was at the cutover. The source keeps this, because the target may forget the
/// queue.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct Handover {
    #[bilrost(1)]
    pub(crate) queue: NewQueueRequest,
    /// The delivery counter with which the target began.
    #[bilrost(2)]
    pub(crate) next_delivery: u64,
}
