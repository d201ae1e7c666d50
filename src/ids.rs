//! Identifiers of transactions, epochs, sessions and servers.
//!
//! Each has its own type, so that a session id cannot be passed as a zxid. They wrap the numbers that ZooKeeper puts on
//! the wire and offer only the arithmetic that makes sense for them.

use std::fmt;

/// A transaction id: the epoch of the proposing leader in the high 32 bits, a counter in the low 32 bits.
///
/// Zxids compare as signed numbers, as in ZooKeeper. Epochs stay far below 2^31. `Zxid::ZERO` means "no transaction
/// yet".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[repr(transparent)]
pub struct Zxid(pub i64);

impl Zxid {
    /// Before the first transaction.
    pub const ZERO: Self = Self(0);
    /// Later than every transaction.
    pub const MAX: Self = Self(i64::MAX);
    /// The last counter of an epoch: after it the leader must step down (ZOOKEEPER-1277).
    pub const COUNTER_MAX: u32 = u32::MAX;

    /// The zxid of `counter` in `epoch`.
    pub const fn new(epoch: Epoch, counter: u32) -> Self {
        Self(((epoch.0 as i64) << 32) | counter as i64)
    }

    /// The epoch in which it was proposed.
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
    /// The largest epoch increase accepted from an unauthenticated peer. Each skipped epoch stands for a leader that a
    /// quorum elected and that failed. A larger jump means a disk from another ensemble, or an attack. Epochs never
    /// decrease, and there are only 2^31 of them.
    pub const LEAP_MAX: u32 = 1 << 16;

    /// Whether a peer may raise `known` to this epoch; see [`Self::LEAP_MAX`].
    pub const fn is_in_reach_of(self, known: Self) -> bool {
        self.0.saturating_sub(known.0) <= Self::LEAP_MAX
    }
}

/// Identifies a history. The first leader of an ensemble chooses it at random, and members save it with the data.
/// Apache ZooKeeper has no such id. 0 means unknown.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
#[repr(transparent)]
pub struct HistoryId(pub u64);

impl HistoryId {
    /// Unknown: the history is from one of Apache's servers or an earlier release.
    pub const UNKNOWN: Self = Self(0);

    /// Whether both are known and not the same.
    pub const fn contradicts(self, other: Self) -> bool {
        self.0 != 0 && other.0 != 0 && self.0 != other.0
    }
}

/// A client's session. The top byte is the id of the server that created it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
#[repr(transparent)]
pub struct SessionId(pub i64);

impl SessionId {
    /// No session. A client sends it to request a new session, and the server replies with it to reject a session.
    pub const NONE: Self = Self(0);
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
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Debug)]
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
}
