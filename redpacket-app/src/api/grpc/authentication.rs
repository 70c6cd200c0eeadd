//! Authentication of all gRPC calls except replication, which checks its callers itself. It happens
//! before the body is read.
//!
//! | calls | required |
//! |---|---|
//! | `Admin.Status`, health, reflection | nothing |
//! | of phones and merchants | the token or key of the user or merchant in the request; checked by their services |
//! | of programs: `Ledger` | a program credential |
//! | all others, also future ones | a client certificate; without TLS an address of this machine |

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::middleware::Next;
use axum::response::Response;
use proto::credentials::AUTHORIZATION;
use proto::ledger::v1::ledger_server;
use proto::outcome::{Hint, PERMISSION_DENIED, not_applied, refused};
use proto::packet::v1::red_packet_server;
use proto::pay::v1::{merchants_server, wallet_server};
use tls::{BodyError, BodyLimits, Budget, LimitedBody, PeerInfo, SharedBudget, is_loopback};
use tonic::{Code, Status};

use super::convert::{bearer, ledger_status};
use super::service::ApiService;
use crate::limits::{
    GRPC_RETRY_AFTER, MAX_GRPC_BODY, MAX_GRPC_CALLER_HELD_BYTES, MAX_GRPC_HELD_BYTES,
    MAX_GRPC_OPEN_ADDRESS_HELD_BYTES, MAX_GRPC_OPEN_HELD_BYTES,
};

// One caller can send two of the largest requests at a time.
const _: () = assert!(MAX_GRPC_CALLER_HELD_BYTES > 2 * proto::limits::MAX_WIRE_BYTES);

/// The credentials that a call requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    /// Everyone.
    Open,
    /// Programs.
    Program,
    /// Operators.
    Operator,
}

impl Access {
    /// By the path of a call, such as `/tercet.ledger.v1.Ledger/Transfer`.
    fn of(path: &str) -> Self {
        let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
        match (service, method) {
            ("grpc.health.v1.Health" | "grpc.reflection.v1.ServerReflection", _)
            | ("tercet.admin.v1.Admin", "Status")
            | (
                red_packet_server::SERVICE_NAME
                | wallet_server::SERVICE_NAME
                | merchants_server::SERVICE_NAME,
                _,
            ) => Self::Open,
            (ledger_server::SERVICE_NAME, _) => Self::Program,
            _ => Self::Operator,
        }
    }
}

/// Authenticates calls, and limits the size of their bodies.
pub(super) struct Authentication {
    api: ApiService,
    /// Whether the port has no TLS.
    is_plain: bool,
    /// Memory for incomplete bodies of programs and operators.
    bodies: SharedBudget,
    /// Memory for all others.
    open_bodies: SharedBudget,
}

impl Authentication {
    pub(super) fn new(api: ApiService, is_plain: bool) -> Self {
        Self {
            api,
            is_plain,
            bodies: SharedBudget::new(MAX_GRPC_HELD_BYTES, MAX_GRPC_CALLER_HELD_BYTES),
            open_bodies: SharedBudget::new(
                MAX_GRPC_OPEN_HELD_BYTES,
                MAX_GRPC_OPEN_ADDRESS_HELD_BYTES,
            ),
        }
    }

    /// Refuses: `BadToken`, `PERMISSION_DENIED`. Errors: not applied, the node is starting.
    fn check(&self, access: Access, headers: &HeaderMap, peer: &PeerInfo) -> Result<(), Status> {
        match access {
            Access::Open => Ok(()),
            Access::Program => {
                let token =
                    headers.get(AUTHORIZATION).and_then(|value| bearer(value.to_str().ok()?));
                let checked = self.api.app()?.sessions.check_program(token);
                checked.map(|_| ()).map_err(ledger_status)
            }
            Access::Operator if is_operator(peer, self.is_plain) => Ok(()),
            Access::Operator => Err(refused(
                Code::PermissionDenied,
                PERMISSION_DENIED,
                "this call requires an operator's client certificate",
            )),
        }
    }

    /// The part of the memory that the caller may use.
    fn budget(&self, access: Access, peer: &PeerInfo) -> Budget {
        let bodies = if access == Access::Open { &self.open_bodies } else { &self.bodies };
        let address = peer.address.map(|address| address.ip());
        match peer.names.first() {
            Some(name) => bodies.of(&name.to_string()),
            // A local proxy serves many clients.
            None if address.is_some_and(is_loopback) => bodies.whole(),
            None => bodies.of_address(address),
        }
    }
}

/// Whether the client is an operator.
fn is_operator(peer: &PeerInfo, is_plain: bool) -> bool {
    let is_local = peer.address.is_some_and(|address| is_loopback(address.ip()));
    !peer.names.is_empty() || (is_plain && is_local)
}

/// Checks a call, and limits the size and time of its body.
pub(super) async fn authenticate(
    State(authentication): State<Arc<Authentication>>,
    request: Request,
    next: Next,
) -> Response {
    let peer = request.extensions().get::<PeerInfo>().cloned().unwrap_or_default();
    let access = Access::of(request.uri().path());
    if let Err(status) = authentication.check(access, request.headers(), &peer) {
        return status.into_http();
    }
    if access != Access::Open {
        peer.authenticated();
    }
    // Only reflection has streaming requests, and its calls are short.
    let limits = BodyLimits {
        budget: authentication.budget(access, &peer),
        within: MAX_GRPC_BODY,
        is_stream: false,
        answer: body_error,
    };
    next.run(request.map(|body| Body::new(LimitedBody::new(body, limits)))).await
}

fn body_error(fault: BodyError) -> Status {
    let text = match fault {
        BodyError::NoRoom => "too many large requests at once; retry later",
        BodyError::Late => "the request did not arrive in time",
    };
    not_applied(text, Hint { retry_after: Some(GRPC_RETRY_AFTER), ..Hint::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_calls_require_an_operator() {
        for (path, expected) in [
            ("/tercet.admin.v1.Admin/Status", Access::Open),
            ("/tercet.admin.v1.Admin/Audit", Access::Operator),
            ("/tercet.admin.v1.Admin/TransferLeader", Access::Operator),
            ("/tercet.admin.v1.Admin/Added/Status", Access::Operator),
            ("/tercet.admin.v1.Admin/", Access::Operator),
            ("/tercet.admin.v1.Backups/Backup", Access::Operator),
            ("/tercet.admin.v1.Added/Status", Access::Operator),
            ("/tercet.ledger.v1.Ledger/Fund", Access::Program),
            ("/tercet.packet.v1.RedPacket/Open", Access::Open),
            ("/grpc.health.v1.Health/Check", Access::Open),
            ("/", Access::Operator),
            ("", Access::Operator),
        ] {
            assert_eq!(Access::of(path), expected, "{path}");
        }
    }

    #[test]
    fn operator_has_a_certificate_or_a_local_address_without_tls() {
        let client: Arc<[tls::CertName]> = [tls::CertName::Client("ops".to_owned())].into();
        for (address, names, in_plain, over_tls) in [
            ("127.0.0.1:1", Arc::default(), true, false),
            ("10.0.0.1:1", Arc::default(), false, false),
            ("10.0.0.1:1", client, true, true),
        ] {
            let peer = PeerInfo { address: address.parse().ok(), names, ..PeerInfo::default() };
            assert_eq!((is_operator(&peer, true), is_operator(&peer, false)), (in_plain, over_tls));
        }
        assert!(!is_operator(&PeerInfo::default(), true), "unknown peer");
    }
}
