//! Writes and reads the frames of a snapshot file as a stream of bytes.

use std::collections::BTreeMap;

use crate::ids::{SessionId, Zxid};
use crate::storage::apache::{Limits, Pushed, SnapError};
use crate::storage::compression::Packer;
use crate::storage::disk::BlockBuf;
use crate::storage::engine::Staged;
use crate::storage::image::ImageSource;
use crate::storage::image_loader::{Decoder, ImageLoader, Problem, Unfinished};
use crate::storage::snapshot::format::{FrameKind, SnapshotValidator, SnapshotWriter, field};
use crate::storage::snapshot::{LONG_SLICE_LEN, SnapshotFrame, SnapshotInfo, SnapshotSource};
use crate::tree::{self, Tree};

/// The frames on the wire belong to no log.
const NO_LOG: u64 = 0;

pub(super) struct FrameWriter {
    zxid: Zxid,
    source: ImageSource,
    next: Next,
    packer: Packer,
    payload: Vec<u8>,
    block: BlockBuf,
}

enum Next {
    /// The header needs the list of all ACLs, which is left to the thread that calls [`FrameWriter::fill`].
    Header,
    Records(SnapshotWriter),
    Nothing,
}

impl FrameWriter {
    pub(super) fn new(zxid: Zxid, source: ImageSource) -> Self {
        let block = BlockBuf::zeroed(0);
        Self { zxid, source, next: Next::Header, packer: Packer::default(), payload: Vec::new(), block }
    }

    pub(super) fn fill(&mut self, out: &mut Vec<u8>, budget: usize) -> bool {
        while out.len() < budget {
            match &mut self.next {
                Next::Header => {
                    let mut writer =
                        SnapshotWriter::new(NO_LOG, SnapshotInfo { zxid: self.zxid, ..self.source.info() });
                    writer.header(&mut self.block);
                    self.next = Next::Records(writer);
                }
                Next::Records(writer) => {
                    self.payload.clear();
                    match self.source.fill(&mut self.payload, LONG_SLICE_LEN) {
                        0 => {
                            writer.footer(&mut self.block);
                            self.next = Next::Nothing;
                        }
                        count => writer.compressed_frame(&self.payload, count, &mut self.packer, &mut self.block),
                    }
                }
                Next::Nothing => break,
            }
            out.extend_from_slice(self.block.bytes());
        }
        !matches!(self.next, Next::Nothing)
    }
}

pub(super) struct FrameReader {
    log_id: u64,
    limits: Limits,
    validator: SnapshotValidator,
    loader: ImageLoader,
    decoder: Decoder,
    /// What has arrived of the next frame.
    begun: Vec<u8>,
    /// The length of the records so far, after decompression.
    plain_len: u64,
}

fn malformed((offset, what): Problem) -> SnapError {
    SnapError::Malformed { offset, what: what.to_owned() }
}

impl FrameReader {
    pub(super) fn new(options: tree::Options, zxid: Zxid, log_id: u64, limits: Limits) -> Self {
        let loader = ImageLoader::new(options);
        let decoder = loader.decoder(0);
        Self {
            log_id,
            limits,
            validator: SnapshotValidator::new(zxid),
            loader,
            decoder,
            begun: Vec::new(),
            plain_len: 0,
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8], stage: &mut dyn FnMut(Staged)) -> Result<Pushed, SnapError> {
        let mut rest = bytes;
        while !self.validator.is_complete() {
            let Some(len) = self.fill_to(field::PAYLOAD, &mut rest).then(|| self.frame_len()).transpose()? else {
                return Ok(Pushed::More);
            };
            if !self.fill_to(len, &mut rest) {
                return Ok(Pushed::More);
            }
            let frame = SnapshotFrame::next(&mut self.validator, std::mem::take(&mut self.begun)).map_err(malformed)?;
            match frame.info().kind {
                FrameKind::Header => stage(Staged::Header { log_id: self.log_id, info: self.validator.info() }),
                FrameKind::Records | FrameKind::Compressed => {
                    self.load(&frame)?;
                    stage(Staged::Records(frame));
                }
                FrameKind::Footer => {}
            }
        }
        Ok(Pushed::Complete { used: bytes.len() - rest.len() })
    }

    /// Moves bytes from `rest` to the next frame. Returns whether that has `len` bytes.
    fn fill_to(&mut self, len: usize, rest: &mut &[u8]) -> bool {
        let (taken, left) = rest.split_at(len.saturating_sub(self.begun.len()).min(rest.len()));
        self.begun.extend_from_slice(taken);
        *rest = left;
        self.begun.len() >= len
    }

    fn frame_len(&self) -> Result<usize, SnapError> {
        let offset = self.validator.offset();
        let len = self.validator.frame_len(&self.begun).map_err(|what| malformed((offset, what)))?;
        // The last record of a frame begins within a slice, and has a path and data.
        if len > 2 * (LONG_SLICE_LEN + self.limits.record_bytes_max) {
            return Err(SnapError::BadLength { offset, what: "a frame", len: len as i64 });
        }
        Ok(len)
    }

    fn load(&mut self, frame: &SnapshotFrame) -> Result<(), SnapError> {
        self.plain_len += frame.plain_len().max(frame.info().len) as u64;
        if self.plain_len > self.limits.body_bytes_max {
            return Err(SnapError::TooLong(self.limits.body_bytes_max));
        }
        match self.loader.take(frame).map_err(malformed)? {
            Some(lists) => self.decoder.decode(frame, lists).map_err(malformed),
            None => Ok(()),
        }
    }

    pub(super) fn finish(self) -> Result<(Tree, BTreeMap<SessionId, i32>), SnapError> {
        if !self.validator.is_complete() {
            return Err(SnapError::Incomplete(self.validator.offset() + self.begun.len() as u64));
        }
        self.loader.finish(vec![self.decoder], self.validator.info(), &|work| work()).map_err(|error| match error {
            Unfinished::NoTree(error) => SnapError::NoTree(error),
            Unfinished::Counts => SnapError::Malformed { offset: 0, what: error.to_string() },
        })
    }
}
