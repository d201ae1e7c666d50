//! The capability word, by which our servers recognize each other and each other's features.
//!
//! The word follows Apache's fields in FOLLOWERINFO, OBSERVERINFO and LEADERINFO, where Apache's servers ignore it. It
//! has 64 bits: a tag, and 32 flags. A server ignores flags that it does not know, and any bytes after the fields that
//! it knows. So a new capability takes the next free flag, and appends its fields.

use super::jute::{Put, Reader};
use super::session_key::KeyUse;

/// Tells the word from a field that a future Apache release may put in the same place.
const TAG: i32 = i32::from_be_bytes(*b"zooc");

/// A set of features that a server has in addition to Apache's protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Capabilities(u32);

impl Capabilities {
    /// The capabilities of an Apache server.
    pub const NONE: Self = Self(0);

    /// The four flags that each of our servers sends. Other builds test them singly, so all of them stay on the wire.
    const OURS: Self = Self(0b10_0111);

    /// The server supports a session key.
    const SESSION_KEY: Self = Self(1 << 3);

    /// The server has a session key in use.
    const SESSION_KEY_IN_USE: Self = Self(1 << 4);

    /// The server evaluates ClickHouse Keeper's writes, and knows the packet KEEPERWRITES.
    pub const KEEPER_WRITES: Self = Self(1 << 6);

    /// The server knows the packets ENDSESSION and EVICT, with which an operator ends a session.
    pub const END_SESSION: Self = Self(1 << 7);

    /// The server knows the packets UNLISTED and TERMS, and its greeting has its [`Timing`](super::timing::Timing).
    pub const TERMS: Self = Self(1 << 8);

    /// As a learner, the server reads [`SnapFormat::Frames`](super::quorum::SnapFormat::Frames).
    pub const SNAP_FRAMES: Self = Self(1 << 9);

    /// The capabilities of this server.
    pub const fn own(key: KeyUse) -> Self {
        let key = match key {
            KeyUse::Unable => 0,
            KeyUse::Unused => Self::SESSION_KEY.0,
            KeyUse::InUse => Self::SESSION_KEY.0 | Self::SESSION_KEY_IN_USE.0,
        };
        Self(Self::OURS.0 | Self::END_SESSION.0 | Self::TERMS.0 | Self::SNAP_FRAMES.0 | key)
    }

    /// Whether the server is one of ours, and not Apache's. Each of our servers has these features:
    ///
    /// - As leader, it accepts PING as a keepalive from a learner that is still synchronizing.
    /// - It supports closing a session in several transactions, and never lets a client resume a partly closed session.
    ///   It also accepts that the leader answers requests of different sessions out of order.
    /// - It takes part in a transfer of the leadership. As leader, it logs a record for each session that moves.
    /// - It knows the packet DISKROOM.
    /// - It confirms a handover, which is a reconfiguration that names another leader.
    ///
    /// In a handover between our servers, the learner waits for the confirmation before it disconnects. It saves the
    /// new configuration, and reports that with a SYNC packet whose zxid is the configuration's version. The leader
    /// echoes that packet once a quorum has saved the configuration. If no confirmation comes, the learner leaves after
    /// a timeout.
    pub const fn is_ours(self) -> bool {
        self.contains(Self::OURS)
    }

    /// Adds `other` to this set if `is_added`.
    #[must_use]
    pub const fn with(self, other: Self, is_added: bool) -> Self {
        if is_added { Self(self.0 | other.0) } else { self }
    }

    /// Whether this set includes all of `other`.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether the server supports and uses a session key.
    pub const fn key_use(self) -> KeyUse {
        match (self.contains(Self::SESSION_KEY), self.contains(Self::SESSION_KEY_IN_USE)) {
            (false, _) => KeyUse::Unable,
            (true, false) => KeyUse::Unused,
            (true, true) => KeyUse::InUse,
        }
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        out.put_i32(TAG);
        out.put_i32(self.0.cast_signed());
    }

    /// Reads the word. Returns `None` if there is none, so that the following bytes are not ours either.
    pub(super) fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        let (tag, flags) = (reader.i32().ok()?, reader.i32().ok()?);
        (tag == TAG).then_some(Self(flags.cast_unsigned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flags_keep_their_places() {
        for (key, word) in [
            (KeyUse::Unable, b"zooc\0\0\x03\xa7"),
            (KeyUse::Unused, b"zooc\0\0\x03\xaf"),
            (KeyUse::InUse, b"zooc\0\0\x03\xbf"),
        ] {
            let mut out = Vec::new();
            Capabilities::own(key).encode(&mut out);
            assert_eq!(out, word);
            assert_eq!(Capabilities::decode(&mut Reader::new(word)).map(Capabilities::key_use), Some(key));
        }
    }

    #[test]
    fn unknown_flags_are_ignored() {
        let later = Capabilities::decode(&mut Reader::new(b"zooc\xff\0\0\x27")).expect("the tag is there");
        assert!(later.is_ours() && !later.contains(Capabilities::END_SESSION));
        assert_eq!(later.key_use(), KeyUse::Unable);
    }
}
