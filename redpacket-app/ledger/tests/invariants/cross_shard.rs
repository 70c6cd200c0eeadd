//! Payments between two shards, with records that are lost, repeated or reordered.
//!
//! The source shard puts each payment into its outbox as a record. These tests deliver the records
//! by hand. Money that cannot be credited is returned, or kept as a suspense item.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use redpacket_ledger::limits::{MAX_AMOUNT_FEN, MAX_BALANCE_FEN};
use redpacket_ledger::{
    AccountId, AccountKey, AuditCheckpoint, Currency, Effect, Fen, JournalNumber, LedgerRecord,
    Operation, PaymentId, PostHold, Refusal, StatementQuery, TransferId, VoidHold,
};
use tercet_machine::{DeliveryReply, Layout, OutboxStream, ShardId, SystemCommand};

use crate::shard::{
    ANN, BEN, DAN, EVE, HERE, NOBODY, SHOP, Shard, THERE, UNFROZEN, UNLINKED, add_pending, booked,
    credit, cross_shard_transfer, fund, hold_for, pay, refused, restrict, retry, retry_credit,
    share, transfer, withdraw,
};

pub(crate) struct ShardPair {
    pub(crate) shards: BTreeMap<ShardId, Shard>,
}

impl ShardPair {
    /// Two shards. In each shard, Ann has paid 900 fen for a packet. The packet's id is the number
    /// of the shard's shard.
    pub(crate) fn new() -> Self {
        let shards = [HERE, THERE].map(|shard_id| {
            let mut shard = Shard::with_accounts(shard_id);
            shard.apply(pay(2, u128::from(shard_id.0), ANN, 900)).expect("the packet is paid");
            (shard_id, shard)
        });
        Self { shards: BTreeMap::from(shards) }
    }

    pub(crate) fn at(&mut self, shard: ShardId) -> &mut Shard {
        self.shards.get_mut(&shard).expect("the shard is HERE or THERE")
    }

    /// Pays share `number` of the packet in `source` to `account` in the other shard.
    fn send_share(
        &mut self,
        source: ShardId,
        number: u32,
        account: u128,
        fen: i64,
    ) -> redpacket_ledger::OperationResult {
        let target = other(source);
        self.at(source).apply(credit(
            share(u128::from(source.0), number),
            ANN,
            account,
            target,
            fen,
        ))
    }

    /// The records in the outbox of `source`, and the sequence number of the first one.
    pub(crate) fn outbox(&mut self, source: ShardId) -> (u64, Vec<Bytes>) {
        let shard = self.at(source);
        let records =
            shard.host.outbox_records(other(source), 1 << 20, &shard.store).expect("records read");
        let first = records.first().map_or(1, |record| record.sequence);
        (first, records.into_iter().map(|record| record.bytes).collect())
    }

    pub(crate) fn deliver(
        &mut self,
        source: ShardId,
        first: u64,
        records: Vec<Bytes>,
    ) -> DeliveryReply {
        let incarnation = self.at(source).host.outbox_incarnation(other(source));
        let reply = self.at(other(source)).system(SystemCommand::Deliver {
            source,
            stream: OutboxStream::default(),
            incarnation,
            first,
            records,
        });
        DeliveryReply::from_bytes(&reply).expect("the delivery reply decodes")
    }

    fn acknowledge(&mut self, source: ShardId, upto: u64) {
        self.at(source).system(SystemCommand::Acknowledge { target: other(source).into(), upto });
    }

    /// Delivers and acknowledges all records, first from `HERE` to `THERE` and then back.
    pub(crate) fn deliver_all(&mut self) {
        for source in [HERE, THERE] {
            let (first, records) = self.outbox(source);
            let delivery = self.deliver(source, first, records);
            assert_eq!(delivery.refused, None);
            self.acknowledge(source, delivery.applied);
        }
    }

