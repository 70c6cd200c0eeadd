//! Pauses, resumes, deletes and cuts flows. All shards are asked, because a subscription can
//! outlive its topic, and then no name leads to its shard.

use futures::future::join_all;
use tercet_machine::{RequestId, StoreFailure};
use tercet_proto::queue::v1::*;
use tercet_queue_core::limits::MAX_RETENTION_S;
use tercet_queue_core::{
    AttributeChanges, Command, Control, Override, QueueMachine, QueueStatus, SubscriptionChanges,
    TopicCommand,
};
use tercet_replica::View;

use super::list::{FlowKind, ShardFlow, is_made_by, of_shard};
use crate::service::error::{ServiceError, ServiceRefusal, ServiceResult};
use crate::service::leader::forwarding::in_shard;
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::state::QueueService;
use crate::service::topics::subscriptions::begin_change;

/// Changes one flow, or all outbound flows of a creator.
///
/// Refuses: `FlowMissing` if the one flow does not exist. If some flows may have changed, every
/// error has an unknown outcome.
pub(in crate::service) async fn change_flows(
    service: &QueueService,
    call: ChangeFlowsRequest,
) -> ServiceResult<ChangeFlowsReply> {
    if call.source.is_empty() == call.creator.is_empty() {
        return Err(ServiceRefusal::FieldUnusable.because("name either a flow or a creator"));
    }
    if call.change() == FlowChange::Unspecified {
        return Err(ServiceRefusal::FieldUnusable.because("change has no known value"));
    }

    // Every shard gets the call, even if another one fails. So one that is down cannot keep the
    // flows of a stolen key running in the others.
    let shards = service.router().shard_ids()?;
    let replies = join_all(shards.into_iter().map(|shard| in_shard(service, shard, &call))).await;

    let mut sources = Vec::new();
    for reply in collect_parts(replies, |reply| !reply.sources.is_empty())? {
        sources.extend(reply.sources);
    }
    if sources.is_empty() && !call.source.is_empty() {
        return Err(ServiceRefusal::FlowMissing.into());
    }

    sources.sort_unstable();
    Ok(ChangeFlowsReply { sources })
}

pub(in crate::service) async fn change_flows_in(
    leader: ShardLeader<'_>,
    call: ChangeFlowsRequest,
) -> ServiceResult<ChangeFlowsReply> {
    let teams = leader.service.node().quotas.teams();
    let selected = leader.shard.read(|view| {
        of_shard(view.machine, &teams)
            .filter(|flow| selects(&call, &flow.shown))
            .collect::<Vec<_>>()
    });
    let selected = selected.await?;

    let mut commands = Vec::new();
    for flow in &selected {
        commands.extend(command_for(flow, call.change())?);
    }

    // All commands are proposed, so that the refusal of one does not leave the other flows running.
    let changes = commands.iter().map(|command| leader.propose_change(RequestId::NONE, command));
    collect_parts(join_all(changes).await, |_| true)?;
    Ok(ChangeFlowsReply { sources: selected.into_iter().map(|flow| flow.shown.source).collect() })
}

/// Collects the replies to the independent parts of one call. If a part has failed, the call fails
/// with the first error. Its outcome is unknown if any other part may have changed something.
fn collect_parts<T>(
    results: Vec<ServiceResult<T>>,
    is_change: impl Fn(&T) -> bool,
) -> ServiceResult<Vec<T>> {
    let may_have_changed = results.iter().any(|result| match result {
        Ok(reply) => is_change(reply),
        Err(error) => matches!(error, ServiceError::Unknown { .. }),
    });

    let replies: ServiceResult<Vec<T>> = results.into_iter().collect();
    if may_have_changed { replies.map_err(ServiceError::after_partial_change) } else { replies }
}

fn selects(call: &ChangeFlowsRequest, flow: &Flow) -> bool {
    if call.creator.is_empty() {
        return flow.source == call.source;
    }
    is_made_by(flow, &call.creator) && flow.outbound
}

/// Returns `None` if the flow is already as it should be.
fn command_for(flow: &ShardFlow, change: FlowChange) -> ServiceResult<Option<Command>> {
    let queue = flow.queue;
    if flow.kind == FlowKind::Schedule {
        return Err(ServiceRefusal::FieldUnusable
            .because("this is a schedule; see: tercet schedule --help"));
    }

    // A redrive cannot be paused, so it is stopped.
    if flow.kind == FlowKind::Redrive && change != FlowChange::Resume {
        return Ok(Some(Command::Topic(TopicCommand::StopRedrive { queue, id: String::new() })));
    }

    if change == FlowChange::Delete {
        if !flow.shown.paused {
            let reason = "this flow still runs; first stop it with: tercet flow pause";
            return Err(ServiceRefusal::FieldUnusable.because(reason));
        }
        return Ok(Some(deletion(flow)));
    }

    let is_paused = change == FlowChange::Pause;
    if is_paused == flow.shown.paused {
        return Ok(None);
    }
    Ok(Some(Command::Topic(TopicCommand::PauseFlow { queue, is_paused })))
}

