//! A slab for a shard's connections. Each reuse of a slot advances its generation number, which distinguishes the new
//! connection from earlier ones in that slot.

use zoo_core::replica::message::ConnectionId;

#[derive(Debug)]
pub(in crate::server) struct Slots<T> {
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
    pub(in crate::server) fn insert(&mut self, make: impl FnOnce(u32, u32) -> T) -> u32 {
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

    pub(in crate::server) fn remove(&mut self, slot: u32) -> Option<T> {
        let value = self.slots.get_mut(slot as usize)?.value.take()?;
        self.free.push(slot);
        Some(value)
    }

    pub(in crate::server) fn get_mut(&mut self, slot: u32) -> Option<&mut T> {
        self.slots.get_mut(slot as usize)?.value.as_mut()
    }

    /// Whether the slot exists. It does not matter whether the slot is in use. Slots are numbered from 0 without gaps.
    pub(in crate::server) fn has_slot(&self, slot: u32) -> bool {
        (slot as usize) < self.slots.len()
    }

    pub(in crate::server) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        (0..).zip(&self.slots).filter_map(|(slot, entry)| Some((slot, entry.value.as_ref()?)))
    }

    pub(in crate::server) fn iter_mut(&mut self) -> impl Iterator<Item = (u32, &mut T)> {
        (0..).zip(&mut self.slots).filter_map(|(slot, entry)| Some((slot, entry.value.as_mut()?)))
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
        assert_eq!(slots.iter().count(), 2);
    }
}