    /// The number of payments that have left their shard and not arrived.
    pub(crate) fn in_transit(&self) -> u64 {
        let checkpoints = || self.shards.values().map(|shard| shard.audit().checkpoint);
        let sent: u64 = checkpoints().flat_map(|shard| shard.sent.into_values()).sum();
        sent - checkpoints().flat_map(|shard| shard.received.into_values()).sum::<u64>()
    }

    /// Checks each shard, and that no money is lost or created between them.
    pub(crate) fn check(&self) {
        let (mut clearing, mut in_transit) = (0, 0);
        for (shard_id, shard) in &self.shards {
            shard.check();
            let peer = &self.shards[&other(*shard_id)];
            let arrived = peer.audit().checkpoint.received;
            let audit = shard.view().audit_since(AuditCheckpoint::default(), &mut |_, entry| {
                if entry.received_payment().is_none()
                    && let AccountKey::Clearing(_, currency) = entry.credit
                    && entry.serial > arrived.get(&(*shard_id, currency)).copied().unwrap_or(0)
                {
                    in_transit += i128::from(entry.money.amount.0);
                }
                Ok(())
            });
            let sums = audit.expect("rows decode").checkpoint.sums;
            clearing += sums.values().map(|sums| sums.clearing).sum::<i128>();
        }
        assert_eq!(clearing, in_transit);
    }
}

fn other(shard: ShardId) -> ShardId {
    if shard == HERE { THERE } else { HERE }
}

#[test]
fn a_credit_to_another_shard_is_applied_once() {
    let mut pair = ShardPair::new();
    pair.at(THERE)
        .apply(add_pending(BEN, HERE, share(1, 1), 250))
        .expect("the pending credit is added");
    for _ in 0..2 {
        assert_eq!(pair.send_share(HERE, 1, BEN, 250), Ok(Effect::Sent(JournalNumber(3))));
    }
    pair.check();
    let clearing = |pair: &mut ShardPair, shard| {
        let key = AccountKey::Clearing(other(shard), Currency::CNY);
        pair.at(shard).account(key).map(|account| account.balance)
    };
    assert_eq!(clearing(&mut pair, HERE), Some(Fen(250)));
    let (first, records) = pair.outbox(HERE);
    for _ in 0..3 {
        let delivery = pair.deliver(HERE, first, records.clone());
        assert_eq!(delivery, DeliveryReply { applied: 1, refused: None });
        assert_eq!(pair.at(THERE).balance(BEN), 250);
        pair.check();
    }
    assert_eq!(clearing(&mut pair, THERE), Some(Fen(-250)));
    assert_eq!(pair.at(THERE).host.machine().counts().pending_credits, 0);
    pair.acknowledge(HERE, 1);
    assert_eq!(pair.outbox(HERE).1.len(), 0);
    assert_eq!(
        pair.send_share(HERE, 1, BEN, 250),
        Ok(Effect::Sent(JournalNumber(3))),
        "a repeat sends nothing"
    );
    assert_eq!(pair.outbox(HERE).1.len(), 0);
    let late = add_pending(BEN, HERE, share(1, 1), 250);
    assert_eq!(pair.at(THERE).apply(late), booked(3));
    pair.check();
}

#[test]
fn a_payment_sent_again_in_a_new_incarnation_is_not_applied_twice() {
    let mut pair = ShardPair::new();
    pair.send_share(HERE, 1, BEN, 250).expect("sent");
    let (_, records) = pair.outbox(HERE);
    pair.deliver(HERE, 1, records.clone());
    let reply = pair.at(THERE).system(SystemCommand::Deliver {
        source: HERE,
        stream: OutboxStream::default(),
        incarnation: 2,
        first: 1,
        records,
    });
    assert_eq!(DeliveryReply::from_bytes(&reply), Ok(DeliveryReply { applied: 1, refused: None }));
    assert_eq!(pair.at(THERE).balance(BEN), 250);
    pair.check();
}

