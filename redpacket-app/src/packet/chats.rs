//! Chats and their members.
//!
//! A chat's set decides its changes, and passes them on to the sets of the members (see
//! [`redpacket_packets::Notice`]). The reply to a change waits until they have arrived, so a user
//! who has joined gets the next packet, and one who was removed opens no more. A set that is down
//! gets them later. Sending, opening and listing packets need only the user's home.

use std::sync::Arc;

use bilrost::Message as _;
use futures::future::join_all;
use redpacket_packets::limits::MAX_PAGE_ITEMS;
use redpacket_packets::{
    Audience, Chat, ChatChangeId, ChatId, Command, Refusal, Reply, UserId, lists, read,
};
use tercet_machine::{LoadError, RowSource, TimestampMs};

use crate::failure::{self, Failure, after_commit, unexpected};
use crate::ids::derive_id;
use crate::keys::HmacKey;
use crate::limits::{CHAT_NOTICE_TIMEOUT, COMMAND_TIMEOUT};
use crate::packet::RedPacket;
use crate::sets::{PacketShard, SetCall, SetShards};

const CHAT_UNKNOWN: failure::Refusal = failure::Refusal::Packets(Refusal::ChatUnknown);

/// The secret of an invitation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InvitationCode(pub(crate) u128);
tercet_machine::newtype!(InvitationCode(u128));

/// A chat as a member or an invited user sees it.
#[derive(Clone, Debug, PartialEq, Eq, bilrost::Message)]
pub(crate) struct ChatView {
    #[bilrost(1)]
    pub(crate) chat: Chat,
    /// `None` if the invitation has expired.
    #[bilrost(2)]
    pub(crate) invitation: Option<InvitationCode>,
}

/// A chat, and whether the user who reads it is a member.
struct VisibleChat {
    view: ChatView,
    is_member: bool,
}

/// What a user does with a chat.
#[derive(Clone, Debug, bilrost::Oneof)]
pub(crate) enum ChatAction {
    /// Refuses: as [`Command::CreateChat`].
    #[bilrost(tag(1), message)]
    Create {
        #[bilrost(1)]
        name: String,
        #[bilrost(2)]
        owner_name: String,
    },
    /// For a member, or with the code of the invitation. Refuses: `ChatUnknown`, `NotMember`
    /// (without a code), `InvitationInvalid`.
    #[bilrost(tag(2), message)]
    Read {
        #[bilrost(1)]
        code: Option<InvitationCode>,
    },
    /// Refuses: as [`Command::JoinChat`].
    #[bilrost(tag(3), message)]
    Join {
        #[bilrost(1)]
        code: InvitationCode,
        #[bilrost(2)]
        name: String,
    },
    /// Refuses: as [`Command::RemoveFromChat`].
    #[bilrost(tag(4), message)]
    Remove {
        #[bilrost(1)]
        member: UserId,
    },
    /// Refuses: as [`Command::ReplaceInvitation`].
    #[bilrost(tag(5), message)]
    ReplaceInvitation,
}
tercet_machine::tagged_enum!(ChatAction::ReplaceInvitation);

/// Reads or changes a chat for a user, and returns the chat.
#[derive(bilrost::Message)]
pub(crate) struct UseChat {
    #[bilrost(1)]
    chat: ChatId,
    #[bilrost(2)]
    user: UserId,
    #[bilrost(3)]
    action: ChatAction,
    /// The id of the request. A read does not use it.
    #[bilrost(4)]
    id: ChatChangeId,
}

impl SetCall for UseChat {
    type Service = RedPacket;
    type Reply = ChatView;
    const UNKNOWN_SET: failure::Refusal = CHAT_UNKNOWN;

    async fn run(self, red_packet: &RedPacket) -> Result<ChatView, Failure> {
        let id = Some(id_of_change(b"use", &self.encode_to_vec()));
        let Self { chat, user, action, .. } = self;
        let chats = &red_packet.chats;

        let command = match action {
            ChatAction::Read { code } => return chats.read(chat, user, code).await,
            ChatAction::Create { name, owner_name } => {
                Command::CreateChat { chat, owner: user, name, owner_name, id }
            }
            ChatAction::Join { code, name } => {
                // The time is not refreshed: the command checks the expiry.
                let read = red_packet
                    .shards
                    .packets
                    .read_linearizable(|state| read::chat_in(state.rows, chat.set(), chat));
                let invitation = read.await?.ok_or(Refusal::ChatUnknown)?.invitation;

                if code != chats.code(chat, invitation) {
                    // A member who repeats the request gets the chat, even with an outdated code.
                    return chats.read(chat, user, Some(code)).await;
                }
                Command::JoinChat { chat, user, invitation, name, id }
            }
            ChatAction::Remove { member } => {
                Command::RemoveFromChat { chat, owner: user, user: member, id }
            }
            ChatAction::ReplaceInvitation => Command::ReplaceInvitation { chat, owner: user, id },
        };

        // A user who was removed meanwhile must not see the next invitation.
        match chats.change(chat, user, &command).await? {
            Some(VisibleChat { view, is_member: true }) => Ok(view),
            _ => Err(Failure::Unknown("the user has left the chat meanwhile".to_owned())),
        }
    }
}

