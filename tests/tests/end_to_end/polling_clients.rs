//! Small clients for a long poll in each protocol, with the key pair of local clusters. They never
//! retry, so a test sees each failure.

use std::process::Command;
use std::sync::LazyLock;

use base64::Engine as _;
use hmac::{Hmac, Mac as _};
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use tercet_proto::queue::v1::ReceiveRequest;
use tercet_proto::queue::v1::queue_client::QueueClient;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tonic::transport::Endpoint;

use crate::hostile::sign_cmq;

const WAIT_S: u8 = 20;

/// A process of a local cluster. A node of the app has an empty `tcp`.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) pid: u32,
    pub(crate) grpc: String,
    pub(crate) http: String,
    pub(crate) tcp: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Sqs,
    CmqHttp,
    CmqTcp,
    Grpc,
}

impl Protocol {
    pub(crate) const ALL: [Self; 4] = [Self::Sqs, Self::CmqHttp, Self::CmqTcp, Self::Grpc];
}

/// The answer to a call. The default value stands for a broken connection.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Answer {
    /// The HTTP status. For a poll in any protocol it is 200 unless the poll has failed.
    pub(crate) status: u16,
    pub(crate) body: String,
    /// A poll has succeeded without a message.
    pub(crate) is_empty: bool,
    /// The response has `Connection: close`.
    pub(crate) closes: bool,
}

/// One HTTP connection.
pub(crate) struct HttpClient(BufReader<TcpStream>);

impl HttpClient {
    pub(crate) async fn connect(address: &str) -> Self {
        Self(BufReader::with_capacity(512, TcpStream::connect(address).await.expect("connect")))
    }

    pub(crate) async fn call(&mut self, request: &str) -> Answer {
        self.write(request).await;
        self.read().await
    }

    pub(crate) async fn write(&mut self, request: &str) {
        // The next read reports a broken connection.
        let _ = self.0.write_all(request.as_bytes()).await;
    }

    pub(crate) async fn read(&mut self) -> Answer {
        self.try_read().await.unwrap_or_default()
    }

    async fn try_read(&mut self) -> Option<Answer> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            self.0.read_line(&mut head).await.ok().filter(|bytes| *bytes > 0)?;
        }
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "))?;
        let mut body = vec![0; length.parse().ok()?];
        self.0.read_exact(&mut body).await.ok()?;
        let (status, body) = (head.split(' ').nth(1)?.parse().ok()?, String::from_utf8(body).ok()?);
        let is_empty = status == 200 && (body == "{}" || body.contains("(10200)"));
        Some(Answer { status, body, is_empty, closes: head.contains("connection: close") })
    }
}

fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts any key length");
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

