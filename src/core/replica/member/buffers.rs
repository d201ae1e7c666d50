//! Collects the packets that one peer gets at the end of the turn.

use crate::wire::quorum::QuorumPacket;

/// A longer packet has a buffer of its own. In a common one, it would be copied each time that the buffer grows.
const JOINED_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct SendBuffers {
    full: Vec<Vec<u8>>,
    open: Vec<u8>,
}

impl SendBuffers {
    pub(super) fn push(&mut self, packet: &QuorumPacket) {
        if packet.encoded_len() <= JOINED_BYTES_MAX {
            return packet.encode(&mut self.open);
        }
        self.close();
        packet.encode(self.full.push_mut(Vec::new()));
    }

    /// The encoded packets, in order.
    pub(super) fn take(&mut self) -> impl Iterator<Item = Vec<u8>> {
        self.close();
        self.full.drain(..)
    }

    /// Consecutive turns usually have similar sizes, so the next buffer gets space for about as much again.
    fn close(&mut self) {
        if !self.open.is_empty() {
            let next = Vec::with_capacity((self.open.len() * 3 / 2).min(JOINED_BYTES_MAX));
            self.full.push(std::mem::replace(&mut self.open, next));
        }
    }
}
