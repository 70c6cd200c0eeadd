//! The JSON notification of SNS, for a push and for a receive through SQS. A message is stored as
//! it was published, and is converted to this form when it is delivered.
//!
//! Source: "Parsing Amazon SNS message formats" and "Verifying the signatures of Amazon SNS
//! messages" in the SNS Developer Guide.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::{Map, Value, json};
use sha1::Sha1;
use sha2::{Digest, Sha256};
use tercet_proto::sqs::is_binary;
use tercet_queue_core::{MessageAttribute, SignatureVersion, SubscriptionState};
use tercet_runtime::FairPool;

use super::signature_cache::{SignatureCache, SignatureInput};
use super::signing_keys::SigningKeys;
use super::unsigned_queues::UnsignedQueues;
use crate::config::Config;

/// The header that stores the subject of a message.
pub(crate) const SUBJECT: &str = "Subject";
/// The sizes of the caches for the signatures that a node has made, and for those that it has
/// fetched.
const OWN_SIGNATURES: NonZeroUsize = NonZeroUsize::new(32_768).expect("it is not 0");
const FETCHED_SIGNATURES: NonZeroUsize = NonZeroUsize::new(4_096).expect("it is not 0");
/// A party is busy when this many of its jobs wait for the pool. That is about one second of work
/// for a thread.
const MAX_WAITING_JOBS: usize = 512;
/// Large enough for the fields of a notification besides its message.
const TYPICAL_FIELDS_BYTES: usize = 1_024;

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

    fn token(&self) -> Option<&str> {
        self.announces.as_ref().map(|(_, token)| token.as_str())
    }

    fn subscribe_url(&self, server_url: &str) -> Option<String> {
        let token = self.token()?;
        let topic_arn = &self.topic_arn;
        Some(format!("{server_url}/?Action=ConfirmSubscription&TopicArn={topic_arn}&Token={token}"))
    }

    fn unsubscribe_url(&self, server_url: &str) -> Option<String> {
        if self.announces.is_some() {
            return None;
        }

        let arn = self.subscription_arn();
        let token = match &self.cancel_token {
            Some(token) => format!("&Token={token}"),
            None => String::new(),
        };
        Some(format!("{server_url}/?Action=Unsubscribe&SubscriptionArn={arn}{token}"))
    }

    fn timestamp(&self) -> String {
        let time = UNIX_EPOCH + Duration::from_millis(self.published_ms);
        humantime::format_rfc3339_millis(time).to_string()
    }

    /// The hash of the fields that a signature covers.
    fn hash<D: Digest>(&self, server_url: &str) -> Bytes {
        let message = String::from_utf8_lossy(&self.body);
        let subscribe_url = self.subscribe_url(server_url);
        let timestamp = self.timestamp();

        let mut digest = D::new();
        for (name, value) in [
            ("Message", Some(&*message)),
            ("MessageId", Some(&self.message_id)),
            (SUBJECT, self.subject.as_deref()),
            ("SubscribeURL", subscribe_url.as_deref()),
            ("Timestamp", Some(&timestamp)),
            ("Token", self.token()),
            ("TopicArn", Some(&self.topic_arn)),
            ("Type", Some(self.kind())),
        ] {
            let Some(value) = value else { continue };
            for part in [name, "\n", value, "\n"] {
                digest.update(part);
            }
        }
        Bytes::copy_from_slice(&digest.finalize())
    }
}

/// Writes the notifications of a node.
pub(crate) struct Notifier {
    public_url: Option<String>,
    own_url: String,
    certificate_url: Option<String>,
    pub(crate) keys: SigningKeys,
    pool: Arc<FairPool>,
    own_signatures: SignatureCache,
    /// The signatures that other nodes have made.
    pub(crate) fetched_signatures: SignatureCache,
    unsigned: Mutex<UnsignedQueues>,
    signature_count: AtomicU64,
}

impl Notifier {
    pub(crate) fn new(config: &Config, pool: Arc<FairPool>) -> Self {
        let scheme = if config.tls.is_some() && !config.plain { "https" } else { "http" };
        let member = config.members().remove(&config.node).unwrap_or_default();
        let own_url = match member.rsplit_once(':') {
            Some((host, _)) if config.http.ip().is_unspecified() => {
                format!("{scheme}://{host}:{}", config.http.port())
            }
            _ => format!("{scheme}://{}", config.http),
        };

        // Without a public URL, links use the host name by which the client has called. Only a test
        // server trusts that name.
        let public_url = match &config.public_url {
            Some(url) => Some(url.clone()),
            None if config.is_dev => None,
            None => Some(own_url.clone()),
        };

        Self {
            public_url,
            own_url,
            certificate_url: config.certificate_url.clone(),
            keys: SigningKeys::default(),
            pool,
            own_signatures: SignatureCache::new(OWN_SIGNATURES),
            fetched_signatures: SignatureCache::new(FETCHED_SIGNATURES),
            unsigned: Mutex::new(UnsignedQueues::new(OWN_SIGNATURES.get())),
            signature_count: AtomicU64::new(0),
        }
    }

