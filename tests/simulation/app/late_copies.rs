//! A node forwards a change to a leader, and the message is stuck in the network. Then another node
//! leads. The stuck copy may still be applied if the first leader is elected again.
//!
//! Invariant: a node confirms the change only if that copy cannot undo a later one.

use std::time::Duration;

use bytes::Bytes;
use redpacket_packets::{SetId, UserId};
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{AccountKind, OpenAccountRequest, RestrictAccountRequest};
use tercet_admin::placement::Placement;
use tercet_machine::ShardId;
use tercet_proto::admin::v1::TransferLeaderRequest;
use tokio::time::sleep;

use super::packet_workload::{phone_client, register};
use super::plan::Plan;
use super::run::run_plan;
use crate::harness::admin::channel;
use crate::harness::cluster::Cluster;
use crate::harness::nemesis::{Fault, Links};
use crate::harness::server::{Server, node_id};

/// The set that is changed.
const SET: SetId = SetId(0);
const OTHER_SET: SetId = SetId(1);
/// Time for a node to learn of a new leader.
const SETTLING_TIME: Duration = Duration::from_secs(1);
/// Time for a forwarded message to leave its node.
const SENDING_TIME: Duration = Duration::from_millis(20);

async fn nodes_of(cluster: &Cluster, set: SetId) -> Vec<u64> {
    let placement = Placement::from_statuses(cluster.status().await.responding());
    placement.shards[&set.packet_shard().0].voters.iter().map(|name| node_id(name)).collect()
}

/// Makes `node` the leader of both shards of [`SET`].
async fn transfer_leadership(cluster: &Cluster, node: u64) {
    for ShardId(shard) in [SET.packet_shard(), SET.ledger_shard()] {
        let (leader, _) = cluster.status().await.leader(shard).expect("a leader");
        if leader != node {
            let request = TransferLeaderRequest { shard, to: Server::App.name(node) };
            cluster.call(leader, &request).await.expect("a transfer");
        }
    }
}

/// Makes a change through `called_node` twice. The second time, its message to the leader is stuck.
/// Returns whether it was confirmed all the same.
async fn is_confirmed_despite_stuck_copy<E>(
    cluster: &Cluster,
    called_node: u64,
    change: impl AsyncFn() -> Result<(), E>,
) -> bool {
    let mut leaders = nodes_of(cluster, SET).await;
    leaders.retain(|node| *node != called_node);
    transfer_leadership(cluster, leaders[0]).await;
    sleep(SETTLING_TIME).await;
    // This opens the connection in which the message will be stuck.
    assert!(change().await.is_ok(), "a change without faults");

    cluster.inject(Fault::Links(Links::cut(vec![called_node], vec![leaders[0]])));
    let change_leader = async {
        sleep(SENDING_TIME).await;
        transfer_leadership(cluster, leaders[1]).await;
    };
    let (result, ()) = futures::join!(change(), change_leader);

    cluster.heal_all();
    sleep(SETTLING_TIME).await;
    result.is_ok()
}

fn bytes(id: u128) -> Bytes {
    Bytes::copy_from_slice(&id.to_be_bytes())
}

fn run_on(nodes: u64, scenario: impl AsyncFnOnce(&Cluster) + Send + 'static) {
    let mut plan = Plan::quiet(1);
    plan.app.nodes = nodes;
    let report = run_plan(plan, || (), scenario);
    assert!(report.violations.is_empty(), "{report}");
}

#[test]
fn a_node_proposes_the_unfreezing_of_an_account_again_only_if_it_has_an_id() {
    for has_id in [false, true] {
        run_on(3, async move |cluster| {
            let user = UserId(SET.id(0x77_0000));
            register(&phone_client([1]), user).await.expect("a registration");
            let ledger = LedgerClient::new(channel(Server::App.grpc_address(1)));

            let request = RestrictAccountRequest {
                account: bytes(user.0),
                ceiling_fen: None,
                frozen: Some(false),
                id: if has_id { bytes(0x7a_0000) } else { Bytes::new() },
            };
            let unfreeze =
                async || ledger.clone().restrict_account(request.clone()).await.map(drop);
            assert_eq!(is_confirmed_despite_stuck_copy(cluster, 1, unfreeze).await, has_id);
        });
    }
}

#[test]
fn a_node_proposes_the_opening_of_an_account_again() {
    run_on(3, async |cluster| {
        let ledger = LedgerClient::new(channel(Server::App.grpc_address(1)));

        let request = OpenAccountRequest {
            account: bytes(SET.id(0x77_0000)),
            kind: AccountKind::User.into(),
            ..OpenAccountRequest::default()
        };
        let open = async || ledger.clone().open_account(request.clone()).await.map(drop);
        assert!(is_confirmed_despite_stuck_copy(cluster, 1, open).await);
    });
}

/// The called node has no replica of the chat's set, so it forwards a call and not a command.
#[test]
fn a_node_forwards_the_change_of_a_chat_again() {
    run_on(6, async |cluster| {
        let node = *nodes_of(cluster, OTHER_SET).await.last().expect("a set has nodes");
        assert!(!nodes_of(cluster, SET).await.contains(&node));

        let phone = phone_client([node]);
        let owner = register(&phone, UserId(SET.id(0x77_0000))).await.expect("a registration");
        let member = UserId(OTHER_SET.id(0x78_0000));
        let member = register(&phone, member).await.expect("a registration");
        let chat = SET.id(0x79_0000).to_be_bytes();
        phone.create_chat(&owner, chat, "late").await.expect("a chat");

        let leave = async || phone.without_retries().leave_chat(&member, chat).await;
        assert!(is_confirmed_despite_stuck_copy(cluster, node, leave).await);
    });
}
