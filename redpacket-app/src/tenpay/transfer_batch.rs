//! Books many transfers at once.
//!
//! ```text
//!  transfers ──> one batch for each payer's set ──> answers, in the order of the request
//!                             └─ balance too low, but credits are pending: book them, then try once more
//! ```
//!
//! *Pending credits* are shares that a payer has opened and that are not in the balance yet.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _};
use redpacket_ledger::limits::MAX_BATCH_ITEMS;
use redpacket_ledger::{
    AccountId, BatchItem, CrossShardTransfer, Effect, Operation, OperationResult, Refusal, Transfer,
};
use redpacket_packets::SetId;
use tercet_machine::TimestampMs;
use tokio::time::{Instant, timeout};

use crate::failure::{Failure, RequestError, after_commit};
use crate::limits::{COMMAND_TIMEOUT, MAX_CONCURRENT_PAYERS, PENDING_CREDITS_TIMEOUT};
use crate::sets::{SetCall, SetShards, Sets};
use crate::tenpay::Tenpay;
use crate::tenpay::pending_credits::credits_not_booked;

/// Whether the transfer is linked to the next one, and the transfer. Linked transfers form a
/// *chain*, which is booked completely or not at all.
pub(crate) type LinkedTransfer = (bool, Transfer);

/// The result of an operation, with the booking time if this call has booked it.
pub(crate) type TimedResult = (OperationResult, Option<TimestampMs>);

/// Executes each transfer in the set of its debit account. Refuses: `SetUnknown`; `BadField` if the
/// batch is empty or too large, or if a chain spans two sets.
pub(crate) async fn book_transfers(
    sets: &Sets,
    transfers: Vec<LinkedTransfer>,
) -> Result<Vec<TimedResult>, Failure> {
    if transfers.is_empty() || transfers.len() > MAX_BATCH_ITEMS {
        return Err(RequestError::BadField.into());
    }

    // `order` has the set of each transfer, so that the results can be put back in order.
    let mut batches: BTreeMap<SetId, Vec<LinkedTransfer>> = BTreeMap::new();
    let mut order = Vec::with_capacity(transfers.len());
    let mut open_chain = None;
    for (is_linked, transfer) in transfers {
        let set = SetId::of(transfer.debit.0);
        if open_chain.is_some_and(|chain_set| chain_set != set) {
            return Err(RequestError::BadField.into());
        }
        open_chain = if is_linked { Some(set) } else { None };
        order.push(set);
        batches.entry(set).or_default().push((is_linked, transfer));
    }

    // Sets are numbered without gaps, so all exist if the last one does.
    if let Some(last) = batches.keys().next_back()
        && !sets.exists(*last).await?
    {
        return Err(RequestError::SetUnknown.into());
    }

    let is_split = batches.len() > 1;
    let calls = batches.into_iter().map(|(set, transfers)| async move {
        (set, sets.call(set, BookTransfers { transfers }).await)
    });
    let mut answers = BTreeMap::new();
    for (set, reply) in futures::future::join_all(calls).await {
        let reply = match reply {
            Ok(reply) => reply,
            // Other sets may have booked their transfers, so the outcome of the batch is unknown.
            Err(failure) if is_split => return Err(Failure::Unknown(failure.to_string())),
            Err(failure) => return Err(failure),
        };
        answers.insert(set, reply.results.into_iter());
    }

    let results = order.iter().map(|set| answers.get_mut(set)?.next()?.into_timed());
    results.collect::<Option<_>>().ok_or_else(|| {
        Failure::Unknown("the ledger's reply lacks the result of a transfer".to_owned())
    })
}

/// Books the transfers whose debit accounts are in one set.
#[derive(bilrost::Message)]
pub(crate) struct BookTransfers {
    #[bilrost(1)]
    transfers: Vec<LinkedTransfer>,
}

#[derive(bilrost::Message)]
pub(crate) struct TransferResults {
    #[bilrost(1)]
    results: Vec<TransferResult>,
}

