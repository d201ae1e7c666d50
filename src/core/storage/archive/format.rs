//! The names and bytes of an archive's objects. All numbers are big endian, and zxids in names have 16 hex digits.
//!
//! ```text
//! archive.json                 marks the place as an archive
//! timeline.N                   the first link of timeline N
//! N/log/ZXID                   the link that follows ZXID: records, or a gap
//! N/snapshot/ZXID              the manifest of a snapshot; it is written after its parts
//! N/part/ZXID.UPLOAD.NUMBER    whole frames of a snapshot file of version 1, which has only plain frames
//! N/spare/start, N/spare/ZXID  copies of the first link and of the manifests
//! N/keep/PERIOD                empty: a server's `zoo.backup.keep`, in decimal milliseconds or `forever`
//! ```
//!
//! Readers do without the marker, and take a spare if its original is lost. So only objects with data are needed.
//!
//! Every object but the first and the last is a header and a body. The body is in snappy's raw format, or empty.
//!
//! ```text
//! offset size
//!      0    8  magic "zooarchv"
//!      8    4  format version
//!     12    4  kind: 1 start of a timeline, 2 records, 3 gap, 4 manifest, 5 part
//!     16    8  id of the timeline: drawn at random when it began
//!     24    4  bytes of the body
//!     28    4  CRC32 of the body
//!     32   64  eight fields, which depend on the kind: see `Link`, `Manifest` and `Part`
//!     96    4  CRC32 of bytes 0..96
//! ```
//!
//! A record is its payload's length (4 bytes), its zxid (8 bytes) and the payload. Each link has the CRC of the header
//! before it. This *chain* ties a record to all earlier ones, whichever member has written them.

use bytes::Bytes;

use super::compressor::Compressor;
use crate::ids::Zxid;
use crate::storage::compression::expand;
use crate::storage::log::format::{get_u32, get_u64, put_u32, put_u64};
use crate::time::WallTime;
use crate::wire::jute::Reader;
use crate::wire::txn::TxnHeader;

pub(super) const MARKER_NAME: &str = "archive.json";
pub(super) const MARKER: &[u8] = b"{\"archive\": \"zoo-server\", \"format\": 1}\n";
/// What a decoder says about an intact object of an unknown version or kind.
pub(super) const LATER: &str = "it has the format of a later release";

const MAGIC_WORD: &[u8; 8] = b"zooarchv";
const FORMAT_VERSION: u32 = 1;
const VERSION: usize = 8;
const KIND: usize = 12;
const TIMELINE: usize = 16;
const BODY_LEN: usize = 24;
const BODY_CRC: usize = 28;
const FIELDS: usize = 32;
const CRC: usize = 96;
/// The length of a header. A gap is the only log object of this length, so a listing shows the gaps.
pub(super) const HEADER_LEN: usize = 100;
const RECORD_HEADER_LEN: usize = 12;

/// Whether this begins like [`MARKER`], but names a higher format version.
pub(super) fn is_later_marker(marker: &[u8]) -> bool {
    let rest = marker.strip_prefix(&MARKER[..MARKER.len() - b"1}\n".len()]).unwrap_or_default();
    matches!(rest, [b'2'..=b'9', ..] | [b'1', b'0'..=b'9', ..])
}

pub(super) fn start_name(timeline: u32) -> String {
    format!("timeline.{timeline}")
}

/// The names of a timeline's first link and of its spare.
pub(super) fn start_names(timeline: u32) -> [String; 2] {
    [start_name(timeline), format!("{timeline}/spare/start")]
}

/// Parses the number of a timeline from the name of its folder.
pub(super) fn timeline_number(name: &str) -> Option<u32> {
    name.parse().ok().filter(|number: &u32| number.to_string() == name && *number < u32::MAX)
}

pub(super) fn log_name(timeline: u32, before: Zxid) -> String {
    format!("{timeline}/log/{:016x}", before.0)
}

pub(super) fn manifest_name(timeline: u32, zxid: Zxid) -> String {
    format!("{timeline}/snapshot/{:016x}", zxid.0)
}

