//! The packets between a leader and its learners. They correspond to Apache's `QuorumPacket` and `LearnerInfo`. Apache
//! defines the packet types in its class `Leader`.
//!
//! The packets are encoded in jute and have no length prefix. So a packet's end can be found only by parsing its
//! fields. [`PacketReader`] does this: it takes bytes from the socket and returns complete packets.
//!
//! The reader does not trust the length fields inside a packet, and allocates memory only for bytes that have arrived.
//! It buffers at most one packet of maximum size, plus the bytes of the latest `push` call. A packet's data is a slice
//! of that buffer, so a proposal reaches the log and the tree without a copy.
//!
//! A SNAP packet is followed by a snapshot body, which is not a packet. To read the snapshot, the caller takes the
//! buffered bytes out of the reader with [`PacketReader::take_rest`]. Bytes after the end of the snapshot belong to the
//! next packet, so the caller must push them back into the reader.

use std::fmt;

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

use super::acl::{Id, Identities};
use super::capabilities::Capabilities;
use super::connect::Password;
use super::jute::{DecodeError, Put, Reader};
use super::op::OpCode;
use super::timing::Timing;
use super::trust::Trust;
use crate::ids::{Epoch, ServerId, SessionId, Zxid};

/// Maximum total size, in bytes, of the client identities that are decoded from one packet. A forwarded request that
/// exceeds this limit is treated as having no identities. Apache has no such limit, so a correct Apache follower can
/// send such a request. The leader therefore keeps the connection open.
pub const IDENTITIES_BYTES_MAX: usize = 1 << 20;

/// The protocol version: ZAB 1.0 with LEADERINFO and ACKEPOCH. Peers with an older version are rejected.
pub const PROTOCOL_VERSION: i32 = 0x10000;

/// The length in bytes of a packet's head: its type, its zxid and the length of its data.
pub const PACKET_HEAD_LEN: usize = 16;

/// The length in bytes of a packet without data and identities.
pub const PACKET_LEN_MIN: usize = PACKET_HEAD_LEN + 4;

/// The type of a quorum packet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(transparent)]
pub struct PacketType(pub i32);

macro_rules! packet_types {
    ($($(#[$doc:meta])* $name:ident = $value:literal;)*) => {
        impl PacketType {
            $($(#[$doc])* pub const $name: Self = Self($value);)*

            /// The name of this packet type, as in Apache's `Leader` class, or `None` for an unknown type.
            pub const fn name(self) -> Option<&'static str> {
                match self.0 {
                    $($value => Some(stringify!($name)),)*
                    _ => None,
                }
            }
        }
    };
}

packet_types! {
    /// Learner to leader: a client's request.
    REQUEST = 1;
    /// Leader to follower: a transaction that is not yet committed.
    PROPOSAL = 2;
    /// Learner to leader: the learner's log is durable up to this zxid.
    ACK = 3;
    /// Leader to follower: the proposal is committed.
    COMMIT = 4;
    /// Both directions: a heartbeat. The learner's reply lists the sessions whose clients were active. Our leader's
    /// PING lists the sessions that have moved from that learner to another server. Apache's leader sends no data in
    /// its PING.
    PING = 5;
    /// Learner to leader: asks whether a session is alive. Leader to learner: the answer.
    REVALIDATE = 6;
    /// With a zxid other than 0, see [`Capabilities::is_ours`]. Otherwise, leader to learner: completes the
    /// learner's oldest pending sync. The leader has sent all transactions that the sync waits for.
    SYNC = 7;
    /// Leader to observer: a committed transaction.
    INFORM = 8;
    /// Leader to follower: commit the proposed configuration and activate it.
    COMMITANDACTIVATE = 9;
    /// Leader to learner: the leader has now sent its whole history. The new epoch starts from that history.
    NEWLEADER = 10;
    /// Follower to leader: the first packet, which identifies the follower.
    FOLLOWERINFO = 11;
    /// Leader to learner: the leader has a quorum, so the learner may serve clients.
    UPTODATE = 12;
    /// Leader to learner: the missing transactions follow.
    DIFF = 13;
    /// Leader to learner: remove all log records that come after this zxid.
    TRUNC = 14;
    /// Leader to learner: a whole snapshot follows.
    SNAP = 15;
    /// Observer to leader: the first packet, which identifies the observer.
    OBSERVERINFO = 16;
    /// Leader to learner: the new epoch.
    LEADERINFO = 17;
    /// Learner to leader: accepts the epoch and reports the end of the learner's history.
    ACKEPOCH = 18;
    /// Leader to observer: a committed configuration to activate.
    INFORMANDACTIVATE = 19;
    /// Leader to follower: asks whether it could lead. The answer has the same type. Its zxid is 0 for no, or else 1.
    /// The question's data may name a preferred leader. This type and the next two need [`Capabilities::is_ours`].
    CANVASS = 100;
    /// Leader to learner: the term is over. The zxid is the id of the next leader, and the data says why.
    SUCCESSOR = 101;
    /// Follower to leader: asks to become the leader.
    CLAIM = 102;
    /// Leader to a learner with [`Capabilities::KEEPER_WRITES`]: the zxid is 1 if all voters have that capability, and 0
    /// otherwise. Apache has no such packet.
    KEEPERWRITES = 104;
    /// Follower to leader: a [`DiskRoom`]. Leader to learner: 0 if no quorum has disk space, or else -1. It is sent after each change, and
    /// needs [`Capabilities::is_ours`].
    DISKROOM = 105;
    /// Learner to leader: an operator wants to end the session whose id is the zxid. This type and the next need
    /// [`Capabilities::END_SESSION`].
    ENDSESSION = 106;
    /// Leader to learner: close the connection of the session whose id is the zxid. Learner to leader: it is closed.
    EVICT = 107;
    /// Leader to learner, before LEADERINFO: no voter lists the learner, so it must wait. This type and the next need
    /// [`Capabilities::TERMS`].
    UNLISTED = 108;
    /// Leader to learner, before UPTODATE: the leader's [`Terms`](super::timing::Terms).
    TERMS = 109;
}

impl fmt::Debug for PacketType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name() {
            Some(name) => f.write_str(name),
            None => write!(f, "UNKNOWN{}", self.0),
        }
    }
}

/// The format of the snapshot that follows a SNAP packet. The packet's data names it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapFormat {
    /// Apache's snapshot body and its signature.
    Apache,
    /// The frames of a snapshot file of version 2, for a learner with [`Capabilities::SNAP_FRAMES`].
    Frames,
}

