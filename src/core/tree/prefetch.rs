//! Prefetches the znodes that the next few reads or writes need.
//!
//! In a tree that does not fit in the CPU caches, cache misses take most of a request's time. Those of several requests
//! can overlap (see [`Map::prefetch`](super::map::Map::prefetch)). Nothing here changes a result, so paths need not exist
//! or be valid.

use super::map::{AHEAD_MAX, hash_bytes};
use super::view::{View, prefetch_next};
use super::writer::Change;
use super::znode::{Znode, split_path};
use crate::wire::jute::Reader;
use crate::wire::op::OpCode;
use crate::wire::txn::{SubTxn, Txn, TxnHeader};

/// Smaller trees fit in the CPU caches. Prefetching multiplies read throughput by 1.1 with 30,000 znodes, by 1.6 with a
/// million, and by 2 with 5 million.
const ZNODES_MIN: usize = 20_000;
/// Writes miss the caches in a much smaller tree. Each moves its znode, and fills the caches with its record and response.
const WRITTEN_ZNODES_MIN: usize = 1_000;
/// Longer paths are not prefetched, so that hashing them twice cannot exceed a caller's limit on its work.
const PATH_LEN_MAX: usize = 256;

/// The path at the start of a request's or a transaction's `body`. Nearly all begin with one. A wrong guess is harmless,
/// because the bytes then match no znode.
pub fn guess_path(body: &[u8]) -> &[u8] {
    Reader::new(body).buffer().ok().flatten().filter(|path| path.len() <= PATH_LEN_MAX).unwrap_or_default()
}

impl Change {
    /// Yields `changes`, and prefetches their paths ahead. Those have left the CPU cache by the time of the commit.
    pub fn prefetching(changes: &[Self]) -> impl Iterator<Item = &Self> {
        let mut ahead = changes.iter();
        ahead.by_ref().take(AHEAD_MAX).for_each(|change| change.path.prefetch());
        changes.iter().inspect(move |_| ahead.next().into_iter().for_each(|change| change.path.prefetch()))
    }
}

impl View {
    /// Whether the tree is large enough to gain from prefetching.
    pub fn exceeds_caches(&self) -> bool {
        self.node_count() >= ZNODES_MIN
    }

    /// Prefetches the znodes at the first [`AHEAD_MAX`] of `paths`.
    pub fn prefetch(&self, paths: &[&[u8]]) {
        let mut hashes = [0; AHEAD_MAX];
        for (hash, path) in hashes.iter_mut().zip(paths) {
            *hash = hash_bytes(self.seed, path);
        }
        self.nodes.prefetch(&hashes[..paths.len().min(AHEAD_MAX)]);
    }

