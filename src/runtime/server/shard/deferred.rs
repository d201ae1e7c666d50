//! Connection output that refers to shared watch events instead of holding copies of them.
//!
//! Sharing is needed because one batch can cause millions of events: each of its changes can have many watchers. For
//! such a batch, the shard encodes each event only once, into a shared [`Block`]. Each watching connection records only
//! which events of the block it gets. When its socket is ready, the connection checks the ACLs of these events and
//! copies them, a slice at a time.
//!
//! Later responses never overtake these events, because recording an event already fixes its position in the
//! connection's output.
//!
//! Connections share the long output of a four-letter command in the same way.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use zoo_core::pipeline::{acl_allows_event, auth};
use zoo_core::tree::{AclEntry, Change};
use zoo_core::watch::{Events, positions};
use zoo_core::wire::acl::{Id, Perms};
use zoo_core::wire::watch_event::put_event_frame;

use super::LENGTH_FIELD_LEN;
use super::memory_usage::MemoryUsage;

/// Roughly how many bytes of watch events a connection's task processes before it yields. This includes events that the
/// task skips because an ACL hides them from the client.
const SLICE_BYTES: usize = 16 << 10;

/// A connection's task yields after about this many ACL lookups. Checking one ACL costs one lookup for each identity
/// that the client has.
const SLICE_LOOKUPS: usize = 64;

/// Holds the encoded events of one burst: a group of changes whose watches fire together. Many watchers can share this
/// block, but its size is added to the shard's [`MemoryUsage`] only once. The block is freed when the last watcher has
/// copied its events.
#[derive(Debug)]
pub(super) struct Block {
    frames: Vec<u8>,
    /// For each event: its byte range in `frames`, and the index of its ACL in `acls`. The index is `None` if everyone
    /// may see the event.
    events: Vec<(Range<usize>, Option<usize>)>,
    acls: Vec<Arc<AclEntry>>,
    /// The total size of `frames` and `events`, in bytes.
    own_bytes: usize,
    /// `own_bytes` plus the size of the ACLs in `acls`, except ACLs that another block already counted.
    bytes: usize,
    memory: Rc<MemoryUsage>,
}

impl Block {
    pub(super) fn new(changes: &[&Change], memory: Rc<MemoryUsage>) -> Rc<Self> {
        let (mut frames, mut events) = (Vec::new(), Vec::with_capacity(changes.len()));
        let mut acls: Vec<Arc<AclEntry>> = Vec::new();
        for change in changes {
            let start = frames.len();
            put_event_frame(&mut frames, change.event, &change.path, change.zxid);
            let acl = (!change.acl.anyone.intersects(Perms::READ)).then(|| {
                acls.iter().position(|known| Arc::ptr_eq(known, &change.acl)).unwrap_or_else(|| {
                    acls.push(change.acl.clone());
                    acls.len() - 1
                })
            });
            events.push((start..frames.len(), acl));
        }
        frames.shrink_to_fit();
        let own_bytes = frames.len() + size_of_val(events.as_slice());
        memory.account(0, own_bytes);
        // Count the ACLs too, because the block may keep them in memory after the tree has dropped them.
        let bytes = own_bytes + acls.iter().map(|acl| memory.retain_acl(acl)).sum::<usize>();
        Rc::new(Self { frames, events, acls, own_bytes, bytes, memory })
    }

    /// The bytes of memory that this block holds, including the ACLs that it refers to.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Block {
    fn drop(&mut self) {
        self.memory.account(self.own_bytes, 0);
        self.acls.iter().for_each(|acl| self.memory.release_acl(acl));
    }
}

#[derive(Debug)]
enum Piece {
    /// Responses and events that only this connection gets.
    Own(Vec<u8>),
    /// A shared block, and the set of its events that this connection has not handled yet.
    Shared(Rc<Block>, Events),
    /// The unsent rest of a listing. Its memory counts towards the limit for listings.
    Listing(Bytes),
}

/// Counts the watch events that a connection's task has copied to its output since it last yielded. `bytes` is their
/// total size, without the length prefix of each frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Copied {
    pub(super) events: u64,
    pub(super) bytes: u64,
}

/// One slice of copying watch events into a connection's output. It counts its bytes and ACL lookups, so that it can
/// stop at a limit and let other tasks run.
struct Slice<'a> {
    identities: &'a [Id<'a>],
    auth: &'a auth::Options,
    bytes: usize,
    lookups: usize,
    copied: Copied,
}

