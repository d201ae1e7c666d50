//! The buffers into which the kernel receives, and the rings through which it gets them.
//!
//! A buffer belongs to the kernel, except between its completion ([`Filled`]) and [`Buffers::take`]. The buffers form
//! groups, and a socket receives from one group. So one socket holds at most the bytes of one ordinary read, and the
//! others go on with the other groups.

use std::alloc::{self, Layout};
use std::io;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::Submitter;
use io_uring::types::BufRingEntry;

/// Less than a page, so that the short requests at the buffers' starts use different sets of the CPU's cache.
pub(super) const BUFFER_LEN: usize = 4096 - 64;
const GROUP_BUFFERS: u16 = 64;
const GROUPS: u16 = 8;
pub(super) const BUFFERS: usize = (GROUPS * GROUP_BUFFERS) as usize;
/// The most bytes that a socket can hold.
pub(super) const GROUP_LEN: usize = GROUP_BUFFERS as usize * BUFFER_LEN;

pub(super) struct Buffers {
    /// One page for the ring of each group, and then the buffers. The kernel uses them, so no reference may cover them.
    memory: NonNull<u8>,
    layout: Layout,
    groups: [Group; GROUPS as usize],
    last_group: u16,
    /// For each buffer in a chain: the number of its bytes, and the next buffer.
    links: Box<[(u16, u16); BUFFERS]>,
}

// SAFETY: `memory` belongs to this value, like a `Box`.
unsafe impl Send for Buffers {}

#[derive(Clone, Copy, Default)]
struct Group {
    tail: u16,
    /// How many buffers the kernel has, as far as the completions have told.
    provided: u16,
}

/// A buffer that the kernel has returned. It must be appended to a chain.
#[must_use]
pub(super) struct Filled {
    id: u16,
    len: u16,
}

/// The buffers that one socket holds, in the order of their bytes.
#[derive(Default)]
pub(super) struct Chain {
    first: u16,
    last: u16,
    count: u16,
}

impl Chain {
    pub(super) const fn count(&self) -> u16 {
        self.count
    }
}

impl Buffers {
    pub(super) fn new() -> Self {
        let page = rustix::param::page_size();
        let layout = Layout::from_size_align(usize::from(GROUPS) * (page + GROUP_LEN), page).expect("a few MiB");
        // SAFETY: the size is not zero.
        let memory = NonNull::new(unsafe { alloc::alloc(layout) }).unwrap_or_else(|| alloc::handle_alloc_error(layout));
        // SAFETY: the rings are the start of the allocation. The buffers stay untouched, so unused ones cost no memory.
        unsafe { memory.write_bytes(0, usize::from(GROUPS) * page) };
        let groups = Default::default();
        let mut this = Self { memory, layout, groups, last_group: 0, links: Box::new([(0, 0); BUFFERS]) };
        (0..GROUPS * GROUP_BUFFERS).for_each(|id| this.provide(id));
        this
    }

    /// Hands the groups to a ring.
    ///
    /// # Safety
    /// `self` must not be dropped while that ring has a receive in flight, or can get one.
    pub(super) unsafe fn register(&self, ring: &Submitter<'_>) -> io::Result<()> {
        (0..GROUPS).try_for_each(|group| {
            // SAFETY: the page is aligned and holds the entries. The caller keeps it and the buffers alive.
            unsafe { ring.register_buf_ring_with_flags(self.ring(group) as u64, GROUP_BUFFERS, group, 0) }
        })
    }

    /// Chooses the group for a socket, in turn. `None` if all have lost more than half of their buffers.
    pub(super) fn next_group(&mut self) -> Option<u16> {
        let mut groups = (1..=GROUPS).map(|step| (self.last_group + step) % GROUPS);
        self.last_group = groups.find(|&group| self.groups[usize::from(group)].provided >= GROUP_BUFFERS / 2)?;
        Some(self.last_group)
    }

    /// Takes over the buffer of a completion.
    ///
    /// # Safety
    /// The completion must be of this value's ring, and must report `len` bytes in the buffer `id`. It counts only once.
    pub(super) unsafe fn complete(&mut self, id: u16, len: usize) -> Filled {
        assert!(len <= BUFFER_LEN, "the kernel has received {len} bytes into one buffer");
        self.groups[usize::from(id / GROUP_BUFFERS)].provided -= 1;
        Filled { id, len: len as u16 }
    }

    pub(super) fn append(&mut self, chain: &mut Chain, Filled { id, len }: Filled) {
        if len == 0 {
            return self.provide(id);
        }
        self.links[usize::from(id)].0 = len;
        *(if chain.count == 0 { &mut chain.first } else { &mut self.links[usize::from(chain.last)].1 }) = id;
        (chain.last, chain.count) = (id, chain.count + 1);
    }

    /// The number of bytes in `chain`.
    pub(super) fn len(&self, chain: &Chain) -> usize {
        let links = std::iter::successors(Some(self.links[usize::from(chain.first)]), |&(_, next)| {
            Some(self.links[usize::from(next)])
        });
        links.take(chain.count.into()).map(|(len, _)| usize::from(len)).sum()
    }

    /// Lends the bytes of the first buffers in `chain` to `read`, as far as they fit into `space` bytes. Gives those
    /// buffers back to the kernel.
    pub(super) fn take(&mut self, chain: &mut Chain, mut space: usize, mut read: impl FnMut(&[u8])) {
        while chain.count > 0 {
            let (id, (len, next)) = (chain.first, self.links[usize::from(chain.first)]);
            let Some(left) = space.checked_sub(len.into()) else { return };
            space = left;
            chain.first = next;
            chain.count -= 1;
            // SAFETY: a buffer in a chain was `Filled` with `len` bytes, and the kernel gets it back only below.
            read(unsafe { std::slice::from_raw_parts(self.buffer(id), len.into()) });
            self.provide(id);
        }
    }

    /// How many buffers the kernel has.
    #[cfg(test)]
    pub(super) fn provided(&self) -> usize {
        self.groups.iter().map(|group| usize::from(group.provided)).sum()
    }

    fn provide(&mut self, id: u16) {
        let (ring, buffer) = (self.ring(id / GROUP_BUFFERS), self.buffer(id));
        let group = &mut self.groups[usize::from(id / GROUP_BUFFERS)];
        // SAFETY: the ring has an entry for every buffer of its group, and the kernel does not have this one. So it has
        // consumed the entry at the tail. The tail is a field of the first entry that the setters leave alone, and the
        // kernel reads it only within this thread's system calls.
        unsafe {
            let entry = &mut *ring.add(usize::from(group.tail % GROUP_BUFFERS));
            entry.set_addr(buffer as u64);
            entry.set_len(BUFFER_LEN as u32);
            entry.set_bid(id);
            (group.tail, group.provided) = (group.tail.wrapping_add(1), group.provided + 1);
            AtomicU16::from_ptr(BufRingEntry::tail(ring).cast_mut()).store(group.tail, Ordering::Release);
        }
    }

    fn ring(&self, group: u16) -> *mut BufRingEntry {
        self.memory.as_ptr().wrapping_add(usize::from(group) * self.layout.align()).cast()
    }

    fn buffer(&self, id: u16) -> *mut u8 {
        self.ring(GROUPS).cast::<u8>().wrapping_add(usize::from(id) * BUFFER_LEN)
    }
}

impl Drop for Buffers {
    fn drop(&mut self) {
        // SAFETY: it was allocated with this layout. The caller of `register` has ended the kernel's use.
        unsafe { alloc::dealloc(self.memory.as_ptr(), self.layout) };
    }
}
