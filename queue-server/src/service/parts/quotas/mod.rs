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

pub(in crate::service) mod monitor;
mod stored_bytes;
mod turns;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tercet_machine::{RequestId, ShardId};
use tercet_queue_core::limits::MAX_BATCH;
use tercet_queue_core::{
    Command, MessageVolume, QueueMachine, Refusal, TopicCommand, matches_pattern,
};
use tercet_queue_directory::{Quota, Teams};
use tercet_replica::{PendingReply, RaftGroup};
use tokio::time::Instant;

use crate::push::Destinations;
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::parts::quotas::turns::Turns;

/// The quotas and teams of the cluster, as this node enforces them.
#[derive(Default)]
pub(crate) struct Quotas {
    teams: RwLock<Arc<Teams>>,
    /// By the patterns of the quotas.
    meters: Mutex<BTreeMap<String, Meter>>,
    /// The topics of this node's shards that refuse publishes, because the backlog of a
    /// subscription would fill the disk. The value is the name of that subscription.
    overflowing: Mutex<BTreeMap<String, String>>,
    /// Wakes the monitor, which sleeps while there is neither a quota nor a publish.
    has_work: tokio::sync::Notify,
    turns: Turns,
}

/// What the queues and topics of a quota use, in the whole cluster.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::service) struct QuotaUse {
    pub(in crate::service) stored_bytes: u64,
    pub(in crate::service) sends_per_s: u64,
}

/// A quota and its use.
struct Meter {
    quota: Quota,
    /// The stored bytes of each shard that this node leads, when they were last measured.
    stored_bytes: BTreeMap<ShardId, u64>,
    /// The stored bytes of all other shards together.
    other_bytes: u64,
    /// The bytes that this node has admitted since that measurement.
    admitted_bytes: u64,
    /// The messages that this node has admitted since its last report.
    own_sends: u64,
    /// The answer to this node's last report.
    last_total: Option<TotalSends>,
    /// What the nodes have reported to this one as the leader of the directory.
    reported: monitor::Usage,
    /// A token bucket for one second of sends. Those of other nodes are taken out when they are
    /// reported, so it may be in debt.
    tokens: f64,
    refilled: Instant,
    /// The sends of all nodes since `rate_since`. `sends_per_s` is the rate of the period before
    /// that.
    recent_sends: u64,
    rate_since: Instant,
    sends_per_s: u64,
}

/// The sum of all sends that were reported to one leader of the directory.
#[derive(Clone, Copy)]
struct TotalSends {
    leader: u64,
    sends: u64,
}

/// A command that is queued for the log.
pub(crate) struct Proposed {
    pub(crate) reply: PendingReply,
    /// Whether the team's share of the messages in flight allows another receive.
    pub(crate) may_receive: bool,
    /// Keep the value until the reply has come; see `Turn::begin_creation`.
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
        let now = Instant::now();
        let rate = self.quota.max_sends_per_s.unwrap_or(0) as f64;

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

    /// Checks that the messages fit, and that the bucket has `tokens`. Refuses:
    /// `StorageQuotaExceeded`.
    /// Errors: `RateLimited`.
    fn check(&mut self, volume: MessageVolume, tokens: u64) -> ServiceResult<()> {
        self.refill();
        let Quota { pattern, max_stored_bytes, max_sends_per_s, .. } = &self.quota;

        let stored = self.stored_bytes();
        if let Some(max) = *max_stored_bytes
            && stored + volume.bytes > max
        {
            // The text has no changing number, so that the audit log can count its repeats.
            return Err(ServiceRefusal::StorageQuotaExceeded.because(format!(
                "the quota {pattern} allows {max} stored bytes, and these messages do not fit; \
                 consume messages, or have it raised; see: tercet quota list"
            )));
        }

        let missing = tokens as f64 - self.tokens;
        if let Some(max) = *max_sends_per_s
            && missing > 0.0
        {
            return Err(ServiceError::RateLimited {
                text: format!("the quota {pattern} allows {max} sends per second; retry later"),
                retry_after: Duration::from_secs_f64(missing / max.max(1) as f64),
            });
        }
        Ok(())
    }
}

/// Whether a flow from `source` to `target` enters the quota with this pattern from outside.
fn is_entered(pattern: &str, source: &str, target: &str) -> bool {
    matches_pattern(pattern, target) && !matches_pattern(pattern, source)
}

