//! Small helpers that several tests share.

use std::path::Path;
use std::process::Child;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use redpacket_client::phone::{PhoneClient, Session};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tercet_cli::cert::authority::{Authority, CertificateRequest};
use tercet_client::{Message, NewMessage};
use tercet_net::CertName;
use tercet_tests::local::LocalCluster;
use tercet_wait::Wait;

/// A message with a text body.
pub(crate) fn message(body: &str) -> NewMessage {
    NewMessage { body: Bytes::copy_from_slice(body.as_bytes()), ..NewMessage::default() }
}

/// A message with a decimal number as its body.
pub(crate) fn numbered_message(number: u64) -> NewMessage {
    message(&number.to_string())
}

/// The bodies of messages as text.
pub(crate) fn bodies(messages: &[Message]) -> Vec<String> {
    messages.iter().map(|message| String::from_utf8_lossy(&message.body).into_owned()).collect()
}

/// The 16-byte id of a user, an account or an order.
pub(crate) fn id(number: u128) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

/// The id that ends in `number` and names a set of the app.
pub(crate) const fn in_set(set: u16, number: u128) -> u128 {
    (set as u128) << 112 | number
}

/// Waits until background tasks have increased `counter` by `amount`.
pub(crate) async fn wait_for_increase(counter: &AtomicU64, amount: u64) {
    let target = counter.load(Ordering::Relaxed) + amount;
    let wait = Wait::up_to(Duration::from_secs(60)).every(Duration::from_millis(10));
    while counter.load(Ordering::Relaxed) < target {
        wait.sleep("the load makes no progress").await;
    }
}

/// A child process that is killed when this value is dropped.
pub(crate) struct KillOnDrop(pub(crate) Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // `kill` fails if the process has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Raises the limit of open files to its maximum, and returns it.
pub(crate) fn raise_open_file_limit() -> usize {
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("raise the limit");
    maximum.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// A client of the phone's API at all app nodes.
pub(crate) fn phone_client(cluster: &LocalCluster) -> PhoneClient {
    let file = cluster.cluster_file();
    let nodes = file["app"].as_array().expect("list of nodes");
    let addresses = nodes.iter().map(|node| node["http"].as_str().expect("address").to_owned());
    let client = PhoneClient::new(addresses.collect(), &Default::default());
    client.expect("the cluster has app nodes").with_timeout(Duration::from_secs(60))
}

/// Registers a user at a cluster with open registration.
pub(crate) async fn register(phone: &PhoneClient, user: u128, fund_fen: i64) -> Session {
    let name = format!("user {user}");
    phone.register(None, user.to_be_bytes(), &name, fund_fen).await.expect("register")
}

/// For a test whose leaders must stay. A busy machine can delay the heartbeats of a debug build.
pub(crate) const LONG_TIMEOUTS: (&str, &str) = ("TERCET_TIMER_SCALE", "10");

/// Writes a certificate for 127.0.0.1 to the folder `out`. Creates the authority if it is missing.
pub(crate) fn issue_certificate(authority: &Path, out: &Path, subject: &CertName, days: u32) {
    if !authority.exists() {
        Authority::init(authority, 3_650).expect("create the authority");
    }

    let request = CertificateRequest { subject, hosts: &["127.0.0.1".to_owned()], days };
    let authority = Authority::open(authority).expect("open the authority");
    authority.issue(out, &request).expect("issue the certificate");
}