/// A [`TimedResult`] in a message.
#[derive(bilrost::Message)]
struct TransferResult {
    #[bilrost(1)]
    effect: Option<Effect>,
    #[bilrost(2)]
    refusal: Option<Refusal>,
    #[bilrost(3)]
    at: Option<TimestampMs>,
}

impl TransferResult {
    fn from_timed((answer, at): TimedResult) -> Self {
        Self { effect: answer.ok(), refusal: answer.err(), at }
    }

    /// Returns `None` if the message has neither an effect nor a refusal.
    fn into_timed(self) -> Option<TimedResult> {
        let answer = match (self.effect, self.refusal) {
            (Some(effect), _) => Ok(effect),
            (None, Some(refusal)) => Err(refusal),
            (None, None) => return None,
        };
        Some((answer, self.at))
    }
}

impl SetCall for BookTransfers {
    type Service = Tenpay;
    type Reply = TransferResults;

    async fn run(self, tenpay: &Tenpay) -> Result<TransferResults, Failure> {
        let mut answers = execute(tenpay, &self.transfers, BatchAttempt::First).await?;
        if answers.iter().any(is_underfunded) {
            retry_underfunded(tenpay, &self.transfers, &mut answers).await.map_err(after_commit)?;
        }

        let results = answers.into_iter().map(TransferResult::from_timed).collect();
        Ok(TransferResults { results })
    }
}

/// The operation for a transfer that is debited in this set.
pub(crate) async fn transfer_operation(
    shards: &SetShards,
    transfer: Transfer,
) -> Result<Operation, Failure> {
    // This brings the number of sets up to date if the credit account needs it.
    shards.sets.exists(SetId::of(transfer.credit.0)).await?;
    Ok(operation_among(shards.id, shards.sets.count(), transfer))
}

