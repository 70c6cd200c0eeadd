//! A subscription spends the budget of its subscriber, and never that of the team that publishes.

use serde_json::json;
use tercet_tests::local::output_text;
use tercet_tests::single_node::SingleNode;
use tercet_tests::skipped::report_skip;
use tercet_wait::wait_until;

use crate::least_privilege::{Team, read_json, start_with, visible};
use crate::teams::operate_line;

const TEAMS: [&str; 5] = [
    "quota set a-* --stored-bytes 300KiB",
    "quota set b-* --stored-bytes 100KiB --push-to nowhere",
    "topic create a-news",
    "queue create a-jobs",
    "queue create b-inbox",
];
const GUEST: [&str; 2] = ["a-news=subscribe", "b-*=manage,send"];

#[test]
fn a_subscriber_that_falls_behind_pages_and_does_not_stop_the_publisher() {
    let node = start_with(&TEAMS);
    Team::new(&node, &GUEST).run("subscription create a-news all --queue b-inbox");

    let body = "x".repeat(50_000);
    for _ in 0..20 {
        operate_line(&node, &format!("topic publish a-news {body}"));
    }
    wait_until("it pages", || {
        let problems = node.run(&["cluster", "status"], Some(&node.operator_key()));
        output_text(&problems).contains("critical: topic a-news")
    });
    operate_line(&node, &format!("queue send a-jobs {body}"));

    operate_line(&node, "quota delete b-*");
    wait_until("no copy was dropped", || visible(&node, "b-inbox") == 20);
}

#[test]
fn a_guest_has_its_own_destinations_and_limits() {
    let node = start_with(&TEAMS);
    let guest = Team::new(&node, &GUEST);
    guest
        .is_refused("subscription create a-news hook --url http://127.0.0.1:9", "allows no pushes");

    let prefixes: Vec<_> = (0..140).map(|number| json!({"prefix": number.to_string()})).collect();
    let policy = json!({"kind": prefixes});
    let subscribe = |name| {
        format!("subscription create a-news {name} --queue b-inbox --filter-policy {policy}")
    };
    guest.run(&subscribe("first"));
    guest.run(&subscribe("second"));
    guest.is_refused(&subscribe("third"), "420 patterns together");

    for number in 2..50 {
        guest.run(&format!("subscription create a-news s{number} --queue b-inbox"));
    }
    guest.is_refused("subscription create a-news more --queue b-inbox", "may have 50");

    let second = Team::new(&node, &["a-news=subscribe", "b-inbox=send"]);
    for number in 50..100 {
        second.run(&format!("subscription create a-news s{number} --queue b-inbox"));
    }
    let third = Team::new(&node, &["a-news=subscribe", "b-inbox=send"]);
    third.is_refused("subscription create a-news more --queue b-inbox", "may have 100");

    // These copies are more than 64 MiB.
    operate_line(&node, "quota delete a-*");
    operate_line(
        &node,
        &format!("topic publish a-news{}", format!(" {}", "x".repeat(60_000)).repeat(12)),
    );
}

#[cfg(feature = "slow")]
#[test]
fn copies_that_threaten_the_disk_stop_only_their_topic() {
    let subscribe = "subscription create a-news lazy --queue b-inbox";
    fill_disk_with_copies(&[&TEAMS[..], &[subscribe]].concat());

    let without_quotas = &TEAMS[2..];
    fill_disk_with_copies(&[without_quotas, &[subscribe, "flow pause a-news/lazy"]].concat());
}

#[cfg(feature = "slow")]
fn fill_disk_with_copies(set_up: &[&str]) {
    let Some(node) = SingleNode::on_volume(300) else {
        return report_skip("a small disk needs Linux namespaces");
    };
    let node = node.wait_until_ready();
    let run = |line: &str| node.run(&line.split(' ').collect::<Vec<_>>(), None);
    for line in set_up {
        assert!(run(line).status.success(), "{line}");
    }

    let publish = format!("topic publish a-news{}", format!(" {}", "x".repeat(60_000)).repeat(12));
    let refused = (0..400).map(|_| run(&publish)).find(|output| !output.status.success());
    let error = output_text(&refused.expect("a refusal"));
    assert!(error.contains("lazy"), "{error}");
    assert!(run("queue send a-jobs x").status.success());
}

#[test]
fn a_paused_subscription_does_not_use_up_the_quota_of_its_team() {
    let node = start_with(&TEAMS);
    operate_line(&node, "subscription create a-news hook --url http://127.0.0.1:9");
    operate_line(&node, "flow pause a-news/hook");

    operate_line(&node, &format!("topic publish a-news {}", "x".repeat(50_000)));
    wait_until("the quota is free", || read_json(&node, "quota list")[0]["stored_bytes"] == 0);
}

#[test]
fn a_filter_of_a_guest_that_is_too_costly_for_a_message_gets_it() {
    let node = start_with(&TEAMS[2..]);
    let prefixes: Vec<_> = (0..140).map(|number| json!({"prefix": number.to_string()})).collect();
    let policy = json!({"kind": prefixes});
    Team::new(&node, &GUEST).run(&format!("subscription create a-news dear --queue b-inbox --filter-scope body --filter-policy {policy}"));
    // The owner's filter reads the body after the guest's has run out of steps.
    let policy = json!({"kind": ["x"]});
    operate_line(
        &node,
        &format!(
            "subscription create a-news own --queue a-jobs --filter-scope body --filter-policy {policy}"
        ),
    );

    for values in [1_000, 15_000] {
        operate_line(
            &node,
            &format!("topic publish a-news {}", json!({"kind": vec!["x"; values]})),
        );
    }
    wait_until("the owner gets both", || visible(&node, "a-jobs") == 2);
    wait_until("only the large one arrives", || visible(&node, "b-inbox") == 1);
}
