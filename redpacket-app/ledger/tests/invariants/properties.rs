//! Property tests with random operations. The state machine must match the reference model in
//! `model.rs`, and every audit must succeed.

use proptest::prelude::*;
use redpacket_ledger::limits::MAX_KEYS_PER_OPERATION;
use redpacket_ledger::{
    BatchItem, Command, Currency, Effect, LedgerMachine, Operation, OperationResult, Reply,
};
use tercet_machine::{
    Answer as HostAnswer, EntryWriter, Host, Layout, LogIndex, Machine as _, MemoryStore,
    RequestId, ShardId, TimestampMs,
};

use crate::model::{Model, effect_name};
use crate::shard::{
    ANN, BEN, HERE, SHOP, Shard, THERE, UNLINKED, credit, cross_shard_transfer, fund, hold, open,
    pay, post, refund, restrict, settle, share, transfer, void, withdraw,
};

const OPEN_ACCOUNTS: [u128; 3] = [ANN, BEN, SHOP];

/// Few ids and accounts, so that operations conflict. Account 4 does not exist.
fn operations() -> impl Strategy<Value = Operation> {
    let (id, account, fen) = (|| 1_u128..12, || 1_u128..5, || 1_i64..60);
    let shard = prop_oneof![3 => Just(HERE), 1 => Just(THERE)];
    prop_oneof![
        3 => (id(), account(), fen()).prop_map(|(id, account, fen)| fund(id, account, fen * 4)),
        1 => (id(), account(), fen()).prop_map(|(id, account, fen)| withdraw(id, account, fen)),
        4 => (id(), account(), account(), fen()).prop_map(|(id, a, b, fen)| transfer(id, a, b, fen)),
        3 => (id(), account(), account(), fen(), 1_u64..200).prop_map(|(id, a, b, fen, ms)| hold(id, a, b, fen, ms)),
        2 => (id(), id(), account(), account(), prop::option::of(fen())).prop_map(|(id, h, a, b, fen)| post(id, h, a, b, fen)),
        1 => (id(), id(), account(), account()).prop_map(|(id, h, a, b)| void(id, h, a, b)),
        3 => (id(), 1_u128..5, account(), fen()).prop_map(|(order, packet, a, fen)| pay(order, packet, a, fen)),
        1 => id().prop_map(settle),
        4 => (1_u128..5, 1_u32..4, account(), account(), (shard, fen()))
            .prop_map(|(packet, number, a, b, (shard, fen))| credit(share(packet, number), a, b, shard, fen / 3 + 1)),
        1 => (1_u128..5, account(), fen()).prop_map(|(packet, a, fen)| refund(packet, a, fen / 2 + 1)),
        2 => (id(), account(), 1_u128..7, fen()).prop_map(|(id, a, b, fen)| cross_shard_transfer(id, a, b, THERE, fen / 2 + 1)),
        1 => (account(), prop_oneof![Just(0_i64), 50..300_i64], any::<bool>())
            .prop_map(|(a, max_balance, is_frozen)| restrict(a, max_balance, is_frozen && max_balance > 200)),
    ]
}

#[derive(Clone, Debug)]
enum ModelStep {
    Apply(Operation),
    Wait(u64),
    Tick,
}

fn steps() -> impl Strategy<Value = ModelStep> {
    prop_oneof![
        24 => operations().prop_map(ModelStep::Apply),
        2 => (0_u64..80).prop_map(ModelStep::Wait),
        2 => Just(ModelStep::Tick),
    ]
}

fn shard() -> Shard {
    let mut shard = Shard::empty(HERE);
    for account in OPEN_ACCOUNTS {
        shard.apply(open(account, Currency::CNY)).expect("opened");
    }
    shard
}

