//! Looks up what a statement line is about: a packet or a merchant's order. The ledger stores only
//! ids, but a statement also shows texts such as the greeting and the sender's name.

use std::collections::BTreeMap;

use futures::future::join_all;
use redpacket_ledger::{
    AccountKey, EntryKind, IdempotencyKey, JournalNumber, LedgerView, OrderId, StatementLine,
    TransferId,
};
use redpacket_packets::{Packet, PacketId, SetId, credit_id, read, refund_id};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::limits::ORDER_SUBJECT_TIMEOUT;
use crate::sets::{SetCall, SetShards};

/// The subject of a line. Fields that do not apply are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, bilrost::Message)]
pub(crate) struct LineSubject {
    #[bilrost(1)]
    pub(crate) packet: Option<PacketId>,
    #[bilrost(2)]
    pub(crate) order: Option<OrderId>,
    /// The merchant's order number.
    #[bilrost(3)]
    pub(crate) order_number: String,
    /// The greeting of the packet, or the subject of the order.
    #[bilrost(4)]
    pub(crate) title: String,
    /// The name of the packet's sender.
    #[bilrost(5)]
    pub(crate) sender_name: String,
    /// The name of the order's merchant.
    #[bilrost(6)]
    pub(crate) merchant_name: String,
}

/// The kind of a line, as the API names it.
pub(crate) const fn kind_name(line: &StatementLine) -> &'static str {
    match line.kind {
        EntryKind::Funded => "funded",
        EntryKind::Withdrawn => "withdrawn",
        EntryKind::Transfer => "transfer",
        EntryKind::Packet => "packet_sent",
        EntryKind::Credit => "share_received",
        EntryKind::Refund => "packet_refunded",
        EntryKind::Reversal => "returned",
        EntryKind::Payment if line.entry.code == redpacket_ledger::REFUND_CODE => "order_refunded",
        EntryKind::Payment => "order_paid",
    }
}

/// The id under which the APIs show the transfer with this idempotency key.
pub(crate) fn transfer_id(key: IdempotencyKey) -> TransferId {
    match key {
        IdempotencyKey::Client(id)
        | IdempotencyKey::IncomingTransfer(_, id)
        | IdempotencyKey::Reversal(_, id)
        | IdempotencyKey::IncomingReversal(_, id) => id,
        IdempotencyKey::Order(order) => TransferId(order.0),
        IdempotencyKey::Credit(share) | IdempotencyKey::IncomingShare(_, share) => {
            credit_id(share.packet, u16::try_from(share.share).unwrap_or(u16::MAX))
        }
        IdempotencyKey::Refund(packet) => refund_id(packet),
    }
}

/// The subjects of the lines of a page. Orders are looked up in their merchants' sets; if one does
/// not answer, its lines have no texts.
pub(crate) async fn subjects_of(
    shards: &SetShards,
    lines: &[StatementLine],
) -> Result<Vec<LineSubject>, Failure> {
    let mut subjects =
        lines.iter().map(|line| subject_of(shards, line)).collect::<Result<Vec<_>, _>>()?;

    for found in subjects_in_other_sets(shards, lines).await.flat_map(|reply| reply.subjects) {
        for subject in &mut subjects {
            if subject.packet.is_none() && subject.order == found.order {
                subject.clone_from(&found);
            }
        }
    }

    // If no order was found for a reversal, its memo may not be an order id at all.
    for (subject, line) in subjects.iter_mut().zip(lines) {
        if line.kind == EntryKind::Reversal && subject.order_number.is_empty() {
            *subject = LineSubject::default();
        }
    }
    Ok(subjects)
}

/// Asks the other sets for the orders that `lines` mention. Returns the replies that arrive in
/// time.
async fn subjects_in_other_sets(
    shards: &SetShards,
    lines: &[StatementLine],
) -> impl Iterator<Item = OrderSubjects> + use<> {
    let mut orders_by_set: BTreeMap<SetId, Vec<OrderId>> = BTreeMap::new();
    for order in lines.iter().filter_map(order_of) {
        orders_by_set.entry(SetId::of(order.0)).or_default().push(order);
    }
    orders_by_set.remove(&shards.id);

    let calls = orders_by_set.into_iter().map(|(set, orders)| {
        timeout(ORDER_SUBJECT_TIMEOUT, shards.sets.call(set, GetOrderSubjects { orders }))
    });
    join_all(calls).await.into_iter().filter_map(|reply| reply.ok()?.ok())
}

