//! The wire format of the election port: handshake, frames and notifications.
//!
//! The server that opens the connection (the dialer) sends a [`Hello`], then both sides send frames. The other server
//! compares the dialer's id with its own to decide whether the connection stays open (`server::peers`). All input is
//! untrusted, so the decoder never panics, and it checks each length before it allocates.
//!
//! The decoder is exactly as lenient as Apache's, because peers may run older versions during an upgrade. It accepts
//! the handshake of ZooKeeper 3.4, which is only a server id. It also accepts the older notification formats of 28 and
//! 40 bytes, and it ignores trailing bytes.
//!
//! Sources: `QuorumCnxManager` (`InitialMessage.parse`, `RecvWorker`), `FastLeaderElection`
//! (`Messenger.WorkerReceiver`, `buildMsg`).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use thiserror::Error;

use super::jute::{DecodeError, Put, Reader};
use crate::ids::{ServerId, Zxid};

/// Handshake with one address, understood by all versions since 3.5.0.
pub const HELLO_V1: i64 = -65536;
/// Handshake with several addresses, understood since 3.6.0. It is sent only if `multiAddress.enabled` is set
/// (ZOOKEEPER-3720).
pub const HELLO_V2: i64 = -65535;
/// Maximum total length of the addresses in a handshake, in bytes.
pub const HELLO_ADDRESSES_MAX: usize = 2048;
/// Longest payload of a frame.
pub const FRAME_MAX: usize = 512 * 1024;
/// The server id sent by an observer that has no id of its own.
pub const ANONYMOUS_OBSERVER: ServerId = ServerId(i64::MAX);
/// The notification version that this server sends.
pub const NOTIFICATION_VERSION: i32 = 2;

/// Malformed input on the election port. If a [`Notification`] is malformed, the caller drops it and keeps the
/// connection open. After any other error, the caller must close the connection.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ElectionDecodeError {
    /// The handshake starts with a negative number, which denotes a version, but that version is unknown.
    #[error("unknown handshake version {0}")]
    HelloVersion(i64),
    /// The length field of the addresses in a handshake is out of range.
    #[error("invalid address length {0} in handshake; 1 to {HELLO_ADDRESSES_MAX} bytes are allowed")]
    AddressesLength(i32),
    /// An address is not `host:port`.
    #[error("\"{0}\" is not an address of the form host:port")]
    Address(String),
    /// A frame has an impossible length.
    #[error("invalid frame length {0}; 1 to {FRAME_MAX} bytes are allowed")]
    FrameLength(i32),
    /// A notification is shorter than its version requires.
    #[error("a notification of {0} bytes is too short")]
    Short(usize),
    /// The configuration in a notification has an impossible length.
    #[error("invalid configuration length {0} in notification")]
    ConfigLength(i32),
    /// A notification carries a number that is not a known server state.
    #[error("unknown server state {0}")]
    State(i32),
}

/// Whether `host`, without brackets, is a wildcard address: `0.0.0.0`, or `::` in any notation.
pub fn is_wildcard(host: &str) -> bool {
    host.parse::<IpAddr>().is_ok_and(|address| match address {
        IpAddr::V4(address) => address == Ipv4Addr::UNSPECIFIED,
        IpAddr::V6(address) => {
            address == Ipv6Addr::UNSPECIFIED || address.to_ipv4_mapped() == Some(Ipv4Addr::UNSPECIFIED)
        }
    })
}

/// The wire format of a handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HelloForm {
    /// Only the server id, as ZooKeeper 3.4 sends it. This server sends it if it has no address to announce.
    BareId,
    /// The handshake carries one address.
    V1,
    /// The handshake can list several addresses.
    V2,
}

/// The handshake: the dialer's id and the addresses for connecting back to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hello {
    /// The wire format that this handshake uses.
    pub form: HelloForm,
    /// The id of the server that opened the connection (the dialer).
    pub server: ServerId,
    /// The dialer's election addresses, as host and port. IPv6 hosts are stored without brackets. Decoding drops
    /// wildcard addresses such as `0.0.0.0`. If no address remains, the receiver must look up the dialer's address in
    /// its own configuration.
    pub addresses: Vec<(String, u16)>,
}

