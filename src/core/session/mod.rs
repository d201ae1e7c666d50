//! The session table: timeouts, expiry, owning connections and passwords.
//!
//! The table corresponds to Apache's `SessionTrackerImpl` and `ExpiryQueue`. Unlike them, it reads no clock, so callers
//! pass in the time.
//!
//! Invariants:
//! - A [closing](Sessions::set_closing) session is never touched, reopened or given a new owner.
//! - Every other session is in an expiry bucket that ends no later than the session's deadline. Deadlines are rounded
//!   up to a whole tick, so a session outlives its timeout by at most a tick. The exception is a session that a silent
//!   member may still [hold](Hold). It waits in a later bucket.
//!
//! In an ensemble only the leader expires sessions (Apache's `LeaderSessionTracker`). Learners track the committed
//! sessions and report client activity to the leader (`LearnerSessionTracker`). The leader's table includes uncommitted
//! changes. A [journal](Sessions::committed) can undo them when the leader steps down.
//!
//! Closing a session with very many ephemerals takes several transactions. The first one marks the session as partly
//! closed, by setting its timeout to [`PARTLY_CLOSED_MS`]. The log and snapshots store this mark, so the session can
//! never become live again. If a restart or a leader change interrupts the close, the session then expires at once.

mod expiry;
mod holds;
mod journal;
mod kept;
mod password;

use std::collections::HashMap;
use std::time::Duration;

use foldhash::fast::FixedState;

use self::expiry::ExpiryQueue;
pub use self::holds::Hold;
use self::journal::Journal;
use self::kept::ABANDONED_MS;
use self::password::KeyedIds;
pub use self::password::{Passwords, check_password, generation_of, password};
use crate::ids::{ServerId, SessionId, Zxid};
use crate::time::{Instant, WallTime};

/// Identifies the connection that owns a session. Requests on any other connection fail with "session moved".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(transparent)]
pub struct Owner(pub u64);

impl Owner {
    /// Marks an owner as a link to a learner: the top byte is 0xFF, and bits 32 to 55 are zero. A local connection
    /// never matches this pattern, even if its top byte is 0xFF. Its bits 32 to 55 hold its generation number, which is
    /// never zero.
    const LEARNER: u64 = 0xFF << 56;

    /// A placeholder owner that makes a queued request fail with "session moved". When a session moves to another
    /// server, the leader may still hold requests that the old server forwarded. It sets their owner to this value, so
    /// they fail even if the session moves back in the meantime.
    ///
    /// No real connection has this value, because no connection has the slot number 2^32 - 1.
    pub const MOVED: Self = Self(u64::MAX);

    /// The owner of a session that no member may use before its client has resumed it. No link has this id.
    pub const NO_LINK: Self = Self::learner(u32::MAX);

    /// The owner of sessions whose clients are connected to the learner on `link`.
    pub const fn learner(link: u32) -> Self {
        Self(Self::LEARNER | link as u64)
    }

    /// The id of the link to the learner that owns the session, or `None` if the owner is not a learner.
    pub const fn as_learner(self) -> Option<u32> {
        if self.0 >> 32 == Self::LEARNER >> 32 { Some(self.0 as u32) } else { None }
    }
}

/// Why a session may not be used (Apache's `SessionTracker.checkSession`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionError {
    /// The session never existed or has ended.
    Unknown,
    /// The session is being closed.
    Closing,
    /// Another connection owns the session.
    Moved,
}

#[derive(Clone, Copy, Debug)]
struct Session {
    /// The timeout from the transaction that created the session. Snapshots store this value.
    timeout_ms: i32,
    /// The timeout that the newest connection negotiated. Client activity extends the session by this timeout, not by
    /// `timeout_ms`.
    granted_ms: i32,
    owner: Option<Owner>,
    closing: bool,
    /// Whether the client was active since the last report to the leader. Used only on a learner.
    touched: bool,
    /// When this server last heard from the client. Unlike the deadline, that does not restart with a new leader.
    active_at: Instant,
    /// The session's deadline, rounded up to a bucket; see [`ExpiryQueue`].
    expires: u64,
    /// The expiry bucket that currently holds the session. When the deadline is extended, the session stays in its old
    /// bucket for a while. So this value can be earlier than `expires`. It is later only during a [`Hold`]. On a learner
    /// the session is in no bucket, and the value is [`NO_BUCKET`].
    queued_bucket: u64,
}

