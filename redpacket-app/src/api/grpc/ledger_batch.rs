//! The `Batch` call of the ledger service: many transfers in one request.
//!
//! ```text
//!  transfers ──> one batch for each payer's shard ──> answers, in the order of the request
//!                             └─ balance too low, but credits are pending: book them, then try once more
//! ```
//!
//! *Pending credits* are shares that a payer has opened and that are not in the balance yet.

use std::collections::BTreeMap;

use futures::{StreamExt as _, TryStreamExt as _};
use redpacket_ledger::{AccountId, BatchItem, OperationResult, Refusal, Transfer};
use redpacket_proto::ledger::v1::{BatchReply, BatchRequest};
use tercet_machine::ShardId;
use tokio::time::{Instant, timeout};

use super::decode;
use super::encode_ledger::{self as encode, TimedResult};
use super::packed_batch;
use crate::app::App;
use crate::failure::{Failure, RequestError, after_commit};
use crate::limits::{COMMAND_TIMEOUT, MAX_CONCURRENT_PAYERS, PENDING_CREDITS_TIMEOUT};
use crate::tenpay::batcher::LedgerReply;

/// Whether the transfer is linked to the next one, and the transfer. Linked transfers form a
/// *chain*, which is booked completely or not at all.
type LinkedTransfer = (bool, Transfer);

pub(super) async fn batch(app: &App, request: &BatchRequest) -> Result<BatchReply, Failure> {
    let mut answers = execute(app, decode_transfers(request)?, BatchAttempt::First).await?;
    if answers.iter().any(is_underfunded) {
        // Few batches need a retry, so the request is decoded again instead of copying the
        // transfers of every batch.
        retry_underfunded(app, &decode_transfers(request)?, &mut answers).await?;
    }
    Ok(if request.packed.is_empty() {
        BatchReply {
            results: answers.iter().map(encode::transfer_result).collect(),
            ..BatchReply::default()
        }
    } else {
        BatchReply {
            packed: packed_batch::write(answers.iter().map(|(answer, _)| *answer)),
            ..BatchReply::default()
        }
    })
}

