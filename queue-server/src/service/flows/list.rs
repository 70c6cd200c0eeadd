//! Finds and names the flows of a shard.

use tercet_proto::queue::v1::{Flow, ListFlowsReply, ListFlowsRequest};
use tercet_queue_core::{Creator, QueueId, QueueMachine, RedriveState, SubscriptionEndpoint};
use tercet_queue_directory::Teams;
use tercet_telemetry::origin_of;

use crate::service::error::ServiceResult;
use crate::service::leader::forwarding::in_all_shards;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::queues::admin::check_queue_exists;
use crate::service::queues::lists::{merge, page, page_limit};
use crate::service::state::QueueService;

const DEAD_LETTERS: &str = "dead letters";
/// The page size with which the service reads all flows of a creator.
const PAGE_SIZE: u32 = 1_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::service) enum FlowKind {
    Subscription,
    /// A subscription that was removed. It still delivers its waiting messages, and can no longer
    /// be changed.
    RemovedSubscription,
    DeadLetterPolicy,
    Redrive,
    Schedule,
}

/// A flow of this shard.
pub(in crate::service) struct ShardFlow {
    pub(in crate::service) kind: FlowKind,
    /// The queue in which its messages wait.
    pub(in crate::service) queue: QueueId,
    pub(in crate::service) shown: Flow,
}

impl ShardFlow {
    /// Whether the flow brings messages into `queue`. A queue's own schedules do not count.
    pub(super) fn leads_into(&self, queue: &str) -> bool {
        self.kind != FlowKind::Schedule && self.shown.queues.iter().any(|it| it == queue)
    }
}

/// The topic or the queue in the source of a flow.
pub(in crate::service) fn source_name(source: &str) -> &str {
    source.split(['/', ':']).next().unwrap_or_default()
}

/// Whether a key pair or role has chosen one of the flow's targets.
pub(super) fn is_made_by(flow: &Flow, credential: &str) -> bool {
    flow.creator == credential || flow.changed_by == credential
}

pub(in crate::service) async fn list_flows(
    service: &QueueService,
    call: ListFlowsRequest,
) -> ServiceResult<ListFlowsReply> {
    let limit = page_limit(call.limit)?;
    if !call.queue.is_empty() {
        check_queue_exists(service, &call.queue).await?;
    }

    let pages = in_all_shards(service, &call).await?.into_iter();
    let pages = pages.map(|page| (page.flows, page.next)).collect();
    let (flows, next) = merge(pages, |flow: &Flow| &flow.source, limit);
    Ok(ListFlowsReply { flows, next })
}

/// The outbound flows of a key pair or role that are not paused.
pub(in crate::service) async fn running_outbound_flows(
    service: &QueueService,
    creator: &str,
) -> ServiceResult<Vec<Flow>> {
    let mut call =
        ListFlowsRequest { creator: creator.to_owned(), limit: PAGE_SIZE, ..Default::default() };
    let mut flows = Vec::new();
    loop {
        let page = list_flows(service, call.clone()).await?;
        flows.extend(page.flows.into_iter().filter(|flow| flow.outbound && !flow.paused));
        if page.next.is_empty() {
            return Ok(flows);
        }
        call.after = page.next;
    }
}

pub(in crate::service) async fn list_flows_in(
    ShardLeader { service, shard }: ShardLeader<'_>,
    call: ListFlowsRequest,
) -> ServiceResult<ListFlowsReply> {
    let limit = page_limit(call.limit)?;
    let teams = service.node().quotas.teams();

    let flows = shard.read(|view| {
        let flows = of_shard(view.machine, &teams)
            .filter(|flow| call.creator.is_empty() || is_made_by(&flow.shown, &call.creator))
            .filter(|flow| call.queue.is_empty() || flow.leads_into(&call.queue));
        flows.map(|flow| as_seen_from(view.machine, flow, &call.queue)).collect()
    });

    let (flows, next) = page(flows.await?, |flow| &flow.source, &call.after, limit);
    Ok(ListFlowsReply { flows, next })
}

