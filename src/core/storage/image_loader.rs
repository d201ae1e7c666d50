//! Builds a tree and its sessions from the frames of a snapshot, whether they come from a file or from the leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use thiserror::Error;

use super::image::{ImageError, ImageRecord, ImageRecords, ListNumbers, RecordKind, decode_znodes, kind_of};
use super::snapshot::{SnapshotFrame, SnapshotInfo};
use crate::ids::SessionId;
use crate::tree::{self, Crew, LoadError, Loader, Part, Tree};

/// An offset in the snapshot, and what is wrong there.
pub(super) type Problem = (u64, &'static str);

/// Why valid frames are no valid state.
#[derive(Debug, Error)]
pub(super) enum Unfinished {
    #[error("the record counts do not match the header")]
    Counts,
    #[error(transparent)]
    NoTree(#[from] LoadError),
}

/// Decodes frames of znodes. Each thread has one.
pub(super) struct Decoder {
    part: Part,
    /// For the records of a compressed frame.
    buffer: Vec<u8>,
}

impl Decoder {
    pub(super) fn decode(&mut self, frame: &SnapshotFrame, lists: &ListNumbers) -> Result<(), Problem> {
        let decoded = frame.payload(&mut self.buffer).and_then(|payload| decode_znodes(payload, lists, &mut self.part));
        decoded.map_err(|(at, what)| (frame.offset_of(at), what))
    }
}

/// A tree that is being loaded.
pub(super) struct ImageLoader {
    loader: Loader,
    sessions: BTreeMap<SessionId, i32>,
    lists: Arc<ListNumbers>,
    kind: RecordKind,
    /// The number of sessions and of ACLs so far.
    counts: [u64; 2],
}

impl ImageLoader {
    pub(super) fn new(options: tree::Options) -> Self {
        let loader = Loader::new(options);
        Self { loader, sessions: BTreeMap::new(), lists: Arc::default(), kind: RecordKind::Sessions, counts: [0; 2] }
    }

    /// A decoder that expects this many znodes.
    pub(super) fn decoder(&self, znodes: usize) -> Decoder {
        let mut part = self.loader.part();
        part.reserve(znodes);
        Decoder { part, buffer: Vec::new() }
    }

    /// Takes the next frame. If it has znodes, a [`Decoder`] must get it, with the ACLs that this returns.
    pub(super) fn take(&mut self, frame: &SnapshotFrame) -> Result<Option<&Arc<ListNumbers>>, Problem> {
        // The znodes come last. Their decoders expand the frames, and refuse records of any other kind.
        let has_znodes = self.kind == RecordKind::Znodes
            || self.load_small(frame).map_err(|(at, what)| (frame.offset_of(at), what))? == Some(RecordKind::Znodes);
        Ok(has_znodes.then_some(&self.lists))
    }

    /// Loads the frame if it has sessions or ACLs, and returns its kind.
    fn load_small(&mut self, frame: &SnapshotFrame) -> Result<Option<RecordKind>, ImageError> {
        let mut buffer = Vec::new();
        let payload = frame.payload(&mut buffer)?;
        let Some(kind) = kind_of(payload)? else { return Ok(None) };
        if kind < self.kind {
            return Err((0, "records out of order"));
        }
        self.kind = kind;
        if kind == RecordKind::Znodes {
            return Ok(Some(kind));
        }
        for record in ImageRecords::new(payload) {
            match record? {
                ImageRecord::Session { session, timeout_ms } => {
                    self.sessions.insert(session, timeout_ms);
                    self.counts[0] += 1;
                }
                ImageRecord::List { number, list } => {
                    let id = self.loader.insert_acl(&list);
                    Arc::make_mut(&mut self.lists).insert(number, id);
                    self.counts[1] += 1;
                }
                ImageRecord::Znode { .. } => return Err((0, "records of several kinds in one frame")),
            }
        }
        Ok(Some(kind))
    }

    /// Returns the tree, and the sessions with their timeouts in ms.
    pub(super) fn finish(
        mut self,
        decoders: Vec<Decoder>,
        info: SnapshotInfo,
        crew: Crew<'_>,
    ) -> Result<(Tree, BTreeMap<SessionId, i32>), Unfinished> {
        let znodes: u64 = decoders.iter().map(|decoder| decoder.part.len() as u64).sum();
        decoders.into_iter().try_for_each(|decoder| self.loader.insert_part(decoder.part))?;
        if (self.counts, znodes) != ([info.sessions, info.acls], info.znodes) {
            return Err(Unfinished::Counts);
        }
        Ok((self.loader.finish_load_by(info.zxid, crew)?, self.sessions))
    }
}
