//! The outages of the demo: a leader is killed and restarted, or the writes of a ledger shard are
//! paused.
//!
//! While a leader is down, test writes to its shard measure how long the shard is unavailable.

use std::time::Duration;

use redpacket_cli::app::{Endpoints, app_endpoints};
use redpacket_client::Id;
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{AccountKind, FundRequest, OpenAccountRequest};
use rustix::process::Signal;
use tercet_cli::cluster_dir::{ClusterDir, ClusterFile, NodeKind};
use tercet_cli::error::Error;
use tercet_cli::local::{self, NodeSelector};
use tercet_cli::{admin, connection};
use tercet_client::{Client, NewMessage, QueueAttributes};
use tokio::time::{Instant, sleep};

use crate::limits::{CALL_TIMEOUT, FIRST_SHARD, POLL_INTERVAL, SHARDS};
use crate::sets::id_in_set;
use crate::write_pause::pause_ledger_shard;

/// A killed server is restarted after this.
const RESTART_DELAY: Duration = Duration::from_secs(3);
/// How long a ledger shard accepts no writes.
const WRITE_PAUSE_LENGTH: Duration = Duration::from_secs(5);
/// How long credits accumulate in the queue before its leader is killed.
const GATHERING_TIME: Duration = Duration::from_millis(2_500);
/// How much longer the demo waits for a first credit. On a busy machine they reach the queue late.
const FIRST_CREDIT_TIMEOUT: Duration = Duration::from_secs(15);
/// The last ledger shard is paused, so that this fault hits another shard than the kill. Each
/// set has a ledger shard and then a packet shard.
const PAUSED_SHARD: u32 = 2 * SHARDS - 1;
/// Pause between two test writes.
const TEST_WRITE_PAUSE: Duration = Duration::from_millis(5);
/// The timeout of a test write to the queue.
const TEST_WRITE_TIMEOUT: Duration = Duration::from_millis(300);
/// The cluster chooses the shard of a queue or an account. At most this many names or
/// ids are tried to find one in a given shard.
const MAX_PLACEMENT_ATTEMPTS: u32 = 64;

/// The effect of a kill, measured when the server runs again.
#[derive(Clone, Debug)]
pub(crate) struct OutageResult {
    /// The server that was killed.
    pub(crate) node: String,
    /// The longest time in which no write to the shard succeeded.
    pub(crate) outage: Duration,
}

/// Stops the writes of the last ledger shard for some seconds, as a backup does. Returns for how
/// long.
pub(crate) async fn pause_ledger(cluster: &ClusterFile) -> Result<Duration, Error> {
    pause_ledger_shard(cluster, PAUSED_SHARD, WRITE_PAUSE_LENGTH).await
}

/// Kills the leader of the first ledger shard, and restarts it.
pub(crate) async fn kill_ledger_leader(
    directory: &ClusterDir,
    cluster: &ClusterFile,
) -> Result<OutageResult, Error> {
    let account = TestAccount::open(cluster).await?;
    let node = local::wait_for_leader(directory, &NodeSelector::LedgerLeader).await?;

    let kill = kill_and_restart(directory, &node);
    let (restarted, outage) = longest_outage(async || account.write().await, kill).await;
    restarted?;
    Ok(OutageResult { node, outage })
}

/// The queue in which the credits for the paused ledger wait.
pub(crate) struct CreditQueue {
    name: String,
    shard: u32,
    /// A queue in the same shard, for the test writes.
    test_queue: TestQueue,
}

impl CreditQueue {
    /// Finds the queue, and creates a queue for test writes in its shard.
    pub(crate) async fn find(cluster: &ClusterFile) -> Result<Self, Error> {
        let config = connection::client_config(cluster.addresses(NodeKind::Queue));
        let client = Client::new(config).map_err(Error::call("queue"))?;

        let name = format!("credits-{}", SHARDS - 1);
        let shard = client.get_queue(&name).await.map_err(Error::call("get queue"))?.shard;
        Ok(Self { name, shard, test_queue: TestQueue::create(client, shard).await? })
    }