/// Decodes the transfers, which must be either protobuf messages or in the packed format. Refuses:
/// `BadId`, `BadField`.
fn decode_transfers(request: &BatchRequest) -> Result<Vec<LinkedTransfer>, RequestError> {
    match (request.transfers.is_empty(), request.packed.is_empty()) {
        (true, false) => packed_batch::read(&request.packed),
        (false, true) => decode::batch_transfers(request),
        _ => Err(RequestError::BadField),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchAttempt {
    /// A transfer that pending credits could cover is answered with `InsufficientUntilCredited`.
    First,
    /// The pending credits have been booked, and every answer is final.
    Final,
}

/// The part of a batch for one shard.
struct ShardBatch {
    /// Positions of the items in the request.
    indexes: Vec<usize>,
    items: Vec<BatchItem>,
}

/// Executes each transfer on the shard of its debit account. Refuses: `BadField` if the batch is
/// empty or too large, or if a chain spans two shards.
async fn execute(
    app: &App,
    transfers: Vec<LinkedTransfer>,
    attempt: BatchAttempt,
) -> Result<Vec<TimedResult>, Failure> {
    let is_first_attempt = attempt == BatchAttempt::First;
    let count = transfers.len();
    if count == 0 || count > redpacket_ledger::limits::MAX_BATCH_ITEMS {
        return Err(RequestError::BadField.into());
    }
    let mut batches: BTreeMap<ShardId, ShardBatch> = BTreeMap::new();
    let mut open_chain_shard = None;
    for (index, (is_linked, transfer)) in transfers.into_iter().enumerate() {
        let shard = app.shards.ledger_shard(transfer.debit);
        if open_chain_shard.is_some_and(|chain_shard| chain_shard != shard) {
            return Err(RequestError::BadField.into());
        }
        open_chain_shard = is_linked.then_some(shard);
        let remaining = count - index;
        let new_batch = || ShardBatch {
            indexes: Vec::with_capacity(remaining),
            items: Vec::with_capacity(remaining),
        };
        let batch = batches.entry(shard).or_insert_with(new_batch);
        batch.indexes.push(index);
        let operation = encode::transfer_operation(&app.shards, shard, transfer);
        batch.items.push(BatchItem { is_linked, is_first_attempt, operation });
    }
    if batches.len() == 1
        && let Some((shard, batch)) = batches.pop_first()
    {
        let reply =
            app.accounts.ledger_writer.execute_batch(shard, batch.items, COMMAND_TIMEOUT).await?;
        let answers: Vec<TimedResult> =
            reply.answers.iter().map(|answer| with_booking_time(&reply, *answer)).collect();
        return if answers.len() == count { Ok(answers) } else { Err(missing_result()) };
    }
    let replies = batches.into_iter().map(|(shard, ShardBatch { indexes, items })| async move {
        (indexes, app.accounts.ledger_writer.execute_batch(shard, items, COMMAND_TIMEOUT).await)
    });
    let mut answers = vec![None; count];
    for (indexes, reply) in futures::future::join_all(replies).await {
        // Other shards may have booked their transfers, so the outcome of the batch is unknown.
        let reply = reply.map_err(|failure| Failure::Unknown(failure.to_string()))?;
        for (index, answer) in indexes.into_iter().zip(&reply.answers) {
            if let Some(slot) = answers.get_mut(index) {
                *slot = Some(with_booking_time(&reply, *answer));
            }
        }
    }
    let answers: Option<Vec<TimedResult>> = answers.into_iter().collect();
    answers.ok_or_else(missing_result)
}

fn missing_result() -> Failure {
    Failure::Unknown("the ledger's reply lacks the result of a transfer".to_owned())
}

fn with_booking_time(reply: &LedgerReply, answer: OperationResult) -> TimedResult {
    (answer, answer.ok().and_then(|effect| reply.booked_at(effect)))
}

fn is_underfunded((answer, _): &TimedResult) -> bool {
    matches!(answer, Err(Refusal::InsufficientUntilCredited))
}

/// Books the pending credits of payers with insufficient funds, then executes their transfers, and
/// the chains that contain them, once more. These answers are final. Errors: `Unknown`, because the
/// other transfers are already booked.
async fn retry_underfunded(
    app: &App,
    transfers: &[LinkedTransfer],
    answers: &mut [TimedResult],
) -> Result<(), Failure> {
    let indexes = underfunded_chains(transfers, answers);
    let transfers: Vec<LinkedTransfer> =
        indexes.iter().filter_map(|index| transfers.get(*index)).copied().collect();
    let mut owed: BTreeMap<AccountId, i64> = BTreeMap::new();
    for (_, Transfer { debit, money, .. }) in &transfers {
        let owed = owed.entry(*debit).or_default();
        *owed = owed.saturating_add(money.amount.0);
    }
    book_pending(app, owed).await.map_err(after_commit)?;
    let new_answers = execute(app, transfers, BatchAttempt::Final).await.map_err(after_commit)?;
    for (index, answer) in indexes.into_iter().zip(new_answers) {
        if let Some(slot) = answers.get_mut(index) {
            *slot = answer;
        }
    }
    Ok(())
}

/// The indexes of all chains in which a payer has insufficient funds. An unlinked transfer is a
/// chain of one.
fn underfunded_chains(transfers: &[LinkedTransfer], answers: &[TimedResult]) -> Vec<usize> {
    let (mut indexes, mut chain_start, mut has_underfunded) = (Vec::new(), 0, false);
    for (index, ((is_linked, _), answer)) in transfers.iter().zip(answers).enumerate() {
        has_underfunded |= is_underfunded(answer);
        if !is_linked {
            if has_underfunded {
                indexes.extend(chain_start..=index);
            }
            (chain_start, has_underfunded) = (index + 1, false);
        }
    }
    indexes
}

/// Books pending credits until each payer's balance covers the amount in `owed`. Gives up without
/// an error after `PENDING_CREDITS_TIMEOUT`.
async fn book_pending(app: &App, owed: BTreeMap<AccountId, i64>) -> Result<(), Failure> {
    let (pending, since) = (&app.packet_opener.pending, Instant::now());
    let payers = owed.into_iter().map(|(payer, fen)| pending.settle_for_payment(payer, fen, since));
    let booking =
        futures::stream::iter(payers).buffer_unordered(MAX_CONCURRENT_PAYERS).try_collect::<()>();
    timeout(PENDING_CREDITS_TIMEOUT, booking).await.unwrap_or(Ok(()))
}

#[cfg(test)]
mod tests {
    use redpacket_ledger::{Effect, JournalNumber, Money, TransferId};

    use super::*;

    /// For each transfer, whether it is linked to the next one, and its result.
    type AnsweredTransfers<'a> = &'a [(bool, OperationResult)];

    #[test]
    fn only_chains_with_a_balance_that_is_too_low_are_repeated() {
        let transfer = Transfer {
            id: TransferId(1),
            debit: AccountId(2),
            credit: AccountId(3),
            money: Money::cny(4),
            code: 0,
            memo: 0,
        };
        let (booked, underfunded, failed) = (
            Ok(Effect::Booked(JournalNumber(1))),
            Err(Refusal::InsufficientUntilCredited),
            Err(Refusal::LinkedFailed),
        );
        // Each row has the results of a batch, and the indexes of the transfers that are repeated.
        let table: [(AnsweredTransfers<'_>, &[usize]); 4] = [
            (&[(false, booked), (false, underfunded), (false, failed)], &[1]),
            (
                &[
                    (false, underfunded),
                    (true, failed),
                    (true, underfunded),
                    (false, failed),
                    (false, booked),
                ],
                &[0, 1, 2, 3],
            ),
            (&[(true, failed), (false, Err(Refusal::SameAccount)), (false, underfunded)], &[2]),
            (&[(false, booked)], &[]),
        ];
        for (items, indexes) in table {
            let transfers: Vec<LinkedTransfer> =
                items.iter().map(|(is_linked, _)| (*is_linked, transfer)).collect();
            let answers: Vec<TimedResult> =
                items.iter().map(|(_, answer)| (*answer, None)).collect();
            assert_eq!(underfunded_chains(&transfers, &answers), indexes, "{items:?}");
        }
    }
}
