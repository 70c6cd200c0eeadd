//! Creation of packets, and refunds of payments without a packet.
//!
//! The sender pays first. The ledger writes a record of the payment to its outbox. That record is
//! delivered at least once, and triggers the creation of the packet. Servers call [`check_terms`]
//! before the payment, because a refusal here means that the payment must be refunded.
//!
//! If the record was lost, [`refund_orphaned_payment`] creates a closed packet under the id of the
//! missing one, and the payment is refunded. If the record arrives later, its creation is refused
//! because the id is in use. So a payment is never both refunded and paid out as shares.

use std::collections::BTreeSet;

use bytes::Bytes;
use redpacket_types::{Fen, PacketId};
use tercet_machine::{Layout, Tagged};

use crate::command::{OrphanedPayment, Reply};
use crate::expiry::close;
use crate::limits::{
    MAX_LIFETIME_MS, MAX_SHARE_FEN, MAX_SHARES, MAX_TOTAL_FEN, MIN_LIFETIME_MS, MIN_SHARE_FEN,
};
use crate::machine::CommandContext;
use crate::notice::Notice;
use crate::packet::{Audience, Packet, PacketProgress, PacketTerms, PacketType};
use crate::refusal::Refusal;
use crate::retention::check_fence;
use crate::rows;
use crate::user::User;

/// The row that maps an order to the packet that it paid for.
#[derive(bilrost::Message)]
pub(crate) struct OrderPacket(pub(crate) PacketId);

impl Tagged for OrderPacket {}

/// Checks the terms of a packet, except whether its users and chat exist.
///
/// Refuses, in this order: `GreetingTooLong`, `CoverTooLong`, `BadShares`, `TooManyShares`,
/// `ShareBelowOneFen`, `ShareAboveLimit`, `BadTotal`, `BadLifetime`, `SenderIsRecipient`.
pub fn check_terms(terms: &PacketTerms) -> Result<(), Refusal> {
    terms.check_sizes()?;

    let has_valid_shares = match &terms.kind {
        PacketType::Direct { .. } => terms.shares == 1,
        PacketType::Exclusive { users, .. } => {
            terms.shares >= 1 && users.len() == usize::from(terms.shares)
        }
        PacketType::GroupEqual { .. } | PacketType::GroupLucky { .. } => terms.shares >= 1,
    };
    if !has_valid_shares {
        return Err(Refusal::BadShares);
    }
    if terms.shares > MAX_SHARES {
        return Err(Refusal::TooManyShares);
    }

    check_total(terms.total, terms.shares, terms.kind.is_lucky())?;
    if !(MIN_LIFETIME_MS..=MAX_LIFETIME_MS).contains(&terms.lifetime_ms) {
        return Err(Refusal::BadLifetime);
    }
    if terms.kind == (PacketType::Direct { recipient: terms.sender }) {
        return Err(Refusal::SenderIsRecipient);
    }
    Ok(())
}

/// Checks that `total` can be divided into `shares` valid shares.
fn check_total(total: Fen, shares: u16, is_lucky: bool) -> Result<(), Refusal> {
    let count = i64::from(shares);
    if total.0 < count.saturating_mul(MIN_SHARE_FEN) {
        return Err(Refusal::ShareBelowOneFen);
    }
    if total.0 > count.saturating_mul(MAX_SHARE_FEN) {
        return Err(Refusal::ShareAboveLimit);
    }
    if !is_lucky && total.0.checked_rem(count) != Some(0) {
        return Err(Refusal::BadTotal);
    }
    Ok(())
}

/// Creates a packet. Refuses: `AlreadyExists`, `CreationTooLate`; the refusals of [`check_terms`];
/// `UserUnknown`. Servers check the chat before the payment: a sender who leaves it afterwards has
/// still sent the packet.
pub(crate) fn create(
    context: &mut CommandContext<'_>,
    id: PacketId,
    terms: PacketTerms,
    fence: u64,
    mut audience: Audience,
) -> Result<Reply, Refusal> {
    if let Some(existing) = rows::get::<Packet>(context.rows, &rows::packet(id)) {
        let is_same = existing.terms == terms;
        return if is_same { Ok(created_reply(&existing)) } else { Err(Refusal::AlreadyExists) };
    }
    if context.rows.get(&rows::order(terms.order)).is_some() {
        return Err(Refusal::AlreadyExists);
    }

    check_fence(context, fence)?;
    check_terms(&terms)?;
    let sender =
        rows::get::<User>(context.rows, &rows::user(terms.sender)).ok_or(Refusal::UserUnknown)?;

    if let PacketType::Direct { recipient } = terms.kind {
        if recipient.set() == id.set() {
            context.check_user(recipient)?;
        }
        audience = Audience { last_membership: 0, sets: [recipient.set()].into() };
    }
    audience.sets.remove(&id.set());

    Ok(created_reply(&insert_packet(context, id, terms, sender, audience)))
}

