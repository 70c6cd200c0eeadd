//! Ticks take teams, queues and tenants in turn: a burst delays nobody else's timer.

use tercet_queue_core::limits::{MIN_TICK_SHARE, TICK_BUDGET};
use tercet_queue_core::{Attributes, Backoff, Command, NewMessage, QueueId, TeamTurns};

use crate::test_shard::{TestShard, message};

/// A shard with the turns of its leader. The team of a queue is the first letter of its name.
struct Leader {
    test: TestShard,
    turns: TeamTurns,
}

impl Leader {
    fn new() -> Self {
        Self { test: TestShard::new(), turns: TeamTurns::default() }
    }

    fn create(&mut self, name: &str, attributes: Attributes) -> QueueId {
        self.test.run_without_reload(&Command::CreateQueue {
            name: name.into(),
            attributes,
            token: 0,
        });
        self.test.machine().queue_id(name).expect("it was created")
    }

    fn send(&mut self, queue: QueueId, count: usize, message: impl Fn(usize) -> NewMessage) {
        for chunk in (0..count).map(message).collect::<Vec<_>>().chunks(128) {
            self.test.run_without_reload(&Command::Send { queue, messages: chunk.to_vec() });
        }
    }

    /// Applies one tick, which takes 10 ms.
    fn tick(&mut self) {
        let Self { test, turns } = self;
        let team_of = |name: &str| if name.starts_with('a') { "a*" } else { "b*" };
        let tick = test.machine().next_tick(
            &test.store,
            test.now,
            turns,
            team_of,
            &tercet_queue_core::NoPolicy,
        );
        test.run_without_reload(&tick.expect("rows can be read").expect("the burst has not ended"));
        test.advance_ms(10);
    }

    fn visible(&self, queue: QueueId) -> u64 {
        self.test.counts(queue).0
    }
}

fn of_tenant(tenant: &str, delay_ms: u64) -> NewMessage {
    NewMessage { tenant: tenant.to_owned(), ..message("x", delay_ms) }
}

#[test]
fn timer_of_a_quiet_queue_ends_in_the_first_tick() {
    // The burst is in one queue, or in more than a tick can serve, of the same team or another.
    for (queues, quiet) in [(1, "a-quiet"), (300, "a-quiet"), (300, "b-quiet")] {
        let mut leader = Leader::new();
        for number in 0..queues {
            let queue = leader.create(&format!("a{number}"), Attributes::default());
            leader.send(queue, 6_000 / queues, |_| message("x", 1_000));
        }
        let quiet = leader.create(quiet, Attributes::default());
        leader.send(quiet, 1, |_| message("x", 1_005));
        leader.test.advance_ms(1_000);
        leader.tick();
        leader.tick();
        assert_eq!(leader.visible(quiet), 1, "{queues} queues");
    }
}

#[test]
fn team_with_one_queue_gets_as_much_as_one_with_many() {
    let mut leader = Leader::new();
    let many: Vec<_> =
        (0..100).map(|it| leader.create(&format!("a{it}"), Attributes::default())).collect();
    let single = leader.create("b", Attributes::default());
    many.iter().for_each(|queue| leader.send(*queue, 40, |_| message("x", 1_000)));
    leader.send(single, 4_000, |_| message("x", 1_000));
    leader.test.advance_ms(1_000);
    (0..7).for_each(|_| leader.tick());
    assert_eq!(leader.visible(single), 7 * TICK_BUDGET as u64 / 2);
    assert!(many.iter().all(|queue| leader.visible(*queue) >= MIN_TICK_SHARE as u64));
}

#[test]
fn delay_of_a_quiet_tenant_ends_in_the_first_tick() {
    for tenants in [1, 3_000] {
        let mut leader = Leader::new();
        let queue = leader.create("a", Attributes::default());
        leader.send(queue, 3_000, |number| of_tenant(&format!("t{}", number % tenants), 1_000));
        // Its priority makes it the first that is received.
        leader.send(queue, 1, |_| NewMessage {
            priority: 9,
            body: "quiet".into(),
            ..of_tenant("q", 1_005)
        });
        leader.test.advance_ms(1_005);
        leader.tick();
        assert_eq!(leader.test.receive_bodies(queue, 1, 1_000), ["quiet"], "{tenants} tenants");
    }
}

#[test]
fn each_kind_of_timer_gets_a_part_of_its_queues_turn() {
    let mut leader = Leader::new();
    let backoff = Backoff { min_ms: 60_000, max_ms: 60_000 };
    let queue = leader.create("a", Attributes { backoff, ..Attributes::default() });
    leader.send(queue, 2_560, |_| of_tenant("busy", 0));
    for _ in 0..20 {
        leader.test.run_without_reload(&Command::Receive {
            queue,
            count: 128,
            lease_ms: Some(1_000),
        });
    }
    leader.send(queue, 1, |_| of_tenant("quiet", 1_005));
    leader.test.advance_ms(1_005);
    leader.tick();
    assert_eq!(leader.visible(queue), 1);
}
