//! Checks session passwords, and creates the transactions that activate or withdraw the session key. While this key is
//! active, new sessions get passwords that are derived from it (`session::password`).
//!
//! A standalone server and a leader activate the key at different times. A standalone server waits until it creates its
//! first session, and puts the key into that createSession transaction.
//!
//! A leader cannot wait for the first session, because its followers also choose session ids. Each id contains the
//! key's generation number, so a follower must already know the key. The leader therefore activates the key in advance,
//! with a separate transaction. To an Apache server this looks like an error transaction, so it has no effect there.

use super::{Done, Pipeline, Sink};
use crate::ids::SessionId;
use crate::session::{Owner, Passwords, generation_of};
use crate::time::WallTime;
use crate::wire::error_code::ErrorCode;
use crate::wire::op::OpCode;
use crate::wire::session_key::{
    GENERATIONS, KEY_IN_USE, KEY_WITHDRAWN, KeyChange, KeyStage, KeyUse, Secret, SessionKey,
};

/// Local key settings, independent of the replicated state.
#[derive(Default)]
pub(super) struct KeyOptions {
    /// The secret from which this server creates the key for session passwords. The server creates that key only if the
    /// replicated state does not contain one yet. `None` if this server does not derive session passwords from a key.
    secret: Option<Secret>,
    /// Whether this server has stopped deriving session passwords from the key, because it follows a leader that cannot
    /// use such a key.
    is_suspended: bool,
    /// Whether this server, as leader, must withdraw the key from which session passwords are derived. To withdraw the
    /// key means to take it out of use for the whole ensemble.
    ///
    /// The flag is set if this server previously followed a leader without key support. During that time, this server
    /// gave clients Apache-style passwords, which do not match the key. The log does not show that this happened, so
    /// the flag has to remember it.
    has_to_withdraw: bool,
}

impl Pipeline {
    /// Enables session passwords that clients cannot compute themselves. These passwords are derived from a session
    /// key. If no key exists yet, the server builds one from `secret`, which must be random.
    pub fn use_session_keys(&mut self, secret: Secret) {
        self.keys.secret = Some(secret);
    }

    /// On a learner: records whether the leader supports the session password key. If it does not, the leader may be an
    /// Apache server. The learner then computes passwords as Apache does, without the key, so that clients can
    /// reconnect to Apache servers.
    pub fn set_leaders_key_use(&mut self, key: KeyUse) {
        self.keys.is_suspended = key == KeyUse::Unable;
    }

    /// Called when this server becomes leader. The previous leader may not have supported the session password key. In
    /// that case, this server suspended its use of the key, and gave its clients Apache-style passwords instead.
    ///
    /// This function ends the suspension. However, clients may still hold Apache-style passwords, which do not match
    /// the key. The function therefore sets `has_to_withdraw`, so that this leader takes the key out of use for the
    /// whole ensemble.
    pub(super) const fn resume_key(&mut self) {
        self.keys.has_to_withdraw |= self.keys.is_suspended;
        self.keys.is_suspended = false;
    }

    /// Whether this leader must take the session password key out of use, even if all members support keys. This is
    /// necessary if this server previously followed a leader without key support. During that time, this server gave
    /// its clients Apache-style passwords, which do not match the key.
    pub const fn has_to_withdraw_key(&self) -> bool {
        self.keys.has_to_withdraw
    }

    /// The status of the session password key, as this server reports it to its peers.
    pub fn key_use(&self) -> KeyUse {
        match (self.keys.secret, self.tree.view().session_key()) {
            (None, _) => KeyUse::Unable,
            (Some(_), Some(SessionKey { stage: KeyStage::InUse, .. })) => KeyUse::InUse,
            (Some(_), _) => KeyUse::Unused,
        }
    }

    /// Whether this server uses keys, and the present one is from before a restore.
    pub fn has_to_renew_key(&self) -> bool {
        self.keys.secret.is_some() && self.tree.view().session_key().is_some_and(|key| key.is_inherited())
    }

    /// Returns a copy of the replicated key for session passwords. The copy is marked as withdrawn (not in use) if keys
    /// are disabled on this server, or if its leader does not support them. Clients then get Apache-style passwords.
    fn session_key(&self) -> Option<SessionKey> {
        let is_used = self.keys.secret.is_some() && !self.keys.is_suspended;
        self.tree.view().session_key().map(|key| if is_used { key } else { key.withdrawn() })
    }

    /// The password that a session's client receives.
    pub fn password_of(&self, session: SessionId) -> crate::wire::connect::Password {
        Passwords(self.session_key()).of(session)
    }

    /// Whether `given` is the correct password for `session`.
    pub fn is_password_of(&self, session: SessionId, given: &[u8]) -> bool {
        Passwords(self.session_key()).accept(session, given)
    }

    /// Whether this learner's check of the session's password might be wrong, so that the leader has to decide.
    /// Passwords are derived from a key, and transactions turn the use of that key on and off. The learner may not have
    /// received the latest of these transactions yet.
    pub(super) fn may_need_leader_check(&self, session: SessionId) -> bool {
        let is_used = self.keys.secret.is_some() && !self.keys.is_suspended;
        is_used && generation_of(session).is_some() && !self.is_local(session)
    }