/// A signed SQS request with a new invocation id. `fields` are JSON, without braces.
pub(crate) fn sqs_request(node: &Node, action: &str, queue: &str, fields: &str) -> String {
    static SIGNED_AT: LazyLock<String> = LazyLock::new(|| {
        let date = Command::new("date").args(["-u", "+%Y%m%dT%H%M%SZ"]).output().expect("run date");
        String::from_utf8_lossy(&date.stdout).trim().to_owned()
    });
    let (host, time) = (&node.http, &*SIGNED_AT);
    let body = format!(r#"{{"QueueUrl":"{queue}",{fields}}}"#);
    let headers = format!("host:{host}\nx-amz-date:{time}\nx-amz-target:AmazonSQS.{action}\n");
    let names = "host;x-amz-date;x-amz-target";
    let canonical = format!("POST\n/\n\n{headers}\n{names}\n{:x}", Sha256::digest(&body));
    let scope = format!("{}/us-east-1/sqs/aws4_request", &time[..8]);
    let key = scope.split('/').fold(b"AWS4local".to_vec(), |key, part| hmac(&key, part));
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{:x}", Sha256::digest(canonical));
    let signature: String = hmac(&key, &text).iter().map(|byte| format!("{byte:02x}")).collect();
    format!(
        "POST / HTTP/1.1\r\n{}authorization: AWS4-HMAC-SHA256 Credential=AKIDlocal/{scope}, \
         SignedHeaders={names}, Signature={signature}\r\namz-sdk-invocation-id: {}\r\n\
         content-length: {}\r\n\r\n{body}",
        headers.replace('\n', "\r\n"),
        rand::random::<u64>(),
        body.len()
    )
}

/// Polls for one message on a new connection.
pub(crate) async fn poll(protocol: Protocol, node: Node, queue: &'static str) -> Answer {
    match protocol {
        Protocol::Sqs => {
            let wait = format!(r#""WaitTimeSeconds":{WAIT_S}"#);
            let request = sqs_request(&node, "ReceiveMessage", queue, &wait);
            HttpClient::connect(&node.http).await.call(&request).await
        }
        Protocol::CmqHttp => {
            let pairs =
                format!("Action=ReceiveMessage&queueName={queue}&pollingWaitSeconds={WAIT_S}");
            let (host, body) = (&node.http, sign_cmq(&node.http, &pairs));
            let length = body.len();
            let request = format!(
                "POST / HTTP/1.1\r\nhost: {host}\r\ncontent-length: {length}\r\n\r\n{body}"
            );
            let answer = HttpClient::connect(host).await.call(&request).await;
            let has_succeeded = answer.is_empty || answer.body.contains(r#""code":0"#);
            Answer { status: if has_succeeded { 200 } else { 500 }, ..answer }
        }
        Protocol::CmqTcp => match poll_over_tcp(&node.tcp, queue).await {
            Ok(result @ (0 | 10_200)) => succeeded(result != 0),
            other => Answer { body: format!("{other:?}"), ..Answer::default() },
        },
        Protocol::Grpc => {
            let endpoint = Endpoint::from_shared(format!("http://{}", node.grpc)).expect("address");
            let mut client = QueueClient::new(endpoint.connect().await.expect("connect"));
            let (queue, wait_ms) = (queue.to_owned(), Some(u32::from(WAIT_S) * 1_000));
            let call = ReceiveRequest { queue, max_messages: 1, wait_ms, ..Default::default() };
            match client.receive(call).await {
                Ok(reply) => succeeded(reply.into_inner().messages.is_empty()),
                Err(status) => Answer { body: status.to_string(), ..Answer::default() },
            }
        }
    }
}

fn succeeded(is_empty: bool) -> Answer {
    Answer { status: 200, is_empty, ..Answer::default() }
}

/// The fields of CMQ's envelope that a login and a poll need.
#[derive(Clone, PartialEq, prost::Message)]
struct Envelope {
    #[prost(int64, required, tag = "1")]
    seqno: i64,
    #[prost(int32, required, tag = "2")]
    cmd: i32,
    #[prost(int32, tag = "3")]
    result: i32,
    #[prost(message, optional, tag = "199")]
    auth: Option<Auth>,
    #[prost(message, optional, tag = "202")]
    pull: Option<Pull>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Auth {
    #[prost(string, tag = "1")]
    secret_id: String,
    #[prost(string, tag = "2")]
    signature: String,
    #[prost(string, tag = "4")]
    signature_method: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Pull {
    #[prost(string, tag = "1")]
    queue_name: String,
    #[prost(int32, tag = "2")]
    poll_wait_seconds: i32,
}

/// Logs in and polls. Returns the result code of the poll.
async fn poll_over_tcp(address: &str, queue: &str) -> std::io::Result<i32> {
    const HEAD_BYTES: usize = 6;
    let auth = Auth {
        secret_id: "AKIDlocal".to_owned(),
        signature: base64::engine::general_purpose::STANDARD.encode(hmac(b"local", "AKIDlocal")),
        signature_method: "HmacSHA256".to_owned(),
    };
    let pull = Pull { queue_name: queue.to_owned(), poll_wait_seconds: WAIT_S.into() };
    let (mut stream, mut result) = (TcpStream::connect(address).await?, 0);
    for envelope in [
        Envelope { seqno: 1, cmd: 1020, auth: Some(auth), ..Envelope::default() },
        Envelope { seqno: 2, cmd: 1023, pull: Some(pull), ..Envelope::default() },
    ] {
        let length = u32::try_from(HEAD_BYTES + envelope.encoded_len()).expect("a small frame");
        let frame = [&[0, 0][..], &length.to_le_bytes(), &envelope.encode_to_vec()].concat();
        stream.write_all(&frame).await?;
        stream.read_u16().await?;
        let mut body = vec![0; stream.read_u32_le().await? as usize - HEAD_BYTES];
        stream.read_exact(&mut body).await?;
        result = Envelope::decode(&body[..])?.result;
    }
    Ok(result)
}