    /// The certificate with this file name, in PEM.
    pub(crate) fn certificate(&self, file: &str) -> Option<String> {
        Some(self.keys.find(file)?.certificate.clone())
    }

    /// Whether this node has the key that a notification needs, if any. It waits for a new key.
    pub(crate) async fn can_sign(&self, notification: &SnsNotification) -> bool {
        notification.sequence.is_some()
            || notification.signature == SignatureVersion::Unsigned
            || self.keys.wait().await
    }

    /// How many signatures this node has made.
    pub(crate) fn signature_count(&self) -> u64 {
        self.signature_count.load(Ordering::Relaxed)
    }

    /// What has to be signed for a notification. Returns `None` if it has no signature, or before
    /// [`Self::can_sign`].
    pub(crate) fn signature_input(&self, notification: &SnsNotification) -> Option<SignatureInput> {
        let certificate = self.keys.current()?.file.clone();
        if notification.sequence.is_some() {
            return None;
        }

        let server_url = self.server_url(notification);
        let hash = match notification.signature {
            SignatureVersion::Unsigned => return None,
            SignatureVersion::Sha1 => notification.hash::<Sha1>(server_url),
            SignatureVersion::Sha256 => notification.hash::<Sha256>(server_url),
        };
        Some(SignatureInput { certificate, hash })
    }

    /// Signs at this node, unless the signature is cached. The work counts against the share of
    /// `party` in the pool. Returns `None` if signing fails.
    pub(crate) async fn sign(
        self: &Arc<Self>,
        party: &str,
        input: &SignatureInput,
    ) -> Option<Bytes> {
        self.own_signatures.get_or(input, self.sign_on_pool(party, input)).await
    }

    /// As [`Self::sign`], but returns `None` at once if a new signature would have to wait for
    /// long.
    pub(crate) async fn sign_unless_busy(
        self: &Arc<Self>,
        party: &str,
        input: &SignatureInput,
    ) -> Option<Bytes> {
        let sign = async {
            if self.pool.waiting(party) >= MAX_WAITING_JOBS {
                return None;
            }
            self.sign_on_pool(party, input).await
        };
        self.own_signatures.get_or(input, sign).await
    }

    async fn sign_on_pool(self: &Arc<Self>, party: &str, input: &SignatureInput) -> Option<Bytes> {
        let notifier = Arc::clone(self);
        let signer = self.keys.find(&input.certificate)?;
        let hash = input.hash.clone();

        let signed = self.pool.run(party, move || {
            notifier.signature_count.fetch_add(1, Ordering::Relaxed);
            signer.sign(&hash)
        });
        signed.await?
    }

    /// Signs a notification in the background, before anybody asks for it. A party has only one
    /// such job on the pool at a time, so the signatures that a receive waits for are not delayed
    /// by its backlog.
    pub(crate) fn sign_ahead(self: &Arc<Self>, party: String, notification: &SnsNotification) {
        let Some(input) = self.signature_input(notification) else { return };
        let needs_task = self.unsigned.lock().push(&party, input);
        if needs_task {
            tercet_runtime::spawn(Arc::clone(self).sign_queue_of(party));
        }
    }

    async fn sign_queue_of(self: Arc<Self>, party: String) {
        loop {
            let Some(input) = self.unsigned.lock().pop(&party) else { return };
            self.sign(&party, &input).await;
        }
    }

    /// The JSON of a notification that is signed at this node. Returns `None` if signing fails.
    pub(crate) async fn write(
        self: &Arc<Self>,
        party: &str,
        notification: &SnsNotification,
    ) -> Option<String> {
        if !self.can_sign(notification).await {
            return None;
        }

        let signature = match self.signature_input(notification) {
            Some(input) => Some((self.sign(party, &input).await?, input)),
            None => None,
        };
        Some(self.to_json(notification, signature))
    }

    /// The JSON of a notification, with its signature and the input for that.
    pub(crate) fn to_json(
        &self,
        notification: &SnsNotification,
        signature: Option<(Bytes, SignatureInput)>,
    ) -> String {
        let url = self.server_url(notification);

        // Readers expect `Type` first.
        let mut json = JsonObject::with_capacity(notification.body.len() + TYPICAL_FIELDS_BYTES);
        json.add("Type", notification.kind());
        json.add("MessageId", &notification.message_id);
        json.add_some("SequenceNumber", notification.sequence.as_deref());
        json.add_some("Token", notification.token());
        json.add("TopicArn", &notification.topic_arn);
        json.add_some(SUBJECT, notification.subject.as_deref());
        json.add("Message", String::from_utf8_lossy(&notification.body));
        json.add_some("SubscribeURL", notification.subscribe_url(url));
        json.add("Timestamp", notification.timestamp());

        if let Some((signature, input)) = signature {
            let is_sha256 = notification.signature == SignatureVersion::Sha256;
            let folder = self.certificate_url.clone().unwrap_or_else(|| format!("{url}/sns"));
            json.add("SignatureVersion", if is_sha256 { "2" } else { "1" });
            json.add("Signature", BASE64_STANDARD.encode(signature));
            json.add("SigningCertURL", format!("{folder}/{}", input.certificate));
        }

        json.add_some("UnsubscribeURL", notification.unsubscribe_url(url));
        if !notification.attributes.is_empty() {
            json.add("MessageAttributes", attributes_json(&notification.attributes));
        }
        json.finish()
    }

