//! Quotas, and the shares of teams: what keeps one team from harming another.
//!
//! ```text
//!  command ─> sizes ─> the team's share of the shard ─> quotas ─> the team's turn ─> Raft's queue
//!                                                         ^
//!  monitor ─> stored bytes and sends of all shards ───────┘
//! ```
//!
//! The leader of a shard makes these checks before it proposes a command of a client, so a refused
//! command costs the other replicas nothing. The directory limits the number of queues.

mod calls;
pub(super) mod monitor;
mod stored_bytes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tercet_machine::{Layout as _, RequestId, ShardId};
use tercet_queue_core::TopicCommand;
use tercet_queue_core::limits::MAX_BATCH;
use tercet_queue_core::{Command, MessageVolume, QueueMachine, Refusal, matches_pattern};
use tercet_queue_directory::{Quota, Teams};
use tercet_replica::limits::{MAX_PROPOSALS_WAITING, MAX_PROPOSALS_WAITING_BYTES};
use tercet_replica::{PendingReply, RaftGroup};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};

/// A team's part of the commands that wait for a shard's log, in bytes. Its further commands wait
/// for their turn, so a command of another team has at most this much of each team before it,
/// or one larger command.
const TEAM_WAITING_BYTES: usize = MAX_PROPOSALS_WAITING_BYTES / 8;
/// A smaller command counts with this size, which limits their number in the same proportion.
const MIN_COMMAND_BYTES: usize = MAX_PROPOSALS_WAITING_BYTES / MAX_PROPOSALS_WAITING;

/// The quotas and teams of the cluster, as this node enforces them.
#[derive(Default)]
pub(crate) struct Quotas {
    /// `None` while there is neither a team nor a quota.
    teams: RwLock<Option<Arc<Teams>>>,
    /// By the patterns of the quotas.
    meters: Mutex<BTreeMap<String, Meter>>,
    turns: Mutex<BTreeMap<(ShardId, String), Arc<Turn>>>,
}

/// A quota and its use.
struct Meter {
    quota: Quota,
    /// The stored bytes of each shard that this node leads, when they were last measured.
    stored_bytes: BTreeMap<ShardId, u64>,
    /// Those of all other shards.
    other_bytes: u64,
    /// The bytes that this node has admitted since.
    admitted_bytes: u64,
    /// The messages that this node has admitted since its last report.
    own_sends: u64,
    /// The leader of the directory that answered the last report, and its sum of all sends.
    last_total: Option<(u64, u64)>,
    /// What the nodes have reported to this one as the leader of the directory.
    reported: monitor::Usage,
    /// A token bucket for one second of sends. Those of other nodes are taken out when they are
    /// reported, so it may be in debt.
    tokens: f64,
    refilled: Instant,
    /// The sends of all nodes since `rate_since`, and their rate before that.
    recent_sends: u64,
    rate_since: Instant,
    sends_per_s: u64,
}

/// Lets the commands of one team into a shard's queue, in the order of their arrival.
struct Turn {
    first: tokio::sync::Mutex<()>,
    bytes: Arc<Semaphore>,
    /// Held from the check of a creation to its reply, so that the next check counts it.
    creating: Arc<tokio::sync::Mutex<()>>,
}

/// A command that is queued for the log.
pub(crate) struct Proposed {
    pub(crate) reply: PendingReply,
    /// Whether its team has room for the leases of another receive.
    pub(crate) may_receive: bool,
    /// Keep the value until the reply has come; see [`Turn::creating`].
    _creating: Option<tokio::sync::OwnedMutexGuard<()>>,
}

impl Meter {
    fn new(quota: Quota) -> Self {
        Self {
            tokens: quota.max_sends_per_s.unwrap_or(0) as f64,
            quota,
            stored_bytes: BTreeMap::new(),
            admitted_bytes: 0,
            own_sends: 0,
            other_bytes: 0,
            last_total: None,
            reported: monitor::Usage::default(),
            refilled: Instant::now(),
            recent_sends: 0,
            rate_since: Instant::now(),
            sends_per_s: 0,
        }
    }

    fn stored_bytes(&self) -> u64 {
        self.stored_bytes.values().sum::<u64>() + self.other_bytes + self.admitted_bytes
    }

    fn refill(&mut self) {
        let (now, rate) = (Instant::now(), self.quota.max_sends_per_s.unwrap_or(0) as f64);
        self.tokens = rate.min(self.tokens + rate * (now - self.refilled).as_secs_f64());
        self.refilled = now;
    }

    /// Counts messages that any node has admitted.
    fn count_sends(&mut self, count: u64) {
        self.recent_sends += count;
        if self.quota.max_sends_per_s.is_some() {
            self.tokens -= count as f64;
        }
    }

    /// A batch needs only one token, because it may be larger than the bucket.
    fn check(&mut self, volume: MessageVolume) -> ServiceResult<()> {
        self.refill();
        let Quota { pattern, max_stored_bytes, max_sends_per_s, .. } = &self.quota;
        let stored = self.stored_bytes();
        if let Some(max) = max_stored_bytes.filter(|max| stored + volume.bytes > *max) {
            // The text has no changing number, so that the audit log can count its repeats.
            return Err(ServiceRefusal::StorageQuotaExceeded.because(format!(
                "the quota {pattern} allows {max} stored bytes, and these messages do not fit; \
                 consume messages, or have it raised; see: tercet quota list"
            )));
        }
        match max_sends_per_s.filter(|_| self.tokens < 1.0) {
            Some(max) => Err(ServiceError::RateLimited {
                text: format!("the quota {pattern} allows {max} sends per second; retry later"),
                retry_after: Duration::from_secs_f64((1.0 - self.tokens) / max.max(1) as f64),
            }),
            None => Ok(()),
        }
    }
}

