//! Identifiers of transactions, epochs, sessions and servers.
//!
//! Each has its own type, so that a session id cannot be passed as a zxid. They wrap the numbers that ZooKeeper puts on
//! the wire and offer only the arithmetic that makes sense for them.

use std::fmt;

/// A transaction id: the epoch of the proposing leader in the high 32 bits, a counter in the low 32 bits.
///
/// Zxids compare as signed numbers, as in ZooKeeper. This gives the right order, because epochs stay far below 2^31 and
/// so never set the sign bit. `Zxid::ZERO` means "no transaction yet".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, serde::Serialize, serde::Deserialize)]
#[repr(transparent)]
pub struct Zxid(pub i64);

impl Zxid {
    /// The zxid before the first transaction.
    pub const ZERO: Self = Self(0);
    /// A zxid that is greater than that of any transaction.
    pub const MAX: Self = Self(i64::MAX);
    /// The highest counter in an epoch. A leader that has used it must step down (ZOOKEEPER-1277).
    pub const COUNTER_MAX: u32 = u32::MAX;

    /// The zxid of `counter` in `epoch`.
    pub const fn new(epoch: Epoch, counter: u32) -> Self {
        Self(((epoch.0 as i64) << 32) | counter as i64)
    }

    /// The epoch in which the transaction was proposed.
    pub const fn epoch(self) -> Epoch {
        Epoch((self.0 >> 32) as u32)
    }

    /// The position within the epoch. 0 marks the start of the epoch and identifies no transaction.
    pub const fn counter(self) -> u32 {
        self.0 as u32
    }

    /// The next zxid of the same epoch.
    ///
    /// # Panics
    /// If the counter is exhausted. The caller must start a new epoch before that.
    #[must_use]
    pub fn next(self) -> Self {
        assert!(self.counter() != Self::COUNTER_MAX, "zxid counter rolled over within epoch {}", self.epoch().0);
        Self(self.0 + 1)
    }
}

impl fmt::Debug for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0x{:x}", self.0)
    }
}

/// Prints hexadecimal with a `0x` prefix, as ZooKeeper does.
impl fmt::Display for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0x{:x}", self.0)
    }
}

/// The number of a leader's term.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
#[repr(transparent)]
pub struct Epoch(pub u32);

impl Epoch {
    /// The largest epoch increase accepted from an unauthenticated peer. Without a limit, a peer could use up the
    /// epochs: there are only 2^31, and they never decrease.
    ///
    /// The epoch grows by one each time a quorum elects a leader. So a legitimate increase of this size would take
    /// 65,536 elections. A peer that reports a larger increase has data from another ensemble, or is an attacker.
    #[doc(hidden)]
    pub const LEAP_MAX: u32 = 1 << 16;

    /// How far a restore skips ahead of the newest epoch that it knows. The old timeline may have had elections since,
    /// and servers reject a client that has seen a later zxid. The leap is far below [`Self::LEAP_MAX`], so members
    /// that were restored a different number of times still accept each other's epochs.
    #[doc(hidden)]
    pub const RESTORE_LEAP: u32 = 1 << 12;

    /// Whether this epoch is no greater than `known` plus [`Self::LEAP_MAX`]. Such an epoch may be accepted from a
    /// peer.
    #[doc(hidden)]
    pub const fn is_in_reach_of(self, known: Self) -> bool {
        self.0.saturating_sub(known.0) <= Self::LEAP_MAX
    }
}

/// Identifies how a history began: the origin in a lineage. Apache ZooKeeper has no such id. 0 means unknown.
///
/// - A history that begins with an empty tree has a random id.
/// - A history that begins with a restore has an id made of the byte `0xe6`, 48 bits of a hash of the restored state or
///   file, and a counter for repeated restores of that file.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
#[repr(transparent)]
pub struct HistoryId(pub u64);

impl HistoryId {
    /// Stands for a history without a known id. Such a history comes from an Apache server or an earlier release.
    pub const UNKNOWN: Self = Self(0);

    const RESTORED_TAG: u64 = 0xe6;

    /// The id of a history that begins with an empty tree. It is never `UNKNOWN`, and never counts as restored.
    pub const fn random(random: u64) -> Self {
        Self(random >> 1 | 1)
    }

