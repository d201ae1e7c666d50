//! The marker with which servers announce that they confirm a *handover*. A handover is a reconfiguration that names
//! another leader.
//!
//! If both a leader and its learner have sent the marker, the learner waits for a confirmation before it disconnects.
//! It saves the new configuration, and reports that with a SYNC packet whose zxid is the configuration's version. The
//! leader echoes that packet once a quorum has saved the configuration. If no confirmation comes, the learner leaves
//! after a timeout.
//!
//! Apache's servers and earlier releases of this server ignore the marker.

use bytes::Bytes;

use super::quorum::{PacketType, QuorumPacket};
use super::session_key::info_len;

const MARKER: &[u8] = b"zoo3";

/// Appends the marker to the otherwise complete data of FOLLOWERINFO, OBSERVERINFO or LEADERINFO.
pub fn add_marker(kind: PacketType, info: &[u8]) -> Bytes {
    let mut out = info.to_vec();
    out.resize(info.len().max(info_len(kind)), 0);
    out.extend_from_slice(MARKER);
    out.into()
}

/// Whether a FOLLOWERINFO, OBSERVERINFO or LEADERINFO packet has the marker. Later releases may append more data.
pub fn has_marker(packet: &QuorumPacket) -> bool {
    let extensions = packet.data.as_deref().and_then(|data| data.get(info_len(packet.kind)..)).unwrap_or_default();
    extensions.windows(MARKER.len()).any(|window| window == MARKER)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{HistoryId, ServerId, Zxid};
    use crate::wire::quorum::{LeaderInfo, LearnerInfo};
    use crate::wire::session_key::KeyUse;

    #[test]
    fn the_marker_leaves_the_other_fields_readable() {
        for (key, history) in [(KeyUse::Unable, 0), (KeyUse::Unable, 5), (KeyUse::Unused, 0), (KeyUse::InUse, 5)] {
            for (kind, info) in [
                (PacketType::LEADERINFO, LeaderInfo::to_bytes(HistoryId(history))),
                (PacketType::FOLLOWERINFO, LearnerInfo::to_bytes(ServerId(2), 7, HistoryId(history))),
            ] {
                let plain = key.add_to(kind, info);
                let marked = add_marker(kind, &plain);
                assert_eq!(LeaderInfo::decode(&marked), LeaderInfo::decode(&plain));
                assert!(marked.starts_with(&plain));
                let [plain, marked] = [plain, marked].map(|data| QuorumPacket::with_data(kind, Zxid::ZERO, data));
                assert_eq!((has_marker(&plain), has_marker(&marked), KeyUse::read(&marked)), (false, true, key));
            }
        }
    }
}
