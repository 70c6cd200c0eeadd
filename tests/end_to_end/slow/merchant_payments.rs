//! Merchant orders across two sets: payments, refunds, webhooks to an endpoint that fails
//! and recovers, and a leader failover. All balances are exact at the end.
//!
//! Each set gets one user and one merchant, so half of the payments cross sets. Amounts are in fen
//! (1/100 yuan).

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use redpacket_client::phone::{PhoneClient, PhoneError, Session};
use redpacket_proto::ledger::v1::GetAccountRequest;
use redpacket_proto::ledger::v1::ledger_client::LedgerClient;
use redpacket_proto::pay::v1::merchants_client::MerchantsClient;
use redpacket_proto::pay::v1::{
    CloseOrderRequest, GetOrderRequest, GetRefundRequest, MoneyState, Order, OrderState,
    PlaceOrderRequest, Refund, RefundOrderRequest, RegisterMerchantRequest,
};
use serde_json::{Value, json};
use tercet_proto::outcome::{Outcome, outcome_of};
use tercet_tests::local::LocalCluster;
use tercet_wait::Wait;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

use crate::fixtures::{id, in_set, phone_client, register};
use crate::topics::WebhookReceiver;

mod operations;

const TIMEOUT: Duration = Duration::from_secs(60);
const INITIAL_BALANCE_FEN: i64 = 100_000;
const PASSWORD: &str = "135790";
const OLD_PASSWORD: &str = "738205";
/// The payment API adds this offset to the ledger's error numbers.
const LEDGER_ERRORS: u16 = 21_000;
const ID_REUSED: u16 = LEDGER_ERRORS + 4;
const ORDER_PAID: u16 = LEDGER_ERRORS + 47;
const ORDER_CLOSED: u16 = LEDGER_ERRORS + 48;
const ORDER_UNPAID: u16 = LEDGER_ERRORS + 49;
const REFUND_TOO_LARGE: u16 = LEDGER_ERRORS + 50;
/// The ledger's own API adds no offset.
const ACCOUNT_UNKNOWN: u16 = 20;
// Error numbers of the payment API itself.
const BAD_TOKEN: u16 = 20_004;
const WEBHOOK_URL_INVALID: u16 = 20_052;
const LOCKED_OUT: u16 = 20_023;
const PASSWORD_MISSING: u16 = 20_024;
const PASSWORD_WRONG: u16 = 20_025;
const PASSWORD_WEAK: u16 = 20_026;
/// A `lifetime_ms` of 0 gives an order the default lifetime.
const DEFAULT_LIFETIME: u64 = 0;

/// Connections to all app nodes.
struct AppConnections {
    nodes: Vec<Channel>,
    phone: PhoneClient,
    /// The session of each registered user.
    sessions: Mutex<BTreeMap<u128, Session>>,
}

impl AppConnections {
    fn new(cluster: &LocalCluster) -> Self {
        let file = cluster.cluster_file();
        let nodes = file["app"].as_array().expect("list of nodes");
        let channel = |node: &Value| {
            let address = format!("http://{}", node["grpc"].as_str().expect("address"));
            Endpoint::try_from(address)
                .expect("address")
                .timeout(Duration::from_secs(10))
                .connect_lazy()
        };
        Self {
            nodes: nodes.iter().map(channel).collect(),
            phone: phone_client(cluster),
            sessions: Mutex::default(),
        }
    }

