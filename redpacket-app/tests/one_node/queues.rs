//! At its start, a node creates the queues that it needs. If one of them cannot be created because
//! its shard has no leader, the node must still try to create the others.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::stream::BoxStream;
use tercet_proto::outcome::{Hint, not_applied};
use tercet_proto::queue::v1::queue_server::{Queue, QueueServer};
use tercet_proto::queue::v1::*;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

use crate::node::{Node, WAIT_TIMEOUT};

/// A fake queue server that opens sessions and answers every other call with "no leader". It
/// records the names of the queues that it is requested to create.
struct LeaderlessQueue {
    requested: watch::Sender<BTreeSet<String>>,
}

fn no_leader() -> Status {
    not_applied(
        "the shard has no leader",
        Hint { retry_after: Some(Duration::from_millis(100)), ..Hint::default() },
    )
}

/// Implements `Queue`. Each listed call, given as `method request reply;`, fails with "no leader".
macro_rules! leaderless {
    ($($call:ident $request:ident $reply:ident;)*) => {
        #[tonic::async_trait]
        impl Queue for LeaderlessQueue {
            type ConsumeStream = BoxStream<'static, Result<ConsumeReply, Status>>;
            type ExchangeStream = BoxStream<'static, Result<ExchangeReply, Status>>;

            async fn open_session(
                &self,
                call: Request<OpenSessionRequest>,
            ) -> Result<Response<OpenSessionReply>, Status> {
                Ok(Response::new(OpenSessionReply { session: 1, shard: call.into_inner().shard }))
            }

            async fn create_queue(
                &self,
                call: Request<CreateQueueRequest>,
            ) -> Result<Response<CreateQueueReply>, Status> {
                let queue = call.into_inner().queue;
                self.requested.send_modify(|requested| {
                    requested.insert(queue);
                });
                Err(no_leader())
            }

            async fn consume(
                &self,
                _: Request<Streaming<ConsumeRequest>>,
            ) -> Result<Response<Self::ConsumeStream>, Status> {
                Err(no_leader())
            }

            async fn exchange(
                &self,
                _: Request<Streaming<ExchangeRequest>>,
            ) -> Result<Response<Self::ExchangeStream>, Status> {
                Err(no_leader())
            }

            $(async fn $call(&self, _: Request<$request>) -> Result<Response<$reply>, Status> {
                Err(no_leader())
            })*
        }
    };
}

leaderless! {
    locate LocateRequest LocateReply;
    list_queues ListQueuesRequest ListQueuesReply;
    get_queue GetQueueRequest GetQueueReply;
    set_queue_attributes SetQueueAttributesRequest SetQueueAttributesReply;
    delete_queue DeleteQueueRequest DeleteQueueReply;
    purge_queue PurgeQueueRequest PurgeQueueReply;
    send SendRequest SendReply;
    receive ReceiveRequest ReceiveReply;
    ack AckRequest AckReply;
    extend ExtendRequest ExtendReply;
    release ReleaseRequest ReleaseReply;
    confirm_half ConfirmHalfRequest ConfirmHalfReply;
    take_transaction_checks TakeTransactionChecksRequest TakeTransactionChecksReply;
    peek PeekRequest PeekReply;
}

#[tokio::test(flavor = "multi_thread")]
async fn queue_that_cannot_be_created_does_not_block_others() {
    let (requested, mut queues) = watch::channel(BTreeSet::new());
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
    let address = listener.local_addr().expect("it has an address").to_string();
    let server = Server::builder().add_service(QueueServer::new(LeaderlessQueue { requested }));
    tokio::spawn(server.serve_with_incoming(TcpIncoming::from(listener)));
    let _node = Node::spawn(&["--open-registration", "--queue", &address]);
    let has_all = |queues: &BTreeSet<String>| {
        ["credits-0", "credits-1", "packet-paid-1", "webhooks-dead-1"]
            .iter()
            .all(|queue| queues.contains(*queue))
    };
    let has_requested_all =
        matches!(timeout(WAIT_TIMEOUT, queues.wait_for(has_all)).await, Ok(Ok(_)));
    assert!(has_requested_all, "only these were requested: {:?}", *queues.borrow());
}
