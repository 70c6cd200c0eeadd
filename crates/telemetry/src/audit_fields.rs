//! Describes any request for the audit log, by the descriptors of its contract:
//!
//! ```text
//!  grants={pattern=orders* send=true} grants={pattern=* manage=true} name="night shift"
//! ```

use prost_reflect::ReflectMessage as _;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, MapKey, Value};
use tercet_proto::Message;

/// The endings of the full names of fields with secrets, or with parts of messages.
const HIDDEN: [&str; 9] = [
    "secret",
    "password",
    "token",
    "_key",
    ".body",
    ".body_contains",
    ".header_value",
    ".MessageFilter.attributes",
    ".Schedule.attributes",
];
/// The endings of those that say nothing about a change.
const SKIPPED: [&str; 2] = [".request", ".BackupRequest.known"];
/// Bytes of this length are the id of an account or a transfer. Others are hidden.
const ID_BYTES: usize = 16;

/// The contracts of a server.
pub struct AuditFields(DescriptorPool);

impl AuditFields {
    /// Reads encoded `FileDescriptorSet`s.
    ///
    /// # Panics
    ///
    /// If the bytes are something else. They come from the build.
    #[must_use]
    pub fn new(descriptor_sets: &[&[u8]]) -> Self {
        let mut pool = DescriptorPool::new();
        for set in descriptor_sets {
            pool.decode_file_descriptor_set(*set).expect("the build wrote descriptors");
        }
        Self(pool)
    }

    /// The fields of a request, without bodies and secrets. Of a URL only the host is shown.
    pub fn of_request<M: Message>(&self, request: &M) -> String {
        let request = self.decode(std::any::type_name::<M>(), &request.encode_to_vec());
        request.as_ref().map(describe_request).unwrap_or_default()
    }

    /// The ids in a reply, such as that of a new key pair, or those of the messages that it shows.
    pub fn ids_in_reply<M: Message>(&self, reply: &M) -> Vec<String> {
        let mut ids = Vec::new();
        if let Some(reply) = self.decode(std::any::type_name::<M>(), &reply.encode_to_vec()) {
            collect_ids(&reply, &mut ids);
        }
        ids.dedup();
        ids
    }

    /// Finds the descriptor by the name of the Rust type, whose modules follow its protobuf
    /// package.
    fn decode(&self, rust_type: &str, bytes: &[u8]) -> Option<DynamicMessage> {
        let name = rust_type.replacen("_proto::", ".", 1).replace("::", ".");
        DynamicMessage::decode(self.0.get_message_by_name(&name)?, bytes).ok()
    }
}

/// The scheme and the host of a URL. Its other parts often contain a token.
#[must_use]
pub fn origin_of(url: &str) -> String {
    let scheme = if url.starts_with("https:") { "https" } else { "http" };
    let uri = url.parse::<http::Uri>().unwrap_or_default();
    format!("{scheme}://{}", uri.host().unwrap_or("***"))
}

/// The request's own flags and numbers are shown also if they are false or 0, as in `paused=false`.
fn describe_request(request: &DynamicMessage) -> String {
    let mut parts = Vec::new();
    for field in request.descriptor().fields() {
        let value = request.get_field(&field);
        let is_number = matches!(*value, Value::Bool(_) | Value::U32(_) | Value::U64(_));
        if request.has_field(&field) || (is_number && !field.supports_presence()) {
            add_field(&field, &value, &mut parts);
        }
    }
    parts.join(" ")
}

fn add_field(field: &FieldDescriptor, value: &Value, parts: &mut Vec<String>) {
    let name = field.name();
    if SKIPPED.iter().any(|end| field.full_name().ends_with(end)) {
        return;
    }
    if value.as_bool().is_none() && HIDDEN.iter().any(|end| field.full_name().ends_with(end)) {
        return parts.push(format!("{name}=(hidden)"));
    }

    for item in value.as_list().unwrap_or(std::slice::from_ref(value)) {
        parts.push(format!("{name}={}", describe(field, item)));
    }
}

