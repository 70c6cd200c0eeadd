//! What an operator does to a cluster with merchants: a new session key, and a restore.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use tercet_client::{Endpoint, NewPublication, QueueAttributes, Subscription, SubscriptionChange};
use tercet_tests::local::{LocalCluster, binary, output_text, temp_dir};
use tokio::task::block_in_place;

use super::{
    AppConnections, BAD_TOKEN, DEFAULT_LIFETIME, INITIAL_BALANCE_FEN, OrderState, PASSWORD, Shop,
    WebhookReceiver,
};

const OLD_KEY: &str = "old-0123456789abcdef0123456789abcdef";
const NEW_KEY: &str = "new-0123456789abcdef0123456789abcdef";
const USER: u128 = 100;
const MERCHANT: u128 = 200;
const PRICE_FEN: i64 = 300;

/// Starts one queue node, and this many payment nodes.
fn start(app_nodes: &str, flags: &[&str]) -> LocalCluster {
    let cluster = LocalCluster::empty();
    let up = [&["dev", "up", "--app", "--nodes", "1", "--app-nodes", app_nodes], flags].concat();
    block_in_place(|| cluster.run_ok_with_env(&up, &[("TERCET_SESSION_KEY", OLD_KEY)]));
    cluster
}

/// Restarts a payment node with these session keys. The error is the output of the command.
fn restart(cluster: &LocalCluster, node: &str, keys: &str) -> Result<(), String> {
    let mut start = std::process::Command::new(binary("tercet"));
    start.args(["dev", "start", node, "--dir"]).arg(cluster.path()).env("TERCET_SESSION_KEY", keys);
    let output = block_in_place(|| {
        // The node may be down already.
        let _ = cluster.run(&["dev", "kill", node]);
        start.output().expect("run tercet")
    });
    if output.status.success() { Ok(()) } else { Err(output_text(&output)) }
}

async fn add_payer(app: &AppConnections) {
    app.register(USER).await;
    app.set_password(USER, PASSWORD, PASSWORD).await.expect("set the password");
}