    /// Retries the same request on one node after the other. Returns the reply, or the error number
    /// of a refusal.
    async fn call<T, W>(&self, attempt: impl Fn(Channel) -> W) -> Result<T, u16>
    where
        W: Future<Output = Result<Response<T>, Status>>,
    {
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(50));
        for node in self.nodes.iter().cycle() {
            match attempt(node.clone()).await {
                Ok(reply) => return Ok(reply.into_inner()),
                Err(status) => match outcome_of(&status) {
                    Outcome::Refused { number } => return Err(number),
                    _ => wait.sleep(format!("no result in time: {status}")).await,
                },
            }
        }
        unreachable!("there are nodes")
    }

    async fn balance(&self, account: u128) -> i64 {
        let reply = self.call(|node| async move {
            LedgerClient::new(node).get_account(account_request(account)).await
        });
        reply.await.expect("get the account").balance_fen
    }

    async fn register(&self, user: u128) {
        let session = register(&self.phone, user, INITIAL_BALANCE_FEN).await;
        self.sessions.lock().expect("no thread has panicked").insert(user, session);
    }

    fn session(&self, user: u128) -> Session {
        self.sessions.lock().expect("no thread has panicked")[&user].clone()
    }

    async fn set_password(
        &self,
        user: u128,
        current_password: &str,
        password: &str,
    ) -> Result<(), u16> {
        let set =
            self.phone.set_pay_password(&self.session(user), current_password, password).await;
        set.map_err(|error| refusal_number(&error))
    }

    /// Returns whether the money has arrived.
    async fn pay(&self, user: u128, order: &[u8], password: &str) -> Result<bool, u16> {
        let order = order.try_into().expect("an id has 16 bytes");
        let paid = self.phone.pay(&self.session(user), order, password).await;
        paid.map_err(|error| refusal_number(&error))
    }
}

fn refusal_number(error: &PhoneError) -> u16 {
    error.refusal().unwrap_or_else(|| panic!("no result in time: {error}"))
}

fn account_request(account: u128) -> GetAccountRequest {
    GetAccountRequest { account: id(account), max_stale_ms: 0 }
}

/// A merchant with its keys.
struct Shop<'a> {
    app: &'a AppConnections,
    merchant: u128,
    key: String,
    webhook_secret: String,
}

impl<'a> Shop<'a> {
    async fn open(app: &'a AppConnections, merchant: u128, webhook_url: &str) -> Self {
        Self::register(app, merchant, Some(webhook_url), false).await.expect("register")
    }

    async fn register(
        app: &'a AppConnections,
        merchant: u128,
        webhook_url: Option<&str>,
        renew_keys: bool,
    ) -> Result<Self, u16> {
        let request = RegisterMerchantRequest {
            webhook_url: webhook_url.map(str::to_owned),
            renew_keys,
            ..RegisterMerchantRequest::default()
        };
        Self::register_with(app, merchant, request).await
    }

    /// Fills in the merchant and its name.
    async fn register_with(
        app: &'a AppConnections,
        merchant: u128,
        settings: RegisterMerchantRequest,
    ) -> Result<Self, u16> {
        let name = "Tea shop".to_owned();
        let request = RegisterMerchantRequest { merchant: id(merchant), name, ..settings };
        let reply = app.call(|node| {
            let request = request.clone();
            async move { MerchantsClient::new(node).register_merchant(request).await }
        });
        let reply = reply.await?;
        Ok(Self { app, merchant, key: reply.key, webhook_secret: reply.webhook_secret })
    }

    fn with_key<T>(&self, body: T) -> Request<T> {
        let mut request = Request::new(body);
        let bearer = format!("Bearer {}", self.key).parse().expect("valid header");
        request.metadata_mut().insert("authorization", bearer);
        request
    }

    async fn place_order(
        &self,
        number: &str,
        amount_fen: i64,
        lifetime_ms: u64,
    ) -> Result<Order, u16> {
        let request = PlaceOrderRequest {
            merchant: id(self.merchant),
            number: number.to_owned(),
            amount_fen,
            subject: "tea".to_owned(),
            lifetime_ms,
        };
        let attempt = |node: Channel| {
            let request = self.with_key(request.clone());
            async move { MerchantsClient::new(node).place_order(request).await }
        };
        self.app.call(attempt).await
    }

    async fn order(&self, number: &str) -> Order {
        let request = GetOrderRequest {
            merchant: id(self.merchant),
            number: number.to_owned(),
            ..GetOrderRequest::default()
        };
        let attempt = |node: Channel| {
            let request = self.with_key(request.clone());
            async move { MerchantsClient::new(node).get_order(request).await }
        };
        self.app.call(attempt).await.expect("get the order")
    }

