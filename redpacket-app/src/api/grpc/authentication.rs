//! Authentication of all gRPC calls except replication, which checks its callers itself. It happens
//! before the body is read. The HTTP API uses the same checks.
//!
//! | calls | required |
//! |---|---|
//! | `Admin.Status`, health | nothing |
//! | calls of phones | a session token or a program credential |
//! | calls of merchants | a merchant's key |
//! | `Ledger`, registering users and merchants | a program credential |
//! | all others, also reflection and future ones | the certificate of an operator or of an app node that is a member; without TLS an address of this machine |
//!
//! The services then check that a token or key is still in use, and that it belongs to the user or
//! merchant in the request.
//!
//! A *program* is a trusted backend client with a credential from `--program-key-file`.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use axum::extract::{Request, State};
use axum::http::{HeaderMap, Uri};
use axum::middleware::Next;
use axum::response::Response;
use redpacket_ledger::AccountId;
use redpacket_packets::UserId;
use redpacket_proto::ledger::v1::ledger_server;
use redpacket_proto::packet::v1::red_packet_server;
use redpacket_proto::pay::v1::{merchants_server, wallet_server};
use tercet_net::{
    BodyError, Budget, CertName, MessageLimits, PeerInfo, RequestMessages, ResponseLimits, Schema,
    SharedBudget, holding, is_loopback,
};
use tercet_proto::credentials::AUTHORIZATION;
use tercet_proto::limits::MAX_WIRE_BYTES;
use tercet_proto::outcome::{Hint, PERMISSION_DENIED, not_applied, refused, unknown};
use tercet_telemetry::AuditKind;
use tonic::{Code, Status};

use super::convert::{bearer, packet_status};
use super::service::ApiService;
use crate::api::audit_log::{AuditedCall, user_name};
use crate::failure::RequestError;
use crate::limits::{
    CALL_BYTES, GRPC_BODY_TIMEOUT, GRPC_RETRY_AFTER, GRPC_STREAM_WINDOW_BYTES, HEADER_BYTES,
    MAX_ANONYMOUS_BYTES, MAX_ANONYMOUS_SHARE_BYTES, MAX_CUSTOMER_BYTES, MAX_CUSTOMER_SHARE_BYTES,
    MAX_GRPC_OPEN_BYTES, MAX_PROTECTED_CONNECTIONS_PER_USER, MAX_REQUEST_BYTES, MAX_TRUSTED_BYTES,
    MAX_TRUSTED_SHARE_BYTES, WRITE_STALL_TIMEOUT,
};
use crate::pay::merchant_keys;

// One caller can send two of the largest requests at a time.
const _: () = assert!(MAX_TRUSTED_SHARE_BYTES > 2 * MAX_WIRE_BYTES);
// A caller leaves as much of a total free as it uses, so it could not use a larger share.
const _: () = assert!(2 * MAX_TRUSTED_SHARE_BYTES <= MAX_TRUSTED_BYTES);
const _: () = assert!(2 * MAX_CUSTOMER_SHARE_BYTES <= MAX_CUSTOMER_BYTES);
const _: () = assert!(2 * MAX_ANONYMOUS_SHARE_BYTES <= MAX_ANONYMOUS_BYTES);

/// The only calls with a stream of requests. tonic reads it, and only while its replies are read.
const REFLECTION: &str = "/grpc.reflection.v1.ServerReflection/";

/// Joined protobuf messages decode as one, with the files of both.
static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    Schema::new(&[tercet_proto::FILE_DESCRIPTOR_SET, redpacket_proto::FILE_DESCRIPTOR_SET].concat())
});

const RESPONSE_LIMITS: ResponseLimits = ResponseLimits {
    timeout: WRITE_STALL_TIMEOUT,
    to_status: |text| unknown(text, Hint::default()),
};

/// The credentials that a call requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::api) enum Access {
    /// Everyone.
    Open,
    /// Signed-in users, and programs.
    User,
    /// Merchants.
    Merchant,
    /// Programs.
    Program,
    /// Operators.
    Operator,
}

