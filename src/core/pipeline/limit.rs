//! Logs and counts the writes that exceed a limit.

use super::Pipeline;
use super::quota::Exceeded;
use crate::ids::SessionId;

/// A limit that a write exceeds. All but a soft quota refuse the write.
pub(super) enum Limit {
    Memory,
    /// The named part of the write is larger than `jute.maxbuffer` allows.
    Size(&'static str),
    Quota(Exceeded),
}

impl Pipeline {
    #[cold]
    pub(super) fn report(&mut self, session: SessionId, limit: &Limit) {
        match limit {
            // The replica logs when memory becomes low.
            Limit::Memory => {}
            Limit::Size(part) => {
                tracing::warn!(target: "client", %session, part, key = "jute.maxbuffer", "write is too large, refusing it");
            }
            Limit::Quota(Exceeded { subject, is_bytes, is_hard, usage, limit }) => {
                // A path can have a megabyte.
                let path = &subject[..subject.floor_char_boundary(256)];
                let unit = if *is_bytes { "bytes" } else { "znodes" };
                if !is_hard {
                    return tracing::warn!(target: "client", %session, path, usage, limit, unit, "soft quota exceeded");
                }
                tracing::warn!(
                    target: "client",
                    %session, path, usage, limit, unit, key = "enforceQuota", "hard quota exceeded, refusing the write"
                );
                if let Some(count) = self.quota_errors.of_path(subject.as_bytes()) {
                    *count += 1;
                }
            }
        }
        self.refused += 1;
    }
}
