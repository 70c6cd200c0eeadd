//! The decoders of CMQ over HTTP and TCP. They run before authentication.

pub(crate) mod cmq;
mod cmq_http;
mod cmq_tcp;

pub(crate) use cmq_http::fuzz as http;
pub(crate) use cmq_tcp::fuzz as tcp;