/// The maximum number of sessions that a learner lists as active in one report to its leader. The report must fit in
/// one packet, even if the leader is an Apache server. Apache's packet size limit allows about 170,000 sessions.
const TOUCHED_MAX: usize = 1 << 16;

/// The value of `queued_bucket` for a session that is in no expiry bucket, such as any session on a learner. A new
/// deadline puts a session into a bucket only if that bucket is earlier than `queued_bucket`. No bucket is earlier than
/// 0, so the session stays out of the expiry queue.
const NO_BUCKET: u64 = 0;

/// One session in the output of `dump`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionInfo {
    /// The session id.
    pub session: SessionId,
    /// The timeout that the session was created with.
    pub timeout_ms: i32,
    /// The owning connection.
    pub owner: Option<Owner>,
    /// The time at which the session expires, unless it is touched first. The time is rounded up to the end of an
    /// expiry bucket, which is one tick wide.
    pub expires: Instant,
    /// Whether the session is being closed.
    pub closing: bool,
}

/// The timeout value that marks a partly closed session. It cannot be mistaken for a real timeout, because a session
/// with a timeout of 0 would expire at once.
pub const PARTLY_CLOSED_MS: i32 = 0;

/// All sessions that this server knows.
#[derive(Clone, Debug)]
pub struct Sessions {
    by_id: HashMap<SessionId, Session, FixedState>,
    queue: ExpiryQueue,
    next_id: SessionId,
    /// Allocates ids for sessions whose password is derived from the session key. Each id contains the key's generation
    /// number (see [`Sessions::allocate_keyed_id`]).
    next_keyed: KeyedIds,
    mode: Mode,
    /// On a learner: the sessions touched since the last report.
    touched: Vec<SessionId>,
    /// On a learner: the sessions to report as [abandoned](Self::report_abandoned).
    abandoned: Vec<SessionId>,
    /// On a leader: undo information for uncommitted changes.
    journal: Journal,
}

/// The table's mode, which depends on the server's role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// On a standalone server: the table expires sessions.
    Standalone,
    /// On a leader: the table expires sessions. It also records uncommitted changes, so that they can be undone.
    Leader,
    /// On a server that is following, observing or looking: the table expires no sessions. It only records which
    /// sessions were active, so that the server can report them to the leader.
    Learner,
}

/// Apache's `ephemeralOwner` value for container znodes. It is never used as a session id.
const CONTAINER_OWNER: i64 = i64::MIN;

/// The first session id for a server that starts at `now`. The top byte holds the server id, the next 40 bits hold the
/// time, and the low 16 bits are zero. This is the layout of Apache's `SessionTrackerImpl.initializeNextSessionId`
/// (ZOOKEEPER-1622).
///
/// Apache uses the time since boot. This uses the wall clock, so that ids are not reused after a reboot.
pub const fn first_id(server: ServerId, now: WallTime) -> SessionId {
    let time = ((now.0 << 24).cast_unsigned() >> 8).cast_signed();
    let id = time | (server.0 << 56);
    SessionId(if id == CONTAINER_OWNER || id == 0 { id + 1 } else { id })
}

/// Clamps the requested timeout to the server's bounds.
pub const fn negotiate(asked_ms: i32, min_ms: i32, max_ms: i32) -> i32 {
    // The order matters if the configured minimum exceeds the maximum. As in Apache, the maximum then wins.
    let at_least = if asked_ms < min_ms { min_ms } else { asked_ms };
    if at_least > max_ms { max_ms } else { at_least }
}

impl Sessions {
    /// Creates an empty table. `tick_ms` is the width of a bucket in the expiry queue. Session ids start at `first`.
    pub fn new(tick_ms: u32, first: SessionId) -> Self {
        Self {
            by_id: HashMap::with_hasher(FixedState::with_seed(0)),
            queue: ExpiryQueue::new(tick_ms),
            next_id: first,
            next_keyed: KeyedIds::new(first),
            mode: Mode::Standalone,
            touched: Vec::new(),
            abandoned: Vec::new(),
            journal: Journal::default(),
        }
    }

    /// The table's current mode, which depends on the server's role.
    pub const fn mode(&self) -> Mode {
        self.mode
    }

