//! The server's access to the global allocator. The binary chooses the allocator, and registers it here. A program that
//! embeds the server registers none, and the server then leaves that program's allocator alone.

use std::cell::Cell;
use std::ptr::NonNull;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use zoo_core::time::Instant;

use super::clock;

/// The time between two releases of a thread. Each visits all its pages that are partly free.
const RELEASE_PERIOD: Duration = Duration::from_secs(5);

/// A control group counts a huge page in full although a part was released, and the resident size does not show that.
/// Under heavy writes, that has hidden 80 MiB of 512. The reserve of a lower limit cannot spare so much.
const HUGE_PAGES_LIMIT_MIN: u64 = 2 << 30;

static ALLOCATOR: OnceLock<&dyn Allocator> = OnceLock::new();

/// The operations that `GlobalAlloc` lacks.
pub trait Allocator: Sync {
    /// Returns free pages to the kernel, except those that other threads keep for themselves.
    fn release(&self);

    /// Measures the heap. This may take some hundred microseconds.
    fn sizes(&self) -> Option<HeapSizes>;
}

/// The allocator's memory, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct HeapSizes {
    /// The address space that the allocator has mapped.
    pub reserved: u64,
    /// The part of `reserved` that it has used, and has not returned to the kernel.
    pub committed: u64,
    /// The part of `committed` that the program has not freed.
    pub allocated: u64,
}

/// Registers the process's global allocator. Only the first call has an effect.
pub fn register(allocator: &'static dyn Allocator) {
    ALLOCATOR.get_or_init(|| allocator);
}

pub(super) fn sizes() -> Option<HeapSizes> {
    ALLOCATOR.get()?.sizes()
}

/// See [`Allocator::release`]. Call this between dropping a tree and loading the next, so that only one counts as used.
pub(crate) fn release() {
    if let Some(allocator) = ALLOCATOR.get() {
        allocator.release();
    }
}

/// Threads that handle requests call this on their ticks. The allocator has no thread of its own, so it would otherwise
/// keep the free memory of an idle server.
pub(crate) fn release_if_due() {
    thread_local!(static DUE: Cell<Instant> = const { Cell::new(Instant(0)) });
    let now = clock::now();
    if now >= DUE.get() {
        DUE.set(now + RELEASE_PERIOD);
        release();
    }
}

/// Decides whether the process gets new huge pages. To form them, the kernel slowly fills released holes again.
pub(crate) struct HugePages {
    /// The used memory at the last measurement, in bytes.
    used: u64,
    /// While they are off: the used memory above which they resume.
    resume_above: Option<u64>,
}

impl HugePages {
    /// The setting of an operator or of an embedding program stays.
    pub(crate) fn new() -> Self {
        let is_ours = ALLOCATOR.get().is_some() && transparent_huge_pages_are_disabled() == Ok(false);
        Self { used: 0, resume_above: (!is_ours).then_some(u64::MAX) }
    }

    /// Turns them off until the process has outgrown its present size.
    pub(crate) fn pause(&mut self) {
        self.turn_off(self.used + self.used / 8);
    }

    /// Turns them off for good.
    pub(crate) fn stop(&mut self) {
        self.turn_off(u64::MAX);
    }

    fn turn_off(&mut self, resume_above: u64) {
        if self.resume_above.is_none() {
            // If a seccomp filter rejects the call, the server only keeps more memory.
            let _ = disable_transparent_huge_pages(true);
        }
        self.resume_above = self.resume_above.max(Some(resume_above));
    }

    pub(crate) fn note_used(&mut self, used: u64) {
        self.used = used;
        if self.resume_above.take_if(|above| used > *above).is_some() {
            let _ = disable_transparent_huge_pages(false);
        }
    }
}

/// Turns huge pages off if the memory `limit` is low. Call this before the tree is loaded.
pub(crate) fn fit_huge_pages(limit: u64) {
    if limit < HUGE_PAGES_LIMIT_MIN {
        HugePages::new().stop();
    }
}

/// Asks the kernel not to use huge pages for `area`, even if it uses them by default.
pub fn avoid_huge_pages(area: NonNull<[u8]>) {
    // SAFETY: this advice changes neither the contents nor the access rights. For an invalid range, the call fails.
    unsafe { libc::madvise(area.as_ptr().cast(), area.len(), libc::MADV_NOHUGEPAGE) };
}
