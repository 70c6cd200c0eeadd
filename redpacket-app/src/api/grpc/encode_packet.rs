//! Encodes packets, claims, orders and statements as protobuf messages. Passphrases and their
//! hashes are never encoded.

use bytes::Bytes;
use redpacket_ledger::{IdempotencyKey, StatementLine as LedgerLine};
use redpacket_packets::lists::PacketItem;
use redpacket_packets::read::{PacketView, YearView};
use redpacket_packets::{
    ChatId, Credit, Packet as StoredPacket, PacketId, PacketPhase, PacketProgress, PacketType,
    Share,
};
use redpacket_packets::{Claim as StoredClaim, UserId};
use redpacket_proto::packet::v1 as wire;
use redpacket_proto::packet::v1::{
    Claim, CreditState, GetPacketReply, OrderReply, OrderState, Packet, PacketKind, PacketState,
    Received, StatementLine, StatementLineKind, StatementReply, YearTotals,
};
use tercet_machine::Layout as _;

use super::convert::wire_id;
use crate::packet::chats::ChatView;
use crate::packet::lists::ReceivedShare;
use crate::packet::settle::CreditStatus;
use crate::packet::visits::OpenedShare;
use crate::pay::packet_order::{PacketOrderState, PacketOrderStatus};

/// The share that a user has just opened.
pub(super) fn opened_share(opened: &OpenedShare) -> Claim {
    let credit = match opened.status {
        CreditStatus::Arrived => CreditState::Arrived,
        CreditStatus::Waiting => CreditState::Waiting,
        CreditStatus::Unknown => CreditState::Unknown,
    };
    Claim { credit: credit.into(), ..claimed_share(&opened.credit) }
}

/// A share, without the status of its credit.
pub(super) fn claimed_share(credit: &Credit) -> Claim {
    Claim {
        user: wire_id(credit.user.0),
        name: String::new(),
        share: u32::from(credit.share),
        fen: credit.fen.0,
        claimed_ms: credit.claimed.0,
        credit: CreditState::Unspecified.into(),
        credit_id: wire_id(credit.id().0),
    }
}

/// A stored share, with the status of its credit.
fn share(packet: PacketId, user: UserId, claim: StoredClaim, has_arrived: bool) -> Claim {
    Claim {
        user: wire_id(user.0),
        name: String::new(),
        share: u32::from(claim.share),
        fen: claim.fen.0,
        claimed_ms: claim.claimed.0,
        credit: if has_arrived { CreditState::Arrived } else { CreditState::Waiting }.into(),
        credit_id: wire_id(redpacket_packets::credit_id(packet, claim.share).0),
    }
}

pub(super) fn details(view: &PacketView) -> GetPacketReply {
    let PacketView { id, packet, progress, shares } = view;
    let claim = |(number, stored): (u16, &Share)| Claim {
        name: stored.name.clone(),
        ..share(*id, stored.user, stored.claim(number), stored.is_credited())
    };
    let has_luckiest = progress.luckiest(packet).is_some();
    GetPacketReply {
        packet: Some(self::packet(*id, packet, Some(progress))),
        claims: (1..).zip(shares).map(claim).collect(),
        luckiest_share: progress
            .largest
            .filter(|_| has_luckiest)
            .map_or(0, |largest| u32::from(largest.share)),
    }
}

/// An item of a list of packets.
pub(in crate::api) fn item(id: PacketId, item: &PacketItem) -> Packet {
    packet(id, &item.packet, item.progress.as_ref())
}

/// An item of the list of shares that a user has received.
pub(in crate::api) fn received(id: PacketId, user: UserId, received: &ReceivedShare) -> Received {
    let ReceivedShare { item, has_arrived } = received;
    let terms = &item.packet.terms;
    Received {
        packet: wire_id(id.bits()),
        sender: wire_id(terms.sender.0),
        sender_name: item.packet.sender_name.clone(),
        kind: wire_kind(&terms.kind).into(),
        claim: Some(share(id, user, item.claim, *has_arrived)),
        is_luckiest: item.is_luckiest,
    }
}

fn packet(id: PacketId, packet: &StoredPacket, progress: Option<&PacketProgress>) -> Packet {
    let terms = &packet.terms;
    let state = match progress.map(|progress| progress.phase) {
        None => PacketState::Unknown,
        Some(PacketPhase::Live) => PacketState::Live,
        Some(PacketPhase::SoldOut) => PacketState::SoldOut,
        Some(PacketPhase::RefundPending) => PacketState::Expired,
        Some(PacketPhase::Refunded) => PacketState::Refunded,
    };
    Packet {
        packet: wire_id(id.bits()),
        order: wire_id(terms.order.0),
        sender: wire_id(terms.sender.0),
        sender_name: packet.sender_name.clone(),
        kind: wire_kind(&terms.kind).into(),
        chat: terms.kind.chat().map_or_else(Bytes::new, |chat| wire_id(chat.0)),
        total_fen: terms.total.0,
        left_fen: progress.map_or(0, |progress| progress.left.0),
        shares: u32::from(terms.shares),
        shares_left: progress.map_or(0, |progress| progress.shares_left(packet).into()),
        greeting: terms.greeting.clone(),
        cover: terms.cover.clone(),
        has_passphrase: terms.passphrase.is_some(),
        state: state.into(),
        created_ms: packet.created.0,
        expires_ms: packet.expires().0,
    }
}

const fn wire_kind(kind: &PacketType) -> PacketKind {
    match kind {
        PacketType::Direct { .. } => PacketKind::Direct,
        PacketType::GroupEqual { .. } => PacketKind::GroupEqual,
        PacketType::GroupLucky { .. } => PacketKind::GroupLucky,
        PacketType::Exclusive { .. } => PacketKind::Exclusive,
    }
}

