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
    /// Checks the lengths of the command's texts and lists.
    ///
    /// Refuses: `BadName`, `GreetingTooLong`, `CoverTooLong`, `TooManyShares`, `TooLarge`.
    pub fn check_sizes(&self) -> Result<(), Refusal> {
        match self {
            Self::RegisterUser { name, .. }
            | Self::JoinChat { name, .. }
            | Self::OpenPacket(OpenPacket { name, .. }) => check_name(name),
            Self::CreateChat { name, owner_name, .. } => {
                check_name(name)?;
                check_name(owner_name)
            }
            Self::CreatePacket { terms, audience, .. } => {
                terms.check_sizes()?;
                check_length(audience.sets.len(), MAX_CHAT_MEMBERS as usize)
            }
            Self::DropPackets { packets, .. } => check_length(packets.len(), MAX_DROP_PACKETS),
            Self::Tick { packets } => check_length(packets.len(), MAX_TICK_PACKETS),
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
    /// Refuses: `GreetingTooLong`, `CoverTooLong`, `TooManyShares`.
    pub(crate) fn check_sizes(&self) -> Result<(), Refusal> {
        if self.greeting.len() > MAX_GREETING_BYTES {
            return Err(Refusal::GreetingTooLong);
        }
        if self.cover.len() > MAX_COVER_BYTES {
            return Err(Refusal::CoverTooLong);
        }
        if let PacketType::Exclusive { users, .. } = &self.kind
            && users.len() > usize::from(MAX_SHARES)
        {
            return Err(Refusal::TooManyShares);
        }
        Ok(())
    }
}

impl Login {
    fn check_sizes(&self) -> Result<(), Refusal> {
        let Self { username, password_hash, passkeys, sessions, .. } = self;
        if username.len() > MAX_NAME_BYTES {
            return Err(Refusal::BadName);
        }
        check_length(passkeys.len(), MAX_PASSKEYS)?;
        check_length(sessions.len(), MAX_SESSIONS)?;

        for key in passkeys {
            for bytes in [key.id.len(), key.public_key.len(), key.state.len(), key.device.len()] {
                check_length(bytes, MAX_LOGIN_FIELD_BYTES)?;
            }
        }
        for session in sessions {
            check_length(session.device.len(), MAX_LOGIN_FIELD_BYTES)?;
        }
        check_length(password_hash.len(), MAX_LOGIN_FIELD_BYTES)
    }
}

/// Refuses: `BadName`.
const fn check_name(name: &str) -> Result<(), Refusal> {
    if name.is_empty() || name.len() > MAX_NAME_BYTES {
        return Err(Refusal::BadName);
    }
    Ok(())
}

/// Refuses: `TooLarge`.
const fn check_length(length: usize, max: usize) -> Result<(), Refusal> {
    if length > max {
        return Err(Refusal::TooLarge);
    }
    Ok(())
}
