//! Forwards a client's request to a node that serves its set. This works alike for HTTP and gRPC.
//!
//! ```text
//!  entry node: limits, credentials ─> handler: Elsewhere(set) ──request──> node of the set: handler
//!              response <── head and first part; further parts are read one by one <───────┘
//! ```
//!
//! A handler knows best which id of its request names the set. So each request runs at its entry
//! node first, where it ends early with [`Failure::Elsewhere`]. The entry node charges the
//! request's memory and its address. The set's node checks the credentials again, and admits the
//! request.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use bilrost::{Message as _, OwnedMessage as _};
use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use parking_lot::Mutex;
use redpacket_packets::SetId;
use tercet_net::{PeerInfo, Shutdown};
use tercet_proto::traces;
use tercet_replica::{Leader, RaftNode};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tracing::Instrument as _;

use super::authentication::CheckedAddress;
use super::errors::HOME_SET;
use super::grpc::{self, convert::app_status};
use super::http::{self, ErrorResponse};
use crate::app::AppCell;
use crate::failure::{Failure, RequestError};
use crate::limits::{FORWARDED_PART_BYTES, STREAM_IDLE_TIMEOUT, STREAM_READ_WAIT};
use crate::sets::{Forwarded, PeerCall, Repetition, Sets};

/// The headers that handlers read.
const FORWARDED_HEADERS: [HeaderName; 2] = [header::AUTHORIZATION, header::CONTENT_TYPE];

type Headers = Vec<(Bytes, Bytes)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, bilrost::Enumeration)]
pub(super) enum Protocol {
    Http = 0,
    Grpc = 1,
}

#[derive(bilrost::Message)]
struct ForwardedRequest {
    #[bilrost(1)]
    set: SetId,
    #[bilrost(2)]
    protocol: Protocol,
    #[bilrost(3)]
    method: String,
    #[bilrost(4)]
    uri: String,
    #[bilrost(5)]
    headers: Headers,
    #[bilrost(6)]
    body: Bytes,
    /// The client's address.
    #[bilrost(7)]
    address: Option<String>,
    #[bilrost(8)]
    traceparent: Option<String>,
}

/// A part of a response. Only the first one has a status and headers.
#[derive(Default, bilrost::Message)]
struct ResponsePart {
    #[bilrost(1)]
    status: u16,
    #[bilrost(2)]
    headers: Headers,
    #[bilrost(3)]
    data: Bytes,
    #[bilrost(4)]
    trailers: Headers,
    /// The stream with the further parts, if there are any.
    #[bilrost(5)]
    stream: Option<u64>,
    /// Whether the response has failed, so that the client must not take it for complete.
    #[bilrost(6)]
    is_broken: bool,
    /// Always true, so that a part is never empty.
    #[bilrost(7)]
    is_part: bool,
}

#[derive(Clone, Copy, bilrost::Message)]
struct StreamId {
    #[bilrost(1)]
    id: u64,
}

fn encode_headers<'a>(headers: impl Iterator<Item = (&'a HeaderName, &'a HeaderValue)>) -> Headers {
    headers
        .map(|(name, value)| {
            (Bytes::copy_from_slice(name.as_ref()), Bytes::copy_from_slice(value.as_bytes()))
        })
        .collect()
}

fn decode_headers(headers: Headers) -> HeaderMap {
    headers
        .into_iter()
        .filter_map(|(name, value)| {
            Some((HeaderName::from_bytes(&name).ok()?, HeaderValue::from_maybe_shared(value).ok()?))
        })
        .collect()
}

/// The state of [`forward`].
#[derive(Clone)]
pub(super) struct EntryNode {
    pub(super) app_cell: AppCell,
    pub(super) protocol: Protocol,
    pub(super) shutdown: Shutdown,
}

