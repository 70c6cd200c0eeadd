//! Opens and funds wallets, and reads accounts and their statements.

use std::sync::Arc;
use std::time::Duration;

use redpacket_ledger::{
    Account, AccountKey, Currency, CustomerKind, ExternalTransfer, Fen, JournalNumber,
    LedgerMachine, LedgerView, Money, OpenAccount, Operation, SetSpendingLimit, StatementPage,
    StatementQuery, TransferId,
};
use redpacket_packets::UserId;
use tercet_machine::{LoadError, RowSource};

use crate::failure::Failure;
use crate::ids::derive_id;
use crate::limits::COMMAND_TIMEOUT;
use crate::sets::SetShards;
use crate::tenpay::ledger_writer::LedgerWriter;

/// The balance of an account, in fen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Balance {
    pub(crate) booked: i64,
    /// The part of the booked balance that is reserved by holds and cannot be spent.
    pub(crate) held: i64,
    /// Sum of the pending credits: shares that the user has opened and that are not booked yet.
    pub(crate) pending: i64,
    /// Number of pending credits.
    pub(crate) pending_credits: u32,
    /// Sum of the credits that the account could not take. They wait in the suspense account.
    pub(crate) suspended: i64,
}

/// An account with its pending credits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AccountView {
    pub(crate) account: Account,
    pub(crate) balance: Balance,
    /// Last entry of the shard's journal that this view includes.
    pub(crate) journal: JournalNumber,
}

/// Spending limits of new wallets. A limit of 0 means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InitialLimits {
    /// Largest payment.
    pub(crate) max_payment: Fen,
    /// Maximum sum of the payments of one day.
    pub(crate) max_day: Fen,
}

/// Opens, funds and reads accounts.
#[derive(Clone)]
pub(crate) struct Accounts {
    pub(crate) shards: Arc<SetShards>,
    pub(crate) ledger_writer: LedgerWriter,
    pub(crate) initial_limits: InitialLimits,
}

impl Accounts {
    /// Checks that the ledger would open the user's wallet now, and changes nothing. Returns the
    /// wallet if it exists.
    ///
    /// Refuses: `AccountClosed`, `AccountDiffers`. Errors: `NotApplied` if the ledger is down or
    /// read-only, or if its disks are nearly full.
    pub(crate) async fn check_can_open_wallet(
        &self,
        user: UserId,
    ) -> Result<Option<Account>, Failure> {
        let ledger = &self.shards.ledger;
        let key = AccountKey::Customer(user.account());
        let existing =
            ledger.read_linearizable(|state| LedgerView::over(state.rows).account(key)).await?;

        if ledger.raft.is_read_only() {
            let reason = format!("the ledger of set {} is read-only", self.shards.id);
            return Err(Failure::NotApplied(reason));
        }
        ledger.raft.check_disk_space()?;

        let Some(account) = existing else { return Ok(None) };
        let is_in_yuan = account.currency == Currency::CNY;
        match account.customer() {
            Some(customer) if !customer.is_open() => {
                Err(redpacket_ledger::Refusal::AccountClosed.into())
            }
            Some(customer) if customer.kind == CustomerKind::User && is_in_yuan => {
                Ok(Some(account))
            }
            _ => Err(redpacket_ledger::Refusal::AccountDiffers.into()),
        }
    }

