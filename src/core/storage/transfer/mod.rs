//! The snapshot that a leader sends to a learner, in either [`SnapFormat`].
//!
//! Our members send each other the frames of a snapshot file. They are compressed and have checksums, and the learner's
//! log core [stages](super::engine::Staged) them while the rest is on its way.

mod frames;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use self::frames::{FrameReader, FrameWriter};
use super::apache::{Limits, Pushed, SnapError, SnapReader, SnapWriter};
use super::engine::Staged;
use super::image::{ImageSource, Replaced};
use crate::ids::{SessionId, Zxid};
use crate::tree::{self, Tree, Version};
use crate::wire::quorum::SnapFormat;

/// Encodes a snapshot on demand, one piece at a time.
pub struct StateWriter(Writer);

enum Writer {
    Apache(Box<SnapWriter>),
    Frames(Box<FrameWriter>),
}

impl StateWriter {
    /// `zxid` is that of the SNAP packet. `sessions` are those of `version`, with their timeouts in milliseconds.
    pub fn new(
        format: SnapFormat,
        zxid: Zxid,
        version: Version,
        sessions: Vec<(SessionId, i32)>,
        replaced: Option<Replaced>,
    ) -> Self {
        Self(match format {
            SnapFormat::Apache => Writer::Apache(Box::new(SnapWriter::new(version, sessions).replacing(replaced))),
            SnapFormat::Frames => Writer::Frames(Box::new(FrameWriter::new(
                zxid,
                ImageSource::new(version, sessions).replacing(replaced),
            ))),
        })
    }

    /// Appends to `out` until it has at least `budget` bytes, and returns whether more remains.
    pub fn fill(&mut self, out: &mut Vec<u8>, budget: usize) -> bool {
        match &mut self.0 {
            Writer::Apache(writer) => writer.fill(out, budget),
            Writer::Frames(writer) => writer.fill(out, budget),
        }
    }

    /// The whole snapshot.
    pub fn into_bytes(mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        while self.fill(&mut bytes, usize::MAX) {}
        bytes
    }
}

/// Builds a tree from the bytes after a SNAP packet.
pub struct StateReader(Reader);

enum Reader {
    Apache(Box<SnapReader>),
    Frames(Box<FrameReader>),
}

impl StateReader {
    /// `zxid` is that of the SNAP packet. `log_id` is that of the log that will follow the snapshot.
    pub fn new(format: SnapFormat, zxid: Zxid, log_id: u64, options: tree::Options, limits: Limits) -> Self {
        Self(match format {
            SnapFormat::Apache => Reader::Apache(Box::new(SnapReader::new(options, zxid, limits))),
            SnapFormat::Frames => Reader::Frames(Box::new(FrameReader::new(options, zxid, log_id, limits))),
        })
    }

    /// Consumes the next bytes, which may be split anywhere. `stage` gets what the log core can write at once.
    ///
    /// # Errors
    /// If the input is invalid. The reader cannot be used afterwards.
    pub fn push(&mut self, bytes: &[u8], stage: &mut dyn FnMut(Staged)) -> Result<Pushed, SnapError> {
        match &mut self.0 {
            Reader::Apache(reader) => reader.push(bytes),
            Reader::Frames(reader) => reader.push(bytes, stage),
        }
    }

    /// Returns the tree, and the sessions with their timeouts in ms.
    ///
    /// # Errors
    /// If the snapshot is incomplete or the znodes do not form a tree.
    pub fn finish(self) -> Result<(Tree, BTreeMap<SessionId, i32>), SnapError> {
        match self.0 {
            Reader::Apache(reader) => reader.finish(),
            Reader::Frames(reader) => reader.finish(),
        }
    }
}
