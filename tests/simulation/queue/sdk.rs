//! A client of SQS and SNS that sends what the AWS SDKs send, and retries as their mode "standard"
//! does.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::{Request, Response, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tercet_client::Credentials;
use tokio::time::{sleep, timeout};

use super::balancer::Balancer;
use super::history::{Call, Outcome};
use crate::harness::http_client::{HttpClient, NoResponse};
use crate::harness::server::Server;
use crate::harness::system_calls::now;

/// The address by which clients know the cluster.
const HOST: &str = "127.0.1.1:9324";
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_BACKOFF: Duration = Duration::from_secs(20);

pub(crate) fn queue_arn(queue: &str) -> String {
    format!("arn:aws:sqs:us-east-1:000000000000:{queue}")
}

pub(crate) fn topic_arn(topic: &str) -> String {
    format!("arn:aws:sns:us-east-1:000000000000:{topic}")
}

/// A call with all its attempts.
pub(crate) struct Reply {
    pub(crate) call: Call,
    /// The body of the response, or what is known about the last failure.
    pub(crate) result: Result<String, String>,
}

impl Reply {
    /// The result of a call of SQS. It is `null` after a failure.
    pub(crate) fn json(&self) -> Value {
        self.result.as_deref().ok().and_then(|text| text.parse().ok()).unwrap_or_default()
    }
}

enum Endpoint<'a> {
    Balancer(&'a Balancer),
    Node(HttpClient),
}

pub(crate) struct Sdk<'a> {
    endpoint: Endpoint<'a>,
    key: Credentials,
    max_attempts: u32,
}

/// A call before it is signed.
struct Operation {
    service: &'static str,
    /// A signed header that sorts after `x-amz-date`.
    target: Option<String>,
    content_type: &'static str,
    body: Bytes,
    invocation_id: u128,
}

impl<'a> Sdk<'a> {
    pub(crate) fn new(balancer: &'a Balancer, max_attempts: u32) -> Self {
        Self { endpoint: Endpoint::Balancer(balancer), key: local_key(), max_attempts }
    }

    /// A client that calls one node, and makes one attempt.
    pub(crate) fn of_node(node: u64) -> Self {
        let endpoint = Endpoint::Node(HttpClient::new(Server::Queue.http_address(node)));
        Self { endpoint, key: local_key(), max_attempts: 1 }
    }

    pub(crate) fn with_key(self, key: Credentials) -> Self {
        Self { key, ..self }
    }

    pub(crate) fn without_retries(self) -> Self {
        Self { max_attempts: 1, ..self }
    }

    /// Calls an action of SQS on a queue.
    pub(crate) async fn sqs(&self, action: &str, queue: &str, mut parameters: Value) -> Reply {
        if action == "CreateQueue" {
            parameters["QueueName"] = json!(queue);
        } else {
            parameters["QueueUrl"] = json!(format!("http://{HOST}/000000000000/{queue}"));
        }
        let operation = Operation {
            service: "sqs",
            target: Some(format!("AmazonSQS.{action}")),
            content_type: "application/x-amz-json-1.0",
            body: parameters.to_string().into(),
            invocation_id: rand::random(),
        };
        self.call(&operation).await
    }

    /// Calls an action of SNS.
    pub(crate) async fn sns(&self, action: &str, parameters: &[(String, String)]) -> Reply {
        let mut body = format!("Action={action}&Version=2010-03-31");
        for (name, value) in parameters {
            body.push_str(&format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
        }
        let operation = Operation {
            service: "sns",
            target: None,
            content_type: "application/x-www-form-urlencoded; charset=utf-8",
            body: body.into(),
            invocation_id: rand::random(),
        };
        self.call(&operation).await
    }

    async fn call(&self, operation: &Operation) -> Reply {
        let began = now();
        let mut outcome = Outcome::NotApplied;
        let mut attempts = 0;
        loop {
            let response = self.attempt(operation, attempts + 1).await;
            attempts += 1;
            let (status, text) = match &response {
                Ok(response) => (response.status(), String::from_utf8_lossy(response.body())),
                // HAProxy's own responses.
                Err(NoResponse::NoConnection) => {
                    (StatusCode::SERVICE_UNAVAILABLE, "no node".into())
                }
                Err(NoResponse::Broken) => (StatusCode::BAD_GATEWAY, "no response".into()),
            };
            if status == StatusCode::OK {
                let call = Call { began, ended: now(), outcome: Outcome::Applied };
                return Reply { call, result: Ok(text.into_owned()) };
            }
            if status.is_server_error() && status != StatusCode::SERVICE_UNAVAILABLE {
                outcome = Outcome::Unknown;
            }
            let is_transient = status.is_server_error() || text.contains("Throttl");
            if !is_transient || attempts == self.max_attempts {
                let call = Call { began, ended: now(), outcome };
                return Reply { call, result: Err(format!("{status}: {text}")) };
            }
            let backoff = Duration::from_millis(rand::random_range(0..1_000) << (attempts - 1));
            sleep(backoff.min(MAX_BACKOFF)).await;
        }
    }

    async fn attempt(
        &self,
        operation: &Operation,
        number: u32,
    ) -> Result<Response<Bytes>, NoResponse> {
        let mut request = sign(operation, &self.key);
        let attempt = format!("attempt={number}; max={}", self.max_attempts);
        request.headers_mut().insert("amz-sdk-request", attempt.parse().expect("it is ASCII"));
        let response = match &self.endpoint {
            Endpoint::Balancer(balancer) => timeout(READ_TIMEOUT, balancer.send(request)).await,
            Endpoint::Node(client) => timeout(READ_TIMEOUT, client.send(request)).await,
        };
        response.unwrap_or(Err(NoResponse::Broken))
    }
}

fn local_key() -> Credentials {
    Credentials::new("AKIDlocal", "local")
}

fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC accepts any key length");
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

/// Signs with AWS's signature version 4, at the client's time.
fn sign(operation: &Operation, key: &Credentials) -> Request<Bytes> {
    let Operation { service, target, content_type, body, invocation_id } = operation;
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let time = time.replace(['-', ':'], "");
    let mut headers = vec![("content-type", *content_type), ("host", HOST), ("x-amz-date", &time)];
    headers.extend(target.as_deref().map(|target| ("x-amz-target", target)));
    let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let lines: String = headers.iter().map(|(name, value)| format!("{name}:{value}\n")).collect();
    let canonical =
        format!("POST\n/\n\n{lines}\n{names}\n{}", const_hex::encode(Sha256::digest(body)));
    let scope = format!("{}/us-east-1/{service}/aws4_request", &time[..8]);
    let secret = format!("AWS4{}", key.secret()).into_bytes();
    let secret = scope.split('/').fold(secret, |secret, part| hmac(&secret, part));
    let text = format!(
        "AWS4-HMAC-SHA256\n{time}\n{scope}\n{}",
        const_hex::encode(Sha256::digest(canonical))
    );
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={names}, Signature={}",
        key.id(),
        const_hex::encode(hmac(&secret, &text))
    );
    let request = Request::post("/")
        .header("authorization", authorization)
        .header("amz-sdk-invocation-id", format!("{invocation_id:032x}"));
    let request =
        headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    request.body(body.clone()).expect("the request is valid")
}