/// Middleware that runs a request, and forwards it if its set is elsewhere. The body has been read
/// and charged before.
pub(super) async fn forward(
    State(entry): State<EntryNode>,
    request: Request,
    next: Next,
) -> Response {
    let (parts, body) = request.into_parts();
    let Ok(body) = body.collect().await.map(http_body_util::Collected::to_bytes) else {
        return entry.error(RequestError::BadForm.into());
    };

    let head = RequestHead::of(&parts);
    let response = next.run(Request::from_parts(parts, body.clone().into())).await;
    let Some(set) = home_set(&response) else { return response };
    let Some(app) = entry.app_cell.get() else { return response };

    let message = PeerCall::Request.encode(&head.into_request(set, entry.protocol, body));
    let forwarded = Box::pin(app.sets.forward(set, message, Repetition::Unsafe)).await;
    let Forwarded { node, reply, .. } = match forwarded {
        Ok(forwarded) => forwarded,
        Err(failure) => return entry.error(failure),
    };

    match ResponsePart::decode(reply) {
        Ok(first) => entry.response(&app.replica, node, first),
        // The other node may have run the request.
        Err(error) => entry.error(Failure::Unknown(error.to_string())),
    }
}

/// The set to which the request must be forwarded, if its handler has ended with
/// [`Failure::Elsewhere`].
fn home_set(response: &Response) -> Option<SetId> {
    let header = response.headers().get(HOME_SET)?;
    header.to_str().ok()?.parse().ok().map(SetId)
}

/// What is kept of a request while its handler runs.
struct RequestHead {
    method: axum::http::Method,
    uri: axum::http::Uri,
    headers: [Option<HeaderValue>; 2],
    address: Option<IpAddr>,
}

impl RequestHead {
    fn of(parts: &Parts) -> Self {
        let address = match parts.extensions.get() {
            Some(CheckedAddress(address)) => Some(*address),
            None => parts
                .extensions
                .get::<PeerInfo>()
                .and_then(|peer| peer.client_address(&parts.headers)),
        };

        Self {
            method: parts.method.clone(),
            uri: parts.uri.clone(),
            headers: FORWARDED_HEADERS.map(|name| parts.headers.get(name).cloned()),
            address,
        }
    }

    fn into_request(self, set: SetId, protocol: Protocol, body: Bytes) -> ForwardedRequest {
        let names = FORWARDED_HEADERS;
        let headers = names
            .iter()
            .zip(&self.headers)
            .filter_map(|(name, value)| Some((name, value.as_ref()?)));

        ForwardedRequest {
            set,
            protocol,
            method: self.method.to_string(),
            uri: self.uri.to_string(),
            headers: encode_headers(headers),
            body,
            address: self.address.map(|address| address.to_string()),
            traceparent: traces::traceparent(),
        }
    }
}

impl EntryNode {
    fn error(&self, failure: Failure) -> Response {
        match self.protocol {
            Protocol::Http => ErrorResponse::from(failure).into_response(),
            Protocol::Grpc => app_status(failure).into_http(),
        }
    }

    /// The response for the client, from the first part that `node` has sent.
    fn response(&self, replica: &Arc<RaftNode>, node: Leader, mut first: ResponsePart) -> Response {
        let status = StatusCode::from_u16(first.status).unwrap_or(StatusCode::BAD_GATEWAY);
        let headers = decode_headers(std::mem::take(&mut first.headers));

        let is_whole = first.stream.is_none() && first.trailers.is_empty() && !first.is_broken;
        let body = if is_whole {
            Body::from(first.data)
        } else {
            self.streamed_body(replica, node, first)
        };

        let mut response = Response::new(body);
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        response
    }

    /// A body that begins with `first`, and reads each further part from `node` when the client
    /// needs it.
    fn streamed_body(&self, replica: &Arc<RaftNode>, node: Leader, first: ResponsePart) -> Body {
        let remote = first.stream.map(|id| RemoteStream {
            replica: Arc::clone(replica),
            node,
            shutdown: self.shutdown.clone(),
            id: StreamId { id },
        });
        let rest = futures::stream::unfold(remote, async |remote| {
            let remote = remote?;
            let part = remote.read().await;
            let remote = if part.stream.is_some() { Some(remote) } else { None };
            Some((part, remote))
        });

        let protocol = self.protocol;
        let parts = futures::stream::iter([first]).chain(rest);
        let frames = parts.flat_map(move |part| futures::stream::iter(part.into_frames(protocol)));
        Body::new(StreamBody::new(frames))
    }
}

