//! Identifies the file that records the last import or export. [`super::apache::import_record`] has its layout.

use super::disk::BLOCK_LEN;
use super::log::format::get_u32;

/// The name of the file that summarizes Apache's folder.
pub const NAME: &str = "origin";
pub(super) const MAGIC: &[u8; 8] = b"zoorigin";
pub(super) const VERSION: u32 = 1;
pub(super) const CRC: usize = 76;

/// Whether this is the intact file of a later release.
pub(super) fn is_later(block: &[u8; BLOCK_LEN]) -> bool {
    block.starts_with(MAGIC) && get_u32(block, 8) > VERSION && get_u32(block, CRC) == crc32fast::hash(&block[..CRC])
}