impl SnapFormat {
    const FRAMES: &[u8] = &[2];

    /// The packet that announces a snapshot at `zxid`.
    pub const fn packet(self, zxid: Zxid) -> QuorumPacket {
        match self {
            Self::Apache => QuorumPacket::new(PacketType::SNAP, zxid),
            Self::Frames => QuorumPacket::with_data(PacketType::SNAP, zxid, Bytes::from_static(Self::FRAMES)),
        }
    }

    /// The format that a SNAP packet announces, if it is a known one.
    pub fn of(packet: &QuorumPacket) -> Option<Self> {
        match packet.data.as_deref() {
            None | Some([]) => Some(Self::Apache),
            Some(Self::FRAMES) => Some(Self::Frames),
            Some(_) => None,
        }
    }
}

/// A message between a leader and a learner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QuorumPacket {
    /// The packet type.
    pub kind: PacketType,
    /// A zxid whose meaning depends on the packet type. It is -1 if the type has no zxid.
    pub zxid: Zxid,
    /// The packet's payload. `None` is encoded as a null buffer.
    pub data: Option<Bytes>,
    /// The client's identities in a REQUEST. `None` is encoded as a null list.
    pub authinfo: Option<Identities>,
}

impl QuorumPacket {
    /// Creates a packet without data.
    pub const fn new(kind: PacketType, zxid: Zxid) -> Self {
        Self { kind, zxid, data: None, authinfo: None }
    }

    /// Creates a packet with data.
    pub const fn with_data(kind: PacketType, zxid: Zxid, data: Bytes) -> Self {
        Self { kind, zxid, data: Some(data), authinfo: None }
    }

    /// Encoded length in bytes.
    pub fn encoded_len(&self) -> usize {
        let ids = self.authinfo.as_deref().unwrap_or_default().iter().map(Id::encoded_len).sum::<usize>();
        PACKET_LEN_MIN + self.data.as_ref().map_or(0, Bytes::len) + ids
    }

    /// Appends the encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.encoded_len());
        out.put_bytes(&packet_head(self.kind, self.zxid, self.data.as_deref()));
        out.put_bytes(self.data.as_deref().unwrap_or_default());
        match &self.authinfo {
            None => out.put_i32(-1),
            Some(ids) => {
                out.put_len(ids.len());
                ids.iter().for_each(|id| id.encode(out));
            }
        }
    }

    /// The data, or an error if it is null.
    pub fn body(&self) -> Result<&Bytes, DecodeError> {
        self.data.as_ref().ok_or(DecodeError::UnexpectedEnd)
    }
}

/// What a follower tells the leader of its volume, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskRoom {
    /// The longest record that the volume can take, or 0 if it is full. This is the packet's zxid.
    pub record_len: u64,
    /// The uncommitted records for which its log has space. Only a full volume counts the sessions' reserve. This is the
    /// packet's data, if any.
    pub window: u64,
}

impl DiskRoom {
    /// The room of a follower that reports none.
    pub const UNLIMITED: Self = Self { record_len: u64::MAX, window: u64::MAX };

    /// Decodes a DISKROOM.
    pub fn of(packet: &QuorumPacket) -> Self {
        let window = packet.data.as_deref().and_then(|data| data.first_chunk()).copied();
        Self { record_len: packet.zxid.0.cast_unsigned(), window: window.map_or(u64::MAX, u64::from_be_bytes) }
    }

    /// Encodes a DISKROOM.
    pub fn packet(self) -> QuorumPacket {
        let data = Bytes::copy_from_slice(&self.window.to_be_bytes());
        QuorumPacket::with_data(PacketType::DISKROOM, Zxid(self.record_len.cast_signed()), data)
    }
}

/// A server's current epoch and last zxid, as in Apache's class of this name. The greater summary wins an election.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct StateSummary {
    /// The epoch of the last leader whose history the server has adopted.
    pub current: Epoch,
    /// The end of the server's log.
    pub last: Zxid,
}

impl StateSummary {
    /// The last zxid, or the start of the current epoch if that epoch has no records.
    pub fn end(self) -> Zxid {
        self.last.max(Zxid::new(self.current, 0))
    }

    fn decode(reader: &mut Reader<'_>) -> Option<Self> {
        Some(Self { current: Epoch(reader.i32().ok()?.cast_unsigned()), last: Zxid(reader.i64().ok()?) })
    }
}

