//! Builds and runs the commands of the tests.

use tercet_machine::{Host, LogIndex, MemoryStore, ShardId, TimestampMs};
use tercet_queue_core::{Creator, EncryptedSecret, NameKind};
use tercet_queue_directory::{
    AssignLocation, DirectoryCommand, DirectoryMachine, DirectoryReply, Grant, KeyCommand,
};

/// Applies a command at the time `index`, and checks that the rows hold the whole state afterwards.
pub(crate) fn run(
    store: &mut MemoryStore,
    host: &mut Host<DirectoryMachine>,
    index: u64,
    command: &DirectoryCommand,
) -> DirectoryReply {
    let reply = tercet_recorder::run(store, host, LogIndex(index), TimestampMs(index), command);
    let reloaded = store.host::<DirectoryMachine>(ShardId::DIRECTORY).expect("rows are valid");
    assert_eq!(reloaded.machine(), host.machine(), "after {command:?}");
    reply.expect("command is valid")
}

pub(crate) fn assign(name: &str, shards: &[u32], colocate_with: &str) -> DirectoryCommand {
    assign_command(NameKind::Queue, name, shards, colocate_with)
}

pub(crate) fn assign_topic(name: &str, shards: &[u32], colocate_with: &str) -> DirectoryCommand {
    assign_command(NameKind::Topic, name, shards, colocate_with)
}

fn assign_command(
    kind: NameKind,
    name: &str,
    shards: &[u32],
    colocate_with: &str,
) -> DirectoryCommand {
    let shards = shards.iter().copied().map(ShardId).collect();
    DirectoryCommand::AssignLocation(AssignLocation {
        kind,
        name: name.to_owned(),
        shards,
        colocate_with: colocate_with.to_owned(),
    })
}

pub(crate) fn secret(text: &str) -> EncryptedSecret {
    EncryptedSecret::new(text.to_owned())
}

pub(crate) fn grant(pattern: &str, permissions: u8) -> Vec<Grant> {
    vec![Grant { pattern: pattern.to_owned(), permissions }]
}

pub(crate) fn create(id: &str, text: &str, grants: Vec<Grant>) -> DirectoryCommand {
    DirectoryCommand::Key(KeyCommand::Create {
        by: Creator::default(),
        name: String::new(),
        expires: None,
        id: id.to_owned(),
        secret: secret(text),
        grants,
    })
}
