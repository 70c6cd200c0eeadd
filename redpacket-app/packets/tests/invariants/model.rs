//! A simple reference model of the state machine, for the tests in `properties.rs`. It uses plain
//! collections instead of rows and indexes. It does not predict the amount of a share: it takes the
//! amount from the reply and checks that it is possible.

use std::collections::BTreeSet;

use redpacket_packets::{
    Command, Fen, OrphanedPayment, PacketId, PacketTerms, PacketType, Refund, Refusal, Reply,
    UserId, bounds, check_terms,
};
use tercet_machine::TimestampMs;

#[derive(Debug)]
struct ModelClaim {
    user: UserId,
    reply: Reply,
    fen: Fen,
}

#[derive(Debug)]
struct ModelPacket {
    id: PacketId,
    terms: PacketTerms,
    created: TimestampMs,
    claims: Vec<ModelClaim>,
    /// When the packet was closed with a refund.
    closed: Option<TimestampMs>,
}

impl ModelPacket {
    fn expires(&self) -> TimestampMs {
        self.created.plus(self.terms.lifetime_ms)
    }

    fn left(&self) -> Fen {
        self.terms.total.minus(self.claims.iter().map(|claim| claim.fen).sum())
    }

    fn is_sold_out(&self) -> bool {
        self.claims.len() == usize::from(self.terms.shares)
    }

    fn refund(&self, ended: TimestampMs) -> Refund {
        let (packet, payer) = (self.id, self.terms.payer);
        Refund { packet, payer, fen: self.left(), ended, is_undone: self.terms.is_orphaned() }
    }
}

/// The packets of users 1 to `users`, all in one chat.
#[derive(Debug)]
pub(crate) struct Model {
    users: BTreeSet<UserId>,
    packets: Vec<ModelPacket>,
}

impl Model {
    pub(crate) fn new(users: u128) -> Self {
        Self { users: (1..=users).map(UserId).collect(), packets: Vec::new() }
    }

    /// Checks the reply to `command` and applies it to the model.
    pub(crate) fn check(&mut self, command: &Command, now: TimestampMs, reply: &Reply) {
        let expected = match command {
            Command::CreatePacket { packet, terms, .. } => self.create(*packet, terms, now),
            Command::OpenPacket(open) => self.open(open.packet, open.user, now, reply),
            Command::MarkQueued { packet, share } | Command::MarkCredited { packet, share } => {
                let claims = self.find(*packet).map_or(0, |packet| packet.claims.len());
                let is_known = (1..=claims).contains(&usize::from(*share));
                if is_known { Ok(Reply::Done) } else { Err(Refusal::ClaimUnknown) }
            }
            Command::MarkRefunded { packet } => self.mark_refunded(*packet),
            Command::Tick { packets } => Ok(self.tick(packets, now)),
            Command::RefundOrphanedPayment(orphaned_payment) => {
                Ok(self.refund_orphaned_payment(orphaned_payment, now))
            }
            other => panic!("the model does not support {other:?}"),
        };
        assert_eq!(reply, &expected.unwrap_or_else(Reply::Refused), "{command:?}");
    }

    fn find(&mut self, id: PacketId) -> Option<&mut ModelPacket> {
        self.packets.iter_mut().find(|packet| packet.id == id)
    }

    fn create(
        &mut self,
        id: PacketId,
        terms: &PacketTerms,
        now: TimestampMs,
    ) -> Result<Reply, Refusal> {
        let created = |created: TimestampMs| Reply::Created {
            created,
            expires: created.plus(terms.lifetime_ms),
        };
        if let Some(existing) =
            self.packets.iter().find(|packet| packet.id == id || packet.terms.order == terms.order)
        {
            let is_same = existing.id == id && existing.terms == *terms;
            return if is_same {
                Ok(created(existing.created))
            } else {
                Err(Refusal::AlreadyExists)
            };
        }
        check_terms(terms)?;
        let claims = Vec::new();
        self.packets.push(ModelPacket {
            id,
            terms: terms.clone(),
            created: now,
            claims,
            closed: None,
        });
        Ok(created(now))
    }

