//! Tests of client sessions: repeated requests get their first reply, and the session table stays
//! within its limits. The window of a session is the range of requests for which it caches the
//! replies.

use bytes::Bytes;
use tercet_machine::limits::{
    MAX_SESSION_REPLY_BYTES, MAX_SESSIONS, SESSION_IDLE_MS, SESSION_REPLY_OVERHEAD_BYTES,
    SESSION_WINDOW,
};
use tercet_machine::{Answer, Command, RequestId, SessionRefusal, SystemCommand, key_hash};

use crate::counter::{CounterCommand, TestHost, command, entry, reply};

/// The caller of most tests.
const OWNER: u64 = 7;
/// The key prefixes of session rows and of cached-reply rows.
const SESSION_PREFIX: u8 = 0x01;
const REPLIES_PREFIX: u8 = 0x02;

fn open_session(id: u64, owner: u64) -> (RequestId, Command) {
    (RequestId::NONE, Command::System(SystemCommand::OpenSession { id, owner }))
}

/// Opens a session of `OWNER`. Its id is the index of the entry.
fn open(host: &mut TestHost, now: u64) -> u64 {
    let id = host.index + 1;
    let opened = host.apply(now, RequestId::NONE, &open_session(id, OWNER).1);
    assert_eq!(opened, Answer::Reply(Bytes::copy_from_slice(&id.to_be_bytes())));
    id
}

fn id(session: u64, sequence: u64) -> RequestId {
    RequestId { session, sequence, owner: OWNER, digest: 1 }
}

fn add(host: &mut TestHost, session: u64, sequence: u64) -> Answer {
    host.apply(1_000, id(session, sequence), &command(CounterCommand::Add(1)))
}

#[test]
fn repeated_request_gets_the_first_reply_and_is_not_applied() {
    let mut host = TestHost::new();
    let session = open(&mut host, 1);
    let first = add(&mut host, session, 1);
    let second = add(&mut host, session, 2);
    assert_eq!(add(&mut host, session, 1), first);
    host.reload();
    assert_eq!(add(&mut host, session, 1), first, "after a restart");
    assert_eq!(add(&mut host, session, 2), second);
    assert_eq!(reply(&add(&mut host, session, 3)).sum, 3, "only three requests were applied");
}

#[test]
fn request_repeated_within_one_entry_gets_the_first_reply() {
    let mut host = TestHost::new();
    let session = open(&mut host, 1);
    let twice = (id(session, 1), command(CounterCommand::Add(5)));
    let answers = host.apply_batch(&[entry(2, &[twice.clone(), twice])]).answers;
    assert_eq!(answers[0][0], answers[0][1]);
    assert_eq!(reply(&answers[0][0]).sum, 5);
}

#[test]
fn requests_can_arrive_out_of_order_within_the_window() {
    let mut host = TestHost::new();
    let session = open(&mut host, 1);
    for (sequence, sum) in [(3, 1), (1, 2), (2, 3)] {
        assert_eq!(reply(&add(&mut host, session, sequence)).sum, sum);
    }
}

#[test]
fn requests_older_than_the_window_are_refused() {
    let mut host = TestHost::new();
    let session = open(&mut host, 1);
    let window = SESSION_WINDOW as u64;
    for sequence in 1..=window + 2 {
        add(&mut host, session, sequence);
    }
    for sequence in [1, 2] {
        assert_eq!(
            add(&mut host, session, sequence),
            Answer::Refused(SessionRefusal::RequestTooOld),
            "{sequence}"
        );
    }
    assert_eq!(reply(&add(&mut host, session, 3)).sum, 3, "the oldest reply is still cached");
    host.reload();
    assert_eq!(
        add(&mut host, session, 2),
        Answer::Refused(SessionRefusal::RequestTooOld),
        "after a restart"
    );
}

/// An entry with one request for each sequence number.
fn additions(session: u64, sequences: std::ops::RangeInclusive<u64>) -> Bytes {
    let requests =
        sequences.map(|sequence| (id(session, sequence), command(CounterCommand::Add(1))));
    entry(1_000, &requests.collect::<Vec<_>>())
}

fn reply_rows(host: &TestHost) -> Vec<String> {
    rows(host, REPLIES_PREFIX)
}

/// The rows with this first byte, keys and values as hexadecimal digits.
fn rows(host: &TestHost, first_byte: u8) -> Vec<String> {
    let mut rows = Vec::new();
    let (from, to) = ([first_byte], tercet_machine::prefix_end(&[first_byte]));
    let mut visit = |key: &[u8], value: &[u8]| {
        rows.push(key.iter().chain(value).map(|byte| format!("{byte:02x}")).collect());
        true
    };
    tercet_machine::RowSource::scan(&host.store, &from, &to, &mut visit)
        .expect("memory does not fail");
    rows
}