fn assert_matches_model(shard: &Shard, model: &Model) {
    for account in OPEN_ACCOUNTS {
        assert_eq!(shard.balance(account), model.balances[&account], "balance of {account}");
        assert_eq!(
            shard.balance(account) - shard.available(account),
            model.held(account),
            "reserved money of {account}"
        );
    }
    for (packet, (_, left)) in &model.escrows {
        assert_eq!(shard.escrow(*packet >> 8), *left, "escrow of {packet}");
    }
    let sums = shard.host.machine().sums().map(|(_, sums)| sums).next().unwrap_or_default();
    assert_eq!(
        (sums.clearing, sums.suspense),
        (i128::from(model.sent_to_other_shards), i128::from(model.suspense))
    );
    assert_eq!(sums.total(), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn the_machine_matches_the_model_and_every_audit_succeeds(
        steps in prop::collection::vec(steps(), 1..80),
    ) {
        let mut shard = shard();
        let mut model = Model::new(HERE, &OPEN_ACCOUNTS);
        for step in steps {
            match step {
                ModelStep::Apply(operation) => {
                    let before = shard.money_rows();
                    let result = shard.apply(operation.clone());
                    let expected = model.apply(&operation, shard.now);
                    prop_assert_eq!(result.map(effect_name), expected, "{:?}", operation);
                    if result.is_err() {
                        prop_assert_eq!(shard.money_rows(), before, "a refusal moves no money");
                    }
                }
                ModelStep::Wait(ms) => shard.now += ms,
                ModelStep::Tick => {
                    shard.tick();
                    model.tick(shard.now);
                }
            }
            assert_matches_model(&shard, &model);
            shard.check();
        }
    }

    #[test]
    fn a_repeat_changes_nothing(
        steps in prop::collection::vec((operations(), any::<prop::sample::Index>()), 1..60),
    ) {
        let mut shard = shard();
        let mut stored_operations: Vec<(Operation, OperationResult)> = Vec::new();
        for (operation, repeat_index) in steps {
            shard.now += 7;
            let result = shard.apply(operation.clone());
            let stored = operation.idempotency_key().and_then(|key| shard.view().transfer(key).expect("rows decode"));
            let is_stored = stored.is_some_and(|stored| match result {
                Ok(_) => true,
                Err(refusal) => stored.effect == Effect::Refused(refusal),
            });
            if is_stored {
                stored_operations.push((operation, result));
            }
            if !stored_operations.is_empty() {
                let position = repeat_index.index(stored_operations.len());
                let (operation, first) = &stored_operations[position];
                let before = shard.all_rows();
                shard.now += 5;
                prop_assert_eq!(shard.apply(operation.clone()), *first);
                prop_assert_eq!(shard.all_rows(), before);
            }
        }
    }

    #[test]
    fn rows_do_not_depend_on_how_commands_were_batched(
        items in prop::collection::vec((operations(), prop::bool::weighted(0.3)), 1..50),
        cuts in prop::collection::vec(any::<bool>(), 50),
    ) {
        let commands: Vec<Command> = as_commands(&items);
        let one_by_one = apply_in_batches(&commands, |_| true);
        let random_batches = apply_in_batches(&commands, |position| cuts[position % cuts.len()]);
        let at_once = apply_in_batches(&commands, |_| false);
        prop_assert_eq!(&one_by_one, &random_batches);
        prop_assert_eq!(&one_by_one, &at_once);
    }

    #[test]
    fn a_batch_has_the_results_of_its_operations(items in prop::collection::vec(operations(), 1..50)) {
        let (mut batched, mut single) = (shard(), shard());
        let batch = items.iter().map(|operation| (UNLINKED, operation.clone())).collect();
        let answers = batched.batch(batch);
        let single_results: Vec<OperationResult> =
            items.into_iter().map(|operation| single.apply(operation)).collect();
        prop_assert_eq!(answers, single_results);
        prop_assert_eq!(batched.audited_totals(), single.audited_totals());
        batched.check();
    }

    #[test]
    fn a_chain_is_applied_as_a_whole_or_not_at_all(
        setup in prop::collection::vec(operations(), 0..30),
        chain in prop::collection::vec(operations(), 2..6),
    ) {
        let (mut chained, mut single) = (shard(), shard());
        for operation in setup {
            chained.apply(operation.clone()).ok();
            single.apply(operation).ok();
        }
        let before = chained.audit();
        let last = chain.len() - 1;
        let answers = chained.batch(chain.iter().cloned().enumerate().map(|(at, operation)| (at < last, operation)).collect());
        let single_results: Vec<OperationResult> =
            chain.into_iter().map(|operation| single.apply(operation)).collect();
        if answers.iter().all(Result::is_ok) {
            prop_assert_eq!(&answers, &single_results);
            prop_assert_eq!(chained.audited_totals(), single.audited_totals());
        } else {
            prop_assert_eq!(chained.audit(), before);
            let has_refusal = single_results.iter().any(Result::is_err);
            prop_assert!(has_refusal, "a chain fails only if one of its items fails alone");
        }
        chained.check();
    }

    #[test]
    fn an_operation_declares_no_more_rows_than_allowed(operation in operations()) {
        let mut keys = Vec::new();
        Shard::empty(HERE).host.machine().keys(&Command::Single(operation), &mut keys);
        prop_assert!(keys.len() <= MAX_KEYS_PER_OPERATION, "{:?}", keys);
    }

    #[test]
    fn commands_survive_encoding(items in prop::collection::vec((operations(), any::<bool>()), 1..20)) {
        let item = |(operation, is_linked)| BatchItem { is_linked, is_first_attempt: !is_linked, operation };
        let items: Vec<BatchItem> = items.into_iter().map(item).collect();
        let command = Command::Batch(items);
        let bytes = command.to_bytes();
        prop_assert_eq!(Command::from_bytes(&bytes), Ok(command));
        for end in 0..bytes.len() {
            let truncated = Command::from_bytes(&bytes.slice(..end));
            prop_assert!(truncated.is_err(), "a truncated command does not decode");
        }
    }

    #[test]
    fn decoding_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let bytes = bytes::Bytes::from(bytes);
        let _ = Command::from_bytes(&bytes);
        let _ = Reply::from_bytes(&bytes);
    }
}

