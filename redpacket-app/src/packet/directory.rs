//! Users, chats and their members.
//!
//! The first packet shard is the directory: a user exists, or is a member of a chat, once that
//! shard has committed it. Only the directory has chats. The other packet shards have copies of the
//! users, for their totals. The copies are written right away, but these writes may fail. So when
//! a shard refuses a user as unknown, [`repair_copies`] writes any missing copies, and the check is
//! repeated.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use redpacket_packets::{Chat, ChatId, Command, PacketId, Refusal, Reply, UserId, read};
use tercet_machine::{LoadError, RowSource, TimestampMs};

use crate::access::keys::HmacKey;
use crate::failure::{Failure, unexpected};
use crate::ids::wallet_of;
use crate::limits::{ATTEMPT_TIMEOUT, COMMAND_TIMEOUT};
use crate::shard_map::{PacketShard, ShardMap};

/// Registers users, and changes chats and their members.
#[derive(Clone)]
pub(crate) struct Directory {
    pub(crate) shards: Arc<ShardMap>,
    /// Derives the codes of invitations, so that no row or log entry has one.
    pub(crate) invitation_key: HmacKey,
}

/// A chat as a member or an invited user sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChatView {
    pub(crate) chat: Chat,
    /// The code of the invitation; `None` if it has expired.
    pub(crate) invitation: Option<u128>,
}

impl Directory {
    /// Registers a user. Refuses: as [`Command::RegisterUser`].
    pub(crate) async fn register(&self, user: UserId, name: &str) -> Result<(), Failure> {
        let account = redpacket_packets::AccountId(wallet_of(user).0);
        let command = Command::RegisterUser { user, account, name: name.to_owned() };
        propose(self.shards.directory(), &command).await?;
        let other_shards = self.shards.packet_shards().skip(1);
        // Failed copies are repaired when they are needed.
        join_all(other_shards.map(|shard| shard.propose(&command, ATTEMPT_TIMEOUT))).await;
        Ok(())
    }

    /// Creates a chat. Refuses: as [`Command::CreateChat`].
    pub(crate) async fn create_chat(
        &self,
        chat: ChatId,
        owner: UserId,
        name: &str,
    ) -> Result<ChatView, Failure> {
        self.change(chat, owner, &Command::CreateChat { chat, owner, name: name.to_owned() }).await
    }

    /// Reads a chat for a member, or for a user with the code of its invitation. Refuses:
    /// `ChatUnknown`, `NotMember` (without a code), `InvitationInvalid`.
    pub(crate) async fn chat(
        &self,
        chat: ChatId,
        user: UserId,
        code: Option<u128>,
    ) -> Result<ChatView, Failure> {
        let read = self
            .shards
            .directory()
            .read_linearizable_with_time(|state| self.view(state.rows, state.now, chat, user));
        match read.await?.ok_or(Refusal::ChatUnknown)? {
            (view, true) => Ok(view),
            _ if code.is_none() => Err(Refusal::NotMember.into()),
            (view, _) if view.invitation == code => Ok(view),
            _ => Err(Refusal::InvitationInvalid.into()),
        }
    }

    /// Adds a user who has the code of the invitation. Refuses: as [`Command::JoinChat`].
    pub(crate) async fn join_chat(
        &self,
        chat: ChatId,
        user: UserId,
        code: u128,
    ) -> Result<ChatView, Failure> {
        // The time is not refreshed: the command checks the expiry.
        let read = self.shards.directory().read_linearizable(|state| read::chat(state.rows, chat));
        let current = read.await?.ok_or(Refusal::ChatUnknown)?.invitation;
        if code != self.code(chat, current) {
            // This may be the repeat of a member.
            return self.chat(chat, user, Some(code)).await;
        }
        self.change(chat, user, &Command::JoinChat { chat, user, invitation: current }).await
    }

