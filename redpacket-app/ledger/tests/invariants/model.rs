//! A simple reference model of the ledger, which uses maps instead of rows. The tests in
//! `properties.rs` apply random operations to the model and to the state machine, and compare the
//! results. The two share no logic.

use std::collections::{BTreeMap, BTreeSet};

use redpacket_ledger::{
    AccountId, AccountKey, CreditShare, CrossShardTransfer, Effect, ExternalTransfer, Fen, Hold,
    IdempotencyKey, Operation, PayPacket, PostHold, RefundPacket, Refusal, RestrictAccount,
    VoidHold,
};
use tercet_machine::ShardId;

type ModelResult = Result<&'static str, Refusal>;

#[derive(Clone, Debug)]
struct ModelHold {
    debit: u128,
    credit: u128,
    fen: i64,
    deadline: u64,
    is_active: bool,
}

/// All accounts are in yuan. Missing accounts were never opened.
#[derive(Clone, Debug)]
pub(crate) struct Model {
    shard: ShardId,
    pub(crate) balances: BTreeMap<u128, i64>,
    /// The payer and the remaining fen of each packet.
    pub(crate) escrows: BTreeMap<u128, (u128, i64)>,
    /// The sum of all payments to other shards.
    pub(crate) sent_to_other_shards: i64,
    pub(crate) suspense: i64,
    holds: BTreeMap<u128, ModelHold>,
    max_balances: BTreeMap<u128, i64>,
    frozen: BTreeSet<u128>,
    /// The first operation with each key, and its result. A cancelled order has no operation.
    results: BTreeMap<IdempotencyKey, (Option<Operation>, ModelResult)>,
}

impl Model {
    pub(crate) fn new(shard: ShardId, accounts: &[u128]) -> Self {
        Self {
            shard,
            balances: accounts.iter().map(|account| (*account, 0)).collect(),
            escrows: BTreeMap::new(),
            sent_to_other_shards: 0,
            suspense: 0,
            holds: BTreeMap::new(),
            max_balances: BTreeMap::new(),
            frozen: BTreeSet::new(),
            results: BTreeMap::new(),
        }
    }

    pub(crate) fn held(&self, account: u128) -> i64 {
        self.holds
            .values()
            .filter(|hold| hold.is_active && hold.debit == account)
            .map(|hold| hold.fen)
            .sum()
    }

    /// Ends the expired holds, as a `Tick` command does.
    pub(crate) fn tick(&mut self, now: u64) {
        self.holds
            .values_mut()
            .filter(|hold| hold.deadline <= now)
            .for_each(|hold| hold.is_active = false);
    }

    /// Applies an operation and returns its expected result: the name of its effect, or the
    /// refusal.
    pub(crate) fn apply(&mut self, operation: &Operation, now: u64) -> ModelResult {
        let key = operation.idempotency_key();
        if let Some((previous, result)) = key.and_then(|key| self.results.get(&key)) {
            return match previous {
                None => Err(Refusal::OrderCancelled),
                Some(previous) if previous == operation => *result,
                Some(Operation::RefundPacket(_)) => Err(Refusal::AlreadyRefunded),
                Some(_) => Err(Refusal::IdReused),
            };
        }
        let result = self.execute(operation, now);
        let is_stored = match result {
            Ok(_) => true,
            // Temporary refusals are stored, so that a later repeat cannot succeed.
            Err(
                Refusal::HoldUnknown
                | Refusal::PaymentLimit
                | Refusal::DayLimit
                | Refusal::DebitUnknown
                | Refusal::CreditUnknown
                | Refusal::DebitFrozen
                | Refusal::InsufficientFunds
                | Refusal::MaxBalanceExceeded,
            ) => !matches!(operation, Operation::CreditShare(_) | Operation::RefundPacket(_)),
            Err(_) => false,
        };
        if let Some(key) = key.filter(|_| is_stored) {
            self.results.insert(key, (Some(operation.clone()), result));
        }
        result
    }

