//! Users, chats and their members.
//!
//! The first packet shard is the directory: a user exists, or is a member of a chat, once that
//! shard has committed it. The other packet shards have copies, so that opening a packet involves
//! only the packet's own shard. The copies are written right away, but these writes may fail. So
//! when a shard refuses a user as unknown or as a non-member, [`repair_copies`] writes any missing
//! copies, and the check is repeated.

use std::sync::Arc;

use futures::future::join_all;
use redpacket_packets::{ChatId, Command, PacketId, Reply, UserId, read};
use tercet_machine::{LoadError, RowSource};

use crate::failure::{Failure, unexpected};
use crate::ids::wallet_of;
use crate::limits::{ATTEMPT_TIMEOUT, COMMAND_TIMEOUT};
use crate::shard_map::{PacketShard, ShardMap};

/// Registers users, creates chats and adds members.
#[derive(Clone)]
pub(crate) struct Directory {
    pub(crate) shards: Arc<ShardMap>,
}

impl Directory {
    /// Registers a user. Refuses: as [`Command::RegisterUser`].
    pub(crate) async fn register(&self, user: UserId, name: &str) -> Result<(), Failure> {
        let account = redpacket_packets::AccountId(wallet_of(user).0);
        self.write(&Command::RegisterUser { user, account, name: name.to_owned() }).await?;
        Ok(())
    }

    /// Creates a chat. Refuses: as [`Command::CreateChat`].
    pub(crate) async fn create_chat(
        &self,
        chat: ChatId,
        owner: UserId,
        name: &str,
    ) -> Result<(), Failure> {
        self.write(&Command::CreateChat { chat, owner, name: name.to_owned() }).await?;
        Ok(())
    }

    /// Adds a user to a chat. Returns the number of members. Refuses: as [`Command::JoinChat`].
    pub(crate) async fn join_chat(&self, chat: ChatId, user: UserId) -> Result<u32, Failure> {
        let index = self.write(&Command::JoinChat { chat, user }).await?;
        let directory = self.shards.directory();
        let chat = directory.read_after_commit(index, |state| read::chat(state.rows, chat)).await?;
        Ok(chat.map_or(0, |chat| chat.members))
    }

    /// The displayed name of a user; empty if there is none.
    pub(crate) async fn name_of(&self, user: UserId) -> Result<String, Failure> {
        let read = self.shards.directory().read_linearizable(|state| read::user(state.rows, user));
        Ok(read.await?.map(|user| user.name).unwrap_or_default())
    }

    /// Commits a change in the directory, then tries to copy it to the other shards. Returns the
    /// index of the directory's log entry.
    async fn write(&self, command: &Command) -> Result<u64, Failure> {
        let index = propose(self.shards.directory(), command).await?;
        let other_shards = self.shards.packet_shards().skip(1);
        // Failed copies are repaired when they are needed.
        join_all(other_shards.map(|shard| shard.propose(command, ATTEMPT_TIMEOUT))).await;
        Ok(index)
    }
}

/// Commits a command. Returns the index of its log entry.
async fn propose(shard: &PacketShard, command: &Command) -> Result<u64, Failure> {
    let applied = shard.propose(command, COMMAND_TIMEOUT).await?;
    match applied.reply {
        Reply::Done => Ok(applied.commit.index),
        Reply::Refused(refusal) => Err(refusal.into()),
        other => Err(unexpected(&other)),
    }
}

/// Copies these users, the chat and their memberships in it from the directory to `shard`, as far
/// as `shard` lacks them. Afterwards a linearizable read of `shard` agrees with the directory.
pub(crate) async fn repair_copies(
    shards: &ShardMap,
    shard: &PacketShard,
    chat: Option<ChatId>,
    users: &[UserId],
) -> Result<(), Failure> {
    let directory = shards.directory();
    let in_directory =
        directory.read_linearizable(|state| commands_for(state.rows, chat, users)).await?;
    let in_shard = shard.read_local(|state| commands_for(state.rows, chat, users))?;
    for command in in_directory.iter().filter(|command| !in_shard.contains(command)) {
        propose(shard, command).await?;
    }
    Ok(())
}

/// Calls [`repair_copies`] for `user` and the packet's chat, in the packet's shard.
pub(crate) async fn repair_copies_for_packet(
    shards: &ShardMap,
    packet: PacketId,
    user: UserId,
) -> Result<(), Failure> {
    let shard = shards.packet_for(packet);
    let terms = shard.read_local(|state| read::terms(state.rows, packet))?;
    repair_copies(shards, shard, terms.and_then(|terms| terms.kind.chat()), &[user]).await
}

/// The commands that would recreate these users, this chat and their memberships as stored in
/// `rows`, in dependency order.
fn commands_for(
    rows: &dyn RowSource,
    chat: Option<ChatId>,
    users: &[UserId],
) -> Result<Vec<Command>, LoadError> {
    let chat_row = chat.map(|chat| read::chat(rows, chat)).transpose()?.flatten();
    let mut commands = Vec::new();
    for user in users.iter().copied().chain(chat_row.as_ref().map(|row| row.owner)) {
        if let Some(row) = read::user(rows, user)? {
            commands.push(Command::RegisterUser { user, account: row.account, name: row.name });
        }
    }
    if let Some((chat, row)) = chat.zip(chat_row) {
        commands.push(Command::CreateChat { chat, owner: row.owner, name: row.name });
        for user in users.iter().copied() {
            if read::is_member(rows, chat, user)? {
                commands.push(Command::JoinChat { chat, user });
            }
        }
    }
    Ok(commands)
}

#[cfg(test)]
mod tests;
