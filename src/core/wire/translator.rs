//! Translates between Apache's framing and the variants that ClickHouse chooses in its handshake. The rest of the
//! server knows only Apache's.
//!
//! | protocol version | extra bytes after the version | afterwards |
//! |---|---|---|
//! | 11 | compression | every header has a 64-bit xid |
//! | 12 | 64-bit xids, compression | each request is followed by a flag and, if that is set, by a trace context |
//!
//! The length of a frame includes neither the extra bytes nor the trace. Traces are dropped. Compression is declined,
//! and the client then connects without it.

use std::collections::VecDeque;

use thiserror::Error;

use super::header::{RequestHeader, Xid};
use super::jute::{DecodeError, Put, Reader};
use super::op::OpCode;

const XID_64_VERSION: i32 = 11;
const TRACING_VERSION: i32 = 12;

/// The length that ClickHouse's connect request claims to have.
const CONNECT_LEN: usize = 45;

/// A trace context is text: the trace id, the span id, the state and the flags.
const TRACE_LINES: u8 = 4;

/// The size of a length, a protocol version, an opcode and a 32-bit xid. A 64-bit xid is as much longer.
const WORD: usize = 4;

/// The capacity that the list of unanswered xids keeps after a burst.
const XIDS_KEPT: usize = 64;

/// Why a connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum Untranslatable {
    /// The handshake asks for compression.
    #[error("compression is not supported")]
    Compression,
    /// A frame is too short for its header.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// What the client sends next.
#[derive(Clone, Copy, Debug)]
enum Expected {
    /// The start of the connect request, up to the extra bytes.
    Handshake,
    /// This many more bytes of the connect request.
    Connect(usize),
    /// The length and the header of a request.
    Header,
    /// This many more bytes of a request.
    Body(usize),
    TraceFlag,
    /// This many more lines of a trace context.
    Trace(u8),
}

/// The state of one connection. It holds no more than a header of the client's bytes.
#[derive(Debug)]
pub struct Translator {
    version: i32,
    has_xid_64: bool,
    expected: Expected,
    /// The part of a handshake or header that has arrived.
    partial: Vec<u8>,
    has_answered_connect: bool,
    /// The 64-bit xids of the unanswered requests, oldest first. Each is smaller than its request and its response, so
    /// the limits on those also bound this list.
    xids: VecDeque<i64>,
}

impl Translator {
    /// How many of a connection's first bytes [`Self::detect`] needs.
    pub const DETECT_LEN: usize = 2 * WORD;

    /// Returns a translator if a connection that begins with `start` needs one. It must then be given those bytes too.
    pub fn detect(start: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(start);
        let (len, version) = (reader.count().ok()??, reader.i32().ok()?);
        (len == CONNECT_LEN && matches!(version, XID_64_VERSION | TRACING_VERSION)).then(|| Self {
            version,
            has_xid_64: false,
            expected: Expected::Handshake,
            partial: Vec::new(),
            has_answered_connect: false,
            xids: VecDeque::new(),
        })
    }

    /// The protocol version, which the connect response must confirm.
    pub const fn version(&self) -> i32 {
        self.version
    }

    /// Translates the client's next bytes, which may end anywhere.
    pub fn input(&mut self, mut bytes: &[u8]) -> Result<Vec<u8>, Untranslatable> {
        let mut out = Vec::with_capacity(bytes.len());
        while !bytes.is_empty() {
            let mut take = |len: usize| bytes.split_off(..len.min(bytes.len())).unwrap_or_default();
            self.expected = match self.expected {
                Expected::Body(0) if self.version == TRACING_VERSION => Expected::TraceFlag,
                Expected::Connect(0) | Expected::Body(0) | Expected::Trace(0) => Expected::Header,
                Expected::Connect(left) => Expected::Connect(left - copy(take(left), &mut out)),
                Expected::Body(left) => Expected::Body(left - copy(take(left), &mut out)),
                Expected::TraceFlag => Expected::Trace(if take(1) == [0] { 0 } else { TRACE_LINES }),
                Expected::Trace(lines) => Expected::Trace(lines - u8::from(take(1) == b"\n")),
                start @ (Expected::Handshake | Expected::Header) => {
                    let is_handshake = matches!(start, Expected::Handshake);
                    let len = if is_handshake { self.handshake_len() } else { WORD + self.header_len() };
                    self.partial.extend_from_slice(take(len - self.partial.len()));
                    if self.partial.len() < len {
                        break;
                    }
                    let rest = if is_handshake { self.put_handshake(&mut out) } else { self.put_header(&mut out) };
                    self.partial.clear();
                    rest?
                }
            };
        }
        Ok(out)
    }

