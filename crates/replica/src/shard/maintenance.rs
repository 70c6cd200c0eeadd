//! The maintenance task of a replica. On every replica it flushes rows and purges the log (see
//! `retention`).
//!
//! On the leader it also runs the machine time, the clock that stamps log entries (see
//! [`crate::clock`]). And when timers of the state machine expire, such as message leases, it
//! proposes the commands that handle them.

use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::Fatal;
use tercet_machine::{Command, Machine, RequestId, SystemCommand};
use tokio::time::{Instant, sleep, timeout_at};

use super::handle::RaftGroup;
use super::peer_queries::exchange_clocks;
use super::retention::Retention;
use crate::clock::ShardTime;
use crate::limits::KEEP_ALIVE_INTERVAL_MS;
use crate::raft_types::StoredMembership;

/// How often a leader checks the timers while entries are applied or a timer is about to expire.
const TIMER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Commands for expired timers in one round, so that the other maintenance work is not starved.
const MAX_TIMER_COMMANDS_PER_ROUND: u32 = 256;
/// How long the leader waits for further clocks if those of the first majority disagree.
const TIE_BREAK_TIMEOUT: Duration = Duration::from_millis(300);
const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between two comparisons of the clocks.
const SYNCHRONIZE_INTERVAL: Duration = Duration::from_secs(2);

/// Runs on every replica until Raft stops.
pub(super) async fn run<M: Machine>(shard: RaftGroup<M>) {
    // This outlives a panic, so that the log is purged even if the timers panic in every round.
    let mut retention = Retention::default();
    while shard.needs_restart("maintenance", Box::pin(maintain(&shard, &mut retention))).await {}
}

async fn maintain<M: Machine>(shard: &RaftGroup<M>, retention: &mut Retention) {
    let mut next_comparison_at = Instant::now();
    let mut metrics = shard.0.role_watch.clone();
    let mut applied = shard.applied_index();
    let mut is_leader = false;
    // A leader is idle if no entry was applied and no timer expires soon. It then polls less often.
    let mut is_idle = false;

    loop {
        let pause = async {
            if is_leader && !is_idle {
                sleep(TIMER_POLL_INTERVAL).await;
            } else if is_leader {
                // A new entry may set a timer.
                tokio::select! {
                    () = shard.0.ticker.tick() => {}
                    _ = applied.changed() => applied.mark_changed(),
                }
            } else {
                shard.0.ticker.tick().await;
            }
        };
        let has_stopped = tokio::select! {
            () = pause => false,
            changed = metrics.changed() => changed.is_err(),
        };
        if shard.0.leadership.has_failed(&shard.0.raft) || shard.0.proposals.is_closed() {
            return;
        }
        if has_stopped {
            // If Raft's own task has panicked, its metrics still say that it runs.
            shard.0.leadership.report_fatal(&Fatal::Stopped);
            return;
        }

        retention.run_due(shard).await;

        // The role is read from the server metrics, which wake this task. openraft updates its
        // other metrics a moment later, so they could still show the old role.
        is_leader = metrics.borrow().state.is_leader();
        is_idle = false;
        if !is_leader {
            shard.0.clock.set_running(false);
            learn_time(shard).await;
            continue;
        }

        if !shard.0.clock.is_running() && !start_clock(shard).await {
            continue;
        }
        if needs_comparison(shard) && Instant::now() >= next_comparison_at {
            synchronize_clock(shard).await;
            next_comparison_at = Instant::now() + SYNCHRONIZE_INTERVAL;
        }
        shard.0.clock.set_running(true);
        record_time(shard).await;

        let is_unchanged = !applied.borrow_and_update().has_changed();
        let are_timers_stopped = shard.is_restored() && !M::RUNS_TIMERS_BEFORE_ACTIVATION;
        is_idle = are_timers_stopped
            || !shard.is_active_leader()
            || (is_unchanged && !expires_soon(shard));
        if !is_idle {
            propose_due(shard).await;
        }
    }
}

