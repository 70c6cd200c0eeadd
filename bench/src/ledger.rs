//! `tercet-bench ledger`: transfers between accounts of one shard, or from one shard to another.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use redpacket_cli::app::{CallError, Endpoints, app_endpoints};
use redpacket_client::{
    BatchingClient, FIRST_ATTEMPT_TIMEOUT, Id, IdGenerator, Transfer, book, book_batch,
};
use redpacket_demo::sets::Sets;
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{AccountKind, FundRequest, OpenAccountRequest};
use tercet_cli::admin;
use tercet_cli::cluster_dir::{ClusterDir, ClusterFile, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::output;
use tercet_load::engine::{Caller, Turn};
use tercet_load::process::CostMeasurement;
use tercet_load::recorder::{PhaseResult, Recorder};
use tercet_proto::admin::v1::OutboxStatusRequest;
use tokio::time::sleep;

use crate::limits::{CALL_TIMEOUT, FIRST_SHARD, POLL_INTERVAL};
use crate::settings::LoadSettings;

/// The maximum number of accounts that are opened concurrently.
const CONCURRENT_OPENS: usize = 1_024;
/// An account's id determines its shard. At most this many random ids are tried per account.
const IDS_PER_ACCOUNT: usize = 64;
/// Opening balance of an account that pays.
const FUND_FEN: i64 = 1_000_000_000_000;
/// `--transfers` is divided into this many phases, to show how the cost changes as the ledger
/// grows.
const GROWTH_PHASES: u64 = 20;
/// How long a phase waits for its transfers to arrive in the other shard.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(120);

/// Transfer money between accounts, then to a single account.
///
/// With --transfers, measure how the cost of a transfer changes as the ledger grows.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  tercet-bench ledger --batch 500 -o json
  tercet-bench ledger --across                             from one shard to another
  tercet-bench ledger --batch 8000 --transfers 10000000    cost of a large ledger")]
pub(crate) struct LedgerBenchmark {
    #[command(flatten)]
    load: LoadSettings,
    /// Accounts in each shard that takes part.
    #[arg(long, default_value_t = 512, value_parser = clap::value_parser!(u32).range(4..=10_000_000))]
    accounts: u32,
    /// Pay accounts of another shard. A phase ends when all payments have arrived.
    #[arg(long)]
    across: bool,
    /// Make one call per transfer instead of batching concurrent transfers.
    #[arg(long)]
    own_calls: bool,
    /// Use random ids of transfers instead of increasing ones.
    #[arg(long)]
    random_ids: bool,
    /// Make this number of transfers in 20 phases, however long they take.
    #[arg(long, conflicts_with_all = ["secs", "rate", "across"])]
    #[arg(value_parser = clap::value_parser!(u64).range(GROWTH_PHASES..=1_000_000_000))]
    transfers: Option<u64>,
}

/// The accounts between which money is transferred.
#[derive(Debug)]
struct BenchmarkAccounts {
    payers: Vec<Id>,
    payees: Vec<Id>,
    is_across: bool,
    /// Generates increasing transfer ids. With `None`, the ids are random.
    ids: Option<IdGenerator>,
}

/// How a producer's transfers reach the ledger.
enum TransferClient {
    /// Concurrent transfers are batched into one call.
    Batching(BatchingClient),
    /// One call per batch.
    Calls(Arc<Endpoints>),
}

/// The transfers of one phase.
struct TransferPhase {
    clients: Arc<[TransferClient]>,
    accounts: Arc<BenchmarkAccounts>,
    batch: usize,
    /// Whether all transfers go to the same account.
    is_single_payee: bool,
    recorder: Recorder,
}

impl Caller for TransferPhase {
    fn call(&self, turn: Turn) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let transfers = (0..self.batch).map(|_| self.accounts.transfer(self.is_single_payee));
            match turn.choose(&self.clients).book(&transfers.collect::<Vec<_>>()).await {
                Ok(count) => self.recorder.record(turn.intended.elapsed(), count),
                Err(error) => self.recorder.fail(&error),
            }
        })
    }
}