/// The id under which a call is applied once. It depends on the whole call. So if a caller uses one
/// id for two different changes, the second is not mistaken for a repeat.
fn id_of_change(kind: &[u8], encoded_call: &[u8]) -> ChatChangeId {
    ChatChangeId(derive_id(&[kind, encoded_call]))
}

/// Ends a user's membership. The member who has been in the chat longest succeeds its owner.
#[derive(bilrost::Message)]
pub(crate) struct LeaveChat {
    #[bilrost(1)]
    chat: ChatId,
    #[bilrost(2)]
    user: UserId,
    /// The id of the request.
    #[bilrost(3)]
    id: ChatChangeId,
}

impl SetCall for LeaveChat {
    type Service = RedPacket;
    type Reply = ();
    const UNKNOWN_SET: failure::Refusal = CHAT_UNKNOWN;

    async fn run(self, red_packet: &RedPacket) -> Result<(), Failure> {
        let id = Some(id_of_change(b"leave", &self.encode_to_vec()));
        let Self { chat, user, .. } = self;

        let successor = red_packet
            .shards
            .packets
            .read_linearizable(|state| read::successor(state.rows, chat, user));
        let command = Command::LeaveChat { chat, user, successor: successor.await?, id };

        match red_packet.chats.change(chat, user, &command).await {
            Err(failure) if failure == Refusal::SuccessorNeeded.into() => {
                Err(Failure::NotApplied("the members of the chat have changed: retry".to_owned()))
            }
            changed => changed.map(drop),
        }
    }
}

/// A page of a chat's members, ordered by id. It begins after the user `after`.
#[derive(bilrost::Message)]
pub(crate) struct ListMembers {
    #[bilrost(1)]
    pub(crate) chat: ChatId,
    #[bilrost(2)]
    pub(crate) after: Option<UserId>,
}

/// Users with their displayed names.
#[derive(bilrost::Message)]
pub(crate) struct Members {
    #[bilrost(1)]
    pub(crate) members: Vec<(UserId, String)>,
}

impl SetCall for ListMembers {
    type Service = SetShards;
    type Reply = Members;
    const UNKNOWN_SET: failure::Refusal = CHAT_UNKNOWN;

    async fn run(self, shards: &SetShards) -> Result<Members, Failure> {
        let read = shards.packets.read_linearizable(|state| {
            lists::members(state.rows, self.chat, self.after, MAX_PAGE_ITEMS)
        });
        let members = read.await?.into_iter().map(|(user, member)| (user, member.name));
        Ok(Members { members: members.collect() })
    }
}

/// Checks that users are in a chat. Refuses: `NotMember`.
#[derive(bilrost::Message)]
pub(crate) struct CheckMembers {
    #[bilrost(1)]
    pub(crate) chat: ChatId,
    #[bilrost(2)]
    pub(crate) users: Vec<UserId>,
}

impl SetCall for CheckMembers {
    type Service = SetShards;
    type Reply = ();
    const UNKNOWN_SET: failure::Refusal = CHAT_UNKNOWN;

    async fn run(self, shards: &SetShards) -> Result<(), Failure> {
        let check = shards.packets.read_linearizable(|state| {
            for user in &self.users {
                if !read::is_member(state.rows, self.chat, *user)? {
                    return Err(Refusal::NotMember.into());
                }
            }
            Ok::<_, Failure>(())
        });
        check.await
    }
}

/// The members of a chat who had joined at a time.
#[derive(bilrost::Message)]
pub(crate) struct GetAudience {
    #[bilrost(1)]
    pub(crate) chat: ChatId,
    #[bilrost(2)]
    pub(crate) at: TimestampMs,
}

impl SetCall for GetAudience {
    type Service = SetShards;
    type Reply = Audience;
    const UNKNOWN_SET: failure::Refusal = CHAT_UNKNOWN;

    async fn run(self, shards: &SetShards) -> Result<Audience, Failure> {
        shards
            .packets
            .read_linearizable(|state| read::audience_at(state.rows, self.chat, self.at))
            .await
    }
}