/// The order that a line may be about. A reversal keeps the memo of its transfer, which is an order
/// id only if that was a payment.
fn order_of(line: &StatementLine) -> Option<OrderId> {
    let may_have_order = matches!(line.kind, EntryKind::Payment | EntryKind::Reversal);
    if may_have_order && line.entry.memo != 0 { Some(OrderId(line.entry.memo)) } else { None }
}

/// Looks up orders of the set's merchants.
#[derive(bilrost::Message)]
pub(crate) struct GetOrderSubjects {
    #[bilrost(1)]
    orders: Vec<OrderId>,
}

#[derive(bilrost::Message)]
pub(crate) struct OrderSubjects {
    #[bilrost(1)]
    subjects: Vec<LineSubject>,
}

impl SetCall for GetOrderSubjects {
    type Service = SetShards;
    type Reply = OrderSubjects;

    async fn run(self, shards: &SetShards) -> Result<OrderSubjects, Failure> {
        let subjects = self.orders.into_iter().map(|order| order_subject(shards, order));
        Ok(OrderSubjects { subjects: subjects.collect::<Result<_, _>>()? })
    }
}

/// Looks up the packet or order of a line in local rows.
pub(crate) fn subject_of(shards: &SetShards, line: &StatementLine) -> Result<LineSubject, Failure> {
    if let Some(order) = order_of(line) {
        return order_subject(shards, order);
    }

    let packet = match (original_key(shards, line)?, line.entry.credit) {
        (IdempotencyKey::Order(_), AccountKey::Escrow(packet))
        | (IdempotencyKey::Refund(packet), _) => packet,
        (IdempotencyKey::Credit(share) | IdempotencyKey::IncomingShare(_, share), _) => {
            share.packet
        }
        _ => return Ok(LineSubject::default()),
    };

    shards.packets.read_local(|state| {
        let Some(Packet { terms, sender_name, .. }) =
            read::packet_in(state.rows, shards.id, packet)?
        else {
            // The packet was dropped, or is not created yet.
            return Ok(LineSubject { packet: Some(packet), ..LineSubject::default() });
        };
        Ok::<_, tercet_machine::LoadError>(LineSubject {
            packet: Some(packet),
            order: Some(terms.reference),
            order_number: String::new(),
            merchant_name: String::new(),
            title: terms.greeting,
            sender_name,
        })
    })
}

/// The key of a line's entry. For money that has waited in the suspense account, it is that of the
/// entry that put it there, whose number is the memo.
fn original_key(shards: &SetShards, line: &StatementLine) -> Result<IdempotencyKey, Failure> {
    let entry = &line.entry;
    let (AccountKey::Suspense(_), IdempotencyKey::Client(_), Ok(number)) =
        (entry.debit, entry.key, u64::try_from(entry.memo).map(JournalNumber))
    else {
        return Ok(entry.key);
    };

    shards.ledger.read_local(|state| {
        let view = LedgerView::over(state.rows);
        // An account to which the money was redirected must not learn about the packet.
        if view.redirection(number)?.is_some() {
            return Ok(entry.key);
        }
        view.journal_entry(number)
            .map(|original| original.map_or(entry.key, |original| original.key))
    })
}

fn order_subject(shards: &SetShards, order: OrderId) -> Result<LineSubject, Failure> {
    let mut subject = LineSubject { order: Some(order), ..LineSubject::default() };
    let ledger = &shards.ledger;
    let Some(row) = ledger.read_local(|state| LedgerView::over(state.rows).order(order))? else {
        return Ok(subject);
    };

    let merchant =
        ledger.read_local(|state| LedgerView::over(state.rows).merchant(row.merchant))?;
    subject.order_number = String::from_utf8_lossy(&row.number).into_owned();
    subject.title = String::from_utf8_lossy(&row.subject).into_owned();
    subject.merchant_name = merchant.name;
    Ok(subject)
}