impl LedgerBenchmark {
    /// Runs and prints all phases. Returns `false` if no transfer succeeded in one of them.
    pub(crate) async fn run(self) -> Result<bool, Error> {
        let cluster = ClusterDir::open(&self.load.dir)?.cluster()?;
        let statuses = admin::fetch_statuses(cluster.of(NodeKind::App)).await;
        let leader = admin::leader_of(&statuses, FIRST_SHARD);
        let leader_index = cluster.app.iter().position(|node| Some(&node.node) == leader.as_ref());
        let connect = |_| {
            app_endpoints(cluster.addresses(NodeKind::App), leader_index.unwrap_or_default())
                .map(Arc::new)
        };
        let endpoints = (0..self.load.producers).map(connect).collect::<Result<Vec<_>, _>>()?;
        let accounts = self.open_accounts(&endpoints[0], Sets::of(&cluster).await?).await;
        let accounts = Arc::new(accounts.map_err(Error::call("open accounts"))?);
        let shares_calls = self.load.batch() == 1 && !self.own_calls;
        let client = |endpoints| match shares_calls {
            true => TransferClient::Batching(BatchingClient::new(endpoints, FIRST_ATTEMPT_TIMEOUT)),
            false => TransferClient::Calls(endpoints),
        };
        let clients: Arc<[TransferClient]> = endpoints.into_iter().map(client).collect();
        let phases = match self.transfers {
            Some(_) => (0..GROWTH_PHASES).map(|_| ("transfer", false)).collect(),
            None => vec![("transfer", false), ("transfer to one account", true)],
        };
        let mut is_ok = true;
        for (name, is_single_payee) in phases {
            let phase = TransferPhase {
                clients: Arc::clone(&clients),
                accounts: Arc::clone(&accounts),
                batch: self.load.batch(),
                is_single_payee,
                recorder: Recorder::default(),
            };
            is_ok &= self.load.print(&self.run_phase(name, &cluster, Arc::new(phase)).await?);
        }
        Ok(is_ok)
    }

    /// Measures one phase: transfers money for `--secs`, or until its part of `--transfers` is
    /// made.
    async fn run_phase(
        &self,
        name: &str,
        cluster: &ClusterFile,
        phase: Arc<TransferPhase>,
    ) -> Result<PhaseResult, Error> {
        let servers: Vec<u32> = cluster.of(NodeKind::App).iter().map(|node| node.pid).collect();
        let costs = CostMeasurement::start(&servers);
        let load = self.load.shape().load().start(phase.clone());
        match self.transfers {
            Some(transfers) => {
                while phase.recorder.operations() < transfers / GROWTH_PHASES {
                    sleep(POLL_INTERVAL).await;
                }
            }
            None => sleep(self.load.duration()).await,
        }
        load.stop().await;
        if self.across {
            wait_until_arrived(cluster).await?;
            phase.recorder.extend_to_now();
        }
        let mut result = phase.recorder.result(name);
        result.costs = costs.finish(result.operations);
        Ok(result)
    }

    /// Opens accounts, and funds those that pay.
    async fn open_accounts(
        &self,
        endpoints: &Endpoints,
        sets: Sets,
    ) -> Result<BenchmarkAccounts, CallError> {
        let count = usize::try_from(self.accounts).unwrap_or(usize::MAX);
        let open = |account: Id| async move {
            let shard = open_account(endpoints, account).await?;
            if shard == FIRST_SHARD {
                fund(endpoints, account).await?;
            }
            Ok::<_, CallError>((shard, account))
        };
        // Payers are in the first set. With `--across`, payees are in the second.
        let used_sets = if self.across { 2 } else { 1 };
        let id = |turn| sets.id(turn % used_sets, &mut rand::rng());
        let ids = (0..IDS_PER_ACCOUNT.saturating_mul(count)).map(id);
        let concurrency = CONCURRENT_OPENS.min(count.saturating_mul(2));
        let mut opened = futures::stream::iter(ids.map(open)).buffer_unordered(concurrency);
        let (mut payers, mut payees) = (Vec::new(), Vec::new());
        while payers.len() < count || (self.across && payees.len() < count) {
            match opened.try_next().await? {
                Some((FIRST_SHARD, account)) => payers.push(account),
                Some((_, account)) => payees.push(account),
                None => {
                    let reason = "too few accounts were placed in a shard".to_owned();
                    return Err(CallError::Unknown { reason });
                }
            }
        }
        payers.truncate(count);
        payees.truncate(count);
        if !self.across {
            payees.clone_from(&payers);
        }
        output::note(&format!("{count} accounts are open"));
        let ids = (!self.random_ids).then(IdGenerator::default);
        Ok(BenchmarkAccounts { payers, payees, is_across: self.across, ids })
    }
}