/// The names of a manifest and of its spare.
pub(super) fn manifest_names(timeline: u32, zxid: Zxid) -> [String; 2] {
    [manifest_name(timeline, zxid), format!("{timeline}/spare/{:016x}", zxid.0)]
}

/// Parses the name of a log object or a manifest within its folder.
pub(super) fn zxid_of(name: &str) -> Option<Zxid> {
    i64::from_str_radix(name, 16).ok().filter(|zxid| *zxid >= 0 && format!("{zxid:016x}") == name).map(Zxid)
}

/// A point in a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp {
    /// The zxid of the last transaction.
    pub zxid: Zxid,
    /// The time that the leader gave that transaction. If it is unknown, a time at which this was the newest state.
    pub time: WallTime,
}

impl Stamp {
    pub(super) fn of(zxid: Zxid, payload: &[u8]) -> Self {
        Self { zxid, time: TxnHeader::decode(&mut Reader::new(payload)).map_or(WallTime(0), |header| header.time) }
    }
}

/// Tells apart the transactions that different histories have at one zxid. It covers the session, the request id, the
/// time and the type. The rest is left out, because an Apache leader may encode it anew for each learner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint(u32);

impl Fingerprint {
    pub(super) fn of(payload: &[u8]) -> Self {
        Self(crc32fast::hash(&payload[..payload.len().min(TxnHeader::LEN)]).max(1))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Start = 1,
    Records = 2,
    /// The transactions up to `last` are lost. A snapshot follows.
    Gap = 3,
    Manifest = 4,
    Part = 5,
}

/// A valid header.
#[derive(Clone, Copy, Debug)]
struct Header {
    kind: Kind,
    timeline: u64,
    fields: [u64; 8],
    crc: u32,
}

fn seal(kind: Kind, timeline: u64, fields: [u64; 8], body: Compressor) -> Bytes {
    let mut object = body.finish(HEADER_LEN);
    let (header, body) = object.split_at_mut(HEADER_LEN);
    header[..VERSION].copy_from_slice(MAGIC_WORD);
    put_u32(header, VERSION, FORMAT_VERSION);
    put_u32(header, KIND, kind as u32);
    put_u64(header, TIMELINE, timeline);
    put_u32(header, BODY_LEN, body.len() as u32);
    put_u32(header, BODY_CRC, crc32fast::hash(body));
    fields.iter().enumerate().for_each(|(index, field)| put_u64(header, FIELDS + 8 * index, *field));
    put_u32(header, CRC, crc32fast::hash(&header[..CRC]));
    object.into()
}

fn header(object: &[u8]) -> Result<Header, &'static str> {
    let header = object.get(..HEADER_LEN).ok_or("it ends within its header")?;
    let crc = get_u32(header, CRC);
    if &header[..VERSION] != MAGIC_WORD || crc != crc32fast::hash(&header[..CRC]) {
        return Err("its header does not match its CRC");
    }
    let kinds = [Kind::Start, Kind::Records, Kind::Gap, Kind::Manifest, Kind::Part];
    let kind = kinds.into_iter().find(|kind| *kind as u32 == get_u32(header, KIND));
    let kind = kind.filter(|_| get_u32(header, VERSION) == FORMAT_VERSION).ok_or(LATER)?;
    let fields = std::array::from_fn(|index| get_u64(header, FIELDS + 8 * index));
    Ok(Header { kind, timeline: get_u64(header, TIMELINE), fields, crc })
}

/// The length of the object that begins with this valid header.
pub(super) fn object_len(header: &[u8]) -> u64 {
    HEADER_LEN as u64 + u64::from(get_u32(header, BODY_LEN))
}

/// Checks the header at the `start` of an object, and that the whole object should have `len` bytes.
pub(super) fn check_len(start: &[u8], len: u64) -> Result<(), &'static str> {
    header(start)?;
    if len == object_len(start) { Ok(()) } else { Err("it does not have the length that its header states") }
}

