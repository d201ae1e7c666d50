//! Connection output that refers to shared watch events instead of holding copies of them.
//!
//! One batch can cause millions of events: the number of its changes times the number of their watchers. So a large
//! fan-out encodes each event only once, into a [`Block`] that the watchers share. Each watcher records which byte
//! ranges of the block it must send, and copies them when its socket is ready. A range takes its place in the
//! connection's output when it is recorded, so responses never overtake events.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::rc::Rc;

use super::load::Load;

/// The size of a block. It is also roughly the most that a connection copies between two yields.
const BLOCK_BYTES: usize = 16 << 10;

/// A buffer of complete event frames. It counts towards the shard's [`Load`] only once, however many watchers share it,
/// and until the last watcher has copied its events.
#[derive(Debug)]
pub(super) struct Block {
    frames: RefCell<Vec<u8>>,
    capacity: usize,
    load: Rc<Load>,
}

impl Block {
    /// An empty block that has room for a frame of `len` bytes.
    pub(super) fn new(len: usize, load: Rc<Load>) -> Rc<Self> {
        let capacity = len.max(BLOCK_BYTES);
        load.book(0, capacity);
        Rc::new(Self { frames: Vec::with_capacity(capacity).into(), capacity, load })
    }

    pub(super) fn has_room_for(&self, len: usize) -> bool {
        self.frames.borrow().len() + len <= self.capacity
    }

    /// Appends a frame and returns its position.
    pub(super) fn push(&self, frame: &[u8]) -> Range<usize> {
        let frames = &mut *self.frames.borrow_mut();
        frames.extend_from_slice(frame);
        frames.len() - frame.len()..frames.len()
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        self.load.book(self.capacity, 0);
    }
}

#[derive(Debug)]
enum Piece {
    /// Responses and events that only this connection gets.
    Own(Vec<u8>),
    /// A range of events in a shared block. `pinned` makes each block count once per connection: it is the block's size
    /// in the connection's first piece from that block, and 0 in later pieces.
    Shared { block: Rc<Block>, range: Range<usize>, pinned: usize },
}

/// The output of a connection that precedes its `out` buffer. It has at least one piece.
#[derive(Debug)]
pub(super) struct Deferred {
    /// The next bytes to send.
    pub(super) ready: Vec<u8>,
    pieces: VecDeque<Piece>,
    /// Bytes in [`Piece::Own`].
    own: usize,
    /// Bytes of the blocks that the pieces keep in memory.
    pinned: usize,
}

impl Deferred {
    /// Appends the events at `range` to a connection's output, which consists of `deferred` and then `out`. Returns the
    /// additional memory in bytes.
    pub(super) fn push(
        deferred: &mut Option<Box<Self>>,
        out: &mut Vec<u8>,
        block: &Rc<Block>,
        range: Range<usize>,
    ) -> usize {
        let this = deferred.get_or_insert_with(|| {
            Box::new(Self { ready: mem::take(out), pieces: VecDeque::new(), own: 0, pinned: 0 })
        });
        let mut pinned = block.capacity;
        if let Some(Piece::Shared { block: last_block, range: last, .. }) = this.pieces.back_mut()
            && Rc::ptr_eq(last_block, block)
        {
            if out.is_empty() && last.end == range.start {
                last.end = range.end;
                return 0;
            }
            pinned = 0;
        }
        if !out.is_empty() {
            this.own += out.len();
            this.pieces.push_back(Piece::Own(mem::take(out)));
        }
        this.pinned += pinned;
        this.pieces.push_back(Piece::Shared { block: block.clone(), range, pinned });
        size_of::<Piece>()
    }

    /// Copies the next pieces to `ready` if it is empty. After the last piece, all remaining output is in `out`.
    pub(super) fn advance(deferred: &mut Option<Box<Self>>, out: &mut Vec<u8>) {
        let Some(this) = deferred.as_mut().filter(|this| this.ready.is_empty()) else { return };
        while this.ready.len() < BLOCK_BYTES
            && let Some(piece) = this.pieces.pop_front()
        {
            match piece {
                Piece::Own(bytes) => {
                    this.own -= bytes.len();
                    this.ready.extend_from_slice(&bytes);
                }
                Piece::Shared { block, range, pinned } => {
                    this.pinned -= pinned;
                    this.ready.extend_from_slice(&block.frames.borrow()[range]);
                }
            }
        }
        if this.pieces.is_empty() {
            this.ready.append(out);
            *out = mem::take(&mut this.ready);
            *deferred = None;
        }
    }

    /// The memory that belongs to this connection alone.
    pub(super) fn own_bytes(&self) -> usize {
        self.ready.len() + self.own + self.pieces.len() * size_of::<Piece>()
    }

    /// The memory that this output occupies, including the shared blocks.
    pub(super) fn bytes(&self) -> usize {
        self.own_bytes() + self.pinned
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn shared_events_keep_their_place_and_count_once() {
        let load = Rc::new(Load::new(usize::MAX, 1, Arc::default()));
        let mut outputs = [(); 3].map(|()| (None, b"first".to_vec(), b"first".to_vec()));
        let mut block = Block::new(0, load.clone());
        for number in 0..3 * BLOCK_BYTES / 8 {
            if !block.has_room_for(8) {
                block = Block::new(8, load.clone());
            }
            let frame = (number as u64).to_be_bytes();
            let range = block.push(&frame);
            for (every, (deferred, out, expected)) in (1..).zip(&mut outputs).filter(|(every, _)| number % every == 0) {
                Deferred::push(deferred, out, &block, range.clone());
                expected.extend(frame);
                if every == 3 {
                    out.extend(b"response");
                    expected.extend(b"response");
                }
            }
        }
        drop(block);
        assert_eq!(load.held.get(), 3 * BLOCK_BYTES);
        assert_eq!(outputs[0].0.as_ref().expect("deferred").pieces.len(), 3, "adjacent events are one piece");
        for (mut deferred, mut out, expected) in outputs {
            assert_eq!(deferred.as_ref().expect("deferred").pinned, 3 * BLOCK_BYTES);
            let mut sent = Vec::new();
            while let Some(this) = &mut deferred {
                assert!(this.ready.len() < 2 * BLOCK_BYTES);
                sent.append(&mut this.ready);
                Deferred::advance(&mut deferred, &mut out);
            }
            assert!([sent, out].concat() == expected);
        }
        assert_eq!(load.held.get(), 0);
    }
}
