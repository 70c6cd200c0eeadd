//! Finds the payments between a recovered set and another one that only the other one knows, and
//! books them again; see [`Repair`]. The clearing accounts give their serial numbers, and the other
//! set's journal has their details.
//!
//! What the recovered set had sent is booked first. A transfer that it had received may be
//! reversed, and that reversal needs a serial number that the other set has not seen.

use std::ops::RangeInclusive;

use redpacket_ledger::limits::{MAX_PAGE_ITEMS, MAX_REPAIRS};
use redpacket_ledger::{
    Account, AccountBody, AccountId, AccountKey, Command, Currency, IdempotencyKey, JournalEntry,
    JournalNumber, LedgerView, LostPayment, OrderId, OrderState, PAYMENT_CODE, PaymentId,
    REFUND_CODE, Repair, ReplyBody, UNKNOWN_ACCOUNT,
};
use redpacket_packets::{SetId, read};
use tercet_machine::{LoadError, ShardId};

use crate::audit::clearing::{Clearing, GetClearing};
use crate::failure::{Failure, unexpected};
use crate::limits::COMMAND_TIMEOUT;
use crate::sets::{SetCall, SetShards, Sets};

/// Describes each payment with `peer` that `set` has lost, and books it if `books_differences` is
/// set.
pub(super) async fn reconcile(
    sets: &Sets,
    set: SetId,
    peer: SetId,
    books_differences: bool,
) -> Result<Vec<String>, Failure> {
    // The recovered set is read last, so that it does not look behind if its ledger is writable.
    let other = sets.call(peer, GetClearing { peer: set.ledger_shard() }).await?;
    let own = sets.call(set, GetClearing { peer: peer.ledger_shard() }).await?;
    let lost = find_lost(sets, set, peer, &own, &other).await?;

    let mut texts = Vec::new();
    for repairs in lost.chunks(MAX_REPAIRS) {
        let call = RepairPayments { repairs: repairs.to_vec(), books_differences };
        texts.extend(sets.call(set, call).await?.texts);
    }
    Ok(texts)
}

/// Reads the journal of `peer` backwards, until it has all payments that `own` lacks.
async fn find_lost(
    sets: &Sets,
    set: SetId,
    peer: SetId,
    own: &Clearing,
    other: &Clearing,
) -> Result<Vec<Repair>, Failure> {
    let lost_received = other.lost_in(own);
    let mut missing = 0;
    for (currency, account) in &other.accounts {
        let own = own.account(*currency);
        missing += account.received.saturating_sub(own.sent);
        if lost_received > 0 {
            missing += account.sent.saturating_sub(own.received);
        }
    }

    let mut sent = Vec::new();
    let mut received = Vec::new();
    let mut before = JournalNumber(u64::MAX);
    while missing > 0 {
        if before <= JournalNumber(1) {
            let what = format!("the journal of set {peer} lacks {missing} payments with set {set}");
            return Err(Failure::NotApplied(what));
        }

        let PaymentPage { first, repairs } =
            sets.call(peer, ListPayments { peer: set.ledger_shard(), before }).await?;
        for repair in repairs.into_iter().rev() {
            match repair {
                Repair::Sent(LostPayment { serial, money, .. }) => {
                    let last_known = own.account(money.currency).sent;
                    if serial <= last_known || serial > other.account(money.currency).received {
                        continue;
                    }
                    sent.push(repair);
                }
                Repair::Received(LostPayment { serial, money, .. })
                | Repair::Returned(LostPayment { serial, money, .. })
                    if lost_received > 0 =>
                {
                    let last_known = own.account(money.currency).received;
                    if serial <= last_known || serial > other.account(money.currency).sent {
                        continue;
                    }
                    received.push(repair);
                }
                _ => continue,
            }
            missing = missing.saturating_sub(1);
        }
        before = first;
    }

    // Of the payments that `set` has not received, the lost ones are the oldest. The later ones are
    // still in the outbox.
    let received =
        received.into_iter().rev().take(usize::try_from(lost_received).unwrap_or(usize::MAX));
    Ok(sent.into_iter().rev().chain(received).collect())
}

/// Describes each currency in which the two sets disagree on what they owe each other. An audit
/// compares that only while nothing is in transit, but payments to a read-only set stay in transit.
pub(super) async fn compare_amounts(
    sets: &Sets,
    set: SetId,
    peer: SetId,
) -> Result<Vec<String>, Failure> {
    let other = sets.call(peer, GetClearing { peer: set.ledger_shard() }).await?;
    let own = sets.call(set, GetClearing { peer: peer.ledger_shard() }).await?;

    let mut texts = Vec::new();
    for (&currency, own) in &own.accounts {
        let other = other.account(currency);
        // Either a ledger has moved on between the two reads, or an audit reports these counts.
        if own.received > other.sent || other.received > own.sent {
            continue;
        }

        let leaving = sum_sent(sets, set, peer, currency, other.received + 1..=own.sent).await?;
        let coming = sum_sent(sets, peer, set, currency, own.received + 1..=other.sent).await?;
        let gap = i128::from(own.balance_fen) + i128::from(other.balance_fen) - leaving - coming;
        if gap != 0 {
            texts.push(format!("its books and those of set {peer} differ by {gap} fen"));
        }
    }
    Ok(texts)
}