/// The data of FOLLOWERINFO and OBSERVERINFO (Apache's `LearnerInfo`). An Apache learner sends only the first three
/// fields, and an Apache leader ignores the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LearnerInfo {
    /// The learner's `myid`, or `None` if the packet omits it. An Apache leader assigns a negative id to a learner that
    /// sends none.
    pub server: Option<ServerId>,
    /// The learner's protocol version, or 1 if omitted.
    pub protocol: i32,
    /// The learner's configuration version, or 0 if omitted.
    pub config_version: i64,
    /// The learner's features.
    pub capabilities: Capabilities,
    /// How far the learner's history is trusted. An Apache learner counts as complete.
    pub trust: Trust,
    /// How far the learner's history reaches. ACKEPOCH reports this too, but a learner never sends that packet to a
    /// leader whose epoch it cannot accept.
    pub summary: Option<StateSummary>,
    /// What the leader must know of the learner's times. It follows the summary.
    pub timing: Option<Timing>,
}

impl LearnerInfo {
    /// The information that an Apache learner sends.
    pub const fn apache(server: ServerId, config_version: i64) -> Self {
        Self {
            server: Some(server),
            protocol: PROTOCOL_VERSION,
            config_version,
            capabilities: Capabilities::NONE,
            trust: Trust::Complete,
            summary: None,
            timing: None,
        }
    }

    /// Decodes the packet data. Apache servers send 0, 8, 12 or 20 bytes. Trailing bytes are ignored, as in Apache.
    pub fn decode(data: Option<&[u8]>) -> Self {
        let mut reader = Reader::new(data.unwrap_or_default());
        let server = reader.i64().ok().map(ServerId);
        let (protocol, config_version) = (reader.i32().unwrap_or(1), reader.i64().unwrap_or(0));
        let (capabilities, trust, summary) = match Capabilities::decode(&mut reader) {
            Some(capabilities) => (capabilities, read_trust(&mut reader), StateSummary::decode(&mut reader)),
            None => (Capabilities::NONE, Trust::Complete, None),
        };
        let has_timing = summary.is_some() && capabilities.contains(Capabilities::TERMS);
        let timing = has_timing.then(|| Timing::decode(&mut reader)).flatten();
        Self { server, protocol, config_version, capabilities, trust, summary, timing }
    }

    /// Encodes the packet data. Without capabilities, it has only Apache's fields.
    pub fn to_bytes(self) -> Bytes {
        let Some(server) = self.server else { return Bytes::new() };
        let mut out = Vec::with_capacity(52);
        out.put_i64(server.0);
        out.put_i32(self.protocol);
        out.put_i64(self.config_version);
        if self.capabilities != Capabilities::NONE {
            self.capabilities.encode(&mut out);
            out.put_i32(self.trust as i32);
            if let Some(summary) = self.summary {
                out.put_i32(summary.current.0.cast_signed());
                out.put_i64(summary.last.0);
                self.timing.inspect(|timing| timing.encode(&mut out));
            }
        }
        out.into()
    }
}

/// The data of LEADERINFO. An Apache leader sends only the protocol version. An Apache learner ignores any bytes after
/// it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeaderInfo {
    /// The leader's protocol version.
    pub protocol: i32,
    /// The leader's features.
    pub capabilities: Capabilities,
    /// The leader's encoded lineage. An Apache leader sends none.
    pub lineage: Vec<u8>,
}

impl LeaderInfo {
    /// The information that an Apache leader sends.
    pub const APACHE: Self = Self::new(Capabilities::NONE, Vec::new());

    /// The information of a leader with the current protocol version.
    pub const fn new(capabilities: Capabilities, lineage: Vec<u8>) -> Self {
        Self { protocol: PROTOCOL_VERSION, capabilities, lineage }
    }

    /// Decodes the payload of LEADERINFO, as sent by ZooKeeper 3.4 or later, or by this server.
    ///
    /// # Errors
    /// If there is no protocol version.
    pub fn decode(data: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(data);
        let protocol = reader.i32()?;
        Ok(match Capabilities::decode(&mut reader) {
            Some(capabilities) => Self { protocol, capabilities, lineage: reader.rest().to_vec() },
            None => Self { protocol, ..Self::APACHE },
        })
    }

    /// Encodes the packet data. Without capabilities, it has only the protocol version.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = Vec::new();
        out.put_i32(self.protocol);
        if self.capabilities != Capabilities::NONE {
            self.capabilities.encode(&mut out);
            out.extend_from_slice(&self.lineage);
        }
        out.into()
    }
}

/// Reads a trust state. An unknown one counts as the worst.
fn read_trust(reader: &mut Reader<'_>) -> Trust {
    let number = reader.i32().ok().and_then(|number| usize::try_from(number).ok());
    number.and_then(|number| Trust::ALL.get(number).copied()).unwrap_or(Trust::Diverged)
}

/// Appends an already committed transaction as two packets, PROPOSAL and then COMMIT. A learner expects this form while
/// it synchronizes, before NEWLEADER.
pub fn put_committed(out: &mut Vec<u8>, zxid: Zxid, record: &[u8]) {
    out.reserve(2 * PACKET_LEN_MIN + record.len());
    put_packet(out, PacketType::PROPOSAL, zxid, Some(record));
    put_packet(out, PacketType::COMMIT, zxid, None);
}

/// Appends a packet without identities.
#[inline]
pub fn put_packet(out: &mut Vec<u8>, kind: PacketType, zxid: Zxid, data: Option<&[u8]>) {
    out.put_bytes(&packet_head(kind, zxid, data));
    out.put_bytes(data.unwrap_or_default());
    out.put_i32(-1);
}