fn deletion(flow: &ShardFlow) -> Command {
    if flow.kind != FlowKind::DeadLetterPolicy {
        return Command::Topic(TopicCommand::DropSubscription { queue: flow.queue });
    }

    let changes = AttributeChanges { dead_letter: Some(None), ..Default::default() };
    Command::SetQueueAttributes { name: flow.shown.source.clone(), changes }
}

/// Cuts a flow off from a queue that it leads into. Refuses: `InflowMissing`, also if the source
/// does not exist.
pub(in crate::service) async fn cut_inflow(
    service: &QueueService,
    call: CutInflowRequest,
) -> ServiceResult<CutInflowReply> {
    // The failure of one shard must not cancel the call to another, which may be cutting the flow.
    let shards = service.router().shard_ids()?;
    let replies = join_all(shards.into_iter().map(|shard| in_shard(service, shard, &call))).await;

    let replies = collect_parts(replies, |reply| reply.cut > 0 && !call.dry_run)?;
    Ok(replies.into_iter().find(|reply| reply.cut > 0).ok_or(ServiceRefusal::InflowMissing)?)
}

pub(in crate::service) async fn cut_inflow_in(
    leader: ShardLeader<'_>,
    CutInflowRequest { queue, source, dry_run }: CutInflowRequest,
) -> ServiceResult<CutInflowReply> {
    let _changing = match source.split_once('/') {
        Some((topic, _)) => begin_change(leader, topic).await?,
        None => None,
    };

    let teams = leader.service.node().quotas.teams();
    let found = leader.shard.read(|view| {
        let flow = of_shard(view.machine, &teams)
            .find(|it| it.shown.source == source && it.leads_into(&queue))?;
        Some(Cut::of(view, &flow, &view.machine.status(flow.queue)?, &queue))
    });
    let Some(cut) = found.await?.transpose()? else { return Ok(CutInflowReply::default()) };

    if !dry_run {
        leader.propose_change(RequestId::NONE, &cut.command).await?;
    }
    Ok(CutInflowReply { cut: 1, deleted: cut.deleted })
}

/// The command after which a flow no longer leads into a queue.
struct Cut {
    command: Command,
    /// See [`CutInflowReply::deleted`].
    deleted: u64,
}

impl Cut {
    fn of(
        view: &View<'_, QueueMachine>,
        flow: &ShardFlow,
        source: &QueueStatus,
        target: &str,
    ) -> Result<Self, StoreFailure> {
        let queue = flow.queue;
        if flow.kind == FlowKind::Redrive {
            let command = Command::Topic(TopicCommand::StopRedrive { queue, id: String::new() });
            return Ok(Self { command, deleted: 0 });
        }

        let Some((topic, name)) = source.name.split_once('/') else {
            return Self::of_policy(view, source);
        };

        let is_endpoint = view.machine.flow_of(queue).is_some_and(|it| it.endpoint == Some(target));
        let command = if is_endpoint || flow.kind == FlowKind::RemovedSubscription {
            TopicCommand::DropSubscription { queue }
        } else {
            TopicCommand::SetSubscription {
                topic: topic.to_owned(),
                name: name.to_owned(),
                changes: SubscriptionChanges { dead_letter: Some(None), ..Default::default() },
                notice: bytes::Bytes::new(),
            }
        };
        Ok(Self { command: Command::Topic(command), deleted: waiting(source) })
    }

    fn of_policy(
        view: &View<'_, QueueMachine>,
        source: &QueueStatus,
    ) -> Result<Self, StoreFailure> {
        let mut changes = AttributeChanges { dead_letter: Some(None), ..Default::default() };
        // Messages that wait for the target may be past the retention, and their owner has not
        // agreed to lose them. So the retention is raised.
        if source.dead_letter_blocked.is_some() || source.attributes.is_flow_paused {
            changes.overrides.push(Override {
                tenant: String::new(),
                control: Control::Retention(MAX_RETENTION_S),
                until: None,
                since: view.now,
            });
        }

        let after = source.attributes.changed(changes.clone());
        let dropped = view.machine.preview_expiry(view.rows, source.queue, &after, view.now)?;
        Ok(Self {
            command: Command::SetQueueAttributes { name: source.name.clone(), changes },
            deleted: if dropped.is_lower_bound { waiting(source) } else { dropped.count },
        })
    }
}

const fn waiting(queue: &QueueStatus) -> u64 {
    queue.counts.visible + queue.counts.leased + queue.counts.delayed
}
