//! Each notification of SNS has a valid signature, whichever node has made it.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::header::HOST;
use http::{Request, StatusCode};
use ring::signature::{RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, UnparsedPublicKey};
use serde_json::Value;

use super::plan::Feature;
use super::run::Run;
use crate::harness::http_client::HttpClient;
use crate::harness::server::Server;

/// Source: "Verifying the signatures of Amazon SNS messages" in the SNS Developer Guide.
const SIGNED_FIELDS: [&str; 6] =
    ["Message", "MessageId", "Subject", "Timestamp", "TopicArn", "Type"];
/// How a public key of 2,048 bits begins in DER, and its length.
const KEY_PREFIX: [u8; 9] = [0x30, 0x82, 0x01, 0x0a, 0x02, 0x82, 0x01, 0x01, 0x00];
const KEY_BYTES: usize = 270;

/// The notifications that consumers have received, by the file name of their certificate.
#[derive(Default)]
pub(crate) struct Notifications(RefCell<BTreeMap<String, BTreeSet<SignedText>>>);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SignedText {
    text: String,
    signature: Vec<u8>,
}

impl Notifications {
    /// Keeps a notification for the check, and returns its message.
    pub(crate) fn unwrap(&self, body: String) -> String {
        let Ok(notification) = body.parse::<Value>() else { return body };
        let field = |name: &str| notification[name].as_str();
        let fields = SIGNED_FIELDS.iter().filter_map(|name| Some([name, "\n", field(name)?, "\n"]));
        let signature = BASE64_STANDARD.decode(field("Signature").unwrap_or_default());
        let signed = SignedText {
            text: fields.flatten().collect(),
            signature: signature.unwrap_or_default(),
        };
        let file = field("SigningCertURL").and_then(|url| url.rsplit('/').next());
        self.0.borrow_mut().entry(file.unwrap_or_default().to_owned()).or_default().insert(signed);
        field("Message").unwrap_or_default().to_owned()
    }

    /// Call this when the nodes serve.
    pub(crate) async fn check_signatures(&self, run: &Run) {
        for (file, texts) in self.0.take() {
            let key = match run.world.wait_for(async || fetch_certificate(run, &file).await).await {
                Some(Certificate::Found(pem)) => public_key(&pem),
                // The old cluster key was thrown away.
                Some(Certificate::Unknown)
                    if run.plan.has(Feature::KeyRotations) && !file.is_empty() =>
                {
                    continue;
                }
                Some(Certificate::Unknown) | None => None,
            };
            let Some(key) = key else {
                run.world.report(format!("signature: no node serves the certificate \"{file}\""));
                continue;
            };
            let key = UnparsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA1_FOR_LEGACY_USE_ONLY, key);
            let is_wrong =
                |it: &&SignedText| key.verify(it.text.as_bytes(), &it.signature).is_err();
            if let Some(wrong) = texts.iter().find(is_wrong) {
                run.world.report(format!("signature: wrong for {:.60?}", wrong.text));
            }
        }
    }
}

enum Certificate {
    Found(String),
    Unknown,
}

/// Returns `None` if the chosen node does not answer.
async fn fetch_certificate(run: &Run, file: &str) -> Option<Certificate> {
    let address = Server::Queue.http_address(run.cluster.random_member());
    let request = Request::get(format!("/sns/{file}")).header(HOST, address.to_string());
    let response = HttpClient::new(address).send(request.body(Bytes::new()).ok()?).await.ok()?;
    match response.status() {
        StatusCode::OK => {
            Some(Certificate::Found(String::from_utf8_lossy(response.body()).into_owned()))
        }
        StatusCode::NOT_FOUND => Some(Certificate::Unknown),
        _ => None,
    }
}

fn public_key(pem: &str) -> Option<Vec<u8>> {
    let base64: String = pem.lines().filter(|line| !line.starts_with("-----")).collect();
    let certificate = BASE64_STANDARD.decode(base64).ok()?;
    certificate.windows(KEY_BYTES).find(|key| key.starts_with(&KEY_PREFIX)).map(<[u8]>::to_vec)
}