impl<M: Machine> RaftGroup<M> {
    /// Does at once what a leader does by itself within moments: it follows the cluster time, and
    /// proposes the commands for expired timers. It is for a test server that moves its time.
    /// Returns whether no timer is left that has expired.
    pub async fn catch_up_with_clock(&self) -> bool {
        if !self.is_active_leader() || !synchronize_clock(self).await {
            return false;
        }

        let (_, announcement) = self.0.clock.stamp();
        if announcement.is_some() {
            record_time(self).await;
        }
        propose_due(self).await
    }
}

/// Starts the machine time of a new leader. The time continues from the last entry of earlier
/// terms, so all those entries must be applied first. No monotonic clock has measured the time
/// since that entry, so the voters' clocks are compared too. Returns false if the leadership
/// is not confirmed, or no majority answers.
async fn start_clock<M: Machine>(shard: &RaftGroup<M>) -> bool {
    // The barrier sends heartbeats.
    if shard.0.leadership.is_silent() {
        return false;
    }

    let barrier = shard.0.raft.ensure_linearizable(ReadPolicy::ReadIndex);
    if !matches!(tokio::time::timeout(BARRIER_TIMEOUT, barrier).await, Ok(Ok(_))) {
        return false;
    }

    shard.0.clock.restart(shard.0.state.machine_time());
    synchronize_clock(shard).await
}

fn shard_time<M: Machine>(shard: &RaftGroup<M>) -> ShardTime {
    let host = shard.0.state.read_host();
    ShardTime {
        last_entry: host.now(),
        epoch: host.time_epoch(),
        can_be_set_back: M::CAN_SET_TIME_BACK,
    }
}

/// Adopts the leader's cluster time, unless this node has a confirmed one that is not outdated.
async fn learn_time<M: Machine>(shard: &RaftGroup<M>) {
    let clock = shard.0.clock.cluster_clock();
    if !clock.observe_epoch(shard.0.state.time_epoch())
        && shard.0.leadership.has_heard_leader()
        && let Some(leader) = shard.leader()
    {
        // If this node wins an election meanwhile, its clock must start at once.
        tokio::select! {
            _ = exchange_clocks(&*shard.0.transport, shard.0.id, &leader.address, clock) => {}
            () = shard.wait_for_new_leader(Some(leader.node)) => {}
        }
    }
}

/// Whether the running clock of a leader may be wrong.
fn needs_comparison<M: Machine>(shard: &RaftGroup<M>) -> bool {
    let clock = &shard.0.clock;
    let has_new_epoch = clock.cluster_clock().report().is_news_for(shard.0.state.time_epoch());
    let (_, announcement) = clock.stamp();
    clock.is_running() && announcement.is_none() && (has_new_epoch || clock.needs_readings())
}

/// Writes an entry if the time has jumped, if the last entry is old, or if the shard continues from
/// a copy.
async fn record_time<M: Machine>(shard: &RaftGroup<M>) {
    let (now, announcement) = shard.0.clock.stamp();
    let last_entry = shard.0.state.read_host().now();
    let is_old = last_entry.0 > 0 && now.since(last_entry) > KEEP_ALIVE_INTERVAL_MS;
    let must_continue = shard.0.state.recovery().must_continue_from_copy();
    let needs_entry = is_old || must_continue || announcement.is_some();
    if !needs_entry || !shard.is_active_leader() {
        return;
    }

    let keep_alive = shard.submit(RequestId::NONE, Command::System(SystemCommand::KeepAlive {}));
    if while_leader(shard, keep_alive).await
        && let Some(command) = announcement
    {
        tracing::warn!(shard = shard.0.id.0, ?command, "the time of the shard has changed");
        shard.0.clock.end_announcement(&command);
    }
}

/// Whether a timer may expire before the next tick. Looks two ticks ahead, because a tick can be
/// late.
fn expires_soon<M: Machine>(shard: &RaftGroup<M>) -> bool {
    let soon = shard.0.clock.now().plus(2 * shard.0.ticker.period_ms());
    !matches!(shard.with_host(|host, rows| host.machine().due(rows, soon)), Ok(None))
}

