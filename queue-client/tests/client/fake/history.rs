//! The service `History` of the fake node. Its only method is `ChangeMessages`, which is a write
//! without a request id.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use tercet_proto::codec::ExactCodec;
use tercet_proto::outcome::MESSAGE_MISSING;
use tercet_proto::queue::v1::{ChangeMessagesReply, ChangeMessagesRequest, MessageResult};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{Grpc, NamedService, UnaryService};
use tonic::{Request, Response, Status};

use super::NodeState;
use super::service::Fake;

#[derive(Clone)]
pub(crate) struct History {
    pub(crate) state: Arc<NodeState>,
}

impl NamedService for History {
    const NAME: &'static str = "tercet.queue.v1.History";
}

impl Service<http::Request<Body>> for History {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<http::Response<Body>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let method = ChangeMessages(Fake { state: Arc::clone(&self.state) });
        Box::pin(async move {
            let codec = ExactCodec::<ChangeMessagesReply, ChangeMessagesRequest>::default();
            let mut grpc = Grpc::new(codec);
            Ok(grpc.unary(method, request).await)
        })
    }
}

/// Changes every message, except the one with the id `missing`.
struct ChangeMessages(Fake);

impl UnaryService<ChangeMessagesRequest> for ChangeMessages {
    type Response = ChangeMessagesReply;
    type Future = BoxFuture<Response<ChangeMessagesReply>, Status>;

    fn call(&mut self, request: Request<ChangeMessagesRequest>) -> Self::Future {
        let fake = self.0.clone();
        let results = request.into_inner().ids.into_iter().map(result_of).collect();
        Box::pin(async move {
            let recorded = fake.record("ChangeMessages", None, 0).await;
            recorded.map(|()| Response::new(ChangeMessagesReply { results }))
        })
    }
}

fn result_of(id: String) -> MessageResult {
    let refusal = if id == "missing" { u32::from(MESSAGE_MISSING) } else { 0 };
    MessageResult { id, refusal, ..MessageResult::default() }
}
