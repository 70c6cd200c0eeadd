//! Checks the credentials of a call before its body is read, for HTTP and gRPC alike. Each protocol
//! says which [`Requirement`] its calls require.
//!
//! The handlers then check that a token or key is still in use, and that it belongs to the user or
//! merchant in the request.
//!
//! A *program* is a trusted backend client with a credential from `--program-key-file`.

use std::net::IpAddr;

use axum::http::{HeaderMap, Uri, header};
use redpacket_ledger::AccountId;
use redpacket_packets::UserId;
use tercet_backup::BackupKeys;
use tercet_net::{Budget, CertName, PeerInfo, SharedBudget, is_loopback};
use tercet_proto::credentials::Credentials;
use tercet_proto::limits::MAX_WIRE_BYTES;
use tercet_telemetry::AuditKind;

use super::audit_log::{AuditedCall, user_name};
use crate::app::{AppCell, started};
use crate::failure::{Failure, RequestError};
use crate::limits::{
    CALL_BYTES, HEADER_BYTES, MAX_ANONYMOUS_BYTES, MAX_ANONYMOUS_SHARE_BYTES, MAX_CUSTOMER_BYTES,
    MAX_CUSTOMER_SHARE_BYTES, MAX_PROTECTED_CONNECTIONS_PER_USER, MAX_TRUSTED_BYTES,
    MAX_TRUSTED_SHARE_BYTES,
};
use crate::pay::merchant_keys;

// One caller can send two of the largest requests at a time.
const _: () = assert!(MAX_TRUSTED_SHARE_BYTES > 2 * MAX_WIRE_BYTES);
// A budget lets a caller use only as much as remains free, so no share can exceed half of its
// total.
const _: () = assert!(2 * MAX_TRUSTED_SHARE_BYTES <= MAX_TRUSTED_BYTES);
const _: () = assert!(2 * MAX_CUSTOMER_SHARE_BYTES <= MAX_CUSTOMER_BYTES);
const _: () = assert!(2 * MAX_ANONYMOUS_SHARE_BYTES <= MAX_ANONYMOUS_BYTES);

/// The credentials that a call requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requirement {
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

/// The client's address, stored in the extensions of a request once it has passed the address rate
/// limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct CheckedAddress(pub(super) IpAddr);

/// The token, key or credential in the headers of a request.
pub(super) fn token_in(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")
}

/// A caller whose credentials were checked.
#[derive(Clone, Copy)]
pub(super) enum Caller<'a> {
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
pub(super) struct Authentication {
    app_cell: AppCell,
    /// Whether the port has no TLS.
    is_plain: bool,
    /// A caller who proves to have one of these keys may take backups.
    backup_keys: BackupKeys,
    /// Memory for the calls of programs and operators.
    trusted: SharedBudget,
    /// Memory for the calls of users and merchants.
    customers: SharedBudget,
    /// Memory for calls without credentials.
    anonymous: SharedBudget,
}

impl Authentication {
    pub(super) fn new(app_cell: AppCell, is_plain: bool) -> Self {
        Self {
            app_cell,
            is_plain,
            backup_keys: BackupKeys::default(),
            trusted: SharedBudget::new(MAX_TRUSTED_BYTES, MAX_TRUSTED_SHARE_BYTES),
            customers: SharedBudget::new(MAX_CUSTOMER_BYTES, MAX_CUSTOMER_SHARE_BYTES),
            anonymous: SharedBudget::new(MAX_ANONYMOUS_BYTES, MAX_ANONYMOUS_SHARE_BYTES),
        }
    }

    pub(super) fn with_backup_keys(self, backup_keys: BackupKeys) -> Self {
        Self { backup_keys, ..self }
    }

    fn is_backup(&self, path: &str, headers: &HeaderMap) -> bool {
        let header = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        header
            .and_then(Credentials::from_header)
            .is_some_and(|given| self.backup_keys.admits(path, &given))
    }

    /// Checks the credentials for a call of `path`. Valid ones protect the connection from
    /// eviction, and a refusal is logged.
    ///
    /// Refuses: `BadToken`, `OperatorNeeded`. Errors: "not applied" while the node is starting.
    pub(super) fn check(
        &self,
        requirement: Requirement,
        path: &str,
        headers: &HeaderMap,
        peer: &PeerInfo,
    ) -> Result<Caller<'_>, Failure> {
        let caller = match requirement {
            Requirement::Operator if peer.may_take_backups() && self.is_backup(path, headers) => {
                Ok(Caller::Operator)
            }
            _ => self.identify(requirement, token_in(headers), peer),
        };

        match &caller {
            Ok(caller) => caller.protect(peer),
            Err(failure @ Failure::Refused(_)) => {
                let caller = if peer.names.is_empty() { String::new() } else { peer.caller_name() };
                let address = peer.client_address(headers);
                AuditedCall { caller: &caller, address, operation: path, subject: "", details: "" }
                    .log(AuditKind::Unauthenticated, Some(failure.into()));
            }
            Err(_) => {}
        }
        caller
    }

    fn identify(
        &self,
        requirement: Requirement,
        token: Option<&str>,
        peer: &PeerInfo,
    ) -> Result<Caller<'_>, Failure> {
        match requirement {
            Requirement::Open => Ok(Caller::Anonymous),
            Requirement::User => {
                let app = started(&self.app_cell)?;
                match app.access.sessions.authenticate(token, app.access.now())? {
                    Some(session) => Ok(Caller::User(session.user)),
                    None => Ok(Caller::Program(app.access.sessions.check_program(token)?)),
                }
            }
            Requirement::Merchant => {
                let keys = &started(&self.app_cell)?.pay.keys;
                let (merchant, _) = merchant_keys::authenticate(&keys.merchants, token)?;
                Ok(Caller::Merchant(merchant))
            }
            Requirement::Program => {
                Ok(Caller::Program(started(&self.app_cell)?.access.sessions.check_program(token)?))
            }
            Requirement::Operator => {
                let is_allowed = may_operate(peer, self.is_plain, |node| {
                    Ok(started(&self.app_cell)?.replica.is_member(node))
                })?;
                if is_allowed {
                    Ok(Caller::Operator)
                } else {
                    Err(RequestError::OperatorNeeded.into())
                }
            }
        }
    }

    /// The caller's memory budget. A user or merchant has its own. That of others is keyed by their
    /// certificate, or by their address if they have none.
    pub(super) fn budget(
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
    is_member: impl Fn(u64) -> Result<bool, Failure>,
) -> Result<bool, Failure> {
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

/// The memory of a call without its body, in bytes.
pub(super) fn head_bytes(uri: &Uri, headers: &HeaderMap) -> usize {
    let path_bytes = uri.path_and_query().map_or(0, |path| path.as_str().len());
    let header_bytes: usize =
        headers.iter().map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len()).sum();
    CALL_BYTES + path_bytes + header_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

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
