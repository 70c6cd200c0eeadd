//! The protocols of a node. Each decodes its requests, calls the queue service, and encodes the
//! replies.

mod budget;
mod cmq;
mod cmq_http;
mod cmq_tcp;
mod console;
mod dispatch;
mod grpc;
mod http;
mod limits;
mod sqs;

pub(crate) use cmq::Cmq;
pub(crate) use cmq_http::CmqHttp;
pub(crate) use cmq_tcp::serve_tcp;
pub(crate) use console::Console;
pub(crate) use dispatch::HttpApi;
pub(crate) use grpc::{Audience, CallAuthentication, GrpcServerError, serve_grpc};
pub(crate) use http::{Guard, http_router};
pub(crate) use limits::MAX_CONNECTIONS;
pub(crate) use sqs::{Chaos, Sqs};
