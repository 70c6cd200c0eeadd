//! The state of load that all systems share: how busy the node is, what an operator has turned off,
//! and rate limits. `access` uses them to decide which requests are admitted.

pub(crate) mod degradation;
mod load_monitor;
pub(crate) mod rate_limits;

pub(crate) use load_monitor::{LoadMonitor, RunningRequest};

/// What a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestClass {
    /// Payments, balances, the state of payments and shares, and event streams. These never wait in
    /// line.
    Money,
    /// Opening a packet.
    Open,
    /// Checking whether a packet has a share left, and its details.
    Grab,
    /// Sending a packet.
    Send,
    /// Lists and chats.
    List,
}

impl RequestClass {
    /// The names in metrics, in the order of the variants.
    pub(crate) const NAMES: [&str; 5] = ["money", "open", "grab", "send", "list"];
}