/// Proposes commands for expired timers until a proposal fails. Returns whether none is left.
async fn propose_due<M: Machine>(shard: &RaftGroup<M>) -> bool {
    if shard.0.expects_timer_source && shard.0.timer_source.get().is_none() {
        return false;
    }

    for _ in 0..MAX_TIMER_COMMANDS_PER_ROUND {
        let now = shard.0.clock.now();
        let due = shard.with_host(|host, rows| match shard.0.timer_source.get() {
            Some(source) => source.next_command(host.machine(), rows, now),
            None => host.machine().due(rows, now),
        });
        if let Some(source) = shard.0.timer_source.get() {
            source.confirm();
        }

        match due {
            Ok(Some(command)) => {
                if !while_leader(shard, shard.propose(RequestId::NONE, &command)).await {
                    return false;
                }
            }
            Ok(None) => return true,
            Err(error) => {
                tracing::error!(shard = shard.0.id.0, %error, "cannot read the expired timers");
                return false;
            }
        }
    }
    false
}

/// Waits for a proposal. Returns false if it has failed, or if this node has lost the leadership.
async fn while_leader<M: Machine, T, E>(
    shard: &RaftGroup<M>,
    proposal: impl Future<Output = Result<T, E>>,
) -> bool {
    let mut proposed = std::pin::pin!(proposal);
    loop {
        if let Ok(result) = tokio::time::timeout(TIMER_POLL_INTERVAL, &mut proposed).await {
            return result.is_ok();
        }
        if !shard.0.raft.is_leader() {
            return false;
        }
    }
}

/// Corrects the machine time by the voters' clocks. Returns false if no majority answers.
async fn synchronize_clock<M: Machine>(shard: &RaftGroup<M>) -> bool {
    let voters = {
        let metrics = shard.0.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        voter_addresses(&metrics.membership_config, shard.0.node)
    };

    let clock = shard.0.clock.cluster_clock();
    clock.observe_epoch(shard.0.state.time_epoch());

    let others = voters.iter().filter(|(node, _)| *node != shard.0.node);
    let requests =
        others.map(|(_, address)| exchange_clocks(&*shard.0.transport, shard.0.id, address, clock));
    let mut requests: FuturesUnordered<_> = requests.collect();
    let mut readings = shard.0.clock.start_readings(voters.len());
    if requests.len() < voters.len() {
        readings.add_own();
    }

    let tie_break_deadline = Instant::now() + TIE_BREAK_TIMEOUT;
    while !readings.is_conclusive() {
        let answer = if readings.has_majority() {
            timeout_at(tie_break_deadline, requests.next()).await.ok().flatten()
        } else {
            requests.next().await
        };
        match answer {
            Some(Some(report)) => readings.add(report.time_ms),
            // This voter did not answer.
            Some(None) => {}
            // All requests have ended, or the time is up.
            None => break,
        }
    }

    shard.0.clock.synchronize(&readings, shard_time(shard))
}

/// The ids and addresses of the voters. A leader can be elected without the learners, so its clock
/// must not depend on them. During a change of members there are two sets of voters, and a leader
/// has a majority of each. One that contains `leader` is preferred.
fn voter_addresses(stored: &StoredMembership, leader: u64) -> Vec<(u64, String)> {
    let membership = stored.membership();
    let voters = membership.get_joint_config().iter().max_by_key(|set| set.contains(&leader));
    let voters = voters.into_iter().flatten();
    voters.filter_map(|node| Some((*node, membership.get_node(node)?.addr.clone()))).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::Membership;

    use super::{StoredMembership, voter_addresses};

    #[test]
    fn clocks_of_one_set_of_voters_are_counted() {
        let sets = vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 2, 4])];
        let membership = StoredMembership::new(None, Membership::new_with_defaults(sets, [5, 6]));
        for (leader, expected) in [(3, [1, 2, 3]), (4, [1, 2, 4])] {
            let voters = voter_addresses(&membership, leader);
            assert_eq!(voters.iter().map(|(node, _)| *node).collect::<Vec<_>>(), expected);
        }
    }
}
