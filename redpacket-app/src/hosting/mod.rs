//! Starts and stops the services of a set as its replicas come to this node and leave it.

pub(crate) mod call_table;
mod workers;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use redpacket_ledger::LedgerMachine;
use redpacket_packets::{PacketsMachine, SetId};
use tercet_backup::Restoration;
use tercet_machine::{Machine, ShardId};
use tercet_replica::{RaftGroup, RaftNode, Replicas, StartError};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::app::App;
use crate::set::Set;
use crate::sets::{SetShards, is_packet_shard};
use crate::shard::Shard;
use crate::tenpay::journal_publisher::JournalEncoder;

/// Time for the workers of a set to finish.
const WORKER_STOP_TIMEOUT: Duration = Duration::from_millis(300);
/// How often to check the replicas of a set that is not served.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often to check whether a replica of a served set has halted.
const HALT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The replicas on this node.
pub(crate) struct Host {
    ledgers: Replicas<LedgerMachine>,
    packets: Replicas<PacketsMachine>,
    /// The backup from which this node was restored, if any.
    restoration: Option<Restoration>,
}

fn is_ledger_shard(shard: ShardId) -> bool {
    SetId::of_shard(shard).is_some_and(|set| set.ledger_shard() == shard)
}

impl Host {
    /// Opens the stored replicas.
    pub(crate) async fn open(replica: &Arc<RaftNode>) -> Result<Self, StartError> {
        let restoration = replica.restoration()?.as_deref().and_then(Restoration::parse);
        let (ledgers, packets) = tokio::try_join!(
            replica.host_shards(is_ledger_shard),
            replica.host_shards(is_packet_shard)
        )?;
        Ok(Self { ledgers, packets, restoration })
    }

    /// Serves each set in both of whose shards this node votes, until `stop`. A learner may be far
    /// behind, and would answer with sessions and memberships that have ended.
    pub(crate) async fn run(
        mut self,
        app: Arc<App>,
        encode: JournalEncoder,
        mut stop: watch::Receiver<bool>,
    ) {
        let mut served = BTreeSet::new();
        let mut tasks = FuturesUnordered::new();

        loop {
            let mut is_incomplete = false;
            for set in self.sets() {
                if served.contains(&set) {
                    continue;
                }

                let shards = self.voting_shards(&app, set).filter(|shards| !shards.is_damaged());
                self.decline_leadership(set, shards.is_none());
                if let Some(shards) = shards {
                    served.insert(set);
                    let restoration = self.restoration.clone();
                    tasks.push(serve(&app, shards, encode, restoration, stop.clone()));
                } else {
                    is_incomplete = true;
                    self.give_up_leadership(&app.replica, set);
                }
            }

            tokio::select! {
                Some(set) = tasks.next() => drop(served.remove(&set)),
                Ok(()) = self.ledgers.changed() => {}
                Ok(()) = self.packets.changed() => {}
                () = sleep(POLL_INTERVAL), if is_incomplete => {}
                () = stopped(&mut stop) => break,
            }
        }

        while tasks.next().await.is_some() {}
    }

    /// The sets with a replica on this node.
    fn sets(&self) -> BTreeSet<SetId> {
        let ledgers = self.ledgers.borrow();
        let packets = self.packets.borrow();
        ledgers.keys().chain(packets.keys()).copied().filter_map(SetId::of_shard).collect()
    }

    fn voting_shards(&self, app: &App, set: SetId) -> Option<SetShards> {
        let ledger = voter(&self.ledgers, set.ledger_shard(), &app.replica)?;
        let packets = voter(&self.packets, set.packet_shard(), &app.replica)?;
        Some(SetShards {
            id: set,
            ledger: Arc::new(Shard::new(ledger, app.replica.recent_fsyncs())),
            packets: Arc::new(Shard::new(packets, app.replica.recent_fsyncs())),
            sets: Arc::clone(&app.sets),
            is_given_up: watch::Sender::new(false),
        })
    }

    /// Sets whether this node's replicas decline to lead. A node that does not serve a set
    /// declines, so that it is not handed a leadership that it would transfer back at once. A
    /// halted leader still turns to it if it has the last intact copy.
    fn decline_leadership(&self, set: SetId, declines: bool) {
        if let Some(ledger) = self.ledgers.borrow().get(&set.ledger_shard()) {
            ledger.decline_leadership(declines);
        }
        if let Some(packets) = self.packets.borrow().get(&set.packet_shard()) {
            packets.decline_leadership(declines);
        }
    }