/// The yearly totals of sent packets, without the years that have none.
pub(super) fn sent_years(years: &[(u16, YearView)]) -> Vec<YearTotals> {
    let totals = years.iter().map(|(year, view)| YearTotals {
        year: u32::from(*year),
        count: view.totals.sent,
        fen: view.totals.sent_fen.0,
        luckiest: 0,
    });
    totals.filter(|totals| totals.count > 0).collect()
}

/// The yearly totals of received shares, without the years that have none.
pub(super) fn received_years(years: &[(u16, YearView)]) -> Vec<YearTotals> {
    let totals = years.iter().map(|(year, view)| YearTotals {
        year: u32::from(*year),
        count: view.totals.received,
        fen: view.totals.received_fen.0,
        luckiest: view.luckiest,
    });
    totals.filter(|totals| totals.count > 0).collect()
}

pub(super) fn order(status: &PacketOrderStatus) -> OrderReply {
    let state = match status.state {
        PacketOrderState::Absent => OrderState::Absent,
        PacketOrderState::Paid => OrderState::Paid,
        PacketOrderState::Sent => OrderState::Sent,
        PacketOrderState::Cancelled => OrderState::Cancelled,
        PacketOrderState::Refunded => OrderState::Refunded,
    };
    OrderReply {
        state: state.into(),
        packet: status.packet.map_or_else(Bytes::new, |packet| wire_id(packet.bits())),
        total_fen: status.total_fen,
        refunded_fen: status.refunded_fen,
        paid_ms: status.paid.0,
    }
}

pub(super) fn statement(page: &redpacket_ledger::StatementPage) -> StatementReply {
    StatementReply {
        lines: page.lines.iter().map(statement_line).collect(),
        next: page.next.map_or(0, |number| number.0),
    }
}

fn statement_line(line: &LedgerLine) -> StatementLine {
    let (kind, packet) = match line.entry.key {
        IdempotencyKey::Order(_) => (StatementLineKind::PacketSent, paid_packet_of(line)),
        IdempotencyKey::Credit(share) | IdempotencyKey::IncomingShare(_, share) => {
            (StatementLineKind::ShareReceived, Some(share.packet))
        }
        IdempotencyKey::Refund(packet) => (StatementLineKind::PacketRefunded, Some(packet)),
        _ if line.kind == redpacket_ledger::EntryKind::Payment => (payment_kind(line), None),
        IdempotencyKey::Client(_) => (client_transfer_kind(line), None),
        IdempotencyKey::IncomingTransfer(..)
        | IdempotencyKey::Reversal(..)
        | IdempotencyKey::IncomingReversal(..) => (StatementLineKind::Transfer, None),
    };
    StatementLine {
        number: line.number.0,
        kind: kind.into(),
        amount_fen: line.change.0,
        balance_fen: line.balance.0,
        transfer: transfer_id(line.entry.key),
        packet: packet.map_or_else(Bytes::new, |packet| wire_id(packet.0)),
        booked_ms: line.entry.at.0,
    }
}

/// The packet that the line pays for. The payment is credited to that packet's escrow account.
fn paid_packet_of(line: &LedgerLine) -> Option<redpacket_ledger::PacketId> {
    if let redpacket_ledger::AccountKey::Escrow(packet) = line.entry.credit {
        Some(packet)
    } else {
        None
    }
}

const fn payment_kind(line: &LedgerLine) -> StatementLineKind {
    if line.entry.code == redpacket_ledger::REFUND_CODE {
        StatementLineKind::OrderRefunded
    } else {
        StatementLineKind::OrderPaid
    }
}

const fn client_transfer_kind(line: &LedgerLine) -> StatementLineKind {
    match (line.entry.debit, line.entry.credit) {
        (redpacket_ledger::AccountKey::Issue(_), _) => StatementLineKind::Funded,
        (_, redpacket_ledger::AccountKey::Issue(_)) => StatementLineKind::Withdrawn,
        (
            redpacket_ledger::AccountKey::Customer(_),
            redpacket_ledger::AccountKey::Customer(_) | redpacket_ledger::AccountKey::Clearing(..),
        ) => StatementLineKind::Transfer,
        _ => StatementLineKind::Unspecified,
    }
}

/// The id under which the API shows the transfer with this idempotency key.
pub(in crate::api) fn transfer_id(key: IdempotencyKey) -> Bytes {
    match key {
        IdempotencyKey::Client(id)
        | IdempotencyKey::IncomingTransfer(_, id)
        | IdempotencyKey::Reversal(_, id)
        | IdempotencyKey::IncomingReversal(_, id) => wire_id(id.0),
        IdempotencyKey::Order(order) => wire_id(order.0),
        IdempotencyKey::Credit(share) | IdempotencyKey::IncomingShare(_, share) => {
            let number = u16::try_from(share.share).unwrap_or(u16::MAX);
            redpacket_packets::credit_id(PacketId::new(share.packet.0), number).to_bytes()
        }
        IdempotencyKey::Refund(packet) => {
            redpacket_packets::refund_id(PacketId::new(packet.0)).to_bytes()
        }
    }
}

/// The order state after a payment: `Sent` if the packet is already created, otherwise `Paid`.
pub(super) const fn paid_state(is_created: bool) -> wire::OrderState {
    if is_created { OrderState::Sent } else { OrderState::Paid }
}

pub(super) fn chat(id: ChatId, view: ChatView) -> wire::Chat {
    let ChatView { chat, invitation } = view;
    wire::Chat {
        chat: wire_id(id.0),
        name: chat.name,
        members: chat.members,
        owner: wire_id(chat.owner.0),
        invitation: invitation.map(|code| wire_id(code.0)).unwrap_or_default(),
        invitation_expires_ms: chat.invitation_expires.0,
    }
}
