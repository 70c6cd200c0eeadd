//! The behaviour of the state machines is frozen for each feature level. `tests/data/level-N` has
//! logs with the hash of the rows after each entry, and every build must reproduce them.
//!
//! If a test here fails, replicas of two releases would differ during an upgrade. ARCHITECTURE.md
//! says how such a change is released.

mod kept_log;
mod limits;
mod recording;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::PathBuf;

use bilrost::encoding::NonEmptyOneof;
use redpacket_ledger::{Command as LedgerCommand, LedgerMachine};
use tercet_machine::{Command, EntryView, FeatureLevel, Layout as _, Machine};
use tercet_queue_core::{Command as QueueCommand, QueueMachine};
use tercet_queue_directory::{DirectoryCommand, DirectoryMachine};

use self::kept_log::{KeptEntry, KeptLog, Replay};

const ADVICE: &str = "see \"How to change what apply does\" in ARCHITECTURE.md";

fn levels() -> impl Iterator<Item = FeatureLevel> {
    (FeatureLevel::FIRST.0..=FeatureLevel::LATEST.0).map(FeatureLevel)
}

fn kept_file(level: FeatureLevel, name: &str) -> PathBuf {
    tercet_tests::repository::root().join(format!("tests/data/level-{}/{name}", level.0))
}

/// The variants of the enums of commands, as the enum's name and the variant's tag.
#[derive(Default)]
struct Coverage {
    known: BTreeSet<(&'static str, u32)>,
    used: BTreeSet<(&'static str, u32)>,
}

impl Coverage {
    fn add<T: NonEmptyOneof>(&mut self, value: &T) {
        let name = std::any::type_name::<T>();
        if self.used.insert((name, value.oneof_current_tag())) {
            self.known.extend(T::FIELD_TAGS.iter().map(|tag| (name, *tag)));
        }
    }
}

/// Replays the logs of all levels. Each command must change a row in them, and so must the parts of
/// commands that `add_parts` names.
fn check<M>(name: &str, add_parts: fn(&M::Command, &mut Coverage))
where
    M: Machine<Command: NonEmptyOneof + Debug>,
{
    let file = format!("{name}.log.gz");
    if let Some(recordings) = tercet_recorder::folder_of::<M>() {
        let logs = recording::select_logs::<M>(&recordings);
        kept_log::write(&kept_file(FeatureLevel::LATEST, &file), &logs);
    }
    let mut coverage = Coverage::default();
    for level in levels() {
        for log in kept_log::read(&kept_file(level, &file)) {
            check_log::<M>(level, &log, add_parts, &mut coverage);
        }
    }
    let unused: Vec<_> = coverage.known.difference(&coverage.used).collect();
    assert!(!coverage.used.is_empty() && unused.is_empty(), "no log uses {unused:?}; {ADVICE}");
}

fn check_log<M>(
    level: FeatureLevel,
    log: &KeptLog,
    add_parts: fn(&M::Command, &mut Coverage),
    coverage: &mut Coverage,
) where
    M: Machine<Command: NonEmptyOneof + Debug>,
{
    let mut replay = Replay::<M>::start(log.shard, level);
    for entry in &log.entries {
        let outcome = replay.apply(entry);
        let Some(outcome) = outcome.filter(|it| it.hash == entry.hash) else {
            panic!(
                "at level {}, entry {} of the log {} gives other rows or another reply; {ADVICE}\n{:.2000}",
                level.0,
                entry.index.0,
                log.name,
                describe::<M>(entry)
            );
        };
        for command in commands_of(entry) {
            match command {
                Command::System(command) => coverage.add(&command),
                Command::Machine(bytes) if outcome.has_changed_machine => {
                    let command = M::Command::from_bytes(&bytes).expect("it was applied");
                    coverage.add(&command);
                    add_parts(&command, coverage);
                }
                Command::Machine(_) => {}
            }
        }
    }
}

fn commands_of(entry: &KeptEntry) -> impl Iterator<Item = Command> {
    let view = EntryView::decode(entry.bytes.clone()).expect("a kept entry decodes");
    view.commands.into_iter().map(|(_, command)| command)
}

fn describe<M: Machine<Command: Debug>>(entry: &KeptEntry) -> String {
    let commands = commands_of(entry).map(|command| match command {
        Command::System(command) => format!("{command:?}"),
        Command::Machine(bytes) => format!("{:?}", M::Command::from_bytes(&bytes)),
    });
    commands.collect::<Vec<_>>().join("\n")
}

#[cfg(feature = "slow")]
#[test]
fn the_queue_reproduces_its_logs() {
    check::<QueueMachine>("queue", |command, coverage| match command {
        QueueCommand::Topic(command) => coverage.add(command),
        QueueCommand::Tick { items } => items.iter().for_each(|item| coverage.add(item)),
        _ => {}
    });
}

#[test]
fn the_directory_reproduces_its_logs() {
    check::<DirectoryMachine>("directory", |command, coverage| {
        if let DirectoryCommand::Key(command) = command {
            coverage.add(command);
        }
    });
}

#[cfg(feature = "slow")]
#[test]
fn the_ledger_reproduces_its_logs() {
    check::<LedgerMachine>("ledger", |command, coverage| match command {
        LedgerCommand::Single(operation) => coverage.add(operation),
        LedgerCommand::Repair(repairs) => repairs.iter().for_each(|repair| coverage.add(repair)),
        _ => {}
    });
}

#[test]
fn the_packets_reproduce_their_logs() {
    check::<redpacket_packets::PacketsMachine>("packets", |_, _| {});
}

#[test]
fn the_usernames_reproduce_their_logs() {
    check::<redpacket_packets::directory::DirectoryMachine>("usernames", |_, _| {});
}
