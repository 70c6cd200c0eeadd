//! Runs the payment app's web page for phones and the example shop in Chromium. The steps of each
//! story are listed in `tests/phone/run.js`.

mod proxy;

use std::process::Command;

use redpacket_demo::users::{Crowd, SimulatedUsers, UserSettings};
use tercet_tests::local::{LocalCluster, binary};

use self::proxy::RecordingProxy;

/// Runs a story against a new cluster, and then audits the money.
fn run_story(story: &str) {
    let cluster = LocalCluster::start_with_app();
    run_browser(&cluster, &[story]);
    cluster.run_ok(&["audit", "--full"]);
}

fn run_browser(cluster: &LocalCluster, arguments: &[&str]) {
    let root = tercet_tests::repository::root();
    let installed = Command::new(root.join("tests/web/install")).status();
    assert!(installed.expect("the script runs").success(), "cannot install the web packages");
    let mut node = Command::new("node");
    node.arg(root.join("tests/phone/run.js"))
        .arg(binary("tercet"))
        .arg(cluster.path())
        .args(arguments);
    let output = node.output().expect("node runs");
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|out| String::from_utf8_lossy(out));
    assert!(output.status.success() && stdout.ends_with("all steps passed\n"), "{stdout}{stderr}");
}

#[test]
fn phones_sign_up_and_send_and_open_packets() {
    run_story("packets");
}

#[cfg(feature = "slow")]
#[test]
fn phones_pay_once_and_buy_at_a_shop() {
    run_story("payments");
}

#[cfg(feature = "slow")]
#[test]
fn users_manage_their_passkeys_sessions_and_passwords() {
    run_story("accounts");
}

#[test]
fn phones_show_credits_as_waiting_until_they_are_booked() {
    run_story("credits");
}

/// Does with a simulated phone what the story `visit` does in a browser.
async fn simulate_visit(cluster: &LocalCluster, proxy: &RecordingProxy) {
    let mut file = cluster.cluster_file();
    for node in file["app"].as_array_mut().expect("a list of nodes") {
        node["http"] = proxy.address().into();
    }
    let settings = UserSettings {
        chats: 1,
        users_per_chat: 1,
        has_account_passwords: false,
        has_pay_passwords: true,
        is_routed: false,
        seed: 1,
    };
    let users =
        SimulatedUsers::sign_up(&serde_json::from_value(file).expect("a cluster"), settings).await;
    let crowd = Crowd::new(&users.expect("a user"), None);
    let page = &crowd.pages()[0];

    proxy.begin();
    let visit = async {
        page.send(&page.new_packet(1)).await.expect("the packet is sent");
        page.see_packet().await;
        assert!(page.tap().await, "the user gets the share");
    };
    tokio::select! {
        () = page.keep_stream() => {}
        () = visit => {}
    }
}

#[cfg(feature = "slow")]
#[tokio::test]
async fn a_simulated_phone_makes_the_requests_of_a_browser_and_both_wait_when_told() {
    let cluster = LocalCluster::start_with_app();
    let proxy = RecordingProxy::start(
        cluster.cluster_file()["app"][0]["http"].as_str().expect("an address"),
    );
    let expected = [
        "GET /api/account user",
        "GET /api/events user chat",
        "GET /api/members user chat",
        "GET /api/packet user packet opened",
        "GET /api/settings",
        "POST /api/grab",
        "POST /api/open",
        "POST /api/open",
        "POST /api/send",
        "POST /api/send",
    ];

    run_browser(&cluster, &["visit", proxy.address()]);
    assert_eq!(proxy.requests(), expected, "the browser");

    simulate_visit(&cluster, &proxy).await;
    assert_eq!(proxy.requests(), expected, "the simulated phone");
}
