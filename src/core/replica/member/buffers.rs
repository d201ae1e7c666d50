//! Hands over buffers that are filled again in every turn of the event loop.

/// The largest capacity that a new buffer starts with, in bytes. It bounds the memory of an idle connection.
const START_BYTES_MAX: usize = 64 << 10;

/// Takes the contents of `buffer`, and leaves space for about as much again. Consecutive turns usually have similar
/// sizes, so the next turn seldom has to grow the buffer.
pub(super) fn take_filled<T>(buffer: &mut Vec<T>) -> Vec<T> {
    let capacity = (buffer.len() + buffer.len() / 2).min(START_BYTES_MAX / size_of::<T>());
    std::mem::replace(buffer, Vec::with_capacity(capacity))
}
