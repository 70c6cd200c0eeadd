//! The load generator that `tercet-bench` shares with `bench/peers`, the comparison with other
//! systems. A phase is one measured part of a run, such as "send" or "receive".
//!
//! ```text
//!  load ──> calls in a closed or an open loop
//!  queue ─> phases on a queue: send, drain, end to end ──> recorder ──> a JSON line per phase
//!            └─> messages: which message was confirmed, delivered, acknowledged    ^
//!  process ─> processor time, memory and written bytes of the servers ─────────────┘
//!  http ──> keep-alive connections
//!  sqs ───> a client of SQS and SNS ──> deliveries: delays, visibility timeouts, order
//!  sqs_queue, tercet_queue ─> the two APIs of Tercet as clients of `queue`
//! ```

pub mod deliveries;
pub mod http;
pub mod load;
pub mod messages;
pub mod plot;
pub mod process;
pub mod queue;
pub mod recorder;
pub mod sqs;
pub mod sqs_queue;
pub mod tercet_queue;