    fn open(
        &mut self,
        id: PacketId,
        user: UserId,
        now: TimestampMs,
        reply: &Reply,
    ) -> Result<Reply, Refusal> {
        let is_registered = self.users.contains(&user);
        let packet = self.find(id).ok_or(Refusal::PacketUnknown)?;
        if !is_registered {
            return Err(Refusal::UserUnknown);
        }
        if let Some(claim) = packet.claims.iter().find(|claim| claim.user == user) {
            return Ok(claim.reply.clone());
        }
        let is_admitted = match &packet.terms.kind {
            PacketType::Direct { recipient } => *recipient == user,
            PacketType::Exclusive { users, .. } => users.contains(&user),
            PacketType::GroupEqual { .. } | PacketType::GroupLucky { .. } => true,
        };
        if !is_admitted {
            return Err(Refusal::NotRecipient);
        }
        if packet.is_sold_out() {
            return Err(Refusal::SoldOut);
        }
        if now >= packet.expires() {
            return Err(Refusal::Expired);
        }
        let Reply::Opened(credit) = reply else {
            panic!("{user:?} must get a share, not {reply:?}")
        };
        let shares_left =
            packet.terms.shares - u16::try_from(packet.claims.len()).expect("few claims");
        let (min, max) = bounds(packet.left(), shares_left);
        let is_possible = if packet.terms.kind.is_lucky() {
            min <= credit.fen && credit.fen <= max
        } else {
            credit.fen.0 * i64::from(packet.terms.shares) == packet.terms.total.0
        };
        assert!(
            is_possible,
            "{} cannot be drawn from {} with {shares_left} shares left",
            credit.fen,
            packet.left()
        );
        assert_eq!((credit.user, credit.claimed, credit.payer), (user, now, packet.terms.payer));
        assert_eq!(usize::from(credit.share), packet.claims.len() + 1);
        packet.claims.push(ModelClaim { user, reply: reply.clone(), fen: credit.fen });
        Ok(reply.clone())
    }

    fn mark_refunded(&mut self, id: PacketId) -> Result<Reply, Refusal> {
        let packet = self.find(id).ok_or(Refusal::PacketUnknown)?;
        if packet.closed.is_some() { Ok(Reply::Done) } else { Err(Refusal::NothingToRefund) }
    }

    /// All payments in the tests have the same payer, so the model never refuses this command.
    fn refund_orphaned_payment(
        &mut self,
        orphaned_payment: &OrphanedPayment,
        now: TimestampMs,
    ) -> Reply {
        let OrphanedPayment { order, sender, payer, total, .. } = *orphaned_payment;
        let id = PacketId::of_order(sender, order);
        if let Some(existing) = self.find(id) {
            return Reply::Created { created: existing.created, expires: existing.expires() };
        }
        let terms = PacketTerms {
            order,
            reference: redpacket_packets::OrderId::default(),
            sender,
            payer,
            kind: PacketType::Direct { recipient: sender },
            total,
            shares: 1,
            greeting: String::new(),
            cover: String::new(),
            passphrase: None,
            lifetime_ms: 0,
        };
        self.packets.push(ModelPacket {
            id,
            terms,
            created: now,
            claims: Vec::new(),
            closed: Some(now),
        });
        Reply::Created { created: now, expires: now }
    }

    fn tick(&mut self, packets: &[PacketId], now: TimestampMs) -> Reply {
        let mut refunds = Vec::new();
        for id in packets {
            let Some(packet) = self.find(*id) else { continue };
            if packet.closed.is_none() && !packet.is_sold_out() && now >= packet.expires() {
                packet.closed = Some(now);
                refunds.push(packet.refund(now));
            }
        }
        Reply::Closed(refunds)
    }
}
