//! Looks up what a statement line is about: a packet or a merchant's order. The ledger stores only
//! ids, but a statement also shows texts such as the greeting and the sender's name.

use redpacket_ledger::{AccountKey, EntryKind, IdempotencyKey, LedgerView, OrderId, StatementLine};
use redpacket_packets::{PacketId, read};

use crate::failure::Failure;
use crate::shard_map::ShardMap;

/// The subject of a line. Fields that do not apply are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LineSubject {
    pub(crate) packet: Option<PacketId>,
    pub(crate) order: Option<OrderId>,
    /// The merchant's order number.
    pub(crate) order_number: String,
    /// The greeting of the packet, or the subject of the order.
    pub(crate) title: String,
    /// The name of the packet's sender.
    pub(crate) sender_name: String,
    /// The name of the order's merchant.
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

/// Looks up the packet or order of a line in local rows.
pub(crate) fn subject_of(shards: &ShardMap, line: &StatementLine) -> Result<LineSubject, Failure> {
    if line.kind == EntryKind::Payment {
        // The memo of an order's payment or refund holds the order id.
        return order_subject(shards, OrderId(line.entry.memo));
    }
    let packet = match (line.entry.key, line.entry.credit) {
        (IdempotencyKey::Order(_), AccountKey::Escrow(packet))
        | (IdempotencyKey::Refund(packet), _) => packet,
        (IdempotencyKey::Credit(share) | IdempotencyKey::IncomingShare(_, share), _) => {
            share.packet
        }
        _ => return Ok(LineSubject::default()),
    };
    let packet = PacketId::new(packet.0);
    shards.packet_for(packet).read_local(|state| {
        let Some(terms) = read::terms(state.rows, packet)? else {
            // The packet was dropped, or is not created yet.
            return Ok(LineSubject { packet: Some(packet), ..LineSubject::default() });
        };
        // The stored packet may belong to another payer that has used the same packet id. Its
        // details must not be shown for this line.
        let payer_wallet = AccountKey::Customer(redpacket_ledger::AccountId(terms.payer.0));
        if line.kind != EntryKind::Credit
            && ![line.entry.debit, line.entry.credit].contains(&payer_wallet)
        {
            return Ok(LineSubject::default());
        }
        let sender = read::user(state.rows, terms.sender)?;
        Ok::<_, tercet_machine::LoadError>(LineSubject {
            packet: Some(packet),
            order: Some(OrderId(terms.order.0)),
            order_number: String::new(),
            merchant_name: String::new(),
            title: terms.greeting,
            sender_name: sender.map(|sender| sender.name).unwrap_or_default(),
        })
    })
}

fn order_subject(shards: &ShardMap, order: OrderId) -> Result<LineSubject, Failure> {
    let mut subject = LineSubject { order: Some(order), ..LineSubject::default() };
    for shard in shards.ledger_shards() {
        if let Some(row) = shard.read_local(|state| LedgerView::over(state.rows).order(order))? {
            subject.order_number = String::from_utf8_lossy(&row.number).into_owned();
            subject.title = String::from_utf8_lossy(&row.subject).into_owned();
            let merchant =
                shard.read_local(|state| LedgerView::over(state.rows).merchant(row.merchant));
            subject.merchant_name = merchant?.name;
            break;
        }
    }
    Ok(subject)
}