/// Checks a whole object, and returns its uncompressed body.
pub(super) fn body(object: &[u8]) -> Result<Vec<u8>, &'static str> {
    check_len(object, object.len() as u64)?;
    let body = &object[HEADER_LEN..];
    if crc32fast::hash(body) != get_u32(object, BODY_CRC) {
        return Err("its body does not match its CRC");
    }
    let mut plain = Vec::new();
    if !body.is_empty() {
        expand(body, usize::MAX, &mut plain).map_err(|_| "its body cannot be decompressed")?;
    }
    Ok(plain)
}

/// The header of an object in a timeline's chain: its start, records or a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) kind: Kind,
    pub(super) timeline: u64,
    /// Where the previous link ends. The start of a timeline has its own `last` here.
    pub(super) before: Zxid,
    pub(super) last: Stamp,
    /// That of the transaction `last`. `None` if the writer had only a snapshot of that state.
    pub(super) fingerprint: Option<Fingerprint>,
    /// The `crc` of the previous link. The start of a timeline has that of the last link of the timeline before, or 0.
    pub(super) previous: u32,
    /// The id of the writer's log.
    pub(super) writer: u64,
    /// The id of the epoch of `last` in the writer's lineage, or 0. Earlier builds wrote the lineage's origin here.
    pub(super) epoch_id: u64,
    pub(super) written: WallTime,
    /// The CRC of the header. `seal` sets it.
    pub(super) crc: u32,
}

impl Link {
    /// Returns the object of a link without records.
    pub(super) fn seal(&mut self) -> Bytes {
        self.seal_with(Compressor::new())
    }

    /// Returns the object with the records in `body`.
    pub(super) fn seal_with(&mut self, body: Compressor) -> Bytes {
        let fields = [
            self.before.0.cast_unsigned(),
            self.last.zxid.0.cast_unsigned(),
            self.last.time.0.cast_unsigned(),
            self.fingerprint.map_or(0, |fingerprint| fingerprint.0.into()),
            self.previous.into(),
            self.writer,
            self.epoch_id,
            self.written.0.cast_unsigned(),
        ];
        let object = seal(self.kind, self.timeline, fields, body);
        self.crc = get_u32(&object, CRC);
        object
    }

    /// Decodes the header at the start of `object`.
    pub(super) fn decode(object: &[u8]) -> Result<Self, &'static str> {
        let Header { kind, timeline, fields, crc } = header(object)?;
        let [before, last, time, fingerprint, previous, writer, epoch_id, written] = fields;
        let (before, last) = (Zxid(before.cast_signed()), stamp(last, time));
        let is_valid = match kind {
            Kind::Start => before == last.zxid,
            Kind::Records | Kind::Gap => before < last.zxid,
            Kind::Manifest | Kind::Part => false,
        };
        if !is_valid || before < Zxid::ZERO {
            return Err("it is not a part of a log");
        }
        let fingerprint = (fingerprint != 0).then_some(Fingerprint(fingerprint as u32));
        let (previous, written) = (previous as u32, WallTime(written.cast_signed()));
        Ok(Self { kind, timeline, before, last, fingerprint, previous, writer, epoch_id, written, crc })
    }

    /// Checks that `body` has exactly the records that this header announces.
    pub(super) fn check(&self, body: &[u8]) -> Result<(), &'static str> {
        let (mut last, mut len) = (self.before, 0);
        for (zxid, payload) in records(body) {
            if zxid <= last {
                return Err("its records are out of order");
            }
            (last, len) = (zxid, len + RECORD_HEADER_LEN + payload.len());
        }
        let expected = if self.kind == Kind::Records { self.last.zxid } else { self.before };
        if (last, len) == (expected, body.len()) { Ok(()) } else { Err("its records do not match its header") }
    }
}

const fn stamp(zxid: u64, time: u64) -> Stamp {
    Stamp { zxid: Zxid(zxid.cast_signed()), time: WallTime(time.cast_signed()) }
}

pub(super) fn push_record(body: &mut Compressor, zxid: Zxid, payload: &[u8]) {
    body.push(&(payload.len() as u32).to_be_bytes());
    body.push(&zxid.0.to_be_bytes());
    body.push(payload);
}

