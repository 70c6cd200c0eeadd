//! CMQ's TCP protocol, as the Java SDK uses it: one connection with many calls at a time, answered
//! in any order.
//!
//! ```text
//!  listen ─> connection ─> frame ─> login │ calls ─> Cmq
//!                 └─<── responses, and transaction checks
//! ```

mod calls;
mod connection;
mod frame;
mod listen;
mod login;
#[cfg(test)]
mod tests;

pub(crate) use listen::serve_tcp;

/// The generated messages.
mod wire {
    #![expect(unreachable_pub, reason = "generated code")]
    include!(concat!(env!("OUT_DIR"), "/cmq.rs"));
}

/// The values of an envelope's field `cmd`.
mod cmd {
    pub(super) const AUTH: i32 = 1020;
    pub(super) const SEND: i32 = 1021;
    pub(super) const BATCH_SEND: i32 = 1022;
    pub(super) const PULL: i32 = 1023;
    pub(super) const BATCH_PULL: i32 = 1024;
    pub(super) const DELETE: i32 = 1025;
    pub(super) const BATCH_DELETE: i32 = 1026;
    pub(super) const PUBLISH: i32 = 1027;
    pub(super) const BATCH_PUBLISH: i32 = 1028;
    pub(super) const HEARTBEAT: i32 = 1040;
    pub(super) const CONFIRM: i32 = 1041;
    pub(super) const QUERY: i32 = 1042;
}

/// Values of an envelope's field `result` that are not in CMQ's table of errors.
mod result {
    /// The connection is not logged in. The client then closes it and opens another one.
    pub(super) const NOT_LOGGED_IN: i32 = 306;
    /// The connection is already logged in. Clients treat this as a success.
    pub(super) const LOGGED_IN_BEFORE: i32 = 307;
    /// The queue has no message to receive.
    pub(super) const NO_MESSAGE: i32 = 10_200;
}
