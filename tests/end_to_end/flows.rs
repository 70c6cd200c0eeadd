//! Flows outlive the credential that has made them. Only a person pauses or cuts them.

use std::time::Duration;

use serde_json::{Value, json};
use tercet_tests::single_node::SingleNode;
use tercet_wait::wait_until;

use crate::least_privilege::{FLOW_TIME, Team, fail_a_message, read_json, start_with, visible};
use crate::teams::operate_line;

const SHOP_GRANTS: [&str; 2] = ["shop-*=manage,send", "inbox=send"];

/// Three flows stay in the team, and two lead to the queue `inbox` of another one.
fn make_flows(shop: &Team<'_>) {
    for line in [
        "topic create shop-news",
        "queue create shop-ticks",
        "queue create shop-copies --dead-letter-queue shop-ticks --dead-letter-after 9",
        "schedule create shop-ticks tick --every 1s --body tick",
        "subscription create shop-news own --queue shop-copies",
        "subscription create shop-news out --queue inbox",
        "queue create shop-jobs --dead-letter-queue inbox --dead-letter-after 1",
    ] {
        shop.run(line);
    }
}

fn start() -> SingleNode {
    start_with(&["quota set shop-* --queues 10", "queue create inbox"])
}

fn paused_flows(node: &SingleNode) -> Value {
    let flows = read_json(node, "flow list");
    let paused = flows.as_array().expect("a list").iter().filter(|flow| flow["paused"] == true);
    paused.map(|flow| flow["source"].clone()).collect()
}

#[test]
fn flows_outlive_a_key_pair_that_expires_and_still_name_its_holder() {
    let node = start();
    let shop = Team::new(&node, &SHOP_GRANTS);
    operate_line(&node, &format!("key update {} --name ann", shop.key.id()));
    make_flows(&shop);

    operate_line(&node, "key update ann --expires 1s");
    std::thread::sleep(Duration::from_secs(2));
    shop.is_refused("queue list", "key pair");

    let ticks = visible(&node, "shop-ticks");
    operate_line(&node, "topic publish shop-news offer");
    fail_a_message(&node, "shop-jobs");
    wait_until("they flow", || {
        visible(&node, "inbox") == 2 && visible(&node, "shop-ticks") > ticks
    });

    operate_line(&node, "key revoke ann --yes --flows keep");
    assert_eq!(paused_flows(&node), json!([]));
    assert_eq!(read_json(&node, "queue inflows inbox")[0]["person"], "ann");
}

#[test]
fn whoever_takes_a_permission_away_decides_about_the_flows_that_leave_the_team() {
    let node = start();
    let shop = Team::new(&node, &SHOP_GRANTS);
    make_flows(&shop);
    let admin = Team::new(&node, &["*=manage"]);
    let id = shop.key.id();

    admin.is_refused(&format!("key revoke {id} --yes"), "shop-news/out");
    admin.is_refused(&format!("key grant {id} --grant inbox="), "shop-jobs");
    shop.run("queue list");

    admin.run(&format!("key revoke {id} --yes --flows pause"));
    assert_eq!(paused_flows(&node), json!(["shop-jobs", "shop-news/out"]));
    operate_line(&node, "topic publish shop-news offer");
    fail_a_message(&node, "shop-jobs");
    wait_until("the team's own flow goes on", || visible(&node, "shop-copies") == 1);
    assert_eq!(visible(&node, "inbox"), 0);

    admin.run(&format!("flow resume --creator {id}"));
    wait_until("nothing was dropped", || visible(&node, "inbox") == 2);
}

#[test]
fn only_the_owner_of_the_source_resumes_a_flow_and_that_of_the_target_cuts_it() {
    let node = start();
    let shop = Team::new(&node, &SHOP_GRANTS);
    make_flows(&shop);
    let owner = Team::new(&node, &["inbox=manage", "shop-news=subscribe"]);

    shop.run("flow pause shop-news/out");
    shop.run("topic publish shop-news a b c");
    owner.is_refused("flow resume shop-news/out", "manage");
    shop.is_refused("queue cut inbox shop-jobs --yes", "manage");
    owner.is_refused("queue cut inbox shop-ticks --yes", "leads into this queue");

    owner.run("queue cut inbox shop-jobs --yes");
    assert_eq!(read_json(&node, "queue cut inbox shop-news/out --yes")["deleted"], 3);
    assert_eq!(read_json(&node, "queue inflows inbox"), json!([]));
}

#[test]
fn a_cut_also_stops_what_is_waiting() {
    let node = start_with(&[
        "quota set inbox --stored-bytes 1",
        "queue create inbox",
        "queue create dead",
        "topic create news",
        "subscription create news all --queue inbox",
        "subscription create news old --queue inbox",
        "topic publish news a b c",
        "subscription delete news old --yes",
        "queue send dead 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20",
        "queue redrive start dead --to inbox --rate 1",
    ]);
    for expected in ["dead:redrive", "news/all", "news/old:removed:"] {
        let inflows = read_json(&node, "queue inflows inbox");
        let source = inflows[0]["source"].as_str().expect("a name");
        assert!(source.starts_with(expected), "{source}");
        operate_line(&node, &format!("queue cut inbox {source} --yes"));
    }

    operate_line(&node, "quota delete inbox");
    // A message may be on its way between the shards.
    std::thread::sleep(Duration::from_millis(500));
    let before = visible(&node, "inbox");
    std::thread::sleep(FLOW_TIME);
    assert_eq!(visible(&node, "inbox"), before);
}

#[test]
fn a_leak_finds_what_later_changes_would_hide_also_without_quotas() {
    let node = start_with(&[
        "topic create news",
        "queue create loot",
        "queue create dead",
        "key create --name honest",
    ]);
    let thief = Team::new(&node, &["*=manage,send"]);
    thief.run("subscription create news his --queue loot");
    thief.run("queue create jobs --dead-letter-queue loot --dead-letter-after 1");
    thief.run("key rotate honest");

    operate_line(&node, "subscription update news his --dead-letter-queue dead");
    operate_line(&node, "queue update jobs --dead-letter-queue loot --dead-letter-after 2");
    operate_line(&node, "key rotate honest");

    let report =
        Team::new(&node, &["*=manage"]).run(&format!("key rotate {} --leaked", thief.key.id()));
    assert!(report.contains("honest"), "{report}");
    assert_eq!(paused_flows(&node), json!(["jobs", "news/his"]));

    operate_line(&node, "flow delete jobs --yes");
    operate_line(&node, "flow delete news/his --yes");
    assert_eq!(read_json(&node, "flow list"), json!([]));
}

#[test]
fn a_paused_subscription_that_is_deleted_keeps_its_messages() {
    let node = start_with(&[
        "queue create inbox",
        "topic create news",
        "subscription create news all --queue inbox",
        "flow pause news/all",
        "topic publish news a b c",
        "subscription delete news all --yes",
    ]);

    let paused = paused_flows(&node);
    assert_eq!(visible(&node, "inbox"), 0);
    operate_line(&node, &format!("flow resume {}", paused[0].as_str().expect("a paused flow")));
    wait_until("nothing was dropped", || visible(&node, "inbox") == 3);
}
