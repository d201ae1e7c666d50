//! Framing: writes requests as frames, and splits a byte stream into frames. The load generator also uses these
//! functions.

use std::io::{self, ErrorKind, Read};

use zoo_core::wire::header::{RequestHeader, Xid};
use zoo_core::wire::jute::put_frame;
use zoo_core::wire::op::OpCode;

/// Maximum length of a frame from a server. A longer one means that the stream is not ZooKeeper's protocol.
///
/// The client applies it only to a connection's first frame, because a list can be as long as the protocol allows.
const FRAME_LEN_MAX: usize = 256 << 20;

/// The number of bytes that one read requests.
const READ_LEN: usize = 64 << 10;

/// Appends one request frame. `encode` writes the request's body.
pub fn put_request(out: &mut Vec<u8>, xid: Xid, op: OpCode, encode: impl FnOnce(&mut Vec<u8>)) {
    put_frame(out, |out| {
        RequestHeader { xid, op }.encode(out);
        encode(out);
    });
}

pub fn put_ping(out: &mut Vec<u8>) {
    put_request(out, Xid::PING, OpCode::PING, |_| {});
}

/// Returns the xid after `xid`. It wraps around to 1, because negative xids are reserved.
#[inline]
pub const fn next_xid(xid: i32) -> i32 {
    match xid.checked_add(1) {
        Some(next) => next,
        None => 1,
    }
}

/// Returns the payload of the first frame in `bytes`, if that frame is complete. The payload excludes the frame's
/// 4-byte length prefix.
#[inline]
pub fn first_frame(bytes: &[u8]) -> Result<Option<&[u8]>, &'static str> {
    frame_within(bytes, FRAME_LEN_MAX)
}

#[inline]
fn frame_within(bytes: &[u8], len_max: usize) -> Result<Option<&[u8]>, &'static str> {
    let Some((len, rest)) = bytes.split_first_chunk::<4>() else { return Ok(None) };
    let len = usize::try_from(i32::from_be_bytes(*len)).ok().filter(|len| *len <= len_max);
    Ok(rest.get(..len.ok_or("invalid frame length")?))
}

/// Buffers received bytes until they are read as frames.
#[derive(Debug, Default)]
pub(super) struct FrameReader {
    buffer: Vec<u8>,
    /// Where the first unread frame starts.
    start: usize,
    /// The offset in `buffer` at which the received bytes end.
    end: usize,
    has_returned_frame: bool,
}

impl FrameReader {
    /// Reads once from `stream`. `Ok(0)` means end of stream. A read timeout is returned as an error.
    pub(super) fn fill(&mut self, stream: &mut impl Read) -> io::Result<usize> {
        if self.start > 0 && (self.start == self.end || self.buffer.len() - self.end < READ_LEN) {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        if self.buffer.len() - self.end < READ_LEN {
            // Double the buffer, so that a long frame is not copied once for every read.
            self.buffer.resize((self.buffer.len() * 2).max(self.end + READ_LEN), 0);
        }
        let read = stream.read(&mut self.buffer[self.end..])?;
        self.end += read;
        Ok(read)
    }

    /// Returns the payload of the next frame, if it is complete.
    pub(super) fn next_frame(&mut self) -> io::Result<Option<&[u8]>> {
        let len_max = if self.has_returned_frame { usize::MAX } else { FRAME_LEN_MAX };
        let frame = frame_within(&self.buffer[self.start..self.end], len_max)
            .map_err(|problem| io::Error::new(ErrorKind::InvalidData, problem))?;
        self.start += frame.map_or(0, |payload| 4 + payload.len());
        self.has_returned_frame |= frame.is_some();
        Ok(frame)
    }
}

#[cfg(test)]
mod tests {
    use zoo_core::wire::jute::Put;

    use super::*;

    /// A reader that returns `step` bytes at a time.
    struct Dripping<'a> {
        bytes: &'a [u8],
        step: usize,
    }

    impl Read for Dripping<'_> {
        fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
            let len = self.step.min(self.bytes.len()).min(out.len());
            let (head, tail) = self.bytes.split_at(len);
            out[..len].copy_from_slice(head);
            self.bytes = tail;
            Ok(len)
        }
    }

    #[test]
    fn frames_are_reassembled_from_reads_of_any_size() {
        let payloads: Vec<Vec<u8>> = [0, 1, 5, 70_000, 3].iter().map(|len| vec![7; *len]).collect();
        let mut bytes = Vec::new();
        payloads.iter().for_each(|payload| put_frame(&mut bytes, |out| out.put_bytes(payload)));
        for step in [1, 3, 1000, usize::MAX] {
            let mut stream = Dripping { bytes: &bytes, step };
            let mut frames = FrameReader::default();
            let mut received = Vec::new();
            while frames.fill(&mut stream).expect("a slice does not fail") > 0 {
                while let Some(frame) = frames.next_frame().expect("good lengths") {
                    received.push(frame.to_vec());
                }
            }
            assert_eq!(received, payloads, "step {step}");
        }
    }

    #[test]
    fn xids_stay_positive() {
        assert_eq!((next_xid(0), next_xid(i32::MAX)), (1, 1));
    }

    #[test]
    fn absurd_lengths_are_errors() {
        for len in [-1, i32::MAX] {
            let bytes = len.to_be_bytes();
            let mut frames = FrameReader::default();
            frames.fill(&mut &bytes[..]).expect("a slice does not fail");
            assert!(frames.next_frame().is_err());
        }
    }
}