#[test]
fn replies_of_one_entry_share_a_row_until_the_last_leaves_the_window() {
    let mut host = TestHost::new();
    let session = open(&mut host, 1);
    let window = SESSION_WINDOW as u64;
    host.apply_batch(&[additions(session, 1..=2)]);
    assert_eq!(reply_rows(&host).len(), 1, "two replies, one row");
    host.apply_batch(&[
        additions(session, 3..=window),
        additions(session, window + 1..=window + 1),
    ]);
    assert_eq!(reply_rows(&host).len(), 3, "replies 1 and 2 share a row, and 2 is in the window");
    host.reload();
    assert_eq!(
        add(&mut host, session, 1),
        Answer::Refused(SessionRefusal::RequestTooOld),
        "request 1 is outside the window, although its row exists"
    );
    assert_eq!(reply(&add(&mut host, session, 2)).sum, 2);
    host.apply_batch(&[additions(session, window + 2..=window + 2)]);
    assert_eq!(reply_rows(&host).len(), 3, "the row of 1 and 2 is deleted, the newest is added");
    assert_eq!(reply(&add(&mut host, session, window)).sum, window);
}

#[cfg(feature = "slow")]
#[test]
fn a_session_that_retains_many_reply_rows_does_not_evict_other_sessions() {
    let mut host = TestHost::new();
    let (quiet, greedy) = (open(&mut host, 1), open(&mut host, 1));
    let first = add(&mut host, quiet, 1);
    // Each entry is full of requests. One of them has a very high sequence number, so its reply
    // stays in the window and keeps the entry's whole row of replies from being deleted.
    let (low_per_entry, high) = (4_095_u64, 1_u64 << 40);
    for round in 0..200 {
        let low = round * low_per_entry + 1..=(round + 1) * low_per_entry;
        let requests = low.chain([high + round]).map(|sequence| id(greedy, sequence));
        let commands: Vec<_> =
            requests.map(|request| (request, command(CounterCommand::Add(1)))).collect();
        host.apply_batch(&[entry(1_000, &commands)]);
    }
    assert_eq!(add(&mut host, quiet, 1), first, "the other session still exists");
    host.reload();
    assert_eq!(add(&mut host, quiet, 1), first, "after a restart");
}

#[test]
fn replies_have_golden_bytes() {
    let mut host = TestHost::new();
    let session = open(&mut host, 1);
    host.apply_batch(&[additions(session, 7..=8)]);
    let golden = concat!(
        "02",
        "0000000000000001",
        "0000000000000002",
        "00000002",
        "0000000000000007",
        "0000000000000001",
        "00000018",
        "000000000000000100000000000003e876383155592e09e4",
        "0000000000000008",
        "0000000000000001",
        "00000018",
        "000000000000000200000000000003e8b78e3ce6f3c3fbc3",
    );
    assert_eq!(reply_rows(&host), [golden]);
}

#[test]
fn unknown_session_is_refused() {
    let mut host = TestHost::new();
    assert_eq!(add(&mut host, 99, 1), Answer::Refused(SessionRefusal::RequestTooOld));
}

/// Opens many sessions and returns the last answer.
fn open_many(host: &mut TestHost, owner: u64, ids: std::ops::Range<u64>) -> Answer {
    let openings: Vec<_> = ids.map(|id| open_session(id, owner)).collect();
    let entries: Vec<_> = openings.chunks(4_000).map(|chunk| entry(2, chunk)).collect();
    let answers = host.apply_batch(&entries).answers;
    answers.into_iter().flatten().next_back().expect("each command has an answer")
}

#[cfg(feature = "slow")]
#[test]
fn one_caller_gets_at_most_half_of_the_sessions() {
    let (mut host, max) = (TestHost::new(), MAX_SESSIONS as u64);
    let refused = Answer::Refused(SessionRefusal::TooManySessions);
    assert_eq!(open_many(&mut host, 1, max..2 * max), refused, "caller 1 gets half of the table");
    assert_eq!(rows(&host, SESSION_PREFIX).len(), MAX_SESSIONS / 2);
    assert_eq!(
        open_many(&mut host, 2, 2 * max..3 * max),
        refused,
        "caller 2 gets half of the rest"
    );
    assert_eq!(rows(&host, SESSION_PREFIX).len(), MAX_SESSIONS / 4 * 3);
    let first = open(&mut host, 3);
    assert_eq!(reply(&add(&mut host, first, 1)).sum, 1, "another caller can open a session");
    host.reload();
    assert_eq!(
        host.apply(3, RequestId::NONE, &open_session(3 * max, 1).1),
        refused,
        "after a restart"
    );
}

#[test]
fn full_table_replaces_only_a_session_that_was_idle_for_an_hour() {
    let mut host = TestHost::new();
    let first = open(&mut host, 1);
    open_many(&mut host, OWNER, 10..MAX_SESSIONS as u64);
    let open_another =
        |host: &mut TestHost, now| host.apply(now, RequestId::NONE, &open_session(5, OWNER).1);
    let refused = open_another(&mut host, SESSION_IDLE_MS);
    assert_eq!(refused, Answer::Refused(SessionRefusal::TooManySessions));
    let opened = open_another(&mut host, 1 + SESSION_IDLE_MS);
    assert!(matches!(opened, Answer::Reply(_)), "the idle session is replaced: {opened:?}");
    assert_eq!(add(&mut host, first, 1), Answer::Refused(SessionRefusal::RequestTooOld));
    assert_eq!(reply(&add(&mut host, 10, 1)).sum, 1, "the second oldest session still exists");
}

