//! The connections of a server's gRPC channels to other nodes.

use std::io::{self, Error};
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::Uri;
use http::uri::Authority;
use hyper_util::rt::TokioIo;
use tercet_tls::{Connector, Protocol, Stream};
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint};

type Connecting = BoxFuture<'static, io::Result<Box<dyn Stream>>>;

/// As [`Connector::channel`], over the connections that `connect` opens. `connector` adds TLS.
#[must_use]
pub fn peer_channel(
    endpoint: &Endpoint,
    connector: Connector,
    connect: impl Fn() -> Connecting + Send + 'static,
) -> Channel {
    endpoint.connect_with_connector_lazy(PeerConnector { connector, connect: Box::new(connect) })
}

struct PeerConnector {
    connector: Connector,
    connect: Box<dyn Fn() -> Connecting + Send>,
}

impl Service<Uri> for PeerConnector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Self::Response, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.connector.clone();
        let connecting = (self.connect)();
        Box::pin(async move {
            let address = uri.authority().map_or("", Authority::as_str);
            connector.secure(connecting.await?, address, Protocol::Grpc).await.map(TokioIo::new)
        })
    }
}
