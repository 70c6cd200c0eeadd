//! Calls of the ledger service for one account: open, restrict, close, balance and statement.

use std::time::Duration;

use redpacket_ledger::{
    AccountKey, AccountStatus, Effect, JournalNumber, LedgerView, OpenAccount, Operation, Refusal,
    RestrictAccount, StatementOrder, StatementQuery,
};
use redpacket_proto::ledger::v1::{
    BalanceAtReply, BalanceAtRequest, CloseAccountReply, CloseAccountRequest, FindAccountReply,
    FindAccountRequest, GetAccountReply, GetAccountRequest, OpenAccountReply, OpenAccountRequest,
    RestrictAccountReply, RestrictAccountRequest, StatementReply, StatementRequest,
};
use tercet_machine::{LoadError, TimestampMs};

use super::convert::home_of;
use super::decode;
use super::encode_ledger as encode;
use crate::access::sign_in::parse_username;
use crate::api::fields::page_size;
use crate::app::App;
use crate::failure::{Failure, RequestError};
use crate::limits::{MAX_LEDGER_PAGE, MAX_STALE_MS};

pub(super) async fn open(
    app: &App,
    request: &OpenAccountRequest,
) -> Result<OpenAccountReply, Failure> {
    let account = decode::account(&request.account)?;
    let set = home_of(app, account).await?;

    let currency = decode::currency(decode::u16_field(request.currency)?);
    let open = OpenAccount { account, kind: decode::customer_kind(request.kind())?, currency };
    let operation = Operation::OpenAccount(open);
    set.tenpay.ledger_writer.execute_expecting(operation, Effect::Opened).await?;
    Ok(OpenAccountReply { shard: set.shards.id.ledger_shard().0 })
}

/// Freezes or unfreezes an account, or changes its maximum balance.
pub(super) async fn restrict(
    app: &App,
    request: &RestrictAccountRequest,
) -> Result<RestrictAccountReply, Failure> {
    let account = decode::account(&request.account)?;
    let set = home_of(app, account).await?;

    let restrict = RestrictAccount {
        account,
        max_balance: request.ceiling_fen.map(redpacket_ledger::Fen),
        is_frozen: request.frozen,
        id: decode::optional_transfer_id(&request.id)?,
    };
    let operation = Operation::RestrictAccount(restrict);
    set.tenpay.ledger_writer.execute_expecting(operation, Effect::Updated).await?;
    Ok(RestrictAccountReply {})
}

pub(super) async fn close(
    app: &App,
    request: &CloseAccountRequest,
) -> Result<CloseAccountReply, Failure> {
    let account = decode::account(&request.account)?;
    let set = home_of(app, account).await?;

    let operation = Operation::CloseAccount(account);
    set.tenpay.ledger_writer.execute_expecting(operation, Effect::Closed).await?;
    Ok(CloseAccountReply {})
}

pub(super) async fn get(
    app: &App,
    request: &GetAccountRequest,
) -> Result<GetAccountReply, Failure> {
    let account = decode::account(&request.account)?;
    let set = home_of(app, account).await?;

    let max_age = staleness(request.max_stale_ms)?;
    let view = set.tenpay.accounts.read_bounded_stale(account, max_age).await?;

    let customer = view.account.customer();
    let kind = customer.map(|customer| encode::account_kind(customer.kind)).unwrap_or_default();
    Ok(GetAccountReply {
        kind: kind.into(),
        currency: u32::from(view.account.currency.0),
        is_open: customer.is_some_and(redpacket_ledger::Customer::is_open),
        balance_fen: view.balance.booked,
        held_fen: view.balance.held,
        pending_fen: view.balance.pending,
        suspended_fen: view.balance.suspended,
        pending_credits: view.balance.pending_credits,
        opened_ms: view.account.opened.0,
        shard: set.shards.id.ledger_shard().0,
        frozen: customer.is_some_and(|customer| customer.status == AccountStatus::Frozen),
        ceiling_fen: customer.map_or(0, |customer| customer.max_balance.0),
        incoming_fen: customer.map_or(0, |customer| customer.incoming.0),
        journal: view.journal.0,
    })
}

pub(super) async fn balance_at(
    app: &App,
    request: &BalanceAtRequest,
) -> Result<BalanceAtReply, Failure> {
    let account = decode::account(&request.account)?;
    let set = home_of(app, account).await?;

    let read = set.shards.ledger.read_linearizable(|state| {
        let view = LedgerView::over(state.rows);
        let row = view.account(AccountKey::Customer(account))?;
        let balance = view.balance_at(account, TimestampMs(request.before_ms))?;
        Ok::<_, LoadError>((row, balance))
    });
    let (row, balance) = read.await?;

    if row.is_none() {
        return Err(Refusal::AccountUnknown.into());
    }
    Ok(BalanceAtReply { balance_fen: balance.0 })
}

pub(super) async fn statement(
    app: &App,
    request: &StatementRequest,
) -> Result<StatementReply, Failure> {
    let account = decode::account(&request.account)?;
    let set = home_of(app, account).await?;

    let query = StatementQuery {
        order: if request.oldest_first {
            StatementOrder::OldestFirst
        } else {
            StatementOrder::NewestFirst
        },
        from: optional_time(request.from_ms),
        before: optional_time(request.before_ms),
        kinds: request.kinds.iter().copied().map(decode::line_kind).collect::<Result<_, _>>()?,
        cursor: if request.cursor > 0 { Some(JournalNumber(request.cursor)) } else { None },
        limit: page_size(request.limit, MAX_LEDGER_PAGE as usize)?,
    };

    let page =
        set.tenpay.accounts.statement(account, &query, staleness(request.max_stale_ms)?).await?;
    Ok(StatementReply {
        lines: page.lines.iter().map(|line| encode::statement_line(account, line)).collect(),
        next: page.next.map_or(0, |number| number.0),
    })
}

/// Protobuf encodes an absent time as 0.
const fn optional_time(ms: u64) -> Option<TimestampMs> {
    if ms > 0 { Some(TimestampMs(ms)) } else { None }
}

/// The maximum staleness of a read. Refuses: `BadField`.
fn staleness(max_stale_ms: u64) -> Result<Duration, Failure> {
    if max_stale_ms > MAX_STALE_MS {
        Err(RequestError::BadField.into())
    } else {
        Ok(Duration::from_millis(max_stale_ms))
    }
}

/// Finds the account of the user with a username. Refuses: `UsernameInvalid`, `AccountUnknown`.
pub(super) async fn find(
    app: &App,
    request: &FindAccountRequest,
) -> Result<FindAccountReply, Failure> {
    let username = parse_username(&request.username)?;
    let user = app.sets.find_username(&username).await?.ok_or(Refusal::AccountUnknown)?;
    let account = user.account();

    // An interrupted sign-up has no login. Anybody can complete it, and would then own the account.
    let set = home_of(app, account).await?;
    if set.access.logins.get(user).await?.username != username {
        return Err(Refusal::AccountUnknown.into());
    }

    Ok(FindAccountReply { account: account.0.to_be_bytes().to_vec().into() })
}
