//! Keeps the buffers of completed writes, so that a busy log does not allocate.

use super::MERGE_LEN_MAX;
use crate::storage::disk::BlockBuf;

/// Maximum number of buffers kept for reuse.
pub const SPARE_BUFFERS_MAX: usize = 8;

/// A buffer that is longer than this is freed instead of being kept for reuse.
const SPARE_BUFFER_LEN_MAX: usize = MERGE_LEN_MAX * 2;

#[derive(Default)]
pub(super) struct SpareBuffers(Vec<BlockBuf>);

impl SpareBuffers {
    pub(super) fn keep(&mut self, block: Option<BlockBuf>) {
        if let Some(block) = block
            && self.0.len() < SPARE_BUFFERS_MAX
            && block.len() <= SPARE_BUFFER_LEN_MAX
        {
            self.0.push(block);
        }
    }

    pub(super) fn take(&mut self) -> Option<BlockBuf> {
        self.0.pop()
    }
}
