//! Limits on messages in flight and on the rate of deliveries, for a queue and for its tenants, and
//! pauses.

use tercet_queue_core::limits::{MAX_BATCH, MAX_LANES_PER_STEP, RATE_SLOTS};
use tercet_queue_core::{
    AttributeChanges, Attributes, Command, DeliveryNumber, NewMessage, QueueId, Rate, Reply,
    TenantLimits,
};

use crate::migrations::migrate;
use crate::test_shard::{TestShard, in_lane, message};

const LEASE_MS: u64 = 600_000;
pub(crate) const PAUSED: TenantLimits =
    TenantLimits { max_in_flight: None, max_rate: None, is_paused: true };

pub(crate) const fn per_second(count: u32) -> Rate {
    Rate { count, period_s: 1 }
}

pub(crate) fn of_tenant(tenant: &str, limits: TenantLimits) -> AttributeChanges {
    AttributeChanges { tenants: [(tenant.to_owned(), limits)].into(), ..Default::default() }
}

/// Sends a message for each letter, which is its body and its tenant. A dash has no tenant.
fn send(test: &mut TestShard, queue: QueueId, tenants: &'static str) {
    let letters = (0..tenants.len()).map(|at| &tenants[at..=at]);
    let messages = letters.map(|body| in_lane(body, (4, body.trim_matches('-'), "")));
    test.send_messages(queue, messages.collect());
}

/// Receives all that the limits allow after the ticks that are due. Returns the bodies, sorted.
fn take(test: &mut TestShard, queue: QueueId) -> String {
    test.tick();
    let ready = test.machine().ready(queue);
    let mut bodies = test.receive_bodies(queue, 128, LEASE_MS);
    assert_eq!(ready == Some(0), bodies.is_empty(), "ready is 0 exactly if a receive is empty");
    assert!(!test.machine().has_ready(queue));
    bodies.sort();
    bodies.concat()
}

#[test]
fn each_limit_holds_back_only_its_subject() {
    let default = Attributes::default;
    let own = |limits| default().changed(of_tenant("a", limits));
    let in_flight = |limit| TenantLimits { max_in_flight: Some(limit), ..Default::default() };
    let rate = |rate| TenantLimits { max_rate: Some(rate), ..Default::default() };
    let table = [
        (default(), "---aaabbb"),
        (Attributes { is_paused: true, ..default() }, ""),
        (Attributes { max_in_flight: 3, ..default() }, "-ab"),
        (Attributes { max_rate: per_second(3), ..default() }, "-ab"),
        (Attributes { tenant_max_in_flight: 2, ..default() }, "---aabb"),
        (Attributes { tenant_max_rate: per_second(1), ..default() }, "---ab"),
        (own(PAUSED), "---bbb"),
        (Attributes { max_in_flight: 4, ..own(PAUSED) }, "--bb"),
        (own(in_flight(1)), "---abbb"),
        (own(rate(per_second(2))), "---aabbb"),
        (Attributes { tenant_max_in_flight: 1, ..own(in_flight(0)) }, "---aaab"),
        (Attributes { tenant_max_rate: per_second(1), ..own(rate(Rate::default())) }, "---aaab"),
        (Attributes { tenant_max_rate: per_second(1), ..own(in_flight(2)) }, "---ab"),
    ];
    for (attributes, expected) in table {
        let (mut test, queue) = TestShard::with_queue(attributes.clone());
        send(&mut test, queue, "aaabbb---");
        assert_eq!(take(&mut test, queue), expected, "{attributes:?}");
        assert_eq!(take(&mut test, queue), "");
    }
}

#[test]
fn each_end_of_a_delivery_makes_room() {
    type End = fn(&mut TestShard, QueueId, DeliveryNumber);
    let ends: [End; 5] = [
        |test, queue, receipt| drop(test.ack(queue, &[receipt])),
        |test, queue, receipt| drop(test.release(queue, receipt, 0)),
        |test, queue, receipt| drop(test.release(queue, receipt, 60_000)),
        |test, _, _| test.advance_ms(1_000),
        |test, queue, _| drop(test.run(&Command::Purge { queue })),
    ];
    for (max_in_flight, tenant_max_in_flight) in [(1, 0), (0, 1)] {
        for end in ends {
            let attributes =
                Attributes { max_in_flight, tenant_max_in_flight, ..Attributes::default() };
            let (mut test, queue) = TestShard::with_queue(attributes);
            send(&mut test, queue, "aa");
            let receipt = test.receive(queue, 9, 1_000)[0].receipt;
            assert_eq!(take(&mut test, queue), "");
            end(&mut test, queue, receipt);
            send(&mut test, queue, "aa");
            assert_eq!(take(&mut test, queue), "a");
        }
    }
}

