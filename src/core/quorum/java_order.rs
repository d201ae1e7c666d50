//! The iteration order of a `java.util.HashMap` with integer keys.
//!
//! Apache's configuration text lists members in this order. Small ids come in ascending order, but larger ones may not:
//! in an ensemble of three servers, 17 comes before 2.
//!
//! The order can differ from Java's for ids that share a hash bucket. Java keeps such ids in insertion order, which
//! depends on all lines of zoo.cfg. This module sorts them by id instead. The order can also differ after a
//! reconfiguration, for which Apache copies the map into a smaller table. Both differences are only cosmetic, because
//! every server parses the text into a map.

/// The initial table size.
const TABLE_MIN: usize = 16;
/// The most entries that one bucket can hold before Java doubles the hash table. This rule applies only to tables with
/// fewer than `TREE_TABLE_MIN` buckets. Independently of this rule, Java doubles any table that is more than three
/// quarters full.
const BUCKET_MAX: usize = 8;
const TREE_TABLE_MIN: usize = 64;

fn hash(key: i64) -> usize {
    let bits = key.cast_unsigned();
    let folded = (bits ^ bits >> 32) as u32;
    (folded ^ folded >> 16) as usize
}

/// Returns `keys` in the order in which Java's `HashMap` would iterate over them. The input must be ascending and
/// unique.
pub(super) fn java_order(keys: impl IntoIterator<Item = i64>) -> Vec<i64> {
    let keys: Vec<_> = keys.into_iter().collect();
    debug_assert!(keys.is_sorted());
    let mut table = TABLE_MIN;
    for (index, &key) in keys.iter().enumerate() {
        let bucket = hash(key) & (table - 1);
        let before = keys[..index].iter().filter(|other| hash(**other) & (table - 1) == bucket).count();
        if before >= BUCKET_MAX && table < TREE_TABLE_MIN {
            table *= 2;
        }
        if index + 1 > table / 4 * 3 {
            table *= 2;
        }
    }
    let mut ordered = keys;
    ordered.sort_by_key(|key| hash(*key) & (table - 1));
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected orders come from Java 17's HashMap. `membership::tests` checks complete configuration texts.
    #[test]
    fn ids_are_listed_in_java_hash_map_order() {
        assert!(java_order([]).is_empty());
        assert_eq!(java_order([1, 2, 3]), [1, 2, 3]);
        assert_eq!(java_order([2, 3, 17, 100]), [17, 2, 3, 100]);
        assert_eq!(java_order([15, 16, 31, 32]), [16, 32, 15, 31]);
        // The 13th entry doubles the table to 32 buckets, so the key 16 moves from the first position to the last.
        assert_eq!(java_order([1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 16]), [16, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11]);
        assert_eq!(
            java_order([1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 16]),
            [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 16]
        );
    }
}