/// The zxid and payload of each whole record in `body`.
pub(super) fn records(mut body: &[u8]) -> impl Iterator<Item = (Zxid, &[u8])> {
    std::iter::from_fn(move || {
        let (header, rest) = body.split_at_checked(RECORD_HEADER_LEN)?;
        let payload;
        (payload, body) = rest.split_at_checked(get_u32(header, 0) as usize)?;
        Some((Zxid(get_u64(header, 4).cast_signed()), payload))
    })
}

/// Describes a snapshot whose parts are all in the store. The empty tree has no file, and therefore no parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Manifest {
    pub(super) timeline: u64,
    pub(super) stamp: Stamp,
    pub(super) upload: UploadId,
    pub(super) parts: u64,
    /// The length of the snapshot file in bytes.
    pub(super) len: u64,
    /// The length of all parts in the store.
    pub(super) stored_len: u64,
}

impl Manifest {
    pub(super) fn seal(&self) -> Bytes {
        let Self { timeline, stamp: Stamp { zxid, time }, upload, parts, len, stored_len } = *self;
        let fields = [zxid.0.cast_unsigned(), time.0.cast_unsigned(), upload.0, parts, len, stored_len, 0, 0];
        seal(Kind::Manifest, timeline, fields, Compressor::new())
    }

    pub(super) fn decode(object: &[u8]) -> Result<Self, &'static str> {
        let Header { kind, timeline, fields: [zxid, time, upload, parts, len, stored_len, ..], .. } = header(object)?;
        if kind != Kind::Manifest || !body(object)?.is_empty() {
            return Err("it is not the manifest of a snapshot");
        }
        Ok(Self { timeline, stamp: stamp(zxid, time), upload: UploadId(upload), parts, len, stored_len })
    }

    pub(super) const fn part(&self, number: u64) -> Part {
        Part { zxid: self.stamp.zxid, upload: self.upload, number }
    }
}

/// Keeps apart the parts of two members that upload a snapshot of the same zxid, because their files differ. It is the
/// time at which the upload began, in milliseconds, and 20 random bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct UploadId(u64);

impl UploadId {
    pub(super) const fn new(now: WallTime, random: u64) -> Self {
        Self(now.0.cast_unsigned() << 20 | random >> 44)
    }

    pub(super) const fn began(self) -> WallTime {
        WallTime((self.0 >> 20).cast_signed())
    }
}

/// Identifies a part of a snapshot within its timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Part {
    pub(super) zxid: Zxid,
    pub(super) upload: UploadId,
    pub(super) number: u64,
}

impl Part {
    pub(super) fn name(&self, timeline: u32) -> String {
        format!("{timeline}/part/{:016x}.{:016x}.{}", self.zxid.0, self.upload.0, self.number)
    }

    /// Parses the name of a part within its folder.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (zxid, rest) = name.split_once('.')?;
        let (upload, number) = rest.split_once('.')?;
        let upload = UploadId(u64::from_str_radix(upload, 16).ok()?);
        Some(Self { zxid: zxid_of(zxid)?, upload, number: number.parse().ok()? })
    }

    const fn fields(&self) -> [u64; 8] {
        [self.zxid.0.cast_unsigned(), self.upload.0, self.number, 0, 0, 0, 0, 0]
    }

    pub(super) fn seal(&self, timeline: u64, frames: &[u8]) -> Bytes {
        let mut body = Compressor::new();
        body.push(frames);
        seal(Kind::Part, timeline, self.fields(), body)
    }

    /// Checks that `object` begins with the header of this part.
    pub(super) fn check_header(&self, timeline: u64, object: &[u8]) -> Result<(), &'static str> {
        let header = header(object)?;
        let is_here = (header.kind, header.timeline, header.fields) == (Kind::Part, timeline, self.fields());
        if is_here { Ok(()) } else { Err(MISPLACED) }
    }

    /// Checks that `object` is this part, and returns its frames.
    pub(super) fn open(&self, timeline: u64, object: &[u8]) -> Result<Vec<u8>, &'static str> {
        self.check_header(timeline, object).and_then(|()| body(object))
    }
}

/// The problem of an object that is valid by itself.
pub(super) const MISPLACED: &str = "it belongs to another place or another archive";