#[test]
fn a_credit_without_an_account_becomes_a_suspense_item_and_blocks_no_other() {
    let mut pair = ShardPair::new();
    for (number, account) in [(1, NOBODY), (2, BEN), (3, EVE), (4, DAN)] {
        pair.send_share(HERE, number, account, 100).expect("sent");
    }
    pair.deliver_all();
    assert_eq!(pair.at(THERE).balance(BEN), 100);
    let suspended =
        pair.at(THERE).view().suspense_items(JournalNumber(0), 10).expect("suspense rows decode");
    let reasons: Vec<Refusal> = suspended.iter().map(|(_, credit)| credit.reason).collect();
    assert_eq!(reasons, [Refusal::CreditUnknown, Refusal::CreditClosed, Refusal::CurrencyMismatch]);
    pair.check();
    let (number, _) = suspended[0];
    pair.at(THERE)
        .apply(retry_credit(20, number.0, (SHOP, THERE)))
        .expect("the retry credits the account");
    assert_eq!(pair.at(THERE).balance(SHOP), 100);
    pair.check();
}

#[test]
fn a_credit_to_a_full_account_becomes_a_suspense_item() {
    let mut pair = ShardPair::new();
    let there = pair.at(THERE);
    let amounts_to_fill =
        u128::try_from(MAX_BALANCE_FEN / MAX_AMOUNT_FEN).expect("a positive limit");
    there.batch(
        (0..amounts_to_fill - 1).map(|n| (UNLINKED, fund(100 + n, BEN, MAX_AMOUNT_FEN))).collect(),
    );
    there.apply(fund(50, BEN, MAX_AMOUNT_FEN - 1_000)).expect("up to the limit");
    pair.send_share(HERE, 1, BEN, 900).expect("sent");
    pair.deliver_all();
    let here = pair.at(HERE);
    here.apply(fund(50, ANN, 1_000)).expect("funded");
    here.apply(pay(51, 9, ANN, 1_000)).expect("the packet is paid");
    here.apply(credit(share(9, 1), ANN, BEN, THERE, 101)).expect("sent");
    pair.deliver_all();
    let suspended =
        pair.at(THERE).view().suspense_items(JournalNumber(0), 10).expect("suspense rows decode");
    assert_eq!(
        suspended.iter().map(|(_, credit)| credit.reason).collect::<Vec<_>>(),
        [Refusal::BalanceLimit]
    );
    let number = suspended[0].0.0;
    assert_eq!(
        pair.at(THERE).apply(retry_credit(60, number, (BEN, THERE))),
        Err(Refusal::BalanceLimit)
    );
    pair.at(THERE).apply(withdraw(61, BEN, 1)).expect("a full account can be debited");
    assert!(pair.at(THERE).apply(retry_credit(60, number, (BEN, THERE))).is_ok());
    pair.check();
}

#[test]
fn an_invalid_record_is_refused_and_stays_in_the_outbox() {
    let mut pair = ShardPair::new();
    pair.send_share(HERE, 1, BEN, 10).expect("sent");
    let (_, records) = pair.outbox(HERE);
    let forged = LedgerRecord::Payment {
        source: ShardId(9),
        payment_id: PaymentId::Share(share(1, 2)),
        from: redpacket_ledger::AccountId(ANN),
        account: redpacket_ledger::AccountId(BEN),
        money: redpacket_ledger::Money::cny(5),
        code: 0,
        memo: 0,
        serial: 2,
        limit_day: 0,
    };
    let shard = pair.at(HERE);
    let paid =
        shard.host.outbox_records(ShardId::OUTSIDE, 1 << 20, &shard.store).expect("records read");
    for wrong in [forged.to_bytes(), paid[0].bytes.clone()] {
        let delivery = pair.deliver(HERE, 1, vec![records[0].clone(), wrong]);
        assert_eq!(delivery.applied, 1);
        assert!(delivery.refused.is_some());
    }
    assert_eq!(pair.at(THERE).balance(BEN), 10);
    pair.check();
}