    async fn close(&self, number: &str) -> Result<Order, u16> {
        let request = CloseOrderRequest {
            merchant: id(self.merchant),
            number: number.to_owned(),
            ..CloseOrderRequest::default()
        };
        let attempt = |node: Channel| {
            let request = self.with_key(request.clone());
            async move { MerchantsClient::new(node).close_order(request).await }
        };
        self.app.call(attempt).await
    }

    async fn refund(&self, number: &str, refund: &str, amount_fen: i64) -> Result<Refund, u16> {
        let request = RefundOrderRequest {
            merchant: id(self.merchant),
            number: number.to_owned(),
            refund: refund.to_owned(),
            amount_fen,
            ..RefundOrderRequest::default()
        };
        let attempt = |node: Channel| {
            let request = self.with_key(request.clone());
            async move { MerchantsClient::new(node).refund_order(request).await }
        };
        self.app.call(attempt).await
    }

    /// Polls a refund until it has arrived.
    async fn wait_for_refund(&self, number: &str, refund: &str) {
        let request = GetRefundRequest {
            merchant: id(self.merchant),
            number: number.to_owned(),
            refund: refund.to_owned(),
            ..GetRefundRequest::default()
        };
        let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(50));
        loop {
            let attempt = |node: Channel| {
                let request = self.with_key(request.clone());
                async move { MerchantsClient::new(node).get_refund(request).await }
            };
            let current: Refund = self.app.call(attempt).await.expect("get the refund");
            if current.state() == MoneyState::Arrived {
                return;
            }
            wait.sleep(format!("refund {refund} of {number} did not arrive")).await;
        }
    }

    /// The event in a webhook request, if the example of docs/payments/webhooks.md accepts it with
    /// this merchant's secret. The example uses the library `standardwebhooks`.
    fn verified_event(&self, webhook_request: &str) -> Option<Value> {
        let page = include_str!("../../../docs/payments/webhooks.md");
        let example = page.split("```js\n").nth(1).and_then(|rest| rest.split("```").next());
        let (headers, body) = parse_request(webhook_request);
        let arguments = json!([body, headers, self.webhook_secret]);
        let program = format!(
            "{}console.log(JSON.stringify(eventOf(...{arguments}, new Set())));",
            example.expect("the page has an example")
        );
        let mut node = Command::new("node");
        node.current_dir(tercet_tests::repository::root().join("tests"));
        let output =
            node.args(["--input-type=module", "-e", &program]).output().expect("node runs");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() || error.contains("No matching signature"), "{error}");
        serde_json::from_slice(&output.stdout).ok()
    }
}

/// The headers and the body of an HTTP request.
fn parse_request(request: &str) -> (BTreeMap<&str, &str>, &str) {
    let (head, body) = request.split_once("\r\n\r\n").expect("a request has a head");
    (head.lines().filter_map(|line| line.split_once(": ")).collect(), body)
}

