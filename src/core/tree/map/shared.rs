//! Compact replacements for `Arc<[u8]>` and `Arc<str>`. A tree holds millions of them.
//!
//! These types save memory in two ways. First, they store one 32-bit reference count, whereas `Arc` stores two 64-bit
//! counts. Second, a `SharedStr` is a plain pointer without a length, so it takes one word instead of two. The length
//! is stored next to the text, which callers read anyway.
//!
//! For a znode with a 17-byte path and 100 bytes of data, this saves about 40 bytes.
//!
//! ```text
//!   SharedBytes   bytes ---.    len                 SharedStr   one word ---.
//!                          v                                                v
//!            | count: u32 | the bytes |                  | count: u32 | length: u8 | the text |
//!                                                        | count: u32 | 255 | length: u32 | the text |
//! ```

use std::alloc::Layout;
use std::fmt;
use std::mem::ManuallyDrop;
use std::ops::Deref;
use std::process::abort;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, Ordering, fence};

use super::cache::prefetch;
use super::spare::{allocate, free};

/// The reference count of a block.
type Count = AtomicU32;

const COUNT_LEN: usize = size_of::<Count>();

/// The maximum reference count, which keeps the count from overflowing to zero. Only leaked clones can reach it.
const OWNERS_MAX: u32 = u32::MAX / 2;

/// A string starts with its length in one byte. If that byte is `LONG`, the next four bytes hold the real length.
const LONG: u8 = u8::MAX;

/// Immutable reference-counted bytes, shorter than 4 GiB. The handle is packed into 12 bytes.
#[repr(C, packed(4))]
pub struct SharedBytes {
    /// Points to the first byte of the value. The reference count is stored just before that byte, in the same
    /// allocation. The pointer is therefore aligned for a [`Count`]. An empty value has no allocation, and its pointer
    /// is dangling.
    bytes: NonNull<u8>,
    len: u32,
}

const _: () = assert!(size_of::<Option<SharedBytes>>() == 12);

// SAFETY: threads share only the immutable bytes and the atomic count.
unsafe impl Send for SharedBytes {}
// SAFETY: shared references give access only to the immutable bytes and the atomic count.
unsafe impl Sync for SharedBytes {}

impl SharedBytes {
    fn concat(parts: [&[u8]; 2]) -> Self {
        let len = u32::try_from(parts[0].len() + parts[1].len()).expect("less than four gigabytes");
        if len == 0 {
            return Self { bytes: NonNull::dangling(), len };
        }
        let block = allocate(Self::layout(len));
        // SAFETY: the new block is aligned for `Count`, and is large enough for one `Count` plus `len` bytes.
        unsafe {
            block.cast::<Count>().write(Count::new(1));
            let bytes = block.add(COUNT_LEN);
            let mut to = bytes;
            for part in parts {
                to.copy_from_nonoverlapping(NonNull::from_ref(part).cast(), part.len());
                to = to.add(part.len());
            }
            Self { bytes, len }
        }
    }

    fn layout(len: u32) -> Layout {
        Layout::from_size_align(COUNT_LEN + len as usize, align_of::<Count>()).expect("a slice fits the address space")
    }

    /// The reference count. `None` for an empty value.
    #[inline]
    fn count(&self) -> Option<&Count> {
        // SAFETY: a non-empty value has a block that starts with the count and lives at least as long as `self`.
        (self.len > 0).then(|| unsafe { self.bytes.sub(COUNT_LEN).cast().as_ref() })
    }

    /// Prefetches the reference count and the first bytes. The CPU foresees the rest of a long copy by itself.
    #[inline]
    pub fn prefetch(&self) {
        prefetch(self.bytes.as_ptr().wrapping_sub(COUNT_LEN), COUNT_LEN + self.len.min(124) as usize);
    }

    /// Mutable access to the bytes, if this is the only owner.
    pub fn get_mut(&mut self) -> Option<&mut [u8]> {
        // The `Acquire` ordering ensures that all reads by former owners happen before the caller's writes.
        if self.count().is_some_and(|count| count.load(Ordering::Acquire) != 1) {
            return None;
        }
        // SAFETY: the bytes are initialized. `self` is their only owner, and the result borrows it exclusively. So
        // nothing else can read or clone them.
        Some(unsafe { NonNull::slice_from_raw_parts(self.bytes, self.len as usize).as_mut() })
    }
}

impl From<&[u8]> for SharedBytes {
    /// # Panics
    /// If the length is 4 GiB or more.
    fn from(bytes: &[u8]) -> Self {
        Self::concat([bytes, &[]])
    }
}

impl Deref for SharedBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: the `len` bytes are initialized, and cannot change while the result borrows `self`. Only `get_mut`
        // can change them. `get_mut` cannot be called on `self` during this borrow, and on a clone it returns `None`
        // because the bytes are shared.
        unsafe { NonNull::slice_from_raw_parts(self.bytes, self.len as usize).as_ref() }
    }
}

impl Clone for SharedBytes {
    #[inline]
    fn clone(&self) -> Self {
        // Relaxed is enough: passing the clone to another thread provides its own synchronization.
        if self.count().is_some_and(|count| count.fetch_add(1, Ordering::Relaxed) >= OWNERS_MAX) {
            // The count only gets this high if clones are leaked. Abort before it overflows, as `Arc` does.
            abort();
        }
        Self { ..*self }
    }
}