/// Waits until no payment is on its way to another shard.
async fn wait_until_arrived(cluster: &ClusterFile) -> Result<(), Error> {
    let deadline = Instant::now() + ARRIVAL_TIMEOUT;
    while Instant::now() < deadline {
        let statuses = admin::fetch_statuses(cluster.of(NodeKind::App)).await;
        // The leader of the paying shard has the newest state of its outbox.
        let leader = admin::leader_of(&statuses, FIRST_SHARD);
        if let Some(node) = cluster.app.iter().find(|node| Some(&node.node) == leader.as_ref()) {
            let status = admin::client(&node.grpc)?.outbox_status(OutboxStatusRequest {}).await;
            let status = status.map_err(|status| {
                Error::call::<&str>("payments between shards")(status.message())
            })?;
            if status.into_inner().pairs.iter().all(|pair| pair.waiting == 0) {
                return Ok(());
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(Error::Other("payments between shards did not arrive in time".to_owned()))
}

/// Opens an account. Returns its shard.
async fn open_account(endpoints: &Endpoints, account: Id) -> Result<u32, CallError> {
    let opened = endpoints.call(CALL_TIMEOUT, |channel| async move {
        let request = OpenAccountRequest {
            account: account.to_vec().into(),
            kind: AccountKind::User.into(),
            currency: 0,
        };
        LedgerClient::new(channel).open_account(request).await
    });
    Ok(opened.await?.shard)
}

async fn fund(endpoints: &Endpoints, account: Id) -> Result<(), CallError> {
    let id: Id = rand::random();
    let funded = endpoints.call(CALL_TIMEOUT, |channel| async move {
        let (id, account) = (id.to_vec().into(), account.to_vec().into());
        let request = FundRequest { id, account, amount_fen: FUND_FEN, currency: 0 };
        LedgerClient::new(channel).fund(request).await
    });
    funded.await.map(drop)
}

impl TransferClient {
    /// Returns the number of transfers that were booked.
    async fn book(&self, transfers: &[Transfer]) -> Result<u64, CallError> {
        match (self, transfers) {
            (Self::Batching(client), transfers) => {
                let booked = transfers.iter().map(|transfer| client.transfer(*transfer));
                let booked = futures::future::try_join_all(booked).await?;
                Ok(u64::try_from(booked.len()).unwrap_or(u64::MAX))
            }
            (Self::Calls(endpoints), [transfer]) => {
                book(endpoints, FIRST_ATTEMPT_TIMEOUT, transfer).await.map(|_| 1)
            }
            (Self::Calls(endpoints), transfers) => {
                let results =
                    book_batch(endpoints, FIRST_ATTEMPT_TIMEOUT, transfers.iter()).await?;
                let booked = results.transfers.iter().flatten().count();
                Ok(u64::try_from(booked).unwrap_or(u64::MAX))
            }
        }
    }
}

impl BenchmarkAccounts {
    /// A transfer of one fen between two different random accounts.
    fn transfer(&self, is_single_payee: bool) -> Transfer {
        let rng = &mut rand::rng();
        let credit = if is_single_payee { self.payees.first() } else { self.payees.choose(rng) };
        let credit = credit.copied().unwrap_or_default();
        let mut debit = self.payers.choose(rng).copied().unwrap_or_default();
        while debit == credit && !self.is_across && self.payers.len() > 1 {
            debit = self.payers.choose(rng).copied().unwrap_or_default();
        }
        // One random `u128` is cheaper to generate than sixteen random bytes.
        let random_id = || rand::rng().random::<u128>().to_be_bytes();
        let id = self.ids.as_ref().map_or_else(random_id, IdGenerator::next);
        Transfer { id, debit, credit, amount_fen: 1, code: 0, memo: Id::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_are_between_different_accounts_and_have_different_ids() {
        let ids: Vec<Id> = (0..4).map(|number| [number; 16]).collect();
        for generator in [None, Some(IdGenerator::default())] {
            let accounts = BenchmarkAccounts {
                payers: ids.clone(),
                payees: ids.clone(),
                is_across: false,
                ids: generator,
            };
            for _ in 0..100 {
                let (to_any_payee, to_single_payee) =
                    (accounts.transfer(false), accounts.transfer(true));
                assert!(
                    to_any_payee.id != to_single_payee.id
                        && to_any_payee.debit != to_any_payee.credit
                );
                assert!(
                    to_single_payee.debit != to_single_payee.credit
                        && to_single_payee.credit == ids[0]
                );
            }
        }
    }
}
