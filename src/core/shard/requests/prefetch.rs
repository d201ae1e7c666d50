//! Prefetches the znodes of the requests in a connection's buffer.
//!
//! When a client pipelines requests, the tree can look up all their paths together ([`View::prefetch`]). This helps
//! if the tree does not fit in the CPU caches. The cache misses then overlap, so the combined lookup takes only
//! slightly longer than a single one.

use crate::tree::{AHEAD_MAX, View};
use crate::wire::jute::Reader;

/// The minimum tree size for prefetching, because smaller trees fit in the CPU caches anyway. Prefetching multiplies
/// read throughput by 1.1 with 30,000 znodes, by 1.6 with a million, and by 2 with 5 million.
const ZNODES_MIN: usize = 20_000;
/// The longest path that is prefetched. Longer strings are not worth hashing and are probably not paths.
const PATH_LEN_MAX: usize = 1024;

/// Scans the complete requests at the start of `bytes`. If there are at least two, prefetches the znodes that they
/// refer to. Returns the number of bytes scanned, or 0 if the tree is too small to benefit.
pub(crate) fn prefetch(view: &View, bytes: &[u8]) -> usize {
    if view.node_count() < ZNODES_MIN {
        return 0;
    }
    let mut paths = [&[][..]; AHEAD_MAX];
    let (mut count, mut consumed) = (0, 0);
    while let Some((path, len)) = first_path(&bytes[consumed..]) {
        consumed += len;
        paths[count] = path;
        count += 1;
        if count == AHEAD_MAX {
            break;
        }
    }
    if count > 1 {
        view.prefetch(&paths[..count]);
    }
    consumed
}

/// Returns the path and the frame length of the first request, without fully decoding it. The function assumes that the
/// request's body begins with a path, which is true of nearly all requests. A wrong guess is harmless, because the
/// returned bytes then match no znode.
fn first_path(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let mut reader = Reader::new(bytes);
    let len = usize::try_from(reader.i32().ok()?).ok()?;
    let mut frame = Reader::new(reader.rest().get(..len)?);
    let (Ok(_xid), Ok(_op)) = (frame.i32(), frame.i32()) else { return Some((&[], 4 + len)) };
    let path = frame.buffer().ok().flatten().filter(|path| path.len() <= PATH_LEN_MAX).unwrap_or_default();
    Some((path, 4 + len))
}

#[cfg(test)]
mod tests {
    use crate::ids::{SessionId, Zxid};
    use crate::time::WallTime;
    use crate::tree::{Options, Tree};
    use crate::wire::acl::AclList;
    use crate::wire::op::OpCode;
    use crate::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader};

    use super::*;

    fn frame(body: &[u8]) -> Vec<u8> {
        [&(body.len() as i32).to_be_bytes()[..], body].concat()
    }

    fn request(op: OpCode, path: &str) -> Vec<u8> {
        let mut body = [1_i32.to_be_bytes(), op.0.to_be_bytes(), (path.len() as i32).to_be_bytes()].concat();
        body.extend_from_slice(path.as_bytes());
        frame(&body)
    }

    #[test]
    fn first_path_needs_a_complete_frame_and_tolerates_any_content() {
        let get = request(OpCode::GET_DATA, "/a/path");
        assert_eq!(first_path(&get), Some((&b"/a/path"[..], get.len())));
        for len in 0..get.len() {
            assert_eq!(first_path(&get[..len]), None, "only {len} bytes of the frame");
        }
        for body in [&b""[..], b"1234567", &[0; 8], &[0xff; 12], &[0x7f; 12]] {
            let frame = frame(body);
            assert_eq!(first_path(&frame), Some((&b""[..], frame.len())), "no path, but a frame: {body:?}");
        }
        assert_eq!(first_path(&frame(&[0; 8])[..3]), None);
        assert_eq!(first_path(&(-1_i32).to_be_bytes()), None, "negative length");
        let long = request(OpCode::GET_DATA, &"x".repeat(PATH_LEN_MAX + 1));
        assert_eq!(first_path(&long), Some((&b""[..], long.len())));
    }

    #[test]
    fn prefetch_covers_a_bounded_number_of_requests_and_skips_small_trees() {
        let mut tree = Tree::new(Options::default());
        let get = request(OpCode::GET_DATA, "/7");
        let many = get.repeat(AHEAD_MAX + 5);
        assert_eq!(prefetch(tree.view(), &many), 0, "a small tree needs no prefetching");
        for number in 1..=ZNODES_MIN as i64 {
            let path = format!("/{number}");
            let zxid = Zxid(number);
            let header = TxnHeader { session: SessionId::NONE, cxid: 0, zxid, time: WallTime(0), op: OpCode::CREATE };
            let create = CreateTxn {
                path: path.as_str().into(),
                data: None,
                acl: AclList::OPEN,
                kind: CreateKind::Persistent,
                parent_cversion: number as i32,
            };
            tree.apply(&header, &Txn::Create(create), &mut Vec::new());
        }
        assert_eq!(prefetch(tree.view(), &many), get.len() * AHEAD_MAX);
        assert_eq!(prefetch(tree.view(), &many[..get.len() * 3 + 5]), get.len() * 3);
        assert_eq!(prefetch(tree.view(), &get[..5]), 0);
    }
}
