//! The payment app on six nodes in three zones, so that its sets are on different nodes. Amounts
//! are in fen (1/100 yuan).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::future::join_all;
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::ledger::v1::{
    GetAccountRequest, HoldRequest, PostRequest, TransferRequest, VoidRequest,
};
use serde_json::{Value, json};
use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_tests::local::{LocalCluster, output_text, temp_dir};
use tercet_wait::Wait;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, block_in_place};
use tokio::time::{sleep, timeout};
use tonic::transport::Endpoint;

use crate::fixtures::{id, in_set, wait_for_increase};

const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const INITIAL_FEN: i64 = 1_000_000;
const PACKET_FEN: i64 = 100;
const PASSWORD: &str = "correct horse battery";
const PAY_PASSWORD: &str = "135790";
const BAD_TOKEN: u16 = 20_004;
const SET_UNKNOWN: u16 = 20_010;

/// Seven nodes or more share a few cores, also with other tests.
const SETTINGS: [(&str, &str); 2] =
    [("TERCET_RESEND_AFTER_MS", "2000"), ("TERCET_TIMER_SCALE", "2")];

/// Starts the app with this many sets, beside this many queue nodes.
fn start(sets: &str, queue_nodes: &str) -> LocalCluster {
    let cluster = LocalCluster::empty();
    let up = ["dev", "up", "--app", "--app-nodes", "6", "--zones", "3"];
    let up = [&up[..], &["--sets", sets, "--nodes", queue_nodes]].concat();
    cluster.run_ok_with_env(&up, &SETTINGS);
    cluster.wait_until_healthy();
    cluster
}

/// Runs a command while the phones continue.
fn run(cluster: &LocalCluster, args: &[&str]) -> String {
    block_in_place(|| cluster.run_ok(args))
}

/// The names of the nodes of a set.
fn members(cluster: &LocalCluster, set: usize) -> Vec<String> {
    let voters = block_in_place(|| cluster.run_json(&["set", "list"]))[set]["voters"].take();
    serde_json::from_value(voters).expect("a list of names")
}

/// The addresses for `protocol` of the app nodes that are not among `except`.
fn addresses(cluster: &LocalCluster, protocol: &str, except: &[String]) -> Vec<String> {
    let file = cluster.cluster_file();
    let nodes = file["app"].as_array().expect("list of nodes").iter();
    nodes
        .filter(|node| !except.contains(&text(&node["node"])))
        .map(|node| text(&node[protocol]))
        .collect()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is no text")).to_owned()
}

fn hex(id: u128) -> String {
    format!("{id:032x}")
}

/// Repeats `read` until it returns `expected`.
async fn eventually<T: PartialEq + std::fmt::Debug>(
    what: &str,
    expected: T,
    read: impl AsyncFn() -> T,
) {
    let wait = Wait::up_to(TIMEOUT).every(RETRY_PAUSE);
    loop {
        let found = read().await;
        if found == expected {
            return;
        }
        wait.sleep(format!("{what}: {found:?}, expected {expected:?}")).await;
    }
}

/// Waits until each node stores the directory and its own sets, and nothing of any other set.
async fn check_stored_sets(cluster: &LocalCluster, sets: usize) {
    let members: Vec<_> = (0..sets).map(|set| members(cluster, set)).collect();
    for node in (1..=6).map(|number| format!("a{number}")) {
        let own = (0..sets).filter(|set| members[*set].contains(&node));
        let shards = own.flat_map(|set| [2 * set + 1, 2 * set + 2]).chain([0]);
        let expected: BTreeSet<_> = shards.map(|shard| format!("shard-{shard}")).collect();
        let stored = async || {
            let files = std::fs::read_dir(cluster.path().join(&node)).expect("list the files");
            let names = files.flatten().filter_map(|file| file.file_name().into_string().ok());
            names.filter(|name| name.contains("shard-")).collect()
        };
        eventually(&node, expected, stored).await;
    }
}

