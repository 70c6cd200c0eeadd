//! The connections of a server's gRPC channels to other nodes.

use std::io::Error;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::Uri;
use http::uri::Authority;
use hyper_util::rt::TokioIo;
use tercet_runtime::TcpStream;
use tercet_tls::{Connector, Protocol, Stream};
use tonic::codegen::Service;
use tonic::transport::{Channel, Endpoint};

/// As [`Connector::channel`], with sockets that a simulation can replace.
#[must_use]
pub fn peer_channel(connector: Connector, endpoint: &Endpoint) -> Channel {
    endpoint.connect_with_connector_lazy(PeerConnector(connector))
}

struct PeerConnector(Connector);

impl Service<Uri> for PeerConnector {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Self::Response, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connector = self.0.clone();
        Box::pin(async move {
            let address = uri.authority().map_or("", Authority::as_str);
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay()?;
            connector.secure(stream, address, Protocol::Grpc).await.map(TokioIo::new)
        })
    }
}
