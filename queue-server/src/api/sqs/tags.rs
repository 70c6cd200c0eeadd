//! The tags of a queue. They are kept in its metadata, under `tag:KEY`, as are those of a topic.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tercet_proto::queue::v1::{QueueAttributes, SetQueueAttributesRequest};

use super::actions::SqsCall;
use super::control_tags::{self, is_control_tag, spelling_key};
use super::errors::{SqsError, SqsErrorKind, SqsResult};
use super::params::{Entries, QueueOnly, Scalar, texts};

const METADATA_PREFIX: &str = "tag:";
const MAX_TAGS: usize = 50;
const MAX_KEY_CHARS: usize = 128;
const MAX_VALUE_CHARS: usize = 256;

/// The parameters of TagQueue and UntagQueue.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct TagParams {
    pub(super) queue_url: Option<String>,
    tags: Entries<Scalar>,
    tag_keys: Option<Vec<String>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct TagsResult {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, String>,
}

impl SqsCall<'_> {
    pub(super) async fn list_queue_tags(&self, queue: &str, _: QueueOnly) -> SqsResult<TagsResult> {
        let attributes = self.read_attributes(queue).await?;
        let mut tags = control_tags::list(&attributes);
        tags.append(&mut tags_in(attributes.metadata));
        Ok(TagsResult { tags })
    }

    pub(super) async fn tag_queue(&self, queue: &str, params: TagParams) -> SqsResult<()> {
        let tags = params.tags.texts();
        if tags.is_empty() {
            return Err(SqsError::missing("Tags"));
        }

        // A dry run on a copy of the attributes checks the limit on the number of tags.
        add_queue_tags(&mut self.read_attributes(queue).await?, tags.clone(), queue)?;

        // Only the given tags are written, so concurrent calls do not undo each other.
        let mut attributes = QueueAttributes::default();
        add_queue_tags(&mut attributes, tags.clone(), queue)?;

        // A tag that is now in its usual form loses the spelling that was stored for it.
        let spellings = tags.into_keys().filter(|key| is_control_tag(key)).map(spelling_key);
        let remove_metadata =
            spellings.filter(|key| !attributes.metadata.contains_key(key)).collect();
        self.change_tags(queue, attributes, remove_metadata).await
    }

    pub(super) async fn untag_queue(&self, queue: &str, params: TagParams) -> SqsResult<()> {
        let keys = texts(&params.tag_keys);
        if keys.is_empty() {
            return Err(SqsError::missing("TagKeys"));
        }

        let mut attributes = QueueAttributes::default();
        let mut remove_metadata = Vec::new();
        for key in keys {
            remove_metadata.push(tag_key(key)?);
            if is_control_tag(key) {
                control_tags::reset(&mut attributes, key)?;
                remove_metadata.push(spelling_key(key));
            }
        }

        self.change_tags(queue, attributes, remove_metadata).await
    }

    async fn change_tags(
        &self,
        queue: &str,
        attributes: QueueAttributes,
        remove_metadata: Vec<String>,
    ) -> SqsResult<()> {
        let request = SetQueueAttributesRequest {
            queue: queue.to_owned(),
            attributes: Some(attributes),
            remove_metadata,
            ..Default::default()
        };
        self.call(request).await?;
        Ok(())
    }
}

/// Validates tags and adds them to the attributes of `queue`.
pub(super) fn add_queue_tags(
    attributes: &mut QueueAttributes,
    mut tags: BTreeMap<&str, String>,
    queue: &str,
) -> SqsResult<()> {
    for (key, value) in tags.extract_if(.., |key, _| is_control_tag(key)) {
        check_tag(key, &value)?;
        control_tags::set(attributes, key, value)?;
    }
    add_tags(&mut attributes.metadata, tags, queue)
}

/// Returns the key of a valid tag in the metadata.
fn check_tag(key: &str, value: &str) -> SqsResult<String> {
    if value.chars().count() > MAX_VALUE_CHARS {
        return Err(SqsError::invalid("Tag values must be at most 256 characters in length."));
    }
    tag_key(key)
}

pub(super) fn tags_in(metadata: BTreeMap<String, String>) -> BTreeMap<String, String> {
    metadata
        .into_iter()
        .filter_map(|(key, value)| Some((key.strip_prefix(METADATA_PREFIX)?.to_owned(), value)))
        .collect()
}

/// Validates tags and adds them to the metadata of the queue or topic `queue`.
pub(super) fn add_tags(
    metadata: &mut BTreeMap<String, String>,
    tags: BTreeMap<&str, String>,
    queue: &str,
) -> SqsResult<()> {
    for (key, value) in tags {
        let stored_key = check_tag(key, &value)?;
        if is_control_tag(key) {
            return Err(SqsError::invalid(format!("Invalid tag {key}: only a queue can have it.")));
        }
        metadata.insert(stored_key, value);
    }

    if metadata.keys().filter(|key| key.starts_with(METADATA_PREFIX)).count() > MAX_TAGS {
        return Err(
            SqsErrorKind::TooManyTags.because(format!("Too many tags added for queue {queue}."))
        );
    }
    Ok(())
}

pub(super) fn tag_key(key: &str) -> SqsResult<String> {
    if !(1..=MAX_KEY_CHARS).contains(&key.chars().count()) {
        return Err(SqsError::invalid("Tag keys must be between 1 and 128 characters in length."));
    }
    Ok(format!("{METADATA_PREFIX}{key}"))
}