/// Waits until a full audit passes, and no credit is on its way.
async fn check_audit(cluster: &LocalCluster) {
    let wait = Wait::up_to(TIMEOUT).every(10 * RETRY_PAUSE);
    loop {
        let audit = block_in_place(|| cluster.run(&["audit", "--full"]));
        let report = output_text(&audit);
        let sets_with = |note: &str| report.matches(note).count();
        if audit.status.success()
            && sets_with(" 0 claims not") == sets_with("claims not credited yet")
        {
            return;
        }
        wait.sleep(report).await;
    }
}

/// A client of the HTTP API. Each attempt goes to the next of its nodes.
#[derive(Clone, Default)]
struct Phone {
    nodes: Vec<String>,
    attempts: Arc<AtomicUsize>,
    /// `None` before a sign-in, and for a merchant.
    user: Option<u128>,
    token: String,
}

impl Phone {
    fn at(nodes: Vec<String>) -> Self {
        Self { nodes, ..Self::default() }
    }

    fn id(&self) -> u128 {
        self.user.expect("the phone has a user")
    }

    fn set(&self) -> u128 {
        self.id() >> 112
    }

    async fn register(&self, user: u128) -> Self {
        let phone = Self { user: Some(user), ..self.clone() };
        let reply =
            phone.ok("POST register", json!({ "name": "Guest", "fund_fen": INITIAL_FEN })).await;
        Self { token: text(&reply["token"]), ..phone }
    }

    /// `call` is `sign-up` or `sign-in`.
    async fn begin_session(&self, call: &str, name: &str) -> Self {
        let form = json!({
            "username": name, "name": name, "password": PASSWORD, "fund_fen": INITIAL_FEN,
            "recovery_code": "7".repeat(32),
        });
        let reply = Self::at(self.nodes.clone()).ok(&format!("POST {call}"), form).await;
        let user = u128::from_str_radix(&text(&reply["user"]), 16).ok();
        Self { user, token: text(&reply["token"]), ..self.clone() }
    }

