//! Packets of one type with consecutive zxids. They are sent as one action, and reach the peer as Apache's packets.

use super::proposals::Proposals;
use crate::ids::Zxid;
use crate::wire::quorum::{PACKET_LEN_MIN, PacketType, put_packet};

/// A run of packets. None has identities.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Run {
    /// PROPOSAL packets.
    Proposals(Proposals),
    /// The same records as INFORM packets.
    Informs(Proposals),
    /// COMMIT or ACK packets, which have no data.
    Bare {
        /// The type of the packets.
        kind: PacketType,
        /// The first packet's zxid.
        first: Zxid,
        /// The last packet's zxid.
        last: Zxid,
    },
}

impl Run {
    /// The number of packets, and the last zxid.
    pub const fn extent(&self) -> (usize, Zxid) {
        match self {
            Self::Proposals(proposals) | Self::Informs(proposals) => (proposals.count(), proposals.last()),
            Self::Bare { first, last, .. } => ((last.0 - first.0) as usize + 1, *last),
        }
    }

    /// Encoded length in bytes.
    pub const fn encoded_len(&self) -> usize {
        match self {
            Self::Proposals(proposals) | Self::Informs(proposals) => proposals.packets().len(),
            Self::Bare { .. } => self.extent().0 * PACKET_LEN_MIN,
        }
    }

    /// Appends the packets to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.encoded_len());
        match self {
            Self::Proposals(proposals) => out.extend_from_slice(proposals.packets()),
            Self::Informs(proposals) => {
                proposals.records().for_each(|(zxid, record)| put_packet(out, PacketType::INFORM, zxid, Some(record)));
            }
            Self::Bare { kind, first, last } => {
                (first.0..=last.0).for_each(|zxid| put_packet(out, *kind, Zxid(zxid), None))
            }
        }
    }
}