#[test]
fn a_cross_shard_transfer_is_applied_once_and_is_in_both_statements() {
    let mut pair = ShardPair::new();
    for _ in 0..2 {
        assert_eq!(
            pair.at(HERE).apply(cross_shard_transfer(20, ANN, BEN, THERE, 60)),
            Ok(Effect::Sent(JournalNumber(3)))
        );
    }
    assert_eq!(pair.at(HERE).apply(transfer(20, ANN, BEN, 60)), refused(Refusal::IdReused));
    pair.check();
    let (first, records) = pair.outbox(HERE);
    for _ in 0..3 {
        assert_eq!(
            pair.deliver(HERE, first, records.clone()),
            DeliveryReply { applied: 1, refused: None }
        );
    }
    pair.acknowledge(HERE, 1);
    assert_eq!((pair.at(HERE).balance(ANN), pair.at(THERE).balance(BEN)), (40, 60));
    // The change, the balance and the code of the newest line of a statement.
    let line = |pair: &mut ShardPair, shard, account| {
        let page = pair.at(shard).view().statement(
            redpacket_ledger::AccountId(account),
            &StatementQuery { limit: 1, ..StatementQuery::default() },
        );
        page.expect("statement rows decode")
            .lines
            .first()
            .map(|line| (line.change.0, line.balance.0, line.entry.code))
    };
    assert_eq!(
        (line(&mut pair, HERE, ANN), line(&mut pair, THERE, BEN)),
        (Some((-60, 40, 7)), Some((60, 60, 7)))
    );
    pair.check();
}

#[test]
fn a_transfer_that_cannot_be_credited_is_reversed_with_the_reason() {
    let mut pair = ShardPair::new();
    pair.at(THERE).apply(restrict(SHOP, 5, UNFROZEN)).expect("the maximum balance is set");
    let table = [
        (20, NOBODY, Refusal::CreditUnknown),
        (21, EVE, Refusal::CreditClosed),
        (22, DAN, Refusal::CurrencyMismatch),
        (23, SHOP, Refusal::MaxBalanceExceeded),
    ];
    for (id, account, _) in table {
        pair.at(HERE).apply(cross_shard_transfer(id, ANN, account, THERE, 10)).expect("sent");
    }
    assert_eq!(pair.at(HERE).balance(ANN), 60);
    pair.deliver_all();
    assert_eq!(pair.at(HERE).balance(ANN), 100, "all transfers were reversed");
    assert_eq!(
        (
            pair.at(HERE).host.machine().counts().suspense_items,
            pair.at(THERE).host.machine().counts().suspense_items
        ),
        (0, 0)
    );
    let statement = pair.at(HERE).view().statement(
        redpacket_ledger::AccountId(ANN),
        &StatementQuery { limit: 4, ..StatementQuery::default() },
    );
    let codes: Vec<u16> = statement
        .expect("statement rows decode")
        .lines
        .iter()
        .rev()
        .map(|line| line.entry.code)
        .collect();
    assert_eq!(codes, table.map(|(_, _, reason)| reason.number()));
    pair.check();
    assert_eq!(pair.in_transit(), 0);
}

#[test]
fn a_reversal_to_a_closed_account_becomes_a_suspense_item() {
    let mut pair = ShardPair::new();
    pair.at(HERE).apply(fund(30, SHOP, 10)).expect("funded");
    pair.at(HERE).apply(cross_shard_transfer(20, SHOP, NOBODY, THERE, 10)).expect("sent");
    pair.at(HERE)
        .apply(redpacket_ledger::Operation::CloseAccount(redpacket_ledger::AccountId(SHOP)))
        .expect("the empty account is closed");
    pair.deliver_all();
    let suspended =
        pair.at(HERE).view().suspense_items(JournalNumber(0), 10).expect("suspense rows decode");
    let actual: Vec<_> =
        suspended.iter().map(|(_, credit)| (credit.payment_id, credit.reason)).collect();
    assert_eq!(
        actual,
        [(PaymentId::Reversal(redpacket_ledger::TransferId(20)), Refusal::CreditClosed)]
    );
    pair.check();
    let number = suspended[0].0.0;
    pair.at(HERE).apply(retry(31, number, BEN)).expect("the retry credits the account");
    pair.check();
}

