//! The memory limit that all listings share: those of four-letter commands, admin commands and the web console.
//!
//! Clients decide how many sessions, connections, ephemerals and watches there are, and how long their paths are. A
//! listing must therefore reserve its memory before it copies any of them. Its output keeps the reservation until the
//! last reader has received it. So neither one huge listing, nor many at once, nor slow readers can exhaust the memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use thiserror::Error;
use zoo_core::memory_plan::MemoryPlan;
use zoo_core::text::{is_plain, is_unsafe};

use crate::os::process::memory::Usage;

/// A reservation of at most this size always succeeds, so that large listings cannot block monitoring. The limits on
/// concurrent commands and on unsent responses bound the total of such listings.
pub(crate) const SMALL_BYTES_MAX: usize = 256 << 10;

/// The memory of one listed connection, from the shard's copy to the formatted JSON.
pub(crate) const CONNECTION_BYTES: usize = 3 << 10;

/// The memory of one listed session id or path, without the path's text.
pub(crate) const ENTRY_BYTES: usize = 256;

/// The memory of one listed path. The path is copied into the status and into a JSON value. The output has it with
/// escapes, in a buffer that may be half empty.
pub(crate) fn path_bytes(path: &str) -> usize {
    // An `exists` watch may have any characters in its path. JSON needs up to six bytes for one.
    let needs_escape = |letter: &char| is_unsafe(*letter) || matches!(letter, '\t' | '"' | '\\');
    let escaped = if is_plain(path) { 0 } else { path.chars().filter(needs_escape).count() };
    ENTRY_BYTES + 2 * path.len() + 2 * (path.len() + 5 * escaped)
}

/// A listing does not fit within the limit, alone or beside other listings.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[error("the response would not fit in memory")]
pub struct TooLarge;

/// The memory that a server's listings use, and its limit.
#[derive(Debug, Default)]
pub(crate) struct Listings {
    reserved: AtomicUsize,
    limit: AtomicUsize,
}

impl Listings {
    /// Adapts the limit to the process's memory. Existing reservations stay valid.
    pub(crate) fn fit_into(&self, usage: Usage) {
        let limit = MemoryPlan::of(usage.limit).listings.min(usage.left() / 2);
        self.limit.store(usize::try_from(limit).unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    /// Begins a listing, with nothing reserved yet.
    pub(crate) fn begin(self: &Arc<Self>) -> Reservation {
        Reservation { listings: self.clone(), bytes: 0 }
    }
}

/// The memory that one listing may use. Dropping the reservation releases it.
#[derive(Debug)]
pub struct Reservation {
    listings: Arc<Listings>,
    bytes: usize,
}

impl Reservation {
    /// Reserves `more` bytes in addition.
    pub(crate) fn grow(&mut self, more: usize) -> Result<(), TooLarge> {
        self.resize(self.bytes.saturating_add(more))
    }

    /// Changes the size to `bytes`. Shrinking always succeeds.
    pub(crate) fn resize(&mut self, bytes: usize) -> Result<(), TooLarge> {
        let Listings { reserved, limit } = &*self.listings;
        let is_exempt = bytes <= self.bytes.max(SMALL_BYTES_MAX);
        let resized = |total: usize| {
            (total - self.bytes).checked_add(bytes).filter(|total| is_exempt || *total <= limit.load(Ordering::Relaxed))
        };
        reserved.try_update(Ordering::Relaxed, Ordering::Relaxed, resized).map_err(|_| TooLarge)?;
        self.bytes = bytes;
        Ok(())
    }

    /// Collects `items`, and reserves the vector's memory as it grows. The items must own no other memory.
    ///
    /// # Errors
    /// If the vector would exceed the limit for listings.
    pub fn collect<T>(&mut self, items: impl IntoIterator<Item = T>) -> Result<Vec<T>, TooLarge> {
        let mut all = Vec::new();
        for item in items {
            if all.len() == all.capacity() {
                let more = all.len().max(16);
                self.grow(more * size_of::<T>())?;
                all.reserve_exact(more);
            }
            all.push(item);
        }
        Ok(all)
    }

    /// Ends the listing. Only the memory of its `output` stays reserved, until the result and its clones are dropped.
    pub(crate) fn keep_for(mut self, mut output: String) -> Result<Bytes, TooLarge> {
        struct Kept {
            output: String,
            _reservation: Reservation,
        }
        impl AsRef<[u8]> for Kept {
            fn as_ref(&self) -> &[u8] {
                self.output.as_bytes()
            }
        }
        output.shrink_to_fit();
        self.resize(output.len())?;
        Ok(Bytes::from_owner(Kept { output, _reservation: self }))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.listings.reserved.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn listings(used_mib: u64, limit_mib: u64) -> Arc<Listings> {
        let listings = Arc::<Listings>::default();
        listings.fit_into(Usage { used: used_mib << 20, limit: limit_mib << 20 });
        listings
    }

    #[test]
    fn listings_share_the_limit_until_their_output_is_dropped() {
        let listings = listings(0, 80);
        let mut first = listings.begin();
        assert_eq!(first.grow(11 * MIB), Err(TooLarge));
        assert_eq!(first.grow(10 * MIB), Ok(()));
        assert_eq!(listings.begin().grow(MIB), Err(TooLarge));
        assert_eq!(listings.begin().grow(SMALL_BYTES_MAX), Ok(()), "a small listing is exempt");
        let unread = first.keep_for("x".repeat(4 * MIB)).expect("it shrinks").slice(MIB..);
        assert_eq!((listings.begin().grow(6 * MIB), listings.begin().grow(7 * MIB)), (Ok(()), Err(TooLarge)));
        drop(unread);
        assert_eq!(listings.begin().collect(0..MIB as u64).map(|all| all.len()), Ok(MIB));
        assert_eq!(listings.begin().collect(0_u64..), Err(TooLarge));
        assert_eq!(listings.reserved.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn listings_leave_half_of_the_free_memory() {
        let listings = listings(76, 80);
        assert_eq!((listings.begin().grow(2 * MIB), listings.begin().grow(3 * MIB)), (Ok(()), Err(TooLarge)));
    }
}
