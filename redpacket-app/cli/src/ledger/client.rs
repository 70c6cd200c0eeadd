//! Calls to the ledger, which the nodes of the payment server (app nodes) serve. A cluster may
//! require the credential of a trusted program for these calls.
//!
//! ```text
//!  call ──> app node ──"no credential"──> the same call with TERCET_PROGRAM_KEY
//! ```
//!
//! The credential gives access to every account. So it is sent only after the ledger has refused a
//! call without it, and only over TLS or to a loopback address. It is read from the environment,
//! because every user of a machine can read command lines.

use bytes::Bytes;
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use tercet_cli::cluster_dir::{ClusterFile, NodeKind};
use tercet_cli::connection;
use tercet_cli::error::Error;
use tercet_cli::limits::CALL_TIMEOUT;
use tercet_proto::credentials::{AUTHORIZATION, is_loopback_address};
use tercet_proto::outcome::API_REFUSALS;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use crate::app::{CallError, Endpoints, app_endpoints};

/// Environment variable with the credential of a program.
const CREDENTIAL_VARIABLE: &str = "TERCET_PROGRAM_KEY";
/// Refusal of a call without a valid credential. Source: `RequestError::BadToken` of the app.
const CREDENTIAL_REQUIRED: u16 = API_REFUSALS + 4;

/// The credential as a header.
type BearerToken = MetadataValue<Ascii>;

/// Why a call to the ledger has no result.
#[derive(Debug)]
pub(crate) enum LedgerError {
    /// The ledger refused the call, with this reason.
    Refused(String),
    /// The call failed for another reason.
    Failed(Error),
}

impl From<Error> for LedgerError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<LedgerError> for Error {
    fn from(error: LedgerError) -> Self {
        match error {
            LedgerError::Refused(reason) => Self::Other(format!("refused: {reason}")),
            LedgerError::Failed(error) => error,
        }
    }
}

/// A client of the ledger.
#[derive(Debug)]
pub(crate) struct LedgerCalls {
    nodes: Endpoints,
    credential: Option<BearerToken>,
}

impl LedgerCalls {
    /// A client that connects when it is first used. Fails if there are no app nodes, or the
    /// credential is malformed or would be sent to another machine without TLS.
    pub(crate) fn new(cluster: &ClusterFile) -> Result<Self, Error> {
        let credential = std::env::var(CREDENTIAL_VARIABLE).ok().filter(|key| !key.is_empty());
        let credential = credential.map(|credential| bearer_token(&credential)).transpose()?;
        Self::for_addresses(
            cluster.addresses(NodeKind::App),
            credential,
            connection::is_encrypted(),
        )
    }

    fn for_addresses(
        addresses: Vec<String>,
        credential: Option<BearerToken>,
        is_encrypted: bool,
    ) -> Result<Self, Error> {
        // A call can fail over to any of the nodes.
        let remote = addresses.iter().find(|address| !is_loopback_address(address));
        if let Some(address) = remote
            && credential.is_some()
            && !is_encrypted
        {
            return Err(Error::Other(format!(
                "sending {CREDENTIAL_VARIABLE} to {address} requires TLS; set --certs DIR"
            )));
        }
        Ok(Self { nodes: app_endpoints(addresses, 0)?, credential })
    }

    /// Makes a call, and repeats it with the same ids until its outcome is known. `Refused` means
    /// that nothing was changed. After `Failed`, the call may have been applied.
    pub(crate) async fn call<Q, R, F>(
        &self,
        name: &str,
        request: &Q,
        call: impl Fn(LedgerClient<Channel>, Request<Q>) -> F,
    ) -> Result<R, LedgerError>
    where
        Q: Clone,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let attempt = |credential: Option<BearerToken>| {
            let call = &call;
            Box::pin(self.nodes.call(CALL_TIMEOUT, move |channel| {
                let request = with_credential(request.clone(), credential.as_ref());
                call(LedgerClient::new(channel), request)
            }))
        };

        let result = with_credential_if_required(self.credential.clone(), attempt).await;
        result.map_err(|error| to_ledger_error(name, error, self.credential.is_some()))
    }
}

fn to_ledger_error(name: &str, error: CallError, has_credential: bool) -> LedgerError {
    match error {
        // With a credential, an earlier attempt may have reached a node that knows it.
        CallError::Refused { number: CREDENTIAL_REQUIRED, may_have_happened, .. }
            if !(has_credential && may_have_happened) =>
        {
            LedgerError::Failed(credential_error(has_credential))
        }
        CallError::Refused { text, may_have_happened: true, .. } => {
            let reason =
                format!("an attempt got no reply and may have succeeded; its retry failed: {text}");
            LedgerError::Failed(Error::call(name)(reason))
        }
        CallError::Refused { text, .. } => LedgerError::Refused(text),
        error @ CallError::Unknown { .. } => LedgerError::Failed(Error::call(name)(error)),
    }
}

async fn with_credential_if_required<R, F>(
    credential: Option<BearerToken>,
    attempt: impl Fn(Option<BearerToken>) -> F,
) -> Result<R, CallError>
where
    F: Future<Output = Result<R, CallError>>,
{
    match attempt(None).await {
        Err(CallError::Refused { number: CREDENTIAL_REQUIRED, .. }) if credential.is_some() => {
            attempt(credential).await
        }
        result => result,
    }
}