    const fn handshake_len(&self) -> usize {
        Self::DETECT_LEN + if self.version == TRACING_VERSION { 2 } else { 1 }
    }

    const fn header_len(&self) -> usize {
        RequestHeader::LEN + if self.has_xid_64 { WORD } else { 0 }
    }

    fn put_handshake(&mut self, out: &mut Vec<u8>) -> Result<Expected, Untranslatable> {
        let mut reader = Reader::new(&self.partial);
        out.put_bytes(reader.bytes(Self::DETECT_LEN)?);
        self.has_xid_64 = self.version == XID_64_VERSION || reader.bool()?;
        if reader.bool()? { Err(Untranslatable::Compression) } else { Ok(Expected::Connect(CONNECT_LEN - WORD)) }
    }

    fn put_header(&mut self, out: &mut Vec<u8>) -> Result<Expected, Untranslatable> {
        let mut reader = Reader::new(&self.partial);
        let len = reader.count()?.unwrap_or(0);
        let body_len = len.checked_sub(self.header_len()).ok_or(DecodeError::UnexpectedEnd)?;
        let header = if self.has_xid_64 {
            let (wide, op) = (reader.i64()?, OpCode(reader.i32()?));
            // The response to a ping need not repeat its xid, which would then stay in the list.
            let xid = if op == OpCode::PING { Xid::PING } else { narrow(wide) };
            self.xids.extend((xid.0 >= 0).then_some(wide));
            RequestHeader { xid, op }
        } else {
            RequestHeader::decode(&mut reader)?
        };
        out.put_len(RequestHeader::LEN + body_len);
        header.encode(out);
        Ok(Expected::Body(body_len))
    }

    /// Translates the server's next frames, which must be complete. It works in place, because they may be very long.
    pub fn output(&mut self, frames: &mut Vec<u8>) {
        if !self.has_xid_64 {
            return;
        }
        let (mut reader, mut replies) = (Reader::new(frames), Vec::new());
        while let Ok(Some(frame)) = reader.buffer() {
            if std::mem::replace(&mut self.has_answered_connect, true)
                && let Ok(xid) = Reader::new(frame).i32()
            {
                replies.push((frame.len(), self.widen(Xid(xid))));
            }
        }
        if self.xids.is_empty() {
            self.xids.shrink_to(XIDS_KEPT);
        }
        let mut end = frames.len();
        frames.reserve_exact(WORD * replies.len());
        frames.resize(end + WORD * replies.len(), 0);
        for (index, (len, xid)) in replies.into_iter().enumerate().rev() {
            let start = end - len - WORD;
            let moved = start + WORD * index;
            frames.copy_within(start + 2 * WORD..end, moved + 3 * WORD);
            frames[moved..moved + WORD].copy_from_slice(&((len + WORD) as u32).to_be_bytes());
            frames[moved + WORD..moved + 3 * WORD].copy_from_slice(&xid.to_be_bytes());
            end = start;
        }
    }

    fn widen(&mut self, xid: Xid) -> i64 {
        // This is the oldest request, unless a login has overtaken writes.
        let at = if xid.0 < 0 { None } else { self.xids.iter().position(|wide| narrow(*wide) == xid) };
        at.and_then(|at| self.xids.remove(at)).unwrap_or_else(|| xid.0.into())
    }
}