/// Writes the rows and index entries of a new packet.
fn insert_packet(
    context: &mut CommandContext<'_>,
    id: PacketId,
    terms: PacketTerms,
    mut sender: User,
    audience: Audience,
) -> Packet {
    context.counts.create(terms.total);
    let number = context.counts.packets;
    let sender_name = sender.name.clone();
    let packet = Packet { created: context.now(), terms, number, audience, sender_name };
    let terms = &packet.terms;
    sender.count_sent(terms.total, context.now());

    let rows = &mut *context.rows;
    rows.put(rows::user(terms.sender), sender.to_bytes());
    rows.put(rows::order(terms.order), OrderPacket(id).to_bytes());
    rows.put(rows::packet(id), packet.to_bytes());
    rows.put(rows::progress(id), PacketProgress::new(terms.total).to_bytes());
    rows.put(rows::timed(rows::EXPIRY, packet.expires(), id), Bytes::new());
    rows.put(rows::listed(rows::SENT, terms.sender.0, packet.created, id), Bytes::new());
    if packet.is_listed_in(id.set()) {
        rows.put(rows::recipient_list_entry(&packet, id), Bytes::new());
    }

    // Each other set with recipients gets a copy.
    let Audience { last_membership, sets } = &packet.audience;
    if !sets.is_empty() {
        let audience = Audience { last_membership: *last_membership, sets: BTreeSet::new() };
        let notice = Notice::Sent { id, packet: Box::new(Packet { audience, ..packet.clone() }) };
        for set in sets {
            notice.post(context, *set);
        }
    }

    packet
}

const fn created_reply(packet: &Packet) -> Reply {
    Reply::Created { created: packet.created, expires: packet.expires() }
}

/// Creates a closed packet for a payment that has none, so that the payment is refunded. The real
/// recipients are unknown, so the sender is stored as the recipient.
///
/// Refuses: `AlreadyExists` (another account paid for the packet), `CreationTooLate`,
/// `ShareBelowOneFen`, `ShareAboveLimit`, `UserUnknown`.
pub(crate) fn refund_orphaned_payment(
    context: &mut CommandContext<'_>,
    payment: &OrphanedPayment,
) -> Result<Reply, Refusal> {
    let OrphanedPayment { order, sender, payer, total, fence } = *payment;
    let id = payment.packet();

    if let Some(existing) = rows::get::<Packet>(context.rows, &rows::packet(id)) {
        let is_same = existing.terms.payer == payer;
        return if is_same { Ok(created_reply(&existing)) } else { Err(Refusal::AlreadyExists) };
    }
    if context.rows.get(&rows::order(order)).is_some() {
        return Err(Refusal::AlreadyExists);
    }
    check_fence(context, fence)?;

    if total.0 < MIN_SHARE_FEN {
        return Err(Refusal::ShareBelowOneFen);
    }
    if total.0 > MAX_TOTAL_FEN {
        return Err(Refusal::ShareAboveLimit);
    }
    let user = rows::get::<User>(context.rows, &rows::user(sender)).ok_or(Refusal::UserUnknown)?;

    let terms = PacketTerms {
        order,
        reference: redpacket_types::OrderId::default(),
        sender,
        payer,
        kind: PacketType::Direct { recipient: sender },
        total,
        shares: 1,
        greeting: String::new(),
        cover: String::new(),
        passphrase: None,
        // A lifetime of zero marks the packet as orphaned: see `PacketTerms::is_orphaned`.
        lifetime_ms: 0,
    };

    let packet = insert_packet(context, id, terms, user, Audience::default());
    close(context, id, &packet, &mut PacketProgress::new(total));
    Ok(created_reply(&packet))
}
