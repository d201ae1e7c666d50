//! The persistent znodes that one connection creates and deletes during a run. They have consecutive numbers.

use std::ops::Range;

use super::op::Op;

#[derive(Debug, Default)]
pub(super) struct Made {
    pub(super) created: u32,
    /// The oldest znode goes first.
    deleted: u32,
    /// The deletes that became creates, because no znode was left. Later creates make up for them.
    owed_deletes: u32,
    /// The first znode that a lost connection may have left.
    abandoned: Option<u32>,
}

impl Made {
    /// The operation to send for a create or a delete, and its znode.
    pub(super) const fn next(&mut self, wants_delete: bool) -> (Op, u32) {
        let owed = self.owed_deletes + wants_delete as u32;
        if owed > 0 && self.deleted < self.created {
            self.owed_deletes = owed - 1;
            self.deleted += 1;
            (Op::Delete, self.deleted - 1)
        } else {
            self.owed_deletes = owed;
            self.created += 1;
            (Op::Create, self.created - 1)
        }
    }

    /// Leaves the present znodes to the cleanup. The outcome of the last `in_flight` requests is unknown.
    pub(super) fn abandon(&mut self, in_flight: u64) {
        let first = u64::from(self.deleted).saturating_sub(in_flight) as u32;
        self.abandoned.get_or_insert(first);
        self.deleted = self.created;
    }

    /// The znodes that may exist.
    pub(super) fn left(&self) -> Range<u32> {
        self.abandoned.unwrap_or(self.deleted)..self.created
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_early_delete_changes_places_with_a_later_create() {
        let mut made = Made::default();
        let sent = [true, false, false, false, true].map(|wants_delete| made.next(wants_delete));
        assert_eq!(sent, [(Op::Create, 0), (Op::Delete, 0), (Op::Create, 1), (Op::Create, 2), (Op::Delete, 1)]);
        assert_eq!(made.left(), 2..3);
        made.abandon(1);
        assert_eq!((made.next(true), made.left()), ((Op::Create, 3), 1..4));
    }
}