    /// Waits until credits have accumulated, and returns their number. It is 0 if none comes in
    /// time.
    pub(crate) async fn wait_for_credits(&self) -> u64 {
        sleep(GATHERING_TIME).await;

        let deadline = Instant::now() + FIRST_CREDIT_TIMEOUT;
        loop {
            let queue = self.test_queue.client.get_queue(&self.name).await;
            let counters = queue.ok().and_then(|queue| queue.counters).unwrap_or_default();
            let credits = counters.visible + counters.leased + counters.delayed;
            if credits > 0 || Instant::now() >= deadline {
                return credits;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Kills the leader of its shard, and restarts it.
    pub(crate) async fn kill_leader(
        self,
        directory: &ClusterDir,
        cluster: &ClusterFile,
    ) -> Result<OutageResult, Error> {
        let node = self.wait_for_leader(cluster).await?;

        let kill = kill_and_restart(directory, &node);
        let (restarted, outage) =
            longest_outage(async || self.test_queue.write().await, kill).await;
        restarted?;

        self.test_queue.delete().await?;
        Ok(OutageResult { node, outage })
    }

    async fn wait_for_leader(&self, cluster: &ClusterFile) -> Result<String, Error> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        while Instant::now() < deadline {
            let statuses = admin::fetch_statuses(cluster.of(NodeKind::Queue)).await;
            if let Some(leader) = admin::leader_of(&statuses, self.shard) {
                return Ok(leader);
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Error::NoLeader { shard: "the shard with the credits" })
    }
}

async fn kill_and_restart(directory: &ClusterDir, node: &str) -> Result<(), Error> {
    stop_node(directory, node, Signal::KILL).await?;
    sleep(RESTART_DELAY).await;
    local::start_killed(directory, node).await?;
    Ok(())
}

/// Sends a node a signal that ends it. Fails if the node is not running.
pub async fn stop_node(directory: &ClusterDir, node: &str, signal: Signal) -> Result<(), Error> {
    match local::kill_node(directory, node, signal).await {
        // The disk may delay the end of the process. The next start waits for it.
        Ok(()) | Err(Error::NodeStillExiting { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Repeats `write` until `fault_task` ends. Returns the task's output and the longest time in which
/// no write succeeded.
pub async fn longest_outage<T>(
    write: impl AsyncFn() -> bool,
    fault_task: impl Future<Output = T>,
) -> (T, Duration) {
    let mut fault_task = std::pin::pin!(fault_task);
    let mut last_success = Instant::now();
    let mut longest = Duration::ZERO;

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

/// A queue for test writes.
struct TestQueue {
    client: Client,
    name: String,
}

impl TestQueue {
    async fn create(client: Client, shard: u32) -> Result<Self, Error> {
        for number in 0..MAX_PLACEMENT_ATTEMPTS {
            let name = format!("demo-{number}");
            let created = client.create_queue(&name, QueueAttributes::default()).await;
            if created.map_err(Error::call("create queue"))?.shard == shard {
                return Ok(Self { client, name });
            }
            client.delete_queue(&name).await.map_err(Error::call("delete queue"))?;
        }
        Err(Error::Other(format!("no queue was placed in shard {shard}")))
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
pub struct TestAccount {
    endpoints: Endpoints,
    account: Id,
}

impl TestAccount {
    /// Opens accounts until one is placed in the first shard. Fails if none is.
    pub async fn open(cluster: &ClusterFile) -> Result<Self, Error> {
        let endpoints = app_endpoints(cluster.addresses(NodeKind::App), 0)?;
        for _ in 0..MAX_PLACEMENT_ATTEMPTS {
            let account = id_in_set(0, &mut rand::rng());
            let opened = endpoints.call(CALL_TIMEOUT, |channel| async move {
                let kind = AccountKind::User.into();
                let request =
                    OpenAccountRequest { account: account.to_vec().into(), kind, currency: 0 };
                LedgerClient::new(channel).open_account(request).await
            });
            if opened.await.map_err(Error::call("open account"))?.shard == FIRST_SHARD {
                return Ok(Self { endpoints, account });
            }
        }
        Err(Error::Other(format!("no account was placed in shard {FIRST_SHARD}")))
    }

    /// Credits one fen. Returns whether that succeeded.
    pub async fn write(&self) -> bool {
        let id: Id = rand::random();
        let account = self.account;
        let funded = self.endpoints.call(CALL_TIMEOUT, |channel| async move {
            let request = FundRequest {
                id: id.to_vec().into(),
                account: account.to_vec().into(),
                amount_fen: 1,
                currency: 0,
            };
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
