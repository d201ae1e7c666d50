//! Generates damaged copies of valid input, which reach deeper into a parser than random bytes do.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

#[derive(Clone, Debug)]
enum Edit {
    Replace(u8),
    Insert(u8),
    Remove(usize),
    Repeat(usize),
    Truncate,
}

/// One of the `samples`, with one to three edits.
pub(crate) fn damaged(samples: Vec<Vec<u8>>) -> impl Strategy<Value = Vec<u8>> {
    let byte = prop_oneof![any::<u8>(), select(&b"\0\x01\x7f\x80\xff\"\\,=: \n"[..])];
    let edit = prop_oneof![
        6 => byte.clone().prop_map(Edit::Replace),
        2 => byte.prop_map(Edit::Insert),
        2 => (1..20_usize).prop_map(Edit::Remove),
        2 => (1..40_usize).prop_map(Edit::Repeat),
        1 => Just(Edit::Truncate),
    ];
    (select(samples), vec((any::<Index>(), edit), 1..4)).prop_map(|(mut bytes, edits)| {
        for (place, edit) in edits {
            let at = place.index(bytes.len() + 1);
            let up_to = |len: usize| at..bytes.len().min(at + len);
            let (range, new) = match edit {
                Edit::Replace(byte) => (up_to(1), vec![byte]),
                Edit::Insert(byte) => (up_to(0), vec![byte]),
                Edit::Remove(len) => (up_to(len), Vec::new()),
                Edit::Repeat(len) => (up_to(0), bytes[up_to(len)].to_vec()),
                Edit::Truncate => (at..bytes.len(), Vec::new()),
            };
            bytes.splice(range, new);
        }
        bytes
    })
}