impl Access {
    /// The access that a call requires, by its path, such as `/redpacket.ledger.v1.Ledger/Transfer`.
    fn of(path: &str) -> Self {
        let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
        match (service, method) {
            ("grpc.health.v1.Health", _) | ("tercet.admin.v1.Admin", "Status") => Self::Open,
            (ledger_server::SERVICE_NAME, _)
            | (red_packet_server::SERVICE_NAME, "RegisterUser")
            | (merchants_server::SERVICE_NAME, "RegisterMerchant") => Self::Program,
            (red_packet_server::SERVICE_NAME | wallet_server::SERVICE_NAME, _) => Self::User,
            (merchants_server::SERVICE_NAME, _) => Self::Merchant,
            _ => Self::Operator,
        }
    }

    const fn max_message_bytes(self) -> usize {
        match self {
            Self::Open => MAX_GRPC_OPEN_BYTES,
            Self::User | Self::Merchant => MAX_REQUEST_BYTES,
            Self::Program | Self::Operator => MAX_WIRE_BYTES,
        }
    }
}

/// A caller whose credentials were checked.
#[derive(Clone, Copy)]
pub(in crate::api) enum Caller<'a> {
    /// The call needs no credentials.
    Anonymous,
    User(UserId),
    Merchant(AccountId),
    /// The name is empty for a caller without a credential, which open registration permits.
    Program(&'a str),
    Operator,
}

impl Caller<'_> {
    /// Protects the caller's connection from eviction.
    fn protect(self, peer: &PeerInfo) {
        let protection = &peer.protection;
        if protection.owner().is_some() {
            return;
        }
        match self {
            Self::Anonymous => {}
            Self::User(user) => {
                protection.within_limit(&user_name(user), MAX_PROTECTED_CONNECTIONS_PER_USER);
            }
            Self::Merchant(id) => protection.for_client(&merchant_name(id)),
            Self::Program(name) => protection.for_client(&format!("program {name}")),
            Self::Operator => protection.for_client(&peer.caller_name()),
        }
    }
}

fn merchant_name(merchant: AccountId) -> String {
    format!("merchant {:032x}", merchant.0)
}

/// Authenticates calls, and limits their memory.
pub(in crate::api) struct Authentication {
    api: ApiService,
    /// Whether the port has no TLS.
    is_plain: bool,
    /// Memory for the calls of programs and operators.
    trusted: SharedBudget,
    /// Memory for the calls of users and merchants.
    customers: SharedBudget,
    /// Memory for calls without credentials.
    anonymous: SharedBudget,
}

impl Authentication {
    pub(in crate::api) fn new(api: ApiService, is_plain: bool) -> Self {
        Self {
            api,
            is_plain,
            trusted: SharedBudget::new(MAX_TRUSTED_BYTES, MAX_TRUSTED_SHARE_BYTES),
            customers: SharedBudget::new(MAX_CUSTOMER_BYTES, MAX_CUSTOMER_SHARE_BYTES),
            anonymous: SharedBudget::new(MAX_ANONYMOUS_BYTES, MAX_ANONYMOUS_SHARE_BYTES),
        }
    }

