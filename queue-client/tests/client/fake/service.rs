//! The gRPC service of the fake node.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use tercet_proto::outcome;
use tercet_proto::queue::v1::exchange_reply::Outcome as Reply;
use tercet_proto::queue::v1::exchange_request::Call;
use tercet_proto::queue::v1::queue_server::Queue;
use tercet_proto::queue::v1::*;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::{NodeState, RecordedCall, Scripted};

/// The refusal for an expired receipt.
const RECEIPT_EXPIRED: u16 = 43;

/// The receipts of the fake node are numbers.
fn numbers(receipts: &[String]) -> Vec<u64> {
    receipts.iter().map(|receipt| receipt.parse().expect("a number")).collect()
}

#[derive(Clone)]
pub(crate) struct Fake {
    pub(crate) state: Arc<NodeState>,
}

/// Why a call gets no normal reply.
enum Fault {
    Failed(Status),
    Broken,
}

impl NodeState {
    fn new_record(
        &self,
        call: &'static str,
        request: Option<RequestId>,
        numbers: Vec<u64>,
    ) -> RecordedCall {
        RecordedCall {
            call,
            request: request.unwrap_or_default(),
            numbers,
            failed: false,
            delay_ms: 0,
        }
    }

    /// Records the call and performs the scripted behaviour.
    async fn run_script(&self, recorded: RecordedCall) -> Result<(), Fault> {
        let call = recorded.call;
        let behaviour =
            self.script.lock().get_mut(call).and_then(std::collections::VecDeque::pop_front);
        if matches!(behaviour, Some(Scripted::LeaseAndHang)) {
            self.lease_messages(recorded.request, usize::MAX);
        }
        self.recorded.send_modify(|calls| calls.push(recorded));
        match behaviour {
            None => Ok(()),
            Some(Scripted::Fail(status)) => Err(Fault::Failed(status)),
            Some(Scripted::FailAfter(time, status)) => {
                tokio::time::sleep(time).await;
                Err(Fault::Failed(status))
            }
            Some(Scripted::After(resume)) => {
                resume.notified().await;
                Ok(())
            }
            Some(Scripted::Break) => Err(Fault::Broken),
            Some(Scripted::Hang | Scripted::LeaseAndHang) => std::future::pending().await,
        }
    }

    /// Leases messages. A repeated request gets the same messages again.
    fn lease_messages(&self, request: RequestId, max_messages: usize) -> Vec<Message> {
        let mut leased_by_request = self.leased_by_request.lock();
        if let Some(earlier) = leased_by_request.get(&(request.session, request.sequence)) {
            return earlier.clone();
        }
        let mut messages = self.messages.lock();
        let count = messages.len().min(max_messages);
        let leased: Vec<Message> = messages.drain(..count).collect();
        if !leased.is_empty() {
            leased_by_request.insert((request.session, request.sequence), leased.clone());
        }
        leased
    }

    async fn receive(&self, call: ReceiveRequest) -> Result<ReceiveReply, Fault> {
        let request = call.request.unwrap_or_default();
        let mut recorded = self.new_record("Receive", call.request, vec![call.max_messages.into()]);
        recorded.delay_ms = call.wait_ms().into();
        self.run_script(recorded).await?;
        if self.take_empty_poll() {
            return Ok(ReceiveReply::default());
        }
        let wait_until = Instant::now() + Duration::from_millis(call.wait_ms().into());
        loop {
            let message_added = self.message_added.notified();
            let messages = self
                .lease_messages(request, usize::try_from(call.max_messages).unwrap_or(usize::MAX));
            if !messages.is_empty() || timeout_at(wait_until, message_added).await.is_err() {
                return Ok(ReceiveReply { messages });
            }
        }
    }

    /// Whether this poll must end at once without messages. Counts `empty_polls` down.
    fn take_empty_poll(&self) -> bool {
        let mut empty_polls = self.empty_polls.lock();
        let is_empty = *empty_polls > 0;
        *empty_polls = empty_polls.saturating_sub(1);
        is_empty
    }

    fn results(&self, receipts: &[String]) -> Result<Vec<ReceiptResult>, Fault> {
        let expired_receipts = self.expired_receipts.lock();
        if numbers(receipts).iter().all(|receipt| expired_receipts.contains(receipt)) {
            let refusal = outcome::refused(Code::FailedPrecondition, RECEIPT_EXPIRED, "stale");
            return Err(Fault::Failed(refusal));
        }
        Ok(vec![ReceiptResult::default(); receipts.len()])
    }

