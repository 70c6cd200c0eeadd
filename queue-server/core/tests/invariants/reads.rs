//! Reads: lists, peeks and bodies. They change nothing.

use bytes::Bytes;
use tercet_machine::{
    BodyRef, MemoryStore, RowSource, RowVisitor, ScanRange, StoreFailure, TimestampMs,
};
use tercet_queue_core::{
    Attributes, Command, DeadLetterCount, Header, MessageId, NewMessage, PeekState, QueueId, Reply,
    SearchCandidates, SearchFilter, SearchQuery, SettleAction, matches_search,
};

use crate::test_shard::{START, TestShard, message, with_dead_letter_queue};

fn peek(test: &TestShard, queue: QueueId, state: PeekState) -> Vec<(String, Option<TimestampMs>)> {
    let peeked = test.peek(queue, state);
    peeked.into_iter().map(|peeked| (test.body(peeked.message.id), peeked.until)).collect()
}

fn bodies(test: &TestShard, queue: QueueId, state: PeekState) -> Vec<String> {
    peek(test, queue, state).into_iter().map(|(body, _)| body).collect()
}

#[test]
fn queue_names_are_sorted_and_a_search_ignores_case() {
    let mut test = TestShard::new();
    for name in ["Orders-eu", "orders-us", "mails", "OrderBook"] {
        test.create(name, Attributes::default());
    }
    let table: [(&str, &[&str]); 4] = [
        ("", &["OrderBook", "Orders-eu", "mails", "orders-us"]),
        ("ORDERS", &["Orders-eu", "orders-us"]),
        ("book", &["OrderBook"]),
        ("nothing", &[]),
    ];
    for (search, expected) in table {
        let names = test.machine().queue_names().map(|(_, name)| name);
        let found: Vec<&str> = names.filter(|name| matches_search(name, search)).collect();
        assert_eq!(found, expected, "{search}");
    }
}

#[test]
fn peek_lists_messages_by_state() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.send(
        queue,
        &[("a", 0), ("b", 0), ("c", 0), ("d", 0), ("e", 0), ("late", 90_000), ("soon", 10_000)],
    );
    let deliveries = test.receive(queue, 3, 30_000);
    test.release(queue, deliveries[2].receipt, 50_000);
    let before = test.machine().clone();
    assert_eq!(bodies(&test, queue, PeekState::Visible), ["d", "e"]);
    let until = Some(START.plus(30_000));
    assert_eq!(
        peek(&test, queue, PeekState::Leased),
        [("a".to_owned(), until), ("b".to_owned(), until)]
    );
    assert_eq!(bodies(&test, queue, PeekState::Delayed), ["c", "soon", "late"]);
    assert_eq!(test.machine(), &before);
}

#[test]
fn bodies_of_a_receive_can_be_read() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let headers = vec![Header { name: "trace".to_owned(), value: "7".to_owned() }];
    let new = NewMessage {
        body: Bytes::from_static(b"body"),
        headers: headers.clone(),
        ..NewMessage::default()
    };
    let reply = test.run(&Command::Send { queue, messages: vec![new.clone(), new] });
    let Reply::Sent { ids, first_seq, .. } = reply else { panic!("unexpected reply {reply:?}") };
    let seqs: Vec<u64> =
        test.receive(queue, 9, 1_000).iter().map(|delivery| delivery.seq).collect();
    assert_eq!(seqs, [first_seq, first_seq + 1]);
    let rows = test
        .machine()
        .messages(&test.store, queue, &[seqs[1], 99, seqs[0]])
        .expect("rows can be read");
    let found: Vec<_> = rows.iter().map(|row| row.as_ref().map(|row| row.id)).collect();
    assert_eq!(found, [Some(ids[1]), None, Some(ids[0])]);
    let row = rows[0].as_ref().expect("it was found");
    assert_eq!((&row.headers, row.body_bytes, row.sent, &row.origin), (&headers, 4, START, &None));
}

#[test]
fn oldest_visible_message_shows_the_lag() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let oldest = |test: &TestShard| {
        test.machine().oldest_visible(&test.store, queue).expect("rows can be read")
    };
    assert_eq!(oldest(&test), None);
    test.send(queue, &[("a", 0)]);
    test.advance_ms(10);
    test.send(queue, &[("b", 0)]);
    assert_eq!(oldest(&test), Some(START));
    test.receive(queue, 1, 1_000);
    assert_eq!(oldest(&test), Some(START.plus(10)));
}

#[test]
fn dead_letter_queue_lists_its_sources() {
    let mut test = TestShard::new();
    test.create("dead", Attributes::default());
    let second = test.create("b", with_dead_letter_queue("dead", DeadLetterCount::Failed, 1));
    let first = test.create("a", with_dead_letter_queue("dead", DeadLetterCount::Received, 1));
    assert_eq!(test.machine().dead_letter_sources("dead"), [first, second]);
    assert_eq!(test.machine().dead_letter_sources("a"), []);
    let remote_policy = tercet_queue_core::DeadLetterPolicy {
        shard: Some(tercet_machine::ShardId(8)),
        queue: "dead".to_owned(),
        count: DeadLetterCount::Failed,
        limit: 1,
    };
    let far = test
        .create("far", Attributes { dead_letter: Some(remote_policy), ..Attributes::default() });
    assert_eq!(test.machine().dead_letter_sources("dead"), [first, second, far]);
}

