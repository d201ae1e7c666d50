//! Session passwords and the key they are derived from (see `session::password`).
//!
//! A standalone server activates a key when it creates its first session, and the createSession transaction carries the
//! key. That does not work in an ensemble, where followers also choose session ids. A session id contains the
//! generation number of the key, so a follower must know the key before it chooses an id. The leader therefore
//! activates the key in advance, in a separate transaction. Apache's servers treat that transaction as an error
//! transaction, which has no effect.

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
    /// The secret from which this server builds a key if the replicated state has none yet. `None` if this server does
    /// not use keys.
    secret: Option<Secret>,
    /// Whether this server follows a leader that cannot use a session key.
    is_suspended: bool,
    /// Whether this server must withdraw the current password key when it becomes the leader. The flag is set once the
    /// server has followed a leader that could not use keys. Under that leader, this server gave clients Apache-style
    /// passwords, even for sessions whose passwords should have been derived from the key. No transaction records that
    /// fact, so the server must remember it here.
    has_to_withdraw: bool,
}

impl Pipeline {
    /// Enables session passwords that clients cannot derive. `secret` must be random, and is used if no key exists yet.
    pub fn use_session_keys(&mut self, secret: Secret) {
        self.keys.secret = Some(secret);
    }

    /// On a learner: records whether the leader can use a session key. If the leader cannot use one, it may be an
    /// Apache server. The learner then suspends the key and computes passwords as Apache does, so that its clients can
    /// reconnect to Apache servers.
    pub fn set_leaders_key_use(&mut self, key: KeyUse) {
        self.keys.is_suspended = key == KeyUse::Unable;
    }

    /// Called when this server becomes leader. If the previous leader could not use session keys, this server had
    /// suspended its own use of the key. This function ends the suspension, and records that the server must now
    /// withdraw the suspended key (see `has_to_withdraw`).
    pub(super) const fn resume_key(&mut self) {
        self.keys.has_to_withdraw |= self.keys.is_suspended;
        self.keys.is_suspended = false;
    }

    /// Whether this server, as leader, must withdraw the session password key even if all members support keys. It must
    /// do so if it earlier followed a leader that could not use keys. During that time, this server gave its clients
    /// Apache-style passwords instead of passwords derived from the key.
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

    /// Returns the replicated key, with which this server computes and checks passwords. If this server does not use
    /// keys or has suspended their use, the returned copy is marked as withdrawn.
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

    /// Whether this learner may be unable to check the session's password on its own. Passwords are derived from a key.
    /// The learner may not yet have received the transaction that activates or withdraws this key.
    pub(super) fn may_leader_know_better(&self, session: SessionId) -> bool {
        let is_used = self.keys.secret.is_some() && !self.keys.is_suspended;
        is_used && generation_of(session).is_some() && !self.is_local(session)
    }

    /// On a learner: whether the leader must also check a password that this server has accepted. The check is needed
    /// because this server might not have received the session's key yet. Without the key, this server accepts the
    /// Apache-style password, which any client can compute.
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

    /// Builds the key to activate when no key is in use. If there was an earlier key, the new one gets a new generation
    /// number but keeps the secret. Clients may still hold passwords derived from that secret.
    fn next_key(&self) -> Option<SessionKey> {
        let before = self.tree.view().session_key();
        let secret = before.map(|key| key.secret).or(self.keys.secret)?;
        // Skip generations that appear in existing session ids. Those sessions may have Apache-style passwords, which
        // do not come from the key.
        let sessions = self.sessions.iter().chain(self.local.iter()).map(|(session, _)| session);
        let taken = sessions.filter_map(generation_of).fold(0_u64, |taken, generation| taken | 1 << generation);
        let first = before.map_or(0, |key| key.generation + 1);
        let mut generations = (0..GENERATIONS).map(|step| (first + step) % GENERATIONS);
        let generation = generations.find(|generation| taken & (1 << generation) == 0)?;
        Some(SessionKey { secret, generation, stage: KeyStage::InUse })
    }

    /// On a standalone server without an active session key, activates a key and returns it. Call this function before
    /// creating a session. The `createSession` transaction must carry the returned key.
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

    /// On a leader: creates a transaction that withdraws the session password key. After applying it, each member must
    /// close the connections whose session passwords were derived from that key ([`Self::owners_by_key`]).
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

    /// Returns the connections whose session passwords were derived from the session key. If the leader withdraws that
    /// key, these clients must reconnect to receive an Apache-style password, which every server accepts. Local
    /// sessions are excluded, because they cannot move to another server.
    pub fn owners_by_key(&self) -> Vec<Owner> {
        let Some(key) = self.tree.view().session_key() else { return Vec::new() };
        let sessions = self.sessions.iter().map(|(session, _)| session);
        let of_key = sessions.filter(|session| generation_of(*session) == Some(key.generation));
        of_key.filter_map(|session| self.sessions.owner(session)).collect()
    }
}
