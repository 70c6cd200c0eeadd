//! Small clients for a long poll in each protocol. They never retry, so a test sees each failure.

use tercet_client::Credentials;
use tercet_proto::queue::v1::ReceiveRequest;
use tercet_proto::queue::v1::queue_client::QueueClient;
use tercet_tests::single_node::SingleNode;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tonic::transport::Endpoint;

use crate::signed_calls::{TcpClient, TcpCommand, bytes_field, cmq, local_key, number_field, sqs};

const WAIT_S: u8 = 20;

/// A process of a local cluster. A node of the app has an empty `tcp`.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) pid: u32,
    pub(crate) grpc: String,
    pub(crate) http: String,
    pub(crate) tcp: String,
}

impl Node {
    pub(crate) fn of(node: &SingleNode) -> Self {
        let (grpc, http, tcp) = (node.grpc.clone(), node.http.clone(), node.tcp.clone());
        Self { pid: node.pid(), grpc, http, tcp }
    }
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

/// A signed SQS request with a new invocation id. `fields` are JSON, without braces.
pub(crate) fn sqs_request(node: &Node, action: &str, queue: &str, fields: &str) -> String {
    sqs(&local_key(), &node.http, action, &format!(r#"{{"QueueUrl":"{queue}",{fields}}}"#))
}

/// Polls for one message on a new connection, with the key pair of local clusters.
pub(crate) async fn poll(protocol: Protocol, node: Node, queue: &'static str) -> Answer {
    poll_as(local_key(), protocol, node, queue).await
}

/// As [`poll`], with any key pair.
pub(crate) async fn poll_as(
    key: Credentials,
    protocol: Protocol,
    node: Node,
    queue: &'static str,
) -> Answer {
    match protocol {
        Protocol::Sqs => {
            let body = format!(r#"{{"QueueUrl":"{queue}","WaitTimeSeconds":{WAIT_S}}}"#);
            let request = sqs(&key, &node.http, "ReceiveMessage", &body);
            HttpClient::connect(&node.http).await.call(&request).await
        }
        Protocol::CmqHttp => {
            let pairs =
                format!("Action=ReceiveMessage&queueName={queue}&pollingWaitSeconds={WAIT_S}");
            let request = cmq(&key, &node.http, &pairs);
            let answer = HttpClient::connect(&node.http).await.call(&request).await;
            let has_succeeded = answer.is_empty || answer.body.contains(r#""code":0"#);
            Answer { status: if has_succeeded { 200 } else { 500 }, ..answer }
        }
        Protocol::CmqTcp => match poll_over_tcp(&key, &node.tcp, queue).await {
            Ok(result @ (0 | 10_200)) => succeeded(result != 0),
            other => Answer { body: format!("{other:?}"), ..Answer::default() },
        },
        Protocol::Grpc => {
            let endpoint = Endpoint::from_shared(format!("http://{}", node.grpc)).expect("address");
            let mut client = QueueClient::new(endpoint.connect().await.expect("connect"));
            let (queue, wait_ms) = (queue.to_owned(), Some(u32::from(WAIT_S) * 1_000));
            let call = ReceiveRequest { queue, max_messages: 1, wait_ms, ..Default::default() };
            let mut call = tonic::Request::new(call);
            call.metadata_mut().insert("authorization", key.header().parse().expect("a header"));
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

/// Logs in and polls. Returns the result code of the poll.
async fn poll_over_tcp(key: &Credentials, address: &str, queue: &str) -> std::io::Result<i32> {
    let pull = [bytes_field(1, queue), number_field(2, WAIT_S.into())];
    Ok(TcpClient::log_in(key, address).await?.call(TcpCommand::PULL, &pull).await?.result)
}