impl Quotas {
    /// The teams, as this node knows them.
    pub(crate) fn teams(&self) -> Arc<Teams> {
        Arc::clone(&self.teams.read())
    }

    /// Who pays for the work on a queue or topic: its team, or else the queue or topic itself.
    pub(crate) fn party_of(&self, name: &str) -> String {
        self.teams.read().of(name).unwrap_or(name).to_owned()
    }

    /// The use of the quota with this pattern.
    pub(in crate::service) fn use_of(&self, pattern: &str) -> QuotaUse {
        let meters = self.meters.lock();
        let Some(meter) = meters.get(pattern) else { return QuotaUse::default() };
        QuotaUse { stored_bytes: meter.stored_bytes(), sends_per_s: meter.sends_per_s }
    }

    /// Fails if the topic `name` would refuse any message. A publish asks before it runs its
    /// filters.
    pub(in crate::service) fn check_not_exhausted(&self, name: &str) -> ServiceResult<()> {
        self.has_work.notify_one();

        if let Some(subscription) = self.overflowing.lock().get(name) {
            return Err(ServiceRefusal::StorageQuotaExceeded.because(format!(
                "the messages that wait in subscription {subscription} of topic {name} would fill the disk; its \
                 subscriber must catch up, or the subscription must be deleted"
            )));
        }

        self.admit(name, MessageVolume::default())
    }

    /// Whether `target` has a quota that does not also cover `source`. Only such a quota counts the
    /// messages that flow between them.
    pub(in crate::service) fn meters_flow(&self, source: &str, target: &str) -> bool {
        self.meters.lock().keys().any(|pattern| is_entered(pattern, source, target))
    }

    /// Counts messages that flow from `source` to `target`, unless a quota that they enter refuses
    /// them.
    pub(in crate::service) fn admit_flow(
        &self,
        source: &str,
        target: &str,
        volume: MessageVolume,
    ) -> bool {
        self.admit_where(|pattern| is_entered(pattern, source, target), volume, 1).is_ok()
    }

    /// Where a subscription may push; see
    /// [`tercet_queue_core::SubscriptionAttributes::subscriber`]. A guest without a team is also
    /// bound by the lists of the topic, but does not get their private networks.
    pub(crate) fn push_destinations(&self, topic: &str, subscriber: &str) -> Destinations {
        let own = self.listed_destinations(subscriber);
        if subscriber == topic || self.teams().of(subscriber).is_some() {
            return own;
        }
        own.limited_by(self.listed_destinations(topic))
    }

    fn listed_destinations(&self, name: &str) -> Destinations {
        let meters = self.meters.lock();
        let quotas = meters
            .values()
            .map(|meter| &meter.quota)
            .filter(|it| matches_pattern(&it.pattern, name));
        Destinations::new(quotas.filter_map(|quota| quota.push_to.as_deref()))
    }

    /// Evicts the turns that nobody uses.
    pub(crate) fn prune(&self) {
        self.turns.prune();
    }

    /// Checks the sizes and the team's share as [`Self::propose`] does, for a dry run.
    pub(in crate::service) fn check(
        &self,
        shard: &RaftGroup<QueueMachine>,
        command: &Command,
    ) -> ServiceResult<()> {
        command.check_sizes()?;

        let name = shard.with_machine(|it| it.payer_of(command).unwrap_or_default().to_owned())?;
        let teams = self.teams();
        let Some(team) = teams.of(&name) else { return Ok(()) };

        let checked = shard.with_machine(|machine| machine.check_share(team, command))?;
        checked.map_err(|refusal| share_error(team, refusal))
    }