/// Consecutive linked items become one batch. Other items become single commands.
fn as_commands(items: &[(Operation, bool)]) -> Vec<Command> {
    let mut commands =
        OPEN_ACCOUNTS.map(|account| Command::Single(open(account, Currency::CNY))).to_vec();
    for (operation, is_linked) in items {
        let item = BatchItem { is_linked: *is_linked, ..BatchItem::single(operation.clone()) };
        match commands.last_mut() {
            Some(Command::Batch(batch)) if batch.last().is_some_and(|last| last.is_linked) => {
                batch.push(item);
            }
            _ if *is_linked => commands.push(Command::Batch(vec![item])),
            _ => commands.push(Command::Single(item.operation)),
        }
    }
    commands
}

/// Applies each command in its own log entry. `ends_batch` decides where a batch of entries ends.
fn apply_in_batches(
    commands: &[Command],
    ends_batch: impl Fn(usize) -> bool,
) -> (MemoryStore, Vec<Vec<HostAnswer>>) {
    let mut store = MemoryStore::default();
    let mut host: Host<LedgerMachine> = store.host(ShardId(1)).expect("an empty store loads");
    let (mut pending, mut answers) = (Vec::new(), Vec::new());
    for (position, command) in commands.iter().enumerate() {
        let mut entry = EntryWriter::default();
        entry.push(RequestId::NONE, &tercet_machine::Command::Machine(command.to_bytes()));
        let at = position as u64 + 1;
        pending.push((LogIndex(at), entry.finish(TimestampMs(at * 10), at)));
        if ends_batch(position) || position + 1 == commands.len() {
            let outcome = host.apply(&pending, &store).expect("rows in memory can be read");
            store.commit(&outcome.rows);
            answers.extend(outcome.answers);
            pending.clear();
        }
    }
    (store, answers)
}