#[test]
fn other_callers_cannot_use_a_session() {
    let mut host = TestHost::new();
    let session = open(&mut host, 1);
    let first = add(&mut host, session, 1);
    let too_old = Answer::Refused(SessionRefusal::RequestTooOld);
    // Another caller can neither read a reply, nor store one, nor move the window.
    for sequence in [1, 2, 1 << 63] {
        let foreign = RequestId { owner: OWNER + 1, ..id(session, sequence) };
        assert_eq!(
            host.apply(1_000, foreign, &command(CounterCommand::Add(9))),
            too_old,
            "{sequence}"
        );
        assert!(!host.host.is_new(foreign));
        assert_eq!(host.host.cached_reply(foreign, &host.store), Ok(None));
    }
    // Opening the session again does not change its owner.
    host.apply(1_000, RequestId::NONE, &open_session(session, OWNER + 1).1);
    assert_eq!(add(&mut host, session, 1), first);
    assert_eq!(reply(&add(&mut host, session, 2)).sum, 2);
    host.reload();
    let foreign = RequestId { owner: OWNER + 1, ..id(session, 1) };
    assert_eq!(
        host.apply(1_000, foreign, &command(CounterCommand::Add(9))),
        too_old,
        "after a restart"
    );
}

#[test]
fn reused_request_id_is_refused() {
    let mut host = TestHost::new();
    let session = open(&mut host, 1);
    let first = add(&mut host, session, 1);
    let other = RequestId { digest: 2, ..id(session, 1) };
    let reused = Answer::Refused(SessionRefusal::RequestIdReused);
    assert_eq!(host.apply(1_000, other, &command(CounterCommand::Add(9))), reused);
    assert_eq!(host.host.cached_reply(other, &host.store), Ok(None));
    let both = [
        (id(session, 2), command(CounterCommand::Add(1))),
        (RequestId { sequence: 2, ..other }, command(CounterCommand::Add(9))),
    ];
    assert_eq!(host.apply_batch(&[entry(1_000, &both)]).answers[0][1], reused, "within one entry");
    assert_eq!(add(&mut host, session, 1), first, "the first request keeps its reply");
    assert_eq!(reply(&add(&mut host, session, 3)).sum, 3, "nothing else was applied");
}

#[cfg(feature = "slow")]
#[test]
fn replies_of_one_caller_do_not_evict_sessions_of_other_callers() {
    let mut host = TestHost::new();
    let session = open(&mut host, 1);
    let first = add(&mut host, session, 1);
    // Each session has a full window. Together they exceed the limit of the shard.
    const ENCODED_REPLY_BYTES: usize = 44;
    let bytes = SESSION_WINDOW * (SESSION_REPLY_OVERHEAD_BYTES + ENCODED_REPLY_BYTES);
    let sessions = 10..11 + (MAX_SESSION_REPLY_BYTES / bytes) as u64;
    open_many(&mut host, OWNER + 1, sessions.clone());
    for greedy in sessions.clone() {
        let requests = (1..=SESSION_WINDOW as u64)
            .map(|sequence| RequestId { owner: OWNER + 1, ..id(greedy, sequence) });
        let commands: Vec<_> =
            requests.map(|request| (request, command(CounterCommand::Add(1)))).collect();
        host.apply_batch(&[entry(2_000 + greedy, &commands)]);
    }
    let evicted = RequestId { owner: OWNER + 1, ..id(10, 1) };
    assert_eq!(
        host.apply(9_000, evicted, &command(CounterCommand::Add(1))),
        Answer::Refused(SessionRefusal::RequestTooOld),
        "the greedy caller lost one of its sessions"
    );
    assert_eq!(add(&mut host, session, 1), first);
    // The greedy caller exceeds the limit again, with an entry that uses all of its sessions.
    let mut commands = Vec::new();
    for greedy in sessions {
        for sequence in 1..=3 {
            let request =
                RequestId { owner: OWNER + 1, ..id(greedy, SESSION_WINDOW as u64 + sequence) };
            commands.push((request, command(CounterCommand::Add(1))));
        }
    }
    host.apply_batch(&[entry(10_000, &commands)]);
    assert_eq!(add(&mut host, session, 1), first, "while all greedy sessions are in use");
}

#[test]
fn hashes_never_change() {
    let hashes = [&b""[..], b"a", b"12345678", b"123456789"].map(key_hash);
    assert_eq!(hashes, [0, 3062123152406812917, 12849706970574680933, 15170514704806980848]);
}

#[test]
fn refusals_have_fixed_numbers() {
    let table = [
        (SessionRefusal::RequestTooOld, 1, "too old"),
        (SessionRefusal::TooManySessions, 2, "too many open sessions"),
        (SessionRefusal::RequestIdReused, 3, "used for a different request"),
    ];
    for (refusal, number, text) in table {
        assert_eq!(refusal as u16, number);
        assert!(refusal.to_string().contains(text), "{refusal}");
    }
}