impl Slice<'_> {
    /// Appends `events` to `ready`, except those that the client is not allowed to see. Stops when this slice reaches
    /// its work limit, and returns the remaining events.
    fn copy(&mut self, block: &Block, mut events: Events, ready: &mut Vec<u8>) -> Events {
        // `checked` and `allowed` are bit sets with one bit per entry of `block.acls`. The type `Events` is wide enough
        // for that, because a block has at most one ACL per event.
        let (mut checked, mut allowed): (Events, Events) = (0, 0);
        for at in positions(events) {
            let (range, acl) = &block.events[at];
            let unchecked = acl.filter(|acl| checked >> acl & 1 == 0);
            if self.bytes >= SLICE_BYTES || unchecked.is_some() && self.lookups >= SLICE_LOOKUPS {
                break;
            }
            if let Some(acl) = unchecked {
                self.lookups += self.identities.len();
                checked |= 1 << acl;
                allowed |= Events::from(acl_allows_event(&block.acls[acl], self.identities, self.auth)) << acl;
            }
            if acl.is_none_or(|acl| allowed >> acl & 1 == 1) {
                ready.extend_from_slice(&block.frames[range.clone()]);
                self.copied.events += 1;
                self.copied.bytes += (range.len() - LENGTH_FIELD_LEN) as u64;
            }
            self.bytes += range.len();
            events &= events - 1;
        }
        events
    }
}

/// A queue of output that a connection must send before it sends its `out` buffer. The queue is never empty, and its
/// entries are called pieces. A piece holds either plain bytes for this connection, or a reference to watch events that
/// several connections share.
#[derive(Debug)]
pub(super) struct DeferredOutput {
    /// The next bytes to send.
    pub(super) ready: Vec<u8>,
    pieces: VecDeque<Piece>,
    /// The total number of bytes in all [`Piece::Own`] pieces.
    own: usize,
    /// The total size in bytes of the shared event blocks that `pieces` refers to. These references keep the blocks in
    /// memory.
    pinned: usize,
}

impl DeferredOutput {
    /// The output of a connection that gets `text` and nothing else.
    pub(super) fn listing(text: Bytes) -> Box<Self> {
        Box::new(Self { ready: Vec::new(), pieces: [Piece::Listing(text)].into(), own: 0, pinned: 0 })
    }

    pub(super) fn is_listing(&self) -> bool {
        matches!(self.pieces.front(), Some(Piece::Listing(_)))
    }

    /// Whether the connection's task may have to yield while it copies the queued watch events. The task yields after
    /// copying about `SLICE_BYTES`. This function estimates the size of the events from the size of their shared
    /// blocks, which is an upper bound.
    pub(super) const fn is_long(&self) -> bool {
        self.pinned > SLICE_BYTES
    }

    /// Appends the selected `events` of `block` to a connection's output, without copying them. Returns how many bytes
    /// of memory this adds to the output.
    ///
    /// The events go into `deferred`, which the connection sends before `out`. They must not overtake the bytes that
    /// are already in `out`, so this function first moves those bytes into `deferred`.
    pub(super) fn push(
        deferred: &mut Option<Box<Self>>,
        out: &mut Vec<u8>,
        block: &Rc<Block>,
        events: Events,
    ) -> usize {
        let this = deferred.get_or_insert_with(|| {
            Box::new(Self { ready: mem::take(out), pieces: VecDeque::new(), own: 0, pinned: 0 })
        });
        if !out.is_empty() {
            this.own += out.len();
            this.pieces.push_back(Piece::Own(mem::take(out)));
        }
        this.pinned += block.bytes;
        this.pieces.push_back(Piece::Shared(block.clone(), events));
        size_of::<Piece>()
    }