impl Hello {
    /// Decodes a handshake from the start of `bytes`. Returns it with its length, or `None` if more bytes are needed.
    /// The bytes after the handshake are frames or, with quorum SASL, the authentication exchange.
    ///
    /// # Errors
    /// If the handshake is malformed. The error is returned as soon as a received field is invalid, even if the rest of
    /// the handshake has not arrived.
    pub fn read(bytes: &[u8]) -> Result<Option<(Self, usize)>, ElectionDecodeError> {
        let mut reader = Reader::new(bytes);
        let Ok(version) = reader.i64() else { return Ok(None) };
        let form = match version {
            HELLO_V1 => HelloForm::V1,
            HELLO_V2 => HelloForm::V2,
            0.. => {
                let hello = Self { form: HelloForm::BareId, server: ServerId(version), addresses: Vec::new() };
                return Ok(Some((hello, 8)));
            }
            _ => return Err(ElectionDecodeError::HelloVersion(version)),
        };
        let (Ok(server), Ok(length)) = (reader.i64(), reader.i32()) else { return Ok(None) };
        let len = usize::try_from(length)
            .ok()
            .filter(|len| (1..=HELLO_ADDRESSES_MAX).contains(len))
            .ok_or(ElectionDecodeError::AddressesLength(length))?;
        let Ok(text) = reader.bytes(len) else { return Ok(None) };
        let text = String::from_utf8_lossy(text);
        let mut addresses = Vec::new();
        // Like Java's `split`, ignore trailing `|` separators. Any other empty item is an invalid address.
        for word in text.trim_end_matches('|').split('|') {
            let (host, port) = host_and_port(word).ok_or_else(|| ElectionDecodeError::Address(word.to_owned()))?;
            if !is_wildcard(host) {
                addresses.push((host.to_owned(), port));
            }
        }
        Ok(Some((Self { form, server: ServerId(server), addresses }, bytes.len() - reader.rest().len())))
    }

    /// Appends the handshake to `out`. The form `V1` includes only the first address, and the form `BareId` includes no
    /// address.
    ///
    /// # Panics
    /// If there is no address, or the addresses are too long for a handshake. The configuration parser rules out both.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let version = match self.form {
            HelloForm::BareId => return out.put_i64(self.server.0),
            HelloForm::V1 => HELLO_V1,
            HelloForm::V2 => HELLO_V2,
        };
        let shown = if self.form == HelloForm::V1 { 1 } else { self.addresses.len() };
        let words: Vec<_> = self
            .addresses
            .iter()
            .take(shown)
            .map(|(host, port)| if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
            .collect();
        let text = words.join("|");
        assert!((1..=HELLO_ADDRESSES_MAX).contains(&text.len()), "a handshake with addresses of {} bytes", text.len());
        out.put_i64(version);
        out.put_i64(self.server.0);
        out.put_buffer(Some(text.as_bytes()));
    }
}

/// Parses `host:port`, or `[host]:port` for an IPv6 host, like Apache's `ConfigUtils.getHostAndPort`.
fn host_and_port(word: &str) -> Option<(&str, u16)> {
    let (host, port) = match word.strip_prefix('[') {
        Some(inner) => inner.split_once("]:")?,
        None => word.split_once(':')?,
    };
    // An IPv6 host without brackets is rejected here, because its extra colons make the port unparsable.
    Some((host, port.parse().ok()?)).filter(|(host, _)| !host.is_empty())
}

/// Returns the payload of the first frame in `bytes`, and the length of that whole frame. Returns `None` if the frame
/// is incomplete.
///
/// # Errors
/// If the length is invalid. The caller must then close the connection.
pub fn read_frame(bytes: &[u8]) -> Result<Option<(&[u8], usize)>, ElectionDecodeError> {
    let mut reader = Reader::new(bytes);
    let Ok(length) = reader.i32() else { return Ok(None) };
    let len = usize::try_from(length)
        .ok()
        .filter(|len| (1..=FRAME_MAX).contains(len))
        .ok_or(ElectionDecodeError::FrameLength(length))?;
    Ok(reader.bytes(len).ok().map(|payload| (payload, 4 + len)))
}

/// Appends `payload` as a frame.
///
/// # Panics
/// If `payload` is empty or exceeds the maximum frame length.
pub fn put_frame(payload: &[u8], out: &mut Vec<u8>) {
    assert!((1..=FRAME_MAX).contains(&payload.len()), "a frame of {} bytes", payload.len());
    out.put_buffer(Some(payload));
}

/// The state of a server, as sent in notifications.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ServerState {
    /// Looking for a leader.
    Looking,
    /// Following as a voter.
    Following,
    /// Acting as the leader.
    Leading,
    /// Following as a non-voting member.
    Observing,
}

impl ServerState {
    const fn number(self) -> i32 {
        match self {
            Self::Looking => 0,
            Self::Following => 1,
            Self::Leading => 2,
            Self::Observing => 3,
        }
    }

    const fn of(number: i32) -> Option<Self> {
        match number {
            0 => Some(Self::Looking),
            1 => Some(Self::Following),
            2 => Some(Self::Leading),
            3 => Some(Self::Observing),
            _ => None,
        }
    }
}

