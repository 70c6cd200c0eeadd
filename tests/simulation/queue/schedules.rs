//! The schedules of the workload. The number of a schedule's message is its due time, in seconds.

use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use tercet_proto::outcome::{Outcome as CallOutcome, outcome_of};
use tercet_proto::queue::v1::{
    DeleteScheduleRequest, PauseScheduleRequest, PutScheduleRequest, Schedule,
};

use super::history::{Call, Outcome, Sent};
use super::queues::Queue;
use super::run::Run;
use super::workload::call_any_node;
use crate::harness::system_calls::now;
use crate::harness::world::{Phase, pause};

const NAME: &str = "each-second";

/// How long after its end a call with an unknown outcome can still be applied, in seconds. TCP
/// repeats its packets after a partition has healed.
const LATE_CALL_S: u64 = 300;

/// Calls random nodes until one succeeds. Returns whether an attempt had an unknown outcome.
async fn insist<R: tercet_proto::rpc::Rpc>(run: &Run, request: &R) -> bool {
    let mut is_in_doubt = false;
    while let Err(status) = run.cluster.call(run.cluster.random_member(), request).await {
        // An earlier attempt has deleted it.
        if status.code() == tonic::Code::NotFound {
            break;
        }
        is_in_doubt |= matches!(outcome_of(&status), CallOutcome::Unknown(_));
        pause(100..500).await;
    }
    is_in_doubt
}

/// Creates the schedule of a queue, or declares it again. Returns whether an attempt may still
/// be applied.
pub(crate) async fn put(run: &Run, queue: Queue) -> bool {
    let schedule = Schedule {
        name: NAME.to_owned(),
        cron: if queue == Queue::Paced { "@every 1s" } else { "* * * * * *" }.to_owned(),
        body: r#"{"due":"<tercet.due-at>"}"#.into(),
        ..Schedule::default()
    };
    let queue = queue.name().to_owned();
    insist(run, &PutScheduleRequest { queue, schedule: Some(schedule), request: None }).await
}

/// Each due time of [`Queue::Scheduled`] has to send, whatever fails.
pub(crate) async fn keep_running(run: Rc<Run>) {
    let first_certain = now().as_secs() + 2;
    run.world.reach(Phase::Healed).await;
    let last_certain = now().as_secs();
    wait_for_message(&run, Queue::Scheduled, last_certain).await;
    let certain = first_certain..=last_certain;
    let outcome_at = |it| if certain.contains(&it) { Outcome::Applied } else { Outcome::Unknown };
    finish(&run, Queue::Scheduled, 0, outcome_at).await;
}

/// No due time of [`Queue::Paced`] may send during a pause, even if a deployment declares the
/// schedule then. A resume with an unknown outcome may be applied much later, so no later pause is
/// certain.
pub(crate) async fn keep_pausing(run: Rc<Run>) {
    let mut pauses: Vec<Range<Duration>> = Vec::new();
    let mut is_certain = true;
    let mut may_return = false;
    while run.world.phase() < Phase::Healed {
        pause(1_000..3_000).await;
        let paused = set_paused(&run, true).await;
        may_return |= put(&run, Queue::Paced).await;
        pause(1_000..4_000).await;
        let resumed = set_paused(&run, false).await;
        if is_certain && paused.outcome == Outcome::Applied {
            pauses.push(paused.ended..resumed.began);
        }
        is_certain &= resumed.outcome == Outcome::Applied;
    }
    let healed = now().as_secs();
    let sends_again = async || {
        set_paused(&run, false).await;
        has_delivered(&run, Queue::Paced, healed).then_some(())
    };
    if run.world.wait_for(sends_again).await.is_none() {
        run.world.report("progress: the schedule of paced does not resume".to_owned());
    }
    let tolerance = run.history.borrow().time_tolerance + run.cluster.possible_time_lag.get();
    let outcome_at = |number| {
        let due = Duration::from_secs(number);
        let is_paused =
            pauses.iter().any(|it| it.start + tolerance < due && due + tolerance < it.end);
        let is_skipped = is_paused && !run.cluster.may_have_time_jumps();
        if is_skipped { Outcome::NotApplied } else { Outcome::Unknown }
    };

    // A declaration that arrives late creates the schedule again after its deletion.
    let extra_s = if may_return { LATE_CALL_S } else { 0 };
    finish(&run, Queue::Paced, extra_s, outcome_at).await;
}

async fn set_paused(run: &Run, paused: bool) -> Call {
    let queue = Queue::Paced.name().to_owned();
    call_any_node(
        run,
        &PauseScheduleRequest { queue, name: NAME.to_owned(), paused, request: None },
    )
    .await
}

/// Whether a consumer has had the message of this due time, or of a later one.
fn has_delivered(run: &Run, queue: Queue, number: u64) -> bool {
    run.history.borrow().deliveries.iter().any(|it| it.queue == queue && it.number >= number)
}

async fn wait_for_message(run: &Run, queue: Queue, number: u64) {
    run.world.wait_for(async || has_delivered(run, queue, number).then_some(())).await;
}

/// Deletes a schedule, and records a send for each due time until `extra_s` seconds from now.
async fn finish(run: &Run, queue: Queue, extra_s: u64, outcome_at: impl Fn(u64) -> Outcome) {
    let request = DeleteScheduleRequest {
        queue: queue.name().to_owned(),
        name: NAME.to_owned(),
        request: None,
    };
    insist(run, &request).await;
    for number in 0..=now().as_secs() + 1 + extra_s {
        let due = Duration::from_secs(number);
        run.history.borrow_mut().sent.push(Sent {
            queue,
            number,
            group: None,
            delay: Duration::ZERO,
            unique_key: None,
            message_id: None,
            call: Call { began: due, ended: due, outcome: outcome_at(number) },
        });
    }
}
