//! Injects faults into a local cluster: kills and restarts a leader, or pauses the writes of a
//! ledger shard.
//!
//! While a leader is killed, test writes to its shard measure how long the shard is
//! unavailable.

use std::str::FromStr;
use std::time::Duration;

use redpacket_cli::app::{Endpoints, app_endpoints};
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{AccountKind, FundRequest, OpenAccountRequest};
use rustix::process::Signal;
use tercet_cli::admin;
use tercet_cli::cluster_dir::{ClusterDir, ClusterFile, NodeKind};
use tercet_cli::connection;
use tercet_cli::error::Error;
use tercet_cli::local::{self, NodeSelector};
use tercet_client::{Client, NewMessage, QueueAttributes};
use tercet_proto::admin::v1::backups_client::BackupsClient;
use tercet_proto::admin::v1::{PauseWritesRequest, ResumeWritesRequest};
use tokio::time::{Instant, sleep};

use crate::limits::{CALL_TIMEOUT, FIRST_SHARD, POLL_INTERVAL, SHARDS};
use crate::packet_client::{Id, bytes};
use crate::sets::id_in_set;

/// A killed server is restarted after this.
const RESTART_DELAY: Duration = Duration::from_secs(3);
/// How long a ledger shard accepts no writes.
const WRITE_PAUSE_LENGTH: Duration = Duration::from_secs(5);
/// The last ledger shard is paused, so that this fault hits another shard than `KillLedger`. Each
/// set has a ledger shard and then a packet shard.
const PAUSED_SHARD: u32 = 2 * SHARDS - 1;
/// Pause between two test writes.
const TEST_WRITE_PAUSE: Duration = Duration::from_millis(5);
/// A test write to the queue is given up after this, and the next one begins.
const TEST_WRITE_TIMEOUT: Duration = Duration::from_millis(300);
/// The name of a queue, or the id of an account, determines its shard. At most this many names or
/// ids are tried to find one in the first shard.
const MAX_PLACEMENT_ATTEMPTS: u32 = 64;
/// Attempts to pause a ledger shard. An attempt fails if the shard's leader changes.
const MAX_PAUSE_ATTEMPTS: u32 = 5;
/// A paused shard resumes automatically this long after the planned end of the pause.
const RESUME_MARGIN: Duration = Duration::from_secs(3);

/// A fault of a local cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalFault {
    /// The leader of the first queue shard is killed and restarted.
    KillQueue,
    /// The leader of the first ledger shard is killed and restarted.
    KillLedger,
    /// The last ledger shard accepts no writes, as during a backup.
    PauseLedger,
}

impl LocalFault {
    const ALL: [(&str, Self); 3] = [
        ("kill-queue", Self::KillQueue),
        ("kill-ledger", Self::KillLedger),
        ("pause-ledger", Self::PauseLedger),
    ];

    /// The name of the fault on the command line.
    pub(crate) fn name(self) -> &'static str {
        Self::ALL.iter().find(|(_, fault)| *fault == self).map_or("", |(name, _)| name)
    }
}

impl FromStr for LocalFault {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let fault = Self::ALL.iter().find(|(name, _)| *name == text).map(|(_, fault)| *fault);
        let names = || Self::ALL.map(|(name, _)| name).join(", ");
        fault.ok_or_else(|| format!("unknown fault; use one of {}", names()))
    }
}

/// The effect of a fault, measured when the fault is over.
#[derive(Clone, Debug)]
pub(crate) struct FaultResult {
    /// The server that was killed, if one was.
    pub(crate) node: Option<String>,
    /// The longest time in which no write to the shard succeeded.
    pub(crate) outage: Duration,
}

/// Injects a fault. Returns when the cluster works again.
///
/// Fails if the shard has no leader, or a killed server does not start again.
pub(crate) async fn inject(
    fault: LocalFault,
    directory: &ClusterDir,
    cluster: &ClusterFile,
) -> Result<FaultResult, Error> {
    match fault {
        LocalFault::KillQueue => {
            let queue = TestQueue::create(cluster).await?;
            let node = local::wait_for_leader(directory, &NodeSelector::Leader).await?;
            let (restarted, outage) =
                longest_outage(async || queue.write().await, kill_and_restart(directory, &node))
                    .await;
            restarted?;
            queue.delete().await?;
            Ok(FaultResult { node: Some(node), outage })
        }
        LocalFault::KillLedger => {
            let account = TestAccount::open(cluster).await?;
            let node = local::wait_for_leader(directory, &NodeSelector::LedgerLeader).await?;
            let (restarted, outage) =
                longest_outage(async || account.write().await, kill_and_restart(directory, &node))
                    .await;
            restarted?;
            Ok(FaultResult { node: Some(node), outage })
        }
        LocalFault::PauseLedger => {
            let outage = pause_ledger_shard(cluster).await?;
            Ok(FaultResult { node: None, outage })
        }
    }
}

async fn kill_and_restart(directory: &ClusterDir, node: &str) -> Result<(), Error> {
    match local::kill_node(directory, node, Signal::KILL).await {
        // The disk may delay the end of the process. The restart waits for it.
        Ok(()) | Err(Error::NodeStillExiting { .. }) => {}
        Err(error) => return Err(error),
    }
    sleep(RESTART_DELAY).await;
    local::start_killed(directory, node).await.map(drop)
}

/// Pauses the writes of a ledger shard, as a backup does. Returns the length of the pause.
async fn pause_ledger_shard(cluster: &ClusterFile) -> Result<Duration, Error> {
    for _ in 1..MAX_PAUSE_ATTEMPTS {
        match pause_once(cluster).await {
            Err(Error::Call { .. } | Error::NoLeader { .. }) => sleep(POLL_INTERVAL * 20).await,
            result => return result,
        }
    }
    pause_once(cluster).await
}

