//! Fuzzes the decoding of gRPC messages, and the conversion of the queue's requests to commands.

use bytes::Bytes;
use prost::Message;
use redpacket_proto::{ledger, pay};
use tercet_proto::{admin, queue};

use crate::service::convert;

/// Decodes a message, and checks that its encoding can be decoded again.
fn round_trip<M: Message + Default>(bytes: &Bytes) -> Option<M> {
    let message = M::decode(bytes.clone()).ok()?;
    let decoded = M::decode(Bytes::from(message.encode_to_vec()));
    assert!(decoded.is_ok(), "the message survives a round trip");
    Some(message)
}

/// The queue's requests and their conversions.
pub(crate) fn queue(bytes: Bytes) {
    use queue::v1::*;
    if let Some(send) = round_trip::<SendRequest>(&bytes) {
        send.messages.into_iter().for_each(|message| drop(convert::new_message(message, false)));
    }
    if let Some(create) = round_trip::<CreateQueueRequest>(&bytes) {
        let _ = create.attributes.as_ref().map(|attributes| convert::changes(attributes).is_ok());
    }
    if let Some(publish) = round_trip::<PublishRequest>(&bytes) {
        publish.messages.into_iter().for_each(|message| drop(convert::publication(message, true, false)));
    }
    if let Some(filter) = round_trip::<MessageFilter>(&bytes) {
        let _ = convert::filter(&filter);
    }
    if let Some(subscription) = round_trip::<Subscription>(&bytes) {
        let _ = convert::target_queues(&subscription);
    }
    let _ = convert::read_cursor(&bytes);
    let _ = (
        round_trip::<ReceiveRequest>(&bytes).is_some(),
        round_trip::<AckRequest>(&bytes).is_some(),
    );
    let _ = (
        round_trip::<ExtendRequest>(&bytes).is_some(),
        round_trip::<ReleaseRequest>(&bytes).is_some(),
    );
    let _ = (
        round_trip::<ConsumeRequest>(&bytes).is_some(),
        round_trip::<PeekRequest>(&bytes).is_some(),
    );
}

/// The messages of the payment app and of operators, credentials, and error details.
pub(crate) fn others(bytes: Bytes) {
    let _ = round_trip::<ledger::v1::TransferRequest>(&bytes);
    let _ = round_trip::<ledger::v1::BatchRequest>(&bytes);
    let _ = round_trip::<ledger::v1::HoldRequest>(&bytes);
    let _ = round_trip::<pay::v1::PlaceOrderRequest>(&bytes);
    let _ = round_trip::<admin::v1::StatusReply>(&bytes);
    if let Ok(text) = std::str::from_utf8(&bytes) {
        let _ = tercet_proto::credentials::Credentials::from_header(text);
    }
    let status = tonic::Status::with_details(tonic::Code::Unknown, "", bytes);
    let _ =
        (tercet_proto::outcome::outcome_of(&status), tercet_proto::outcome::failure_of(&status));
}
