//! Pure conversions between the state machine's types and protobuf messages.

mod controls;
mod history;
mod overrides;
mod public_ids;
mod queue;
mod settlement;
mod topic;

pub(crate) use controls::{InvalidControl, MessageControls, WaitTexts};
pub(crate) use history::{event, filter, read_cursor, redrive, redrive_options, wire_state};
pub(crate) use overrides::{add_override_change, wire_override};
pub(crate) use public_ids::{add_message_id, add_receipt, message_ids};
pub(crate) use queue::{
    MessagePlace, blocked_text, changes, counters, delivered_message, message_attribute,
    new_message, peek_state, peeked_message, receipt_result, stored_body, stored_message,
    wire_attributes, wire_message_attribute,
};
pub(crate) use settlement::{SettleReply, SettleRequest, Settlement};
pub(crate) use topic::{
    ReplacedFields, TargetQueues, filter_kind, filter_scope, publication, signature, subscription,
    subscription_attributes, subscription_changes, target_queues, topic, topic_changes,
    topic_summary,
};
