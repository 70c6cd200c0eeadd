//! Requests of SQS, SNS and CMQ as bytes, signed with any key pair. They may be invalid in any way.

use std::process::Command;
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit as _, Mac as _};
use prost::Message as _;
use prost::encoding::{WireType, encode_key, encode_varint};
use sha2::{Digest as _, Sha256};
use tercet_client::Credentials;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const FRAME_HEAD_BYTES: usize = 6;

/// The key pair of local clusters.
pub(crate) fn local_key() -> Credentials {
    Credentials::new("AKIDlocal", "local")
}

fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts any key length");
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

/// An SQS request with a body of JSON.
pub(crate) fn sqs(key: &Credentials, host: &str, action: &str, body: &str) -> String {
    aws_request(key, host, "sqs", &format!("x-amz-target:AmazonSQS.{action}"), body)
}

/// An SNS request. `pairs` has the form `a=1&b=2`.
pub(crate) fn sns(key: &Credentials, host: &str, pairs: &str) -> String {
    aws_request(key, host, "sns", "x-amz-user-agent:test", pairs)
}

/// `header` is signed as the last one. Each request has a new invocation id.
fn aws_request(key: &Credentials, host: &str, service: &str, header: &str, body: &str) -> String {
    thread_local! {
        /// Each test has its own. A signature expires before a run of all tests in one process
        /// ends.
        static SIGNED_AT: String = {
            let date = Command::new("date").args(["-u", "+%Y%m%dT%H%M%SZ"]).output();
            String::from_utf8_lossy(&date.expect("run date").stdout).trim().to_owned()
        };
    }
    let time = SIGNED_AT.with(String::clone);
    let headers = format!("host:{host}\nx-amz-date:{time}\n{header}\n");
    let names = format!("host;x-amz-date;{}", header.split(':').next().unwrap_or_default());
    let canonical =
        format!("POST\n/\n\n{headers}\n{names}\n{}", const_hex::encode(Sha256::digest(body)));
    let scope = format!("{}/us-east-1/{service}/aws4_request", &time[..8]);
    let secret = format!("AWS4{}", key.secret()).into_bytes();
    let secret = scope.split('/').fold(secret, |secret, part| hmac(&secret, part));
    let text = format!(
        "AWS4-HMAC-SHA256\n{time}\n{scope}\n{}",
        const_hex::encode(Sha256::digest(canonical))
    );
    let signature: String = hmac(&secret, &text).iter().map(|byte| format!("{byte:02x}")).collect();
    format!(
        "POST / HTTP/1.1\r\n{}authorization: AWS4-HMAC-SHA256 Credential={}/{scope}, \
         SignedHeaders={names}, Signature={signature}\r\namz-sdk-invocation-id: {}\r\n\
         content-length: {}\r\n\r\n{body}",
        headers.replace('\n', "\r\n"),
        key.id(),
        rand::random::<u64>(),
        body.len()
    )
}

/// Appends a signature to the parameters of a CMQ request. `pairs` has the form `a=1&b=2`, and its
/// values must not need percent-encoding.
pub(crate) fn sign_cmq(key: &Credentials, host: &str, pairs: &str) -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("clock after 1970").as_secs();
    let (id, nonce) = (key.id(), rand::random::<u64>());
    let pairs =
        format!("{pairs}&SecretId={id}&SignatureMethod=HmacSHA256&Timestamp={now}&Nonce={nonce}");
    let mut sorted: Vec<&str> = pairs.split('&').collect();
    sorted.sort_by_key(|pair| pair.split('=').next());
    let text = format!("POST{host}/?{}", sorted.join("&"));
    let signature = STANDARD.encode(hmac(key.secret().as_bytes(), &text));
    let signature = signature.replace('+', "%2B").replace('/', "%2F").replace('=', "%3D");
    format!("{pairs}&Signature={signature}")
}