    /// Switches to leader mode. The timeout of every session restarts, because the new leader does not know which
    /// clients were active during the election. Apache does the same: it builds a new session tracker from the
    /// committed sessions. A session of another member has no owner until it writes or is resumed.
    pub fn lead(&mut self, now: Instant) {
        self.reset(Mode::Leader);
        for (id, session) in &mut self.by_id {
            session.expires = self.queue.bucket(now, session.granted_ms);
            session.queued_bucket = session.expires;
            self.queue.file(*id, session.expires);
        }
    }

    /// Switches to learner mode. Uncommitted changes must be [undone](Self::undo_after) first.
    ///
    /// # Panics
    /// If the journal is not empty.
    pub fn learn(&mut self) {
        assert!(self.journal.is_empty(), "the sessions of transactions that were never committed must be undone first");
        self.reset(Mode::Learner);
    }

    /// Switches to `mode`, and resets all state of the previous mode, such as the expiry queue. Only the
    /// connections of this server stay owners, because they can outlast a role.
    ///
    /// A session that was only marked as closing becomes live again. However, a close can take several transactions. If
    /// the first has already been applied, the session stays in the closing state.
    fn reset(&mut self, mode: Mode) {
        self.mode = mode;
        self.queue.clear();
        self.touched.clear();
        self.abandoned.clear();
        for session in self.by_id.values_mut() {
            let closing = session.timeout_ms == PARTLY_CLOSED_MS;
            let owner = session.owner.filter(|owner| !closing && owner.as_learner().is_none());
            let granted_ms = if owner.is_some() { session.granted_ms } else { session.timeout_ms };
            *session = Session { granted_ms, owner, closing, touched: false, queued_bucket: NO_BUCKET, ..*session };
        }
    }

    /// Takes the session from its owner, and returns that owner. The timeout of that owner's connection no longer
    /// counts.
    pub fn disown(&mut self, id: SessionId) -> Option<Owner> {
        let session = self.by_id.get_mut(&id)?;
        session.granted_ms = session.timeout_ms;
        session.owner.take()
    }

    /// Takes all sessions from their owners. Call this when the server closes all its connections.
    pub fn disown_all(&mut self) {
        self.by_id.values_mut().for_each(|session| session.owner = None);
    }

    /// Replaces all sessions with those of a snapshot. The table's mode does not change.
    pub fn replace(&mut self, sessions: impl IntoIterator<Item = (SessionId, i32)>, now: Instant) {
        self.by_id.clear();
        self.journal.clear();
        self.reset(self.mode);
        for (id, timeout_ms) in sessions {
            self.add(id, timeout_ms, None, now);
        }
    }

    /// Creates a session as part of transaction `zxid` (Apache's `trackSession` and `commitSession`). If the session
    /// already exists, sets its timeout and renews its expiry time. Returns whether the session is new.
    pub fn create(&mut self, zxid: Zxid, id: SessionId, timeout_ms: i32, owner: Option<Owner>, now: Instant) -> bool {
        self.journal(zxid, id);
        let is_new = self.add(id, timeout_ms, owner, now);
        let session = self.by_id.get_mut(&id).expect("the session was just added");
        session.timeout_ms = timeout_ms;
        session.closing |= timeout_ms == PARTLY_CLOSED_MS;
        if self.mode == Mode::Learner {
            self.touch(id, now);
        }
        is_new
    }

    /// Starts to close a session in several transactions, and returns the session's owner. `zxid` is the first
    /// transaction, and the caller must create the remaining ones. From now on, the session [expires](Self::expire)
    /// only if a restart or a leader change interrupts the close. It then expires at once.
    pub fn begin_stepwise_close(&mut self, zxid: Zxid, id: SessionId) -> Option<Owner> {
        self.journal(zxid, id);
        let session = self.by_id.get_mut(&id)?;
        session.timeout_ms = PARTLY_CLOSED_MS;
        session.granted_ms = PARTLY_CLOSED_MS;
        session.closing = true;
        session.queued_bucket = NO_BUCKET;
        session.owner
    }

    /// Whether the session is being closed in steps, with several transactions.
    pub fn is_partly_closed(&self, id: SessionId) -> bool {
        self.timeout_ms(id) == Some(PARTLY_CLOSED_MS)
    }

    /// Removes a session as part of transaction `zxid`. Returns the session's owner, if any.
    pub fn close(&mut self, zxid: Zxid, id: SessionId) -> Option<Owner> {
        self.journal(zxid, id);
        self.by_id.remove(&id)?.owner
    }

