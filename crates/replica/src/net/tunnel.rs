//! A tunnel carries the bytes of one connection through another node, as HTTP's CONNECT does.
//!
//! ```text
//!  caller ── gRPC call Tunnel ──> relay ── TCP ──> target
//! ```
//! TLS runs between the caller and the target. So the relay can neither read nor change anything,
//! and the target authenticates the caller as on a direct connection.

use std::io;

use bytes::BytesMut;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use tercet_net::Stream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use super::wire::TunnelFrame;
use super::wire::replication_client::ReplicationClient;

/// The most bytes of one frame.
const FRAME_BYTES: usize = 64 * 1024;

/// Opens a tunnel through the relay at the other end of `channel`. `opening` names the target.
pub(super) fn open(
    channel: Channel,
    opening: TunnelFrame,
) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
    let (near_end, far_end) = tokio::io::duplex(4 * FRAME_BYTES);
    let (reader, writer) = tokio::io::split(far_end);
    let requests = stream::iter([opening]).chain(read_frames(reader));
    let opened = call_tunnel(channel, requests);

    Box::pin(async move {
        let responses = opened.await.map_err(|status| io::Error::other(status.message()))?;
        tercet_runtime::spawn(write_frames(responses, writer));
        Ok(Box::new(near_end) as Box<dyn Stream>)
    })
}

/// Not an `async fn`, of which the compiler cannot prove that it is `Send`.
fn call_tunnel(
    channel: Channel,
    requests: impl futures::Stream<Item = TunnelFrame> + Send + 'static,
) -> BoxFuture<'static, Result<Streaming<TunnelFrame>, Status>> {
    Box::pin(
        async move { Ok(ReplicationClient::new(channel).tunnel(requests).await?.into_inner()) },
    )
}

/// The relay's part: passes `requests` to `target`, and returns what that sends. The tunnel ends
/// when either side does.
pub(super) fn relay(
    requests: Streaming<TunnelFrame>,
    target: Box<dyn Stream>,
) -> BoxStream<'static, TunnelFrame> {
    let (reader, writer) = tokio::io::split(target);
    // A task of its own, because the responses are not polled while the caller does not read.
    let written = tercet_runtime::spawn(write_frames(requests, writer));
    read_frames(reader).take_until(written.map(drop)).boxed()
}

fn read_frames(reader: impl AsyncRead + Unpin + Send + 'static) -> BoxStream<'static, TunnelFrame> {
    let frames = stream::unfold((reader, BytesMut::new()), async |(mut reader, mut buffer)| {
        if buffer.capacity() == 0 {
            buffer.reserve(FRAME_BYTES);
        }

        let length = reader.read_buf(&mut buffer).await.ok()?;
        if length == 0 {
            return None;
        }

        let frame = TunnelFrame { data: buffer.split().freeze(), ..TunnelFrame::default() };
        Some((frame, (reader, buffer)))
    });
    frames.fuse().boxed()
}

async fn write_frames(mut frames: Streaming<TunnelFrame>, mut writer: impl AsyncWrite + Unpin) {
    while let Ok(Some(frame)) = frames.message().await {
        if writer.write_all(&frame.data).await.is_err() {
            break;
        }
    }
    // The other end may be closed already.
    let _ = writer.shutdown().await;
}
