//! Prefetches the znodes of the requests in a connection's buffer.
//!
//! When a client pipelines requests, the tree can look up all their paths together ([`View::prefetch`]). This helps
//! if the tree does not fit in the CPU caches. The cache misses then overlap, so the combined lookup takes only
//! slightly longer than a single one.

use crate::pipeline::read::is_read;
use crate::tree::{AHEAD_MAX, View, guess_path};
use crate::wire::jute::Reader;
use crate::wire::op::OpCode;

/// Scans up to [`AHEAD_MAX`] complete requests at the start of `bytes`. If at least two are reads, prefetches their
/// znodes. Returns the number of bytes scanned, or 0 if the tree is too small to benefit.
pub(crate) fn prefetch(view: &View, bytes: &[u8]) -> usize {
    if !view.exceeds_caches() {
        return 0;
    }
    let mut paths = [&[][..]; AHEAD_MAX];
    let (mut count, mut consumed) = (0, 0);
    for _ in 0..AHEAD_MAX {
        let Some((path, len)) = first_path(&bytes[consumed..]) else { break };
        consumed += len;
        paths[count] = path;
        count += usize::from(!path.is_empty());
    }
    if count > 1 {
        view.prefetch(&paths[..count]);
    }
    consumed
}

/// Returns the path and the frame length of the first request, without fully decoding it. The path is empty unless the
/// request is a read, because the replica prefetches for writes.
fn first_path(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let mut reader = Reader::new(bytes);
    let len = usize::try_from(reader.i32().ok()?).ok()?;
    let mut frame = Reader::new(reader.rest().get(..len)?);
    let is_read = frame.i32().and_then(|_xid| frame.i32()).is_ok_and(|op| is_read(OpCode(op)));
    Some((if is_read { guess_path(frame.rest()) } else { &[] }, 4 + len))
}

#[cfg(test)]
mod tests {
    use crate::ids::{SessionId, Zxid};
    use crate::time::WallTime;
    use crate::tree::{Options, Tree};
    use crate::wire::acl::AclList;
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
        for other in [request(OpCode::GET_DATA, &"x".repeat(2000)), request(OpCode::SET_DATA, "/a/path")] {
            assert_eq!(first_path(&other), Some((&b""[..], other.len())));
        }
    }

    #[test]
    fn prefetch_covers_a_bounded_number_of_requests_and_skips_small_trees() {
        let mut tree = Tree::new(Options::default());
        let get = request(OpCode::GET_DATA, "/7");
        let many = get.repeat(AHEAD_MAX + 5);
        assert_eq!(prefetch(tree.view(), &many), 0, "a small tree needs no prefetching");
        for number in 1..=20_000 {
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