    /// Drops the undo information of the committed transactions up to `through`.
    pub fn committed(&mut self, through: Zxid) {
        self.journal.forget_through(through);
    }

    /// Undoes the changes of all transactions after `zxid`, and keeps the earlier ones. Call [`Self::learn`] next.
    pub fn undo_after(&mut self, zxid: Zxid) {
        while let Some((id, before)) = self.journal.pop_after(zxid) {
            match before {
                Some(session) => drop(self.by_id.insert(id, session)),
                None => drop(self.by_id.remove(&id)),
            }
        }
        self.journal.clear();
    }

    /// Returns the sessions that existed right after transaction `zxid`, in no particular order. A snapshot of the tree
    /// at `zxid` needs this list. The function uses the journal to undo later changes.
    ///
    /// # Panics
    /// If the journal no longer holds all changes after `zxid`. It drops each change once its transaction is
    /// [committed](Self::committed).
    pub fn at(&self, zxid: Zxid) -> Vec<(SessionId, i32)> {
        let then = self.journal.before_all_after(zxid);
        let unchanged = self.iter().filter(|(id, _)| !then.contains_key(id));
        let changed = then.iter().filter_map(|(id, before)| Some((*id, before.as_ref()?.timeout_ms)));
        unchanged.chain(changed).collect()
    }

    fn journal(&mut self, zxid: Zxid, id: SessionId) {
        if self.mode == Mode::Leader {
            self.journal.push(zxid, id, self.by_id.get(&id).copied());
        }
    }

    /// On a learner: returns up to `TOUCHED_MAX` touched sessions and clears their `touched` flag. Each comes with its
    /// negotiated timeout, in no particular order. The learner reports these sessions in its ping response (Apache's
    /// `LearnerSessionTracker.snapshot`).
    pub fn take_touched(&mut self) -> Vec<(SessionId, i32)> {
        let by_id = &mut self.by_id;
        let still_there = |id: SessionId| {
            let session = by_id.get_mut(&id)?;
            std::mem::take(&mut session.touched).then_some((id, session.granted_ms))
        };
        let reset = self.touched.split_off(self.touched.len().min(TOUCHED_MAX));
        let touched = std::mem::replace(&mut self.touched, reset).into_iter().filter_map(still_there);
        touched.chain(self.abandoned.drain(..).map(|id| (id, ABANDONED_MS))).take(TOUCHED_MAX).collect()
    }

    /// On a leader: extends a session's deadline, because the learner on `link` reported activity of its client.
    /// `timeout_ms` is the timeout that the learner reported.
    ///
    /// # Errors
    /// If the session is unknown, is closing, or is not owned by the learner on `link`. In these cases its deadline is
    /// not extended.
    pub fn touch_for(
        &mut self,
        id: SessionId,
        timeout_ms: i32,
        link: Owner,
        active_at: Instant,
    ) -> Result<(), SessionError> {
        let session = live_session(&mut self.by_id, id, link)?;
        if timeout_ms == ABANDONED_MS {
            // An owner shows that the client has been back in this epoch.
            if session.owner.replace(link).is_none() {
                self.expire_soon(id, active_at);
            }
            return Ok(());
        }
        session.granted_ms = timeout_ms;
        session.expires = session.expires.max(self.queue.bucket(active_at, timeout_ms));
        Ok(())
    }

    /// The number of sessions.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether there are no sessions.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Allocates an unused id. No later call returns it again.
    pub fn allocate_id(&mut self) -> SessionId {
        loop {
            let id = self.next_id;
            self.next_id = SessionId(id.0.wrapping_add(1));
            if id != SessionId::NONE && id.0 != CONTAINER_OWNER && !self.by_id.contains_key(&id) {
                return id;
            }
        }
    }

    /// Allocates an unused id for a session whose password is derived from the session key. The id contains
    /// `generation`, the number that identifies this key.
    pub fn allocate_keyed_id(&mut self, generation: u8) -> SessionId {
        loop {
            let id = self.next_keyed.next(generation);
            if !self.by_id.contains_key(&id) {
                return id;
            }
        }
    }