    fn execute(&mut self, operation: &Operation, now: u64) -> ModelResult {
        match operation {
            Operation::Fund(ExternalTransfer { account, money, .. }) => {
                if !self.balances.contains_key(&account.0) {
                    return Err(Refusal::CreditUnknown);
                }
                self.check_max_balance(account.0, money.amount)?;
                *self.balances.entry(account.0).or_default() += money.amount.0;
                Ok("booked")
            }
            Operation::Withdraw(ExternalTransfer { account, money, .. }) => {
                self.check_debit_account(*account)?;
                self.check_available(*account, money.amount)?;
                self.spend(*account, money.amount);
                Ok("booked")
            }
            Operation::Transfer(body) => {
                self.check_transfer_accounts(body.debit, body.credit)?;
                self.check_available(body.debit, body.money.amount)?;
                self.check_max_balance(body.credit.0, body.money.amount)?;
                self.spend(body.debit, body.money.amount);
                *self.balances.entry(body.credit.0).or_default() += body.money.amount.0;
                Ok("booked")
            }
            Operation::Hold(body) => self.hold(body, now),
            Operation::PostHold(body) => self.post_hold(body, now),
            Operation::VoidHold(VoidHold { hold, debit, credit, .. }) => {
                self.active_hold(hold.0, *debit, customer(*credit), now)?.is_active = false;
                Ok("voided")
            }
            Operation::PayPacket(body) => self.pay_packet(body),
            Operation::SettleOrCancel(order) => {
                let cancel = || (None, Ok("cancelled"));
                self.results
                    .entry(IdempotencyKey::Order(*order))
                    .or_insert_with(cancel)
                    .1
                    .or(Ok("refused"))
            }
            Operation::CreditShare(body) => self.credit_share(body),
            Operation::RefundPacket(RefundPacket { packet, payer, money, .. }) => {
                self.debit_escrow(packet.bits(), *payer, money.amount)?;
                *self.balances.entry(payer.0).or_default() += money.amount.0;
                Ok("booked")
            }
            Operation::CrossShardTransfer(CrossShardTransfer { transfer, .. }) => {
                if transfer.debit == transfer.credit {
                    return Err(Refusal::SameAccount);
                }
                self.check_debit_account(transfer.debit)?;
                self.check_available(transfer.debit, transfer.money.amount)?;
                self.spend(transfer.debit, transfer.money.amount);
                self.sent_to_other_shards += transfer.money.amount.0;
                Ok("sent")
            }
            Operation::RestrictAccount(RestrictAccount {
                account, max_balance, is_frozen, ..
            }) => {
                if !self.balances.contains_key(&account.0) {
                    return Err(Refusal::AccountUnknown);
                }
                self.max_balances.extend(max_balance.map(|max_balance| (account.0, max_balance.0)));
                match is_frozen {
                    Some(true) => drop(self.frozen.insert(account.0)),
                    Some(false) => drop(self.frozen.remove(&account.0)),
                    None => {}
                }
                Ok("restricted")
            }
            other => panic!("the model does not know {other:?}"),
        }
    }

    /// Checks that the account can receive the amount, including its incoming holds.
    fn check_max_balance(&self, account: u128, amount: Fen) -> Result<(), Refusal> {
        let max_balance = self
            .max_balances
            .get(&account)
            .copied()
            .filter(|max_balance| *max_balance > 0)
            .unwrap_or(i64::MAX);
        let incoming: i64 = self
            .holds
            .values()
            .filter(|hold| hold.is_active && hold.credit == account)
            .map(|hold| hold.fen)
            .sum();
        let balance = self.balances.get(&account).copied().unwrap_or_default();
        if balance + incoming + amount.0 > max_balance {
            Err(Refusal::MaxBalanceExceeded)
        } else {
            Ok(())
        }
    }

    fn check_debit_account(&self, account: AccountId) -> Result<(), Refusal> {
        if !self.balances.contains_key(&account.0) {
            return Err(Refusal::DebitUnknown);
        }
        if self.frozen.contains(&account.0) { Err(Refusal::DebitFrozen) } else { Ok(()) }
    }

    fn check_transfer_accounts(&self, debit: AccountId, credit: AccountId) -> Result<(), Refusal> {
        if debit == credit {
            return Err(Refusal::SameAccount);
        }
        if !self.balances.contains_key(&debit.0) {
            return Err(Refusal::DebitUnknown);
        }
        if !self.balances.contains_key(&credit.0) {
            return Err(Refusal::CreditUnknown);
        }
        self.check_debit_account(debit)
    }

