//! What flows into a queue: the subscriptions, dead-letter policies and redrives of all teams that lead there. The
//! owner of the queue can list and cut them, without any permission on their sources.

use std::collections::BTreeSet;

use tercet_machine::{RequestId, TimestampMs};
use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::MAX_RETENTION_S;
use tercet_queue_core::{
    AttributeChanges, Command, Control, Flow, Override, QueueId, QueueMachine, RedriveJob,
    RedriveState, Schedule, SubscriptionChanges, TopicCommand,
};

use crate::service::access::flows::Rights;
use crate::service::error::{ServiceRefusal, ServiceResult, ensure_honoured};
use crate::service::leader::forwarding::in_all_shards;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::queues::admin::check_queue_exists;
use crate::service::queues::lists::{merge, page, page_limit};
use crate::service::state::QueueService;
use crate::service::topics::subscriptions::begin_change;

pub(in crate::service) async fn list_inflows(
    service: &QueueService,
    call: ListInflowsRequest,
) -> ServiceResult<ListInflowsReply> {
    let limit = page_limit(call.limit)?;
    if call.creator.is_empty() {
        check_queue_exists(service, &call.queue).await?;
    } else {
        ensure_honoured(call.queue.is_empty(), "name either a queue or a creator")?;
    }
    let pages = in_all_shards(service, &call).await?.into_iter();
    let pages = pages.map(|page| (page.inflows, page.next)).collect();
    let (inflows, next) = merge(pages, |inflow: &Inflow| &inflow.source, limit);
    Ok(ListInflowsReply { inflows, next })
}

pub(in crate::service) async fn list_inflows_in(
    ShardLeader { service, shard }: ShardLeader<'_>,
    call: ListInflowsRequest,
) -> ServiceResult<ListInflowsReply> {
    let limit = page_limit(call.limit)?;
    let rights = Rights::of(service.node());
    let inflows = shard.read(|view| match call.creator.as_str() {
        "" => leading_into(view.machine, rights, &call.queue, view.now)
            .map(|(inflow, _)| inflow)
            .collect(),
        creator => made_by(view.machine, rights, creator),
    });
    let (inflows, next) = page(inflows.await?, |inflow| &inflow.source, (&call.after, limit));
    Ok(ListInflowsReply { inflows, next })
}

fn to_wire(flow: &Flow<'_>, rights: Rights<'_>, brings_dead_letters: bool) -> Inflow {
    Inflow {
        source: flow
            .subscription
            .map_or_else(|| flow.source.to_owned(), |name| format!("{}/{name}", flow.source)),
        brings: if brings_dead_letters { "dead letters" } else { "published messages" }.to_owned(),
        creator: flow.creator.to_owned(),
        suspended: !rights.allow_flow(flow),
    }
}

fn schedule_to_wire(queue: &str, schedule: &Schedule, rights: Rights<'_>) -> Inflow {
    Inflow {
        source: format!("{queue}:schedule:{}", schedule.name),
        brings: "scheduled messages".to_owned(),
        creator: schedule.creator.clone(),
        suspended: !rights.allow_schedule(&schedule.creator, queue),
    }
}

fn redrive_to_wire(queue: &str, job: &RedriveJob, rights: Rights<'_>) -> Inflow {
    let suspended = match &job.options.to {
        Some(target) => !rights.allow_redrive(&job.options, queue, &target.queue),
        // Only the job knows where its next message returns to.
        None => !rights.allow_redrive(&job.options, queue, queue) || job.is_suspended(),
    };
    Inflow {
        source: format!("{queue}:redrive"),
        brings: if job.options.deletes { "deletions" } else { "redriven messages" }.to_owned(),
        creator: job.options.creator.clone(),
        suspended,
    }
}

/// The redrive that moves messages out of a queue now.
fn running_redrive(machine: &QueueMachine, queue: QueueId) -> Option<&RedriveJob> {
    let newest = machine.redrives_of(queue).next();
    newest.filter(|job| job.state == RedriveState::Running && !job.options.is_dry_run)
}

/// The flows of a key pair or role, also those that it has taken over.
fn made_by(machine: &QueueMachine, rights: Rights<'_>, id: &str) -> Vec<Inflow> {
    let flows = machine.flows().filter(|(_, flow)| rights.owns(id, flow.creator));
    let mut inflows: Vec<_> =
        flows.map(|(_, flow)| to_wire(&flow, rights, flow.subscription.is_none())).collect();
    for (queue_id, queue) in machine.queue_names() {
        let schedules = machine.schedules(queue_id).filter(|it| rights.owns(id, &it.creator));
        inflows.extend(schedules.map(|schedule| schedule_to_wire(queue, schedule, rights)));
        let redrive = running_redrive(machine, queue_id);
        let redrive = redrive.filter(|job| rights.owns(id, &job.options.creator));
        inflows.extend(redrive.map(|job| redrive_to_wire(queue, job, rights)));
    }
    inflows
}

