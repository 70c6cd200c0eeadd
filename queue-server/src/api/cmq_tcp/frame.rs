//! The framing of the TCP protocol.
//!
//! ```text
//!  00 00 | length of the frame with these six bytes: u32, little-endian | Envelope (protobuf)
//! ```

use std::io::{Error, ErrorKind};
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::timeout;

use super::wire::Envelope;
use crate::api::cmq::MAX_REQUEST_BYTES;

/// Bytes of a frame's header, which precedes the envelope.
pub(super) const HEAD_BYTES: usize = 6;
/// Bytes of an envelope from a client that has logged in.
pub(super) const MAX_ENVELOPE_BYTES: usize = MAX_REQUEST_BYTES;
/// Bytes of an envelope before the login.
pub(super) const MAX_LOGIN_BYTES: usize = 4_096;
/// Timeout for reading a frame, counted from its first byte.
const FRAME_TIMEOUT: Duration = Duration::from_secs(10);

fn invalid_data(what: &'static str) -> Error {
    Error::new(ErrorKind::InvalidData, what)
}

/// Reads the next frame, and waits up to `idle` for its first byte. `admit` gets the head, and
/// returns the size of the envelope and a permit for it. Without a permit, all but the first
/// [`MAX_LOGIN_BYTES`] are discarded. Returns `None` if the client has closed the connection. Fails
/// if the frame is not admitted or too slow; the connection cannot be used after that.
pub(super) async fn read<P>(
    stream: &mut (impl AsyncRead + Unpin),
    idle: Duration,
    admit: impl FnOnce([u8; HEAD_BYTES]) -> Result<(usize, Option<P>), Error>,
) -> Result<Option<(Bytes, Option<P>)>, Error> {
    let mut head = [0; HEAD_BYTES];
    let bytes_read = timeout(idle, stream.read(&mut head))
        .await
        .unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))?;
    if bytes_read == 0 {
        return Ok(None);
    }

    let rest = async {
        let (_, missing) = head.split_at_mut(bytes_read);
        stream.read_exact(missing).await?;
        let (length, permit) = admit(head)?;

        let kept_bytes = if permit.is_some() { length } else { length.min(MAX_LOGIN_BYTES) };
        let mut body = BytesMut::zeroed(kept_bytes);
        stream.read_exact(&mut body).await?;

        if body.len() < length {
            let mut rest = (&mut *stream).take((length - body.len()) as u64);
            tokio::io::copy(&mut rest, &mut tokio::io::sink()).await?;
        }
        Ok((body.freeze(), permit))
    };
    timeout(FRAME_TIMEOUT, rest).await.map_err(|_| Error::from(ErrorKind::TimedOut))?.map(Some)
}

/// The size of the envelope that follows `head`. Fails if `head` is invalid or the size exceeds
/// `limit`.
pub(super) fn body_bytes(head: [u8; HEAD_BYTES], limit: usize) -> Result<usize, Error> {
    let [magic_0, magic_1, length @ ..] = head;
    let length = u32::from_le_bytes(length) as usize;
    if [magic_0, magic_1] != [0, 0] || length < HEAD_BYTES {
        return Err(invalid_data("not a frame"));
    }

    let body_bytes = length - HEAD_BYTES;
    if body_bytes > limit {
        return Err(invalid_data("the frame is too large"));
    }
    Ok(body_bytes)
}

/// Decodes the envelope of a frame.
pub(super) fn envelope(body: Bytes) -> Result<Envelope, Error> {
    Envelope::decode(body)
        .map_err(|error| Error::new(ErrorKind::InvalidData, format!("not an envelope: {error}")))
}

/// Encodes an envelope as a frame. Returns `None` if it is too large.
pub(super) fn write(envelope: &Envelope) -> Option<Bytes> {
    let length = HEAD_BYTES + envelope.encoded_len();
    let mut frame = BytesMut::with_capacity(length);
    frame.put_u16(0);
    frame.put_u32_le(u32::try_from(length).ok()?);
    // The buffer grows as needed: encoding into it cannot fail.
    envelope.encode(&mut frame).ok()?;
    Some(frame.freeze())
}
