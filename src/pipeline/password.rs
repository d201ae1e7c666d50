//! Session passwords and the key they are derived from (see `session::password`).
//!
//! A standalone server and a leader activate the key at different times. A standalone server waits until it creates its
//! first session, and puts the key into that createSession transaction.
//!
//! A leader activates the key in advance, because its followers also choose session ids. Each id contains the key's
//! generation number, so a follower must know the key before it chooses an id. The leader therefore sends the key in a
//! separate transaction. Apache's servers treat that transaction as an error transaction, which has no effect.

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
    /// The secret for creating a session password key. It is used only if the replicated state has no key yet. `None`
    /// if this server does not use such keys.
    secret: Option<Secret>,
    /// Whether this server follows a leader that cannot use a session key.
    is_suspended: bool,
    /// Whether this server, as leader, must withdraw the key from which session passwords are derived. To withdraw the
    /// key means to take it out of use for the whole ensemble.
    ///
    /// This is necessary if this server followed a leader without key support before it became leader itself. As a
    /// follower, this server gave clients Apache-style passwords, even for sessions that should use the key. No
    /// transaction records that fact, so this flag has to remember it.
    has_to_withdraw: bool,
}

impl Pipeline {
    /// Enables session passwords that clients cannot compute themselves. These passwords are derived from a session
    /// key. If no key exists yet, the server builds one from `secret`, which must be random.
    pub fn use_session_keys(&mut self, secret: Secret) {
        self.keys.secret = Some(secret);
    }

    /// On a learner: records whether the leader supports the session password key. A leader without that support may be
    /// an Apache server. Under such a leader, the learner does not use the key and computes passwords as Apache does.
    /// Its clients can then reconnect to Apache servers.
    pub fn set_leaders_key_use(&mut self, key: KeyUse) {
        self.keys.is_suspended = key == KeyUse::Unable;
    }

    /// Called when this server becomes leader. If the previous leader did not support the session password key, this
    /// server had suspended the key and given its clients Apache-style passwords.
    ///
    /// This function ends that suspension. Those passwords do not match the key, so the function also records that this
    /// server must withdraw the key (see `has_to_withdraw`).
    pub(super) const fn resume_key(&mut self) {
        self.keys.has_to_withdraw |= self.keys.is_suspended;
        self.keys.is_suspended = false;
    }

    /// Whether this leader must withdraw the session password key, even if all members support keys. This is necessary
    /// if this server followed a leader without key support before it became leader itself. During that time, this
    /// server gave its clients Apache-style passwords, which do not match the key.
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

    /// Returns the replicated key from which this server derives passwords. This server may have keys disabled, or may
    /// follow a leader that cannot use them. In both cases the returned copy is marked as withdrawn, so that clients
    /// get Apache's passwords.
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

    /// Whether this learner might misjudge the session's password, so that the leader has to decide. Passwords are
    /// derived from a key, and transactions turn the use of that key on and off. The learner may not have received the
    /// latest of these transactions yet.
    pub(super) fn may_leader_know_better(&self, session: SessionId) -> bool {
        let is_used = self.keys.secret.is_some() && !self.keys.is_suspended;
        is_used && generation_of(session).is_some() && !self.is_local(session)
    }

    /// Whether this learner must ask the leader to confirm a password that the learner has already accepted. Passwords
    /// are derived from a replicated key, which the learner may not have received yet. Without that key, the learner
    /// accepts the Apache-style password, which any client can compute.
    pub(super) fn has_to_ask_for(&self, session: SessionId) -> bool {
        let key = self.tree.view().session_key();
        let is_known =
            key.is_some_and(|key| key.stage == KeyStage::InUse && generation_of(session) == Some(key.generation));
        !is_known && self.may_leader_know_better(session)
    }

    /// An id for a new session.
    pub(super) fn take_session_id(&mut self) -> SessionId {
        match self.session_key() {
            Some(SessionKey { stage: KeyStage::InUse, generation, .. }) => self.sessions.take_keyed_id(generation),
            _ => self.sessions.take_id(),
        }
    }

    /// Builds the next session key, for when no key is in use. If there was an earlier key, the new key reuses its
    /// secret and changes only the generation number. The secret must stay the same, because clients may still hold
    /// passwords derived from it.
    fn next_key(&self) -> Option<SessionKey> {
        let before = self.tree.view().session_key();
        let secret = before.map(|key| key.secret).or(self.keys.secret)?;
        // Choose a generation number that no existing session id contains. If a session's id contains the key's
        // generation number, its client must present a password derived from the key. But the client of an existing
        // session might hold an Apache-style password instead.
        let sessions = self.sessions.iter().chain(self.local.iter()).map(|(session, _)| session);
        let taken = sessions.filter_map(generation_of).fold(0_u64, |taken, generation| taken | 1 << generation);
        let first = before.map_or(0, |key| key.generation + 1);
        let mut generations = (0..GENERATIONS).map(|step| (first + step) % GENERATIONS);
        let generation = generations.find(|generation| taken & (1 << generation) == 0)?;
        Some(SessionKey { secret, generation, stage: KeyStage::InUse })
    }

    /// Activates and returns a session key if this server is standalone and has no active key yet. Call this before
    /// creating a session, and put the returned key into the `createSession` transaction.
    pub(super) fn take_first_key(&mut self) -> Option<SessionKey> {
        if self.ensemble.is_some() || self.key_use() != KeyUse::Unused {
            return None;
        }
        let key = self.next_key()?;
        self.tree.change_session_key(KeyChange::Set(key));
        Some(key)
    }

    /// On a leader: activates a session password key, or announces the active key again. Call it only if all members
    /// support such keys.
    pub fn bring_key_into_use(&mut self, now: WallTime, sink: &mut Sink<'_>) -> Done {
        let in_use = self.tree.view().session_key().filter(|key| key.stage == KeyStage::InUse);
        match in_use.or_else(|| self.next_key()) {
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

    /// Returns the connections whose session passwords were derived from the session key. These clients must reconnect
    /// when the leader stops using the key. They then receive a password in Apache's format, which every server
    /// accepts. Local sessions are excluded, because they cannot move to another server.
    pub fn owners_by_key(&self) -> Vec<Owner> {
        let Some(key) = self.tree.view().session_key() else { return Vec::new() };
        let sessions = self.sessions.iter().map(|(session, _)| session);
        let of_key = sessions.filter(|session| generation_of(*session) == Some(key.generation));
        of_key.filter_map(|session| self.sessions.owner(session)).collect()
    }
}
