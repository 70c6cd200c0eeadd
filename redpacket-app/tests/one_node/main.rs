//! Tests with one node as a separate process, over its public addresses. Its queue is not
//! available: features that need it are tested with whole clusters.

mod accounts;
mod bad_inputs;
mod closed_registration;
mod grpc_api;
mod http_api;
mod merchant_api;
mod merchants;
mod metrics;
mod node;
mod orphaned_payments;
mod overload;
mod paying_orders;
mod pending_credits;
mod queues;
mod risk;
