//! Access control: sign-in, sessions, rate limits and admission control for the requests of phones.
//!
//! Credits and refunds do not pass here, so they are never shed.

pub(crate) mod admission;
pub(crate) mod degradation;
pub(crate) mod downstream;
pub(crate) mod keys;
pub(crate) mod load_shedding;
pub(crate) mod logins;
pub(crate) mod passkeys;
pub(crate) mod password_verifier;
pub(crate) mod programs;
pub(crate) mod proxies;
pub(crate) mod rate_limits;
pub(crate) mod session;
pub(crate) mod sign_in;
pub(crate) mod subscribers;