    /// Steps down in both shards of a set. Requests and workers follow the leaders, so a node that
    /// does not serve the set must not lead. An interrupted move leaves such a node, and so does
    /// damage.
    fn give_up_leadership(&self, replica: &Arc<RaftNode>, set: SetId) {
        let leads_ledger =
            self.ledgers.borrow().get(&set.ledger_shard()).is_some_and(RaftGroup::is_leader);
        let leads_packets =
            self.packets.borrow().get(&set.packet_shard()).is_some_and(RaftGroup::is_leader);

        if leads_ledger {
            spawn_leader_transfer(replica, set.ledger_shard());
        }
        if leads_packets {
            spawn_leader_transfer(replica, set.packet_shard());
        }
    }
}

fn spawn_leader_transfer(replica: &Arc<RaftNode>, shard: ShardId) {
    let replica = Arc::clone(replica);
    tercet_runtime::spawn(async move {
        if replica.transfer_leader(shard, None).await.is_ok() {
            tracing::warn!(
                shard = shard.0,
                "a shard of the set is halted, damaged or missing here: transferring the leadership"
            );
        }
    });
}

/// This node's replica of a shard, if the node votes in it.
fn voter<M: Machine>(
    replicas: &Replicas<M>,
    shard: ShardId,
    node: &RaftNode,
) -> Option<RaftGroup<M>> {
    let replica = replicas.borrow().get(&shard).cloned();
    replica.filter(|replica| replica.status().voters.contains(&node.node()))
}

async fn stopped(stop: &mut watch::Receiver<bool>) {
    // An error means that the node is gone, which also stops the work.
    let _ = stop.wait_for(|stopped| *stopped).await;
}

/// Serves a set until one of its replicas is closed or damaged, or `stop`.
async fn serve(
    app: &App,
    shards: SetShards,
    encode: JournalEncoder,
    restoration: Option<Restoration>,
    mut stop: watch::Receiver<bool>,
) -> SetId {
    let id = shards.id;
    let set = Arc::new(Set::new(app, Arc::new(shards)));
    let (stop_workers, workers_stop) = watch::channel(false);
    let mut workers = workers::start(app, &set, encode, restoration, &workers_stop);
    let served = app.sets.serve(id, set.services());
    tracing::info!(set = id.0, "serving the set");

    tokio::select! {
        () = set.shards.closed() => tracing::info!(set = id.0, "the set has left this node"),
        () = set.shards.damaged() => {
            tracing::warn!(set = id.0, "other nodes serve the damaged set");
            set.shards.is_given_up.send_replace(true);
        }
        () = stopped(&mut stop) => {}
        never = hand_over_while_halted(&app.replica, &set.shards) => match never {},
    }

    drop(served);
    stop_workers.send_replace(true);
    let finished = async { while workers.join_next().await.is_some() {} };
    if timeout(WORKER_STOP_TIMEOUT, finished).await.is_err() {
        tracing::info!("some workers did not finish in time; other nodes continue their work");
    }

    // A closed replica stays listed for a moment.
    sleep(POLL_INTERVAL).await;
    id
}

/// While one replica of a set is halted, hands over the leadership of the other. Requests and
/// workers follow the leaders, and most of them read both replicas. The set is still served,
/// because the shard may have halted on all nodes.
async fn hand_over_while_halted(node: &Arc<RaftNode>, shards: &SetShards) -> Infallible {
    let ledger = &shards.ledger.raft;
    let packets = &shards.packets.raft;

    loop {
        ledger.decline_leadership(packets.is_halted());
        packets.decline_leadership(ledger.is_halted());

        // A transfer fails while no other node can serve the set, and is then tried again.
        match (ledger.is_halted(), packets.is_halted()) {
            (true, false) if packets.is_leader() => spawn_leader_transfer(node, packets.id()),
            (false, true) if ledger.is_leader() => spawn_leader_transfer(node, ledger.id()),
            _ => {}
        }

        sleep(HALT_CHECK_INTERVAL).await;
    }
}