    /// When `ready` is empty, refills it with the next slice of output from `pieces`. `ready` can still be empty
    /// afterwards, because the ACLs may hide all events in that slice from the client.
    ///
    /// Once `pieces` is empty, this function moves all remaining output to `out` and sets `deferred` to `None`.
    pub(super) fn advance(
        deferred: &mut Option<Box<Self>>,
        out: &mut Vec<u8>,
        identities: &[Id<'_>],
        auth: &auth::Options,
    ) -> Copied {
        let Some(this) = deferred.as_mut().filter(|this| this.ready.is_empty()) else { return Copied::default() };
        let mut slice = Slice { identities, auth, bytes: 0, lookups: 0, copied: Copied::default() };
        while slice.bytes < SLICE_BYTES
            && let Some(piece) = this.pieces.pop_front()
        {
            match piece {
                Piece::Own(bytes) => {
                    this.own -= bytes.len();
                    slice.bytes += bytes.len();
                    this.ready.extend_from_slice(&bytes);
                }
                Piece::Shared(block, events) => {
                    let left = slice.copy(&block, events, &mut this.ready);
                    if left != 0 {
                        this.pieces.push_front(Piece::Shared(block, left));
                        break;
                    }
                    this.pinned -= block.bytes;
                }
                Piece::Listing(mut text) => {
                    this.ready.extend_from_slice(&text.split_to(text.len().min(SLICE_BYTES)));
                    this.pieces.extend((!text.is_empty()).then_some(Piece::Listing(text)));
                    break;
                }
            }
        }
        if this.pieces.is_empty() {
            this.ready.append(out);
            *out = mem::take(&mut this.ready);
            *deferred = None;
        }
        slice.copied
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
    use zoo_core::ids::{SessionId, Zxid};
    use zoo_core::tree::Tables;
    use zoo_core::wire::acl::{Acl, AclList};
    use zoo_core::wire::watch_event::EventType;

    use super::*;

    const BURST: usize = Events::BITS as usize;

    fn user(number: usize) -> Id<'static> {
        Id { scheme: "digest".into(), id: format!("user{number}:x").into() }
    }

    fn change(number: usize, acl: AclList<'static>) -> Change {
        let (event, path) = (EventType::NodeDataChanged, format!("/{number:04}").as_str().into());
        Change {
            event,
            path,
            zxid: Zxid(1),
            acl: Arc::new(AclEntry::new(acl)),
            tables: Tables::Data,
            data_len: 0,
            ended_session: SessionId::NONE,
        }
    }

    fn frame(change: &Change) -> Vec<u8> {
        let mut frame = Vec::new();
        put_event_frame(&mut frame, change.event, &change.path, change.zxid);
        frame
    }

    /// Returns all output, and the number of events in each slice.
    fn drain(
        mut deferred: Option<Box<DeferredOutput>>,
        mut out: Vec<u8>,
        identities: &[Id<'_>],
    ) -> (Vec<u8>, Vec<u64>) {
        let (mut sent, mut slices) = (Vec::new(), Vec::new());
        while let Some(this) = &mut deferred {
            assert!(this.ready.len() < 2 * SLICE_BYTES);
            sent.append(&mut this.ready);
            slices.push(DeferredOutput::advance(&mut deferred, &mut out, identities, &auth::Options::default()).events);
        }
        ([sent, out].concat(), slices)
    }

    #[test]
    fn shared_events_keep_their_place_and_count_once() {
        let memory = Rc::new(MemoryUsage::new(usize::MAX, 1, Arc::default()));
        let mut outputs = [(); 3].map(|()| (None, b"first".to_vec(), b"first".to_vec()));
        let changes: Vec<_> = (0..20 * BURST).map(|number| change(number, AclList::OPEN)).collect();
        let mut bytes = 0;
        for burst in changes.chunks(BURST) {
            let block = Block::new(&Vec::from_iter(burst), memory.clone());
            bytes += block.bytes();
            for (every, (deferred, out, expected)) in (1..).zip(&mut outputs) {
                let events = (0..BURST).step_by(every).fold(0, |events: Events, at| events | 1 << at);
                DeferredOutput::push(deferred, out, &block, events);
                expected.extend(burst.iter().step_by(every).flat_map(frame));
                if every == 3 {
                    out.extend(b"response");
                    expected.extend(b"response");
                }
            }
        }
        assert_eq!(memory.buffered.get(), bytes);
        assert_eq!(outputs[0].0.as_ref().expect("deferred").pieces.len(), 20, "a burst is one piece");
        for (deferred, out, expected) in outputs {
            assert_eq!(deferred.as_ref().expect("deferred").pinned, bytes);
            assert!(drain(deferred, out, &[]).0 == expected);
        }
        assert_eq!(memory.buffered.get(), 0);
    }

    #[test]
    fn each_acl_of_unsent_events_counts_once() {
        let memory = Rc::new(MemoryUsage::new(usize::MAX, 1, Arc::default()));
        let entries: Vec<_> = (0..1000).map(|number| Acl { perms: Perms::READ, id: user(number) }).collect();
        let change = change(0, AclList::from_entries(entries.iter()));
        let len = change.acl.list.as_bytes().len();
        let (first, second) = (Block::new(&[&change], memory.clone()), Block::new(&[&change], memory.clone()));
        assert!((len..2 * len).contains(&memory.buffered.get()) && first.bytes() > len && second.bytes() < len);
        drop(first);
        assert!(memory.buffered.get() > len, "the second block still holds the ACL");
        drop(second);
        assert_eq!(memory.buffered.get(), 0);
    }

    #[test]
    fn acls_are_checked_in_slices() {
        let memory = Rc::new(MemoryUsage::new(usize::MAX, 1, Arc::default()));
        let only = |number| AclList::from_entries([Acl { perms: Perms::READ, id: user(number) }].iter());
        let changes: Vec<_> = (0..BURST).map(|number| change(number, only(number))).collect();
        let drained = |changes: &[&Change], identities: &[Id<'_>]| {
            let (mut deferred, mut out) = (None, Vec::new());
            DeferredOutput::push(&mut deferred, &mut out, &Block::new(changes, memory.clone()), Events::MAX);
            drain(deferred, out, identities)
        };
        // Choose the number of identities so that exactly four ACL checks fit in one slice. A slice allows
        // `SLICE_LOOKUPS` lookups. Each check costs one lookup per identity, whether the check passes or fails.
        let identities: Vec<_> = (0..SLICE_LOOKUPS / 4).map(user).collect();
        let (sent, slices) = drained(&Vec::from_iter(&changes), &identities);
        assert!(sent == Vec::from_iter(changes[..identities.len()].iter().flat_map(frame)));
        assert_eq!(slices, [vec![4; identities.len() / 4], vec![0; (BURST - identities.len()) / 4]].concat());
        assert_eq!(drained(&[&changes[0]; BURST], &identities).1, [BURST as u64], "one ACL is checked once");
    }
}