    async fn send(&self, call: SendRequest) -> Result<SendReply, Fault> {
        let request = call.request.unwrap_or_default();
        let recorded = self.new_record("Send", call.request, vec![call.messages.len() as u64]);
        self.run_script(recorded).await?;
        if call.messages.iter().any(|message| message.body.is_empty()) {
            return Err(Fault::Failed(outcome::refused(
                Code::InvalidArgument,
                8,
                "a body is empty",
            )));
        }
        // The thousands of an id are the sequence number, so a test can see which messages shared a
        // call.
        let ids: Vec<u64> =
            (1..).map(|index| request.sequence * 1000 + index).take(call.messages.len()).collect();
        // In a send with message groups, the ids also serve as the messages' sequence numbers.
        let durability = Some(Durability {
            shard: request.shard,
            term: 1,
            index: request.sequence,
            replicas: 2,
        });
        let message_ids = ids.iter().map(u64::to_string).collect();
        Ok(SendReply { ids, message_ids, durability, ..SendReply::default() })
    }

    async fn exchange(&self, call: Call) -> Result<Reply, Fault> {
        Ok(match call {
            Call::Send(call) => Reply::Send(self.send(call).await?),
            Call::Receive(call) => Reply::Receive(self.receive(call).await?),
            Call::Ack(call) => {
                let recorded = self.new_record("Ack", call.request, numbers(&call.receipts));
                self.run_script(recorded).await?;
                Reply::Ack(AckReply { results: self.results(&call.receipts)? })
            }
            Call::Extend(call) => {
                self.run_script(self.new_record("Extend", call.request, numbers(&call.receipts)))
                    .await?;
                Reply::Extend(ExtendReply { results: self.results(&call.receipts)? })
            }
            Call::Release(call) => {
                let mut recorded =
                    self.new_record("Release", call.request, numbers(&call.receipts));
                recorded.failed = call.failed;
                recorded.delay_ms = call.delay_ms;
                self.run_script(recorded).await?;
                Reply::Release(ReleaseReply { results: self.results(&call.receipts)? })
            }
        })
    }
}

impl Fake {
    pub(super) async fn record(
        &self,
        call: &'static str,
        request: Option<RequestId>,
        number: u64,
    ) -> Result<(), Status> {
        self.state
            .run_script(self.state.new_record(call, request, vec![number]))
            .await
            .map_err(to_status)
    }
}

/// A unary call cannot be broken without closing its connection. A status without an outcome looks
/// the same to the client.
fn to_status(fault: Fault) -> Status {
    match fault {
        Fault::Failed(status) => status,
        Fault::Broken => Status::unavailable("connection reset"),
    }
}

fn stream_only<T>() -> Result<Response<T>, Status> {
    Err(Status::internal("the client sends this on the stream"))
}

#[tonic::async_trait]
impl Queue for Fake {
    async fn open_session(
        &self,
        call: Request<OpenSessionRequest>,
    ) -> Result<Response<OpenSessionReply>, Status> {
        let shard = call.into_inner().shard;
        self.record("OpenSession", None, shard.into()).await?;
        let session = self
            .state
            .recorded
            .borrow()
            .iter()
            .filter(|recorded| recorded.call == "OpenSession")
            .count() as u64;
        Ok(Response::new(OpenSessionReply { session, shard }))
    }

    async fn locate(&self, _: Request<LocateRequest>) -> Result<Response<LocateReply>, Status> {
        self.record("Locate", None, 0).await?;
        let shard = *self.state.shard.lock();
        Ok(Response::new(LocateReply { shard, revision: shard.into(), leader: String::new() }))
    }

    async fn create_queue(
        &self,
        call: Request<CreateQueueRequest>,
    ) -> Result<Response<CreateQueueReply>, Status> {
        self.record("CreateQueue", call.into_inner().request, 0).await?;
        Ok(Response::new(CreateQueueReply { queue_id: 1, shard: *self.state.shard.lock() }))
    }

    async fn list_queues(
        &self,
        _: Request<ListQueuesRequest>,
    ) -> Result<Response<ListQueuesReply>, Status> {
        self.record("ListQueues", None, 0).await?;
        Ok(Response::new(ListQueuesReply::default()))
    }

    async fn get_queue(
        &self,
        call: Request<GetQueueRequest>,
    ) -> Result<Response<GetQueueReply>, Status> {
        self.record("GetQueue", None, 0).await?;
        Ok(Response::new(GetQueueReply {
            queue: call.into_inner().queue,
            ..GetQueueReply::default()
        }))
    }

    async fn set_queue_attributes(
        &self,
        call: Request<SetQueueAttributesRequest>,
    ) -> Result<Response<SetQueueAttributesReply>, Status> {
        let call = call.into_inner();
        self.record("SetQueueAttributes", call.request, 0).await?;
        Ok(Response::new(SetQueueAttributesReply {
            attributes: call.attributes,
            would_delete: String::new(),
        }))
    }