fn credential_error(was_sent: bool) -> Error {
    Error::Other(if was_sent {
        format!(
            "the app nodes do not know the credential in {CREDENTIAL_VARIABLE}; start \
             each of them with --program-key-file FILE"
        )
    } else {
        format!("the cluster requires a credential; set {CREDENTIAL_VARIABLE} to that of a program")
    })
}

fn bearer_token(credential: &str) -> Result<BearerToken, Error> {
    let Ok(mut token) = BearerToken::try_from(format!("Bearer {credential}")) else {
        let what = "has characters that cannot be sent in a header";
        return Err(Error::Other(format!("the credential in {CREDENTIAL_VARIABLE} {what}")));
    };

    // Keeps it out of logs.
    token.set_sensitive(true);
    Ok(token)
}

fn with_credential<Q>(request: Q, credential: Option<&BearerToken>) -> Request<Q> {
    let mut request = Request::new(request);
    if let Some(credential) = credential {
        request.metadata_mut().insert(AUTHORIZATION, credential.clone());
    }
    request
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("an account number has 32 hexadecimal digits")]
pub(crate) struct InvalidAccountNumber;

/// Parses an account number, 32 hexadecimal digits.
pub(crate) fn account_number(text: &str) -> Result<u128, InvalidAccountNumber> {
    match u128::from_str_radix(text, 16) {
        Ok(number) if text.len() == 32 => Ok(number),
        _ => Err(InvalidAccountNumber),
    }
}

/// Encodes a 128-bit number for the ledger.
pub(crate) fn id_bytes(number: u128) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use super::*;

    #[test]
    fn an_account_number_has_32_digits() {
        assert_eq!(account_number("0000000000000000000000000000000a"), Ok(10));
        assert_eq!(tercet_admin::hex::to_hex(&id_bytes(10)), "0000000000000000000000000000000a");
        for text in ["a", "", "g0000000000000000000000000000000"] {
            assert!(account_number(text).is_err(), "{text:?}");
        }
    }

    #[tokio::test]
    async fn the_credential_is_sent_only_where_it_is_required() {
        let credential = || Some(bearer_token("secret").expect("a valid header value"));
        let table = [
            // Columns: the refusal of the first attempt, the credential, and for each attempt
            // whether it sent the credential.
            (None, credential(), vec![false]),
            (Some(CREDENTIAL_REQUIRED), credential(), vec![false, true]),
            (Some(CREDENTIAL_REQUIRED), None, vec![false]),
            (Some(20), credential(), vec![false]),
        ];
        for (refusal, credential, expected) in table {
            let sent = RefCell::new(Vec::new());
            let attempt = |credential: Option<BearerToken>| {
                sent.borrow_mut().push(credential.is_some());
                let refused = |number| CallError::Refused {
                    number,
                    text: String::new(),
                    may_have_happened: false,
                };
                let refusal = refusal.filter(|_| credential.is_none());
                ready(refusal.map_or(Ok(()), |number| Err(refused(number))))
            };
            let result = with_credential_if_required(credential, attempt).await;
            assert_eq!(result.is_ok(), refusal.is_none() || expected.len() == 2, "{refusal:?}");
            assert_eq!(sent.into_inner(), expected, "{refusal:?}");
        }
    }

    #[test]
    fn the_credential_is_a_bearer_token_and_is_not_printed() {
        let credential = bearer_token("secret").expect("a valid header value");
        let request = with_credential((), Some(&credential));
        let header = request.metadata().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        assert_eq!(header, Some("Bearer secret"));
        assert!(!format!("{request:?}").contains("secret"), "{request:?}");
        assert!(bearer_token("line\nbreak").is_err());
    }

    #[test]
    fn a_refused_retry_does_not_prove_that_nothing_was_booked() {
        for may_have_happened in [false, true] {
            let error = CallError::Refused { number: 1, text: String::new(), may_have_happened };
            let error = to_ledger_error("suspense retry", error, false);
            assert_eq!(matches!(error, LedgerError::Failed(_)), may_have_happened, "{error:?}");
        }
    }

    #[tokio::test]
    async fn the_credential_needs_tls_or_loopback_addresses() {
        for (address, has_credential, is_encrypted, is_allowed) in [
            ("localhost:7402", true, false, true),
            ("10.0.0.1:7401", true, false, false),
            ("10.0.0.1:7401", true, true, true),
            ("10.0.0.1:7401", false, false, true),
        ] {
            let addresses = vec!["127.0.0.1:7401".to_owned(), address.to_owned()];
            let credential = bearer_token("secret").ok().filter(|_| has_credential);
            let calls = LedgerCalls::for_addresses(addresses, credential, is_encrypted);
            assert_eq!(calls.is_ok(), is_allowed, "{address} {has_credential} {is_encrypted}");
        }
    }

    #[test]
    fn a_refused_credential_does_not_hide_an_attempt_without_a_reply() {
        let error = CallError::Refused {
            number: CREDENTIAL_REQUIRED,
            text: String::new(),
            may_have_happened: true,
        };
        let error = Error::from(to_ledger_error("suspense retry", error, true)).to_string();
        assert!(error.contains("may have succeeded"), "{error}");
    }
}