#[test]
fn a_hold_pays_an_account_of_another_shard() {
    let mut pair = ShardPair::new();
    let clearing = AccountKey::Clearing(THERE, Currency::CNY);
    let post = |id, hold, fen: Option<i64>| {
        Operation::PostHold(PostHold {
            id: TransferId(id),
            hold: TransferId(hold),
            debit: AccountId(ANN),
            credit: clearing,
            amount: fen.map(Fen),
        })
    };
    // Hold 20 will be posted in part, 21 posted to a missing account, and 22 voided. 23 expires.
    let payees = [(20, BEN), (21, NOBODY), (22, BEN), (23, BEN)];
    for (id, payee) in payees {
        let result = pair.at(HERE).apply(hold_for(id, ANN, (payee, THERE), 20, 1_000));
        assert_eq!(result, Ok(Effect::Held));
        pair.check();
    }
    assert_eq!((pair.at(HERE).balance(ANN), pair.at(HERE).available(ANN)), (100, 20));
    assert_eq!(pair.at(HERE).apply(post(30, 20, Some(21))), refused(Refusal::AmountExceedsHold));
    for _ in 0..2 {
        let sent = Ok(Effect::Sent(JournalNumber(3)));
        assert_eq!(pair.at(HERE).apply(post(31, 20, Some(15))), sent);
    }
    assert_eq!(pair.at(HERE).apply(post(32, 20, None)), refused(Refusal::HoldEnded));
    assert_eq!(pair.at(HERE).apply(post(33, 21, None)), Ok(Effect::Sent(JournalNumber(4))));
    let (id, hold, debit) = (TransferId(34), TransferId(22), AccountId(ANN));
    let void = |credit| Operation::VoidHold(VoidHold { id, hold, debit, credit });
    let wrong_account = AccountKey::Customer(AccountId(BEN));
    assert_eq!(pair.at(HERE).apply(void(wrong_account)), refused(Refusal::HoldDiffers));
    assert_eq!(pair.at(HERE).apply(void(clearing)), Ok(Effect::Voided));
    pair.at(HERE).now += 1_000;
    assert_eq!(pair.at(HERE).tick(), 1);
    pair.check();
    pair.deliver_all();
    let (here, there) = (pair.at(HERE).available(ANN), pair.at(THERE).balance(BEN));
    assert_eq!((here, there), (85, 15), "the payment to a missing account was reversed");
    pair.check();
}

#[test]
fn a_suspense_item_can_be_retried_in_another_shard() {
    let mut pair = ShardPair::new();
    pair.send_share(HERE, 1, NOBODY, 100).expect("sent");
    pair.deliver_all();
    let suspended = |pair: &mut ShardPair| {
        let suspended =
            pair.at(THERE).view().suspense_items(JournalNumber(0), 10).expect("rows decode");
        suspended.first().map(|(number, _)| number.0)
    };
    for (id, account, is_still_suspended) in [(20, EVE, true), (21, BEN, false)] {
        let number = suspended(&mut pair).expect("there is a suspense item");
        let sent = pair.at(THERE).apply(retry_credit(id, number, (account, HERE)));
        assert!(matches!(sent, Ok(Effect::Sent(_))), "{sent:?}");
        pair.check();
        pair.deliver_all();
        pair.deliver_all();
        assert_eq!(suspended(&mut pair).is_some(), is_still_suspended, "for {account}");
        pair.check();
    }
    assert_eq!(pair.at(HERE).balance(BEN), 100);
}