    async fn delete_queue(
        &self,
        call: Request<DeleteQueueRequest>,
    ) -> Result<Response<DeleteQueueReply>, Status> {
        self.record("DeleteQueue", call.into_inner().request, 0).await?;
        Ok(Response::new(DeleteQueueReply {}))
    }

    async fn purge_queue(
        &self,
        call: Request<PurgeQueueRequest>,
    ) -> Result<Response<PurgeQueueReply>, Status> {
        self.record("PurgeQueue", call.into_inner().request, 0).await?;
        Ok(Response::new(PurgeQueueReply { purged: 7 }))
    }

    async fn send(&self, _: Request<SendRequest>) -> Result<Response<SendReply>, Status> {
        stream_only()
    }

    async fn receive(
        &self,
        call: Request<ReceiveRequest>,
    ) -> Result<Response<ReceiveReply>, Status> {
        self.state.receive(call.into_inner()).await.map(Response::new).map_err(to_status)
    }

    async fn ack(&self, _: Request<AckRequest>) -> Result<Response<AckReply>, Status> {
        stream_only()
    }

    async fn extend(&self, _: Request<ExtendRequest>) -> Result<Response<ExtendReply>, Status> {
        stream_only()
    }

    async fn release(&self, _: Request<ReleaseRequest>) -> Result<Response<ReleaseReply>, Status> {
        stream_only()
    }

    async fn peek(&self, _: Request<PeekRequest>) -> Result<Response<PeekReply>, Status> {
        self.record("Peek", None, 0).await?;
        Ok(Response::new(PeekReply::default()))
    }

    async fn confirm_half(
        &self,
        call: Request<ConfirmHalfRequest>,
    ) -> Result<Response<ConfirmHalfReply>, Status> {
        let call = call.into_inner();
        self.record("ConfirmHalf", call.request, call.commit.into()).await?;
        let success = |id| HalfResult { id, refusal: 0, text: String::new() };
        Ok(Response::new(ConfirmHalfReply { results: call.ids.into_iter().map(success).collect() }))
    }

    async fn take_transaction_checks(
        &self,
        call: Request<TakeTransactionChecksRequest>,
    ) -> Result<Response<TakeTransactionChecksReply>, Status> {
        let call = call.into_inner();
        let (max_messages, wait_ms) = (call.max_messages, Some(call.wait_ms));
        let receive = ReceiveRequest {
            request: call.request,
            max_messages,
            wait_ms,
            ..ReceiveRequest::default()
        };
        let reply = self.state.receive(receive).await.map_err(to_status)?;
        Ok(Response::new(TakeTransactionChecksReply { messages: reply.messages }))
    }

    type ConsumeStream = Pin<Box<dyn Stream<Item = Result<ConsumeReply, Status>> + Send>>;

    async fn consume(
        &self,
        _: Request<Streaming<ConsumeRequest>>,
    ) -> Result<Response<Self::ConsumeStream>, Status> {
        // It ignores credits, and then keeps the stream open.
        let messages = std::mem::take(&mut *self.state.messages.lock());
        let replies =
            messages.into_iter().map(|message| Ok(ConsumeReply { messages: vec![message] }));
        Ok(Response::new(Box::pin(tokio_stream::iter(replies).chain(tokio_stream::pending()))))
    }

    type ExchangeStream = Pin<Box<dyn Stream<Item = Result<ExchangeReply, Status>> + Send>>;

    async fn exchange(
        &self,
        calls: Request<Streaming<ExchangeRequest>>,
    ) -> Result<Response<Self::ExchangeStream>, Status> {
        let (replies, receiver) = mpsc::channel(16);
        let (mut calls, state) = (calls.into_inner(), Arc::clone(&self.state));
        tokio::spawn(async move {
            while let Some(Ok(ExchangeRequest { correlation, call: Some(call), .. })) =
                calls.next().await
            {
                let (replies, state) = (replies.clone(), Arc::clone(&state));
                tokio::spawn(async move {
                    let reply = match state.exchange(call).await {
                        Ok(reply) => Ok(reply),
                        Err(Fault::Failed(status)) => {
                            Ok(Reply::Failure(outcome::failure_of(&status)))
                        }
                        Err(Fault::Broken) => Err(Status::unavailable("connection reset")),
                    };
                    let reply =
                        reply.map(|reply| ExchangeReply { correlation, outcome: Some(reply) });
                    // The client may be gone.
                    let _ = replies.send(reply).await;
                });
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }
}