    /// Yields `paths` unchanged, but prefetches their znodes in groups, for a caller that looks each of them up.
    pub fn prefetching<'p>(&self, mut paths: impl Iterator<Item = &'p str>) -> impl Iterator<Item = &'p str> {
        let next_group = move || {
            let mut group = [""; AHEAD_MAX];
            let len = group.iter_mut().zip(&mut paths).map(|(place, path)| *place = path).count();
            if len > 1 && self.exceeds_caches() {
                self.prefetch(&group.map(|path| &path.as_bytes()[..path.len().min(PATH_LEN_MAX)])[..len]);
            }
            (len > 0).then(|| group.into_iter().take(len))
        };
        std::iter::from_fn(next_group).flatten()
    }

    /// Like [`View::iter`], but faster for a caller that reads each path and value.
    pub fn iter_prefetching(&self) -> impl Iterator<Item = &Znode> {
        let mut znodes = self.iter();
        std::iter::repeat_with(move || prefetch_next(&mut znodes)).flatten().map_while(|znode| znode)
    }

    /// Prefetches for the first [`AHEAD_MAX`] operations of a multi, if it has that many.
    pub(super) fn prefetch_multi(&self, subs: &[SubTxn<'_>]) {
        let Some(group) = subs.first_chunk::<AHEAD_MAX>().filter(|_| self.exceeds_caches()) else { return };
        let paths = group.each_ref().map(|sub| match &sub.txn {
            Txn::Create(create) => &create.path[..create.path.floor_char_boundary(PATH_LEN_MAX)],
            Txn::Delete { path } | Txn::SetData { path, .. } => &path[..path.floor_char_boundary(PATH_LEN_MAX)],
            _ => "",
        });
        if matches!(group[0].txn, Txn::Create(_) | Txn::Delete { .. }) {
            self.prefetch_siblings(&paths.map(str::as_bytes));
        } else {
            self.prefetch(&paths.map(str::as_bytes));
        }
    }

    /// Prefetches for the first [`AHEAD_MAX`] of `writes`. Each is the operation and the body of a request or transaction.
    pub fn prefetch_writes<'b>(&self, writes: impl Iterator<Item = (OpCode, &'b [u8])>) {
        if self.node_count() < WRITTEN_ZNODES_MIN {
            return;
        }
        let (mut paths, mut len, mut changes_children) = ([&[][..]; AHEAD_MAX], 0, false);
        for (path, (op, body)) in paths.iter_mut().zip(writes) {
            (*path, len) = (guess_path(body), len + 1);
            changes_children |= op != OpCode::SET_DATA;
        }
        // The cache misses of a single write have nothing to overlap with.
        if len > 1 && changes_children {
            self.prefetch_siblings(&paths);
        } else if len > 1 {
            self.prefetch(&paths[..len]);
        }
    }

    /// Like [`View::prefetch_writes`], for records as the log and proposals hold them.
    pub fn prefetch_records<'r>(&self, records: impl Iterator<Item = &'r [u8]>) {
        self.prefetch_writes(records.map_while(|record| {
            let mut reader = Reader::new(record);
            Some((TxnHeader::decode(&mut reader).ok()?.op, reader.rest()))
        }));
    }

    /// Prefetches the znodes at `paths` and their entries in the parent's child map, to speed up creating or deleting
    /// them. Uses only the first path's parent, on the assumption that most of the znodes are siblings.
    pub(super) fn prefetch_siblings(&self, paths: &[&[u8]; AHEAD_MAX]) {
        self.prefetch(paths);
        let Some((parent, name)) = str::from_utf8(paths[0]).ok().and_then(split_path) else { return };
        if let Some(parent) = self.znode(parent) {
            let name_start = paths[0].len() - name.len();
            parent.prefetch_children(self.seed, &paths.map(|path| path.get(name_start..).unwrap_or_default()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{SessionId, Zxid};
    use crate::time::WallTime;
    use crate::tree::{Options, Tree};
    use crate::wire::acl::AclList;
    use crate::wire::jute::Put;
    use crate::wire::txn::{CreateKind, CreateTxn};

    /// The other tests use trees that are too small for prefetching.
    #[test]
    fn writes_with_any_bytes_can_be_prefetched_in_a_large_tree() {
        let mut tree = Tree::new(Options::default());
        for number in 1..=ZNODES_MIN as i32 {
            let (zxid, path) = (Zxid(number.into()), format!("/{number}").into());
            let header = TxnHeader { session: SessionId::NONE, cxid: 0, zxid, time: WallTime(0), op: OpCode::CREATE };
            let (acl, kind) = (AclList::OPEN, CreateKind::Persistent);
            let create = CreateTxn { path, data: None, acl, kind, parent_cversion: number };
            tree.apply(&header, &Txn::Create(create), &mut Vec::new());
        }
        assert!(tree.view().exceeds_caches());
        let paths = [&b"/7"[..], b"/7/new", b"/", b"", b"//", b"/7/", b"no slash", b"/\xff", &[b'/'; PATH_LEN_MAX + 1]];
        let mut bodies = vec![Vec::new(), vec![0xff; 4], vec![0x7f; 40]];
        for path in paths {
            let mut body = Vec::new();
            body.put_buffer(Some(path));
            assert_eq!(guess_path(&body), if path.len() <= PATH_LEN_MAX { path } else { b"" });
            bodies.push(body);
        }
        for (first, len) in (0..bodies.len()).flat_map(|first| [0, 1, 2, AHEAD_MAX + 1].map(|len| (first, len))) {
            let group = || bodies.iter().cycle().skip(first).take(len).map(Vec::as_slice);
            for op in [OpCode::SET_DATA, OpCode::CREATE] {
                tree.view().prefetch_writes(group().map(|body| (op, body)));
            }
            tree.view().prefetch_records(group());
        }
    }
}
