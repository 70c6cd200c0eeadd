//! The tags `tercet:*`, which stand for the attributes that control a queue's delivery. At AWS they
//! are ordinary tags, so the same code runs there.
//!
//! Terraform expects a tag to read back as it was written. So if a value is not in its usual form,
//! or is the default, its original spelling is stored in the metadata. That spelling is shown for
//! as long as it still means the attribute's value.

use std::collections::BTreeMap;

use super::errors::{SqsError, SqsErrorKind, SqsResult};
use tercet_proto::attributes::{Attribute, tag_attributes};
use tercet_proto::controls::{SPELLING_PREFIX, SettingError, setting_of_tag};
use tercet_proto::queue::v1::QueueAttributes;

const PREFIX: &str = "tercet:";
const TENANT: &str = "tercet:tenant:";

/// What is wrong with a tag.
#[derive(Debug, thiserror::Error)]
enum TagError {
    #[error("it is none of {} and {TENANT}NAME", keys().collect::<Vec<_>>().join(", "))]
    UnknownKey,
    #[error(transparent)]
    InvalidValue(#[from] SettingError),
}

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

/// Parses a tag into the attribute that it stands for.
fn parse(attributes: &mut QueueAttributes, key: &str, text: &str) -> Result<(), TagError> {
    if let Some(attribute) = attribute_of(key) {
        return Ok(attribute.set(attributes, text)?);
    }

    let tenant = key.strip_prefix(TENANT).ok_or(TagError::UnknownKey)?;
    attributes.tenants.insert(tenant.to_owned(), text.parse()?);
    Ok(())
}

fn invalid_tag(key: &str, error: &TagError) -> SqsError {
    SqsError::invalid(format!("Invalid tag {key}: {error}."))
}

/// The usual form of a tag's value.
fn format(attributes: &QueueAttributes, key: &str) -> String {
    if let Some(attribute) = attribute_of(key) {
        return match attribute.get(attributes) {
            Some(value) => value.to_string(),
            None => attribute.default.to_owned(),
        };
    }

    let limits = key.strip_prefix(TENANT).and_then(|tenant| attributes.tenants.get(tenant));
    limits.copied().unwrap_or_default().to_string()
}

/// The key of the metadata with a tag's spelling.
pub(super) fn spelling_key(key: &str) -> String {
    format!("{SPELLING_PREFIX}{key}")
}

/// Sets the attribute that a tag stands for. Errors: `InvalidParameterValue`, which names the tag.
pub(super) fn set(attributes: &mut QueueAttributes, key: &str, text: String) -> SqsResult<()> {
    parse(attributes, key, &text).map_err(|error| invalid_tag(key, &error))?;

    if text != format(attributes, key) || text == default_of(key) {
        attributes.metadata.insert(spelling_key(key), text);
    }
    Ok(())
}

/// Resets the attribute that a tag stands for. Errors: as [`set`].
pub(super) fn reset(attributes: &mut QueueAttributes, key: &str) -> SqsResult<()> {
    parse(attributes, key, default_of(key)).map_err(|error| invalid_tag(key, &error))
}

/// Checks that an existing queue already has this tag. Errors: `QueueNameExists`.
pub(super) fn check_same(attributes: &QueueAttributes, key: &str, text: &str) -> SqsResult<()> {
    let mut wanted = QueueAttributes::default();
    parse(&mut wanted, key, text)
        .map_err(|error| SqsErrorKind::QueueNameExists.because(error.to_string()))?;

    let current = format(attributes, key);
    if format(&wanted, key) != current {
        return Err(SqsErrorKind::QueueNameExists.because(format!(
            "A queue already exists with the same name and the value {current} for tag {key}"
        )));
    }
    Ok(())
}

/// The tags that stand for these attributes.
pub(super) fn list(attributes: &QueueAttributes) -> BTreeMap<String, String> {
    let mut tags = BTreeMap::new();
    let tenant_keys = attributes.tenants.keys().map(|tenant| format!("{TENANT}{tenant}"));
    for key in keys().chain(tenant_keys) {
        let text = format(attributes, &key);
        if text != default_of(&key) {
            tags.insert(key, text);
        }
    }

    // A stored spelling replaces the usual form.
    for (metadata_key, spelling) in &attributes.metadata {
        if let Some(key) = metadata_key.strip_prefix(SPELLING_PREFIX)
            && means_current_value(attributes, key, spelling)
        {
            tags.insert(key.to_owned(), spelling.clone());
        }
    }
    tags
}

fn means_current_value(attributes: &QueueAttributes, key: &str, text: &str) -> bool {
    let mut parsed = QueueAttributes::default();
    parse(&mut parsed, key, text).is_ok() && format(&parsed, key) == format(attributes, key)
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