/// What precedes a packet's `data`.
///
/// # Panics
/// If the data has 2 GiB or more.
#[inline]
pub fn packet_head(kind: PacketType, zxid: Zxid, data: Option<&[u8]>) -> [u8; PACKET_HEAD_LEN] {
    let len = data.map_or(-1, |data| i32::try_from(data.len()).expect("a packet has less than 2 GiB of data"));
    let mut head = [0; PACKET_HEAD_LEN];
    head[..4].copy_from_slice(&kind.0.to_be_bytes());
    head[4..12].copy_from_slice(&zxid.0.to_be_bytes());
    head[12..].copy_from_slice(&len.to_be_bytes());
    head
}

/// The data of REQUEST: a client request that a learner forwards to the leader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ForwardedRequest {
    /// The client's session.
    pub session: SessionId,
    /// The client's request id.
    pub cxid: i32,
    /// The requested operation.
    pub op: OpCode,
    /// The request's record as the client sent it.
    pub body: Bytes,
}

impl ForwardedRequest {
    /// Decodes the record.
    pub fn decode(data: &Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(data);
        let (session, cxid, op) = (SessionId(reader.i64()?), reader.i32()?, OpCode(reader.i32()?));
        Ok(Self { session, cxid, op, body: data.slice(data.len() - reader.rest().len()..) })
    }

    /// Encodes the request as packet data.
    pub fn to_bytes(&self) -> Bytes {
        Self::encode(self.session, self.cxid, self.op, &self.body)
    }

    /// Like [`Self::to_bytes`], for a caller that has only borrowed the body.
    pub fn encode(session: SessionId, cxid: i32, op: OpCode, body: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(16 + body.len());
        out.put_i64(session.0);
        out.put_i32(cxid);
        out.put_i32(op.0);
        out.put_bytes(body);
        out.into()
    }
}

/// Encodes the data of a learner's reply to PING. The data lists the recently active sessions, each with its timeout in
/// milliseconds.
pub fn touches_to_bytes(touches: &[(SessionId, i32)]) -> Bytes {
    let mut out = Vec::with_capacity(12 * touches.len());
    for (session, timeout_ms) in touches {
        out.put_i64(session.0);
        out.put_i32(*timeout_ms);
    }
    out.into()
}

/// Decodes the output of [`touches_to_bytes`]. A partial last entry is an error.
pub fn decode_touches(data: &[u8]) -> Result<Vec<(SessionId, i32)>, DecodeError> {
    let mut touches = Vec::with_capacity(data.len() / 12);
    let mut reader = Reader::new(data);
    while !reader.is_empty() {
        touches.push((SessionId(reader.i64()?), reader.i32()?));
    }
    Ok(touches)
}

/// Encodes the data of a leader's PING: the sessions that have moved from the receiving learner to another server.
/// Apache's leader sends no such data, and Apache's learners ignore it.
pub fn moved_to_bytes(sessions: &[SessionId]) -> Bytes {
    let mut out = Vec::with_capacity(8 * sessions.len());
    sessions.iter().for_each(|session| out.put_i64(session.0));
    out.into()
}

/// Decodes the output of [`moved_to_bytes`]. A partial last entry is an error.
pub fn decode_moved(data: &[u8]) -> Result<Vec<SessionId>, DecodeError> {
    let mut reader = Reader::new(data);
    let mut sessions = Vec::with_capacity(data.len() / 8);
    while !reader.is_empty() {
        sessions.push(SessionId(reader.i64()?));
    }
    Ok(sessions)
}

/// Encodes the data of a learner's REVALIDATE packet: the session id and the timeout that the client requested, in
/// milliseconds.
pub fn revalidate_to_bytes(session: SessionId, timeout_ms: i32) -> Bytes {
    touches_to_bytes(&[(session, timeout_ms)])
}

/// Encodes the same data as `revalidate_to_bytes`, and appends the client's password so that the leader can check it. A
/// leader that does not check passwords ignores the extra bytes.
pub fn revalidate_with_password(session: SessionId, timeout_ms: i32, password: &Password) -> Bytes {
    [&revalidate_to_bytes(session, timeout_ms)[..], password].concat().into()
}

/// Reads the client's password from a learner's REVALIDATE. Returns `None` if there is none: the learner includes the
/// password only if the leader has to check it.
pub fn revalidated_password(data: &[u8]) -> Option<Password> {
    data.get(12..)?.first_chunk().copied()
}

/// Decodes a learner's REVALIDATE packet into the session id and the session timeout.
pub fn decode_revalidate(data: &[u8]) -> Result<(SessionId, i32), DecodeError> {
    let mut reader = Reader::new(data);
    Ok((SessionId(reader.i64()?), reader.i32()?))
}

/// The data of the leader's answer to REVALIDATE.
pub fn revalidated_to_bytes(session: SessionId, valid: bool) -> Bytes {
    let mut out = Vec::with_capacity(9);
    out.put_i64(session.0);
    out.put_bool(valid);
    out.into()
}

/// Reads the leader's answer to REVALIDATE.
pub fn decode_revalidated(data: &[u8]) -> Result<(SessionId, bool), DecodeError> {
    let mut reader = Reader::new(data);
    Ok((SessionId(reader.i64()?), reader.bool()?))
}

/// An incremental packet decoder. After an error the stream is unusable, and the caller must close the connection.
#[derive(Debug)]
pub struct PacketReader {
    unread: BytesMut,
    /// The length that `unread` must reach before parsing is tried again. This avoids parsing the start of an
    /// incomplete packet repeatedly.
    needed: usize,
    data_max: usize,
    /// How far the reader has scanned the client identities (`authinfo`) of the first packet in `unread`. It is `None`
    /// until the packet's data has fully arrived, because the identities come after the data.
    scan: Option<IdentityScan>,
    /// Set while the reader skips a packet's client identities because they exceed `IDENTITIES_BYTES_MAX`. The reader
    /// discards those identities as they arrive. Meanwhile, this field holds the packet's header and data, which are no
    /// longer in `unread`.
    oversized: Option<Oversized>,
    /// Those of the last request. The next one often has the same, and then needs no allocation for them.
    identities: Identities,
}