#[test]
fn tenant_has_one_limit_for_all_its_priorities_and_groups() {
    let table = [
        ([(9, "a", ""), (4, "a", ""), (0, "a", "")], "12"),
        ([(4, "a", "g"), (4, "a", "h"), (4, "a", "i")], "12"),
        // A message group stands in for a missing tenant.
        ([(4, "", "a"), (4, "", "a"), (4, "", "a")], "12"),
        ([(9, "", "a"), (4, "a", ""), (0, "", "a")], "12"),
        ([(4, "", "a"), (4, "", "a"), (4, "b", "a")], "123"),
    ];
    for (tenant_max_in_flight, tenant_max_rate) in [(2, Rate::default()), (0, per_second(2))] {
        for (lanes, expected) in table {
            let limits = Attributes { tenant_max_in_flight, tenant_max_rate, ..Default::default() };
            let (mut test, queue) =
                TestShard::with_queue(Attributes { group_batches: true, ..limits });
            let messages = ["1", "2", "3"].into_iter().zip(lanes);
            test.send_messages(queue, messages.map(|(body, lane)| in_lane(body, lane)).collect());
            assert_eq!(take(&mut test, queue), expected, "{lanes:?}");
        }
    }
}

#[test]
fn throttled_tenants_delay_no_other() {
    let attributes = Attributes { tenant_max_in_flight: 1, ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    let urgent = |number: usize| in_lane("u", (9, &(number / 2).to_string(), ""));
    test.send_messages(queue, (0..MAX_BATCH).map(urgent).collect());
    assert_eq!(take(&mut test, queue).len(), MAX_BATCH / 2);
    test.send_messages(queue, vec![in_lane("late", (0, "other", ""))]);
    assert_eq!(test.machine().ready(queue), Some(1));
    assert_eq!(test.receive_bodies(queue, 1, LEASE_MS), ["late"]);
}

#[test]
fn rate_holds_in_every_span_and_is_nearly_reached() {
    for (max_rate, tenant_max_rate) in
        [(per_second(20), Rate::default()), (Rate::default(), per_second(20))]
    {
        let attributes = Attributes { max_rate, tenant_max_rate, ..Attributes::default() };
        let (mut test, queue) = TestShard::with_queue(attributes);
        test.send_messages(queue, vec![in_lane("x", (4, "a", "")); 101]);
        let mut times = Vec::new();
        while times.len() < 101 {
            test.advance_ms(20);
            test.tick();
            times.extend(test.receive(queue, 2, LEASE_MS).iter().map(|_| test.now));
        }
        let spans: Vec<u64> = times.windows(21).map(|it| it[20].since(it[0])).collect();
        assert!(spans.iter().all(|ms| *ms >= 1_000), "{spans:?}");
        assert!(times[100].since(times[0]) <= 5 * (1_020 + 1_000 / RATE_SLOTS), "{spans:?}");
    }
}

#[test]
fn tick_is_due_when_a_rate_allows_more() {
    let attributes = Attributes { tenant_max_rate: per_second(1), ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes);
    send(&mut test, queue, "aa");
    assert_eq!(take(&mut test, queue), "a");
    assert_eq!(test.machine().next_due(), Some(test.now.plus(1_000)));
    test.advance_ms(999);
    assert_eq!(take(&mut test, queue), "");
    test.advance_ms(1);
    assert_eq!(take(&mut test, queue), "a");
}

#[test]
fn changed_limits_count_the_messages_in_flight() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    send(&mut test, queue, "aab");
    assert_eq!(take(&mut test, queue), "aab");
    send(&mut test, queue, "aaaaabbbbb");
    let none = AttributeChanges::default;
    let table = [
        (AttributeChanges { tenant_max_in_flight: Some(1), ..none() }, ""),
        (AttributeChanges { tenant_max_in_flight: Some(2), ..none() }, "b"),
        (AttributeChanges { tenant_max_in_flight: Some(3), ..of_tenant("a", PAUSED) }, "b"),
        (of_tenant("a", TenantLimits::default()), "a"),
        (AttributeChanges { tenant_max_in_flight: Some(0), max_in_flight: Some(6), ..none() }, ""),
        (AttributeChanges { max_in_flight: Some(8), ..none() }, "ab"),
        (AttributeChanges { max_in_flight: Some(0), is_paused: Some(true), ..none() }, ""),
        (
            AttributeChanges { is_paused: Some(false), max_rate: Some(per_second(2)), ..none() },
            "ab",
        ),
        (AttributeChanges { max_rate: Some(per_second(1)), ..none() }, ""),
        (AttributeChanges { max_rate: Some(Rate::default()), ..none() }, "aab"),
    ];
    for (changes, expected) in table {
        assert_eq!(test.set_attributes(changes.clone()), Reply::Done);
        assert_eq!(take(&mut test, queue), expected, "{changes:?}");
    }
    assert!(test.status(queue).attributes.tenants.is_empty(), "default limits remove an entry");
}

