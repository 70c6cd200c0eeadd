//! The tags of a queue. They are kept in its metadata, under `tag:KEY`, as are those of a topic.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tercet_proto::queue::v1::{QueueAttributes, SetQueueAttributesRequest};

use super::actions::SqsCall;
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
        Ok(TagsResult { tags: tags_in(self.read_attributes(queue).await?.metadata) })
    }

    pub(super) async fn tag_queue(&self, queue: &str, params: TagParams) -> SqsResult<()> {
        let tags = params.tags.texts();
        if tags.is_empty() {
            return Err(SqsError::missing("Tags"));
        }
        // A trial on a copy of the metadata checks the limit on the number of tags.
        let mut current_metadata = self.read_attributes(queue).await?.metadata;
        add_tags(&mut current_metadata, tags.clone(), queue)?;
        // Only the given tags are written, so concurrent calls do not undo each other.
        let mut attributes = QueueAttributes::default();
        add_tags(&mut attributes.metadata, tags, queue)?;
        let (queue, attributes) = (queue.to_owned(), Some(attributes));
        self.call(SetQueueAttributesRequest { queue, attributes, ..Default::default() }).await?;
        Ok(())
    }

    pub(super) async fn untag_queue(&self, queue: &str, params: TagParams) -> SqsResult<()> {
        let keys = texts(&params.tag_keys);
        if keys.is_empty() {
            return Err(SqsError::missing("TagKeys"));
        }
        let remove_metadata = keys.into_iter().map(tag_key).collect::<SqsResult<_>>()?;
        let queue = queue.to_owned();
        self.call(SetQueueAttributesRequest { queue, remove_metadata, ..Default::default() })
            .await?;
        Ok(())
    }
}

pub(super) fn tags_in(metadata: BTreeMap<String, String>) -> BTreeMap<String, String> {
    let tag = |(key, value): (String, String)| {
        Some((key.strip_prefix(METADATA_PREFIX)?.to_owned(), value))
    };
    metadata.into_iter().filter_map(tag).collect()
}

/// Validates tags and adds them to the metadata of the queue or topic `queue`.
pub(super) fn add_tags(
    metadata: &mut BTreeMap<String, String>,
    tags: BTreeMap<&str, String>,
    queue: &str,
) -> SqsResult<()> {
    for (key, value) in tags {
        if value.chars().count() > MAX_VALUE_CHARS {
            return Err(SqsError::invalid("Tag values must be at most 256 characters in length."));
        }
        metadata.insert(tag_key(key)?, value);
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
