//! Passwords at the same moment, and what a payment password costs.

use std::time::Duration;

use serde_json::{Value, json};
use tercet_wait::Wait;

use crate::codes::{LOCKED_OUT, PAY_PASSWORD_WRONG, SIGN_IN_FAILED};
use crate::http_api::hex_id;
use crate::node::{Node, WAIT_TIMEOUT};

const PAY_PASSWORD: &str = "135790";

/// A node on which user 1 has a payment password, and user 2 has none.
fn start() -> Node {
    let node = Node::start(&["--open-registration"]);
    for user in [1, 2] {
        node.register(user, 1_000);
    }
    let set = json!({ "user": hex_id(1), "password": PAY_PASSWORD });
    assert_eq!(node.post("/api/pay-password", &set, None).status, 200);
    node
}

/// Returns the error code of a call, or 0 if it has succeeded. On a busy machine, some of many
/// calls at once are shed or not applied. They are repeated.
fn code_of(node: &Node, path: &str, form: &Value) -> u16 {
    let wait = Wait::up_to(WAIT_TIMEOUT).every(Duration::from_millis(50));
    loop {
        let response = node.post(path, form, None);
        match response.status_and_code() {
            (200, _) => return 0,
            (429 | 503, 0) => wait.sleep_blocking(format_args!("{path}: {response:?}")),
            (_, 0) => panic!("{path} has neither succeeded nor been refused: {response:?}"),
            (_, code) => return code,
        }
    }
}

/// Sends a packet to the other user. Returns as [`code_of`].
fn send(node: &Node, user: u128, number: u128, password: &str) -> u16 {
    let packet = json!({
        "user": hex_id(user), "order": hex_id(number << 8), "kind": "direct",
        "recipients": [hex_id(3 - user)], "total_fen": 1, "shares": 1, "pay_password": password,
    });
    code_of(node, "/api/send", &packet)
}

/// Makes `count` calls at once. Returns their error codes, sorted.
fn at_once(count: u128, call: impl Fn(u128) -> u16 + Sync) -> Vec<u16> {
    let call = &call;
    let mut codes: Vec<u16> = std::thread::scope(|scope| {
        let calls: Vec<_> = (1..=count).map(|number| scope.spawn(move || call(number))).collect();
        calls.into_iter().map(|call| call.join().expect("no panic")).collect()
    });
    codes.sort_unstable();
    codes
}

#[test]
fn correct_payment_passwords_at_once_all_pass_and_guesses_get_five_answers() {
    let node = start();
    let withdraw = |number, password| {
        let withdrawal = json!({ "user": hex_id(1), "id": hex_id(number), "amount_fen": 1, "password": password });
        code_of(&node, "/api/withdraw", &withdrawal)
    };
    let pay = |number: u128, password| {
        if number.is_multiple_of(2) {
            send(&node, 1, number, password)
        } else {
            withdraw(number, password)
        }
    };
    assert_eq!(at_once(40, |number| pay(number, PAY_PASSWORD)), [0; 40]);
    let expected = [vec![LOCKED_OUT; 35], vec![PAY_PASSWORD_WRONG; 5]].concat();
    assert_eq!(at_once(40, |number| pay(100 + number, "000000")), expected);
    assert_eq!(at_once(2, |number| pay(200 + number, PAY_PASSWORD)), [LOCKED_OUT; 2]);
    let balance = node.get(&format!("/api/balance?user={}", hex_id(1)), None);
    assert_eq!(balance.body["balance_fen"], 960);
}

/// Places an order of a new merchant, and returns its id.
fn place_order(node: &Node, merchant: u128) -> Value {
    let merchant = hex_id(merchant);
    let registered =
        node.post("/api/merchant/register", &json!({ "merchant": merchant, "name": "Shop" }), None);
    let order = json!({ "merchant": merchant, "number": "1", "amount_fen": 10, "subject": "tea" });
    let placed = node.post("/api/merchant/orders", &order, registered.body["key"].as_str());
    assert_eq!(placed.status, 200, "{placed:?}");
    placed.body["order"]["order"].clone()
}

