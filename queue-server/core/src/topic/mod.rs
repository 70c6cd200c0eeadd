//! The commands and queries of topics and subscriptions.

pub(crate) mod admin;
pub(crate) mod matcher;
pub(crate) mod publish;
pub(crate) mod read;
pub(crate) mod subscribe;
