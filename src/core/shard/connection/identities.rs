//! The authenticated identities of a connection. Their size is bounded, because every write carries them to the replica
//! and on to the leader. They are also copied into any ACL that has an `auth` entry.

use std::ops::Deref;
use std::sync::Arc;

use crate::pipeline::auth;
use crate::wire::acl::Id;
use crate::wire::quorum;

/// The maximum total size of one connection's identities, in bytes. It is enough for a gateway with a thousand
/// credentials.
const BYTES_MAX: usize = 128 << 10;

// A learner forwards a connection's identities to the leader. So the limit here must not exceed the size that the
// leader accepts.
const _: () = assert!(BYTES_MAX <= quorum::IDENTITIES_BYTES_MAX);

/// The error when the total size of a connection's identities would exceed [`BYTES_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TooMany {
    /// Whether this is the connection's first rejection. Only the first is logged, because a client may retry forever.
    pub(crate) is_first: bool,
}

/// A client's identities, in the order in which [`auth::add_identity`] keeps them.
#[derive(Debug)]
pub(crate) struct Identities {
    all: Arc<[Id<'static>]>,
    bytes: usize,
    has_refused: bool,
}

impl Identities {
    pub(crate) fn new(all: Vec<Id<'static>>) -> Self {
        Self { bytes: encoded_len(&all), all: all.into(), has_refused: false }
    }

    /// Adds newly authenticated identities.
    ///
    /// # Errors
    /// If the limit would be exceeded. Nothing is added then.
    pub(crate) fn add(&mut self, new: Vec<Id<'static>>) -> Result<(), TooMany> {
        // Clients often resend the same credentials. Known identities need no change and no limit check.
        if new.iter().all(|id| self.all.contains(id)) {
            return Ok(());
        }
        if self.bytes + encoded_len(&new) > BYTES_MAX {
            let is_first = !std::mem::replace(&mut self.has_refused, true);
            return Err(TooMany { is_first });
        }
        let mut all = self.all.to_vec();
        new.into_iter().for_each(|id| auth::add_identity(&mut all, id));
        *self = Self { has_refused: self.has_refused, ..Self::new(all) };
        Ok(())
    }

    /// The bytes that the identities add to each request.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a shared reference to all identities, to attach to a request.
    pub(crate) fn share(&self) -> Arc<[Id<'static>]> {
        self.all.clone()
    }
}

impl Deref for Identities {
    type Target = [Id<'static>];

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

fn encoded_len(identities: &[Id<'_>]) -> usize {
    identities.iter().map(Id::encoded_len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(user: &str) -> Vec<Id<'static>> {
        vec![Id::new("digest", format!("{user}:D/InIHSb7yEEbrWz8b9l71RjZJU="))]
    }

    /// One connection must be able to add a thousand credentials without reaching the limit on identities. A client
    /// cannot recover from a rejected credential: it reconnects, sends all its credentials again, and is rejected again
    /// (python-zk/kazoo#172).
    #[test]
    #[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
    fn a_gateway_may_have_a_thousand_credentials() {
        let mut identities = Identities::new(vec![Id::new("ip", "10.0.0.1")]);
        for number in (0..1000).chain(0..1000) {
            assert_eq!(identities.add(digest(&format!("user{number}@example.com"))), Ok(()));
        }
        assert_eq!(identities.len(), 1001);
    }

    #[test]
    fn identities_are_limited_by_size() {
        let mut identities = Identities::new(vec![Id::new("ip", "10.0.0.1")]);
        assert_eq!(identities.add(digest(&"u".repeat(600_000))), Err(TooMany { is_first: true }));
        assert_eq!(identities.add(digest(&"u".repeat(100_000))), Ok(()));
        assert_eq!(identities.add(digest(&"v".repeat(100_000))), Err(TooMany { is_first: false }));
        assert_eq!((identities.len(), identities.bytes()), (2, encoded_len(&identities)));
        assert_eq!(identities.add(digest(&"u".repeat(100_000))), Ok(()), "a known identity is accepted again");
    }
}
