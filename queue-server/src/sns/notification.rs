//! The JSON notification of SNS, for a push and for a receive through SQS. A message is stored as it
//! was published, and gets this form on its way out.
//!
//! Source: "Parsing Amazon SNS message formats" and "Verifying the signatures of Amazon SNS
//! messages" in the SNS Developer Guide.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde_json::{Map, Value, json};
use tercet_proto::sqs::is_binary;
use tercet_queue_core::{MessageAttribute, SignatureVersion, SubscriptionState};
use tercet_runtime::FairPool;

use super::signer::Signer;
use crate::config::Config;

/// The header that holds the subject of a message.
pub(crate) const SUBJECT: &str = "Subject";
/// The fields that a signature covers, in their order there.
const SIGNED_FIELDS: [&str; 8] =
    ["Message", "MessageId", SUBJECT, "SubscribeURL", "Timestamp", "Token", "TopicArn", "Type"];

/// One message for one subscriber.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnsNotification {
    pub(crate) message_id: String,
    pub(crate) topic_arn: String,
    /// The name of the subscription.
    pub(crate) subscription: String,
    pub(crate) subject: Option<String>,
    pub(crate) body: Bytes,
    pub(crate) attributes: Vec<MessageAttribute>,
    pub(crate) published_ms: u64,
    /// The sequence number in a FIFO topic. Such a notification is not signed.
    pub(crate) sequence: Option<String>,
    pub(crate) signature: SignatureVersion,
    /// For a message about the subscription itself: its state, and the token that confirms it.
    pub(crate) announces: Option<(SubscriptionState, String)>,
    /// For an HTTP subscriber: the token that cancels the subscription.
    pub(crate) cancel_token: Option<String>,
    /// The URL of the server as the subscriber may know it.
    pub(crate) server_url: Option<String>,
}

impl SnsNotification {
    /// The field `Type`.
    pub(crate) const fn kind(&self) -> &'static str {
        match self.announces {
            None => "Notification",
            Some((SubscriptionState::Cancelled, _)) => "UnsubscribeConfirmation",
            Some(_) => "SubscriptionConfirmation",
        }
    }

    pub(crate) fn subscription_arn(&self) -> String {
        format!("{}:{}", self.topic_arn, self.subscription)
    }
}

/// Writes the notifications of a node.
pub(crate) struct Notifier {
    public_url: Option<String>,
    own_url: String,
    certificate_url: Option<String>,
    /// One for each cluster key.
    signers: Vec<Signer>,
    /// The position of the one that signs.
    signing: AtomicUsize,
    pool: Arc<FairPool>,
}

impl Notifier {
    pub(crate) fn new(
        config: &Config,
        seeds: impl Iterator<Item = [u8; 32]>,
        pool: Arc<FairPool>,
    ) -> Self {
        let scheme = if config.tls.is_some() && !config.plain { "https" } else { "http" };
        let member = config.members().remove(&config.node).unwrap_or_default();
        let own_url = match member.rsplit_once(':').filter(|_| config.http.ip().is_unspecified()) {
            Some((host, _)) => format!("{scheme}://{host}:{}", config.http.port()),
            None => format!("{scheme}://{}", config.http),
        };
        Self {
            // A client names the host by which it has called. Only a test server believes it.
            public_url: config
                .public_url
                .clone()
                .or_else(|| (!config.is_dev).then(|| own_url.clone())),
            own_url,
            certificate_url: config.certificate_url.clone(),
            signers: seeds.map(Signer::new).collect(),
            signing: AtomicUsize::new(0),
            pool,
        }
    }

    /// Signs with the key of the seed at this position from now on.
    pub(crate) fn sign_with(&self, position: usize) {
        self.signing.store(position, Ordering::Relaxed);
    }

    /// The certificate with this file name, in PEM.
    pub(crate) async fn certificate(self: &Arc<Self>, file: &str) -> Option<String> {
        let (notifier, index) =
            (Arc::clone(self), self.signers.iter().position(|signer| signer.file == file)?);
        // Anybody may ask for it, so no team pays.
        self.pool.run("", move || notifier.signers[index].certificate().to_owned()).await
    }

