//! The gRPC API: the services of `proto/tercet/queue` and `proto/tercet/admin`.
//!
//! ```text
//!  connection ─> listen ─> authentication ─> services ─┬─> QueueService::call
//!                                                      ├─> consume    credit-based message stream
//!                                                      └─> exchange   many calls on one stream
//! ```

mod authentication;
mod consume;
mod exchange;
mod listen;
mod long_calls;
mod replies;
mod response_buffer;
mod routing;
mod services;
mod token_sessions;

pub(crate) use authentication::CallAuthentication;
pub(crate) use listen::{GrpcServerError, serve_grpc};
pub(crate) use routing::Audience;
use services::GrpcServices;
