//! Access control: sign-in, sessions, rate limits and admission control for the requests of phones.
//!
//! Background work, such as paying opened shares and refunding expired packets, does not pass
//! admission control, so it is never rejected under load.

pub(crate) mod admission;
pub(crate) mod data_key;
pub(crate) mod logins;
pub(crate) mod passkeys;
pub(crate) mod password_verifier;
pub(crate) mod programs;
pub(crate) mod session;
pub(crate) mod sign_in;
pub(crate) mod subscribers;
mod waiting_room;

use std::sync::Arc;

use redpacket_packets::UserId;
use tercet_machine::TimestampMs;
use tercet_replica::WallClock;

use self::admission::AdmissionControl;
use self::logins::Logins;
use self::passkeys::Passkeys;
use self::password_verifier::{HashingLimits, PasswordVerifier};
use self::session::SessionTokens;
use self::subscribers::Subscribers;
use crate::failure::RequestError;
use crate::limits::MAX_FUND_FEN;
use crate::overload::rate_limits::GuessLimiter;
use crate::packet::RedPacket;
use crate::pay::Pay;
use crate::sets::{SetShards, Sets};
use crate::tenpay::Tenpay;

/// What a node needs before it knows the caller's set.
pub(crate) struct AccessNode {
    pub(crate) sets: Arc<Sets>,
    pub(crate) admission: AdmissionControl,
    pub(crate) sessions: SessionTokens,
    pub(crate) session_ms: u64,
    pub(crate) passkeys: Passkeys,
    pub(crate) hashing: Arc<HashingLimits>,
    /// Counts wrong guesses of passphrases.
    pub(crate) guesses: GuessLimiter<UserId>,
    /// The open event streams of phones.
    pub(crate) subscribers: Subscribers,
    pub(crate) clock: WallClock,
}

impl AccessNode {
    /// Checks that a caller with this token may put this amount into a wallet. Only trusted
    /// programs (`--program-key-file`) may, unless the node runs with `--open-registration`.
    /// Refuses: `BadField`, `FundingClosed`, `FundTooLarge`.
    pub(crate) fn check_funding(&self, fen: i64, token: Option<&str>) -> Result<(), RequestError> {
        if fen < 0 {
            Err(RequestError::BadField)
        } else if fen > 0 && self.sessions.check_program(token).is_err() {
            Err(RequestError::FundingClosed)
        } else if fen > MAX_FUND_FEN {
            Err(RequestError::FundTooLarge)
        } else {
            Ok(())
        }
    }

    /// The time by which sessions end.
    pub(crate) fn now(&self) -> TimestampMs {
        TimestampMs((self.clock)())
    }
}

/// The logins of the users of one set.
pub(crate) struct Access {
    pay: Arc<Pay>,
    red_packet: Arc<RedPacket>,
    pub(crate) logins: Logins,
    /// The passwords for signing in. Those for payments belong to [`Pay`].
    account_passwords: PasswordVerifier,
}

impl Access {
    pub(crate) fn new(
        node: &AccessNode,
        shards: &Arc<SetShards>,
        pay: &Arc<Pay>,
        red_packet: &Arc<RedPacket>,
        tenpay: &Tenpay,
    ) -> Self {
        Self {
            pay: Arc::clone(pay),
            red_packet: Arc::clone(red_packet),
            logins: Logins::new(Arc::clone(shards), node.session_ms),
            account_passwords: PasswordVerifier::new(
                tenpay.ledger_writer.clone(),
                Arc::clone(&node.hashing),
            ),
        }
    }
}