    /// Adds a session, like Apache's `trackSession`. If the session already exists, restarts its timeout instead.
    /// Returns whether the session is new.
    pub fn add(&mut self, id: SessionId, timeout_ms: i32, owner: Option<Owner>, now: Instant) -> bool {
        let expires = self.queue.bucket(now, timeout_ms);
        if let Some(session) = self.by_id.get_mut(&id) {
            if owner.is_some() {
                session.owner = owner;
            }
            self.queue.reschedule(id, &mut session.expires, &mut session.queued_bucket, expires);
            return false;
        }
        let is_filed = self.mode != Mode::Learner;
        let (granted_ms, closing, touched) = (timeout_ms, timeout_ms == PARTLY_CLOSED_MS, false);
        let queued_bucket = if is_filed { expires } else { NO_BUCKET };
        self.by_id.insert(
            id,
            Session { timeout_ms, granted_ms, owner, closing, touched, active_at: now, expires, queued_bucket },
        );
        if is_filed {
            self.queue.file(id, expires);
        }
        true
    }

    /// Removes a session whose close has been applied. Returns whether it existed.
    pub fn remove(&mut self, id: SessionId) -> bool {
        self.by_id.remove(&id).is_some()
    }

    /// Records that the client was active at the time `active_at`. Returns false if the session is unknown or closing.
    ///
    /// Touches are batched, so they may arrive late and out of order. A touch never makes the deadline earlier.
    pub fn touch(&mut self, id: SessionId, active_at: Instant) -> bool {
        let Some(session) = self.by_id.get_mut(&id).filter(|session| !session.closing) else { return false };
        let expires = self.queue.bucket(active_at, session.granted_ms);
        // Store the new deadline, but leave the session in its current expiry bucket. The session moves to a later
        // bucket only when the current one is due. This costs one move per timeout instead of one per touch.
        session.expires = session.expires.max(expires);
        session.active_at = session.active_at.max(active_at);
        if self.mode == Mode::Learner && !std::mem::replace(&mut session.touched, true) {
            self.touched.push(id);
        }
        true
    }

    /// Like [`Self::touch`], but checks `owner`, so that a session's old connection does not keep it alive.
    ///
    /// # Errors
    /// If the session is unknown, closing or has another owner.
    pub fn touch_by(&mut self, id: SessionId, owner: Owner, active_at: Instant) -> Result<(), SessionError> {
        live_session(&mut self.by_id, id, owner)?;
        self.touch(id, active_at);
        Ok(())
    }

    /// Moves a session to `owner` with a newly negotiated timeout (Apache's `revalidateSession`). Returns the previous
    /// owner, if different.
    pub fn reopen(
        &mut self,
        id: SessionId,
        granted_ms: i32,
        owner: Owner,
        now: Instant,
    ) -> Result<Option<Owner>, SessionError> {
        let session = self.by_id.get_mut(&id).ok_or(SessionError::Unknown)?;
        if session.closing {
            return Err(SessionError::Closing);
        }
        (session.granted_ms, session.active_at) = (granted_ms, now);
        let expires = self.queue.bucket(now, granted_ms);
        self.queue.reschedule(id, &mut session.expires, &mut session.queued_bucket, expires);
        Ok(session.owner.replace(owner).filter(|before| *before != owner))
    }

    /// Checks that `owner` may use the session (Apache's `checkSession`). If the session has no owner, as after a
    /// restart, `owner` takes it.
    pub fn check(&mut self, id: SessionId, owner: Owner) -> Result<(), SessionError> {
        let session = self.by_id.get_mut(&id).ok_or(SessionError::Unknown)?;
        if session.closing {
            return Err(SessionError::Closing);
        }
        if owner == Owner::MOVED {
            return Err(SessionError::Moved);
        }
        if *session.owner.get_or_insert(owner) == owner { Ok(()) } else { Err(SessionError::Moved) }
    }

    /// Whether the session exists and is not closing.
    pub fn is_live(&self, id: SessionId) -> bool {
        self.by_id.get(&id).is_some_and(|session| !session.closing)
    }

    /// Whether the session exists and is closing.
    pub fn is_closing(&self, id: SessionId) -> bool {
        self.by_id.get(&id).is_some_and(|session| session.closing)
    }

    /// The connection that owns the session.
    pub fn owner(&self, id: SessionId) -> Option<Owner> {
        self.by_id.get(&id)?.owner
    }

    /// Whether the session exists, but has no owner that this server knows.
    pub fn is_unowned(&self, id: SessionId) -> bool {
        self.by_id.get(&id).is_some_and(|session| session.owner.is_none())
    }

