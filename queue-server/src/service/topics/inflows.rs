//! What flows into a queue: the subscriptions and the dead-letter policies of all teams that lead there. The
//! owner of the queue can list and cut them, without any permission on their sources.

use tercet_machine::RequestId;
use tercet_proto::queue::v1::*;
use tercet_queue_core::{
    AttributeChanges, Command, Flow, QueueMachine, SubscriptionChanges, TopicCommand,
};

use crate::service::access::flows::Rights;
use crate::service::error::{ServiceRefusal, ServiceResult};
use crate::service::leader::forwarding::{at_leader, in_all_shards};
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
    check_queue_exists(service, &call.queue).await?;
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
    let inflows = shard.read(|view| inflows_of(view.machine, rights, &call.queue)).await?;
    let (inflows, next) = page(inflows, |inflow| &inflow.source, (&call.after, limit));
    Ok(ListInflowsReply { inflows, next })
}

fn inflows_of(machine: &QueueMachine, rights: Rights<'_>, queue: &str) -> Vec<Inflow> {
    // A subscription that was removed only delivers what it still has.
    let exists = |flow: &Flow<'_>| {
        let topic = machine.topic_id(flow.source);
        flow.subscription
            .is_none_or(|name| topic.and_then(|it| machine.subscription_queue(it, name)).is_some())
    };
    let flows = machine.flows().map(|(_, flow)| flow);
    let into_queue =
        flows.filter(|flow| flow.targets().any(|target| target == queue) && exists(flow));
    let inflow = |flow: Flow<'_>| Inflow {
        source: flow
            .subscription
            .map_or_else(|| flow.source.to_owned(), |name| format!("{}/{name}", flow.source)),
        dead_letters: flow.endpoint != Some(queue),
        creator: flow.creator.to_owned(),
        suspended: !rights.allow_flow(&flow),
    };
    into_queue.map(inflow).collect()
}

/// Refuses: `InflowMissing`, also if the source does not exist.
pub(in crate::service) async fn cut_inflow(
    service: &QueueService,
    call: CutInflowRequest,
) -> ServiceResult<CutInflowReply> {
    let cut = at_leader(service, call).await;
    cut.map_err(
        |error| if error.is_missing() { ServiceRefusal::InflowMissing.into() } else { error },
    )
}

pub(in crate::service) async fn cut_inflow_in(
    leader: ShardLeader<'_>,
    CutInflowRequest { queue, source }: CutInflowRequest,
) -> ServiceResult<CutInflowReply> {
    let subscription = source.split_once('/');
    let _changing = match subscription {
        Some((topic, _)) => begin_change(leader, topic).await?,
        None => None,
    };
    let rights = Rights::of(leader.service.node());
    let inflows = leader.shard.read(|view| inflows_of(view.machine, rights, &queue)).await?;
    let inflow =
        inflows.iter().find(|it| it.source == source).ok_or(ServiceRefusal::InflowMissing)?;
    let command = match subscription.map(|(topic, name)| (topic.to_owned(), name.to_owned())) {
        None => {
            let changes =
                AttributeChanges { dead_letter: Some(None), ..AttributeChanges::default() };
            Command::SetQueueAttributes { name: source.clone(), changes }
        }
        Some((topic, name)) if inflow.dead_letters => {
            let changes =
                SubscriptionChanges { dead_letter: Some(None), ..SubscriptionChanges::default() };
            Command::Topic(TopicCommand::SetSubscription {
                topic,
                name,
                changes,
                notice: bytes::Bytes::new(),
            })
        }
        Some((topic, name)) => Command::Topic(TopicCommand::Unsubscribe { topic, name }),
    };
    leader.propose_change(RequestId::NONE, &command).await?;
    Ok(CutInflowReply {})
}