    /// Opens a user's wallet with the initial limits, and funds it once. Refuses: as the ledger's
    /// `OpenAccount` and `Fund`.
    pub(crate) async fn open_wallet(&self, user: UserId, fund_fen: i64) -> Result<(), Failure> {
        let account = user.account();
        let open = OpenAccount { account, kind: CustomerKind::User, currency: Currency::CNY };
        self.ledger_writer.execute(Operation::OpenAccount(open), COMMAND_TIMEOUT).await?;

        // Set the limits before the user has a session and can pay. Limits set by an operator are
        // kept.
        if self.initial_limits != InitialLimits::default() {
            let InitialLimits { max_payment, max_day } = self.initial_limits;
            let limit = SetSpendingLimit {
                account,
                max_payment: Some(max_payment),
                max_day: Some(max_day),
                is_initial: true,
                id: None,
            };
            self.ledger_writer.execute(Operation::SetSpendingLimit(limit), COMMAND_TIMEOUT).await?;
        }

        if fund_fen > 0 {
            let id = first_funding_id(user);
            let fund = ExternalTransfer { id, account, money: Money::cny(fund_fen), memo: 0 };
            self.ledger_writer.execute(Operation::Fund(fund), COMMAND_TIMEOUT).await?;
        }
        Ok(())
    }

    /// An account as it is now. Refuses: `AccountUnknown`.
    pub(crate) async fn read(
        &self,
        account: redpacket_ledger::AccountId,
    ) -> Result<AccountView, Failure> {
        self.read_bounded_stale(account, Duration::ZERO).await
    }

    /// Reads an account from a state that is at most `max_age` old. Refuses: `AccountUnknown`.
    pub(crate) async fn read_bounded_stale(
        &self,
        account: redpacket_ledger::AccountId,
        max_age: Duration,
    ) -> Result<AccountView, Failure> {
        let read = self
            .shards
            .ledger
            .read_bounded_stale(max_age, |state| read_account(state.machine, state.rows, account));
        Ok(read.await?.ok_or(redpacket_ledger::Refusal::AccountUnknown)?)
    }

    /// The balance as this node has applied it, or `None` if this node does not have the account
    /// yet.
    pub(crate) fn local_balance(
        &self,
        account: redpacket_ledger::AccountId,
    ) -> Result<Option<Balance>, Failure> {
        let view = self
            .shards
            .ledger
            .read_local(|state| read_account(state.machine, state.rows, account))?;
        Ok(view.map(|view| view.balance))
    }

    /// A page of an account's statement, from a state that is at most `max_age` old. Refuses:
    /// `AccountUnknown`.
    pub(crate) async fn statement(
        &self,
        account: redpacket_ledger::AccountId,
        query: &StatementQuery,
        max_age: Duration,
    ) -> Result<StatementPage, Failure> {
        let read = self.shards.ledger.read_bounded_stale(max_age, |state| {
            let view = LedgerView::over(state.rows);
            let account_row = view.account(AccountKey::Customer(account))?;
            Ok::<_, LoadError>((account_row.is_some(), view.statement(account, query)?))
        });

        let (account_exists, page) = read.await?;
        if !account_exists {
            return Err(redpacket_ledger::Refusal::AccountUnknown.into());
        }
        Ok(page)
    }
}

fn read_account(
    ledger: &LedgerMachine,
    rows: &dyn RowSource,
    id: redpacket_ledger::AccountId,
) -> Result<Option<AccountView>, LoadError> {
    let view = LedgerView::over(rows);
    let Some(account) = view.account(AccountKey::Customer(id))? else { return Ok(None) };

    let pending_credits = view.pending_credits(id)?;
    let pending_fen = pending_credits.iter().map(|(_, credit)| credit.money.amount.0);
    let has_suspense_items = ledger.counts().suspense_items > 0;
    let balance = Balance {
        booked: account.balance.0,
        held: account.customer().map_or(0, |customer| customer.held.0),
        pending: pending_fen.fold(0, i64::saturating_add),
        pending_credits: u32::try_from(pending_credits.len()).unwrap_or(u32::MAX),
        suspended: if has_suspense_items { view.suspended_amount(id)?.0 } else { 0 },
    };

    Ok(Some(AccountView { account, balance, journal: ledger.journal_end().0 }))
}

/// Id of a user's first funding, so that a repeated registration funds the wallet once.
fn first_funding_id(user: UserId) -> TransferId {
    TransferId(derive_id(&[b"first funding", &user.0.to_be_bytes()]))
}