    /// Changes the owner. Fails if the session is unknown or closing.
    pub fn set_owner(&mut self, id: SessionId, owner: Owner) -> Result<(), SessionError> {
        let session = self.by_id.get_mut(&id).ok_or(SessionError::Unknown)?;
        if session.closing {
            return Err(SessionError::Closing);
        }
        session.owner = Some(owner);
        Ok(())
    }

    /// Marks the session as closing. From now on, the only operation allowed on the session is to close it.
    pub fn set_closing(&mut self, id: SessionId) {
        if let Some(session) = self.by_id.get_mut(&id) {
            session.closing = true;
        }
    }

    /// The timeout that the session was created with, in milliseconds.
    pub fn timeout_ms(&self, id: SessionId) -> Option<i32> {
        Some(self.by_id.get(&id)?.timeout_ms)
    }

    /// Marks all sessions that have timed out by `now` as closing, and returns them. The caller must close each one
    /// with a `closeSession` transaction.
    pub fn expire(&mut self, now: Instant) -> Vec<SessionId> {
        std::iter::from_fn(|| self.expire_next(now, &[])).collect()
    }

    /// Like `expire`, but marks and returns only one session. Other sessions that have timed out stay live for now.
    /// Such a session survives if its client becomes active again before a later call marks it.
    ///
    /// A session that one of the `holds` covers does not expire yet.
    pub fn expire_next(&mut self, now: Instant, holds: &[Hold]) -> Option<SessionId> {
        while let Some((bucket, id)) = self.queue.pop_due(now) {
            let Some(session) = self.by_id.get_mut(&id) else { continue };
            // Skip the entry if its session has moved to another bucket.
            //
            // Also skip a session that is already being closed. The exception is a partly closed session, which has the
            // timeout `PARTLY_CLOSED_MS`. Such a session is in a bucket only if a restart or leader change interrupted
            // its close. It must expire now, so that the close is completed.
            let ends_anyway = session.closing && session.timeout_ms != PARTLY_CLOSED_MS;
            if ends_anyway || session.queued_bucket != bucket {
                continue;
            }
            let (deadline, tick) = (self.queue.instant(session.expires), self.queue.tick());
            if session.expires > bucket {
                session.queued_bucket = session.expires;
            } else if !session.closing && holds.iter().any(|hold| hold.covers(session, deadline, now, tick)) {
                session.queued_bucket = self.queue.bucket(now, 0);
            } else {
                session.closing = true;
                return Some(id);
            }
            self.queue.file(id, session.queued_bucket);
        }
        None
    }

    /// When to call [`Self::expire`] next. That call may return no session, because client activity may have extended
    /// the deadlines of all sessions that were due at that time.
    pub fn next_expiry(&self) -> Option<Instant> {
        self.queue.next_due()
    }

    /// All sessions with the timeouts that they were created with. A snapshot stores this list. The order is
    /// unspecified, but the same history yields the same order.
    pub fn iter(&self) -> impl Iterator<Item = (SessionId, i32)> {
        self.by_id.iter().map(|(id, session)| (*id, session.timeout_ms))
    }

    /// All sessions for the `dump` command, sorted by expiry and then by id.
    pub fn dump(&self) -> Vec<SessionInfo> {
        let mut all: Vec<SessionInfo> = self
            .by_id
            .iter()
            .map(|(id, session)| SessionInfo {
                session: *id,
                timeout_ms: session.timeout_ms,
                owner: session.owner,
                expires: self.queue.instant(session.expires),
                closing: session.closing,
            })
            .collect();
        all.sort_unstable_by_key(|info| (info.expires, info.session));
        all
    }

    /// The granularity of session expiry: the time span of one bucket in the expiry queue.
    pub fn tick(&self) -> Duration {
        self.queue.tick()
    }
}

/// Returns the session, unless it is unknown, is closing, or has an owner other than `owner`.
fn live_session(
    by_id: &mut HashMap<SessionId, Session, FixedState>,
    id: SessionId,
    owner: Owner,
) -> Result<&mut Session, SessionError> {
    match by_id.get_mut(&id) {
        None => Err(SessionError::Unknown),
        Some(session) if session.closing => Err(SessionError::Closing),
        Some(session) if session.owner.is_some_and(|present| present != owner) => Err(SessionError::Moved),
        Some(session) => Ok(session),
    }
}

#[cfg(test)]
mod tests;