    /// Returns a member's history id after the admin command `restore`. `self` is the id before the restore, and `hash`
    /// is the hash of the snapshot file. All members compute the same id without communicating.
    ///
    /// Restoring the same file a second time produces a new id if the tree has changed in between (`has_changed`). The
    /// second restore undoes those changes on this member, but the leader may still have them. If the id stayed the
    /// same, the leader would send the changes to this member again.
    ///
    /// If the tree has not changed since the first restore, the id stays the same. This matters when the operator
    /// restores the members one by one. The last member may receive the restored tree and its id from the others before
    /// the operator reaches it. Restoring that member must then keep the id, so that all members still agree.
    #[must_use]
    pub const fn after_restore(self, hash: u64, has_changed: bool) -> Self {
        let first = Self::RESTORED_TAG << 56 | hash >> 16 << 8;
        let count = if self.0 >> 8 == first >> 8 { self.0 + has_changed as u64 } else { 0 };
        Self(first | count & 0xff)
    }

    /// The zxid of the restored state with which this history begins. `known` is the last known epoch of the old one.
    ///
    /// The counter is a part of the hash. So different states get different zxids, even on servers without a lineage.
    pub const fn first_zxid(self, known: Epoch) -> Zxid {
        Zxid::new(Epoch(known.0 + Epoch::RESTORE_LEAP), (self.0 >> 8) as u32 & 0xff_ffff | 1)
    }

    /// Whether this history began with a restore, or with `recover`.
    pub const fn is_restored(self) -> bool {
        self.0 >> 56 == Self::RESTORED_TAG
    }

    /// Whether this history began with a later restore of the same file as `earlier`.
    pub const fn repeats(self, earlier: Self) -> bool {
        self.is_restored() && self.0 >> 8 == earlier.0 >> 8 && self.0 > earlier.0
    }

    /// Whether the two ids identify different histories. False if either id is unknown.
    pub const fn contradicts(self, other: Self) -> bool {
        self.0 != 0 && other.0 != 0 && self.0 != other.0
    }
}

/// A client's session. The top byte is the id of the server that created it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[repr(transparent)]
pub struct SessionId(pub i64);

impl SessionId {
    /// The id that means "no session". A client sends this id to request a new session. The server replies with this id
    /// to reject a session.
    pub const NONE: Self = Self(0);
}

/// Reads `0x1f` as the logs and the commands show it, or a decimal number as client libraries return it.
impl std::str::FromStr for SessionId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = match text.strip_prefix("0x") {
            Some(hex) => u64::from_str_radix(hex, 16).map(u64::cast_signed),
            None => text.parse().or_else(|_| text.parse().map(u64::cast_signed)),
        };
        id.ok()
            .map(Self)
            .filter(|id| *id != Self::NONE)
            .ok_or("expected the id of a session, such as 0x100000f6d760000")
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0x{:x}", self.0)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0x{:x}", self.0)
    }
}

/// A server's number in its ensemble (`myid`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug, serde::Serialize, serde::Deserialize)]
#[repr(transparent)]
pub struct ServerId(pub i64);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zxid_is_epoch_then_counter() {
        let zxid = Zxid::new(Epoch(3), 7);
        assert_eq!(zxid.0, 0x3_0000_0007);
        assert_eq!(zxid.epoch(), Epoch(3));
        assert_eq!(zxid.counter(), 7);
        assert_eq!(zxid.next().counter(), 8);
        assert_eq!(zxid.to_string(), "0x300000007");
    }

    #[test]
    #[should_panic(expected = "rolled over")]
    fn zxid_never_runs_into_the_next_epoch() {
        let _ = Zxid::new(Epoch(1), Zxid::COUNTER_MAX).next();
    }

    #[test]
    fn members_agree_on_the_id_of_a_restored_history() {
        let file = u64::MAX - 5;
        let first = HistoryId::UNKNOWN.after_restore(file, true);
        for before in [HistoryId::random(file), first.after_restore(1 << 60, true)] {
            assert_eq!(before.after_restore(file, true), first);
        }
        assert!(first.is_restored() && !HistoryId::random(first.0 << 1).is_restored());
        assert_eq!(first.after_restore(file, false), first, "the last member joins the others");
        let again: Vec<_> =
            std::iter::successors(Some(first), |id| Some(id.after_restore(file, true))).take(257).collect();
        assert!(again[1..256].iter().all(|id| id.is_restored() && *id != first) && again[256] == first);
    }
}