/// A large xid keeps 31 bits, so that it never becomes one of the reserved negative xids.
fn narrow(xid: i64) -> Xid {
    Xid(i32::try_from(xid).unwrap_or(xid as i32 & i32::MAX))
}

fn copy(bytes: &[u8], out: &mut Vec<u8>) -> usize {
    out.put_bytes(bytes);
    bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    fn frame(xid: &[u8], body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_buffer(Some(&[xid, &OpCode::SYNC.0.to_be_bytes(), body].concat()));
        out
    }

    fn connect(version: u8, extra: &[u8]) -> Vec<u8> {
        [&[0, 0, 0, 45, 0, 0, 0, version], extra, &[7; 41]].concat()
    }

    /// The bytes of a client with 64-bit xids: with traces, without traces, and in Apache's framing.
    fn conversation(version: u8) -> [Vec<u8>; 3] {
        let mut all = [if version == 11 { &[0][..] } else { &[1, 0] }, &[], &[]].map(|extra| connect(version, extra));
        let xids = [(1, 1), (-4, -4), (0xffff_ffff, i32::MAX), ((1 << 32) + 1, 1), (i64::MIN, 0), (i64::MAX, i32::MAX)];
        for (index, (wide, narrow)) in xids.into_iter().enumerate() {
            let body = vec![b'\n'; index * 3];
            all[0].extend(frame(&wide.to_be_bytes(), &body));
            if version == 12 {
                all[0].put_bytes(if index % 2 == 0 { b"\0" } else { b"\x01id\n5\n\n1\n" });
            }
            all[1].extend(frame(&wide.to_be_bytes(), &body));
            all[2].extend(frame(&narrow.to_be_bytes(), &body));
        }
        all
    }

    fn in_pieces(translator: &mut Translator, bytes: &[u8], len: usize) -> Result<Vec<u8>, Untranslatable> {
        Ok(bytes.chunks(len).map(|piece| translator.input(piece)).collect::<Result<Vec<_>, _>>()?.concat())
    }

    #[test]
    fn an_echo_restores_the_xids_however_the_input_is_split() {
        for [sent, wide, narrow] in [11, 12].map(conversation) {
            for len in 1..=sent.len() {
                let mut translator = Translator::detect(&sent).expect("a variant");
                let mut frames = in_pieces(&mut translator, &sent, len).expect("valid input");
                assert_eq!(frames, narrow);
                translator.output(&mut frames);
                assert_eq!((&frames, translator.xids.len()), (&wide, 0));
            }
        }
    }

    #[test]
    fn compression_is_declined_and_other_versions_are_left_alone() {
        for sent in [connect(11, &[1]), connect(12, &[0, 1])] {
            assert_eq!(Translator::detect(&sent).expect("a variant").input(&sent), Err(Untranslatable::Compression));
        }
        assert!([0, 10, 13].iter().all(|version| Translator::detect(&connect(*version, &[])).is_none()));
    }

    #[test]
    fn mutated_input_never_grows_and_does_not_depend_on_its_pieces() {
        let mut random = Random::new(1);
        for round in 0..5000 {
            let [mut sent, ..] = conversation(if round % 2 == 0 { 11 } else { 12 });
            let [mut whole, mut split] = [(); 2].map(|()| Translator::detect(&sent).expect("a variant"));
            for _ in 0..=random.index(4) {
                let at = random.index(sent.len());
                sent[at] = [0, 1, 11, 0x7f, 0xff, random.index(256) as u8][random.index(6)];
            }
            let translated = whole.input(&sent);
            assert_eq!(translated, in_pieces(&mut split, &sent, 1 + random.index(20)), "round {round}");
            assert!(translated.unwrap_or_default().len() <= sent.len(), "round {round}");
        }
    }
}
