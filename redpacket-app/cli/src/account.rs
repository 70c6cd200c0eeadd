//! `redpacket-app account`: shows, restricts and closes accounts of the ledger. These commands
//! never move money. A posting is one debit or credit of an account, and amounts are in fen (1/100
//! yuan).

use clap::Subcommand;
use redpacket_proto::ledger::v1::{
    CloseAccountRequest, FindAccountRequest, GetAccountReply, GetAccountRequest,
    RestrictAccountRequest, StatementLine, StatementRequest,
};
use tercet_admin::hex::to_hex;
use tercet_cli::error::Error;
use tercet_cli::output::{Confirmation, Record};
use tercet_cli::target::CommonOptions;
use tercet_cli::units;

use crate::ledger::{InvalidAccountNumber, LedgerCalls, LedgerError, account_number, id_bytes};
use crate::money::WithMoney as _;

const PAGE_SIZE: u32 = 1000;

/// Commands of `redpacket-app account`.
#[derive(Debug, Subcommand)]
pub(crate) enum AccountCommand {
    /// Show the balance and the state of an account.
    #[command(after_help = "Example: redpacket-app account describe @ann")]
    Describe {
        #[command(flatten)]
        account: AccountArgument,
    },
    /// Show the postings of an account, the newest first.
    #[command(after_help = "Examples:
  redpacket-app account statement 0000000000000000000000000000000a -n 100
  redpacket-app account statement 0000000000000000000000000000000a --since 2026-01-01T00:00:00Z --oldest-first")]
    Statement {
        #[command(flatten)]
        account: AccountArgument,
        #[command(flatten)]
        postings: PostingOptions,
    },
    /// Freeze an account: it can receive money, and not spend it.
    #[command(
        after_help = "Example: redpacket-app account freeze 0000000000000000000000000000000a"
    )]
    Freeze {
        #[command(flatten)]
        account: AccountArgument,
    },
    /// Allow a frozen account to spend money again.
    #[command(
        after_help = "Example: redpacket-app account unfreeze 0000000000000000000000000000000a"
    )]
    Unfreeze {
        #[command(flatten)]
        account: AccountArgument,
    },
    /// Set the maximum balance of an account. A higher balance is kept, and grows only by refunds.
    #[command(
        after_help = "Example: redpacket-app account set-limit 0000000000000000000000000000000a 1000.00"
    )]
    SetLimit {
        #[command(flatten)]
        account: AccountArgument,
        /// Maximum balance in yuan; 0 removes the limit.
        #[arg(value_parser = crate::money::yuan)]
        limit: i64,
    },
    /// Close an account permanently. Refused while it holds or expects money.
    #[command(after_help = "Example: redpacket-app account close 0000000000000000000000000000000a")]
    Close {
        #[command(flatten)]
        account: AccountArgument,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// An account.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AccountArgument {
    /// Number of the account, 32 hexadecimal digits; or @USERNAME for a user's wallet.
    /// Set TERCET_PROGRAM_KEY in the environment unless the cluster has open registration.
    #[arg(value_name = "ACCOUNT", value_parser = account_name)]
    name: AccountName,
}

#[derive(Clone, Debug)]
enum AccountName {
    Number(u128),
    Username(String),
}

#[derive(Debug, thiserror::Error)]
#[error("{source}; for a username, write @{text}")]
struct InvalidAccountName {
    text: String,
    source: InvalidAccountNumber,
}

fn account_name(text: &str) -> Result<AccountName, InvalidAccountName> {
    if let Some(username) = text.strip_prefix('@') {
        return Ok(AccountName::Username(username.to_owned()));
    }
    match account_number(text) {
        Ok(number) => Ok(AccountName::Number(number)),
        Err(source) => Err(InvalidAccountName { text: text.to_owned(), source }),
    }
}

impl AccountArgument {
    async fn number(self, ledger: &LedgerCalls) -> Result<u128, LedgerError> {
        let request = match self.name {
            AccountName::Number(number) => return Ok(number),
            AccountName::Username(username) => FindAccountRequest { username },
        };

        let reply = ledger.call("find the account", &request, |mut client, request| async move {
            client.find_account(request).await
        });
        let Ok(id) = reply.await?.account[..].try_into() else {
            return Err(Error::Other("the reply has no account number".to_owned()).into());
        };
        Ok(u128::from_be_bytes(id))
    }
}

