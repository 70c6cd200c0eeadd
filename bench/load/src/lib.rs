//! The load generator of `tercet-bench` and of `bench/peers`, the comparison with other systems. It
//! depends on no server, so that the comparison builds without them.
//!
//! ```text
//!  engine ──> makes calls in a closed or an open loop; every load runs on it
//!  tally ───> outcomes and latencies of calls; every load counts with it
//!  queue ───> phases on a queue: send, drain, end to end ──> recorder ──> a JSON line per phase
//!              └─> messages: which message was confirmed, delivered, acknowledged    ^
//!  process ─> processor time, memory and written bytes of the servers ───────────────┘
//!  http ────> keep-alive connections
//!  sqs ─────> a client of SQS and SNS ──> deliveries: delays, visibility timeouts, order
//!  sqs_queue, stub_queue, tercet_queue ─> SQS, a gRPC stub and the Rust client, as clients of `queue`
//! ```
//!
//! A phase is one measured part of a run, such as "send" or "receive".

pub mod deliveries;
pub mod engine;
pub mod http;
pub mod messages;
pub mod plot;
pub mod process;
pub mod queue;
pub mod recorder;
pub mod sqs;
pub mod sqs_queue;
pub mod stub_queue;
pub mod tally;
pub mod tercet_queue;
