//! The tags `tercet:*`, which stand for the attributes that control a queue's delivery. At AWS they
//! are ordinary tags, so the same code runs there.
//!
//! Terraform expects a tag to read back as it was written. So if a value is not in its usual form,
//! or names the default, its spelling is kept in the metadata. It is shown while it still means the
//! attribute's value.

use std::collections::BTreeMap;

use tercet_proto::attributes::{Attribute, tag_attributes};
use tercet_proto::controls::{SPELLING_PREFIX, setting_of_tag};
use tercet_proto::queue::v1::QueueAttributes;

const PREFIX: &str = "tercet:";
const TENANT: &str = "tercet:tenant:";

/// The keys of all tags but those of single tenants.
fn keys() -> impl Iterator<Item = String> {
    tag_attributes().map(|attribute| format!("{PREFIX}{}", attribute.name))
}

fn attribute_of(key: &str) -> Option<&'static Attribute> {
    Attribute::named(key.strip_prefix(PREFIX)?).filter(|attribute| attribute.is_tag)
}

/// Whether a tag is reserved.
pub(super) fn is_control_tag(key: &str) -> bool {
    setting_of_tag(key).is_some()
}

/// The value that an absent tag stands for.
fn default_of(key: &str) -> &'static str {
    attribute_of(key).map_or("default", |attribute| attribute.default)
}

/// Errors: a sentence about the key or the value.
fn parse(attributes: &mut QueueAttributes, key: &str, text: &str) -> Result<(), String> {
    if let Some(attribute) = attribute_of(key) {
        return attribute.set(attributes, text);
    }
    let Some(tenant) = key.strip_prefix(TENANT) else {
        let keys: Vec<String> = keys().collect();
        return Err(format!("it is none of {} and {TENANT}NAME", keys.join(", ")));
    };
    attributes.tenants.insert(tenant.to_owned(), text.parse()?);
    Ok(())
}

/// The usual form of a tag's value.
fn format(attributes: &QueueAttributes, key: &str) -> String {
    if let Some(attribute) = attribute_of(key) {
        let value = attribute.get(attributes);
        return value.map_or_else(|| attribute.default.to_owned(), |value| value.to_string());
    }
    let limits = key.strip_prefix(TENANT).and_then(|tenant| attributes.tenants.get(tenant));
    limits.copied().unwrap_or_default().to_string()
}

/// The key of the metadata with a tag's spelling.
pub(super) fn spelling_key(key: &str) -> String {
    format!("{SPELLING_PREFIX}{key}")
}

/// Sets the attribute that a tag stands for. Errors: a sentence that names the tag.
pub(super) fn set(attributes: &mut QueueAttributes, key: &str, text: String) -> Result<(), String> {
    parse(attributes, key, &text).map_err(|reason| format!("Invalid tag {key}: {reason}."))?;
    if text != format(attributes, key) || text == default_of(key) {
        attributes.metadata.insert(spelling_key(key), text);
    }
    Ok(())
}

/// Resets the attribute that a tag stands for. Errors: as [`set`].
pub(super) fn reset(attributes: &mut QueueAttributes, key: &str) -> Result<(), String> {
    parse(attributes, key, default_of(key))
        .map_err(|reason| format!("Invalid tag {key}: {reason}."))
}

/// Checks that a queue has a tag already. Errors: a sentence that names the tag.
pub(super) fn check_same(
    attributes: &QueueAttributes,
    key: &str,
    text: &str,
) -> Result<(), String> {
    let mut meant = QueueAttributes::default();
    parse(&mut meant, key, text)?;
    let current = format(attributes, key);
    if format(&meant, key) == current {
        return Ok(());
    }
    Err(format!("A queue already exists with the same name and the value {current} for tag {key}"))
}

/// The tags that stand for these attributes.
pub(super) fn list(attributes: &QueueAttributes) -> BTreeMap<String, String> {
    let of_tenants = attributes.tenants.keys().map(|tenant| format!("{TENANT}{tenant}"));
    let keys = keys().chain(of_tenants);
    let usual = keys.map(|key| (format(attributes, &key), key));
    let usual = usual.filter(|(text, key)| text != default_of(key)).map(|(text, key)| (key, text));
    let spelled = attributes.metadata.iter().filter_map(|(key, text)| {
        let (key, mut meant) = (key.strip_prefix(SPELLING_PREFIX)?, QueueAttributes::default());
        parse(&mut meant, key, text).ok()?;
        (format(&meant, key) == format(attributes, key)).then(|| (key.to_owned(), text.clone()))
    });
    usual.chain(spelled).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: &str = "tercet:backoff";
    const PAUSED: &str = "tercet:paused";

    #[test]
    fn a_tag_reads_back_as_it_was_written_until_its_attribute_changes() {
        let written = [
            (BACKOFF, "60s..600s"),
            ("tercet:max-rate", "10/s"),
            (PAUSED, "false"),
            ("tercet:tenant:a:b", "paused"),
        ];
        let mut attributes = QueueAttributes::default();
        for (key, text) in written {
            assert_eq!(set(&mut attributes, key, text.to_owned()), Ok(()));
        }
        assert_eq!(
            list(&attributes),
            written.map(|(key, text)| (key.to_owned(), text.to_owned())).into()
        );
        (attributes.paused, attributes.backoff) = (Some(true), None);
        let tags = list(&attributes);
        assert_eq!((tags[PAUSED].as_str(), tags.get(BACKOFF)), ("true", None));
    }
}