impl Drop for SharedBytes {
    #[inline]
    fn drop(&mut self) {
        // Make sure that all uses of the bytes happen before the bytes are freed. For this, every owner decrements the
        // count with Release, and the last owner adds an Acquire fence.
        if self.count().is_some_and(|count| count.fetch_sub(1, Ordering::Release) == 1) {
            fence(Ordering::Acquire);
            // SAFETY: the block was allocated with this layout, and this is its last owner.
            unsafe { free(self.bytes.sub(COUNT_LEN), Self::layout(self.len)) };
        }
    }
}

impl fmt::Debug for SharedBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

/// An immutable reference-counted string, such as a path.
///
/// Invariant: the pointer refers to the first byte of a [`SharedBytes`]. Those bytes hold the length and then the text,
/// as shown in the module documentation.
pub struct SharedStr(NonNull<u8>);

// SAFETY: a `SharedStr` is a `SharedBytes` internally. Threads share only its immutable bytes and its atomic count.
unsafe impl Send for SharedStr {}
// SAFETY: this is a `SharedBytes` internally, and `SharedBytes` is `Sync`.
unsafe impl Sync for SharedStr {}

impl SharedStr {
    /// The offset of the text within the block, and the text's length.
    #[inline]
    fn place(&self) -> (usize, usize) {
        // SAFETY: the type's invariant guarantees that the bytes start with the text's length. That length takes either
        // one byte or five bytes.
        unsafe {
            match self.0.read() {
                LONG => (1 + size_of::<u32>(), u32::from_be_bytes(self.0.add(1).cast().read()) as usize),
                len => (1, len.into()),
            }
        }
    }

    /// Prefetches the reference count and as much text as a usual path has. Reading the length would wait for memory.
    #[inline]
    pub fn prefetch(&self) {
        prefetch(self.0.as_ptr().wrapping_sub(COUNT_LEN), 48);
    }

    /// The underlying block. `self` keeps ownership.
    #[inline]
    fn block(&self) -> ManuallyDrop<SharedBytes> {
        let (at, len) = self.place();
        // The cast is lossless: the length was checked at allocation.
        ManuallyDrop::new(SharedBytes { bytes: self.0, len: (at + len) as u32 })
    }
}

impl From<&str> for SharedStr {
    /// # Panics
    /// If the text and its length prefix take 4 GiB or more.
    fn from(text: &str) -> Self {
        let block = match u8::try_from(text.len()) {
            Ok(len) if len != LONG => SharedBytes::concat([&[len], text.as_bytes()]),
            _ => {
                let len = u32::try_from(text.len()).expect("less than four gigabytes").to_be_bytes();
                SharedBytes::concat([&[LONG, len[0], len[1], len[2], len[3]], text.as_bytes()])
            }
        };
        Self(ManuallyDrop::new(block).bytes)
    }
}

impl Deref for SharedStr {
    type Target = str;

    #[inline]
    fn deref(&self) -> &str {
        let (at, len) = self.place();
        // SAFETY: `place` returns the range of the text, which was copied from a `str`. The text is immutable while it
        // has an owner.
        unsafe { std::str::from_utf8_unchecked(NonNull::slice_from_raw_parts(self.0.add(at), len).as_ref()) }
    }
}

impl Clone for SharedStr {
    #[inline]
    fn clone(&self) -> Self {
        Self(ManuallyDrop::new(SharedBytes::clone(&self.block())).bytes)
    }
}

impl Drop for SharedStr {
    #[inline]
    fn drop(&mut self) {
        drop(ManuallyDrop::into_inner(self.block()));
    }
}

impl fmt::Debug for SharedStr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl fmt::Display for SharedStr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl PartialEq for SharedStr {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for SharedStr {}

impl PartialOrd for SharedStr {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SharedStr {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (**self).cmp(other)
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn clones_share_the_bytes_and_the_last_owner_frees_them() {
        for bytes in [&b""[..], b"a", b"bytes of some length"] {
            let first = SharedBytes::from(bytes);
            let others = vec![first.clone(); 5];
            let readers: Vec<_> = others.into_iter().map(|copy| thread::spawn(move || copy.len())).collect();
            drop(first);
            readers.into_iter().for_each(|reader| assert_eq!(reader.join().expect("no panic"), bytes.len()));
        }
    }

    #[test]
    fn only_a_sole_owner_writes() {
        let mut bytes = SharedBytes::from(&b"one"[..]);
        let other = bytes.clone();
        assert_eq!(bytes.get_mut(), None);
        drop(other);
        bytes.get_mut().expect("the only owner").copy_from_slice(b"two");
        assert_eq!(*bytes, *b"two");
        // An empty value is mutable even when shared, because it has no bytes that another owner could observe.
        let mut empty = SharedBytes::from(&b""[..]);
        assert_eq!((empty.clone().get_mut(), empty.get_mut()), (Some(&mut [][..]), Some(&mut [][..])));
    }

    #[test]
    fn a_shared_string_is_pointer_sized_and_behaves_like_str() {
        assert_eq!((size_of::<SharedStr>(), size_of::<Option<SharedStr>>()), (8, 8));
        let lengths = [254, 255, 256, 70_000].map(|len| "x".repeat(len));
        for text in ["", "/", "/a/b", "/日本語/ü"].into_iter().chain(lengths.iter().map(String::as_str)) {
            let shared = SharedStr::from(text);
            let other = thread::scope(|scope| scope.spawn(|| shared.clone()).join().expect("no panic"));
            drop(shared);
            assert_eq!(
                (&*other, other.len(), format!("{other} {other:?}")),
                (text, text.len(), format!("{text} {text:?}"))
            );
        }
        let [one, two] = ["/a", "/b"].map(SharedStr::from);
        assert!(one < two && one != two && one == one.clone());
    }
}