impl ResponsePart {
    fn into_frames(self, protocol: Protocol) -> Vec<Result<Frame<Bytes>, Failure>> {
        let mut frames = Vec::new();
        if !self.data.is_empty() {
            frames.push(Ok(Frame::data(self.data)));
        }
        if !self.trailers.is_empty() {
            frames.push(Ok(Frame::trailers(decode_headers(self.trailers))));
        }

        // gRPC reports a broken stream in its trailers. HTTP can only abort the body.
        if self.is_broken {
            // The request has run, and a large reply, as that of a batch, also comes in parts.
            let failure = Failure::Unknown("the rest of the response was lost".to_owned());
            let mut trailers = HeaderMap::new();
            let has_status = protocol == Protocol::Grpc
                && app_status(failure.clone()).add_header(&mut trailers).is_ok();
            frames.push(if has_status { Ok(Frame::trailers(trailers)) } else { Err(failure) });
        }
        frames
    }
}

/// The rest of a response, at the node that has it.
struct RemoteStream {
    replica: Arc<RaftNode>,
    node: Leader,
    shutdown: Shutdown,
    id: StreamId,
}

impl RemoteStream {
    async fn read(&self) -> ResponsePart {
        let read = self.replica.forward_call(
            &self.node,
            PeerCall::ReadStream.encode(&self.id),
            2 * STREAM_READ_WAIT,
        );
        let reply = tokio::select! {
            reply = read => reply.ok(),
            () = self.shutdown.closing() => None,
        };

        match reply.map(ResponsePart::decode) {
            Some(Ok(part)) if part.is_part => part,
            _ => ResponsePart { is_broken: true, ..ResponsePart::default() },
        }
    }
}

impl Drop for RemoteStream {
    /// Frees the stream before its idle timeout, because a user may have only a few.
    fn drop(&mut self) {
        let replica = Arc::clone(&self.replica);
        let node = self.node.clone();
        let close = PeerCall::CloseStream.encode(&self.id);

        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime
                .spawn(async move { replica.forward_call(&node, close, STREAM_READ_WAIT).await });
        }
    }
}

/// The readers of each open stream send their requests for its next part here.
type Streams = Mutex<BTreeMap<u64, mpsc::Sender<oneshot::Sender<ResponsePart>>>>;

/// Runs the requests that other nodes forward to this one. The handlers limit the number of
/// streams.
pub(super) struct ForwardedRequests {
    http: Router,
    grpc: Router,
    shutdown: Shutdown,
    streams: Arc<Streams>,
}

impl ForwardedRequests {
    pub(super) fn new(app_cell: &AppCell, shutdown: Shutdown) -> Self {
        let http = http::calls().with_state(Arc::clone(app_cell));
        let grpc = grpc::calls(app_cell);
        Self { http, grpc, shutdown, streams: Arc::default() }
    }

    /// Returns the first part of the response, or `None` if the request has not run.
    pub(super) async fn run(&self, sets: &Sets, message: Bytes) -> Option<Bytes> {
        let forwarded: ForwardedRequest = tercet_machine::decode_exactly(message).ok()?;
        // An entry node of a newer release knows fields that this one would drop.
        let refusal = match forwarded.protocol {
            Protocol::Grpc => grpc::refuse_newer_call(&forwarded.uri, &forwarded.body),
            Protocol::Http => None,
        };

        let _in_flight = self.shutdown.track();
        if !sets.is_led_here(forwarded.set) {
            return None;
        }

        let request = Request::builder().method(forwarded.method.as_str()).uri(forwarded.uri);
        let mut request = request.body(Body::from(forwarded.body)).ok()?;
        *request.headers_mut() = decode_headers(forwarded.headers);
        request.extensions_mut().insert(self.shutdown.clone());
        if let Some(address) = forwarded.address.and_then(|address| address.parse().ok()) {
            request.extensions_mut().insert(CheckedAddress(address));
        }

        let router = if forwarded.protocol == Protocol::Http { &self.http } else { &self.grpc };
        let span = tercet_proto::remote_span!(forwarded.traceparent.as_deref(), "forwarded");
        let response = match refusal {
            Some(status) => status.into_http(),
            None => tercet_net::route(router, request).instrument(span).await,
        };
        let (head, mut body) = response.into_parts();
        if head.headers.contains_key(HOME_SET) {
            return None;
        }

        let id = rand::random();
        let part = read_part(&mut body, id, Duration::ZERO).await;
        if part.stream.is_some() {
            let (reader, reads) = mpsc::channel(1);
            self.streams.lock().insert(id, reader);
            tercet_runtime::spawn(serve_stream(id, body, reads, Arc::clone(&self.streams)));
        }

        let status = head.status.as_u16();
        let headers = encode_headers(head.headers.iter());
        Some(ResponsePart { status, headers, ..part }.encode_to_bytes())
    }

