//! Hands over buffers that are filled again in every turn of the event loop.

use bytes::Bytes;

/// The largest capacity that a new buffer starts with, in bytes. It bounds the memory of an idle connection.
const START_BYTES_MAX: usize = 64 << 10;

/// Takes the contents of `buffer`, and leaves space for about as much again. Consecutive turns usually have similar
/// sizes, so the next turn seldom has to grow the buffer.
pub(super) fn take_filled<T>(buffer: &mut Vec<T>) -> Vec<T> {
    let capacity = (buffer.len() + buffer.len() / 2).min(START_BYTES_MAX / size_of::<T>());
    std::mem::replace(buffer, Vec::with_capacity(capacity))
}

/// Takes the contents of `buffer` without any spare capacity. Use this for bytes that stay in memory for a long time,
/// because memory limits count only their length.
pub(super) fn take_exact(buffer: &mut Vec<u8>) -> Bytes {
    if buffer.capacity() > START_BYTES_MAX {
        return std::mem::take(buffer).into_boxed_slice().into();
    }
    let contents = Bytes::copy_from_slice(buffer);
    buffer.clear();
    contents
}