impl PacketReader {
    /// Creates a reader that rejects packets with more than `data_max` bytes of data. For comparison, Apache's limit is
    /// `jute.maxbuffer` plus `zookeeper.jute.maxbuffer.extrasize`, 2 MiB in total by default.
    pub fn new(data_max: usize) -> Self {
        Self {
            unread: BytesMut::new(),
            needed: PACKET_LEN_MIN,
            data_max,
            scan: None,
            oversized: None,
            identities: Identities::default(),
        }
    }

    /// Buffers bytes from the peer. To bound memory, the caller must take all complete packets before pushing more.
    pub fn push(&mut self, bytes: &[u8]) {
        self.unread.extend_from_slice(bytes);
    }

    /// Number of buffered bytes not yet returned as a packet.
    pub fn unread_len(&self) -> usize {
        self.unread.len()
    }

    /// Takes all buffered bytes after the last packet, so that the caller can read a snapshot from them. The caller
    /// must `push` back any bytes that follow the snapshot.
    pub fn take_rest(&mut self) -> Bytes {
        self.needed = PACKET_LEN_MIN;
        self.unread.split().freeze()
    }

    /// The operations and bodies of the forwarded requests that come next, up to the first other or incomplete packet.
    /// This is only a hint for prefetching: the packets are not validated.
    pub fn peek_requests(&self) -> impl Iterator<Item = (OpCode, &[u8])> {
        let mut packets = Reader::new(&self.unread);
        std::iter::from_fn(move || {
            packets.i32().ok().filter(|kind| PacketType(*kind) == PacketType::REQUEST)?;
            let (_zxid, data, identities) = (packets.i64().ok()?, packets.buffer().ok()??, packets.i32().ok()?);
            (0..identities).try_for_each(|_| packets.buffer().and_then(|_scheme| packets.buffer()).map(drop)).ok()?;
            let mut request = Reader::new(data);
            let (_session, _cxid, op) = (request.i64().ok()?, request.i32().ok()?, request.i32().ok()?);
            Some((OpCode(op), request.rest()))
        })
    }

    /// Lends the type, the zxid and the data of each packet to `take`, until that returns false. Returns how many it took.
    ///
    /// It also stops at a packet that is incomplete, is invalid or has identities. [`Self::next_packet`] handles those.
    #[inline]
    pub fn take_while(&mut self, mut take: impl FnMut(PacketType, Zxid, Option<&[u8]>) -> bool) -> usize {
        if self.oversized.is_some() {
            return 0;
        }
        let (mut reader, mut count, mut left) = (Reader::new(&self.unread), 0, self.unread.len());
        while let (Ok(kind), Ok(zxid), Ok(data), Ok(-1)) = (reader.i32(), reader.i64(), reader.buffer(), reader.i32())
            && data.is_none_or(|data| data.len() <= self.data_max)
            && take(PacketType(kind), Zxid(zxid), data)
        {
            (count, left) = (count + 1, reader.rest().len());
        }
        if count > 0 {
            self.unread.advance(self.unread.len() - left);
            self.needed = PACKET_LEN_MIN;
        }
        count
    }

    /// Takes the ACKs of consecutive proposals that come next. Returns their number and the last, which implies the others.
    pub fn take_acks(&mut self) -> Option<(usize, QuorumPacket)> {
        let mut last = None;
        let count = self.take_while(|kind, zxid, _| {
            let is_next = zxid.counter() > 0 && last.is_none_or(|last: Zxid| last.0 == zxid.0 - 1);
            let is_taken = kind == PacketType::ACK && is_next;
            last = if is_taken { Some(zxid) } else { last };
            is_taken
        });
        last.map(|zxid| (count, QuorumPacket::new(PacketType::ACK, zxid)))
    }

    /// Returns the next packet, or `None` if it has not arrived completely yet.
    ///
    /// # Errors
    /// If a length field is negative or too large.
    pub fn next_packet(&mut self) -> Result<Option<QuorumPacket>, DecodeError> {
        if self.unread.len() < self.needed {
            return Ok(None);
        }
        if self.oversized.is_some() {
            return self.skip_identities();
        }
        let mut reader = Reader::new(&self.unread);
        let (kind, zxid, len) = (PacketType(reader.i32()?), Zxid(reader.i64()?), reader.i32()?);
        let data_len = match len {
            -1 => None,
            len => {
                Some(usize::try_from(len).ok().filter(|len| *len <= self.data_max).ok_or(DecodeError::BadLength(len))?)
            }
        };
        let data_end = PACKET_HEAD_LEN + data_len.unwrap_or(0);
        if self.unread.len() < data_end + 4 {
            self.needed = data_end + 4;
            return Ok(None);
        }
        let count = Reader::new(&self.unread[data_end..]).i32()?;
        let (authinfo, total) = match count {
            -1 => (None, data_end + 4),
            // Java reads a negative count as an empty vector.
            count => {
                let texts = 2 * u64::try_from(count).unwrap_or(0);
                let scan = self.scan.get_or_insert(IdentityScan { texts, next: data_end + 4 });
                let is_whole = scan.advance(&self.unread)?;
                if scan.next - data_end > IDENTITIES_BYTES_MAX {
                    let scan = IdentityScan { next: scan.next - data_end, ..*scan };
                    self.scan = None;
                    let head = self.unread.split_to(data_end);
                    self.oversized =
                        Some(Oversized { head: finish(head, kind, zxid, data_len, Some(Identities::default())), scan });
                    return self.skip_identities();
                }
                if !is_whole {
                    self.needed = scan.next.max(self.unread.len() + 1);
                    return Ok(None);
                }
                let total = scan.next;
                self.scan = None;
                (Some(self.decode_identities(count, data_end + 4..total)?), total)
            }
        };
        let packet = self.unread.split_to(total);
        self.needed = PACKET_LEN_MIN;
        Ok(Some(finish(packet, kind, zxid, data_len, authinfo)))
    }

