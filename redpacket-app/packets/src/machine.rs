//! The state machine of one shard of packets. It implements [`Machine`], through which a
//! replica applies commands, and passes each command to the module that handles it.

use bytes::Bytes;
use redpacket_types::UserId;
use tercet_machine::{
    Context, Count as _, Key, Layout, LoadError, Machine, Resumption, RowSource, Rows, ShardId,
    StoreFailure, TimestampMs,
};

use crate::command::{Command, Reply};
use crate::counts::PacketCounts;
use crate::notice::Notice;
use crate::refusal::Refusal;
use crate::{chat, claim, create, expiry, login, open, recovery, retention, rows, user};

/// One shard of red packets. Only the counts are in memory; packets, users and claims are rows.
#[derive(Debug, PartialEq, Eq)]
pub struct PacketsMachine {
    counts: PacketCounts,
    /// The counts as last written to their row.
    saved_counts: PacketCounts,
}

impl PacketsMachine {
    /// The counts of the shard.
    #[must_use]
    pub const fn counts(&self) -> &PacketCounts {
        &self.counts
    }
}

impl Machine for PacketsMachine {
    type Command = Command;
    type Reply = Reply;
    type Record = Notice;

    const IS_CHECKED_AFTER_RECOVERY: bool = true;

    fn is_repair(command: &Command) -> bool {
        matches!(command, Command::VoidPacket { .. })
    }

    fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let counts = rows::read::<PacketCounts>(rows, &rows::counts())?.unwrap_or_default();
        Ok(Self { counts, saved_counts: counts })
    }

    fn keys(&self, command: &Command, keys: &mut Vec<Key>) {
        command.keys(keys);
    }

    fn apply(&mut self, context: &Context, command: Command, rows: &mut Rows) -> Reply {
        let context = &mut CommandContext { entry: context, counts: &mut self.counts, rows };
        apply(context, command).unwrap_or_else(Reply::Refused)
    }

    fn save(&mut self, rows: &mut Rows) {
        if self.counts != self.saved_counts {
            rows.put(rows::counts(), self.counts.to_bytes());
            self.saved_counts = self.counts;
        }
    }

    /// A server replies to a change of a chat only after its notices are delivered, so those are
    /// sent at once.
    fn can_defer(record: &Bytes) -> bool {
        !matches!(Notice::from_bytes(record), Ok(Notice::Chat { .. }))
    }

    fn record_keys(&self, notice: &Notice, keys: &mut Vec<Key>) {
        notice.keys(keys);
    }

    fn deliver(
        &mut self,
        context: &Context,
        _: ShardId,
        notice: Notice,
        rows: &mut Rows,
    ) -> Result<(), tercet_machine::RecordRejection> {
        notice.check()?;
        notice.apply(&mut CommandContext { entry: context, counts: &mut self.counts, rows });
        Ok(())
    }

    fn due(&self, rows: &dyn RowSource, now: TimestampMs) -> Result<Option<Command>, StoreFailure> {
        if self.counts.live == 0 { Ok(None) } else { expiry::due(rows, now) }
    }

    fn continue_from_copy(&mut self, context: &Context, resumption: Resumption, rows: &mut Rows) {
        let context = &mut CommandContext { entry: context, counts: &mut self.counts, rows };
        recovery::continue_from_copy(context, resumption);
    }

    fn describe_activation(
        &self,
        rows: &dyn RowSource,
        now: TimestampMs,
    ) -> Result<Vec<String>, StoreFailure> {
        recovery::describe_resumption(&self.counts, rows, now)
    }
}

fn apply(context: &mut CommandContext<'_>, command: Command) -> Result<Reply, Refusal> {
    command.check_sizes()?;

    let Some(change) = command.chat_change() else { return execute(context, command) };
    if change.is_applied(context) {
        return change.reply_to_repeat(context);
    }

    let reply = execute(context, command)?;
    change.record(context);
    Ok(reply)
}

fn execute(context: &mut CommandContext<'_>, command: Command) -> Result<Reply, Refusal> {
    match command {
        Command::RegisterUser { user, name } => user::register(context, user, name),
        Command::CreateChat { chat, owner, name, owner_name, .. } => {
            chat::create(context, chat, name, owner, owner_name)
        }
        Command::JoinChat { chat, user, invitation, name, .. } => {
            chat::join(context, chat, user, name, invitation)
        }
        Command::LeaveChat { chat, user, successor, .. } => {
            chat::leave(context, chat, user, successor)
        }
        Command::RemoveFromChat { chat, owner, user, .. } => {
            chat::remove(context, chat, owner, user)
        }
        Command::ReplaceInvitation { chat, owner, .. } => {
            chat::replace_invitation(context, chat, owner)
        }
        Command::CreatePacket { packet, terms, fence, audience } => {
            create::create(context, packet, *terms, fence, audience)
        }
        Command::OpenPacket(command) => open::open(context, &command),
        Command::MarkQueued { packet, share } => claim::mark_queued(context, packet, share),
        Command::MarkCredited { packet, share } => claim::mark_credited(context, packet, share),
        Command::MarkRefunded { packet } => expiry::mark_refunded(context, packet),
        Command::DropPackets { packets, audited } => {
            Ok(retention::drop_packets(context, &packets, audited))
        }
        Command::VoidPacket { packet, audited } => recovery::void_packet(context, packet, audited),
        Command::Tick { packets } => Ok(expiry::tick(context, &packets)),
        Command::PutLogin { user, login } => login::put(context, user, &login),
        Command::RefundOrphanedPayment(payment) => {
            create::refund_orphaned_payment(context, &payment)
        }
    }
}

/// The state that one command can read and change.
pub(crate) struct CommandContext<'a> {
    /// The context of the log entry.
    pub(crate) entry: &'a Context,
    /// The counts of the shard.
    pub(crate) counts: &'a mut PacketCounts,
    /// The rows that the command listed in `Command::keys`. They are loaded before it is applied.
    pub(crate) rows: &'a mut Rows,
}

impl CommandContext<'_> {
    /// The time of the log entry.
    pub(crate) const fn now(&self) -> TimestampMs {
        self.entry.now
    }

    /// Counts a packet in which the user had the largest share. Only for packets that are dropped
    /// or belong to another set: each other one has its own index row.
    pub(crate) fn count_luckiest(&mut self, user: UserId, year: u16) {
        let key = rows::luckiest_in(user, year);
        let count = rows::get::<u64>(self.rows, &key).unwrap_or_default();
        self.rows.put(key, count.plus(1).to_bytes());
    }

    /// Checks that the user is registered. Refuses: `UserUnknown`.
    pub(crate) fn check_user(&self, user: UserId) -> Result<(), Refusal> {
        if self.rows.get(&rows::user(user)).is_some() { Ok(()) } else { Err(Refusal::UserUnknown) }
    }
}
