//! How far a server's history reaches.
//!
//! Apache's learners report this in ACKEPOCH, which a learner never sends to a leader whose epoch it cannot accept. So
//! our learners also append it to FOLLOWERINFO and OBSERVERINFO. Apache's leader ignores the extra bytes.

use bytes::Bytes;

use super::jute::{Put, Reader};
use super::quorum::QuorumPacket;
use super::session_key::info_len;
use crate::ids::{Epoch, Zxid};

const MARKER: &[u8] = b"zoo4";

/// The length of the marker, the epoch and the zxid.
const LEN: usize = 16;

/// A server's current epoch and last zxid, as in Apache's class of this name. The greater summary wins an election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct StateSummary {
    /// The epoch of the last leader whose history the server has adopted.
    pub current: Epoch,
    /// The end of the server's log.
    pub last: Zxid,
}

impl StateSummary {
    /// Appends the summary to the data of FOLLOWERINFO or OBSERVERINFO. Nothing may follow it.
    pub fn add_to(self, info: &[u8]) -> Bytes {
        let mut out = [info, MARKER].concat();
        out.put_i32(self.current.0.cast_signed());
        out.put_i64(self.last.0);
        out.into()
    }

    /// Reads the summary from FOLLOWERINFO or OBSERVERINFO. Returns `None` if the sender is an Apache server.
    pub fn read(packet: &QuorumPacket) -> Option<Self> {
        let extensions = packet.data.as_deref()?.get(info_len(packet.kind)..)?;
        let mut reader = Reader::new(extensions.last_chunk::<LEN>()?.strip_prefix(MARKER)?);
        Some(Self { current: Epoch(reader.i32().ok()?.cast_unsigned()), last: Zxid(reader.i64().ok()?) })
    }
}