    fn server_url<'a>(&'a self, notification: &'a SnsNotification) -> &'a str {
        self.public_url.as_ref().or(notification.server_url.as_ref()).unwrap_or(&self.own_url)
    }
}

/// A JSON object whose members keep their order. It has at least one.
struct JsonObject(Vec<u8>);

impl JsonObject {
    fn with_capacity(bytes: usize) -> Self {
        Self(Vec::with_capacity(bytes))
    }

    /// `name` must need no escaping.
    fn add(&mut self, name: &str, value: impl Serialize) {
        let separator = if self.0.is_empty() { "{" } else { "," };
        for part in [separator, "\"", name, "\":"] {
            self.0.extend_from_slice(part.as_bytes());
        }
        serde_json::to_writer(&mut self.0, &value).expect("a vector takes any text");
    }

    fn add_some(&mut self, name: &str, value: Option<impl Serialize>) {
        if let Some(value) = value {
            self.add(name, value);
        }
    }

    fn finish(mut self) -> String {
        self.0.push(b'}');
        let json = String::from_utf8(self.0).expect("JSON is UTF-8");
        if json.is_ascii() {
            return json;
        }

        // JSON escapes all other characters that XML forbids.
        json.replace('\u{fffe}', "\\ufffe").replace('\u{ffff}', "\\uffff")
    }
}

fn attributes_json(attributes: &[MessageAttribute]) -> Value {
    let mut members = Map::new();
    for MessageAttribute { name, data_type, value } in attributes {
        let text = if is_binary(data_type) {
            BASE64_STANDARD.encode(value).into()
        } else {
            String::from_utf8_lossy(value)
        };
        members.insert(name.clone(), json!({"Type": data_type, "Value": text}));
    }
    members.into()
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures::FutureExt as _;

    use super::*;
    use crate::service::test_node::TestNode;
    use crate::sns::Signer;

    fn notifier_with_key(config: &Config, pool: Arc<FairPool>) -> Arc<Notifier> {
        let notifier = Notifier::new(config, pool);
        notifier.keys.set(Signer::of(&Signer::generate_key()).expect("it is a key"));
        Arc::new(notifier)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_burst_is_signed_whole_and_once() {
        const MESSAGES: u64 = MAX_WAITING_JOBS as u64 + 8;
        let (_node, config) = TestNode::starting();
        let pool = Arc::new(FairPool::new(2));
        let notifier = notifier_with_key(&config, pool);
        let notification = |published_ms| SnsNotification {
            published_ms,
            signature: SignatureVersion::Sha1,
            ..SnsNotification::default()
        };
        (0..MESSAGES).for_each(|ms| notifier.sign_ahead("team".to_owned(), &notification(ms)));
        let until = tokio::time::Instant::now() + Duration::from_secs(120);
        while notifier.signature_count() < MESSAGES {
            assert!(tokio::time::Instant::now() < until, "{}", notifier.signature_count());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        for ms in 0..MESSAGES {
            assert!(notifier.write("team", &notification(ms)).await.is_some());
        }
        assert_eq!(notifier.signature_count(), MESSAGES);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_busy_team_gets_only_cached_signatures_and_delays_no_other() {
        let (_node, config) = TestNode::starting();
        let pool = Arc::new(FairPool::new(2));
        let notifier = notifier_with_key(&config, Arc::clone(&pool));
        let certificate = notifier.keys.current().expect("it has a key").file.clone();
        let [cached, new] = [1, 2].map(|byte| SignatureInput {
            certificate: certificate.clone(),
            hash: vec![byte; 20].into(),
        });
        assert!(notifier.sign_unless_busy("busy", &cached).await.is_some());

        let mut releases = Vec::new();
        let mut jobs = Vec::new();
        for _ in 0..=MAX_WAITING_JOBS {
            let (release, released) = mpsc::channel::<()>();
            let mut job = pool.run("busy", move || released.recv()).boxed();
            assert!((&mut job).now_or_never().is_none());
            releases.push(release);
            jobs.push(job);
        }
        assert!(notifier.sign_unless_busy("busy", &cached).await.is_some());
        assert_eq!(notifier.sign_unless_busy("busy", &new).now_or_never(), Some(None));
        assert!(notifier.sign_unless_busy("other", &new).await.is_some());
        assert_eq!(notifier.signature_count(), 2);
    }
}