/// An election message. It holds the sender's vote or, if the sender already has a leader, the id of that leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Notification {
    /// The sender's state.
    pub state: ServerState,
    /// The server that the sender votes for, or its leader if it already has one. An observer that is looking for a
    /// leader sends `i64::MIN`.
    pub leader: ServerId,
    /// The last zxid in the log of the server named in `leader`. -1 means that this candidate has lost its data and
    /// must not be trusted.
    pub zxid: Zxid,
    /// The sender's election round.
    pub election_epoch: i64,
    /// The epoch of the candidate's history, or of the established leader.
    pub peer_epoch: i64,
    /// The version of the message format. It is 0 for messages from ZooKeeper 3.4 and earlier (see the table at
    /// `decode`).
    pub version: i32,
    /// The sender's configuration, in the text format that `quorum::Membership::parse_text` reads. `None` if the
    /// message format is version 1 or earlier.
    pub config: Option<String>,
}

impl Notification {
    /// Reads the payload of a frame.
    ///
    /// | payload bytes | sent by ZooKeeper | decoding |
    /// |---|---|---|
    /// | 28 | up to 3.3 | version 0; the peer epoch is taken from the zxid |
    /// | 36 | 3.4.0 to 3.4.5 | rejected, as by Apache since 3.5, because the version field is missing |
    /// | 40 | 3.4.6 to 3.4.14 | sent as version 1, but decoded as version 0: the version field is not read |
    /// | 44 + n | 3.5.0 and later | version 2 with a configuration; trailing bytes are ignored |
    ///
    /// # Errors
    /// If the payload matches no accepted form. Apache's server drops such a message and keeps the connection.
    pub fn decode(payload: &[u8]) -> Result<Self, ElectionDecodeError> {
        const WITHOUT_PEER_EPOCH: usize = 28;
        const WITHOUT_VERSION: usize = 40;
        let short = |_: DecodeError| ElectionDecodeError::Short(payload.len());
        if payload.len() < WITHOUT_PEER_EPOCH {
            return Err(ElectionDecodeError::Short(payload.len()));
        }
        let mut reader = Reader::new(payload);
        let state = reader.i32().map_err(short)?;
        let leader = ServerId(reader.i64().map_err(short)?);
        let zxid = Zxid(reader.i64().map_err(short)?);
        let election_epoch = reader.i64().map_err(short)?;
        let (mut peer_epoch, mut version, mut config) = (zxid.0 >> 32, 0, None);
        if payload.len() != WITHOUT_PEER_EPOCH {
            peer_epoch = reader.i64().map_err(short)?;
            if payload.len() != WITHOUT_VERSION {
                version = reader.i32().map_err(short)?;
            }
        }
        if version > 1 {
            let length = reader.i32().map_err(short)?;
            let len = usize::try_from(length).map_err(|_| ElectionDecodeError::ConfigLength(length))?;
            let text = reader.bytes(len).map_err(|_| ElectionDecodeError::ConfigLength(length))?;
            // Always decode the text as UTF-8 (ZOOKEEPER-4787). Default charsets can differ between machines, so using
            // them would garble host names.
            config = Some(String::from_utf8_lossy(text).into_owned());
        }
        // Validate the state last, so that a truncated message is reported as too short even if its state is invalid.
        let state = ServerState::of(state).ok_or(ElectionDecodeError::State(state))?;
        Ok(Self { state, leader, zxid, election_epoch, peer_epoch, version, config })
    }

    /// Appends the payload. It always uses the format version [`NOTIFICATION_VERSION`], regardless of `self.version`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i32(self.state.number());
        out.put_i64(self.leader.0);
        out.put_i64(self.zxid.0);
        out.put_i64(self.election_epoch);
        out.put_i64(self.peer_epoch);
        out.put_i32(NOTIFICATION_VERSION);
        out.put_buffer(Some(self.config.as_deref().unwrap_or_default().as_bytes()));
    }
}

/// What a follower thinks of the leader in its vote. It follows the notification, where Apache's servers ignore it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Suspicion {
    /// The leader answers. Nothing is appended.
    None,
    /// An answer is overdue. The receiver should probe the leader too.
    Overdue = 1,
    /// The sender would leave the leader if a quorum agreed.
    Firm = 2,
}

impl Suspicion {
    /// No configuration text ends with this and one more byte.
    const TAG: &[u8] = b"zoos\0";

    /// Reads the end of a notification's payload.
    pub fn decode(payload: &[u8]) -> Self {
        match payload.split_last().filter(|(_, rest)| rest.ends_with(Self::TAG)) {
            Some((1, _)) => Self::Overdue,
            Some((2, _)) => Self::Firm,
            _ => Self::None,
        }
    }

    /// Appends the suspicion to an encoded notification.
    pub fn encode(self, out: &mut Vec<u8>) {
        if self != Self::None {
            out.extend(Self::TAG.iter().chain([&(self as u8)]));
        }
    }
}

#[cfg(test)]
#[path = "election/tests.rs"]
mod tests;