/// The sum of the payments from one set to another that have these serial numbers.
async fn sum_sent(
    sets: &Sets,
    from: SetId,
    to: SetId,
    currency: Currency,
    serials: RangeInclusive<u64>,
) -> Result<i128, Failure> {
    let mut sum = 0;
    let mut missing = serials.clone().count();
    let mut before = JournalNumber(u64::MAX);

    while missing > 0 && before > JournalNumber(1) {
        let page = sets.call(from, ListPayments { peer: to.ledger_shard(), before }).await?;
        for repair in page.repairs {
            if let Repair::Received(payment) | Repair::Returned(payment) = repair
                && payment.money.currency == currency
                && serials.contains(&payment.serial)
            {
                sum += i128::from(payment.money.amount.0);
                missing = missing.saturating_sub(1);
            }
        }
        before = page.first;
    }
    Ok(sum)
}

/// Reads the page of the journal before an entry. Replies with the number of its first entry, and
/// with its payments to and from `peer`, each as the repair that `peer` would need for it.
#[derive(bilrost::Message)]
pub(crate) struct ListPayments {
    #[bilrost(1)]
    peer: ShardId,
    #[bilrost(2)]
    before: JournalNumber,
}

#[derive(bilrost::Message)]
pub(crate) struct PaymentPage {
    #[bilrost(1)]
    first: JournalNumber,
    #[bilrost(2)]
    repairs: Vec<Repair>,
}

impl SetCall for ListPayments {
    type Service = SetShards;
    type Reply = PaymentPage;

    async fn run(self, shards: &SetShards) -> Result<Self::Reply, Failure> {
        let read = shards.ledger.read_linearizable(|state| {
            let ledger = LedgerView::over(state.rows);
            let end = self.before.min(ledger.last_entry()?.next());
            let first = JournalNumber(end.0.saturating_sub(MAX_PAGE_ITEMS as u64).max(1));

            let mut repairs = Vec::new();
            for (number, entry) in ledger.journal(first, MAX_PAGE_ITEMS)?.entries {
                if number < end
                    && let Some(repair) = repair_for(&ledger, shards.id, self.peer, &entry)?
                {
                    repairs.push(repair);
                }
            }
            Ok::<_, LoadError>((first, repairs))
        });
        let (first, mut repairs) = read.await?;

        shards.packets.catch_up().await?;
        // The journal has no payee for a share that went to another set, but the claim names its
        // user.
        for repair in &mut repairs {
            if let Repair::Received(LostPayment { id: PaymentId::Share(id), payee, .. }) = repair
                && let Ok(share) = u16::try_from(id.share)
                && let Some((claim, _)) =
                    shards.packets.read_local(|state| read::credit(state.rows, id.packet, share))?
            {
                *payee = claim.user.account();
            }
        }
        Ok(PaymentPage { first, repairs })
    }
}

const fn customer(account: AccountKey) -> AccountId {
    if let AccountKey::Customer(id) = account { id } else { UNKNOWN_ACCOUNT }
}

/// What `peer` must book if it has lost its side of `entry`, as far as the ledger of `own` knows
/// it.
fn repair_for(
    ledger: &LedgerView<'_>,
    own: SetId,
    peer: ShardId,
    entry: &JournalEntry,
) -> Result<Option<Repair>, LoadError> {
    let JournalEntry { money, code, memo, serial, .. } = *entry;
    let Some((shard, id)) = entry.received_payment().or(entry.sent_payment()) else {
        return Ok(None);
    };
    if shard != peer {
        return Ok(None);
    }

    let payer = customer(entry.debit);
    let payee = customer(entry.credit);
    let mut payment =
        LostPayment { peer: own.ledger_shard(), id, serial, money, code, memo, payer, payee };
    if entry.received_payment().is_some() {
        return Ok(Some(Repair::Sent(payment)));
    }

    if let PaymentId::Transfer(id) = id {
        if ledger.transfer(IdempotencyKey::IncomingReversal(peer, id))?.is_some() {
            return Ok(Some(Repair::Returned(payment)));
        }
        if code == REFUND_CODE
            && let Some(OrderState::Paid(paid)) =
                ledger.order(OrderId(memo))?.map(|order| order.state)
        {
            payment.payee = paid.payer;
        }
    }
    Ok(Some(Repair::Received(payment)))
}

