//! What the batch actions of SQS and SNS share. An invalid list of entries fails the whole call.
//! Otherwise each entry succeeds or fails separately.

use serde_json::{Value, json};

use super::actions::is_label;
use super::errors::{SqsErrorKind, SqsResult};
use super::request::SqsParams;

const MAX_ENTRIES: usize = 10;

/// The entries of a batch, with distinct and valid ids.
pub(super) struct SqsBatch<'a> {
    ids: Vec<&'a str>,
    pub(super) entries: Vec<SqsParams<'a>>,
}

impl<'a> SqsBatch<'a> {
    pub(super) fn parse(params: SqsParams<'a>, action: &str) -> SqsResult<Self> {
        let list = params.list("Entries")?;
        if list.is_empty() {
            return Err(SqsErrorKind::EmptyBatchRequest.because(format!(
                "There should be at least one {action}RequestEntry in the request."
            )));
        }
        if list.len() > MAX_ENTRIES {
            return Err(SqsErrorKind::TooManyEntries.because(format!(
                "Maximum number of entries per request are {MAX_ENTRIES}. You have sent {}.",
                list.len()
            )));
        }
        let mut batch = Self { ids: Vec::new(), entries: Vec::new() };
        for entry in list {
            let entry = SqsParams::of("Entries", entry)?;
            let id = entry.text("Id")?.filter(|id| is_label(id)).ok_or_else(|| {
                SqsErrorKind::InvalidEntryId.because(
                    "A batch entry id can only contain alphanumeric characters, hyphens and \
                     underscores. It can be at most 80 letters long.",
                )
            })?;
            if batch.ids.contains(&id) {
                return Err(SqsErrorKind::EntryIdsNotDistinct.because(format!("Id {id} repeated.")));
            }
            batch.ids.push(id);
            batch.entries.push(entry);
        }
        Ok(batch)
    }

    /// The result of the batch, given one result for each entry, in the order of the entries.
    pub(super) fn result(&self, results: Vec<SqsResult<Value>>) -> Value {
        let (mut successful, mut failed) = (Vec::new(), Vec::new());
        for (id, result) in self.ids.iter().zip(results) {
            match result {
                Ok(mut entry) => {
                    entry["Id"] = json!(id);
                    successful.push(entry);
                }
                Err(error) => failed.push(json!({
                    "Id": id,
                    "SenderFault": error.kind.is_sender_fault(),
                    "Code": error.kind.query_code(),
                    "Message": error.message,
                })),
            }
        }
        json!({"Successful": successful, "Failed": failed})
    }
}

/// Returns one result per entry, in order. An invalid entry keeps its error. `results` has the
/// results of the valid entries only.
pub(super) fn merge_results<T>(
    entries: Vec<SqsResult<T>>,
    results: impl IntoIterator<Item = SqsResult<Value>>,
) -> Vec<SqsResult<Value>> {
    let mut results = results.into_iter();
    let missing = || Err(SqsErrorKind::InternalFailure.because("The entry has no result."));
    let merge = |entry: SqsResult<T>| entry.and_then(|_| results.next().unwrap_or_else(missing));
    entries.into_iter().map(merge).collect()
}

/// Refuses a batch with a total size above `max_bytes`.
pub(super) fn check_batch_bytes(bytes: usize, max_bytes: u32) -> SqsResult<()> {
    if bytes <= max_bytes as usize {
        return Ok(());
    }
    Err(SqsErrorKind::BatchTooLong.because(format!(
        "Batch requests cannot be longer than {max_bytes} bytes. You have sent {bytes} bytes."
    )))
}
