//! The merchants' JSON API: the list of orders, the reconciliation file, and what the payer's
//! statement shows of them.

use std::time::Duration;

use serde_json::{Value, json};

use crate::http_api::id;
use crate::node::Node;

const MERCHANT: u128 = 0x51;

/// The date in China at this time.
fn day_of(time_ms: u64) -> String {
    let epoch = humantime::parse_rfc3339("1970-01-01T08:00:00Z").expect("a time");
    humantime::format_rfc3339(epoch + Duration::from_millis(time_ms)).to_string()[..10].to_owned()
}

fn column(items: &Value, field: &str) -> Value {
    items.as_array().expect("a list").iter().map(|item| item[field].clone()).collect()
}

#[test]
fn orders_are_listed_and_the_reconciliation_file_matches_the_ledger() {
    let node = Node::start(&["--open-registration"]);
    let (user, merchant) = (id(1), id(MERCHANT));
    node.register(1, 10_000);
    node.post("/api/pay-password", &json!({ "user": user, "password": "135790" }), None);
    let key_of = |merchant| {
        let keys = node.post("/api/merchant/register", &json!({ "merchant": id(merchant) }), None);
        keys.body["key"].as_str().expect("a key").to_owned()
    };
    let (key, other_key) = (key_of(MERCHANT), key_of(0x52));
    let post = |call: &str, mut body: Value| {
        body["merchant"] = json!(merchant);
        let answer = node.post(&format!("/api/merchant/{call}"), &body, Some(&key));
        assert_eq!(answer.status, 200, "{call}: {answer:?}");
        answer.body
    };
    let get = |call: &str, query: &str, key: &str| {
        node.get(&format!("/api/merchant/{call}?merchant={merchant}&{query}"), Some(key))
    };
    for (number, fen) in [("A", 300), ("B,\"2\"", 450), ("C", 70)] {
        let placed =
            post("orders", json!({ "number": number, "amount_fen": fen, "subject": "tea" }));
        let pay = json!({ "user": user, "order": placed["order"]["order"], "password": "135790" });
        node.until("the payment arrives", || {
            node.post("/api/pay", &pay, None).body["is_arrived"] == true
        });
    }
    post("orders", json!({ "number": "D", "amount_fen": 1 }));
    post("close", json!({ "number": "D" }));
    post("refund", json!({ "number": "A", "refund": "R", "amount_fen": 100 }));
    node.until("the refund arrives", || {
        get("refund", "number=A&refund=R", &key).body["state"] == "arrived"
    });

    let first = get("orders", "limit=3", &key).body;
    assert_eq!(column(&first["orders"], "state"), json!(["closed", "paid", "paid"]));
    let next = first["next"].as_str().expect("a cursor");
    let rest = get("orders", &format!("limit=3&cursor={next}"), &key).body;
    assert_eq!(
        (column(&rest["orders"], "refunded_fen"), &rest["next"]),
        (json!([100]), &json!(""))
    );

    let placed_ms = rest["orders"][0]["placed_ms"].as_u64().expect("a time");
    let file_at = |time_ms| get("reconciliation", &format!("day={}", day_of(time_ms)), &key);
    // The test may run over midnight.
    let files = || file_at(placed_ms).text + &file_at(placed_ms + 86_400_000).text;
    node.until("the file has the refund", || files().contains("order_refunded"));
    let files = files();
    let rows: Vec<&str> = files.lines().filter(|row| row.starts_with("order_")).collect();
    let expected = ["\"A\",300,300", "\"B,\"\"2\"\"\",450,750", "\"C\",70,820", "\"A\",-100,720"];
    let ends: Vec<&str> = rows.iter().filter_map(|row| row.splitn(5, ',').nth(4)).collect();
    assert_eq!(ends, expected, "{files}");
    let last = files.lines().find(|row| row.starts_with("interim,"));
    assert!(last.is_some_and(|row| row.ends_with(",0,720")), "{files}");
    let before = file_at(placed_ms - 86_400_000).text;
    assert!(before.contains("\nclosing,") && !before.contains("order_"), "{before}");
    assert_eq!(file_at(placed_ms + 2 * 86_400_000).refusal(), (400, 20_042));
    for call in ["orders", "reconciliation"] {
        assert_eq!(get(call, "day=2026-01-01", &other_key).refusal(), (401, 20_004), "{call}");
    }

    let statement = |query: &str| node.get(&format!("/api/statement?user={user}&{query}"), None);
    let lines = statement("category=orders").body["lines"].clone();
    assert_eq!(column(&lines, "order_number"), json!(["A", "C", "B,\"2\"", "A"]));
    assert_eq!(column(&lines, "amount_fen"), json!([100, -70, -450, -300]));
    assert_eq!(column(&statement("category=transfers").body["lines"], "kind"), json!(["funded"]));
    assert_eq!(statement(&format!("from_ms={}", placed_ms + 86_400_000)).body["lines"], json!([]));
    assert_eq!(statement("category=none").refusal(), (400, 20_002));
}
