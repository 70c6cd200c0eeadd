//! An operator moves the messages of one tenant to another shard and deletes those of a second one,
//! while the nodes lose their power in turn. No message of another tenant is touched ("wrong
//! tenant"), each message is found by its id where it is ("not found"), and a tail names each gap
//! ("silent gap").

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tercet_machine::{Context, Interceptor, Machine as _, Rows, intercept};
use tercet_proto::queue::v1::*;
use tercet_proto::rpc::Rpc;
use tercet_queue_core::{Command, QueueMachine, Reply, TopicCommand};
use tokio::time::sleep;

use crate::harness::cluster::Cluster;
use crate::harness::nemesis::Fault;
use crate::harness::node::Stop;
use crate::harness::plan::ClusterPlan;
use crate::harness::seeds::assert_reported;
use crate::harness::server::Server;
use crate::harness::world::{Report, Summary, run_world};

const SHARED: &str = "shared";
const PARKED: &str = "parked";
/// Each tenant, and the queue in which its messages are at the end.
const TENANTS: [(&str, &str); 3] = [("noisy", PARKED), ("gone", ""), ("quiet", SHARED)];
const MESSAGES: usize = 12;

struct Scenario(Rc<Cluster>);

impl Scenario {
    /// Tries the nodes in turn, because only a leader takes the calls for messages.
    async fn call<R: Rpc>(&self, request: R) -> R::Reply {
        let mut failures = Vec::new();
        for node in self.0.members() {
            match self.0.call(node, &request).await {
                Ok(reply) => return reply,
                Err(status) => failures.push(status),
            }
        }
        panic!("no node takes the call: {failures:?}");
    }

    fn expect(&self, holds: bool, violation: String) {
        if !holds {
            self.0.world.report(violation);
        }
    }

    async fn fail_each_node(&self) {
        for node in self.0.members() {
            self.0.inject(Fault::Down { nodes: vec![node], stop: Stop::PowerFailure });
            sleep(Duration::from_secs(2)).await;
            self.0.heal_all();
            self.0.wait_until_healthy().await.expect("the cluster recovers");
        }
    }

    /// Moves the messages of `tenant` to `target`, or deletes them if that is empty.
    async fn clear(&self, tenant: &str, target: &str) {
        self.call(StartRedriveRequest {
            queue: SHARED.into(),
            target: target.into(),
            delete: target.is_empty(),
            filter: Some(MessageFilter { tenant: tenant.into(), ..Default::default() }),
            rate: 2,
            ..Default::default()
        })
        .await;
        self.fail_each_node().await;
        sleep(Duration::from_secs(30)).await;
        let job = self.call(GetRedriveRequest { queue: SHARED.into() }).await;
        self.expect(job.ended, format!("progress: the redrive does not end: {job:?}"));
    }

    /// A delivery is in the next reply of a tail, or that reply says that it has a gap.
    async fn check_tail(&self, has_failures: bool) {
        let tail = |after| TailRequest { queue: SHARED.into(), after };
        let cursor = self.call(tail(Bytes::new())).await.next;
        let receive =
            ReceiveRequest { queue: SHARED.into(), max_messages: 1, ..Default::default() };
        let received = self.call(receive).await.messages;
        if has_failures {
            self.fail_each_node().await;
        }
        let reply = self.call(tail(cursor)).await;
        let is_complete = reply.messages.iter().map(|it| it.id).eq(received.iter().map(|it| it.id));
        let is_honest = if has_failures { reply.interrupted } else { is_complete };
        self.expect(is_honest, format!("silent gap: {reply:?}"));
    }

    async fn run(&self) {
        self.0.wait_until_healthy().await.expect("the cluster starts");
        // Queues that are created in succession are in different shards.
        for queue in [SHARED, PARKED].map(String::from) {
            self.call(CreateQueueRequest { queue, ..Default::default() }).await;
        }
        let tenants = || TENANTS.into_iter().cycle().take(TENANTS.len() * MESSAGES);
        let messages = tenants()
            .map(|(tenant, _)| NewMessage {
                body: "job".into(),
                tenant: tenant.into(),
                ..Default::default()
            })
            .collect();
        let sent =
            self.call(SendRequest { queue: SHARED.into(), messages, ..Default::default() }).await;
        for (tenant, target) in TENANTS.into_iter().filter(|(_, target)| *target != SHARED) {
            self.clear(tenant, target).await;
        }
        for (id, (tenant, expected)) in sent.ids.into_iter().zip(tenants()) {
            let found = self.call(FindMessageRequest { id, scope: None }).await.queue;
            let kind = if expected == SHARED { "wrong tenant" } else { "not found" };
            self.expect(
                found == expected,
                format!("{kind}: message {id} of {tenant} is in {found:?}"),
            );
        }
        self.check_tail(false).await;
        self.check_tail(true).await;
    }
}

/// A redrive takes the messages of all tenants.
struct IgnoresTenant;

impl Interceptor<QueueMachine> for IgnoresTenant {
    fn apply(
        &self,
        machine: &mut QueueMachine,
        context: &Context,
        mut command: Command,
        rows: &mut Rows,
    ) -> Reply {
        if let Command::Topic(TopicCommand::Redrive { options, .. }) = &mut command {
            options.filter.tenant = None;
        }
        machine.apply(context, command, rows)
    }
}

fn run_scenario(seed: u64, bug: Option<IgnoresTenant>) -> Report {
    run_world(seed, String::new(), async move |world| {
        bug.into_iter().for_each(intercept);
        let cluster = Cluster::start(&world, ClusterPlan::quiet(Server::Queue, 2, Duration::ZERO));
        Scenario(cluster).run().await;
        Summary::default()
    })
}

#[test]
fn tenants_are_cleared_and_messages_are_found_while_nodes_fail() {
    let report = run_scenario(1, None);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_redrive_that_takes_another_tenant_is_detected() {
    assert_reported(&["wrong tenant"], |seed| run_scenario(seed, Some(IgnoresTenant)));
}
