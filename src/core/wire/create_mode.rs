//! The kinds of znode that a client can create, and their encoding in a request.

use super::op::OpCode;

/// The kind of znode to create (Apache's `CreateMode`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum CreateMode {
    /// Stays until it is deleted.
    Persistent,
    /// Deleted when the session ends.
    Ephemeral,
    /// Persistent, with the parent's next sequence number appended to the name.
    PersistentSequential,
    /// Ephemeral, with the parent's next sequence number appended to the name.
    EphemeralSequential,
    /// Deleted some time after its last child is deleted.
    Container,
    /// Deleted when it has no children and has not changed for this many milliseconds.
    Ttl(i64),
    /// Like `Ttl`, with the parent's next sequence number appended to the name.
    SequentialTtl(i64),
}

impl CreateMode {
    /// Decodes a request's flags, like Apache's `CreateMode.fromFlag`. The TTL modes store `ttl_ms` without validating
    /// it, and the other modes ignore it.
    #[doc(hidden)]
    pub const fn from_flags(flags: i32, ttl_ms: i64) -> Option<Self> {
        Some(match flags {
            0 => Self::Persistent,
            1 => Self::Ephemeral,
            2 => Self::PersistentSequential,
            3 => Self::EphemeralSequential,
            4 => Self::Container,
            5 => Self::Ttl(ttl_ms),
            6 => Self::SequentialTtl(ttl_ms),
            _ => return None,
        })
    }

    /// The mode's number in a request.
    #[doc(hidden)]
    pub const fn flags(self) -> i32 {
        match self {
            Self::Persistent => 0,
            Self::Ephemeral => 1,
            Self::PersistentSequential => 2,
            Self::EphemeralSequential => 3,
            Self::Container => 4,
            Self::Ttl(_) => 5,
            Self::SequentialTtl(_) => 6,
        }
    }

    /// The operation with which clients create a znode of this mode.
    #[doc(hidden)]
    pub const fn op(self) -> OpCode {
        match self {
            Self::Container => OpCode::CREATE_CONTAINER,
            Self::Ttl(_) | Self::SequentialTtl(_) => OpCode::CREATE_TTL,
            Self::Persistent | Self::Ephemeral | Self::PersistentSequential | Self::EphemeralSequential => {
                OpCode::CREATE
            }
        }
    }

    /// The name of Apache's constant in lower case, such as `persistent_sequential`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Persistent => "persistent",
            Self::Ephemeral => "ephemeral",
            Self::PersistentSequential => "persistent_sequential",
            Self::EphemeralSequential => "ephemeral_sequential",
            Self::Container => "container",
            Self::Ttl(_) => "persistent_with_ttl",
            Self::SequentialTtl(_) => "persistent_sequential_with_ttl",
        }
    }

    /// The TTL in milliseconds, if the mode has one.
    pub const fn ttl_ms(self) -> Option<i64> {
        match self {
            Self::Ttl(ttl_ms) | Self::SequentialTtl(ttl_ms) => Some(ttl_ms),
            _ => None,
        }
    }

    /// Whether the znode is deleted when the session ends.
    pub const fn is_ephemeral(self) -> bool {
        matches!(self, Self::Ephemeral | Self::EphemeralSequential)
    }

    /// Whether the server appends a sequence number to the name.
    pub const fn is_sequential(self) -> bool {
        matches!(self, Self::PersistentSequential | Self::EphemeralSequential | Self::SequentialTtl(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn create_mode_from_flag() {
        let mode = |flags| CreateMode::from_flags(flags, 1);
        assert!((0..=6).all(|flags| mode(flags).map(CreateMode::flags) == Some(flags)));
        assert!([-1, 7, 100].iter().all(|flags| mode(*flags).is_none()));
        let sequential: Vec<i32> =
            (0..=6).filter(|flags| mode(*flags).is_some_and(CreateMode::is_sequential)).collect();
        assert_eq!(sequential, [2, 3, 6]);
    }
}