#[test]
fn a_booked_payment_is_never_reported_as_refused() {
    let mut node = start();
    let user = hex_id(1);
    let packet = json!({
        "user": user, "order": hex_id(7), "kind": "direct", "recipients": [hex_id(2)],
        "total_fen": 10, "shares": 1, "pay_password": PAY_PASSWORD,
    });
    let mut payments = vec![("/api/send", packet)];
    for (path, id) in [("/api/withdraw", 1), ("/api/top-up", 2)] {
        payments.push((
            path,
            json!({ "user": user, "id": hex_id(id), "amount_fen": 10, "password": PAY_PASSWORD }),
        ));
    }
    for merchant in [50, 1 << 112 | 50] {
        payments.push(("/api/pay", json!({ "user": user, "order": place_order(&node, merchant), "password": PAY_PASSWORD })));
    }

    let changes: [fn(&mut Node); 4] = [
        |_| {},
        |node| {
            let change = json!({ "user": hex_id(1), "current_password": PAY_PASSWORD, "password": "246802" });
            assert_eq!(node.post("/api/pay-password", &change, None).status, 200);
        },
        |node| assert!((1..9).any(|number| send(node, 1, number, "000000") == LOCKED_OUT)),
        |node| {
            node.restart(&["--open-registration", "--max-share-fen", "5"]);
            node.wait_until_ready();
        },
    ];
    for (step, change) in changes.into_iter().enumerate() {
        change(&mut node);
        for (path, payment) in &payments {
            let reply = node.post(path, payment, None);
            assert_eq!(reply.status, 200, "{path} after change {step}: {reply:?}");
        }
    }

    let (path, mut larger) = payments.swap_remove(1);
    larger["amount_fen"] = 11.into();
    assert_eq!(node.post(path, &larger, None).status, 403, "other terms are no repeat");
    assert_eq!(node.get(&format!("/api/balance?user={user}"), None).body["balance_fen"], 970);
}

#[test]
fn correct_sign_ins_at_once_lock_nobody_out_and_guesses_get_five_answers() {
    let node = start();
    let call = |path, password| {
        let form = json!({
            "username": "ann", "name": "Ann", "password": password, "recovery_code": "e".repeat(32),
        });
        code_of(&node, path, &form)
    };
    assert_eq!(call("/api/sign-up", "correct horse"), 0);
    // With one attempt left, a correct one that was counted would lock the others out.
    assert_eq!(at_once(4, |_| call("/api/sign-in", "a guess")), [SIGN_IN_FAILED; 4]);
    assert_eq!(at_once(8, |_| call("/api/sign-in", "correct horse")), [0; 8]);
    let expected = [vec![LOCKED_OUT; 3], vec![SIGN_IN_FAILED; 5]].concat();
    assert_eq!(at_once(8, |_| call("/api/sign-in", "a guess")), expected);
}

#[test]
fn payment_password_adds_no_log_entry_to_a_send() {
    const SENDS: u32 = 50;
    let node = start();
    let applied = || -> u32 {
        let page = node.get("/metrics", None).text;
        let samples =
            page.lines().filter(|line| line.starts_with("tercet_app_shard_applied_index"));
        samples.filter_map(|line| line.rsplit(' ').next()?.parse::<u32>().ok()).sum()
    };
    let [with_password, without] = [(1, PAY_PASSWORD), (2, "")].map(|(user, password)| {
        let before = applied();
        for number in 0..SENDS {
            assert_eq!(send(&node, user, 100 * user + u128::from(number), password), 0);
        }
        applied() - before
    });
    // Timers may add a few entries.
    assert!(
        without >= SENDS && with_password < without + SENDS / 2,
        "{SENDS} sends took {with_password} entries with a password, and {without} without"
    );
}