/// A flow as it is shown to the owner of the queue `target`. Its other targets are hidden. An empty
/// `target` hides nothing.
fn as_seen_from(machine: &QueueMachine, flow: ShardFlow, target: &str) -> Flow {
    let mut shown = flow.shown;
    if target.is_empty() {
        return shown;
    }

    let endpoint = machine.flow_of(flow.queue).and_then(|flow| flow.endpoint);
    if flow.kind != FlowKind::Redrive && endpoint != Some(target) {
        DEAD_LETTERS.clone_into(&mut shown.brings);
    }
    Flow { queues: vec![target.to_owned()], url: String::new(), ..shown }
}

/// All flows of a shard.
pub(super) fn of_shard(machine: &QueueMachine, teams: &Teams) -> impl Iterator<Item = ShardFlow> {
    let jobs = machine
        .queue_names()
        .flat_map(|(id, name)| schedules(machine, id, name).chain(redrive(machine, id, name)));
    let lasting = machine.flows().map(|(id, flow)| subscription_or_policy(machine, id, &flow));

    // A flow that leads to another team is outbound too.
    lasting.chain(jobs).map(|mut flow| {
        let source = source_name(&flow.shown.source);
        let party = teams.of(source).unwrap_or(source);
        flow.shown.outbound |=
            flow.shown.queues.iter().any(|queue| teams.of(queue).unwrap_or(queue) != party);
        flow
    })
}

pub(in crate::service) fn subscription_or_policy(
    machine: &QueueMachine,
    queue: QueueId,
    flow: &tercet_queue_core::Flow<'_>,
) -> ShardFlow {
    let mut shown = Flow {
        paused: flow.is_paused,
        queues: flow.targets().map(str::to_owned).collect(),
        ..new_flow(flow.source.to_owned(), DEAD_LETTERS, flow.creator)
    };
    let Some((name, attributes)) = flow.subscription.zip(machine.subscription_attributes(queue))
    else {
        return ShardFlow { kind: FlowKind::DeadLetterPolicy, queue, shown };
    };

    "published messages".clone_into(&mut shown.brings);
    shown.changed_by.clone_from(&attributes.changed_by.credential);
    if let SubscriptionEndpoint::Http { url } = &attributes.endpoint {
        shown.url = origin_of(url);
        shown.outbound = true;
    }

    let topic = flow.source;
    if machine.topic_id(topic).and_then(|id| machine.subscription_queue(id, name)) == Some(queue) {
        shown.source = format!("{topic}/{name}");
        ShardFlow { kind: FlowKind::Subscription, queue, shown }
    } else {
        shown.source = format!("{topic}/{name}:removed:{}", queue.0);
        ShardFlow { kind: FlowKind::RemovedSubscription, queue, shown }
    }
}

fn schedules(
    machine: &QueueMachine,
    queue: QueueId,
    name: &str,
) -> impl Iterator<Item = ShardFlow> {
    machine.schedules(queue).map(move |schedule| {
        let source = format!("{name}:schedule:{}", schedule.name);
        let shown = Flow {
            paused: schedule.is_paused,
            queues: vec![name.to_owned()],
            ..new_flow(source, "scheduled messages", &schedule.creator)
        };
        ShardFlow { kind: FlowKind::Schedule, queue, shown }
    })
}

/// The redrive that takes messages out of a queue now.
fn redrive(machine: &QueueMachine, queue: QueueId, name: &str) -> Option<ShardFlow> {
    let job = machine.redrives_of(queue).next()?;
    if job.state != RedriveState::Running || job.options.is_dry_run {
        return None;
    }

    let brings = if job.options.deletes { "deletions" } else { "redriven messages" };
    let shown = Flow {
        queues: job.options.to.iter().map(|target| target.queue.clone()).collect(),
        outbound: job.options.deletes,
        ..new_flow(format!("{name}:redrive"), brings, &job.options.creator)
    };
    Some(ShardFlow { kind: FlowKind::Redrive, queue, shown })
}

fn new_flow(source: String, brings: &str, creator: &Creator) -> Flow {
    Flow {
        source,
        brings: brings.to_owned(),
        creator: creator.credential.clone(),
        creator_person: creator.person.clone(),
        ..Flow::default()
    }
}