    /// The JSON of a notification. `party` pays for the time of its signature. Returns `None` if signing
    /// panics.
    pub(crate) async fn write(
        self: &Arc<Self>,
        party: &str,
        notification: SnsNotification,
    ) -> Option<String> {
        if self.signer_of(&notification).is_none() {
            return Some(self.to_json(&notification));
        }
        let notifier = Arc::clone(self);
        self.pool.run(party, move || notifier.to_json(&notification)).await
    }

    fn signer_of(&self, notification: &SnsNotification) -> Option<&Signer> {
        let is_signed =
            notification.sequence.is_none() && notification.signature != SignatureVersion::Unsigned;
        self.signers.get(self.signing.load(Ordering::Relaxed)).filter(|_| is_signed)
    }

    fn to_json(&self, notification: &SnsNotification) -> String {
        let SnsNotification { topic_arn, attributes, .. } = notification;
        let url =
            self.public_url.as_ref().or(notification.server_url.as_ref()).unwrap_or(&self.own_url);
        let time = UNIX_EPOCH + Duration::from_millis(notification.published_ms);
        let token = notification.announces.as_ref().map(|(_, token)| token.clone());
        let subscribe_url = token.as_ref().map(|token| {
            format!("{url}/?Action=ConfirmSubscription&TopicArn={topic_arn}&Token={token}")
        });
        let unsubscribe_url = token.is_none().then(|| {
            let token = notification.cancel_token.as_ref().map(|token| format!("&Token={token}"));
            let (arn, token) = (notification.subscription_arn(), token.unwrap_or_default());
            format!("{url}/?Action=Unsubscribe&SubscriptionArn={arn}{token}")
        });
        let fields = [
            ("Type", Some(notification.kind().to_owned())),
            ("MessageId", Some(notification.message_id.clone())),
            ("SequenceNumber", notification.sequence.clone()),
            ("Token", token),
            ("TopicArn", Some(topic_arn.clone())),
            (SUBJECT, notification.subject.clone()),
            ("Message", Some(String::from_utf8_lossy(&notification.body).into_owned())),
            ("SubscribeURL", subscribe_url),
            ("Timestamp", Some(humantime::format_rfc3339_millis(time).to_string())),
        ];
        let mut fields: Vec<_> =
            fields.into_iter().filter_map(|(name, text)| Some((name, text?))).collect();
        if let Some(signer) = self.signer_of(notification) {
            let signed = SIGNED_FIELDS
                .iter()
                .filter_map(|signed| fields.iter().find(|(name, _)| name == signed));
            let text: String =
                signed.flat_map(|(name, value)| [name, "\n", value.as_str(), "\n"]).collect();
            let is_sha256 = notification.signature == SignatureVersion::Sha256;
            let folder = self.certificate_url.clone().unwrap_or_else(|| format!("{url}/sns"));
            fields.extend([
                ("SignatureVersion", (if is_sha256 { "2" } else { "1" }).to_owned()),
                ("Signature", signer.sign(&text, is_sha256)),
                ("SigningCertURL", format!("{folder}/{}", signer.file)),
            ]);
        }
        fields.extend(unsubscribe_url.map(|url| ("UnsubscribeURL", url)));
        let attributes =
            (!attributes.is_empty()).then(|| ("MessageAttributes", attributes_json(attributes)));
        // A map would sort the fields. Readers expect `Type` first.
        let members =
            fields.into_iter().map(|(name, text)| (name, Value::String(text))).chain(attributes);
        let members: Vec<String> =
            members.map(|(name, value)| format!("\"{name}\":{value}")).collect();
        // JSON escapes all other characters that XML forbids.
        format!("{{{}}}", members.join(","))
            .replace('\u{fffe}', "\\ufffe")
            .replace('\u{ffff}', "\\uffff")
    }
}

fn attributes_json(attributes: &[MessageAttribute]) -> Value {
    let member = |MessageAttribute { name, data_type, value }: &MessageAttribute| {
        let text = if is_binary(data_type) {
            BASE64_STANDARD.encode(value).into()
        } else {
            String::from_utf8_lossy(value)
        };
        (name.clone(), json!({"Type": data_type, "Value": text}))
    };
    attributes.iter().map(member).collect::<Map<_, _>>().into()
}