/// The postings to show.
#[derive(Debug, clap::Args)]
pub(crate) struct PostingOptions {
    /// Maximum number of postings.
    #[arg(short = 'n', long, default_value_t = 20, value_name = "POSTINGS")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    count: u32,
    /// Only postings at this time or later: an RFC 3339 time, or a duration before now such as -1h.
    #[arg(long, value_name = "TIME", value_parser = units::time_ms, allow_hyphen_values = true)]
    since: Option<u64>,
    /// Only postings before this time.
    #[arg(long, value_name = "TIME", value_parser = units::time_ms, allow_hyphen_values = true)]
    until: Option<u64>,
    /// Show the oldest postings first.
    #[arg(long)]
    oldest_first: bool,
}

/// Runs a command. Returns `false` if the ledger refused it.
pub(crate) async fn run(options: &CommonOptions, command: AccountCommand) -> Result<bool, Error> {
    match run_and_print(options, command).await {
        Ok(()) => Ok(true),
        Err(LedgerError::Refused(reason)) => {
            let record = Record::default().with("refused", reason.as_str());
            options.output.result(&format!("refused: {reason}"), &record);
            Ok(false)
        }
        Err(LedgerError::Failed(error)) => Err(error),
    }
}

/// Runs a command. Every command except `statement` ends by printing the account.
async fn run_and_print(
    options: &CommonOptions,
    command: AccountCommand,
) -> Result<(), LedgerError> {
    let ledger = LedgerCalls::new(&options.cluster.nodes().await?)?;
    let is_change = !matches!(command, AccountCommand::Describe { .. });
    let number = match command {
        AccountCommand::Describe { account } => account.number(&ledger).await?,
        AccountCommand::Statement { account, postings } => {
            let lines = statement(&ledger, account.number(&ledger).await?, &postings).await?;
            options.output.list(&lines.iter().map(posting_record).collect::<Vec<_>>());
            return Ok(());
        }
        AccountCommand::Freeze { account } => set_frozen(&ledger, account, true).await?,
        AccountCommand::Unfreeze { account } => set_frozen(&ledger, account, false).await?,
        AccountCommand::SetLimit { account, limit } => {
            restrict(&ledger, account, None, Some(limit)).await?
        }
        AccountCommand::Close { account, confirmation } => {
            let number = account.number(&ledger).await?;
            let name = to_hex(&id_bytes(number));
            confirmation.confirm(&format!("Close account {name}? It cannot be opened again."))?;

            let request = CloseAccountRequest { account: id_bytes(number) };
            let reply = ledger.call("account close", &request, |mut client, request| async move {
                client.close_account(request).await
            });
            reply.await?;
            number
        }
    };

    let request = GetAccountRequest { account: id_bytes(number), max_stale_ms: 0 };
    let reply = ledger.call("account", &request, |mut client, request| async move {
        client.get_account(request).await
    });
    let account = match reply.await {
        Ok(account) => account,
        // A refusal of this read must not be shown as a refusal of the change.
        Err(error) if is_change => {
            return Err(Error::after("the account was changed")(error.into()).into());
        }
        Err(error) => return Err(error),
    };
    options.output.details(&account_record(number, &account));
    Ok(())
}

/// Freezes or unfreezes an account, and returns its number.
async fn set_frozen(
    ledger: &LedgerCalls,
    account: AccountArgument,
    frozen: bool,
) -> Result<u128, LedgerError> {
    restrict(ledger, account, Some(frozen), None).await
}

/// Sets the restrictions that are not `None`, and returns the account's number.
async fn restrict(
    ledger: &LedgerCalls,
    account: AccountArgument,
    frozen: Option<bool>,
    ceiling_fen: Option<i64>,
) -> Result<u128, LedgerError> {
    let number = account.number(ledger).await?;

    // The id keeps a delayed attempt from undoing the operator's next change.
    let id = id_bytes(rand::random());
    let request = RestrictAccountRequest { account: id_bytes(number), ceiling_fen, frozen, id };
    let reply = ledger.call("account", &request, |mut client, request| async move {
        client.restrict_account(request).await
    });
    reply.await?;
    Ok(number)
}