    /// Skips a packet's list of identities because the list is larger than `IDENTITIES_BYTES_MAX`. Each call discards
    /// the part of the list that has arrived so far. When the whole list has been discarded, returns the packet with an
    /// empty list.
    fn skip_identities(&mut self) -> Result<Option<QuorumPacket>, DecodeError> {
        let Some(oversized) = &mut self.oversized else { return Ok(None) };
        let is_whole = oversized.scan.advance(&self.unread)?;
        let passed = oversized.scan.next.min(self.unread.len());
        self.unread.advance(passed);
        oversized.scan.next -= passed;
        self.needed = if is_whole { PACKET_LEN_MIN } else { 1 };
        Ok(self.oversized.take_if(|_| is_whole).map(|oversized| oversized.head))
    }

    fn decode_identities(&mut self, count: i32, place: Range<usize>) -> Result<Identities, DecodeError> {
        let decode = || {
            let mut reader = Reader::new(&self.unread[place.clone()]);
            (0..count).map(move |_| Id::decode(&mut reader))
        };
        if !decode().map(Result::ok).eq(self.identities.iter().map(|id| Some(id.borrowed()))) {
            self.identities = decode().map(|id| id.map(Id::into_owned)).collect::<Result<_, _>>()?;
        }
        Ok(self.identities.clone())
    }
}

/// Builds a packet from `bytes`, which start with its header and data.
#[inline]
fn finish(
    mut bytes: BytesMut,
    kind: PacketType,
    zxid: Zxid,
    data_len: Option<usize>,
    authinfo: Option<Identities>,
) -> QuorumPacket {
    let data = data_len.map(|len| {
        bytes.advance(PACKET_HEAD_LEN);
        bytes.truncate(len);
        bytes.freeze()
    });
    QuorumPacket { kind, zxid, data, authinfo }
}

/// Remembers how far the reader has scanned the list of identities at the end of a packet. If the packet arrives in
/// many pieces, the scan resumes here instead of starting over.
#[derive(Clone, Copy, Debug)]
struct IdentityScan {
    /// The number of strings that remain to be scanned. Each identity has two: its scheme and its id.
    texts: u64,
    /// The offset of the next string to scan. After the last string, this is the offset of the packet's end. The bytes
    /// at this offset may not have arrived yet.
    next: usize,
}

impl IdentityScan {
    /// Scans the received bytes. Returns whether the packet is complete.
    fn advance(&mut self, unread: &[u8]) -> Result<bool, DecodeError> {
        while self.texts > 0
            && let Some(len) = unread.get(self.next..).and_then(<[u8]>::first_chunk)
        {
            let len = match i32::from_be_bytes(*len) {
                -1 => 0,
                len => usize::try_from(len).map_err(|_| DecodeError::BadLength(len))?,
            };
            (self.texts, self.next) = (self.texts - 1, self.next + 4 + len);
        }
        Ok(self.texts == 0 && self.next <= unread.len())
    }
}

/// A packet whose list of client identities is too large. The reader skips that list instead of buffering it.
#[derive(Debug)]
struct Oversized {
    head: QuorumPacket,
    /// Tracks the reader's progress through the identities that it skips. `scan.next` is an offset into
    /// `PacketReader::unread`, which no longer contains the packet's header and data.
    scan: IdentityScan,
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::wire::session_key::KeyUse;

    fn sample() -> Vec<QuorumPacket> {
        vec![
            QuorumPacket::new(PacketType::PING, Zxid(7)),
            QuorumPacket::with_data(PacketType::PROPOSAL, Zxid(0x1_0000_0001), Bytes::from_static(b"abc")),
            QuorumPacket::with_data(PacketType::NEWLEADER, Zxid(0x1_0000_0000), Bytes::new()),
            QuorumPacket {
                kind: PacketType::REQUEST,
                zxid: Zxid(-1),
                data: Some(Bytes::from_static(b"0123456789abcdef/path")),
                authinfo: Some([Id::new("ip", "127.0.0.1"), Id::new("digest", "bob:x")].into()),
            },
            QuorumPacket { kind: PacketType(99), zxid: Zxid(-1), data: None, authinfo: Some([].into()) },
        ]
    }

    fn encoded(packets: &[QuorumPacket]) -> Vec<u8> {
        let mut out = Vec::new();
        for packet in packets {
            let before = out.len();
            packet.encode(&mut out);
            assert_eq!(out.len() - before, packet.encoded_len());
        }
        out
    }

    #[test]
    fn packets_round_trip_with_any_chunk_size() {
        let packets = sample();
        let bytes = encoded(&packets);
        for piece in [1, 2, 3, 7, 19, bytes.len()] {
            let mut reader = PacketReader::new(1 << 20);
            let mut read = Vec::new();
            for chunk in bytes.chunks(piece) {
                reader.push(chunk);
                while let Some(packet) = reader.next_packet().unwrap() {
                    read.push(packet);
                }
            }
            assert_eq!(read, packets, "in pieces of {piece}");
            assert_eq!(reader.unread_len(), 0);
        }
    }

