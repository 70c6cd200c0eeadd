//! The links by which an HTTP subscriber confirms or cancels its subscription, without a key pair.

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use tercet_queue_core::SubscriptionState;

/// The attribute that marks a subscription which only a signed request can cancel, and not its
/// link.
pub(crate) const AUTHENTICATED: &str = "ConfirmationWasAuthenticated";
/// The attribute with the URL of the server, as the creator of a subscription has called it.
pub(crate) const SERVER_URL: &str = "ServerUrl";
const MAC_DIGITS: usize = 64;

/// The token that confirms or cancels the subscription `name`: that name and a MAC, in hexadecimal.
pub(crate) fn token(name: &str, secret: &str, cancels: bool) -> String {
    let purpose = if cancels { "cancel" } else { "confirm" };
    let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("HMAC accepts any key");
    let tag = mac.chain_update(purpose).finalize().into_bytes();
    format!("{}{}", const_hex::encode(name), const_hex::encode(tag))
}

/// The name of the subscription in a token, which may be forged.
pub(crate) fn name_in_token(token: &str) -> Option<String> {
    let name = token.get(..token.len().checked_sub(MAC_DIGITS)?)?;
    String::from_utf8(const_hex::decode(name).ok()?).ok()
}

/// AWS's text for a subscriber whose subscription has this state.
pub(crate) fn notice(state: SubscriptionState, topic_arn: &str, name: &str) -> String {
    match state {
        SubscriptionState::Confirmed => String::new(),
        SubscriptionState::Pending => format!(
            "You have chosen to subscribe to the topic {topic_arn}.\nTo confirm the subscription, \
             visit the SubscribeURL included in this message."
        ),
        SubscriptionState::Cancelled => format!(
            "You have chosen to deactivate subscription {topic_arn}:{name}.\nTo cancel this \
             operation and restore the subscription, visit the SubscribeURL included in this message."
        ),
    }
}