    /// Checks the credentials for a call of `path`. Valid ones protect the connection from
    /// eviction, and a refusal is logged.
    ///
    /// Refuses: `BadToken`, `PERMISSION_DENIED`. Errors: "not applied" while the node is starting.
    pub(in crate::api) fn check(
        &self,
        access: Access,
        path: &str,
        headers: &HeaderMap,
        peer: &PeerInfo,
    ) -> Result<Caller<'_>, Status> {
        let token = headers.get(AUTHORIZATION).and_then(|value| bearer(value.to_str().ok()?));
        let caller = match access {
            Access::Open => return Ok(Caller::Anonymous),
            Access::User => {
                let app = self.api.app()?;
                let caller =
                    app.sessions.authenticate(token, app.now()).and_then(|session| match session {
                        Some(session) => Ok(Caller::User(session.user)),
                        None => app.sessions.check_program(token).map(Caller::Program),
                    });
                caller.map_err(packet_status)
            }
            Access::Merchant => {
                let key = merchant_keys::authenticate(&self.api.app()?.keys.merchants, token);
                key.map(|(merchant, _)| Caller::Merchant(merchant)).map_err(packet_status)
            }
            Access::Program => {
                let name = self.api.app()?.sessions.check_program(token);
                name.map(Caller::Program).map_err(packet_status)
            }
            Access::Operator => {
                let is_member = |node| Ok(self.api.app()?.replica.is_member(node));
                if may_operate(peer, self.is_plain, is_member)? {
                    Ok(Caller::Operator)
                } else {
                    Err(refused(
                        Code::PermissionDenied,
                        PERMISSION_DENIED,
                        "this call requires an operator's client certificate; issue one with: \
                         tercet cert issue DIR --ca CA --client operator",
                    ))
                }
            }
        };
        caller.inspect(|caller| caller.protect(peer)).inspect_err(|status| {
            let caller = if peer.names.is_empty() { String::new() } else { peer.caller_name() };
            let address = peer.client_address(headers);
            AuditedCall { caller: &caller, address, operation: path, subject: "" }
                .log(AuditKind::Unauthenticated, Some(status));
        })
    }

    /// The caller's memory budget. A user or merchant has its own. That of others is keyed by their
    /// certificate, or by their address if they have none.
    pub(in crate::api) fn budget(
        &self,
        caller: Caller<'_>,
        name: Option<&CertName>,
        address: Option<IpAddr>,
    ) -> Budget {
        let bodies = match caller {
            Caller::User(user) => return self.customers.of(&user_name(user)),
            Caller::Merchant(id) => return self.customers.of(&merchant_name(id)),
            Caller::Anonymous => &self.anonymous,
            Caller::Program(_) | Caller::Operator => &self.trusted,
        };
        match name {
            Some(name) => bodies.of(&name.to_string()),
            // A local address may be a proxy that serves many clients, so it may use the whole
            // budget.
            None if address.is_some_and(is_loopback) => bodies.whole(),
            None => bodies.of_address(address),
        }
    }
}

/// Whether the client may make an operator's call. Errors: as `is_member`.
fn may_operate(
    peer: &PeerInfo,
    is_plain: bool,
    is_member: impl Fn(u64) -> Result<bool, Status>,
) -> Result<bool, Status> {
    for name in &*peer.names {
        let is_allowed = match name {
            // A member has full access through replication anyway. The certificate of a removed
            // node stays valid until it expires.
            CertName::Node { service, number } => service == "app" && is_member(*number)?,
            CertName::Client(_) => name.is_operator(),
        };
        if is_allowed {
            return Ok(true);
        }
    }
    Ok(is_plain && peer.address.is_some_and(|address| is_loopback(address.ip())))
}

/// The memory of a call without its body.
pub(in crate::api) fn head_bytes(uri: &Uri, headers: &HeaderMap) -> usize {
    let headers =
        headers.iter().map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len());
    CALL_BYTES + uri.path_and_query().map_or(0, |path| path.as_str().len()) + headers.sum::<usize>()
}

/// Middleware that checks a call's credentials. It charges the request until the call is answered,
/// and the response until it is read.
pub(super) async fn authenticate(
    State(authentication): State<Arc<Authentication>>,
    request: Request,
    next: Next,
) -> Response {
    serve(&authentication, request, next).await.unwrap_or_else(Status::into_http)
}