/// Retries a webhook across a renewal of the secret, and switches webhooks off and on.
async fn check_webhook_settings(app: &AppConnections) {
    const MERCHANT: u128 = 400;
    let mut endpoint = WebhookReceiver::listen(500).await;
    let invalid = Shop::register(app, MERCHANT, Some("ftp://host"), false).await;
    assert_eq!(invalid.err(), Some(WEBHOOK_URL_INVALID));
    let account = app.call(|node| async move {
        LedgerClient::new(node).get_account(account_request(MERCHANT)).await
    });
    assert_eq!(account.await.err(), Some(ACCOUNT_UNKNOWN), "the refusal has opened no account");

    let former = Shop::open(app, MERCHANT, &endpoint.url).await;
    former.place_order("retried", 1, 1).await.expect("place the order");
    let first = endpoint.next().await;
    let (headers, body) = parse_request(&first);
    assert_eq!((headers["content-type"], headers["webhook-id"].len()), ("application/json", 32));
    assert_eq!(former.verified_event(&first).expect("it is signed")["type"], "order.expired");

    Shop::register(app, MERCHANT, None, true).await.expect("renew the keys");
    // A repeated registration keeps the former secret valid.
    let renewed = Shop::open(app, MERCHANT, &endpoint.url).await;
    assert_eq!(renewed.verified_event(&first), None);
    let retry = loop {
        let retry = endpoint.next().await;
        if parse_request(&retry).0["webhook-signature"].contains(' ') {
            break retry;
        }
    };
    let (retry_headers, retry_body) = parse_request(&retry);
    assert_eq!((retry_headers["webhook-id"], retry_body), (headers["webhook-id"], body));
    assert!(retry_headers["webhook-timestamp"] > headers["webhook-timestamp"], "signed anew");
    assert!([&former, &renewed].iter().all(|shop| shop.verified_event(&retry).is_some()));

    // Switching off drops the webhook that waits, so the next address gets only the next event.
    let switch_off = RegisterMerchantRequest {
        webhook_url: Some(String::new()),
        id: id(0x0ff0_0ff0),
        ..RegisterMerchantRequest::default()
    };
    Shop::register_with(app, MERCHANT, switch_off.clone()).await.expect("switch off");
    Shop::open(app, MERCHANT, "").await;
    let mut endpoint = WebhookReceiver::listen(500).await;
    let shop = Shop::open(app, MERCHANT, &endpoint.url).await;
    shop.place_order("next", 1, 1).await.expect("place the order");
    for _ in 0..3 {
        let event = shop.verified_event(&endpoint.next().await).expect("it is signed");
        assert_eq!(event["data"]["number"], "next");
    }

    // A late copy leaves the webhooks on, so a new event arrives.
    Shop::register_with(app, MERCHANT, switch_off).await.expect("a late copy");
    shop.place_order("after-copy", 1, 1).await.expect("place the order");
    while !endpoint.next().await.contains("after-copy") {}
    Shop::open(app, MERCHANT, "").await;
}

async fn check_wallets(app: &AppConnections, [ann, ben]: [u128; 2], order: &Bytes) {
    assert_eq!(
        app.pay(ann, order, PASSWORD).await,
        Err(PASSWORD_MISSING),
        "no password is set yet"
    );
    assert_eq!(app.set_password(ann, "", "12345").await, Err(PASSWORD_WEAK));
    for user in [ann, ben] {
        assert_eq!(app.set_password(user, "", OLD_PASSWORD).await, Ok(()));
        assert_eq!(app.set_password(user, "111111", PASSWORD).await, Err(PASSWORD_WRONG));
        assert_eq!(app.set_password(user, OLD_PASSWORD, PASSWORD).await, Ok(()));
    }
    assert_eq!(
        app.pay(ann, order, OLD_PASSWORD).await,
        Err(PASSWORD_WRONG),
        "the old password still works"
    );
    let session = app.session(ann);
    for _ in 0..2 {
        app.phone.top_up(&session, 77_u128.to_be_bytes(), 500).await.expect("top up");
        app.phone.withdraw(&session, 78_u128.to_be_bytes(), 500, PASSWORD).await.expect("withdraw");
    }
    assert_eq!(app.balance(ann).await, INITIAL_BALANCE_FEN, "a repeated request was booked twice");
}

/// Tries a payment password at all nodes at once, first the correct one and then a wrong one.
async fn check_parallel_attempts(app: &AppConnections) {
    const USER: u128 = 300;
    app.register(USER).await;
    app.set_password(USER, "", PASSWORD).await.expect("set the password");
    let refusals = async |password: &'static str| -> Vec<u16> {
        let calls = (1..=30_u8).map(|number| {
            let phone = app.phone.starting_at(number.into()).without_retries();
            let session = app.session(USER);
            async move { phone.withdraw(&session, rand::random(), 1, password).await }
        });
        let replies = calls.collect::<JoinSet<_>>().join_all().await;
        replies.into_iter().filter_map(|reply| reply.err()?.refusal()).collect()
    };
    assert_eq!(refusals(PASSWORD).await, [0_u16; 0]);
    let guesses = refusals(OLD_PASSWORD).await;
    let answered = guesses.iter().filter(|number| **number != LOCKED_OUT).count();
    assert!(answered <= 5 && guesses.contains(&LOCKED_OUT), "{guesses:?}");
}

