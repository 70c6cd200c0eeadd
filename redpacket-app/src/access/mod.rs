//! Access control: sign-in, sessions, rate limits and admission control for the requests of phones.
//!
//! Background work, such as paying opened shares and refunding expired packets, does not pass
//! admission control, so it is never rejected under load.

pub(crate) mod admission;
pub(crate) mod data_key;
pub(crate) mod degradation;
pub(crate) mod keys;
pub(crate) mod load_shedding;
pub(crate) mod logins;
pub(crate) mod passkeys;
pub(crate) mod password_verifier;
pub(crate) mod programs;
pub(crate) mod rate_limits;
pub(crate) mod session;
pub(crate) mod sign_in;
pub(crate) mod subscribers;