    #[test]
    fn lent_packets_equal_the_returned_ones() {
        let packets = [sample(), sample()].concat();
        let bytes = encoded(&packets);
        for piece in 1..=bytes.len() {
            let (mut reader, mut read, mut lent) = (PacketReader::new(1 << 20), Vec::new(), 0);
            for chunk in bytes.chunks(piece) {
                reader.push(chunk);
                loop {
                    lent += reader.take_while(|kind, zxid, data| {
                        read.push(QuorumPacket { kind, zxid, data: data.map(Bytes::copy_from_slice), authinfo: None });
                        true
                    });
                    let Some(packet) = reader.next_packet().unwrap() else { break };
                    read.push(packet);
                }
            }
            assert_eq!((&read, lent), (&packets, 6), "in pieces of {piece}");
        }
        let mut reader = PacketReader::new(2);
        reader.push(&encoded(&sample()[1..]));
        assert_eq!((reader.take_while(|_, _, _| true), reader.next_packet()), (0, Err(DecodeError::BadLength(3))));
    }

    #[test]
    fn only_the_acks_of_consecutive_proposals_are_joined() {
        let ack = |zxid| QuorumPacket::new(PacketType::ACK, Zxid(zxid));
        let mut reader = PacketReader::new(0);
        reader.push(&encoded(&[1, 2, 3, 5, (1 << 32) - 1, 1 << 32].map(ack)));
        let taken: Vec<_> = std::iter::from_fn(|| reader.take_acks()).collect();
        assert_eq!(taken, [(3, ack(3)), (1, ack(5)), (1, ack((1 << 32) - 1))]);
        assert_eq!(reader.next_packet(), Ok(Some(ack(1 << 32))), "that of NEWLEADER or UPTODATE");
    }

    #[test]
    fn each_request_gets_its_own_identities() {
        let request = |ids: &[&'static str]| QuorumPacket {
            authinfo: Some(ids.iter().map(|id| Id::new("digest", *id)).collect()),
            ..sample().remove(3)
        };
        let packets = [&["a"][..], &["a"], &["b"], &["b", "a"], &["b"], &[], &["a"]].map(request);
        let mut reader = PacketReader::new(1 << 20);
        reader.push(&encoded(&packets));
        for packet in packets {
            assert_eq!(reader.next_packet(), Ok(Some(packet)));
        }
    }

    #[test]
    fn peeking_yields_only_the_complete_requests_at_the_front() {
        let data = ForwardedRequest::encode(SessionId(1), 2, OpCode::SET_DATA, b"body");
        let request = QuorumPacket { data: Some(data), ..sample().remove(3) };
        let bytes = encoded(&[request.clone(), request.clone(), sample().remove(0), request.clone()]);
        for len in 0..=bytes.len() {
            let mut reader = PacketReader::new(1 << 20);
            reader.push(&bytes[..len]);
            let expected = vec![(OpCode::SET_DATA, &b"body"[..]); (len / request.encoded_len()).min(2)];
            assert_eq!(reader.peek_requests().collect::<Vec<_>>(), expected, "with {len} bytes");
        }
    }

    #[test]
    fn the_encoding_matches_apaches() {
        // The bytes that Java's BinaryOutputArchive writes for QuorumPacket(Leader.PING, 7, null, null).
        assert_eq!(encoded(&sample()[..1]), b"\0\0\0\x05\0\0\0\0\0\0\0\x07\xff\xff\xff\xff\xff\xff\xff\xff");
        let info = LearnerInfo::apache(ServerId(3), 0x1_0000_000a).to_bytes();
        assert_eq!(&info[..], b"\0\0\0\0\0\0\0\x03\0\x01\0\0\0\0\0\x01\0\0\0\x0a");
    }

    #[test]
    fn hostile_lengths_are_errors_and_allocate_nothing() {
        let head = |len: i32| {
            let mut out = Vec::new();
            out.put_i32(2);
            out.put_i64(1);
            out.put_i32(len);
            out.put_i32(-1);
            out
        };
        for (len, wanted) in [(-2, -2), (i32::MIN, i32::MIN), (i32::MAX, i32::MAX), (1 << 20, 1 << 20)] {
            let mut reader = PacketReader::new((1 << 20) - 1);
            reader.push(&head(len));
            assert_eq!(reader.next_packet(), Err(DecodeError::BadLength(wanted)));
        }
        // The reader allocates memory only as the data arrives, even if the packet announces a valid length.
        let mut reader = PacketReader::new(usize::MAX);
        reader.push(&head(i32::MAX));
        assert_eq!(reader.next_packet(), Ok(None));
        assert!(reader.unread.capacity() < 1 << 16);
    }

    #[test]
    fn hostile_identities_are_errors() {
        let with_count = |count: i32, rest: &[u8]| {
            let mut reader = PacketReader::new(100);
            let mut out = Vec::new();
            out.put_i32(1);
            out.put_i64(1);
            out.put_i32(-1);
            out.put_i32(count);
            out.put_bytes(rest);
            reader.push(&out);
            reader
        };
        assert_eq!(with_count(1, &(-9_i32).to_be_bytes()).next_packet(), Err(DecodeError::BadLength(-9)));
        // The reader allocates no memory for an identity whose length field is too large.
        let mut reader = with_count(1, &i32::MAX.to_be_bytes());
        for _ in 0..10 {
            assert_eq!(reader.next_packet(), Ok(None));
            assert_eq!(reader.unread_len(), 0);
            reader.push(&vec![0; 1 << 20]);
        }
        // A negative count is an empty vector, as in Java.
        let packet = with_count(-5, &[]).next_packet().unwrap().unwrap();
        assert_eq!(packet.authinfo, Some([].into()));
    }