    /// Checks a command, and queues it for the log of a shard that this node leads.
    ///
    /// Refuses: a command that is too large, or exceeds its team's share or a quota of stored
    /// bytes. Errors: `RateLimited`, `NotLeader`.
    pub(crate) async fn propose(
        &self,
        shard: &RaftGroup<QueueMachine>,
        request: RequestId,
        command: &Command,
    ) -> ServiceResult<Proposed> {
        command.check_sizes()?;
        let (name, work) = shard.with_machine(|machine| {
            (machine.payer_of(command).unwrap_or_default().to_owned(), machine.work_of(command))
        })?;

        let teams = self.teams();
        let team = teams.of(&name);
        let turn = self.turns.of(shard.id(), team.unwrap_or(&name));
        let _creating = if team.is_some() && is_creation(command) {
            Some(turn.begin_creation().await)
        } else {
            None
        };

        // A retry gets the reply of its first attempt, whatever the limits say now.
        let mut may_receive = true;
        if shard.is_new(request) {
            if let Some(team) = team {
                let checked = shard.with_machine(|machine| {
                    may_receive = machine.has_in_flight_share(team, MAX_BATCH as u64);
                    machine.check_share(team, command)
                });
                checked?.map_err(|refusal| share_error(team, refusal))?;
            }
            self.admit_command(shard, &name, command)?;
        }

        let reply = turn.propose(shard, request, command, work).await?;
        Ok(Proposed { reply, may_receive, _creating })
    }

    /// Counts the messages of a command against the quotas of `name`, unless one of them refuses
    /// it.
    fn admit_command(
        &self,
        shard: &RaftGroup<QueueMachine>,
        name: &str,
        command: &Command,
    ) -> ServiceResult<()> {
        if !self.has_quota(name) {
            return Ok(());
        }
        let Some(volume) = self.volume_of(shard, name, command)? else { return Ok(()) };

        // A batch of sends passes only if each of them would pass by itself.
        let tokens = if matches!(command, Command::Merged { .. }) { volume.count } else { 1 };
        self.admit_where(|pattern| matches_pattern(pattern, name), volume, tokens)
    }

    /// What a command adds to the quotas of `name`. Copies for subscribers outside of them do not
    /// count.
    fn volume_of(
        &self,
        shard: &RaftGroup<QueueMachine>,
        name: &str,
        command: &Command,
    ) -> ServiceResult<Option<MessageVolume>> {
        if !matches!(command, Command::Topic(_)) {
            return Ok(command.volume(&|_| true));
        }

        let patterns: Vec<String> =
            self.meters.lock().keys().filter(|it| matches_pattern(it, name)).cloned().collect();
        Ok(shard.with_machine(|machine| {
            command.volume(&|queue| {
                let subscriber = machine.subscriber_of(queue).unwrap_or(name);
                let is_paused = machine.flow_of(queue).is_some_and(|flow| flow.is_paused);
                !is_paused && patterns.iter().all(|pattern| matches_pattern(pattern, subscriber))
            })
        })?)
    }

    fn has_quota(&self, name: &str) -> bool {
        self.meters.lock().keys().any(|pattern| matches_pattern(pattern, name))
    }

    /// Counts a send against all quotas that match `name`, unless one of them refuses it.
    fn admit(&self, name: &str, volume: MessageVolume) -> ServiceResult<()> {
        self.admit_where(|pattern| matches_pattern(pattern, name), volume, 1)
    }

    /// Counts messages against all quotas whose pattern `applies`, unless one of them refuses. Each
    /// bucket must have `tokens`. That may be fewer than there are messages, because one call can
    /// be larger than the bucket, which then goes into debt.
    fn admit_where(
        &self,
        applies: impl Fn(&str) -> bool,
        volume: MessageVolume,
        tokens: u64,
    ) -> ServiceResult<()> {
        let mut meters = self.meters.lock();
        let matching = meters.values_mut().filter(|meter| applies(&meter.quota.pattern));
        let mut matching: Vec<&mut Meter> = matching.collect();
        for meter in &mut matching {
            meter.check(volume, tokens)?;
        }

        for meter in matching {
            meter.admitted_bytes += volume.bytes;
            meter.own_sends += volume.count;
            meter.count_sends(volume.count);
        }
        Ok(())
    }

    /// Replaces the teams and quotas by those of the directory. A quota that stays keeps its
    /// measured use.
    fn replace(&self, teams: Teams, quotas: Vec<Quota>) {
        *self.teams.write() = Arc::new(teams);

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

/// Whether a command may permanently take a part of a small limit, such as the number of queues.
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

fn share_error(team: &str, refusal: Refusal) -> ServiceError {
    let text =
        format!("{refusal}; {team} has its share of this limit, and the rest is kept for others");
    ServiceError::Refused { number: refusal.number(), text }
}
