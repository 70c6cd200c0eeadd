//! The ids and the amounts of money that the ledger and the red packets share. Both state machines
//! export those that their commands use.
#![deny(
    clippy::arithmetic_side_effects,
    clippy::float_arithmetic,
    clippy::indexing_slicing,
    clippy::iter_over_hash_type
)]

mod fen;
mod ids;
pub mod varint;

pub use fen::Fen;
pub use ids::{
    AccountId, ChatId, OrderId, PacketId, SetId, TransferId, UserId, credit_id, refund_id,
};