/// Completes repairs with what the recovered set knows, and books them if `books_differences` is
/// set. Replies with their descriptions.
#[derive(bilrost::Message)]
pub(crate) struct RepairPayments {
    #[bilrost(1)]
    repairs: Vec<Repair>,
    #[bilrost(2)]
    books_differences: bool,
}

#[derive(bilrost::Message)]
pub(crate) struct Descriptions {
    #[bilrost(1)]
    texts: Vec<String>,
}

impl SetCall for RepairPayments {
    type Service = SetShards;
    type Reply = Descriptions;

    async fn run(self, shards: &SetShards) -> Result<Descriptions, Failure> {
        let read = shards.ledger.read_linearizable(|state| {
            let ledger = LedgerView::over(state.rows);
            self.repairs.iter().map(|repair| complete(&ledger, *repair)).collect::<Result<_, _>>()
        });
        let repairs: Vec<Repair> = read.await?;
        let texts: Vec<String> = repairs.iter().filter_map(describe).collect();

        if self.books_differences {
            for text in &texts {
                tracing::warn!(set = shards.id.0, "booking a difference: {text}");
            }
            book(shards, repairs).await?;
        }
        Ok(Descriptions { texts })
    }
}

/// Adds the customer of this set to a repair, where a row names one.
fn complete(ledger: &LedgerView<'_>, repair: Repair) -> Result<Repair, LoadError> {
    Ok(match repair {
        Repair::Sent(payment @ LostPayment { id: PaymentId::Share(share), .. }) => {
            match ledger.account(AccountKey::Escrow(share.packet))? {
                Some(Account { body: AccountBody::Escrow { payer, .. }, .. }) => {
                    Repair::Sent(LostPayment { payer, ..payment })
                }
                _ => repair,
            }
        }
        Repair::Received(payment @ LostPayment { id: PaymentId::Reversal(id), .. }) => {
            match ledger.entry_of(IdempotencyKey::Client(id))?.map(|entry| entry.debit) {
                None | Some(AccountKey::Issue(_)) => Repair::Returned(payment),
                Some(payer) => Repair::Received(LostPayment { payee: customer(payer), ..payment }),
            }
        }
        Repair::Received(payment @ LostPayment { id: PaymentId::Transfer(id), .. }) => {
            if ledger.transfer(IdempotencyKey::Reversal(payment.peer, id))?.is_some() {
                Repair::Returned(payment)
            } else if payment.code == PAYMENT_CODE
                && let Some(order) = ledger.order(OrderId(payment.memo))?
            {
                Repair::Received(LostPayment { payee: order.merchant, ..payment })
            } else {
                repair
            }
        }
        _ => repair,
    })
}

/// A line for the operator: the payment, and how it is booked.
fn describe(repair: &Repair) -> Option<String> {
    let (direction, payment) = match repair {
        Repair::Sent(payment) => ("to", payment),
        Repair::Received(payment) | Repair::Returned(payment) => ("from", payment),
        Repair::Credit(_) | Repair::Refund(_) => return None,
    };

    let LostPayment { id, money, payer, payee, .. } = *payment;
    let name = match id {
        PaymentId::Share(id) => format!("share {} of packet {:032x}", id.share, id.packet.bits()),
        PaymentId::Transfer(id) => format!("transfer {:032x}", id.0),
        PaymentId::Reversal(id) => format!("the reversal of transfer {:032x}", id.0),
    };

    let is_reversible = matches!(id, PaymentId::Transfer(_)) && payment.code != REFUND_CODE;
    let action = match repair {
        Repair::Sent(_) if payer != UNKNOWN_ACCOUNT => {
            "take it from the packet's escrow".to_owned()
        }
        Repair::Sent(_) => "take it from the issue account, as the operator's loss".to_owned(),
        Repair::Returned(_) => "it was reversed, so give it to the issue account".to_owned(),
        _ if payee != UNKNOWN_ACCOUNT => format!("credit it to account {:032x}", payee.0),
        _ if is_reversible && payer != UNKNOWN_ACCOUNT => {
            format!("return it to account {:032x}", payer.0)
        }
        _ => "put it into a suspense account".to_owned(),
    };

    let peer = SetId::of_shard(payment.peer)?;
    Some(format!("it has lost {name}, {} {direction} set {peer}; {action}", money.amount))
}

/// Books repairs in the ledger of this set. Errors: also `Unknown` if it does not book all of them.
pub(super) async fn book(shards: &SetShards, repairs: Vec<Repair>) -> Result<(), Failure> {
    let count = repairs.len();
    match shards.ledger.propose(&Command::Repair(repairs), COMMAND_TIMEOUT).await?.reply.body {
        ReplyBody::Repaired(booked) if booked as usize == count => Ok(()),
        ReplyBody::Repaired(booked) => Err(Failure::Unknown(format!(
            "set {} has booked only {booked} of {count} differences; run the command again",
            shards.id
        ))),
        other => Err(unexpected(&other)),
    }
}
