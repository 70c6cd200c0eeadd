//! The login of a connection: the client signs a text that consists of its client id and the id of
//! its key pair.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::wire::Auth;
use crate::api::cmq::{CmqResult, authentication_error, codes};
use crate::api::cmq_http::is_valid_hmac;
use crate::service::{Caller, KeyRing, Origin};

/// Bytes of a client id. The Java SDK forms it from the client's address and a name.
const MAX_CLIENT_ID_BYTES: usize = 256;

/// Fails if there is no such key pair, or if the signature was made with another secret.
pub(super) fn log_in(auth: &Auth, keys: &Arc<KeyRing>, origin: Origin) -> CmqResult<Caller> {
    if keys.accepts_any_key() {
        return Ok(Caller::keyless("dev", origin));
    }

    let Auth { secret_id, client_id, signature, signature_method } = auth;
    if !secret_id.starts_with("AKID") {
        return Err(codes::SECRET_ID.into());
    }
    if client_id.len() > MAX_CLIENT_ID_BYTES {
        return Err(codes::SIGNATURE.into());
    }

    let signature = STANDARD.decode(signature).map_err(|_| codes::SIGNATURE)?;
    let text = format!("{client_id}{secret_id}");
    let is_sha256 = signature_method == "HmacSHA256";
    keys.authenticate(origin, secret_id, |secret| {
        is_valid_hmac(secret, &text, &signature, is_sha256)
    })
    .map_err(authentication_error)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::test_node::TestNode;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_starting_node_does_not_refuse_a_login_permanently() {
        let (node, _) = TestNode::starting();
        let keys = Arc::new(KeyRing::new(Arc::clone(node.service.node()), None, false, 0));
        let auth = Auth { secret_id: "AKIDx".to_owned(), ..Auth::default() };
        let code = log_in(&auth, &keys, Origin::LOCAL).err().map(|error| error.code);
        assert_eq!(code, Some(codes::THROTTLED.code));
    }
}