async fn serve(
    authentication: &Authentication,
    request: Request,
    next: Next,
) -> Result<Response, Status> {
    let peer = request.extensions().get::<PeerInfo>().cloned().unwrap_or_default();
    let (path, headers) = (request.uri().path(), request.headers());
    let access = Access::of(path);
    let caller = authentication.check(access, path, headers, &peer)?;
    if access == Access::Open {
        peer.protection.count_as_stranger();
    }
    let budget = authentication.budget(caller, peer.names.first(), peer.client_address(headers));
    let hold = |bytes| budget.hold(bytes).ok_or_else(|| message_status(BodyError::BudgetExhausted));
    let head_bytes = head_bytes(request.uri(), headers);
    if path.starts_with(REFLECTION) {
        let permit = hold(head_bytes + GRPC_STREAM_WINDOW_BYTES as usize)?;
        return Ok(holding(next.run(request).await, permit));
    }
    let (permit, has_one_reply) = (hold(head_bytes)?, SCHEMA.has_one_reply(path));
    let limits = MessageLimits {
        budget: budget.clone(),
        message_type: SCHEMA.find(path),
        max_bytes: access.max_message_bytes(),
        timeout: GRPC_BODY_TIMEOUT,
    };
    let mut response =
        RequestMessages::run_charged(request, next, limits).await.map_err(message_status)?;
    if has_one_reply {
        response = RESPONSE_LIMITS.buffer(response, &budget).await;
    }
    Ok(holding(response, permit))
}

fn message_status(error: BodyError) -> Status {
    match error {
        BodyError::BudgetExhausted | BodyError::Incomplete => {
            let hint = Hint { retry_after: Some(GRPC_RETRY_AFTER), ..Hint::default() };
            not_applied(&error.to_string(), hint)
        }
        BodyError::TooLarge => packet_status(RequestError::BodyTooLarge),
        BodyError::Compressed => Status::unimplemented(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlisted_calls_require_an_operator() {
        for (path, expected) in [
            ("/tercet.admin.v1.Admin/Status", Access::Open),
            ("/redpacket.admin.v1.Audits/Audit", Access::Operator),
            ("/tercet.admin.v1.Admin/TransferLeader", Access::Operator),
            ("/tercet.admin.v1.Admin/Added/Status", Access::Operator),
            ("/tercet.admin.v1.Admin/", Access::Operator),
            ("/tercet.admin.v1.Backups/Backup", Access::Operator),
            ("/redpacket.admin.v1.Degradation/Degrade", Access::Operator),
            ("/tercet.admin.v1.Added/Status", Access::Operator),
            ("/redpacket.ledger.v1.Ledger/Fund", Access::Program),
            ("/redpacket.packet.v1.RedPacket/Open", Access::User),
            ("/redpacket.packet.v1.RedPacket/RegisterUser", Access::Program),
            ("/redpacket.pay.v1.Wallet/PayOrder", Access::User),
            ("/redpacket.pay.v1.Merchants/PlaceOrder", Access::Merchant),
            ("/redpacket.pay.v1.Merchants/RegisterMerchant", Access::Program),
            ("/grpc.health.v1.Health/Check", Access::Open),
            ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Access::Operator),
            ("/", Access::Operator),
            ("", Access::Operator),
        ] {
            assert_eq!(Access::of(path), expected, "{path}");
        }
    }

    #[test]
    fn only_operators_and_members_may_operate() {
        let client = |name: &str| CertName::Client(name.to_owned());
        for (name, expected) in [
            (client("operator"), true),
            (client("operator-ann"), true),
            (client("operators"), false),
            (client("shop-operator"), false),
            (CertName::node("app", 1), true),
            (CertName::node("app", 2), false),
            (CertName::node("queue", 1), false),
        ] {
            let peer = PeerInfo { names: [name].into(), ..PeerInfo::default() };
            let allowed = may_operate(&peer, false, |node| Ok(node == 1));
            assert_eq!(allowed.ok(), Some(expected), "{:?}", peer.names);
        }
    }

    #[test]
    fn without_a_certificate_only_a_local_address_without_tls_may_operate() {
        for (address, is_plain, expected) in [
            ("127.0.0.1:1", true, true),
            ("127.0.0.1:1", false, false),
            ("10.0.0.1:1", true, false),
            ("unknown", true, false),
        ] {
            let peer = PeerInfo { address: address.parse().ok(), ..PeerInfo::default() };
            let allowed = may_operate(&peer, is_plain, |_| Ok(true));
            assert_eq!(allowed.ok(), Some(expected), "{address}");
        }
    }
}
