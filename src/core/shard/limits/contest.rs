//! Finds out whether several clients write to a server, on whichever shards.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::share::ShareId;
use crate::time::Instant;

/// How long the shares apply after a second client has written.
const CONTEST: Duration = Duration::from_mins(1);

/// A contest is extended at most this often. Otherwise each write would move its cache line to another core.
const RENEWAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Contest {
    /// The [`ShareId`] of the client that was seen to write last, or 0.
    last_writer: AtomicU64,
    /// The time at which the contest ends.
    until: AtomicU64,
}

impl Contest {
    /// Notes that the replica has answered this client.
    #[inline]
    pub(crate) fn note_writer(&self, writer: ShareId, now: Instant) {
        let is_same = self.last_writer.load(Relaxed) == writer.get();
        if !is_same && !self.is_fresh(now) && self.last_writer.swap(writer.get(), Relaxed) != 0 {
            self.note_rival(now);
        }
    }

    pub(crate) fn last_writer(&self) -> Option<ShareId> {
        ShareId::new(self.last_writer.load(Relaxed))
    }

    /// Notes that a second client has written.
    pub(crate) fn note_rival(&self, at: Instant) {
        if !self.is_fresh(at) {
            self.until.fetch_max((at + CONTEST).0, Relaxed);
        }
    }

    #[inline]
    fn is_fresh(&self, now: Instant) -> bool {
        self.is_running(now + (CONTEST - RENEWAL))
    }

    #[inline]
    pub(crate) fn is_running(&self, now: Instant) -> bool {
        now.0 < self.until.load(Relaxed)
    }
}
