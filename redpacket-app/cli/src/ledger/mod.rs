//! `redpacket-app ledger`: runs the audit, and lists and retries credits in suspense.
//!
//! A credit is in suspense if it could not be booked, because the recipient's account is closed,
//! unknown or at its maximum balance. The money waits in the suspense account of a shard until
//! the account has room, or an operator books the credit to another one.

mod client;

use std::collections::BTreeSet;

use clap::Subcommand;
use redpacket_proto::ledger::v1::{
    ListSuspenseItemsRequest, RetrySuspenseItemRequest, SuspenseItem,
};
use tercet_admin::health::{is_ledger_shard, known_shards};
use tercet_admin::hex::to_hex;
use tercet_cli::admin;
use tercet_cli::cluster_dir::{ClusterFile, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::output::Record;
use tercet_cli::target::CommonOptions;

pub(crate) use self::client::{
    InvalidAccountNumber, LedgerCalls, LedgerError, account_number, id_bytes,
};
use crate::audit::{self, AuditArgs};
use crate::money::WithMoney as _;

const PAGE_SIZE: u32 = 1000;
/// An arbitrary prefix that sets the ids of retries apart from other transfer ids.
const RETRY_ID_PREFIX: u128 = 0x7061_726b_6564 << 80;

/// Commands of `redpacket-app ledger`.
#[derive(Debug, Subcommand)]
pub(crate) enum LedgerCommand {
    /// Check the ledger's invariants; same as `redpacket-app audit`.
    #[command(after_help = "Example: redpacket-app ledger audit")]
    Audit(AuditArgs),
    /// Credits that could not be booked to their accounts.
    #[command(subcommand)]
    Suspense(SuspenseCommand),
}

/// Commands of `redpacket-app ledger suspense`.
#[derive(Debug, Subcommand)]
pub(crate) enum SuspenseCommand {
    /// List all credits in suspense, the oldest first. Exits with 1 if there are any.
    #[command(after_help = "Example: redpacket-app ledger suspense list")]
    List,
    /// Retry a credit, to its original account or to another one.
    #[command(after_help = "Example: redpacket-app ledger suspense retry 1 77")]
    Retry {
        /// Shard of the credit, as `list` shows it.
        shard: u32,
        /// Number of the credit, as `list` shows it.
        number: u64,
        /// Account that gets the credit [default: the one it was for].
        #[arg(long, value_parser = account_number)]
        account: Option<u128>,
    },
}

/// Runs a command.
pub(crate) async fn run(options: &CommonOptions, command: LedgerCommand) -> Result<bool, Error> {
    match command {
        LedgerCommand::Audit(args) => audit::run(options, args).await,
        LedgerCommand::Suspense(SuspenseCommand::List) => {
            let records = list_suspense(&options.cluster.nodes().await?).await?;
            options.output.list(&records);
            Ok(records.is_empty())
        }
        LedgerCommand::Suspense(SuspenseCommand::Retry { shard, number, account }) => {
            retry(options, &retry_request(shard, number, account)).await
        }
    }
}

/// Retries a credit and prints the result. Returns `false` if the ledger refused it.
async fn retry(options: &CommonOptions, request: &RetrySuspenseItemRequest) -> Result<bool, Error> {
    let ledger = LedgerCalls::new(&options.cluster.nodes().await?)?;
    let reply = ledger.call("suspense retry", request, |mut client, request| async move {
        client.retry_suspense_item(request).await
    });

    let (text, is_booked) = match reply.await {
        Ok(reply) if reply.in_transit => ("sent to the shard of the account".to_owned(), true),
        Ok(reply) => (format!("booked by posting {}", reply.journal), true),
        Err(LedgerError::Refused(reason)) => (format!("refused: {reason}"), false),
        Err(LedgerError::Failed(error)) => return Err(error),
    };

    let record = Record::default().with("booked", is_booked).with("result", text.as_str());
    options.output.result(&text, &record);
    Ok(is_booked)
}

/// The request that retries a credit. Its id is derived from the credit and the account, so that
/// running the command twice books the credit once.
fn retry_request(shard: u32, number: u64, account: Option<u128>) -> RetrySuspenseItemRequest {
    let account_bits =
        account.map_or(0, |account| (account >> 64) ^ (account & u128::from(u64::MAX)));
    let credit_bits = (u128::from(shard) << 64) | u128::from(number);
    let id = RETRY_ID_PREFIX ^ credit_bits ^ (account_bits << 16);

    RetrySuspenseItemRequest {
        id: id_bytes(id),
        shard,
        number,
        account: account.map(id_bytes).unwrap_or_default(),
    }
}

async fn list_suspense(cluster: &ClusterFile) -> Result<Vec<Record>, Error> {
    let ledger = LedgerCalls::new(cluster)?;
    let mut records = Vec::new();

    for shard in ledger_shards(cluster).await? {
        let mut after = 0;
        loop {
            let request = ListSuspenseItemsRequest { shard, after, limit: PAGE_SIZE };
            let page = ledger.call("suspense list", &request, |mut client, request| async move {
                client.list_suspense_items(request).await
            });
            let page = page.await?.items;

            let Some(last) = page.last() else { break };
            after = last.number;
            records.extend(page.iter().map(|credit| credit_record(shard, credit)));
        }
    }
    Ok(records)
}

/// The shards of the ledger, including those whose nodes are all down. Fails if no app node
/// responds.
async fn ledger_shards(cluster: &ClusterFile) -> Result<BTreeSet<u32>, Error> {
    let views = admin::wait_for_statuses(cluster.of(NodeKind::App)).await;
    let mut shards = known_shards(views.iter().filter_map(|view| view.reply.as_ref().ok()));
    shards.retain(|shard| is_ledger_shard(*shard));

    if shards.is_empty() {
        return Err(Error::Other("no app node with accounts responds".to_owned()));
    }
    Ok(shards)
}

fn credit_record(shard: u32, credit: &SuspenseItem) -> Record {
    Record::default()
        .with("shard", shard)
        .with("number", credit.number)
        .with_money("amount_fen", credit.amount_fen)
        .with("account", to_hex(&credit.account))
        .with("reason", credit.text.as_str())
        .with("refusal", credit.refusal)
        .wide()
        .with("source_shard", credit.source)
        .wide()
        .with("transfer", to_hex(&credit.transfer))
        .wide()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_retry_has_the_same_id() {
        let request = retry_request(1, 7, None);
        assert_eq!(request, retry_request(1, 7, None));
        assert_eq!((request.id.len(), request.account.len()), (16, 0));
        for other in
            [retry_request(2, 7, None), retry_request(1, 8, None), retry_request(1, 7, Some(9))]
        {
            assert_ne!(request.id, other.id, "{other:?}");
        }
    }
}
