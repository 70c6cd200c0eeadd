//! Client sessions: a repeated request gets its first reply, and is not applied again.
//!
//! A session keeps the replies to its last [`SESSION_WINDOW`] requests as rows. Older requests, and
//! requests of unknown sessions, are rejected. A repeat must have the same contents as the first
//! request, which is checked by comparing their digests.
//!
//! A caller is an identity that the server has authenticated, and can have many sessions. A session
//! belongs to the caller that opened it, its owner; other callers cannot use it. Callers share the
//! session table: a caller can open a session while it owns fewer sessions than the table has free
//! slots (the dynamic threshold of shared switch buffers, Choudhury and Hahne 1998). So one caller
//! gets at most half of the table, and cannot lock others out.
//!
//! All replies to a session within one entry share a row, because a busy session has many commands
//! in each entry. The row is deleted when none of its replies is among the last [`SESSION_WINDOW`]
//! any more, that is, when its last reply leaves the window.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::Layout;
use crate::Tagged;
use crate::contract::LoadError;
use crate::count::Count as _;
use crate::entry::RequestId;
use crate::host_rows::{HostKey, REPLIES, SESSION, load_all};
use crate::ids::{LogIndex, TimestampMs};
use crate::key::Key;
use crate::layout::Writer;
use crate::limits::{
    MAX_SESSION_REPLY_BYTES, MAX_SESSIONS, SESSION_IDLE_MS, SESSION_REPLY_OVERHEAD_BYTES,
    SESSION_WINDOW,
};
use crate::rows::{RowSource, Rows};

/// Why a request was rejected. The numbers never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum SessionRefusal {
    /// The session does not exist, or the request is older than its window. The request may have
    /// been applied earlier. It was not applied now, and never will be.
    RequestTooOld = 1,
    /// The caller has reached its limit of sessions, and no session in the shard has been idle for
    /// long enough to be replaced.
    TooManySessions = 2,
    /// The id was used for another request. This one was not applied, and never will be.
    RequestIdReused = 3,
}

crate::layout!(enum SessionRefusal { 1 => RequestTooOld, 2 => TooManySessions, 3 => RequestIdReused });

impl core::fmt::Display for SessionRefusal {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str(match self {
            Self::RequestTooOld => {
                "the request id is too old: its session has ended, or later requests replaced \
                 its reply"
            }
            Self::TooManySessions => {
                "the caller has too many open sessions in this shard: share one client between \
                 tasks, or wait until sessions were idle for an hour"
            }
            Self::RequestIdReused => {
                "the request id was used for a different request: give each new request a new \
                 sequence number"
            }
        })
    }
}

/// The stored fields of a session, without its replies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bilrost::Message)]
struct SessionRow {
    /// Requests below this number are too old.
    #[bilrost(1)]
    window_start: u64,
    #[bilrost(2)]
    last_used: TimestampMs,
    #[bilrost(3)]
    owner: u64,
}

impl Tagged for SessionRow {}

#[derive(Debug, Default, PartialEq, Eq)]
struct SessionState {
    row: SessionRow,
    /// Maps the sequence number of each cached reply to the log entry of its request. The index of
    /// that entry identifies the row with the reply.
    replies: BTreeMap<u64, LogIndex>,
    reply_rows: BTreeMap<LogIndex, ReplyRow>,
    /// The sum of the bytes of all `reply_rows`.
    reply_bytes: usize,
}

/// A row with replies.
#[derive(Debug, Default, PartialEq, Eq)]
struct ReplyRow {
    replies_in_window: usize,
    /// The bytes that count towards [`MAX_SESSION_REPLY_BYTES`] until the row is deleted.
    bytes: usize,
}

/// The sessions of one caller.
#[derive(Debug, Default, PartialEq, Eq)]
struct CallerSessions {
    /// The time of the last use and the id of each session.
    by_last_use: BTreeSet<(TimestampMs, u64)>,
    reply_bytes: usize,
}