/// The suspended flows of a shard. Of the schedules of one queue and one creator only the first is
/// listed, so that the work follows the number of queues.
pub(in crate::service) fn suspended<'a>(
    machine: &'a QueueMachine,
    rights: Rights<'a>,
) -> impl Iterator<Item = Inflow> {
    let flows = machine.flows().filter(move |(_, flow)| !rights.allow_flow(flow));
    let flows = flows.map(move |(_, flow)| to_wire(&flow, rights, flow.subscription.is_none()));
    let jobs = machine.queue_names().flat_map(move |(id, queue)| {
        let mut creators = BTreeSet::new();
        let schedules =
            machine.schedules(id).filter(move |it| creators.insert(it.creator.as_str()));
        let schedules = schedules.map(move |schedule| schedule_to_wire(queue, schedule, rights));
        schedules.chain(running_redrive(machine, id).map(|job| redrive_to_wire(queue, job, rights)))
    });
    flows.chain(jobs.filter(|job| job.suspended))
}

/// What leads into `queue`, each with the command that ends it.
fn leading_into<'a>(
    machine: &'a QueueMachine,
    rights: Rights<'a>,
    queue: &'a str,
    now: TimestampMs,
) -> impl Iterator<Item = (Inflow, Command)> {
    let flows = machine.flows().filter(move |(_, flow)| flow.targets().any(|it| it == queue));
    let flows = flows.map(move |(id, flow)| {
        (
            to_wire(&flow, rights, flow.endpoint != Some(queue)),
            command_to_end(machine, id, &flow, queue, now),
        )
    });
    let redrives = machine.queue_names().filter_map(move |(id, name)| {
        let job = running_redrive(machine, id)?;
        job.options.to.as_ref().filter(|target| target.queue == queue)?;
        let stop = TopicCommand::StopRedrive { queue: id, id: String::new() };
        Some((redrive_to_wire(name, job, rights), Command::Topic(stop)))
    });
    flows.chain(redrives)
}

/// The command after which the flow out of the queue `id` no longer leads into `target`.
fn command_to_end(
    machine: &QueueMachine,
    id: QueueId,
    flow: &Flow<'_>,
    target: &str,
    now: TimestampMs,
) -> Command {
    let Some(name) = flow.subscription else {
        let mut changes =
            AttributeChanges { dead_letter: Some(None), ..AttributeChanges::default() };
        // Those that wait for `target` may be past the retention, and their owner has not agreed to lose them.
        if machine.status(id).is_some_and(|status| status.dead_letter_blocked.is_some()) {
            let control = Control::Retention(MAX_RETENTION_S);
            changes.overrides.push(Override {
                tenant: String::new(),
                control,
                until: None,
                since: now,
            });
        }
        return Command::SetQueueAttributes { name: flow.source.to_owned(), changes };
    };
    // A subscription that was removed still delivers what it has, and can no longer be changed.
    let current =
        machine.topic_id(flow.source).and_then(|topic| machine.subscription_queue(topic, name));
    if flow.endpoint == Some(target) || current != Some(id) {
        return Command::Topic(TopicCommand::DropSubscription { queue: id });
    }
    Command::Topic(TopicCommand::SetSubscription {
        topic: flow.source.to_owned(),
        name: name.to_owned(),
        changes: SubscriptionChanges { dead_letter: Some(None), ..SubscriptionChanges::default() },
        notice: bytes::Bytes::new(),
    })
}

/// Refuses: `InflowMissing`, also if the source does not exist.
pub(in crate::service) async fn cut_inflow(
    service: &QueueService,
    call: CutInflowRequest,
) -> ServiceResult<CutInflowReply> {
    // The topic of a subscription may be gone, so each shard is asked.
    let shards = in_all_shards(service, &call).await?;
    let cut = shards.iter().map(|reply| reply.cut).sum();
    if cut == 0 { Err(ServiceRefusal::InflowMissing.into()) } else { Ok(CutInflowReply { cut }) }
}

pub(in crate::service) async fn cut_inflow_in(
    leader: ShardLeader<'_>,
    CutInflowRequest { queue, source }: CutInflowRequest,
) -> ServiceResult<CutInflowReply> {
    let _changing = match source.split_once('/') {
        Some((topic, _)) => begin_change(leader, topic).await?,
        None => None,
    };
    let rights = Rights::of(leader.service.node());
    let commands = leader.shard.read(|view| {
        let named = leading_into(view.machine, rights, &queue, view.now)
            .filter(|(it, _)| it.source == source);
        named.map(|(_, command)| command).collect::<Vec<_>>()
    });
    let mut cut = 0;
    for command in commands.await? {
        leader.propose_change(RequestId::NONE, &command).await?;
        cut += 1;
    }
    Ok(CutInflowReply { cut })
}
