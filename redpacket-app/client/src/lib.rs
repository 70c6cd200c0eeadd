//! Rust client of the payment server. [`Endpoints`] sends a call to the leader and repeats it until
//! its outcome is known. [`BatchingClient`] combines concurrent transfers into one call.
//! [`IdGenerator`] creates transfer ids that the ledger can store compactly.
//!
//! ```text
//!  single transfers ──> BatchingClient ──one call for all that are waiting──> Endpoints ──> server
//!  other calls ────────────────────────────────────────────────────────────────^
//! ```
//!
//! These call the ledger over gRPC. [`phone::PhoneClient`] makes the calls of a phone, over HTTP.

mod batching_client;
mod booking;
mod endpoints;
mod ids;
mod limits;
mod packed_batch;
pub mod phone;
mod transfer;

pub use batching_client::BatchingClient;
pub use booking::{BatchResult, book, book_batch};
pub use endpoints::{CallError, Endpoints, NoEndpoints};
pub use ids::IdGenerator;
pub use limits::FIRST_ATTEMPT_TIMEOUT;
pub use transfer::{Id, Transfer, TransferReceipt};
