//! Collects the packets that one peer gets at the end of the turn.

use bytes::Bytes;

use crate::wire::quorum::QuorumPacket;
use crate::zab::Run;

/// Anything longer has a buffer of its own. In a common one, it would be copied each time that the buffer grows. Shorter
/// proposals are copied there too, because that costs less than a system call of their own.
const JOINED_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct SendBuffers {
    full: Vec<Bytes>,
    open: Vec<u8>,
}

impl SendBuffers {
    pub(super) fn push(&mut self, packet: &QuorumPacket) {
        self.encode(packet.encoded_len(), |out| packet.encode(out));
    }

    pub(super) fn push_run(&mut self, run: &Run) {
        match run {
            Run::Proposals(proposals) if run.encoded_len() > JOINED_BYTES_MAX => {
                self.push_long(proposals.packets().clone())
            }
            _ => self.encode(run.encoded_len(), |out| run.encode(out)),
        }
    }

    fn encode(&mut self, len: usize, encode: impl FnOnce(&mut Vec<u8>)) {
        if len <= JOINED_BYTES_MAX {
            return encode(&mut self.open);
        }
        let mut long = Vec::new();
        encode(&mut long);
        self.push_long(long.into());
    }

    fn push_long(&mut self, bytes: Bytes) {
        self.close();
        self.full.push(bytes);
    }

    /// The encoded packets, in order.
    pub(super) fn take(&mut self) -> impl Iterator<Item = Bytes> {
        self.close();
        self.full.drain(..)
    }

    /// Consecutive turns usually have similar sizes, so the next buffer gets space for about as much again.
    fn close(&mut self) {
        if !self.open.is_empty() {
            let next = Vec::with_capacity((self.open.len() * 3 / 2).min(JOINED_BYTES_MAX));
            self.full.push(std::mem::replace(&mut self.open, next).into());
        }
    }
}
