//! The time that the state machine needs for a message. `cargo bench --bench queue_apply` runs
//! everything. Add `-- WORD` for only the benchmarks whose names contain the word.
//!
//! This measures only the apply step, which every replica does for every command. There is no log,
//! network or disk. The commit of the rows to a store in memory is measured separately.
#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::time::{Duration, Instant};

use bytes::Bytes;
use tercet_machine::{
    Answer, EntryWriter, Host, Layout, LogIndex, MemoryStore, RequestId, ShardId, TimestampMs,
};
use tercet_queue_core::{
    Attributes, Command, DeliveryNumber, Header, NewMessage, QueueId, QueueMachine, Reply,
    SettleAction,
};

const QUEUE: QueueId = QueueId(1);
const ROUNDS: usize = 4_000;

struct BenchShard {
    store: MemoryStore,
    host: Host<QueueMachine>,
    index: u64,
}

/// What the commands of one kind cost.
#[derive(Default)]
struct Cost {
    applying: Vec<Duration>,
    committing: Duration,
    rows: usize,
    row_bytes: usize,
}

impl BenchShard {
    fn new() -> Self {
        let store = MemoryStore::default();
        let host = store.host(ShardId(1)).expect("empty store");
        let mut shard = Self { store, host, index: 0 };
        let create = Command::CreateQueue {
            name: "q".to_owned(),
            attributes: Attributes::default(),
            token: 0,
        };
        shard.apply(&create, &mut Cost::default());
        shard
    }

    fn apply(&mut self, command: &Command, cost: &mut Cost) -> Reply {
        self.index += 1;
        let mut entry = EntryWriter::default();
        entry.push(RequestId::NONE, &tercet_machine::Command::Machine(command.to_bytes()));
        let entry = entry.finish(TimestampMs(1_700_000_000_000 + self.index), self.index);
        let start = Instant::now();
        let outcome = self.host.apply(&[(LogIndex(self.index), entry)], &self.store);
        cost.applying.push(start.elapsed());
        let outcome = outcome.expect("rows in memory can be read");
        let start = Instant::now();
        self.store.commit(&outcome.rows);
        cost.committing += start.elapsed();
        for (key, value) in outcome.rows.changes() {
            cost.rows += 1;
            cost.row_bytes += key.len() + value.map_or(0, Bytes::len);
        }
        match outcome.answers.first().and_then(|answers| answers.first()) {
            Some(Answer::Reply(reply)) => {
                Reply::from_bytes(reply).expect("a reply reads as it was written")
            }
            other => panic!("every command is answered, not with {other:?}"),
        }
    }
}

impl Cost {
    fn print(mut self, name: &str, batch: usize) {
        self.applying.sort_unstable();
        let ns_per_message =
            |time: Duration, count: usize| time.as_nanos() / u128::try_from(count).expect("small");
        println!(
            "{name:<28} {:>6} ns best {:>6} ns median | commit {:>5} ns | {:>2}.{:02} rows of {:>4} bytes in all",
            ns_per_message(self.applying[0], batch),
            ns_per_message(self.applying[self.applying.len() / 2], batch),
            ns_per_message(self.committing, ROUNDS * batch),
            self.rows / (ROUNDS * batch),
            self.rows * 100 / (ROUNDS * batch) % 100,
            self.row_bytes / (ROUNDS * batch),
        );
    }
}

fn receipts(reply: Reply) -> Vec<DeliveryNumber> {
    let Reply::Received { deliveries, .. } = reply else { panic!("unexpected reply {reply:?}") };
    deliveries.into_iter().map(|delivery| delivery.receipt).collect()
}

/// Sends, receives and acks batches in turn, with `waiting` batches in the queue.
fn measure(name: &str, batch: usize, waiting: usize, message: &NewMessage) {
    let words: Vec<String> =
        std::env::args().skip(1).filter(|word| !word.starts_with('-')).collect();
    if !words.iter().all(|word| name.contains(word)) {
        return;
    }
    let mut shard = BenchShard::new();
    let send = Command::Send { queue: QUEUE, messages: vec![message.clone(); batch] };
    let receive = Command::Receive {
        queue: QUEUE,
        count: u32::try_from(batch).expect("small"),
        lease_ms: None,
    };
    for _ in 0..waiting {
        shard.apply(&send, &mut Cost::default());
    }
    let (mut sending, mut receiving, mut acking) =
        (Cost::default(), Cost::default(), Cost::default());
    for _ in 0..ROUNDS {
        shard.apply(&send, &mut sending);
        let receipts = receipts(shard.apply(&receive, &mut receiving));
        shard.apply(&Command::settle_each(QUEUE, receipts, SettleAction::Ack), &mut acking);
    }
    sending.print(&format!("{name}: send"), batch);
    receiving.print(&format!("{name}: receive"), batch);
    acking.print(&format!("{name}: ack"), batch);
}

fn main() {
    let plain = NewMessage { body: Bytes::from(vec![7; 1_024]), ..NewMessage::default() };
    measure("64 at once", 64, 4, &plain);
    measure("one by one", 1, 64, &plain);
    measure("64 on 64,000", 64, 1_000, &plain);
    let header = Header { name: "kind".to_owned(), value: "red packet".to_owned() };
    measure("64 with a header", 64, 4, &NewMessage { headers: vec![header], ..plain.clone() });
    measure("64 of a group", 64, 4, &NewMessage { tenant: "one".to_owned(), ..plain });
}
