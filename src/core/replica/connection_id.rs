//! The id by which the replica addresses a client connection.

use crate::session::Owner;

/// Identifies a connection by its shard, its slot in that shard, and a `generation` counter. A slot is reused after its
/// connection closes, and the counter then changes. So a late response for the closed connection cannot reach the new
/// one. The session table stores this id as a session's [`Owner`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnectionId {
    /// The shard's number.
    pub shard: u8,
    /// The slot within the shard.
    pub slot: u32,
    /// The number of times that the slot has been used. It starts at 1 and wraps around at 24 bits.
    pub generation: u32,
}

impl ConnectionId {
    /// The number of bits that `generation` takes in a packed id.
    const GENERATION_BITS: u32 = 24;

    /// Returns the generation after `generation`. It skips 0 when it wraps around, so that no packed id is 0.
    pub const fn next_generation(generation: u32) -> u32 {
        let next = (generation + 1) & ((1 << Self::GENERATION_BITS) - 1);
        if next == 0 { 1 } else { next }
    }

    /// Packs the connection id into an `Owner`, the form in which the session table stores it.
    pub const fn owner(self) -> Owner {
        Owner(((self.shard as u64) << 56) | ((self.generation as u64) << 32) | self.slot as u64)
    }

    /// Unpacks the connection id that the session table stores as a session's `Owner`.
    pub const fn of(owner: Owner) -> Self {
        Self {
            shard: (owner.0 >> 56) as u8,
            slot: owner.0 as u32,
            generation: ((owner.0 >> 32) as u32) & ((1 << Self::GENERATION_BITS) - 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_pack_into_owners_and_back() {
        for connection in [
            ConnectionId { shard: 0, slot: 0, generation: 1 },
            ConnectionId { shard: 255, slot: u32::MAX, generation: (1 << 24) - 1 },
            ConnectionId { shard: 3, slot: 70_000, generation: 9 },
        ] {
            assert_eq!(ConnectionId::of(connection.owner()), connection);
            assert_ne!(connection.owner().0, 0);
        }
        assert_eq!(ConnectionId::next_generation((1 << 24) - 1), 1);
    }
}
