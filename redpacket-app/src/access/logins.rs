//! Reads and changes logins, and checks that a session has not been ended. A *login* is the record
//! with a user's username, credentials and sessions.
//!
//! Every request needs that check. It reads a local row, so a session ends on each node of the
//! user's set as soon as the node has applied the change.

use std::sync::Arc;

use lru::LruCache;
use parking_lot::Mutex;
use redpacket_packets::limits::MAX_SESSIONS;
use redpacket_packets::{Command, Login, LoginSession, Refusal, Reply, UserId, read};
use tercet_machine::TimestampMs;

use crate::access::session::UserSession;
use crate::failure::{Failure, RequestError, after_commit, after_partial_change, unexpected};
use crate::limits::{
    COMMAND_TIMEOUT, MAX_CACHE_KEYS, MAX_DEVICE_NAME_CHARS, MAX_LOGIN_WRITE_ATTEMPTS,
};
use crate::sets::SetShards;

/// The logins of the users of one set.
pub(crate) struct Logins {
    shards: Arc<SetShards>,
    session_ms: u64,
    /// The ids of sessions that were found to have ended.
    ended: Mutex<LruCache<u128, ()>>,
}

impl Logins {
    pub(crate) fn new(shards: Arc<SetShards>, session_ms: u64) -> Self {
        Self { shards, session_ms, ended: Mutex::new(LruCache::sparse(MAX_CACHE_KEYS)) }
    }

    /// The current login of a user; an empty one if there is none.
    pub(crate) async fn get(&self, user: UserId) -> Result<Login, Failure> {
        let read = self.shards.packets.read_linearizable(|state| read::login(state.rows, user));
        Ok(read.await?.unwrap_or_default())
    }

    /// Changes a login. If another write comes first, the login is read again and `change` is
    /// called again. That write may have been an earlier attempt of this call, so `change` must be
    /// idempotent.
    ///
    /// Refuses: as `change` and [`Command::PutLogin`]. Errors: `Unknown` instead of any other
    /// failure if an earlier attempt may have been written.
    pub(crate) async fn update(
        &self,
        user: UserId,
        change: impl FnMut(&mut Login, TimestampMs) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut revisions_in_doubt = Vec::new();
        let updated = self.try_update(user, change, &mut revisions_in_doubt).await;
        if revisions_in_doubt.is_empty() { updated } else { updated.map_err(after_partial_change) }
    }

    /// Runs the attempts of [`Self::update`]. `revisions_in_doubt` gets the revisions that were
    /// refused and may have been written nevertheless. That happens if a proposal loses its reply,
    /// and another request writes the next revision before the proposal is repeated.
    async fn try_update(
        &self,
        user: UserId,
        mut change: impl FnMut(&mut Login, TimestampMs) -> Result<(), Failure>,
        revisions_in_doubt: &mut Vec<u64>,
    ) -> Result<(), Failure> {
        let shard = &self.shards.packets;
        for _ in 0..MAX_LOGIN_WRITE_ATTEMPTS {
            let read = shard.read_linearizable_with_time(|state| {
                read::login(state.rows, user).map(|login| (login, state.now))
            });
            let (stored, now) = read.await?;
            let stored = stored.unwrap_or_default();

            // If a refused revision is still the stored one, another request has written it.
            revisions_in_doubt.retain(|revision| *revision != stored.revision);

            let mut login = stored.clone();
            login.sessions.retain(|session| now < session.ends);
            change(&mut login, now)?;
            if login == stored {
                return Ok(());
            }

            login.revision += 1;
            let command = Command::PutLogin { user, login: Box::new(login) };
            let applied = shard.propose(&command, COMMAND_TIMEOUT).await?;
            match applied.reply {
                // The next request to this node must see the change.
                Reply::Done => {
                    return shard.wait_applied(applied.commit.index).await.map_err(after_commit);
                }
                Reply::Refused(Refusal::LoginChanged) => {
                    revisions_in_doubt.push(stored.revision + 1);
                }
                Reply::Refused(refusal) => return Err(refusal.into()),
                other => return Err(unexpected(&other)),
            }
        }

        Err(Failure::Unknown("the account was changed by other requests: retry".to_owned()))
    }

    /// Begins a session in the same write as `change`. If the user has too many sessions, the
    /// oldest one ends.
    pub(crate) async fn begin_session(
        &self,
        user: UserId,
        device: &str,
        mut change: impl FnMut(&mut Login) -> Result<(), Failure>,
    ) -> Result<UserSession, Failure> {
        let id = rand::random();
        let mut ends = TimestampMs(0);

        let update = self.update(user, |login, began| {
            // An earlier attempt of this update has succeeded.
            if login.sessions.iter().any(|session| session.id == id) {
                return Ok(());
            }

            change(login)?;
            ends = began.plus(self.session_ms);
            login.sessions.push(LoginSession { id, device: device_name(device), began, ends });
            if login.sessions.len() > MAX_SESSIONS {
                login.sessions.remove(0);
            }
            Ok(())
        });
        update.await?;
        Ok(UserSession { user, id, ends })
    }

    /// Whether an earlier check has found that the session has ended.
    pub(crate) fn is_cached_as_ended(&self, session: &UserSession) -> bool {
        self.ended.lock().contains(&session.id)
    }

    /// Whether the session is active according to the local replica. Errors: `NotApplied`.
    pub(crate) fn is_active_locally(&self, session: &UserSession) -> Result<bool, Failure> {
        let login =
            self.shards.packets.read_local(|state| read::login(state.rows, session.user))?;
        Ok(login.is_some_and(|login| login.sessions.iter().any(|stored| stored.id == session.id)))
    }

    /// Checks that the session is active. Refuses: `BadToken` if it has ended. Errors:
    /// `NotApplied`.
    pub(crate) async fn check(&self, session: &UserSession) -> Result<(), Failure> {
        if self.is_active_locally(session)? {
            return Ok(());
        }

        // The session may have begun on a node that is ahead of this one.
        self.shards.packets.catch_up().await?;
        if self.is_active_locally(session)? {
            return Ok(());
        }

        self.ended.lock().put(session.id, ());
        Err(RequestError::BadToken.into())
    }
}

/// Cuts a device's name to the length that is stored. The name is only displayed.
pub(crate) fn device_name(device: &str) -> String {
    device.chars().take(MAX_DEVICE_NAME_CHARS).collect()
}