    /// Sends a call such as `GET balance`. The response to HTTP/1.0 ends with its connection.
    async fn connect(&self, call: &str, mut fields: Value) -> std::io::Result<TcpStream> {
        let node = &self.nodes[self.attempts.fetch_add(1, Ordering::Relaxed) % self.nodes.len()];
        if let Some(user) = self.user {
            fields["user"] = hex(user).into();
        }
        let (method, path) = call.split_once(' ').expect("a method and a path");
        let (query, body) = if method == "GET" {
            let pairs = fields.as_object().expect("an object").iter();
            let pairs: Vec<_> =
                pairs.map(|(name, value)| format!("{name}={}", text(value))).collect();
            (pairs.join("&"), String::new())
        } else {
            (String::new(), fields.to_string())
        };
        let (token, length) = (&self.token, body.len());
        let authorization = if token.is_empty() {
            String::new()
        } else {
            format!("authorization: Bearer {token}\r\n")
        };
        let request = format!(
            "{method} /api/{path}?{query} HTTP/1.0\r\nhost: {node}\r\n{authorization}\
             content-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        let mut stream = TcpStream::connect(node).await?;
        stream.write_all(request.as_bytes()).await?;
        Ok(stream)
    }

    /// Makes one attempt. The error is the body of the response, or a text if there is none.
    async fn attempt(&self, call: &str, fields: Value) -> Result<Value, Value> {
        let mut response = String::new();
        let read = async { self.connect(call, fields).await?.read_to_string(&mut response).await };
        timeout(TIMEOUT, read)
            .await
            .expect("a response in time")
            .map_err(|error| error.to_string())?;
        let (head, body) = response.split_once("\r\n\r\n").ok_or("no response")?;
        let body: Value = serde_json::from_str(body).map_err(|_| response.as_str())?;
        if head.starts_with("HTTP/1.0 200") { Ok(body) } else { Err(body) }
    }

    /// Repeats a call until it is done. Panics if it is refused.
    async fn ok(&self, call: &str, fields: Value) -> Value {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.attempt(call, fields.clone()).await {
                Ok(reply) => return reply,
                Err(error) => {
                    let may_retry = error["outcome"] != "refused" && Instant::now() < deadline;
                    assert!(may_retry, "{call} {fields} of {:032x?}: {error}", self.user);
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends a packet of [`PACKET_FEN`]. Returns it when it can be opened.
    async fn send(&self, chat: &str, order: u128, shares: usize) -> Value {
        let packet = json!({
            "order": hex(order << 8), "kind": "lucky", "chat": chat, "total_fen": PACKET_FEN,
            "shares": shares, "pay_password": PAY_PASSWORD,
        });
        let wait = Wait::up_to(TIMEOUT).every(RETRY_PAUSE);
        loop {
            let mut reply = self.ok("POST send", packet.clone()).await;
            if reply["is_sent"] == true {
                return json!({ "packet": reply["packet"].take() });
            }
            wait.sleep(format!("paid but not sent: {reply}")).await;
        }
    }

    /// Returns the share.
    async fn open(&self, packet: &Value) -> i64 {
        self.ok("POST open", packet.clone()).await["claim"]["fen"].as_i64().expect("a share")
    }

    /// Waits until the wallet has `gain_fen` more than at first, and expects no more.
    async fn check_gain(&self, gain_fen: i64) {
        let balance = async || {
            let reply = self.ok("GET balance", json!({})).await;
            [reply["balance_fen"].as_i64(), reply["pending_fen"].as_i64()]
        };
        let expected = [Some(INITIAL_FEN + gain_fen), Some(0)];
        eventually(&format!("balance of {}", hex(self.id())), expected, balance).await;
    }
}

/// Creates a chat of these users in the set of the first one. They all get a payment password.
async fn create_chat(phones: &[Phone], number: u128) -> String {
    let chat = hex(phones[0].set() << 112 | number);
    let created = phones[0].ok("POST chats", json!({ "chat": chat, "name": "Family" })).await;
    for phone in phones {
        phone.ok("POST join", json!({ "chat": chat, "invitation": created["invitation"] })).await;
        let password = json!({ "current_password": PAY_PASSWORD, "password": PAY_PASSWORD });
        phone.ok("POST pay-password", password).await;
    }
    chat
}

/// Reads an event stream up to the first event with this value at the JSON pointer `path`.
async fn wait_for_event(events: &mut BufReader<TcpStream>, path: &str, expected: Value) {
    let (mut lines, mut last) = (events.lines(), Value::Null);
    while last.pointer(path) != Some(&expected) {
        let Ok(Ok(Some(line))) = timeout(TIMEOUT, lines.next_line()).await else {
            panic!("the stream ends without {expected} at {path}: {last}");
        };
        if let Some(data) = line.strip_prefix("data: ") {
            last = serde_json::from_str(data).expect("valid JSON");
        }
    }
}

/// `payer` pays 300 fen to a merchant of set 0, and gets 100 back.
async fn pay_merchant(mut shop: Phone, payer: &Phone) {
    let merchant = hex(in_set(0, 7));
    let keys =
        shop.ok("POST merchant/register", json!({ "merchant": merchant, "name": "Tea" })).await;
    shop.token = text(&keys["key"]);
    let order = json!({ "merchant": merchant, "number": "A", "amount_fen": 300, "subject": "tea" });
    let order = shop.ok("POST merchant/orders", order).await["order"]["order"].take();
    assert_eq!(payer.ok("GET pay", json!({ "order": order })).await["order"]["amount_fen"], 300);
    payer.ok("POST pay", json!({ "order": order, "password": PAY_PASSWORD })).await;
    let order = json!({ "merchant": merchant, "number": "A" });
    let state =
        async || shop.ok("GET merchant/order", order.clone()).await["order"]["state"].take();
    eventually("the order", json!("paid"), state).await;
    let refund = json!({ "merchant": merchant, "number": "A", "refund": "1", "amount_fen": 100 });
    shop.ok("POST merchant/refund", refund).await;
}

/// `debit` pays 12 fen to `credit` over gRPC: 5 directly, and 7 of a hold. Another hold is voided.
async fn use_ledger(address: &str, debit: u128, credit: u128) {
    let endpoint = Endpoint::try_from(format!("http://{address}")).expect("address");
    let mut ledger = LedgerClient::new(endpoint.connect_lazy());
    let (debit, credit) = (|| id(debit), || id(credit));
    let transfer = |number, amount_fen| TransferRequest {
        id: id(number),
        debit: debit(),
        credit: credit(),
        amount_fen,
        ..TransferRequest::default()
    };
    ledger.transfer(transfer(1, 5)).await.expect("transfer");
    for number in [2, 3] {
        let hold = HoldRequest { transfer: Some(transfer(number, 9)), timeout_ms: 0 };
        ledger.hold(hold).await.expect("hold");
    }
    ledger
        .post(PostRequest { id: id(4), hold: id(2), amount_fen: 7, debit: debit() })
        .await
        .expect("post");
    ledger.void(VoidRequest { id: id(5), hold: id(3), debit: debit() }).await.expect("void");
    let account = |account| GetAccountRequest { account, max_stale_ms: 0 };
    assert_eq!(ledger.get_account(account(debit())).await.expect("read").get_ref().held_fen, 0);
    let refused = ledger.get_account(account(id(in_set(2, 1)))).await.expect_err("no such set");
    assert_eq!(outcome_of(&refused), Outcome::Refused { number: SET_UNKNOWN });
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_serve_the_users_of_sets_that_they_do_not_store() {
    let cluster = start("2", "1");
    let homes = [0, 1].map(|set| members(&cluster, set));
    assert!(homes[0].iter().all(|node| !homes[1].contains(node)), "{homes:?}");
    let away_from = |set: usize| Phone::at(addresses(&cluster, "http", &homes[set]));
    let ann = away_from(0).begin_session("sign-up", "ann").await;
    let first_session = away_from(1).begin_session("sign-up", "ben").await;
    assert_eq!((ann.set(), first_session.set()), (0, 1), "new users go to the emptiest set");
    let ben = first_session.begin_session("sign-in", "ben").await;
    assert_eq!(ben.user, first_session.user);
    let impostor = Phone { token: ann.token.clone(), ..ben.clone() };
    let refused = impostor.attempt("GET balance", json!({})).await.expect_err("it is Ann's token");
    assert_eq!(refused["refusal"], BAD_TOKEN, "{refused}");

    let chat = create_chat(&[ann.clone(), ben.clone()], 1).await;
    let listed = ben.ok("GET members", json!({ "chat": chat })).await;
    assert_eq!([0, 1].map(|index| text(&listed["members"][index]["name"])), ["ann", "ben"]);
    let mut events =
        BufReader::new(ben.connect("GET events", json!({ "chat": chat })).await.expect("connect"));
    wait_for_event(&mut events, "/chats/0/members", json!(2)).await;
    let packet = ann.send(&chat, 1, 2).await;
    wait_for_event(&mut events, "/packet/packet", packet["packet"].clone()).await;
    assert_eq!(ben.ok("POST grab", packet.clone()).await["shares_left"], 2);
    let share = ben.open(&packet).await;
    assert_eq!((ben.open(&packet).await, ann.open(&packet).await), (share, PACKET_FEN - share));
    wait_for_event(&mut events, "/balance_fen", json!(INITIAL_FEN + share)).await;
    let details = async || ben.ok("GET packet", packet.clone()).await["packet"]["state"].take();
    eventually("the packet", json!("sold-out"), details).await;
    let received =
        async || ben.ok("GET received", json!({})).await["received"][0]["claim"]["fen"].clone();
    eventually("the received share", json!(share), received).await;

    pay_merchant(away_from(0), &ben).await;
    ben.check_gain(share - 200).await;
    let statement = ben.ok("GET statement", json!({})).await;
    let line = |index: usize, name: &str| {
        let line = &statement["lines"][index];
        (line["amount_fen"].as_i64(), text(&line[name]))
    };
    assert_eq!(
        [line(0, "merchant_name"), line(1, "merchant_name"), line(2, "sender_name")],
        [(100, "Tea"), (-300, "Tea"), (share, "ann")]
            .map(|(fen, name)| (Some(fen), name.to_owned())),
        "{statement}"
    );

    use_ledger(&addresses(&cluster, "grpc", &homes[1])[0], ben.id(), ann.id()).await;
    ann.check_gain(12 - share).await;
    ben.check_gain(share - 212).await;
    check_audit(&cluster).await;
    check_stored_sets(&cluster, 2).await;
}

/// The members of a chat. In each round one of them sends a packet, and all open it.
#[derive(Clone)]
struct Family {
    number: u128,
    chat: String,
    phones: Vec<Phone>,
}

/// The acknowledged shares of each round, in the order of the phones.
type History = Vec<Vec<i64>>;

impl Family {
    /// A family of `phones`, and of one new user in each of the first `sets` sets.
    async fn new(any: &Phone, number: u16, sets: u16, mut phones: Vec<Phone>) -> Self {
        for set in 0..sets {
            phones.push(any.register(in_set((set + number) % sets, number.into())).await);
        }
        Self { number: number.into(), chat: create_chat(&phones, number.into()).await, phones }
    }

    /// A repeat of a round returns the same shares, and moves no money.
    async fn play(&self, round: usize) -> Vec<i64> {
        let (sender, order) = (round % self.phones.len(), self.number << 32 | round as u128);
        let packet = self.phones[sender].send(&self.chat, order, self.phones.len()).await;
        let shares = join_all(self.phones.iter().map(|phone| phone.open(&packet))).await;
        assert_eq!(shares.iter().sum::<i64>(), PACKET_FEN, "{packet}: {shares:?}");
        shares
    }

    async fn check_balances(&self, history: &History) {
        for (index, phone) in self.phones.iter().enumerate() {
            let sent: i64 =
                history.iter().skip(index).step_by(self.phones.len()).map(|_| PACKET_FEN).sum();
            phone.check_gain(history.iter().map(|shares| shares[index]).sum::<i64>() - sent).await;
        }
    }
}

/// Families that play rounds in the background.
#[derive(Default)]
struct Load {
    stop: Arc<AtomicBool>,
    /// The completed rounds of each family.
    rounds: Vec<Arc<AtomicU64>>,
    tasks: Vec<JoinHandle<(Family, History)>>,
}

impl Load {
    fn add(&mut self, family: Family) {
        let (stop, rounds) = (Arc::clone(&self.stop), Arc::<AtomicU64>::default());
        let counter = Arc::clone(&rounds);
        let task = tokio::spawn(async move {
            let mut history = History::new();
            while !stop.load(Ordering::Relaxed) {
                history.push(family.play(history.len()).await);
                counter.fetch_add(1, Ordering::Relaxed);
            }
            (family, history)
        });
        self.rounds.push(rounds);
        self.tasks.push(task);
    }

    /// Waits until the users of each set have sent a packet in each family. Returns the rounds that
    /// all families have completed.
    async fn wait_for_progress(&self) -> usize {
        join_all(self.rounds.iter().map(|rounds| wait_for_increase(rounds, 5))).await;
        let rounds = self.rounds.iter().map(|rounds| rounds.load(Ordering::Relaxed));
        usize::try_from(rounds.min().expect("a family")).expect("fits")
    }

    async fn stop(self) -> Vec<(Family, History)> {
        self.stop.store(true, Ordering::Relaxed);
        let ended = join_all(self.tasks).await;
        ended.into_iter().map(|ended| ended.expect("no call is refused")).collect()
    }
}

/// Signs up users until a new set takes one. A node passes over a set while it knows no leader of
/// it.
async fn sign_up_in_set(phone: &Phone, set: u128) -> Phone {
    let wait = Wait::up_to(TIMEOUT).every(RETRY_PAUSE);
    let mut number = 0;
    loop {
        let user = phone.begin_session("sign-up", &format!("chen{number}")).await;
        if user.set() == set {
            return user;
        }
        wait.sleep(format!("set {set} takes no user")).await;
        number += 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn under_load_a_set_is_added_one_is_moved_and_a_zone_is_killed() {
    let cluster = start("2", "3");
    let (any, mut load) = (Phone::at(addresses(&cluster, "http", &[])), Load::default());
    let ann = any.begin_session("sign-up", "ann").await;
    let ben = any.begin_session("sign-up", "ben").await;
    for (number, user) in [(1, &ann), (2, &ben)] {
        load.add(Family::new(&any, number, 2, vec![user.clone()]).await);
    }
    load.wait_for_progress().await;

    run(&cluster, &["set", "add"]);
    let newcomer = sign_up_in_set(&any, 2).await;
    load.add(Family::new(&any, 3, 2, vec![newcomer]).await);
    load.wait_for_progress().await;

    // Ann has one event stream at a node of her set, and one that is forwarded.
    let mut streams = Vec::new();
    for set in [0, 1] {
        let phone =
            Phone { nodes: addresses(&cluster, "http", &members(&cluster, set)), ..ann.clone() };
        let mut events =
            BufReader::new(phone.connect("GET events", json!({})).await.expect("connect"));
        wait_for_event(&mut events, "/chats/0/name", json!("Family")).await;
        streams.push(events);
    }
    // No node keeps her set, so both streams must end.
    let target = members(&cluster, 1);
    run(&cluster, &["set", "move", "0", "--to", &target.join(",")]);
    assert_eq!(members(&cluster, 0), target);
    for mut events in streams {
        let ended = timeout(TIMEOUT, events.read_to_end(&mut Vec::new())).await.is_ok();
        assert!(ended, "an event stream outlives the replicas that it reads");
    }
    load.wait_for_progress().await;
    check_stored_sets(&cluster, 3).await;

    // The zone with the leader of the set that has moved. Nodes are in the zones in turn.
    let leader: usize = target[0][1..].parse().expect("a node's number");
    let first = (leader - 1) % 3 + 1;
    let zone = [format!("a{first}"), format!("a{}", first + 3), first.to_string()];
    for node in &zone {
        run(&cluster, &["dev", "kill", node, "--signal", "9"]);
    }
    load.wait_for_progress().await;
    for (family, history) in load.stop().await {
        family.check_balances(&history).await;
    }
    for node in zone.iter().rev() {
        run(&cluster, &["dev", "start", node]);
    }
    block_in_place(|| cluster.wait_until_healthy());
    check_audit(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_set_that_is_down_is_not_taken_for_one_without_credits_in_suspense() {
    let cluster = start("2", "1");
    let list = ["ledger", "suspense", "list"];
    run(&cluster, &list);

    for node in &members(&cluster, 0) {
        run(&cluster, &["dev", "kill", node, "--signal", "9"]);
    }
    let output = block_in_place(|| cluster.run(&list));
    assert_eq!(output.status.code(), Some(3), "{}", output_text(&output));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_set_that_is_down_stops_only_its_own_users_and_packets() {
    let cluster = start("2", "1");
    let down = members(&cluster, 0);
    let any = Phone::at(addresses(&cluster, "http", &down));
    let ann = any.begin_session("sign-up", "ann").await;
    let ben = any.begin_session("sign-up", "ben").await;
    assert_eq!((ann.set(), ben.set()), (0, 1));
    let chat = create_chat(&[ann.clone(), ben.clone()], 1).await;
    let (anns, bens) = (ann.send(&chat, 1, 1).await, ben.send(&chat, 2, 1).await);

    // Ann claims a share, whose credit can only start when the queue is back.
    run(&cluster, &["degrade", "set", "credits=queued"]);
    run(&cluster, &["dev", "kill", "1"]);
    assert_eq!(ann.open(&bens).await, PACKET_FEN);
    for node in &down {
        run(&cluster, &["dev", "kill", node, "--signal", "9"]);
    }
    run(&cluster, &["dev", "start", "1"]);
    let queue = cluster.client().await;
    let has_credits = async || {
        let counters = queue.get_queue("credits-1").await.ok()?.counters?;
        Some(counters.visible + counters.leased + counters.delayed > 0)
    };
    eventually("the credit waits in the queue of the packet's set", Some(true), has_credits).await;

    // The chat belongs to the set that is down.
    let ben = ben.begin_session("sign-in", "ben").await;
    let meanwhile = ben.send(&chat, 3, 2).await;
    let share = ben.open(&meanwhile).await;
    ben.check_gain(share - 2 * PACKET_FEN).await;
    ben.ok("GET statement", json!({})).await;
    let (user, packet) =
        tokio::join!(ann.attempt("GET balance", json!({})), ben.attempt("POST open", anns.clone()));
    for error in
        [user.expect_err("Ann's set is down"), packet.expect_err("the packet's set is down")]
    {
        assert_eq!(error["outcome"], "not-applied", "{error}");
    }
    let audit = run(&cluster, &["audit", "--set", "1"]);
    assert!(audit.contains("invariants hold within set 1"), "{audit}");
    assert_eq!(has_credits().await, Some(true), "the credit has left the queue");

    // A node is ready only when its set has a leader.
    block_in_place(|| {
        std::thread::scope(|scope| {
            for node in &down {
                scope.spawn(|| cluster.run_ok(&["dev", "start", node]));
            }
        });
    });
    assert_eq!(
        (ben.open(&anns).await, ann.open(&meanwhile).await),
        (PACKET_FEN, PACKET_FEN - share)
    );
    eventually("the queue has credits", Some(false), has_credits).await;
    ann.check_gain(PACKET_FEN - share).await;
    ben.check_gain(share - PACKET_FEN).await;
    check_audit(&cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_many_sets_under_load_restores_into_fewer_nodes() {
    let cluster = start("3", "1");
    run(&cluster, &["set", "add"]);
    let (any, mut load) = (Phone::at(addresses(&cluster, "http", &[])), Load::default());
    let ann = any.begin_session("sign-up", "ann").await;
    for number in 1..=2 {
        load.add(Family::new(&any, number, 4, Vec::new()).await);
    }
    let rounds_before = load.wait_for_progress().await;
    let folder = temp_dir();
    let backup = folder.path().join("backup");
    let backup = backup.to_str().expect("UTF-8");
    run(&cluster, &["backup", "create", backup]);
    let played = load.stop().await;
    drop(cluster);

    let cluster = LocalCluster::empty();
    let env = [&SETTINGS[..], &[("TERCET_RESTORE", backup)]].concat();
    cluster.run_ok_with_env(&["dev", "up", "--app", "--nodes", "1", "--app-nodes", "4"], &env);
    cluster.run_ok(&["cluster", "release", "--yes"]);
    let any = Phone::at(addresses(&cluster, "http", &[]));
    assert_eq!(any.begin_session("sign-in", "ann").await.user, ann.user);
    assert_eq!(any.ok("GET settings", json!({})).await["sets"], 4);
    // The phones repeat everything. What the backup has is found, and the rest happens anew.
    let repeats = played.into_iter().map(async |(mut family, history)| {
        family.phones.iter_mut().for_each(|phone| phone.nodes.clone_from(&any.nodes));
        let mut repeated = History::new();
        for round in 0..history.len() {
            repeated.push(family.play(round).await);
        }
        assert_eq!(repeated[..rounds_before], history[..rounds_before]);
        family.check_balances(&repeated).await;
    });
    join_all(repeats).await;
    check_audit(&cluster).await;
}
