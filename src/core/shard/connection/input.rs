//! Bytes that have arrived from a client and are not handled yet.
//!
//! Requests are taken from the front of the buffer, and a lot of data may be queued behind them. Moving the remaining
//! data to the front after each request would be slow. So the buffer delays the move until at least half of its bytes
//! have been handled. This keeps the cost per byte constant.

/// A buffer with up to this capacity is not shrunk, even if it is mostly empty.
const KEEP_BYTES: usize = 512 << 10;

/// A buffer of up to this size does not count towards the memory limit.
const UNCOUNTED_BYTES: usize = 4 << 10;

#[derive(Debug, Default)]
pub(crate) struct InputBuffer {
    bytes: Vec<u8>,
    /// Number of bytes at the front that are already handled.
    consumed: usize,
}

impl InputBuffer {
    /// The bytes that are not handled yet.
    pub(crate) fn rest(&self) -> &[u8] {
        &self.bytes[self.consumed..]
    }

    /// Number of unhandled bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() - self.consumed
    }

    /// Returns how many bytes of this buffer count towards the shard's memory limit. An empty or small buffer counts as
    /// 0. The result can exceed the number of unhandled bytes, because even a few such bytes keep a large buffer
    /// allocated.
    pub(crate) fn buffered_bytes(&self) -> usize {
        if self.len() == 0 || self.bytes.capacity() <= UNCOUNTED_BYTES {
            return 0;
        }
        self.bytes.len().max(self.bytes.capacity().min(KEEP_BYTES))
    }

    /// Appends bytes. A large buffer must not double, because a limit on the address space counts its unused capacity.
    pub(crate) fn extend(&mut self, new: &[u8]) {
        if self.bytes.len() > KEEP_BYTES && self.bytes.capacity() - self.bytes.len() < new.len() {
            self.bytes.reserve_exact(new.len() + self.bytes.len() / 8);
        }
        self.bytes.extend_from_slice(new);
    }

    /// Passes the unhandled bytes, followed by `new`, to `handle`. That returns its result, and how many bytes it has
    /// handled. If the buffer is empty, only the rest of `new` is copied.
    #[inline]
    pub(crate) fn consume_with<T>(&mut self, new: &[u8], handle: impl FnOnce(&[u8]) -> (T, usize)) -> T {
        let is_buffered = self.len() > 0;
        if is_buffered {
            self.extend(new);
        }
        let (result, len) = handle(if is_buffered { self.rest() } else { new });
        if is_buffered {
            self.consume(len);
        } else {
            self.bytes.extend_from_slice(&new[len..]);
        }
        result
    }

    /// Frees the unused capacity, if that is most of it.
    pub(crate) fn shrink(&mut self) {
        if self.bytes.capacity() > 2 * self.len() + UNCOUNTED_BYTES {
            *self = Self { bytes: self.rest().to_vec(), consumed: 0 };
        }
    }

    /// Marks the first `len` bytes as handled.
    pub(crate) fn consume(&mut self, len: usize) {
        self.consumed += len;
        let rest = self.len();
        if rest == 0 {
            // An idle connection holds no buffer.
            self.bytes = Vec::new();
        } else if self.consumed >= rest {
            self.bytes.drain(..self.consumed);
        } else {
            return;
        }
        self.consumed = 0;
        if self.bytes.capacity() > KEEP_BYTES {
            self.bytes.shrink_to(2 * rest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_come_out_in_order_for_any_chunk_size() {
        let mut input = InputBuffer::default();
        let (mut next_in, mut next_out) = (0_u8, 0_u8);
        for iteration in 1..2000_usize {
            for _ in 0..iteration % 97 {
                input.bytes.push(next_in);
                next_in = next_in.wrapping_add(1);
            }
            let len = input.len().min(iteration % 89);
            for byte in &input.rest()[..len] {
                assert_eq!(*byte, next_out);
                next_out = next_out.wrapping_add(1);
            }
            input.consume(len);
        }
        assert!(input.len() > 0, "some are left");
    }

    #[test]
    fn an_incomplete_request_counts_with_the_buffer_that_it_keeps() {
        let mut input = InputBuffer::default();
        input.bytes.resize(100, 1);
        assert_eq!(input.buffered_bytes(), 0);
        input.bytes.resize(400_000, 1);
        input.consume(399_999);
        assert!(input.buffered_bytes() >= 400_000);
        input.bytes.resize(1 << 20, 1);
        assert_eq!(input.buffered_bytes(), 1 << 20);
        input.consume(1 << 20);
        assert_eq!(input.buffered_bytes(), 0);
    }

    #[test]
    fn a_long_request_takes_little_more_than_its_length() {
        let mut input = InputBuffer::default();
        (0..257).for_each(|_| input.extend(&[1; 64 << 10]));
        assert!(input.bytes.capacity() < input.len() * 6 / 5);
    }

    #[test]
    fn a_large_buffer_shrinks_although_a_few_bytes_stay() {
        let mut input = InputBuffer::default();
        input.bytes.resize(16 << 20, 1);
        input.consume((16 << 20) - 3);
        assert_eq!(input.rest(), [1; 3]);
        assert!(input.bytes.capacity() < KEEP_BYTES);
        input.consume(3);
        assert_eq!(input.bytes.capacity(), 0);
    }
}
