//! Authentication of all gRPC calls except replication, which checks its callers itself. It happens
//! before the body is read.
//!
//! | calls | required |
//! |---|---|
//! | `Admin.Status`, health | nothing |
//! | calls of merchants | a merchant's key |
//! | `Ledger`, registering merchants | a program credential |
//! | `Backups` | the backup key, or as for all others |
//! | all others, also reflection and future ones | the certificate of an operator or of an app node that is a member; without TLS an address of this machine |

use std::sync::{Arc, LazyLock};

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use redpacket_proto::ledger::v1::ledger_server;
use redpacket_proto::pay::v1::merchants_server;
use tercet_net::{
    BodyError, Budget, BudgetPermit, MessageLimits, PeerInfo, RequestMessages, ResponseLimits,
    Schema, with_permit,
};
use tercet_proto::limits::MAX_WIRE_BYTES;
use tercet_proto::outcome::{Hint, not_applied, unknown};
use tonic::Status;

use super::convert::app_status;
use crate::api::authentication::{Authentication, Requirement, head_bytes};
use crate::failure::RequestError;
use crate::limits::{
    GRPC_BODY_TIMEOUT, GRPC_RETRY_AFTER, GRPC_STREAM_WINDOW_BYTES, MAX_GRPC_OPEN_BYTES,
    MAX_REQUEST_BYTES, WRITE_STALL_TIMEOUT,
};

/// The only calls with a stream of requests. tonic reads it, and only while its replies are read.
const REFLECTION: &str = "/grpc.reflection.";

/// Concatenated descriptor sets decode as one set with the files of both.
static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    Schema::new(&[tercet_proto::FILE_DESCRIPTOR_SET, redpacket_proto::FILE_DESCRIPTOR_SET].concat())
});

const RESPONSE_LIMITS: ResponseLimits = ResponseLimits {
    timeout: WRITE_STALL_TIMEOUT,
    to_status: |text| unknown(text, Hint::default()),
};

/// The access that a call requires, by its path, such as `/redpacket.ledger.v1.Ledger/Transfer`.
fn requirement_of(path: &str) -> Requirement {
    let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    match (service, method) {
        ("grpc.health.v1.Health", _) | ("tercet.admin.v1.Admin", "Status") => Requirement::Open,
        (ledger_server::SERVICE_NAME, _) | (merchants_server::SERVICE_NAME, "RegisterMerchant") => {
            Requirement::Program
        }
        (merchants_server::SERVICE_NAME, _) => Requirement::Merchant,
        _ => Requirement::Operator,
    }
}

const fn max_message_bytes(requirement: Requirement) -> usize {
    match requirement {
        Requirement::Open => MAX_GRPC_OPEN_BYTES,
        Requirement::User | Requirement::Merchant => MAX_REQUEST_BYTES,
        Requirement::Program | Requirement::Operator => MAX_WIRE_BYTES,
    }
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
    let path = request.uri().path();
    let headers = request.headers();
    let requirement = requirement_of(path);
    let caller = authentication.check(requirement, path, headers, &peer).map_err(app_status)?;
    if requirement == Requirement::Open {
        peer.protection.count_as_stranger();
    }

    let budget = authentication.budget(caller, peer.names.first(), peer.client_address(headers));
    let head_bytes = head_bytes(request.uri(), headers);
    if path.starts_with(REFLECTION) {
        let permit = reserve(&budget, head_bytes + GRPC_STREAM_WINDOW_BYTES as usize)?;
        return Ok(with_permit(next.run(request).await, permit));
    }

    let permit = reserve(&budget, head_bytes)?;
    let has_one_reply = SCHEMA.has_one_reply(path);
    let limits = MessageLimits {
        budget: budget.clone(),
        message_type: SCHEMA.find(path),
        max_bytes: max_message_bytes(requirement),
        timeout: GRPC_BODY_TIMEOUT,
    };

    let mut response =
        RequestMessages::run_charged(request, next, limits).await.map_err(message_status)?;
    if has_one_reply {
        response = RESPONSE_LIMITS.buffer(response, &budget).await;
    }
    Ok(with_permit(response, permit))
}

/// Reserves memory for a call. Errors: "not applied" if the budget is exhausted.
fn reserve(budget: &Budget, bytes: usize) -> Result<BudgetPermit, Status> {
    budget.try_reserve(bytes).ok_or_else(|| message_status(BodyError::BudgetExhausted))
}

/// The refusal of a forwarded call to `uri`, if its body has a field that this release would drop.
pub(crate) fn refuse_newer_call(uri: &str, body: &[u8]) -> Option<Status> {
    /// A flag and the length precede a message of gRPC.
    const PREFIX_BYTES: usize = 5;

    let uri: axum::http::Uri = uri.parse().ok()?;
    let message_type = SCHEMA.find(uri.path())?;
    let message = body.get(PREFIX_BYTES..).unwrap_or_default();
    let number = message_type.inspect(message, usize::MAX)?.unknown_field?;

    Some(bad_form(format!(
        "field {number} needs a higher feature level, which the cluster gets when every node runs the newer release"
    )))
}

fn bad_form(text: String) -> Status {
    let refusal = app_status(RequestError::BadForm);
    Status::with_metadata(refusal.code(), text, refusal.metadata().clone())
}

fn message_status(error: BodyError) -> Status {
    match error {
        BodyError::BudgetExhausted | BodyError::Incomplete => {
            let hint = Hint { retry_after: Some(GRPC_RETRY_AFTER), ..Hint::default() };
            not_applied(&error.to_string(), hint)
        }
        BodyError::TooLarge => app_status(RequestError::BodyTooLarge),
        BodyError::Compressed => Status::unimplemented(error.to_string()),
        BodyError::UnknownField { .. } => bad_form(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forwarded_call_of_a_newer_release_is_refused() {
        let uri = "http://app1:7401/tercet.admin.v1.Admin/Status";
        assert!(refuse_newer_call(uri, &[0; 5]).is_none());
        let refusal = refuse_newer_call(uri, &[0, 0, 0, 0, 2, 15 << 3, 4]).expect("a refusal");
        assert_eq!(refusal.code(), app_status(RequestError::BadForm).code());
        assert!(refusal.message().contains("field 15 needs a higher feature level"), "{refusal}");
    }

    #[test]
    fn unlisted_calls_require_an_operator() {
        for (path, expected) in [
            ("/tercet.admin.v1.Admin/Status", Requirement::Open),
            ("/redpacket.admin.v1.Audits/Audit", Requirement::Operator),
            ("/tercet.admin.v1.Admin/TransferLeader", Requirement::Operator),
            ("/tercet.admin.v1.Admin/Added/Status", Requirement::Operator),
            ("/tercet.admin.v1.Admin/", Requirement::Operator),
            ("/tercet.admin.v1.Backups/Backup", Requirement::Operator),
            ("/redpacket.admin.v1.Degradation/Degrade", Requirement::Operator),
            ("/tercet.admin.v1.Added/Status", Requirement::Operator),
            ("/redpacket.ledger.v1.Ledger/Fund", Requirement::Program),
            ("/redpacket.pay.v1.Merchants/PlaceOrder", Requirement::Merchant),
            ("/redpacket.pay.v1.Merchants/RegisterMerchant", Requirement::Program),
            ("/grpc.health.v1.Health/Check", Requirement::Open),
            ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Requirement::Operator),
            ("/", Requirement::Operator),
            ("", Requirement::Operator),
        ] {
            assert_eq!(requirement_of(path), expected, "{path}");
        }
    }
}
