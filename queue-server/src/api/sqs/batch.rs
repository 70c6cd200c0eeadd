//! What the batch actions of SQS and SNS share. An invalid list of entries fails the whole call.
//! Otherwise each entry succeeds or fails separately.

use serde::{Deserialize, Serialize};

use super::actions::is_label;
use super::errors::{SqsErrorKind, SqsResult};

const MAX_ENTRIES: usize = 10;

/// The parameters of a batch action.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Batch<T> {
    pub(super) queue_url: Option<String>,
    pub(super) entries: Option<Vec<T>>,
}

/// The ids of a batch's entries. They are distinct and valid.
pub(super) struct EntryIds(Vec<String>);

/// The result of a batch action.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct BatchResult<T> {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) failed: Vec<FailedEntry>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) successful: Vec<SuccessfulEntry<T>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SuccessfulEntry<T> {
    id: String,
    #[serde(flatten)]
    result: T,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct FailedEntry {
    id: String,
    sender_fault: bool,
    code: &'static str,
    message: String,
}

impl EntryIds {
    /// Checks the entries of `action`, and takes the id out of each with `id_of`.
    pub(super) fn take<T>(
        entries: &mut [T],
        action: &str,
        id_of: impl Fn(&mut T) -> &mut Option<String>,
    ) -> SqsResult<Self> {
        if entries.is_empty() {
            return Err(SqsErrorKind::EmptyBatchRequest.because(format!(
                "There should be at least one {action}RequestEntry in the request."
            )));
        }
        if entries.len() > MAX_ENTRIES {
            return Err(SqsErrorKind::TooManyEntries.because(format!(
                "Maximum number of entries per request are {MAX_ENTRIES}. You have sent {}.",
                entries.len()
            )));
        }

        let mut ids = Vec::with_capacity(entries.len());
        for entry in entries {
            let id = match id_of(entry).take() {
                Some(id) if is_label(&id) => id,
                _ => {
                    return Err(SqsErrorKind::InvalidEntryId.because(
                        "A batch entry id can only contain alphanumeric characters, hyphens and \
                         underscores. It can be at most 80 letters long.",
                    ));
                }
            };
            if ids.contains(&id) {
                return Err(SqsErrorKind::EntryIdsNotDistinct.because(format!("Id {id} repeated.")));
            }
            ids.push(id);
        }
        Ok(Self(ids))
    }

    /// The result of the batch, given one result for each entry, in the order of the entries.
    pub(super) fn result<T>(
        self,
        results: impl IntoIterator<Item = SqsResult<T>>,
    ) -> BatchResult<T> {
        self.result_with(results, SqsErrorKind::query_code)
    }

    /// As [`Self::result`], with other codes for the errors.
    pub(super) fn result_with<T>(
        self,
        results: impl IntoIterator<Item = SqsResult<T>>,
        code_of: fn(SqsErrorKind) -> &'static str,
    ) -> BatchResult<T> {
        let mut batch =
            BatchResult { failed: Vec::new(), successful: Vec::with_capacity(self.0.len()) };
        for (id, result) in self.0.into_iter().zip(results) {
            match result {
                Ok(result) => batch.successful.push(SuccessfulEntry { id, result }),
                Err(error) => batch.failed.push(FailedEntry {
                    id,
                    sender_fault: error.kind.is_sender_fault(),
                    code: code_of(error.kind),
                    message: error.message,
                }),
            }
        }
        batch
    }
}

/// Returns one result for each entry, in order. An invalid entry keeps its error. `outcomes` has
/// one item for each valid entry, and `merge` combines the two into a result.
pub(super) fn merge_results<E, O, T>(
    entries: impl IntoIterator<Item = SqsResult<E>>,
    outcomes: impl IntoIterator<Item = O>,
    merge: impl Fn(E, O) -> SqsResult<T>,
) -> impl Iterator<Item = SqsResult<T>> {
    let mut outcomes = outcomes.into_iter();
    entries.into_iter().map(move |entry| {
        let entry = entry?;
        match outcomes.next() {
            Some(outcome) => merge(entry, outcome),
            None => Err(SqsErrorKind::InternalFailure.because("The entry has no result.")),
        }
    })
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
