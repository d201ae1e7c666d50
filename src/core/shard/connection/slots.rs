//! A slab for a shard's connections. Each reuse of a slot advances its generation number, which distinguishes the new
//! connection from earlier ones in that slot.

use std::ops::{Index, IndexMut, Range};

use crate::replica::message::ConnectionId;

/// Values by slot number.
#[derive(Debug)]
pub struct Slots<T> {
    slots: Vec<Slot<T>>,
    free: Vec<u32>,
}

#[derive(Debug)]
struct Slot<T> {
    generation: u32,
    value: Option<T>,
}

impl<T> Default for Slots<T> {
    fn default() -> Self {
        Self { slots: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slots<T> {
    /// Stores the value that `make` returns in a free slot, and returns the slot's index. `make` receives that index
    /// and the slot's generation counter, which changes each time the slot is reused.
    pub(crate) fn insert(&mut self, make: impl FnOnce(u32, u32) -> T) -> u32 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, value: None });
            u32::try_from(self.slots.len() - 1).expect("far fewer connections than 2^32")
        });
        let entry = &mut self.slots[slot as usize];
        assert!(entry.value.is_none(), "slot {slot} is on the free list but in use");
        entry.generation = ConnectionId::next_generation(entry.generation);
        entry.value = Some(make(slot, entry.generation));
        slot
    }

    pub(crate) fn remove(&mut self, slot: u32) -> Option<T> {
        let value = self.slots.get_mut(slot as usize)?.value.take()?;
        self.free.push(slot);
        Some(value)
    }

    pub(crate) fn get_mut(&mut self, slot: u32) -> Option<&mut T> {
        self.slots.get_mut(slot as usize)?.value.as_mut()
    }

    /// The value in `slot`, if that is in use.
    pub fn get(&self, slot: u32) -> Option<&T> {
        self.slots.get(slot as usize)?.value.as_ref()
    }

    /// All slot numbers, whether they are in use or not.
    pub fn slots(&self) -> Range<u32> {
        0..self.slots.len() as u32
    }

    /// The values, in the order of their slots.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().filter_map(|entry| entry.value.as_ref())
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().filter_map(|entry| entry.value.as_mut())
    }
}

impl<T> Index<u32> for Slots<T> {
    type Output = T;

    fn index(&self, slot: u32) -> &T {
        self.get(slot).expect("the slot is in use")
    }
}

impl<T> IndexMut<u32> for Slots<T> {
    fn index_mut(&mut self, slot: u32) -> &mut T {
        self.get_mut(slot).expect("the slot is in use")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_used_again_with_another_generation() {
        let mut slots = Slots::default();
        let first = slots.insert(|slot, generation| (slot, generation));
        assert_eq!(slots.get_mut(first), Some(&mut (0, 1)));
        assert_eq!(slots.remove(first), Some((0, 1)));
        assert_eq!(slots.remove(first), None);
        let second = slots.insert(|slot, generation| (slot, generation));
        assert_eq!(slots.get_mut(second), Some(&mut (0, 2)));
        slots.insert(|slot, generation| (slot, generation));
        assert_eq!(slots.values().count(), 2);
    }
}