fn describe(field: &FieldDescriptor, value: &Value) -> String {
    match value {
        Value::Message(message) => {
            let mut parts = Vec::new();
            for (field, value) in message.fields() {
                add_field(&field, value, &mut parts);
            }
            format!("{{{}}}", parts.join(" "))
        }
        Value::Map(entries) => {
            let mut parts: Vec<_> = entries
                .iter()
                .map(|(key, value)| {
                    let key = describe(field, &MapKey::clone(key).into());
                    format!("{key}={}", describe(field, value))
                })
                .collect();
            parts.sort_unstable();
            format!("{{{}}}", parts.join(" "))
        }
        Value::String(url) if field.name() == "url" => origin_of(url),
        Value::String(text) => quoted(text),
        Value::Bytes(id) if id.len() == ID_BYTES => const_hex::encode(id),
        Value::EnumNumber(number) => {
            let known = field.kind().as_enum().and_then(|values| values.get_value(*number));
            match known {
                Some(value) => value.name().to_owned(),
                None => number.to_string(),
            }
        }
        Value::Bytes(_) | Value::List(_) => "(hidden)".to_owned(),
        number => number.to_string(),
    }
}

/// Quotes a text unless it is a single word, so that it cannot be mistaken for further fields.
fn quoted(text: &str) -> String {
    let is_word =
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.:/*@".contains(&byte));
    if is_word { text.to_owned() } else { format!("{text:?}") }
}

fn collect_ids(message: &DynamicMessage, ids: &mut Vec<String>) {
    for (field, value) in message.fields() {
        for item in value.as_list().unwrap_or(std::slice::from_ref(value)) {
            match item {
                Value::Message(inner) => collect_ids(inner, ids),
                Value::String(id) if matches!(field.name(), "id" | "message_id" | "sources") => {
                    ids.push(quoted(id));
                }
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tercet_proto::admin::v1::*;
    use tercet_proto::queue::v1::subscription::Endpoint;
    use tercet_proto::queue::v1::*;

    use super::*;

    fn fields() -> AuditFields {
        AuditFields::new(&[tercet_proto::FILE_DESCRIPTOR_SET])
    }

    #[test]
    fn a_change_shows_all_its_fields_and_the_new_id() {
        let grants = ["a*=send", "*=manage"].map(|it| it.parse().expect("a grant")).into();
        let request = CreateKeyRequest { grants, name: "x y=z".to_owned(), expires_ms: 0 };
        assert_eq!(
            fields().of_request(&request),
            r#"grants={pattern=a* send=true} grants={pattern=* manage=true} name="x y=z" expires_ms=0"#
        );

        let reply = CreateKeyReply { id: "AKIDx".to_owned(), secret: "hush".to_owned() };
        assert_eq!(fields().ids_in_reply(&reply), ["AKIDx"]);
    }

    #[test]
    fn no_secret_and_no_part_of_a_message_is_shown() {
        const HUSH: &str = "hushhushhushhush";
        let subscription = Some(Subscription {
            endpoint: Some(Endpoint::Url(format!("https://user:{HUSH}@host/{HUSH}"))),
            secret: HUSH.into(),
            publisher_key: HUSH.into(),
            ..Default::default()
        });
        let attribute =
            MessageAttribute { name: HUSH.into(), data_type: HUSH.into(), value: HUSH.into() };
        let schedule =
            Some(Schedule { body: HUSH.into(), attributes: vec![attribute], ..Default::default() });
        let filter = Some(MessageFilter {
            header_value: HUSH.into(),
            body_contains: HUSH.into(),
            attributes: [(HUSH.into(), HUSH.into())].into(),
            ..Default::default()
        });

        for text in [
            fields().of_request(&SubscribeRequest { subscription, ..Default::default() }),
            fields().of_request(&PutScheduleRequest { schedule, ..Default::default() }),
            fields().of_request(&StartRedriveRequest { filter, ..Default::default() }),
        ] {
            assert!(text.contains("(hidden)"), "{text}");
            assert!(!text.contains(HUSH) && !text.contains(&const_hex::encode(HUSH)), "{text}");
        }
    }
}