/// A request of CMQ over HTTP.
pub(crate) fn cmq(key: &Credentials, host: &str, pairs: &str) -> String {
    let body = sign_cmq(key, host, pairs);
    format!("POST / HTTP/1.1\r\nhost: {host}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// A field of protobuf with a text, bytes or a message.
pub(crate) fn bytes_field(tag: u32, value: impl AsRef<[u8]>) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(tag, WireType::LengthDelimited, &mut field);
    encode_varint(value.as_ref().len() as u64, &mut field);
    field.extend_from_slice(value.as_ref());
    field
}

/// A field of protobuf with a number.
pub(crate) fn number_field(tag: u32, value: u64) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(tag, WireType::Varint, &mut field);
    encode_varint(value, &mut field);
    field
}

/// A command of CMQ's TCP protocol: its number, and the tag of its payload in the envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TcpCommand {
    pub(crate) number: u64,
    tag: u32,
}

impl TcpCommand {
    pub(crate) const AUTH: Self = Self { number: 1020, tag: 199 };
    pub(crate) const SEND: Self = Self { number: 1021, tag: 200 };
    pub(crate) const BATCH_SEND: Self = Self { number: 1022, tag: 201 };
    pub(crate) const PULL: Self = Self { number: 1023, tag: 202 };
    pub(crate) const BATCH_PULL: Self = Self { number: 1024, tag: 204 };
    pub(crate) const DELETE: Self = Self { number: 1025, tag: 206 };
    pub(crate) const BATCH_DELETE: Self = Self { number: 1026, tag: 207 };
    pub(crate) const PUBLISH: Self = Self { number: 1027, tag: 208 };
    pub(crate) const BATCH_PUBLISH: Self = Self { number: 1028, tag: 209 };
    /// It has no payload, so the server skips the field.
    pub(crate) const HEARTBEAT: Self = Self { number: 1040, tag: 999 };
    pub(crate) const CONFIRM: Self = Self { number: 1041, tag: 221 };
    pub(crate) const QUERY: Self = Self { number: 1042, tag: 223 };

    /// The frame of a request with a payload of these fields.
    pub(crate) fn frame(self, fields: &[Vec<u8>]) -> Vec<u8> {
        let payload = bytes_field(self.tag, fields.concat());
        let envelope = [number_field(1, 1), number_field(2, self.number), payload].concat();
        let length = u32::try_from(FRAME_HEAD_BYTES + envelope.len()).expect("a small frame");
        [&[0, 0][..], &length.to_le_bytes(), &envelope].concat()
    }
}

/// The fields of a response that the tests read.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TcpResponse {
    #[prost(int32, tag = "3")]
    pub(crate) result: i32,
    #[prost(string, tag = "4")]
    pub(crate) error: String,
    #[prost(message, optional, tag = "26")]
    pub(crate) message: Option<TcpMessage>,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TcpMessage {
    #[prost(uint64, tag = "3")]
    pub(crate) receipt_handle: u64,
}

/// A connection of CMQ's TCP protocol that has logged in.
pub(crate) struct TcpClient {
    pub(crate) stream: TcpStream,
}

impl TcpClient {
    pub(crate) async fn log_in(key: &Credentials, address: &str) -> std::io::Result<Self> {
        let mut client = Self { stream: TcpStream::connect(address).await? };
        let signature = STANDARD.encode(hmac(key.secret().as_bytes(), key.id()));
        let auth =
            [bytes_field(1, key.id()), bytes_field(2, signature), bytes_field(4, "HmacSHA256")];
        match client.call(TcpCommand::AUTH, &auth).await? {
            TcpResponse { result: 0, .. } => Ok(client),
            refused => Err(std::io::Error::other(refused.error)),
        }
    }

    pub(crate) async fn call(
        &mut self,
        command: TcpCommand,
        fields: &[Vec<u8>],
    ) -> std::io::Result<TcpResponse> {
        self.stream.write_all(&command.frame(fields)).await?;
        self.read().await
    }

    pub(crate) async fn read(&mut self) -> std::io::Result<TcpResponse> {
        self.stream.read_u16().await?;
        let mut body = vec![0; self.stream.read_u32_le().await? as usize - FRAME_HEAD_BYTES];
        self.stream.read_exact(&mut body).await?;
        Ok(TcpResponse::decode(&body[..])?)
    }
}