#[test]
fn search_returns_one_page() {
    let (mut test, queue) =
        TestShard::with_queue(Attributes { max_message_bytes: 1 << 20, ..Attributes::default() });
    let large = NewMessage { body: Bytes::from(vec![b'x'; 1 << 20]), ..NewMessage::default() };
    for _ in 0..2 {
        test.run(&Command::Send { queue, messages: vec![large.clone(); 10] });
    }
    let search = |after| {
        let found = test.machine().search(
            &test.store,
            queue,
            SearchQuery { state: PeekState::Visible, filter: &SearchFilter::default() },
            after,
            128,
        );
        found.expect("rows can be read")
    };
    let first = search(None);
    assert_eq!((first.messages.len(), search(first.next).messages.len()), (2, 2));
}

/// Rows without access to bodies.
struct RowsOnly<'a>(&'a MemoryStore);

impl RowSource for RowsOnly<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreFailure> {
        self.0.get(key)
    }

    fn scan_range(&self, range: ScanRange<'_>, visit: RowVisitor<'_>) -> Result<(), StoreFailure> {
        self.0.scan_range(range, visit)
    }

    fn body(&self, body: BodyRef) -> Result<Option<Bytes>, StoreFailure> {
        Err(StoreFailure::new(format!("body {} is read", body.0)))
    }
}

#[test]
fn search_reads_bodies_without_the_state_machine() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    test.run(&Command::Send { queue, messages: vec![message("one", 0), message("two", 0)] });
    let filter =
        SearchFilter { body_contains: Some(Bytes::from_static(b"tw")), ..SearchFilter::default() };
    let query = SearchQuery { state: PeekState::Visible, filter: &filter };
    let (rows, mut candidates) = (RowsOnly(&test.store), SearchCandidates::default());
    let has_more = test.machine().add_candidates(&rows, queue, query, None, 9, &mut candidates);
    assert!(!has_more.expect("no body is read"));
    let found = candidates.search(&test.store, &filter, 9);
    assert_eq!(found.expect("bodies can be read").messages.len(), 1);
}

#[test]
fn search_reads_in_steps_and_skips_nothing_if_entries_are_applied_between_them() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    for _ in 0..11 {
        let mut messages = vec![message("hay", 0); 99];
        messages.push(message("needle", 0));
        test.run(&Command::Send { queue, messages });
    }
    let body_contains = Some(Bytes::from_static(b"needle"));
    let filter = SearchFilter { body_contains, ..SearchFilter::default() };
    let query = SearchQuery { state: PeekState::Visible, filter: &filter };
    let mut candidates = SearchCandidates::default();
    let mut steps = 1;
    while test
        .machine()
        .add_candidates(&test.store, queue, query, None, 20, &mut candidates)
        .expect("rows can be read")
    {
        steps += 1;
        test.run(&Command::Receive { queue, count: 10, lease_ms: None });
    }
    assert_eq!(steps, 8, "1,000 rows, at most 128 in a step");
    let first = candidates.search(&test.store, &filter, 20).expect("bodies can be read");
    let rest = test.machine().search(&test.store, queue, query, first.next, 20);
    assert_eq!((first.messages.len(), rest.expect("rows can be read").messages.len()), (10, 1));
}

/// Pages through a queue by 100 messages, and calls `between_pages` after each page. Returns the
/// ids.
fn peek_all(
    test: &mut TestShard,
    queue: QueueId,
    mut between_pages: impl FnMut(&mut TestShard),
) -> Vec<MessageId> {
    let (mut seen_ids, mut after) = (Vec::new(), None);
    loop {
        let query = SearchQuery { state: PeekState::Visible, filter: &SearchFilter::default() };
        let page = test.machine().search(&test.store, queue, query, after, 100);
        let page = page.expect("rows can be read");
        seen_ids.extend(page.messages.iter().map(|peeked| peeked.message.id));
        after = page.next;
        if after.is_none() {
            return seen_ids;
        }
        between_pages(test);
    }
}

#[test]
fn paged_peek_ends_and_shows_every_remaining_message() {
    let (mut test, queue) = TestShard::with_queue(Attributes::default());
    let mut ids = Vec::new();
    for _ in 0..103 {
        let messages = vec![message("x", 0); 100];
        let Reply::Sent { ids: sent, .. } =
            test.run_without_reload(&Command::Send { queue, messages })
        else {
            panic!("messages are sent")
        };
        ids.extend(sent);
    }
    assert_eq!(peek_all(&mut test, queue, |_| {}), ids, "10,300 messages");
    let mut consumed = 0;
    let seen_ids = peek_all(&mut test, queue, |test| {
        let receive = Command::Receive { queue, count: 60, lease_ms: Some(60_000) };
        let Reply::Received { deliveries, .. } = test.run_without_reload(&receive) else { return };
        consumed += deliveries.len();
        let receipts = deliveries.iter().map(|delivery| delivery.receipt);
        test.run_without_reload(&Command::settle_each(queue, receipts, SettleAction::Ack));
    });
    let missed = ids[consumed..].iter().filter(|id| !seen_ids.contains(id)).count();
    assert_eq!((consumed > 5_000, missed), (true, 0));
}
