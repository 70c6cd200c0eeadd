//! Helpers for all gRPC services. They convert failures to statuses, encode ids, and read the
//! caller's token and address.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use redpacket_ledger::AccountId;
use redpacket_packets::SetId;
use tercet_machine::ShardId;
use tercet_proto::outcome::with_outcome;
use tonic::{Code, Request, Response, Status};

use crate::api::authentication::{CheckedAddress, token_in};
use crate::api::errors::{HOME_SET, ServiceKind, describe, status_code};
use crate::app::App;
use crate::failure::{Failure, RequestError};
use crate::set::Set;

fn status(failure: &Failure, service: ServiceKind) -> Status {
    let code = match failure {
        Failure::Refused(refusal) => status_code(*refusal),
        Failure::NotApplied(_)
        | Failure::Elsewhere(_)
        | Failure::Busy { .. }
        | Failure::Unknown(_) => Code::Unavailable,
    };

    let (outcome, text) = describe(failure, service);
    let mut status = with_outcome(code, &text, &outcome);
    if let Failure::Elsewhere(set) = failure {
        status.metadata_mut().insert(HOME_SET, set.0.into());
    }
    status
}

/// The status of a failure in any service but the ledger.
pub(in crate::api) fn app_status(failure: impl Into<Failure>) -> Status {
    status(&failure.into(), ServiceKind::Other)
}

/// The status of a failure in the ledger service.
pub(super) fn ledger_status(failure: impl Into<Failure>) -> Status {
    status(&failure.into(), ServiceKind::Ledger)
}

pub(super) type Reply<T> = Result<Response<T>, Status>;

/// The reply of any service but the ledger.
pub(super) fn reply<T>(result: Result<T, Failure>) -> Reply<T> {
    result.map(Response::new).map_err(app_status)
}

pub(super) fn wire_id(id: u128) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

/// The token or credential of a request.
pub(super) fn token<T>(request: &Request<T>) -> Option<&str> {
    token_in(request.metadata().as_ref())
}

/// The client's address, or `None` if it is unknown, as for a closed connection.
pub(super) fn address<T>(request: &Request<T>) -> Option<IpAddr> {
    if let Some(CheckedAddress(address)) = request.extensions().get() {
        return Some(*address);
    }
    request.extensions().get::<tercet_net::PeerInfo>()?.client_address(request.metadata().as_ref())
}

/// Checks the rate limit of the client's address. Errors: `Busy`.
pub(super) fn check_address<T>(app: &App, request: &Request<T>) -> Result<(), Failure> {
    if request.extensions().get::<CheckedAddress>().is_some() {
        return Ok(());
    }
    match address(request) {
        Some(address) => app.access.admission.check_address(address),
        None => Ok(()),
    }
}

/// The set of an account. Refuses: `SetUnknown`. Errors: `Elsewhere`.
pub(super) async fn home_of(app: &App, account: AccountId) -> Result<Arc<Set>, Failure> {
    app.sets.home(SetId::of(account.0)).await
}

/// The set of a ledger shard. Refuses: `ShardUnknown`. Errors: `Elsewhere`.
pub(super) async fn set_of_ledger(app: &App, shard: u32) -> Result<Arc<Set>, Failure> {
    match SetId::of_shard(ShardId(shard)) {
        Some(set) if set.ledger_shard().0 == shard && app.sets.exists(set).await? => {
            app.sets.home(set).await
        }
        _ => Err(RequestError::ShardUnknown.into()),
    }
}
