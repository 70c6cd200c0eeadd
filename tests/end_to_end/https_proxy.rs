//! Backups and OpenID Connect go through `HTTPS_PROXY`.

use std::collections::BTreeSet;
use std::time::Duration;

use tercet_tests::local::LocalCluster;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::time::timeout;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_asks_the_proxy_for_its_bucket_and_its_issuer() {
    let proxy = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", proxy.local_addr().expect("its address"));
    // Without the proxy, these addresses would lead to loopback.
    let env = [
        ("HTTPS_PROXY", url.as_str()),
        ("NO_PROXY", "elsewhere.invalid"),
        ("TERCET_OIDC_ISSUER", "https://0.0.0.0:1"),
        ("TERCET_BACKUP_TARGET", "s3://bucket/x"),
        ("TERCET_BACKUP_INTERVAL", "1s"),
        ("AWS_ENDPOINT_URL", "https://0.0.0.0:2"),
        ("AWS_ACCESS_KEY_ID", "AKIDx"),
        ("AWS_SECRET_ACCESS_KEY", "x"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ];
    let cluster = LocalCluster::empty();
    cluster.run_ok_with_env(&["dev", "up", "--keys", "--nodes", "1"], &env);

    let mut missing = BTreeSet::from(["CONNECT 0.0.0.0:1 HTTP/1.1", "CONNECT 0.0.0.0:2 HTTP/1.1"]);
    let asked = timeout(Duration::from_secs(60), async {
        while !missing.is_empty() {
            let (stream, _) = proxy.accept().await.expect("a connection");
            let line = BufReader::new(stream).lines().next_line().await.expect("a request");
            missing.remove(line.unwrap_or_default().as_str());
        }
    });
    assert!(asked.await.is_ok(), "{missing:?}");
}