    /// Returns the next part, or `None` if the stream is gone.
    pub(super) async fn read_stream(&self, message: Bytes) -> Option<Bytes> {
        let StreamId { id } = StreamId::decode(message).ok()?;
        let (responder, part) = oneshot::channel();
        self.streams.lock().get(&id)?.try_send(responder).ok()?;
        Some(part.await.ok()?.encode_to_bytes())
    }

    pub(super) fn close_stream(&self, message: Bytes) {
        if let Ok(StreamId { id }) = StreamId::decode(message) {
            self.streams.lock().remove(&id);
        }
    }
}

/// Answers the reads of one stream, until its body ends or the entry node stops reading.
async fn serve_stream(
    id: u64,
    mut body: Body,
    mut reads: mpsc::Receiver<oneshot::Sender<ResponsePart>>,
    streams: Arc<Streams>,
) {
    while let Ok(Some(mut responder)) = timeout(STREAM_IDLE_TIMEOUT, reads.recv()).await {
        let part = tokio::select! {
            part = read_part(&mut body, id, STREAM_READ_WAIT) => part,
            () = responder.closed() => break,
        };

        let has_more = part.stream.is_some();
        if responder.send(part).is_err() || !has_more {
            break;
        }
    }

    streams.lock().remove(&id);
}

/// Waits up to `max_wait` for a frame of a body, and adds those that are ready after it.
async fn read_part(body: &mut Body, stream: u64, max_wait: Duration) -> ResponsePart {
    let mut part = ResponsePart { stream: Some(stream), is_part: true, ..ResponsePart::default() };
    let mut data = Vec::new();
    let mut next = if max_wait.is_zero() {
        body.frame().now_or_never()
    } else {
        timeout(max_wait, body.frame()).await.ok()
    };

    while let Some(frame) = next.take() {
        match frame {
            Some(Ok(frame)) => match frame.into_data() {
                Ok(bytes) => {
                    data.extend_from_slice(&bytes);
                    if data.len() < FORWARDED_PART_BYTES {
                        next = body.frame().now_or_never();
                    }
                    continue;
                }
                Err(frame) => {
                    part.trailers = encode_headers(frame.trailers_ref().into_iter().flatten());
                }
            },
            Some(Err(_)) => part.is_broken = true,
            None => {}
        }

        // Anything but data ends the body.
        part.stream = None;
    }
    ResponsePart { data: data.into(), ..part }
}

#[cfg(test)]
mod tests {
    use tercet_proto::outcome::{Outcome, outcome_of};

    use super::{Protocol, ResponsePart};

    #[test]
    fn a_response_that_breaks_off_has_an_unknown_outcome() {
        let part = ResponsePart { is_broken: true, ..ResponsePart::default() };
        let frame = part.into_frames(Protocol::Grpc).pop().expect("there is a frame");
        let frame = frame.expect("gRPC does not abort the body");
        let trailers = frame.trailers_ref().expect("the last frame has the trailers");

        let status = tonic::Status::from_header_map(trailers).expect("they have a status");
        assert!(matches!(outcome_of(&status), Outcome::Unknown(_)), "{status:?}");
    }
}
