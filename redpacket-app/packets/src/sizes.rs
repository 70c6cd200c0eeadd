//! The limits on the sizes and counts in a command. They need no state, so a server checks them
//! before it proposes the command, and a replica before it reads a row.

use crate::command::{Command, OpenPacket};
use crate::limits::{
    MAX_CHAT_MEMBERS, MAX_COVER_BYTES, MAX_DROP_PACKETS, MAX_GREETING_BYTES, MAX_LOGIN_FIELD_BYTES,
    MAX_NAME_BYTES, MAX_PASSKEYS, MAX_SESSIONS, MAX_SHARES, MAX_TICK_PACKETS,
};
use crate::login::Login;
use crate::packet::{PacketTerms, PacketType};
use crate::refusal::Refusal;

impl Command {
    /// Refuses: `BadName`, `GreetingTooLong`, `CoverTooLong`, `TooManyShares`, `TooLarge`.
    pub fn check_sizes(&self) -> Result<(), Refusal> {
        match self {
            Self::RegisterUser { name, .. }
            | Self::JoinChat { name, .. }
            | Self::OpenPacket(OpenPacket { name, .. }) => check_name(name),
            Self::CreateChat { name, owner_name, .. } => {
                check_name(name).and(check_name(owner_name))
            }
            Self::CreatePacket { terms, audience, .. } => {
                terms.check_sizes()?;
                require(audience.sets.len() <= MAX_CHAT_MEMBERS as usize, Refusal::TooLarge)
            }
            Self::DropPackets { packets, .. } => {
                require(packets.len() <= MAX_DROP_PACKETS, Refusal::TooLarge)
            }
            Self::Tick { packets } => require(packets.len() <= MAX_TICK_PACKETS, Refusal::TooLarge),
            Self::PutLogin { login, .. } => login.check_sizes(),
            Self::LeaveChat { .. }
            | Self::RemoveFromChat { .. }
            | Self::ReplaceInvitation { .. }
            | Self::MarkQueued { .. }
            | Self::MarkCredited { .. }
            | Self::MarkRefunded { .. }
            | Self::VoidPacket { .. }
            | Self::RefundOrphanedPayment(_) => Ok(()),
        }
    }
}

impl PacketTerms {
    pub(crate) fn check_sizes(&self) -> Result<(), Refusal> {
        require(self.greeting.len() <= MAX_GREETING_BYTES, Refusal::GreetingTooLong)?;
        require(self.cover.len() <= MAX_COVER_BYTES, Refusal::CoverTooLong)?;
        let PacketType::Exclusive { users, .. } = &self.kind else { return Ok(()) };
        require(users.len() <= usize::from(MAX_SHARES), Refusal::TooManyShares)
    }
}

impl Login {
    fn check_sizes(&self) -> Result<(), Refusal> {
        let Self { username, password_hash, passkeys, sessions, .. } = self;
        require(username.len() <= MAX_NAME_BYTES, Refusal::BadName)?;
        require(passkeys.len() <= MAX_PASSKEYS, Refusal::TooLarge)?;
        require(sessions.len() <= MAX_SESSIONS, Refusal::TooLarge)?;
        let mut lengths = passkeys
            .iter()
            .flat_map(|key| [key.id.len(), key.public_key.len(), key.state.len(), key.device.len()])
            .chain(sessions.iter().map(|session| session.device.len()))
            .chain([password_hash.len()]);
        require(lengths.all(|bytes| bytes <= MAX_LOGIN_FIELD_BYTES), Refusal::TooLarge)
    }
}

fn check_name(name: &str) -> Result<(), Refusal> {
    require((1..=MAX_NAME_BYTES).contains(&name.len()), Refusal::BadName)
}

const fn require(holds: bool, refusal: Refusal) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(refusal) }
}
