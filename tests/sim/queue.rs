//! Future events, ordered by time and sequence number. The heap holds only keys, because events are large.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// An event's simulated time in microseconds, and a unique number that breaks ties between events with the same time.
type Key = (u64, u64);

pub struct Queue<T> {
    heap: BinaryHeap<Reverse<(Key, usize)>>,
    slots: Vec<Option<T>>,
    free: Vec<usize>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { heap: BinaryHeap::new(), slots: Vec::new(), free: Vec::new() }
    }
}

impl<T> Queue<T> {
    pub fn insert(&mut self, key: Key, event: T) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(event);
        self.heap.push(Reverse((key, slot)));
    }

    /// Moves the chosen events from one time to another.
    pub fn reschedule(&mut self, from: u64, to: u64, is_chosen: impl Fn(&T) -> bool) {
        let mut keys = std::mem::take(&mut self.heap).into_vec();
        for Reverse(((at, _), slot)) in &mut keys {
            if *at == from && self.slots[*slot].as_ref().is_some_and(&is_chosen) {
                *at = to;
            }
        }
        self.heap = keys.into();
    }

    /// Removes the first event, unless it is due after `end`.
    pub fn pop_until(&mut self, end: u64) -> Option<(Key, T)> {
        self.heap.peek().filter(|Reverse(((at, _), _))| *at <= end)?;
        let Reverse((key, slot)) = self.heap.pop()?;
        self.free.push(slot);
        Some((key, self.slots[slot].take().expect("every key has an event")))
    }
}
