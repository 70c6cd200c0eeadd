//! An operator's overrides take precedence over the attributes, until they are removed or end.

use tercet_machine::TimestampMs;
use tercet_queue_core::limits::{MAX_RETENTION_S, MAX_TENANT_OVERRIDES};
use tercet_queue_core::{
    AttributeChanges, Attributes, Backoff, Control, Override, Rate, Refusal, Reply,
};

use crate::migrations::migrate;
use crate::test_shard::{START, TestShard, in_lane};

fn of_tenant(tenant: &str, control: Control, until: Option<TimestampMs>) -> Override {
    Override { tenant: tenant.to_owned(), control, until, since: START }
}

fn set(test: &mut TestShard, overrides: Vec<Override>) -> Reply {
    test.set_attributes(AttributeChanges { overrides, ..AttributeChanges::default() })
}

#[test]
fn declaring_the_attributes_again_does_not_undo_an_override() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(queue, &[("x", 0); 9]);
    let limit = of_tenant("", Control::MaxInFlight(1), None);
    assert_eq!(set(&mut test, vec![limit.clone()]), Reply::Done);
    test.set_attributes(AttributeChanges { max_in_flight: Some(3), ..Default::default() });
    assert_eq!(test.status(queue).attributes.max_in_flight, 3);
    assert_eq!(test.receive(queue, 9, 60_000).len(), 1);
    test.set_attributes(AttributeChanges { removed_overrides: vec![limit], ..Default::default() });
    assert_eq!(test.receive(queue, 9, 60_000).len(), 2);
}

#[test]
fn each_override_ends_at_its_own_time_also_after_a_migration() {
    let (mut local, queue) = TestShard::with_queue(Attributes::default());
    let tenants = ["a", "b", "c"];
    local.send_messages(queue, tenants.map(|name| in_lane(name, (4, name, ""))).into());
    let pause = |tenant, ms| of_tenant(tenant, Control::Paused(true), Some(START.plus(ms)));
    // The later of two for the same attribute counts.
    set(&mut local, vec![pause("a", 1), pause("a", 60_000), pause("b", 120_000)]);
    let (mut remote, queue) = migrate(&mut local);
    for expected in ["c", "a", "b"] {
        assert_eq!(remote.receive_bodies(queue, 9, 600_000), [expected]);
        remote.advance_ms(60_000);
        remote.tick();
    }
    assert_eq!(remote.status(queue).attributes.overrides, []);
}

#[test]
fn an_overridden_backoff_applies() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let backoff = Control::Backoff(Backoff { min_ms: 5_000, max_ms: 5_000 });
    set(&mut test, vec![of_tenant("", backoff, None)]);
    test.send(queue, &[("x", 0)]);
    test.receive(queue, 1, 0);
    assert_eq!(test.counts(queue), (0, 0, 1));
}

#[test]
fn invalid_overrides_are_refused() {
    let pause = |number: usize| of_tenant(&number.to_string(), Control::Paused(true), None);
    let (mut test, _) = TestShard::with_queue(Attributes::default());
    for overrides in [
        vec![of_tenant("a", Control::TenantMaxInFlight(1), None)],
        vec![of_tenant(&"a".repeat(129), Control::Paused(true), None)],
        vec![of_tenant("", Control::MaxRate(Rate { count: 1, period_s: 0 }), None)],
        (0..=MAX_TENANT_OVERRIDES).map(pause).collect(),
    ] {
        assert_eq!(set(&mut test, overrides), Reply::Refused(Refusal::OverrideOutOfRange));
    }
    assert_eq!(set(&mut test, (0..MAX_TENANT_OVERRIDES).map(pause).collect()), Reply::Done);
    let one_more = vec![pause(MAX_TENANT_OVERRIDES)];
    assert_eq!(set(&mut test, one_more), Reply::Refused(Refusal::OverrideOutOfRange));
    assert_eq!(set(&mut test, vec![of_tenant("", Control::Paused(true), None)]), Reply::Done);
}

#[test]
fn one_change_can_set_every_override_that_a_queue_can_have() {
    let rate = Rate { count: 1, period_s: 1 };
    let controls = [
        Control::Paused(true),
        Control::MaxInFlight(1),
        Control::MaxRate(rate),
        Control::TenantMaxInFlight(1),
        Control::TenantMaxRate(rate),
        Control::Backoff(Backoff { min_ms: 5_000, max_ms: 5_000 }),
        Control::Retention(MAX_RETENTION_S),
    ];
    let of_queue = controls.map(|control| of_tenant("", control, None));
    let of_tenants = (0..MAX_TENANT_OVERRIDES)
        .map(|number| of_tenant(&number.to_string(), Control::Paused(true), None));

    let (mut test, _) = TestShard::with_queue(Attributes::default());
    assert_eq!(set(&mut test, of_tenants.chain(of_queue).collect()), Reply::Done);
}