#[derive(Debug, PartialEq, Eq)]
struct CachedReply {
    sequence: u64,
    digest: u64,
    reply: Bytes,
}

crate::layout!(struct CachedReply { sequence, digest, reply });

impl CachedReply {
    /// The reply, if `request` has the same contents as the first request with its id.
    fn answer(&self, request: RequestId) -> Result<Bytes, SessionRefusal> {
        if self.digest != request.digest {
            return Err(SessionRefusal::RequestIdReused);
        }
        Ok(self.reply.clone())
    }
}

fn find_reply(replies: &[CachedReply], request: RequestId) -> Option<&CachedReply> {
    replies.iter().find(|cached| cached.sequence == request.sequence)
}

/// The result of the duplicate check of a request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RequestStatus {
    New,
    /// The request was applied before. The row with this key has its reply.
    Repeated(Key),
    Refused(SessionRefusal),
}

/// All sessions of a shard.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SessionTable {
    /// By session id.
    sessions: BTreeMap<u64, SessionState>,
    /// By owner.
    callers: BTreeMap<u64, CallerSessions>,
    reply_bytes: usize,
    /// Replies of the current entry by session. [`Self::end_entry`] writes them.
    unsaved: BTreeMap<u64, Vec<CachedReply>>,
}

impl SessionTable {
    pub(crate) fn load(rows: &dyn RowSource) -> Result<Self, LoadError> {
        let mut table = Self::default();
        load_all(rows, SESSION, |key, row: SessionRow, _| {
            let HostKey::Session { id } = key else { return };
            let caller = table.callers.entry(row.owner).or_default();
            caller.by_last_use.insert((row.last_used, id));
            table.sessions.insert(id, SessionState { row, ..SessionState::default() });
        })?;

        load_all(rows, REPLIES, |key, replies: Vec<CachedReply>, value_bytes| {
            if let HostKey::Replies { session, index } = key {
                table.load_replies(session, index, &replies, value_bytes);
            }
        })?;
        Ok(table)
    }

    /// Loads the row with the replies of entry `index` to the session `id`.
    fn load_replies(
        &mut self,
        id: u64,
        index: LogIndex,
        replies: &[CachedReply],
        value_bytes: usize,
    ) {
        let Some(session) = self.sessions.get_mut(&id) else { return };

        let in_window = replies.iter().filter(|reply| reply.sequence >= session.row.window_start);
        let count_before = session.replies.len();
        session.replies.extend(in_window.map(|reply| (reply.sequence, index)));
        let row = ReplyRow {
            replies_in_window: session.replies.len().minus(count_before),
            bytes: reply_row_bytes(value_bytes, replies.len()),
        };

        let caller = self.callers.entry(session.row.owner).or_default();
        caller.reply_bytes.increase(row.bytes);
        self.reply_bytes.increase(row.bytes);
        session.reply_bytes.increase(row.bytes);
        session.reply_rows.insert(index, row);
    }

    /// Opens session `id` for `owner`. Refuses: `TooManySessions`.
    pub(crate) fn open(
        &mut self,
        id: u64,
        owner: u64,
        now: TimestampMs,
        rows: &mut Rows,
    ) -> Result<(), SessionRefusal> {
        // The random id may already be in use. The existing session then keeps its owner. If the
        // new caller is a different one, its requests are refused, and it opens another session.
        if self.sessions.contains_key(&id) {
            return Ok(());
        }

        let owned_sessions = self.callers.get(&owner).map_or(0, |caller| caller.by_last_use.len());
        let free_slots = MAX_SESSIONS.saturating_sub(self.sessions.len());
        if owned_sessions >= free_slots {
            let idle = self.idle_session(now).ok_or(SessionRefusal::TooManySessions)?;
            self.remove(idle, rows);
        }

        let row = SessionRow { window_start: 1, last_used: now, owner };
        HostKey::Session { id }.put(&row, rows);
        self.callers.entry(owner).or_default().by_last_use.insert((now, id));
        self.sessions.insert(id, SessionState { row, ..SessionState::default() });
        Ok(())
    }