impl Quotas {
    /// The team of a queue or topic.
    pub(crate) fn team_of(&self, name: &str) -> Option<String> {
        self.teams.read().as_ref()?.of(name).map(str::to_owned)
    }

    /// Checks a command, and queues it for the log of a shard that this node leads.
    pub(crate) async fn propose(
        &self,
        shard: &RaftGroup<QueueMachine>,
        request: RequestId,
        command: &Command,
    ) -> ServiceResult<Proposed> {
        command.check_sizes()?;
        let teams = self.teams.read().clone();
        let Some(teams) = teams else {
            return Ok(Proposed {
                reply: shard.start_proposal(request, command, None)?,
                may_receive: true,
                _creating: None,
            });
        };
        let name = shard.with_machine(|machine| machine.subject_of(command).map(str::to_owned))?;
        let name = name.unwrap_or_default();
        let team = teams.of(&name);
        let turn = team.map(|team| self.turn_of(shard.id(), team));
        let _creating = match turn.as_ref().filter(|_| is_creation(command)) {
            Some(turn) => Some(Arc::clone(&turn.creating).lock_owned().await),
            None => None,
        };
        let (mut may_receive, mut redelivery) = (true, None);
        // A retry gets the reply of its first attempt, whatever the limits say now.
        if shard.is_new(request) {
            if let Some(team) = team {
                let checked = shard.with_machine(|machine| {
                    may_receive = machine.has_unsettled_share(team, MAX_BATCH as u64);
                    machine.check_share(team, command)
                });
                match checked? {
                    Err(Refusal::TooManyLeased) => redelivery = command.as_redelivery(),
                    checked => checked.map_err(|refusal| share_error(team, refusal))?,
                }
            }
            if self.has_quota(&name) {
                if is_publish(command) {
                    // Its volume takes long to compute, so an exhausted quota refuses it before.
                    self.admit(&name, MessageVolume::default())?;
                }
                let volume = shard.with_machine(|machine| machine.volume_of(command))?;
                volume.map_or(Ok(()), |volume| self.admit(&name, volume))?;
            }
        }
        let command = redelivery.as_ref().unwrap_or(command);
        let Some(turn) = turn else {
            let reply = shard.start_proposal(request, command, None)?;
            return Ok(Proposed { reply, may_receive, _creating });
        };
        let bytes = command.size_hint().clamp(MIN_COMMAND_BYTES, TEAM_WAITING_BYTES);
        let in_turn = async {
            let _first = turn.first.lock().await;
            let permit =
                Arc::clone(&turn.bytes).acquire_many_owned(bytes.try_into().unwrap_or(u32::MAX));
            shard.start_proposal(request, command, permit.await.ok())
        };
        // A task that tokio makes yield would lose its place, and a producer's sends their order.
        Ok(Proposed { reply: tokio::task::unconstrained(in_turn).await?, may_receive, _creating })
    }

    fn has_quota(&self, name: &str) -> bool {
        self.meters.lock().keys().any(|pattern| matches_pattern(pattern, name))
    }

    /// Counts a send against all quotas that match `name`, unless one of them refuses it.
    fn admit(&self, name: &str, volume: MessageVolume) -> ServiceResult<()> {
        let mut meters = self.meters.lock();
        let matching =
            meters.values_mut().filter(|meter| matches_pattern(&meter.quota.pattern, name));
        let mut matching: Vec<&mut Meter> = matching.collect();
        matching.iter_mut().try_for_each(|meter| meter.check(volume))?;
        for meter in matching {
            meter.admitted_bytes += volume.bytes;
            meter.own_sends += volume.count;
            meter.count_sends(volume.count);
        }
        Ok(())
    }

    fn turn_of(&self, shard: ShardId, team: &str) -> Arc<Turn> {
        let new = || {
            let bytes = Arc::new(Semaphore::new(TEAM_WAITING_BYTES));
            Arc::new(Turn { first: tokio::sync::Mutex::default(), bytes, creating: Arc::default() })
        };
        Arc::clone(self.turns.lock().entry((shard, team.to_owned())).or_insert_with(new))
    }

    /// Takes over what the directory has now.
    fn replace(&self, teams: Teams, quotas: Vec<Quota>) {
        self.turns.lock().retain(|(_, team), _| teams.contains(team));
        *self.teams.write() = (!teams.is_empty() || !quotas.is_empty()).then(|| Arc::new(teams));
        let mut meters = self.meters.lock();
        let mut old = std::mem::take(&mut *meters);
        for quota in quotas {
            let meter = match old.remove(&quota.pattern) {
                Some(meter) if meter.quota == quota => meter,
                Some(meter) => {
                    Meter { tokens: quota.max_sends_per_s.unwrap_or(0) as f64, quota, ..meter }
                }
                None => Meter::new(quota),
            };
            meters.insert(meter.quota.pattern.clone(), meter);
        }
    }
}

/// Whether a command may take a lasting part of a small limit.
const fn is_creation(command: &Command) -> bool {
    matches!(
        command,
        Command::CreateQueue { .. }
            | Command::SetQueueAttributes { .. }
            | Command::Topic(
                TopicCommand::Create { .. }
                    | TopicCommand::Set { .. }
                    | TopicCommand::Subscribe { .. }
                    | TopicCommand::SetSubscription { .. }
            )
    )
}

const fn is_publish(command: &Command) -> bool {
    matches!(command, Command::Topic(TopicCommand::Publish { .. }))
}

fn share_error(team: &str, refusal: Refusal) -> ServiceError {
    let text =
        format!("{refusal}; {team} has its share of this limit, and the rest is kept for others");
    ServiceError::Refused { number: refusal.number(), text }
}