    fn check_available(&self, account: AccountId, amount: Fen) -> Result<(), Refusal> {
        let balance = self.balances.get(&account.0).ok_or(Refusal::DebitUnknown)?;
        if *balance - self.held(account.0) < amount.0 {
            Err(Refusal::InsufficientFunds)
        } else {
            Ok(())
        }
    }

    fn spend(&mut self, account: AccountId, amount: Fen) {
        *self.balances.entry(account.0).or_default() -= amount.0;
    }

    fn hold(&mut self, body: &Hold, now: u64) -> ModelResult {
        self.check_transfer_accounts(body.debit, body.credit)?;
        let (debit, credit, fen) = (body.debit.0, body.credit.0, body.money.amount.0);
        self.check_available(body.debit, body.money.amount)?;
        self.check_max_balance(credit, body.money.amount)?;
        self.holds.insert(
            body.id.0,
            ModelHold { debit, credit, fen, deadline: now + body.hold_ms, is_active: true },
        );
        Ok("held")
    }

    fn active_hold(
        &mut self,
        hold: u128,
        debit: AccountId,
        credit: AccountId,
        now: u64,
    ) -> Result<&mut ModelHold, Refusal> {
        let active = self.holds.get_mut(&hold).ok_or(Refusal::HoldUnknown)?;
        if !active.is_active || active.deadline <= now {
            return Err(Refusal::HoldEnded);
        }
        if (active.debit, active.credit) == (debit.0, credit.0) {
            Ok(active)
        } else {
            Err(Refusal::HoldDiffers)
        }
    }

    fn post_hold(&mut self, body: &PostHold, now: u64) -> ModelResult {
        let credit = customer(body.credit);
        let active = self.active_hold(body.hold.0, body.debit, credit, now)?;
        let fen = body.amount.map_or(active.fen, |amount| amount.0);
        if fen > active.fen {
            return Err(Refusal::AmountExceedsHold);
        }
        active.is_active = false;
        *self.balances.entry(body.debit.0).or_default() -= fen;
        *self.balances.entry(credit.0).or_default() += fen;
        Ok("booked")
    }

    fn pay_packet(&mut self, body: &PayPacket) -> ModelResult {
        self.check_debit_account(body.payer)?;
        if self.escrows.contains_key(&body.packet.bits()) {
            return Err(Refusal::PacketExists);
        }
        self.check_available(body.payer, body.money.amount)?;
        self.spend(body.payer, body.money.amount);
        self.escrows.insert(body.packet.bits(), (body.payer.0, body.money.amount.0));
        Ok("booked")
    }

    fn debit_escrow(&mut self, packet: u128, payer: AccountId, amount: Fen) -> Result<(), Refusal> {
        let (paid_by, left) = self.escrows.get_mut(&packet).ok_or(Refusal::PacketUnknown)?;
        if *paid_by != payer.0 {
            return Err(Refusal::PayerDiffers);
        }
        if *left < amount.0 {
            return Err(Refusal::InsufficientEscrow);
        }
        *left -= amount.0;
        Ok(())
    }

    fn credit_share(&mut self, body: &CreditShare) -> ModelResult {
        self.debit_escrow(body.share.packet.bits(), body.payer, body.money.amount)?;
        let fen = body.money.amount.0;
        if body.to_shard != self.shard {
            self.sent_to_other_shards += fen;
            return Ok("sent");
        }
        let fits = self.check_max_balance(body.account.0, body.money.amount).is_ok();
        match self.balances.get_mut(&body.account.0).filter(|_| fits) {
            Some(balance) => *balance += fen,
            None => {
                self.suspense += fen;
                return Ok("in suspense");
            }
        }
        Ok("booked")
    }
}

fn customer(key: AccountKey) -> AccountId {
    let AccountKey::Customer(account) = key else { panic!("holds stay within a shard") };
    account
}

/// The model's name for an effect.
pub(crate) fn effect_name(effect: Effect) -> &'static str {
    match effect {
        Effect::Booked(_) => "booked",
        Effect::Sent(_) => "sent",
        Effect::InSuspense(_) => "in suspense",
        Effect::Held => "held",
        Effect::Voided => "voided",
        Effect::Cancelled => "cancelled",
        Effect::Updated => "restricted",
        Effect::Refused(_) => "refused",
        other => panic!("the model does not know {other:?}"),
    }
}
