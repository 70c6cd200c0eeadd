//! The proposer of a shard starts again after a panic. It runs no code of the state machine, so the
//! test plants the panic in the waker of a caller, which the proposer runs when it answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use futures::FutureExt as _;
use tercet_machine::RequestId;
use tercet_replica::{ProposeError, RaftGroup};
use tercet_wait::Wait;

use crate::fixed_releases::{propose, settle, start};
use crate::loopback::{DEADLINE, write};
use crate::register::Register;

#[derive(Default)]
struct PanicsOnce {
    has_panicked: AtomicBool,
}

impl Wake for PanicsOnce {
    fn wake(self: Arc<Self>) {
        let has_panicked = self.has_panicked.swap(true, Ordering::SeqCst);
        assert!(has_panicked, "a planted assertion");
    }
}

/// It takes a follower, because there the proposer itself answers. On a leader the apply loop does.
async fn panic_in_proposer(follower: &RaftGroup<Register>) {
    let planted = Arc::new(PanicsOnce::default());
    let waker = Waker::from(Arc::clone(&planted));
    let command = write(1, 1);
    let mut proposal = Box::pin(follower.propose(RequestId::NONE, &command));
    assert!(proposal.poll_unpin(&mut Context::from_waker(&waker)).is_pending());

    let wait = Wait::up_to(DEADLINE);
    while !planted.has_panicked.load(Ordering::SeqCst) {
        wait.sleep("the proposer does not answer").await;
    }
}

#[tokio::test(start_paused = true)]
async fn proposer_runs_again_after_a_panic() {
    let (cluster, leader) = start().await;
    let node = leader % 3 + 1;
    let shard = cluster.shard(node).expect("the node runs");
    panic_in_proposer(&shard).await;

    // This command arrives during the pause before the restart.
    let refused = shard.propose(RequestId::NONE, &write(1, 2)).await;
    assert!(matches!(refused, Err(ProposeError::NotLeader { .. })), "{refused:?}");

    let other_follower = node % 3 + 1;
    cluster.shard(other_follower).expect("the node runs").decline_leadership(true);
    cluster.transfer_leader(leader).await.expect("there is a successor");
    assert_eq!(settle(&cluster).await, node);
    assert_eq!(propose(&cluster, &write(1, 3)).await, Some(1));
}