/// A transfer to an id that names none of the `sets` stays here, where its account is unknown.
fn operation_among(own: SetId, sets: u32, transfer: Transfer) -> Operation {
    match SetId::of(transfer.credit.0) {
        set if set == own || u32::from(set.0) >= sets => Operation::Transfer(transfer),
        set => Operation::CrossShardTransfer(CrossShardTransfer {
            transfer,
            to_shard: set.ledger_shard(),
        }),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchAttempt {
    /// A transfer that pending credits could cover is answered with `InsufficientUntilCredited`.
    First,
    /// The pending credits have been booked, and every answer is final.
    Final,
}

async fn execute(
    tenpay: &Tenpay,
    transfers: &[LinkedTransfer],
    attempt: BatchAttempt,
) -> Result<Vec<TimedResult>, Failure> {
    let SetShards { id, sets, .. } = &*tenpay.shards;

    // This brings the number of sets up to date if a credit account needs it.
    let credit_sets = transfers.iter().map(|(_, transfer)| SetId::of(transfer.credit.0));
    let last_set = credit_sets.max().unwrap_or(*id);
    sets.exists(last_set).await?;
    let set_count = sets.count();

    let items = transfers
        .iter()
        .map(|&(is_linked, transfer)| BatchItem {
            is_linked,
            is_first_attempt: attempt == BatchAttempt::First,
            operation: operation_among(*id, set_count, transfer),
        })
        .collect();
    let reply = tenpay.ledger_writer.execute_batch(items, COMMAND_TIMEOUT).await?;

    let results = reply.answers.iter().map(|&answer| {
        let booked_at = answer.ok().and_then(|effect| reply.booked_at(effect));
        (answer, booked_at)
    });
    Ok(results.collect())
}

fn is_underfunded((answer, _): &TimedResult) -> bool {
    matches!(answer, Err(Refusal::InsufficientUntilCredited))
}

/// Books the pending credits of payers with insufficient funds, then executes their transfers, and
/// the chains that contain them, once more. These answers are final.
async fn retry_underfunded(
    tenpay: &Tenpay,
    transfers: &[LinkedTransfer],
    answers: &mut [TimedResult],
) -> Result<(), Failure> {
    let indexes = underfunded_chains(transfers, answers);
    let transfers: Vec<LinkedTransfer> =
        indexes.iter().filter_map(|index| transfers.get(*index)).copied().collect();

    let refused_at = Instant::now();
    let funds = funds_of_payers(tenpay, &transfers, refused_at).await?;
    book_pending(tenpay, owed_by_payers(&transfers, funds), refused_at).await?;

    let new_answers = execute(tenpay, &transfers, BatchAttempt::Final).await?;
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
    let mut indexes = Vec::new();
    let mut chain_start = 0;
    let mut has_underfunded = false;

    for (index, ((is_linked, _), answer)) in transfers.iter().zip(answers).enumerate() {
        has_underfunded |= is_underfunded(answer);
        if !is_linked {
            if has_underfunded {
                indexes.extend(chain_start..=index);
            }
            chain_start = index + 1;
            has_underfunded = false;
        }
    }
    indexes
}

/// The fen that each payer could spend if all its pending credits were booked. The balances are at
/// least as recent as `refused_at`. Unknown accounts are left out.
async fn funds_of_payers(
    tenpay: &Tenpay,
    transfers: &[LinkedTransfer],
    refused_at: Instant,
) -> Result<BTreeMap<AccountId, i64>, Failure> {
    let payers: BTreeSet<AccountId> =
        transfers.iter().map(|(_, transfer)| transfer.debit).collect();
    let mut funds = BTreeMap::new();
    for payer in payers {
        match tenpay.accounts.read_bounded_stale(payer, refused_at.elapsed()).await {
            Ok(view) => {
                funds
                    .insert(payer, view.account.available().0.saturating_add(view.balance.pending));
            }
            Err(failure) if failure == Failure::from(Refusal::AccountUnknown) => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(funds)
}

/// The fen that each payer needs for `transfers`. A chain that `funds` cannot cover is left out: it
/// is refused in any case, so the batch must not wait for its credits.
fn owed_by_payers(
    transfers: &[LinkedTransfer],
    mut funds: BTreeMap<AccountId, i64>,
) -> BTreeMap<AccountId, i64> {
    let mut owed = BTreeMap::new();
    for chain in transfers.split_inclusive(|(is_linked, _)| !is_linked) {
        if !can_cover(chain, &funds) {
            continue;
        }
        // A later chain may spend what this one pays in. What this one takes stays in `funds`,
        // because it may still be refused for another reason.
        for (_, Transfer { debit, credit, money, .. }) in chain {
            add_fen(&mut owed, *debit, money.amount.0);
            add_fen(&mut funds, *credit, money.amount.0);
        }
    }
    owed
}

/// Whether each transfer is covered by `funds` and by the transfers before it in the chain.
fn can_cover(chain: &[LinkedTransfer], funds: &BTreeMap<AccountId, i64>) -> bool {
    let mut spent = BTreeMap::new();
    for (_, Transfer { debit, credit, money, .. }) in chain {
        add_fen(&mut spent, *debit, money.amount.0);
        if spent.get(debit).unwrap_or(&0) > funds.get(debit).unwrap_or(&0) {
            return false;
        }
        add_fen(&mut spent, *credit, money.amount.0.saturating_neg());
    }
    true
}

fn add_fen(sums: &mut BTreeMap<AccountId, i64>, account: AccountId, fen: i64) {
    let sum = sums.entry(account).or_default();
    *sum = sum.saturating_add(fen);
}

/// Books pending credits until each payer's balance covers the amount in `owed`, or none are left.
/// Errors: `NotApplied` if they are not booked within `PENDING_CREDITS_TIMEOUT`.
async fn book_pending(
    tenpay: &Tenpay,
    owed: BTreeMap<AccountId, i64>,
    refused_at: Instant,
) -> Result<(), Failure> {
    let payers = owed
        .into_iter()
        .map(|(payer, fen)| tenpay.pending.settle_for_payment(payer, fen, refused_at));
    let booking =
        futures::stream::iter(payers).buffer_unordered(MAX_CONCURRENT_PAYERS).try_collect::<()>();
    timeout(PENDING_CREDITS_TIMEOUT, booking).await.unwrap_or_else(|_| Err(credits_not_booked()))
}

#[cfg(test)]
mod tests {
    use redpacket_ledger::{JournalNumber, Money, TransferId};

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
