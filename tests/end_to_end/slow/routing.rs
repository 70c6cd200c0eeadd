//! The load balancer's configuration of docs/payments/operate.md, which routes by set.

use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use tercet_tests::local::{LocalCluster, temp_dir};
use tercet_tests::single_node::free_ports;
use tercet_tests::skipped::report_skip;
use tercet_wait::Wait;

use crate::fixtures::{in_set, phone_client, register};

const HAPROXY: &str = "/usr/sbin/haproxy";
const TIMEOUT: Duration = Duration::from_secs(30);

struct LoadBalancer(Child);

impl Drop for LoadBalancer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The guide's configuration without TLS. Each response names its node.
fn configuration(address: &str, cluster: &LocalCluster) -> String {
    let page = include_str!("../../../docs/payments/operate.md");
    let guide = page.split("```haproxy\n").nth(1).and_then(|rest| rest.split("```").next());
    let mut text =
        "defaults\n mode http\n timeout connect 1s\n timeout client 9s\n timeout server 9s\n"
            .to_owned();
    for line in guide.expect("the guide has a configuration").lines() {
        if line.contains("bind ") {
            text += &format!(" bind {address}\n http-response set-header x-node %s\n");
            continue;
        }
        text += &format!("{line}\n");
        let file = cluster.cluster_file();
        for node in
            file["app"].as_array().expect("nodes").iter().filter(|_| line.contains("httpchk"))
        {
            let [name, http] = ["node", "http"].map(|field| node[field].as_str().expect("a text"));
            text += &format!(" server {name} {http} check inter 200ms fall 1 rise 1\n");
        }
    }
    text
}

fn node_for(address: &str, token: &str) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%header{x-node}", "-H"]);
    let output = curl
        .arg(format!("authorization: Bearer {token}"))
        .arg(format!("http://{address}/api/settings"))
        .output();
    String::from_utf8_lossy(&output.expect("run curl").stdout).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_load_balancer_sends_each_phone_to_its_own_set() {
    if !Path::new(HAPROXY).exists() {
        return report_skip("routing by set needs the package haproxy");
    }
    let cluster = LocalCluster::empty();
    cluster.run_ok(&["dev", "up", "--app", "--nodes", "1", "--app-nodes", "6"]);
    let address = format!("127.0.0.1:{}", free_ports()[0]);
    let folder = temp_dir();
    let file = folder.path().join("haproxy.cfg");
    std::fs::write(&file, configuration(&address, &cluster)).expect("write the configuration");
    let _balancer =
        LoadBalancer(Command::new(HAPROXY).arg("-f").arg(file).spawn().expect("start HAProxy"));

    let phone = phone_client(&cluster);
    let sets = cluster.run_json(&["set", "list"]);
    for set in [0, 1] {
        let token = register(&phone, in_set(set, 1), 0).await.token;
        let voters = sets[usize::from(set)]["voters"].as_array().expect("a list");
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(200));
        // HAProxy takes all nodes for ready until it has checked them.
        while !(0..12).all(|_| voters.contains(&node_for(&address, &token).into())) {
            wait.sleep(format!("set {set} is on {voters:?}")).await;
        }
    }
}
