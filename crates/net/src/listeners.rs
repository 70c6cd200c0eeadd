//! Decides which listeners of a server may bind to an address other than loopback.
//!
//! | listener | on a non-loopback address |
//! |---|---|
//! | gRPC (clients and replication) | TLS required |
//! | HTTP and CMQ's TCP protocol | TLS, or `--plain` |
//! | any, if a local-only flag such as `--keyless` is given | refused |

use std::net::{IpAddr, SocketAddr};

/// A listener of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Listener {
    /// The flag that gives its address, such as `--http`.
    pub flag: &'static str,
    /// The address it is bound to.
    pub address: SocketAddr,
    /// Whether `--plain` allows it to work without TLS. False for gRPC.
    pub allows_plain: bool,
}

/// The flags of a server that decide which addresses its listeners may have.
#[derive(Clone, Copy, Debug, Default)]
pub struct ListenerFlags<'a> {
    /// Whether certificates are given, by `--tls`.
    pub has_tls: bool,
    /// Whether `--plain` is given.
    pub is_plain: bool,
    /// The local-only flags on the command line, such as `--keyless`. They disable security checks,
    /// so they are allowed only if all listeners are on loopback.
    pub local_only: &'a [&'static str],
}

/// Why a listener must not bind to its address. The texts are for the operator, and name the
/// remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ListenerError {
    /// A local-only flag is given, but a listener is not on loopback.
    #[error(
        "{local_flag} is for a cluster on one machine, but {} listens on {}: remove {local_flag}, or \
         bind every listener to a loopback address",
        listener.flag,
        listener.address
    )]
    LocalOnly {
        /// The first local-only flag.
        local_flag: &'static str,
        /// The listener.
        listener: Listener,
    },
    /// A listener that is not on loopback has neither `--tls` nor `--plain`.
    #[error(
        "{} listens on the non-loopback address {} without TLS: give certificates with --tls, or \
         --plain for a trusted network or a proxy that terminates TLS",
        .0.flag,
        .0.address
    )]
    NeedsTlsOrPlain(Listener),
    /// A gRPC listener that is not on loopback has no `--tls`.
    #[error(
        "{} listens on the non-loopback address {}, where gRPC always needs TLS: give \
         certificates with --tls",
        .0.flag,
        .0.address
    )]
    NeedsTls(Listener),
}

/// Checks the listeners of a server. Returns the error of the first one that is not allowed.
pub fn check_listeners(
    listeners: &[Listener],
    flags: &ListenerFlags<'_>,
) -> Result<(), ListenerError> {
    for &listener in listeners {
        if is_loopback(listener.address.ip()) {
            continue;
        }
        if let Some(&local_flag) = flags.local_only.first() {
            return Err(ListenerError::LocalOnly { local_flag, listener });
        }

        if flags.has_tls {
            continue;
        }
        if !listener.allows_plain {
            return Err(ListenerError::NeedsTls(listener));
        }
        if !flags.is_plain {
            return Err(ListenerError::NeedsTlsOrPlain(listener));
        }
    }
    Ok(())
}

/// Whether the address is a loopback address.
#[must_use]
pub fn is_loopback(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_loopback_grpc_needs_tls_and_the_others_need_tls_or_plain() {
        let local = ["127.0.0.1:1", "127.8.0.1:1", "[::1]:1", "[::ffff:127.0.0.1]:1"];
        let reachable = ["0.0.0.0:1", "[::]:1", "10.0.0.1:1", "[2001:db8::1]:1"];
        // Columns: gRPC is not on loopback, HTTP is not on loopback, --tls, --plain, a local-only
        // flag is given, the combination is allowed.
        let mut cases = Vec::new();
        for bits in 0..32_u8 {
            let [grpc, http, has_tls, is_plain, has_local] =
                [1, 2, 4, 8, 16].map(|bit| bits & bit != 0);
            let is_allowed = (!grpc || has_tls)
                && (!http || has_tls || is_plain)
                && !(has_local && (grpc || http));
            cases.push((grpc, http, has_tls, is_plain, has_local, is_allowed));
        }
        let address = |text: &str| text.parse::<SocketAddr>().expect("an address");
        for (grpc, http, has_tls, is_plain, has_local, is_allowed) in cases {
            for (local, reachable) in local.iter().zip(reachable) {
                let pick = |is_reachable| address(if is_reachable { reachable } else { local });
                let listeners = [
                    Listener { flag: "--grpc", address: pick(grpc), allows_plain: false },
                    Listener { flag: "--http", address: pick(http), allows_plain: true },
                ];
                let local_only: &[&str] = if has_local { &["--keyless"] } else { &[] };
                let flags = ListenerFlags { has_tls, is_plain, local_only };
                let checked = check_listeners(&listeners, &flags);
                assert_eq!(checked.is_ok(), is_allowed, "{listeners:?} {flags:?}: {checked:?}");
            }
        }
    }
}