/// Collects pages until there are as many postings as requested.
async fn statement(
    ledger: &LedgerCalls,
    account: u128,
    options: &PostingOptions,
) -> Result<Vec<StatementLine>, LedgerError> {
    let mut lines = Vec::new();
    let mut cursor = 0;
    let mut remaining = options.count;

    loop {
        let request = StatementRequest {
            account: id_bytes(account),
            cursor,
            limit: remaining.min(PAGE_SIZE),
            from_ms: options.since.unwrap_or_default(),
            before_ms: options.until.unwrap_or_default(),
            oldest_first: options.oldest_first,
            ..StatementRequest::default()
        };
        let page = ledger.call("account statement", &request, |mut client, request| async move {
            client.statement(request).await
        });
        let page = page.await?;

        remaining = remaining.saturating_sub(u32::try_from(page.lines.len()).unwrap_or(u32::MAX));
        lines.extend(page.lines);
        cursor = page.next;
        if cursor == 0 || remaining == 0 {
            return Ok(lines);
        }
    }
}

fn account_record(number: u128, account: &GetAccountReply) -> Record {
    let state = match (account.is_open, account.frozen) {
        (false, _) => "closed",
        (true, true) => "frozen",
        (true, false) => "open",
    };
    Record::default()
        .with("account", to_hex(&id_bytes(number)))
        .with("kind", enum_label(account.kind().as_str_name(), "ACCOUNT_KIND_"))
        .with("state", state)
        .with("currency", account.currency)
        .with_money("balance_fen", account.balance_fen)
        .with_money("held_fen", account.held_fen)
        .with_money("pending_fen", account.pending_fen)
        .with_money("suspended_fen", account.suspended_fen)
        .with("pending_credits", account.pending_credits)
        .with_money("incoming_fen", account.incoming_fen)
        .with_money("ceiling_fen", account.ceiling_fen)
        .with_time("opened_ms", account.opened_ms)
        .with("shard", account.shard)
        .with("journal", account.journal)
}

fn posting_record(line: &StatementLine) -> Record {
    Record::default()
        .with_time("booked_ms", line.booked_ms)
        .with("kind", enum_label(line.kind().as_str_name(), "STATEMENT_LINE_KIND_"))
        .with_money("amount_fen", line.amount_fen)
        .with_money("balance_fen", line.balance_fen)
        .with("other", to_hex(&line.other))
        .with("transfer", to_hex(&line.transfer))
        .wide()
        .with("number", line.number)
        .wide()
        .with("journal", line.journal)
        .wide()
        .with("code", line.code)
        .wide()
        .with("memo", to_hex(&line.memo))
        .wide()
}

/// The name of an enum value without its prefix.
fn enum_label(name: &str, prefix: &str) -> String {
    name.trim_start_matches(prefix).to_lowercase()
}

#[cfg(test)]
mod tests {
    use redpacket_proto::ledger::v1::{AccountKind, StatementLineKind};

    use super::*;

    #[test]
    fn an_account_is_open_frozen_or_closed() {
        for (is_open, frozen, state) in
            [(true, false, "open"), (true, true, "frozen"), (false, false, "closed")]
        {
            let kind = AccountKind::User.into();
            let balance_fen = 7;
            let account = GetAccountReply {
                kind,
                is_open,
                frozen,
                balance_fen,
                ..GetAccountReply::default()
            };
            let json = account_record(10, &account).json();
            assert_eq!((&json["state"], &json["kind"]), (&state.into(), &"user".into()));
            assert_eq!(json["balance_fen"], 7);
        }
    }

    #[test]
    fn a_posting_has_an_amount_and_the_balance_after_it() {
        let kind = StatementLineKind::Withdrawn.into();
        let line =
            StatementLine { kind, amount_fen: -5, balance_fen: 9, ..StatementLine::default() };
        let record = posting_record(&line);
        assert_eq!(record.json()["kind"], "withdrawn");
        assert_eq!((record.text("amount_fen"), record.text("balance_fen")), ("-0.05", "0.09"));
    }
}