    /// Ends a user's membership. The member who has been in the chat longest succeeds its owner.
    pub(crate) async fn leave_chat(&self, chat: ChatId, user: UserId) -> Result<(), Failure> {
        let directory = self.shards.directory();
        let successor =
            directory.read_linearizable(|state| read::successor(state.rows, chat, user));
        let command = Command::LeaveChat { chat, user, successor: successor.await? };
        match propose(directory, &command).await {
            Ok(index) => directory.read_after_commit(index, |_| Ok(())).await,
            Err(failure) if failure == Refusal::SuccessorNeeded.into() => {
                Err(Failure::NotApplied("the members of the chat have changed: retry".to_owned()))
            }
            Err(failure) => Err(failure),
        }
    }

    /// Refuses: as [`Command::RemoveFromChat`].
    pub(crate) async fn remove_from_chat(
        &self,
        chat: ChatId,
        owner: UserId,
        user: UserId,
    ) -> Result<ChatView, Failure> {
        self.change(chat, owner, &Command::RemoveFromChat { chat, owner, user }).await
    }

    /// Refuses: as [`Command::ReplaceInvitation`].
    pub(crate) async fn replace_invitation(
        &self,
        chat: ChatId,
        owner: UserId,
    ) -> Result<ChatView, Failure> {
        self.change(chat, owner, &Command::ReplaceInvitation { chat, owner }).await
    }

    /// The displayed name of a user; empty if there is none.
    pub(crate) async fn name_of(&self, user: UserId) -> Result<String, Failure> {
        let read = self.shards.directory().read_linearizable(|state| read::user(state.rows, user));
        Ok(read.await?.map(|user| user.name).unwrap_or_default())
    }

    /// Commits a command of `user`, and reads the chat afterwards. A user who was removed meanwhile
    /// must not see the next invitation.
    async fn change(
        &self,
        chat: ChatId,
        user: UserId,
        command: &Command,
    ) -> Result<ChatView, Failure> {
        let directory = self.shards.directory();
        let index = propose(directory, command).await?;
        let read = directory
            .read_after_commit(index, |state| self.view(state.rows, state.now, chat, user));
        match read.await? {
            Some((view, true)) => Ok(view),
            _ => Err(Failure::Unknown("the user has left the chat meanwhile".to_owned())),
        }
    }

    /// A chat, and whether `user` is in it.
    fn view(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
        id: ChatId,
        user: UserId,
    ) -> Result<Option<(ChatView, bool)>, LoadError> {
        let Some(chat) = read::chat(rows, id)? else { return Ok(None) };
        let invitation = (now < chat.invitation_expires).then(|| self.code(id, chat.invitation));
        Ok(Some((ChatView { chat, invitation }, read::membership(rows, id, user)?.is_some())))
    }

    fn code(&self, chat: ChatId, invitation: u64) -> u128 {
        self.invitation_key.derive_id(&[&chat.0.to_be_bytes(), &invitation.to_be_bytes()])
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

/// The user's membership in the chat of a packet, from a state of the directory that is at most
/// `max_age` old. It is `None` too if this node does not have the packet.
pub(crate) async fn membership_for(
    shards: &ShardMap,
    packet: PacketId,
    user: UserId,
    max_age: Duration,
) -> Result<Option<u64>, Failure> {
    let terms = shards.packet_for(packet).read_local(|state| read::terms(state.rows, packet))?;
    let Some(chat) = terms.and_then(|terms| terms.kind.chat()) else { return Ok(None) };
    let directory = shards.directory();
    directory.read_bounded_stale(max_age, |state| read::membership(state.rows, chat, user)).await
}

/// Copies these users from the directory to `shard`, as far as `shard` lacks them. Afterwards a
/// linearizable read of `shard` agrees with the directory.
pub(crate) async fn repair_copies(
    shards: &ShardMap,
    shard: &PacketShard,
    users: &[UserId],
) -> Result<(), Failure> {
    let originals =
        shards.directory().read_linearizable(|state| read::users(state.rows, users)).await?;
    let copies = shard.read_local(|state| read::users(state.rows, users))?;
    for ((user, original), copy) in users.iter().copied().zip(originals).zip(copies) {
        if let (Some(row), None) = (original, copy) {
            propose(shard, &Command::RegisterUser { user, account: row.account, name: row.name })
                .await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