#[derive(Clone, Debug)]
enum PairStep {
    CrossShardTransfer {
        source: ShardId,
        account: u128,
        fen: i64,
    },
    /// Creates a hold and posts it at once.
    PostHold {
        source: ShardId,
        account: u128,
        fen: i64,
    },
    SendShare {
        source: ShardId,
        account: u128,
        fen: i64,
    },
    /// Delivers `count` waiting records after the first `skip`, and acknowledges them if requested.
    Deliver {
        source: ShardId,
        skip: usize,
        count: usize,
        is_acknowledged: bool,
    },
}

fn steps() -> impl Strategy<Value = PairStep> {
    let shard = || prop_oneof![Just(HERE), Just(THERE)];
    let account = prop_oneof![Just(ANN), Just(BEN), Just(SHOP), Just(EVE), Just(NOBODY)];
    let payee = prop_oneof![Just(BEN), Just(SHOP), Just(EVE), Just(NOBODY)];
    prop_oneof![
        (shard(), payee.clone(), 1_i64..30).prop_map(|(source, account, fen)| {
            PairStep::CrossShardTransfer { source, account, fen }
        }),
        (shard(), payee, 1_i64..30).prop_map(|(source, account, fen)| PairStep::PostHold {
            source,
            account,
            fen
        }),
        (shard(), account, 1_i64..60).prop_map(|(source, account, fen)| PairStep::SendShare {
            source,
            account,
            fen
        }),
        (shard(), 0_usize..3, 0_usize..5, any::<bool>()).prop_map(
            |(source, skip, count, is_acknowledged)| PairStep::Deliver {
                source,
                skip,
                count,
                is_acknowledged
            }
        ),
    ]
}

const CASES: u32 = if cfg!(feature = "slow") { 64 } else { 8 };

proptest! {
    #![proptest_config(ProptestConfig::with_cases(CASES))]

    #[test]
    fn no_money_is_lost_or_created_between_shards(steps in prop::collection::vec(steps(), 1..40)) {
        let mut pair = ShardPair::new();
        let mut numbers = 0_u32..;
        for step in steps {
            match step {
                PairStep::SendShare { source, account, fen } => {
                    let number = numbers.next().expect("the range is unbounded");
                    let result = pair.send_share(source, number, account, fen);
                    prop_assert!(matches!(
                        result,
                        Ok(Effect::Sent(_)) | Err(Refusal::InsufficientEscrow)
                    ));
                }
                PairStep::CrossShardTransfer { source, account, fen } => {
                    let id = u128::from(numbers.next().expect("the range is unbounded")) + 1_000;
                    let operation = cross_shard_transfer(id, ANN, account, other(source), fen);
                    let result = pair.at(source).apply(operation);
                    prop_assert!(matches!(
                        result,
                        Ok(Effect::Sent(_)) | Err(Refusal::InsufficientFunds)
                    ));
                }
                PairStep::PostHold { source, account, fen } => {
                    let id = u128::from(numbers.next().expect("the range is unbounded")) + 1_000;
                    let hold = hold_for(id, ANN, (account, other(source)), fen, 1_000);
                    if pair.at(source).apply(hold).is_ok() {
                        let credit = AccountKey::Clearing(other(source), Currency::CNY);
                        let (id, hold) = (TransferId(id + 1_000), TransferId(id));
                        let post = PostHold { id, hold, debit: AccountId(ANN), credit, amount: None };
                        let result = pair.at(source).apply(Operation::PostHold(post));
                        prop_assert!(matches!(result, Ok(Effect::Sent(_))));
                    }
                }
                PairStep::Deliver { source, skip, count, is_acknowledged } => {
                    let (first, records) = pair.outbox(source);
                    let selected: Vec<Bytes> = records.into_iter().skip(skip).take(count).collect();
                    let delivery = pair.deliver(source, first + skip as u64, selected);
                    if is_acknowledged {
                        pair.acknowledge(source, delivery.applied);
                    }
                }
            }
            pair.check();
        }
        // A record delivered in the first round can be reversed in the second.
        pair.deliver_all();
        pair.deliver_all();
        pair.check();
        prop_assert_eq!(pair.in_transit(), 0);
    }
}