    /// Whether the leader must also check a password that this learner considers valid. Passwords are derived from a
    /// replicated key, which the learner may not have received yet. Without that key, the learner checks against the
    /// Apache-style password instead. That check proves nothing, because any client can compute such a password.
    pub(super) fn needs_leader_check(&self, session: SessionId) -> bool {
        let key = self.tree.view().session_key();
        let is_known =
            key.is_some_and(|key| key.stage == KeyStage::InUse && generation_of(session) == Some(key.generation));
        !is_known && self.may_need_leader_check(session)
    }

    /// An id for a new session.
    pub(super) fn allocate_session_id(&mut self) -> SessionId {
        match self.session_key() {
            Some(SessionKey { stage: KeyStage::InUse, generation, .. }) => self.sessions.allocate_keyed_id(generation),
            _ => self.sessions.allocate_id(),
        }
    }

    /// Builds a new key for session passwords. Call this only while no key is in use. If there was an earlier key, only
    /// the generation number changes. The secret must stay the same, because clients may still hold passwords derived
    /// from it.
    ///
    /// The exception is a key from before a restore. It gets a new secret, even while it is in use.
    fn next_key(&self) -> Option<SessionKey> {
        let before = self.tree.view().session_key();
        let secret = before.filter(|key| !key.is_inherited()).map(|key| key.secret).or(self.keys.secret)?;
        let earlier = before.and_then(|key| key.earlier);
        // Give the new key a generation number that appears in no existing session id. If a session's id contains the
        // key's generation number, the server accepts only the password derived from the key. That would lock out an
        // existing client that holds an Apache-style password.
        let sessions = self.sessions.iter().chain(self.local.iter()).map(|(session, _)| session);
        let taken = sessions.filter_map(generation_of).chain(earlier.map(|key| key.generation));
        let taken = taken.fold(0_u64, |taken, generation| taken | 1 << generation);
        let first = before.map_or(0, |key| key.generation + 1);
        let mut generations = (0..GENERATIONS).map(|step| (first + step) % GENERATIONS);
        let generation = generations.find(|generation| taken & (1 << generation) == 0)?;
        Some(SessionKey { secret, generation, stage: KeyStage::InUse, earlier })
    }

    /// On a standalone server: activates a key for session passwords, and returns it. Returns `None` if keys are
    /// disabled, if a key is already active, or if this server is an ensemble member. Call this before creating a
    /// session, and put the returned key into the `createSession` transaction.
    pub(super) fn activate_first_key(&mut self) -> Option<SessionKey> {
        if self.ensemble.is_some() || self.key_use() != KeyUse::Unused && !self.has_to_renew_key() {
            return None;
        }
        let key = self.next_key()?;
        self.tree.change_session_key(KeyChange::Set(key));
        Some(key)
    }

    /// On a leader: creates a transaction that activates the key from which session passwords are derived. If a key is
    /// already active, the transaction announces that key again. Call this only if all members support such keys.
    pub fn activate_key(&mut self, now: WallTime, sink: &mut Sink<'_>) -> Done {
        let in_use = self.tree.view().session_key().filter(|key| key.stage == KeyStage::InUse);
        let renewed = self.has_to_renew_key().then(|| self.next_key()).flatten();
        match renewed.or(in_use).or_else(|| self.next_key()) {
            Some(key) => self.commit_key(now, KEY_IN_USE, Some(key), sink),
            None => self.unlogged(ErrorCode::OK),
        }
    }

    /// On a leader: creates a transaction that stops the use of the session password key. After applying it, each
    /// member must close the connections whose session passwords were derived from that key ([`Self::owners_by_key`]).
    /// Those clients then reconnect and receive Apache-style passwords, which every server accepts.
    pub fn withdraw_key(&mut self, now: WallTime, sink: &mut Sink<'_>) -> Done {
        self.keys.has_to_withdraw = false;
        let key = self.tree.view().session_key().map(SessionKey::withdrawn);
        self.commit_key(now, KEY_WITHDRAWN, key, sink)
    }

    fn commit_key(&mut self, now: WallTime, err: ErrorCode, key: Option<SessionKey>, sink: &mut Sink<'_>) -> Done {
        // Use an xid that no client uses, so that the transaction is not mistaken for the result of a request.
        let header = self.next_header(now, SessionId::NONE, i32::MIN, OpCode::ERROR);
        let start = sink.log.len();
        if let Some(key) = key {
            self.tree.change_session_key(KeyChange::Set(key));
        }
        let done = self.commit_error(header, err, sink);
        if let Some(key) = key {
            key.append_to(sink.log, start);
        }
        done
    }

    /// Returns the connections whose session passwords were derived from the session key. When the leader stops using
    /// that key, these clients must reconnect to get an Apache-style password, which every server accepts.
    ///
    /// Local sessions are left out: they never move to another server, so they need no new password.
    pub fn owners_by_key(&self) -> Vec<Owner> {
        let Some(key) = self.tree.view().session_key() else { return Vec::new() };
        let sessions = self.sessions.iter().map(|(session, _)| session);
        let has_key = |session| key.with_earlier().any(|key| generation_of(session) == Some(key.generation));
        let of_key = sessions.filter(|session| has_key(*session));
        of_key.filter_map(|session| self.sessions.owner(session)).collect()
    }
}
