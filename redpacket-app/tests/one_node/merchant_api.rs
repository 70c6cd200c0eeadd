//! The merchants' JSON API: the list of orders, the reconciliation file (a CSV file of one day's
//! payments and refunds), and how orders appear in the payer's statement.

use std::time::Duration;

use serde_json::{Value, json};

use crate::codes::{
    BAD_FIELD, BAD_FORM, BAD_ID, BAD_TOKEN, DAY_INVALID, ID_REUSED, MERCHANT_NAME_INVALID,
    RETURN_URL_INVALID, SUBJECT_TOO_LONG, from_ledger,
};
use crate::http_api::hex_id;
use crate::node::Node;

const MERCHANT: u128 = 0x51;
const DAY_MS: u64 = 86_400_000;

/// The date in China at this time.
fn day_of(time_ms: u64) -> String {
    let epoch = humantime::parse_rfc3339("1970-01-01T08:00:00Z").expect("a time");
    humantime::format_rfc3339(epoch + Duration::from_millis(time_ms)).to_string()[..10].to_owned()
}

/// The values of one field in an array of objects.
fn column(items: &Value, field: &str) -> Value {
    items.as_array().expect("a list").iter().map(|item| item[field].clone()).collect()
}

#[test]
fn orders_are_listed_and_the_reconciliation_file_matches_the_ledger() {
    let node = Node::start(&["--open-registration"]);
    let (user, merchant) = (hex_id(1), hex_id(MERCHANT));
    node.register(1, 10_000);
    node.post("/api/pay-password", &json!({ "user": user, "password": "135790" }), None);
    let key_of = |merchant| {
        let form = json!({ "merchant": hex_id(merchant), "name": format!("Shop {merchant:x}") });
        let keys = node.post("/api/merchant/register", &form, None);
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
        node.wait_until("the payment arrives", || {
            node.post("/api/pay", &pay, None).body["is_arrived"] == true
        });
    }
    post("orders", json!({ "number": "D", "amount_fen": 1 }));
    post("close", json!({ "number": "D" }));
    post("refund", json!({ "number": "A", "refund": "R", "amount_fen": 100 }));
    node.wait_until("the refund arrives", || {
        get("refund", "number=A&refund=R", &key).body["state"] == "arrived"
    });

    let first_page = get("orders", "limit=3", &key).body;
    assert_eq!(column(&first_page["orders"], "state"), json!(["closed", "paid", "paid"]));
    let next = first_page["next"].as_str().expect("a cursor");
    let second_page = get("orders", &format!("limit=3&cursor={next}"), &key).body;
    assert_eq!(
        (column(&second_page["orders"], "refunded_fen"), &second_page["next"]),
        (json!([100]), &json!(""))
    );

    let placed_ms = second_page["orders"][0]["placed_ms"].as_u64().expect("a time");
    let file_at = |time_ms| get("reconciliation", &format!("day={}", day_of(time_ms)), &key);
    // Read the next day's file too, because the test may run past midnight.
    let files = || file_at(placed_ms).text + &file_at(placed_ms + DAY_MS).text;
    node.wait_until("the file has the refund", || files().contains("order_refunded"));
    let files = files();
    let rows: Vec<&str> = files.lines().filter(|row| row.starts_with("order_")).collect();
    // The last columns are the order number, the amount, the balance and the refund number.
    let expected =
        [r#""A",300,300,"#, r#""B,""2""",450,750,"#, r#""C",70,820,"#, r#""A",-100,720,"R""#];
    let last_columns: Vec<&str> = rows.iter().filter_map(|row| row.splitn(5, ',').nth(4)).collect();
    assert_eq!(last_columns, expected, "{files}");
    let interim_row = files.lines().find(|row| row.starts_with("interim,"));
    assert!(interim_row.is_some_and(|row| row.ends_with(",0,720,")), "{files}");
    let previous_day = file_at(placed_ms - DAY_MS).text;
    assert!(
        previous_day.contains("\nclosing,") && !previous_day.contains("order_"),
        "{previous_day}"
    );
    assert_eq!(file_at(placed_ms + 2 * DAY_MS).status_and_code(), (400, DAY_INVALID));
    for call in ["orders", "reconciliation"] {
        assert_eq!(
            get(call, "day=2026-01-01", &other_key).status_and_code(),
            (401, BAD_TOKEN),
            "{call}"
        );
    }

    let statement = |query: &str| node.get(&format!("/api/statement?user={user}&{query}"), None);
    let lines = statement("category=orders").body["lines"].clone();
    assert_eq!(column(&lines, "order_number"), json!(["A", "C", "B,\"2\"", "A"]));
    assert_eq!(column(&lines, "merchant_name"), json!(vec!["Shop 51"; 4]));
    assert_eq!(column(&lines, "amount_fen"), json!([100, -70, -450, -300]));
    assert_eq!(column(&statement("category=transfers").body["lines"], "kind"), json!(["funded"]));
    assert_eq!(statement(&format!("from_ms={}", placed_ms + DAY_MS)).body["lines"], json!([]));
    assert_eq!(statement("category=none").status_and_code(), (400, BAD_FIELD));

    post("refund", json!({ "number": "A", "refund": "Q", "amount_fen": 1 }));
    let first = get("refunds", "number=A&limit=1", &key).body;
    let next = first["next"].as_str().expect("a cursor");
    let rest = get("refunds", &format!("number=A&cursor={next}"), &key).body;
    let numbers = [&first, &rest].map(|page| column(&page["refunds"], "refund"));
    assert_eq!((numbers, &rest["next"]), ([json!(["R"]), json!(["Q"])], &json!("")));
    assert_eq!(get("refunds", "number=D", &key).body["refunds"], json!([]));
}

#[test]
fn payer_sees_the_name_and_return_address_that_a_program_has_registered() {
    let node = Node::start(&["--open-registration"]);
    node.register(1, 0);
    let post = |call: &str, mut body: Value, key: Option<&str>| {
        body["merchant"] = json!(hex_id(MERCHANT));
        node.post(&format!("/api/merchant/{call}"), &body, key)
    };
    for (form, code) in [
        (json!({}), MERCHANT_NAME_INVALID),
        (json!({ "name": "Tea", "return_url": "javascript:alert(1)" }), RETURN_URL_INVALID),
        (json!({ "name": "Tea", "attach": "x" }), BAD_FORM),
    ] {
        assert_eq!(post("register", form, None).status_and_code(), (400, code));
    }
    let url = "https://tea.example/back";
    let keys = post("register", json!({ "name": "Tea", "return_url": url }), None).body;
    let place = |field: &str, value: &str| {
        let uuid = "123e4567-e89b-12d3-a456-426614174000";
        post(
            "orders",
            json!({ "number": uuid, "amount_fen": 1, field: value }),
            keys["key"].as_str(),
        )
    };
    assert_eq!(place("return_url", "https://evil.example").status_and_code(), (400, BAD_FORM));
    assert_eq!(place("subject", &"茶".repeat(43)).status_and_code(), (400, SUBJECT_TOO_LONG));
    let placed = place("subject", "tea").body;
    let order = placed["order"]["order"].as_str().expect("an id");
    for (change, expected) in [
        (json!({}), ["Tea", url]),
        (json!({ "name": "Cake" }), ["Cake", url]),
        (json!({ "return_url": "" }), ["Cake", ""]),
    ] {
        assert_eq!(post("register", change, None).body, keys);
        let shown = node.get(&format!("/api/pay?user={}&order={order}", hex_id(1)), None).body;
        assert_eq!(["merchant_name", "return_url"].map(|field| &shown["order"][field]), expected);
    }
}

#[test]
fn a_late_copy_of_a_registration_undoes_no_later_one() {
    let node = Node::start(&["--open-registration"]);
    let merchant = hex_id(MERCHANT);
    let register = |id: &str, name: &str| {
        let form = json!({ "merchant": merchant, "id": id, "name": name, "renew_keys": true });
        node.post("/api/merchant/register", &form, None)
    };

    let first = register(&hex_id(1), "Tea shop").body;
    let second = register(&hex_id(2), "Tea house").body;
    assert_ne!(first["key"], second["key"]);
    assert_eq!(register(&hex_id(1), "Tea shop").body, second, "a repeat returns the current keys");
    assert_eq!(register(&hex_id(2), "Tea room").status_and_code().1, from_ledger(ID_REUSED));
    assert_eq!(register("2", "Tea room").status_and_code().1, BAD_ID);

    let order = json!({ "merchant": merchant, "number": "A", "amount_fen": 1 });
    let placed = node.post("/api/merchant/orders", &order, second["key"].as_str());
    assert_eq!(placed.body["order"]["merchant_name"], "Tea house", "{placed:?}");
}