async fn pause_once(cluster: &ClusterFile) -> Result<Duration, Error> {
    let (shard, length) = (PAUSED_SHARD, WRITE_PAUSE_LENGTH);
    let leader = admin::leader_of(&admin::fetch_statuses(cluster.of(NodeKind::App)).await, shard)
        .ok_or(Error::NoLeader { shard: "the ledger shard to be paused" })?;
    let (_, leader) = cluster.find(&leader)?;
    let mut client = BackupsClient::new(connection::connected(&leader.grpc).await?);
    let timeout_ms = u64::try_from((length + RESUME_MARGIN).as_millis()).unwrap_or(u64::MAX);
    let paused = client.pause_writes(PauseWritesRequest { shard, timeout_ms }).await;
    let paused = paused.map_err(|status| Error::call("pause a ledger shard")(status.message()))?;
    let start = Instant::now();
    sleep(length).await;
    let resumed = client.resume_writes(ResumeWritesRequest { shard }).await;
    let resumed =
        resumed.map_err(|status| Error::call("resume a ledger shard")(status.message()))?;
    if resumed.into_inner().index != paused.into_inner().index {
        return Err(Error::call("pause a ledger shard")("it accepted writes during the pause"));
    }
    Ok(start.elapsed())
}

/// Repeats `write` until `fault_task` ends. Returns the task's output and the longest time in which
/// no write succeeded.
pub(crate) async fn longest_outage<T>(
    write: impl AsyncFn() -> bool,
    fault_task: impl Future<Output = T>,
) -> (T, Duration) {
    let mut fault_task = std::pin::pin!(fault_task);
    let (mut last_success, mut longest) = (Instant::now(), Duration::ZERO);
    loop {
        tokio::select! {
            output = &mut fault_task => return (output, longest.max(last_success.elapsed())),
            is_written = write() => if is_written {
                longest = longest.max(last_success.elapsed());
                last_success = Instant::now();
            },
        }
        sleep(TEST_WRITE_PAUSE).await;
    }
}

/// A queue of the first shard, for test writes.
struct TestQueue {
    client: Client,
    name: String,
}

impl TestQueue {
    async fn create(cluster: &ClusterFile) -> Result<Self, Error> {
        let config = connection::client_config(cluster.addresses(NodeKind::Queue));
        let client = Client::new(config).map_err(Error::call("queue"))?;
        for number in 0..MAX_PLACEMENT_ATTEMPTS {
            let name = format!("demo-{number}");
            let created = client.create_queue(&name, QueueAttributes::default()).await;
            if created.map_err(Error::call("create queue"))?.shard == FIRST_SHARD {
                return Ok(Self { client, name });
            }
            client.delete_queue(&name).await.map_err(Error::call("delete queue"))?;
        }
        Err(Error::Other(format!("no queue was placed in shard {FIRST_SHARD}")))
    }

    async fn write(&self) -> bool {
        let message = NewMessage { body: b"test".to_vec().into(), ..NewMessage::default() };
        self.client.with_timeout(TEST_WRITE_TIMEOUT).send(&self.name, vec![message]).await.is_ok()
    }

    async fn delete(&self) -> Result<(), Error> {
        self.client.delete_queue(&self.name).await.map(drop).map_err(Error::call("delete queue"))
    }
}

/// An account of the first ledger shard, for test writes.
pub(crate) struct TestAccount {
    endpoints: Endpoints,
    account: Id,
}

impl TestAccount {
    /// Opens accounts until one is placed in the first shard. Fails if none is.
    pub(crate) async fn open(cluster: &ClusterFile) -> Result<Self, Error> {
        let endpoints = app_endpoints(cluster.addresses(NodeKind::App), 0)?;
        for _ in 0..MAX_PLACEMENT_ATTEMPTS {
            let account = id_in_set(0, &mut rand::rng());
            let opened = endpoints.call(CALL_TIMEOUT, |channel| async move {
                let kind = AccountKind::User.into();
                let request = OpenAccountRequest { account: bytes(account), kind, currency: 0 };
                LedgerClient::new(channel).open_account(request).await
            });
            if opened.await.map_err(Error::call("open account"))?.shard == FIRST_SHARD {
                return Ok(Self { endpoints, account });
            }
        }
        Err(Error::Other(format!("no account was placed in shard {FIRST_SHARD}")))
    }

    /// Credits one fen. Returns whether that succeeded.
    pub(crate) async fn write(&self) -> bool {
        let (id, account): (Id, Id) = (rand::random(), self.account);
        let funded = self.endpoints.call(CALL_TIMEOUT, |channel| async move {
            let request =
                FundRequest { id: bytes(id), account: bytes(account), amount_fen: 1, currency: 0 };
            LedgerClient::new(channel).fund(request).await
        });
        funded.await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn outage_is_the_longest_time_without_a_successful_write() {
        let start = Instant::now();
        let ms = Duration::from_millis;
        // Writes fail from `from` until `until`; the measurement ends after a second.
        for (from, until, expected) in
            [(ms(300), ms(700), ms(400)), (ms(500), ms(5000), ms(500)), (ms(0), ms(0), ms(0))]
        {
            let (start, writes) = (Instant::now(), Cell::new(0));
            let write = async || {
                sleep(ms(1)).await;
                writes.set(writes.get() + 1);
                start.elapsed() < from || start.elapsed() >= until
            };
            let ((), outage) = longest_outage(write, sleep(ms(1000))).await;
            assert!(outage >= expected && outage < expected + ms(20), "{from:?} {outage:?}");
            assert!(writes.get() > 100);
        }
        assert!(start.elapsed() >= ms(3000));
    }
}