async fn buy(app: &AppConnections, shop: &Shop<'_>, number: &str) -> Result<bool, u16> {
    let order = shop.place_order(number, PRICE_FEN, DEFAULT_LIFETIME).await?;
    app.pay(USER, &order.order, PASSWORD).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_session_key_keeps_orders_passwords_and_the_keys_of_merchants() {
    let cluster = start("3", &[]);
    let app = AppConnections::new(&cluster);
    add_payer(&app).await;
    let shop = Shop::open(&app, MERCHANT, "").await;
    assert_eq!(buy(&app, &shop, "A").await, Ok(true));

    let refusal = restart(&cluster, "a3", NEW_KEY).expect_err("a node with the wrong key starts");
    assert!(refusal.contains("session key"), "{refusal}");
    // The steps of docs/payments/operate.md.
    for keys in [format!("{OLD_KEY},{NEW_KEY}"), format!("{NEW_KEY},{OLD_KEY}")] {
        for node in ["a3", "a2", "a1"] {
            restart(&cluster, node, &keys).expect("the node starts");
            assert_eq!(buy(&app, &shop, "A").await, Ok(true), "{node} with {keys}");
        }
    }
    for node in ["a3", "a2", "a1"] {
        restart(&cluster, node, NEW_KEY).expect("the node starts");
    }
    assert_eq!(buy(&app, &shop, "A").await, Err(BAD_TOKEN), "a session of the old key");
    app.register(USER).await;
    assert_eq!(shop.order("A").await.state(), OrderState::Paid);
    for number in ["A", "B"] {
        assert_eq!(buy(&app, &shop, number).await, Ok(true));
    }
    assert_eq!(app.balance(USER).await, INITIAL_BALANCE_FEN - 2 * PRICE_FEN);
    restart(&cluster, "a1", OLD_KEY).expect_err("a node with the former key starts");

    // A node that has missed the last two steps does not bring the former key back.
    restart(&cluster, "a1", &format!("{OLD_KEY},{NEW_KEY}")).expect("the node starts");
    tokio::time::sleep(Duration::from_secs(2)).await;
    restart(&cluster, "a2", NEW_KEY).expect("the data key is still under the new key");
}

async fn next_order_number(endpoint: &mut WebhookReceiver, shop: &Shop<'_>) -> String {
    let event = shop.verified_event(&endpoint.next().await).expect("it is signed");
    event["data"]["number"].as_str().expect("an order number").to_owned()
}

fn install_verifier() {
    let script = tercet_tests::repository::root().join("tests/web/install");
    let installed = std::process::Command::new(script).status();
    assert!(installed.expect("the script runs").success(), "cannot install the web packages");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_publish_to_the_topic_causes_no_webhook() {
    install_verifier();
    let cluster = start("1", &[]);
    let app = AppConnections::new(&cluster);
    add_payer(&app).await;
    let mut endpoint = WebhookReceiver::listen(200).await;
    let shop = Shop::open(&app, MERCHANT, &endpoint.url).await;

    let queue = cluster.client().await;
    let topic = format!("webhooks-0-{:x}", MERCHANT % 16);
    let name = format!("m-{MERCHANT:032x}");
    let reply = queue.get_subscription(&topic, &name).await.expect("the subscription exists");
    let shown = reply.subscription.expect("it has settings");
    assert_eq!((shown.secret.as_str(), shown.publisher_key.as_str()), ("", ""));
    for signature in ["", "AAAA"] {
        let headers = [("webhook-id", "forged"), ("publisher-signature", signature)];
        let headers: BTreeMap<_, _> =
            headers.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let forged = NewPublication {
            body: r#"{"type":"order.paid","data":{"number":"forged"}}"#.into(),
            headers: headers.into_iter().collect(),
            routing_key: shown.filters[0].clone(),
            ..NewPublication::default()
        };
        queue.publish(&topic, vec![forged]).await.expect("the topic takes it");
    }
    for number in ["A", "B"] {
        buy(&app, &shop, number).await.expect("pay");
        assert_eq!(next_order_number(&mut endpoint, &shop).await, number);
    }

    let rotation = ["subscription", "rotate-secret", &topic, &name];
    let refusal = output_text(&block_in_place(|| cluster.run(&rotation)));
    assert!(refusal.contains("belongs to its publisher"), "{refusal}");

    // The subscription is repaired, although another one still takes each publish.
    queue.create_queue("tap", QueueAttributes::default()).await.expect("create a queue");
    let tap = Subscription {
        endpoint: Some(Endpoint::Queue("tap".to_owned())),
        filters: vec!["#".to_owned()],
        ..Subscription::default()
    };
    queue.subscribe(&topic, "tap", tap).await.expect("subscribe");
    let policy = Some(r#"{"never":["matches"]}"#.to_owned());
    let subscription = Subscription { filter_policy: policy, ..Subscription::default() };
    let change = SubscriptionChange { subscription, ..SubscriptionChange::default() };
    queue.set_subscription(&topic, &name, change).await.expect("set a policy");
    buy(&app, &shop, "C").await.expect("pay");
    assert_eq!(next_order_number(&mut endpoint, &shop).await, "C");

    let elsewhere =
        Some(Endpoint::Url(format!("{}/other", WebhookReceiver::listen(200).await.url)));
    let subscription = Subscription { endpoint: elsewhere, ..Subscription::default() };
    let change = SubscriptionChange { subscription, ..SubscriptionChange::default() };
    queue.set_subscription(&topic, &name, change).await.expect("divert it");
    buy(&app, &shop, "D").await.expect("pay");
    assert_eq!(next_order_number(&mut endpoint, &shop).await, "D");
}

fn back_up(cluster: &LocalCluster, path: &Path) {
    block_in_place(|| cluster.run_ok(&["backup", "create", &path.to_string_lossy()]));
}

#[tokio::test(flavor = "multi_thread")]
async fn webhooks_survive_an_older_queue_and_health_names_the_two_backups() {
    install_verifier();
    let backups = temp_dir();
    let [older, newer] = ["older", "newer"].map(|name| backups.path().join(name));
    let mut endpoint = WebhookReceiver::listen(200).await;
    let cluster = start("1", &[]);
    back_up(&cluster, &older);
    let app = AppConnections::new(&cluster);
    add_payer(&app).await;
    let Shop { key, webhook_secret, .. } = Shop::open(&app, MERCHANT, &endpoint.url).await;
    back_up(&cluster, &newer);
    drop(cluster);

    for (of_queue, is_reported) in [(Some(&newer), false), (Some(&older), true), (None, true)] {
        let queue_flag = of_queue.map(|it| format!("--queue-flag=--restore={}", it.display()));
        let app_flag = format!("--app-flag=--restore={}", newer.display());
        let flags: Vec<&str> = queue_flag.iter().chain([&app_flag]).map(String::as_str).collect();
        let cluster = start("1", &flags);
        block_in_place(|| cluster.run_ok(&["cluster", "release", "--yes"]));
        let app = AppConnections::new(&cluster);
        add_payer(&app).await;
        let shop = Shop {
            app: &app,
            merchant: MERCHANT,
            key: key.clone(),
            webhook_secret: webhook_secret.clone(),
        };
        let number = format!("after {is_reported}");
        buy(&app, &shop, &number).await.expect("pay");
        assert_eq!(next_order_number(&mut endpoint, &shop).await, number);
        // A node asks the queue every two seconds.
        tokio::time::sleep(Duration::from_secs(3)).await;
        let health = output_text(&block_in_place(|| cluster.run(&["cluster", "status"])));
        assert_eq!(health.contains("the same backup"), is_reported, "{health}");
    }
}