#[test]
fn purge_keeps_rates_and_pauses() {
    let attributes = Attributes { tenant_max_rate: per_second(1), ..Attributes::default() };
    let (mut test, queue) = TestShard::with_queue(attributes.changed(of_tenant("b", PAUSED)));
    send(&mut test, queue, "aab");
    assert_eq!(take(&mut test, queue), "a");
    test.run(&Command::Purge { queue });
    send(&mut test, queue, "abc");
    assert_eq!(take(&mut test, queue), "c");
    test.advance_ms(1_000);
    assert_eq!(take(&mut test, queue), "a");
}

#[test]
fn windows_leave_no_rows() {
    let none = Some(Rate::default());
    let no_rates = AttributeChanges { max_rate: none, tenant_max_rate: none, ..Default::default() };
    let name = || "orders".to_owned();
    let table = [
        (1_000, None),
        (0, Some(Command::SetQueueAttributes { name: name(), changes: no_rates })),
        (0, Some(Command::DeleteQueue { name: name() })),
    ];
    for (ms, command) in table {
        let (max_rate, tenant_max_rate) = (per_second(9), per_second(1));
        let attributes = Attributes { max_rate, tenant_max_rate, ..Attributes::default() };
        let (mut test, queue) = TestShard::with_queue(attributes);
        send(&mut test, queue, "ab");
        let receipts: Vec<_> = test.receive(queue, 2, 1).iter().map(|it| it.receipt).collect();
        test.ack(queue, &receipts);
        assert_eq!(test.leftover_rows(), 3);
        test.advance_ms(ms);
        command.map(|command| test.run(&command));
        test.tick();
        assert_eq!(test.leftover_rows(), 0);
    }
}

#[test]
fn migration_keeps_windows_and_messages_in_flight() {
    let default = Attributes::default;
    let table = [
        (Attributes { max_in_flight: 1, ..default() }, ""),
        (Attributes { max_rate: per_second(1), ..default() }, ""),
        (Attributes { tenant_max_in_flight: 1, ..default() }, "b"),
        (Attributes { tenant_max_rate: per_second(1), ..default() }, "b"),
    ];
    for (attributes, expected) in table {
        let (mut local, queue) = TestShard::with_queue(attributes.changed(of_tenant("c", PAUSED)));
        send(&mut local, queue, "aa");
        assert_eq!(local.receive(queue, 9, 1_000).len(), 1);
        send(&mut local, queue, "bc");
        let (mut remote, queue) = migrate(&mut local);
        assert_eq!(take(&mut remote, queue), expected, "{attributes:?}");
        remote.advance_ms(1_000);
        assert_eq!(take(&mut remote, queue).len(), 1);
    }
}

#[test]
fn more_windows_than_fit_into_a_step_migrate_and_end() {
    let attributes = Attributes { tenant_max_rate: per_second(1), ..Attributes::default() };
    let (mut local, queue) = TestShard::with_queue(attributes);
    let batches = MAX_LANES_PER_STEP / MAX_BATCH + 1;
    for batch in 0..batches {
        let new = |number| NewMessage { tenant: format!("{batch}/{number}"), ..message("x", 0) };
        local.run_without_reload(&Command::Send {
            queue,
            messages: (0..MAX_BATCH).map(new).collect(),
        });
        let receipts: Vec<_> = local.receive(queue, 128, 1).iter().map(|it| it.receipt).collect();
        local.ack(queue, &receipts);
    }
    let (mut remote, _) = migrate(&mut local);
    assert_eq!(remote.leftover_rows(), batches * MAX_BATCH);
    remote.advance_ms(1_000);
    assert_eq!((remote.tick(), remote.leftover_rows()), (2, 0));
}