    /// The least recently used session, if it has been idle for long enough to be replaced.
    fn idle_session(&self, now: TimestampMs) -> Option<u64> {
        let oldest_of_callers =
            self.callers.values().filter_map(|caller| caller.by_last_use.first());
        let &(last_used, id) = oldest_of_callers.min()?;
        if now.since(last_used) >= SESSION_IDLE_MS { Some(id) } else { None }
    }

    pub(crate) fn status(&self, request: RequestId) -> RequestStatus {
        if request.session == 0 {
            return RequestStatus::New;
        }

        let session = self.sessions.get(&request.session);
        let Some(session) = session.filter(|session| session.row.owner == request.owner) else {
            return RequestStatus::Refused(SessionRefusal::RequestTooOld);
        };

        if let Some(index) = session.replies.get(&request.sequence) {
            let key = HostKey::Replies { session: request.session, index: *index };
            return RequestStatus::Repeated(key.to_bytes());
        }
        if request.sequence < session.row.window_start {
            RequestStatus::Refused(SessionRefusal::RequestTooOld)
        } else {
            RequestStatus::New
        }
    }

    /// The reply to a repeated request. `row` reads the row with the key from [`Self::status`].
    /// If the first request is in the current entry, its reply is still in `unsaved`.
    ///
    /// Refuses: `RequestIdReused`, `RequestTooOld`.
    pub(crate) fn cached_reply<'rows>(
        &self,
        request: RequestId,
        row: impl FnOnce() -> Option<&'rows Bytes>,
    ) -> Result<Bytes, SessionRefusal> {
        if let Some(replies) = self.unsaved.get(&request.session)
            && let Some(cached) = find_reply(replies, request)
        {
            return cached.answer(request);
        }

        // A missing or damaged row is answered like an expired reply. The request was applied, so
        // it must not run again, and `RequestTooOld` tells the client that its outcome is unknown.
        let row = row().ok_or(SessionRefusal::RequestTooOld)?;
        let replies =
            Vec::<CachedReply>::from_bytes(row).map_err(|_| SessionRefusal::RequestTooOld)?;
        find_reply(&replies, request).ok_or(SessionRefusal::RequestTooOld)?.answer(request)
    }

    /// Caches the reply to a request that was applied in entry `index`.
    pub(crate) fn store_reply(
        &mut self,
        request: RequestId,
        reply: Bytes,
        index: LogIndex,
        now: TimestampMs,
    ) {
        let Some(session) = self.sessions.get_mut(&request.session) else { return };

        // All commands of an entry have the same time, so this runs at most once per entry and
        // session.
        if session.row.last_used != now {
            let by_last_use = &mut self.callers.entry(session.row.owner).or_default().by_last_use;
            by_last_use.remove(&(session.row.last_used, request.session));
            by_last_use.insert((now, request.session));
            session.row.last_used = now;
        }

        session.replies.insert(request.sequence, index);
        let RequestId { session, sequence, digest, .. } = request;
        self.unsaved.entry(session).or_default().push(CachedReply { sequence, digest, reply });
    }

    /// Writes the replies of entry `index`, and deletes those that left their window.
    pub(crate) fn end_entry(&mut self, index: LogIndex, rows: &mut Rows) {
        let unsaved = std::mem::take(&mut self.unsaved);
        for (id, replies) in &unsaved {
            self.save_replies(*id, index, replies, rows);
        }

        while self.reply_bytes > MAX_SESSION_REPLY_BYTES {
            let Some(id) = self.session_to_evict(&unsaved) else { break };
            self.remove(id, rows);
        }
    }

    /// Writes the replies of entry `index` to the session `id`, and advances its window.
    fn save_replies(&mut self, id: u64, index: LogIndex, replies: &[CachedReply], rows: &mut Rows) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        let caller = self.callers.entry(session.row.owner).or_default();

        let value = encode_replies(replies);
        let row = ReplyRow {
            replies_in_window: replies.len(),
            bytes: reply_row_bytes(value.len(), replies.len()),
        };
        caller.reply_bytes.increase(row.bytes);
        self.reply_bytes.increase(row.bytes);
        session.reply_bytes.increase(row.bytes);
        session.reply_rows.insert(index, row);
        rows.add(HostKey::Replies { session: id, index }.to_bytes(), value);

        // A row is kept until its last reply leaves the window, so a few replies can retain
        // many bytes. Both the number of replies and the bytes are therefore limited.
        while session.replies.len() > SESSION_WINDOW
            || (session.reply_bytes > MAX_SESSION_REPLY_BYTES / 2 && session.replies.len() > 1)
        {
            let freed = session.drop_oldest_reply(id, rows);
            caller.reply_bytes.decrease(freed);
            self.reply_bytes.decrease(freed);
        }
        HostKey::Session { id }.put(&session.row, rows);
    }

    /// The least recently used session of the caller with the most cached bytes.
    ///
    /// A session that was used in this entry, and so is in `in_use`, is spared unless its caller
    /// has more than half of the limit. Without that exception, a caller that uses all of its
    /// sessions in each entry would evict those of all other callers.
    fn session_to_evict(&self, in_use: &BTreeMap<u64, Vec<CachedReply>>) -> Option<u64> {
        let candidates = self.callers.values().filter_map(|caller| {
            let &(_, oldest) = caller.by_last_use.first()?;
            let is_spared =
                in_use.contains_key(&oldest) && caller.reply_bytes <= MAX_SESSION_REPLY_BYTES / 2;
            if is_spared { None } else { Some((caller.reply_bytes, oldest)) }
        });
        candidates.max().map(|(_, id)| id)
    }

    fn remove(&mut self, id: u64, rows: &mut Rows) {
        let Some(session) = self.sessions.remove(&id) else { return };
        self.unsaved.remove(&id);

        if let Some(caller) = self.callers.get_mut(&session.row.owner) {
            caller.by_last_use.remove(&(session.row.last_used, id));
            caller.reply_bytes.decrease(session.reply_bytes);
            if caller.by_last_use.is_empty() {
                self.callers.remove(&session.row.owner);
            }
        }
        self.reply_bytes.decrease(session.reply_bytes);

        for index in session.reply_rows.into_keys() {
            HostKey::Replies { session: id, index }.delete(rows);
        }
        HostKey::Session { id }.delete(rows);
    }
}