/// The chats of one set. Through it, the set's users also reach the chats of other sets.
pub(crate) struct Chats {
    pub(crate) shards: Arc<SetShards>,
    /// Derives the codes of invitations, so that no row or log entry has one.
    pub(crate) invitation_key: HmacKey,
}

impl Chats {
    /// Runs the action of a user of this set on a chat of any set. A repeat with the same `id`
    /// changes nothing. Refuses: as the action.
    pub(crate) async fn act(
        &self,
        chat: ChatId,
        user: UserId,
        action: ChatAction,
        id: ChatChangeId,
    ) -> Result<ChatView, Failure> {
        let is_change = !matches!(action, ChatAction::Read { .. });
        let view = self.shards.sets.call(chat.set(), UseChat { chat, user, action, id }).await?;
        if is_change {
            self.show_change(chat).await?;
        }
        Ok(view)
    }

    /// Takes a user of this set out of a chat of any set. `id` is as for [`Self::act`].
    pub(crate) async fn leave(
        &self,
        chat: ChatId,
        user: UserId,
        id: ChatChangeId,
    ) -> Result<(), Failure> {
        self.shards.sets.call(chat.set(), LeaveChat { chat, user, id }).await?;
        self.show_change(chat).await
    }

    /// Waits until this node has applied the notice of a change, so that the user's next request
    /// sees it.
    async fn show_change(&self, chat: ChatId) -> Result<(), Failure> {
        if chat.set() == self.shards.id {
            return Ok(());
        }
        self.shards.packets.catch_up().await.map_err(after_commit)
    }

    async fn read(
        &self,
        chat: ChatId,
        user: UserId,
        code: Option<InvitationCode>,
    ) -> Result<ChatView, Failure> {
        let read = self
            .shards
            .packets
            .read_linearizable_with_time(|state| self.view(state.rows, state.now, chat, user));
        let VisibleChat { view, is_member } = read.await?.ok_or(Refusal::ChatUnknown)?;

        if is_member {
            return Ok(view);
        }
        if code.is_none() {
            return Err(Refusal::NotMember.into());
        }
        if view.invitation != code {
            return Err(Refusal::InvitationInvalid.into());
        }
        Ok(view)
    }

    /// Commits a command of `user`, and waits for its notices. Returns as [`Self::view`].
    async fn change(
        &self,
        chat: ChatId,
        user: UserId,
        command: &Command,
    ) -> Result<Option<VisibleChat>, Failure> {
        let shard = &self.shards.packets;
        let index = commit(shard, command).await?;

        let view = shard
            .read_after_commit(index, |state| self.view(state.rows, state.now, chat, user))
            .await?;

        let former_member = match *command {
            Command::LeaveChat { user, .. } | Command::RemoveFromChat { user, .. } => {
                Some(user.set())
            }
            _ => None,
        };
        let member_sets = view.iter().flat_map(|visible| visible.view.chat.sets.keys().copied());
        let deliveries: Vec<_> = member_sets
            .chain(former_member)
            .map(|set| shard.wait_delivered(index, set.packet_shard(), CHAT_NOTICE_TIMEOUT))
            .collect();

        // The last delivery is the one to the former member's set. A removed member can open
        // packets until it has arrived, so a removal is not confirmed before that.
        let is_last_delivered = join_all(deliveries).await.pop();
        if matches!(command, Command::RemoveFromChat { .. }) && is_last_delivered == Some(false) {
            return Err(Failure::Unknown("the member's set does not know it yet".to_owned()));
        }
        Ok(view)
    }

    /// Reads a chat for `user`. Returns `None` if it does not exist.
    fn view(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
        id: ChatId,
        user: UserId,
    ) -> Result<Option<VisibleChat>, LoadError> {
        let Some(chat) = read::chat_in(rows, id.set(), id)? else { return Ok(None) };

        let invitation =
            if now < chat.invitation_expires { Some(self.code(id, chat.invitation)) } else { None };
        let is_member = read::is_member(rows, id, user)?;
        Ok(Some(VisibleChat { view: ChatView { chat, invitation }, is_member }))
    }

    fn code(&self, chat: ChatId, invitation: u64) -> InvitationCode {
        InvitationCode(
            self.invitation_key.derive_id(&[&chat.0.to_be_bytes(), &invitation.to_be_bytes()]),
        )
    }
}

/// Commits a command whose reply is `Done`. Returns the index of its log entry.
pub(super) async fn commit(shard: &PacketShard, command: &Command) -> Result<u64, Failure> {
    let applied = shard.propose(command, COMMAND_TIMEOUT).await?;
    match applied.reply {
        Reply::Done => Ok(applied.commit.index),
        Reply::Refused(refusal) => Err(refusal.into()),
        other => Err(unexpected(&other)),
    }
}