async fn check_orders(app: &AppConnections, shops: &[Shop<'_>; 2], [ann, ben]: [u128; 2]) {
    for shop in shops {
        for (number, user, other) in [("A", ann, ben), ("B", ben, ann)] {
            let order = shop
                .place_order(number, 300, DEFAULT_LIFETIME)
                .await
                .expect("place the order")
                .order;
            assert_eq!(
                shop.place_order(number, 300, DEFAULT_LIFETIME).await.map(|again| again.order),
                Ok(order.clone())
            );
            assert_eq!(
                shop.place_order(number, 301, DEFAULT_LIFETIME).await,
                Err(ID_REUSED),
                "order number reused"
            );
            for _ in 0..2 {
                assert_eq!(app.pay(user, &order, PASSWORD).await, Ok(true), "{number}");
            }
            assert_eq!(app.pay(other, &order, PASSWORD).await, Err(ORDER_PAID), "already paid");
            assert_eq!(shop.close(number).await, Err(ORDER_PAID));
            let paid = shop.order(number).await;
            assert_eq!((paid.state(), paid.payer), (OrderState::Paid, id(user)));
        }
        let closed_order =
            shop.place_order("C", 300, DEFAULT_LIFETIME).await.expect("place the order").order;
        assert_eq!(shop.close("C").await.map(|order| order.state()), Ok(OrderState::Closed));
        assert_eq!(app.pay(ann, &closed_order, PASSWORD).await, Err(ORDER_CLOSED));
        let expired_order = shop.place_order("D", 300, 1).await.expect("place the order").order;
        assert_eq!(
            app.pay(ann, &expired_order, PASSWORD).await,
            Err(ORDER_CLOSED),
            "order expired"
        );
        assert_eq!(shop.order("D").await.state(), OrderState::Closed);
        for _ in 0..2 {
            shop.refund("A", "one", 100).await.expect("partial refund");
        }
        assert_eq!(shop.refund("A", "one", 99).await, Err(ID_REUSED), "refund number reused");
        assert_eq!(shop.refund("A", "two", 201).await, Err(REFUND_TOO_LARGE), "more than was paid");
        shop.refund("A", "two", 200).await.expect("refund the rest");
        assert_eq!(shop.refund("C", "one", 1).await, Err(ORDER_UNPAID), "not paid");
        shop.wait_for_refund("A", "two").await;
    }
    let impostor = Shop {
        app,
        merchant: shops[0].merchant,
        key: shops[1].key.clone(),
        webhook_secret: String::new(),
    };
    assert_eq!(
        impostor.place_order("X", 1, DEFAULT_LIFETIME).await,
        Err(BAD_TOKEN),
        "key of another merchant"
    );
    assert_eq!(app.balance(ann).await, INITIAL_BALANCE_FEN);
    assert_eq!(app.balance(ben).await, INITIAL_BALANCE_FEN - 600);
}

/// Receives webhooks until each (event, merchant, order number) of `expected` has arrived with a
/// valid signature.
async fn expect_webhooks(
    endpoint: &mut WebhookReceiver,
    shops: &[Shop<'_>; 2],
    mut expected: BTreeSet<(String, u128, String)>,
) {
    while !expected.is_empty() {
        let webhook_request = endpoint.next().await;
        let (shop, event) = shops
            .iter()
            .find_map(|shop| Some((shop, shop.verified_event(&webhook_request)?)))
            .unwrap_or_else(|| panic!("invalid webhook signature: {webhook_request}"));
        assert_eq!(event["data"]["merchant"], format!("{:032x}", shop.merchant));
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        expected.remove(&(text(&event["type"]), shop.merchant, text(&event["data"]["number"])));
    }
}

/// The (event, merchant, order number) of each of the order `numbers` at each shop.
fn expected_events(
    shops: &[Shop<'_>; 2],
    event: &str,
    numbers: &[&str],
) -> BTreeSet<(String, u128, String)> {
    let of_shop = |shop: &Shop<'_>| {
        numbers
            .iter()
            .map(|number| (event.to_owned(), shop.merchant, (*number).to_owned()))
            .collect::<Vec<_>>()
    };
    shops.iter().flat_map(of_shop).collect()
}

/// Pays and refunds repeatedly while the ledger's leader is killed.
async fn check_failover(
    cluster: &LocalCluster,
    app: &AppConnections,
    shops: &[Shop<'_>; 2],
    users: [u128; 2],
) {
    let is_running = Notify::new();
    let work = async {
        for round in 0..6 {
            if round == 2 {
                is_running.notify_one();
            }
            for (shop, user) in shops.iter().flat_map(|shop| users.map(|user| (shop, user))) {
                let number = format!("kill {round} {user}");
                let order = shop
                    .place_order(&number, 50, DEFAULT_LIFETIME)
                    .await
                    .expect("place the order")
                    .order;
                let is_arrived = app.pay(user, &order, PASSWORD).await.expect("pay");
                // During a failover the merchant's shard may get the payment after the reply.
                let wait = Wait::up_to(TIMEOUT).every(Duration::from_millis(50));
                while !is_arrived && shop.order(&number).await.state() != OrderState::Paid {
                    wait.sleep(format!("the payment of {number} did not arrive")).await;
                }
                shop.refund(&number, "part", 10).await.expect("partial refund");
            }
        }
    };
    let kill = async {
        is_running.notified().await;
        // `block_in_place` suspends the payments too, so a call is in flight when the leader dies.
        tokio::task::block_in_place(|| cluster.kill_ledger_leader())
    };
    let ((), victim) = tokio::join!(work, kill);
    tokio::task::block_in_place(|| cluster.run_ok(&["dev", "start", &victim]));
    for (shop, user) in shops.iter().flat_map(|shop| users.map(|user| (shop, user))) {
        for round in 0..6 {
            let number = format!("kill {round} {user}");
            shop.wait_for_refund(&number, "part").await;
            let order = shop.order(&number).await;
            assert_eq!((order.state(), order.refunded_fen), (OrderState::Paid, 10), "{number}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn orders_webhooks_and_refunds_survive_a_leader_failover() {
    let installed =
        Command::new(tercet_tests::repository::root().join("tests/web/install")).status();
    assert!(installed.expect("the script runs").success(), "cannot install the web packages");
    let cluster = LocalCluster::start_with_app();
    let app = AppConnections::new(&cluster);
    let mut endpoint = WebhookReceiver::listen(500).await;
    let users = [0, 1].map(|set| in_set(set, 100));
    for user in users {
        app.register(user).await;
    }
    let [first_merchant, second_merchant] = [0, 1].map(|set| in_set(set, 200));
    let shops = [
        Shop::open(&app, first_merchant, &endpoint.url).await,
        Shop::open(&app, second_merchant, &endpoint.url).await,
    ];
    let first_order =
        shops[0].place_order("A", 300, DEFAULT_LIFETIME).await.expect("place the order").order;
    check_wallets(&app, users, &first_order).await;
    check_parallel_attempts(&app).await;
    check_orders(&app, &shops, users).await;
    // The endpoint has answered each webhook with status 500 so far.
    assert!(endpoint.next().await.contains("order."));
    endpoint.status.store(200, Ordering::Relaxed);
    let mut expected = expected_events(&shops, "order.paid", &["A", "B"]);
    expected.append(&mut expected_events(&shops, "order.refunded", &["A"]));
    expected.append(&mut expected_events(&shops, "order.expired", &["D"]));
    expect_webhooks(&mut endpoint, &shops, expected).await;
    check_webhook_settings(&app).await;

    check_failover(&cluster, &app, &shops, users).await;
    let mut total = 0;
    for account in users.into_iter().chain([first_merchant, second_merchant]) {
        total += app.balance(account).await;
    }
    assert_eq!(total, 2 * INITIAL_BALANCE_FEN);
    // Each merchant has 300 fen of order B, and from each of the two users six payments of 50 fen
    // less a refund of 10.
    assert_eq!((app.balance(first_merchant).await, app.balance(second_merchant).await), (780, 780));
    tokio::task::block_in_place(|| cluster.run_ok(&["audit", "--full"]));
}