impl SessionState {
    /// Removes the oldest reply from the window. If it was the last reply of its row, deletes the
    /// row and returns the freed bytes. Otherwise returns 0.
    fn drop_oldest_reply(&mut self, id: u64, rows: &mut Rows) -> usize {
        let Some((oldest, index)) = self.replies.pop_first() else { return 0 };
        self.row.window_start = oldest.saturating_add(1);

        let Some(row) = self.reply_rows.get_mut(&index) else { return 0 };
        row.replies_in_window.decrease(1);
        if row.replies_in_window > 0 {
            return 0;
        }

        HostKey::Replies { session: id, index }.delete(rows);
        let freed = self.reply_rows.remove(&index).map_or(0, |row| row.bytes);
        self.reply_bytes.decrease(freed);
        freed
    }
}

/// The bytes of a row of replies that count towards [`MAX_SESSION_REPLY_BYTES`].
fn reply_row_bytes(value_bytes: usize, replies: usize) -> usize {
    value_bytes.plus(replies.saturating_mul(SESSION_REPLY_OVERHEAD_BYTES))
}

fn encode_replies(replies: &[CachedReply]) -> Bytes {
    // The sequence number, the digest and the length of one reply.
    const HEADER_BYTES: usize = 8 + 8 + 4;
    const COUNT_BYTES: usize = 4;

    let reply_bytes: usize =
        replies.iter().map(|cached| HEADER_BYTES.plus(cached.reply.len())).sum();
    let mut out = Writer::with_capacity(COUNT_BYTES.plus(reply_bytes));
    out.list(replies);
    out.finish()
}
