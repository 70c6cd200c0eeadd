//! Pauses, resumes, deletes and cuts flows. The topic of a subscription may be gone, so each shard is asked.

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
use crate::service::error::{ServiceRefusal, ServiceResult, ensure_honoured};
use crate::service::leader::forwarding::{in_all_shards, in_shard};
use crate::service::leader::shard_leader::ShardLeader;
use crate::service::state::QueueService;
use crate::service::topics::subscriptions::begin_change;

/// Refuses: `FlowMissing` for a source.
pub(in crate::service) async fn change_flows(
    service: &QueueService,
    call: ChangeFlowsRequest,
) -> ServiceResult<ChangeFlowsReply> {
    ensure_honoured(
        call.source.is_empty() != call.creator.is_empty(),
        "name either a flow or a creator",
    )?;
    ensure_honoured(call.change() != FlowChange::Unspecified, "change has no known value")?;

    // A shard that is down must not keep the flows of a thief running in the others.
    let shards = service.router().shard_ids()?;
    let replies = join_all(shards.into_iter().map(|shard| in_shard(service, shard, &call))).await;

    let mut sources = Vec::new();
    for reply in replies {
        sources.extend(reply?.sources);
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

    // One refusal must not keep the other flows running.
    let changes = commands.iter().map(|command| leader.propose_change(RequestId::NONE, command));
    for result in join_all(changes).await {
        result?;
    }
    Ok(ChangeFlowsReply { sources: selected.into_iter().map(|flow| flow.shown.source).collect() })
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
    ensure_honoured(
        flow.kind != FlowKind::Schedule,
        "this is a schedule; see: tercet schedule --help",
    )?;
    if flow.kind == FlowKind::Redrive && change != FlowChange::Resume {
        return Ok(Some(Command::Topic(TopicCommand::StopRedrive { queue, id: String::new() })));
    }
    if change == FlowChange::Delete {
        ensure_honoured(
            flow.shown.paused,
            "this flow still runs; first stop it with: tercet flow pause",
        )?;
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

/// Refuses: `InflowMissing`, also if the source does not exist.
pub(in crate::service) async fn cut_inflow(
    service: &QueueService,
    call: CutInflowRequest,
) -> ServiceResult<CutInflowReply> {
    let replies = in_all_shards(service, &call).await?;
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
        // Those that wait for the target may be past the retention, and their owner has not agreed to lose them.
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