    #[test]
    fn oversized_authinfo_is_decoded_as_no_identities() {
        let with = |ids: Vec<Id<'static>>| QuorumPacket { authinfo: Some(ids.into()), ..sample()[3].clone() };
        let id = |len: usize| Id::new("digest", "u".repeat(len));
        let many: Vec<Id<'_>> = (0..10_000).map(|_| id(40)).collect();
        let packets =
            [with(vec![id(600_000), id(600_000)]), with(vec![id(1_000_000)]), with(many), sample()[0].clone()];
        let read = [with(Vec::new()), packets[1].clone(), packets[2].clone(), packets[3].clone()];
        let bytes = encoded(&packets);
        for piece in [1000, 65_536, bytes.len()] {
            let mut reader = PacketReader::new(1 << 20);
            let mut got = Vec::new();
            for chunk in bytes.chunks(piece) {
                reader.push(chunk);
                while let Some(packet) = reader.next_packet().expect("all lengths are valid") {
                    got.push(packet);
                }
            }
            assert!(got == read, "in pieces of {piece}");
            assert_eq!(reader.unread_len(), 0);
        }
    }

    #[test]
    fn the_bytes_after_a_snap_packet_are_returned_unparsed() {
        let mut reader = PacketReader::new(100);
        let mut bytes = encoded(&[QuorumPacket::new(PacketType::SNAP, Zxid(9))]);
        bytes.extend_from_slice(b"body of a snapshot");
        reader.push(&bytes);
        assert_eq!(reader.next_packet().unwrap().unwrap().kind, PacketType::SNAP);
        assert_eq!(&reader.take_rest()[..], b"body of a snapshot");
        reader.push(&encoded(&sample()[..1]));
        assert_eq!(reader.next_packet().unwrap().as_ref(), sample().first());
    }

    #[test]
    fn learner_info_of_apache_and_ours() {
        let apaches = LearnerInfo::apache(ServerId(3), 5);
        let summary = Some(StateSummary { current: Epoch(2), last: Zxid(7) });
        let info = LearnerInfo {
            capabilities: Capabilities::own(KeyUse::InUse),
            trust: Trust::Recovering,
            summary,
            timing: Some(Timing { tick: Duration::from_secs(2), earlier_hold: Duration::from_millis(12_625) }),
            ..apaches
        };
        let ours = info.to_bytes();
        let read = |len: usize| LearnerInfo::decode(Some(&ours[..len]));
        assert_eq!(read(52), info);
        assert_eq!(read(51), LearnerInfo { timing: None, ..info });
        assert_eq!(LearnerInfo::decode(Some(&[&ours[..], b"a later field"].concat())), info);
        assert_eq!(read(43), LearnerInfo { summary: None, timing: None, ..info });
        assert_eq!(read(20), apaches);
        assert_eq!(LearnerInfo::decode(Some(&[&ours[..20], &[0xff; 28]].concat())), apaches);
        assert_eq!(read(12), LearnerInfo { config_version: 0, ..apaches });
        assert_eq!(read(8), LearnerInfo { protocol: 1, ..read(12) });
        assert_eq!(read(0), LearnerInfo { server: None, ..read(8) });
        assert_eq!(LearnerInfo::decode(None), read(0));
    }

    #[test]
    fn leader_info_of_apache_and_ours() {
        let info = LeaderInfo::new(Capabilities::own(KeyUse::Unused), vec![5]);
        let ours = info.to_bytes();
        assert_eq!(&ours[..], b"\0\x01\0\0zooc\0\0\x03\xaf\x05");
        assert_eq!(LeaderInfo::decode(&ours), Ok(info));
        assert_eq!(LeaderInfo::APACHE.to_bytes(), ours[..4]);
        assert_eq!(LeaderInfo::decode(&ours[..4]), Ok(LeaderInfo::APACHE));
        assert_eq!(LeaderInfo::decode(b"\0\x01\0\0????????????????"), Ok(LeaderInfo::APACHE));
        assert!(LeaderInfo::decode(&ours[..3]).is_err());
    }

    #[test]
    fn a_committed_record_is_two_packets() {
        let mut out = Vec::new();
        put_committed(&mut out, Zxid(7), b"abc");
        let proposal = QuorumPacket::with_data(PacketType::PROPOSAL, Zxid(7), Bytes::from_static(b"abc"));
        assert_eq!(out, encoded(&[proposal, QuorumPacket::new(PacketType::COMMIT, Zxid(7))]));
    }

    #[test]
    fn packet_bodies_round_trip_and_truncated_ones_are_errors() {
        let request =
            ForwardedRequest { session: SessionId(9), cxid: 4, op: OpCode::CREATE, body: Bytes::from_static(b"/a") };
        assert_eq!(ForwardedRequest::decode(&request.to_bytes()), Ok(request.clone()));
        assert!(ForwardedRequest::decode(&request.to_bytes().slice(..15)).is_err());

        let touches = [(SessionId(1), 4000), (SessionId(-2), 30_000)];
        assert_eq!(decode_touches(&touches_to_bytes(&touches)).as_deref(), Ok(&touches[..]));
        assert!(decode_touches(&touches_to_bytes(&touches)[..13]).is_err());

        assert_eq!(decode_revalidate(&revalidate_to_bytes(SessionId(5), 7)), Ok((SessionId(5), 7)));
        assert_eq!(decode_revalidated(&revalidated_to_bytes(SessionId(5), true)), Ok((SessionId(5), true)));
        assert!(decode_revalidated(&[0; 8]).is_err());
    }
}
