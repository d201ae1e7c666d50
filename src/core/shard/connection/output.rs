//! The unsent output of a connection. It may refer to shared watch events instead of holding copies of them.
//!
//! Sharing is needed because one batch can cause millions of events: each of its changes can have many watchers. For
//! such a batch, the shard encodes each event only once, into a shared [`Block`]. Each watching connection records only
//! which events of the block it gets. When its socket is ready, the connection checks the ACLs of these events and
//! copies them, a slice at a time.
//!
//! Later responses never overtake these events, because recording an event already fixes its position in the
//! connection's output.
//!
//! Connections share the long output of a four-letter command in the same way, and large values while memory is tight.
//!
//! A long read reserves the place of its response. Later events wait behind that place until it is filled.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use crate::pipeline::{acl_allows_event, auth};
use crate::tree::{AclEntry, Change, SharedStr};
use crate::watch::{Events, WatchTable, Watcher, positions};
use crate::wire::acl::Id;
use crate::wire::translator::Translator;
use crate::wire::watch_event::put_event_frame;
use bytes::Bytes;

use crate::shard::LENGTH_FIELD_LEN;
use crate::shard::connection::guard::Guards;
use crate::shard::connection::memory::{MemoryUsage, SharedValue};

/// The capacity that an empty output buffer may keep. `trim` frees a larger one.
const OUT_KEEP_BYTES: usize = 4096;

/// The largest output buffer that is kept after its contents were sent. A client that pipelines requests refills the
/// buffer at once, so keeping it saves an allocation.
const OUT_REUSE_BYTES: usize = 64 << 10;

/// Roughly how many bytes of shared events one slice copies, or skips because an ACL hides them from the client.
const SLICE_BYTES: usize = 16 << 10;

/// Longer responses are sent from their own buffer, and nothing is appended to them.
const COPIED_BYTES_MAX: usize = 64 << 10;

/// A slice ends after about this many ACL lookups. Checking one ACL costs one lookup for each identity
/// that the client has.
const SLICE_LOOKUPS: usize = 64;

/// Holds the encoded events of one burst: a group of changes whose watches fire together. Many watchers can share this
/// block, but its size is added to the shard's [`MemoryUsage`] only once. The block is freed when the last watcher has
/// copied its events.
#[derive(Debug)]
pub(crate) struct Block {
    frames: Vec<u8>,
    /// For each event: its byte range in `frames`, and the index of its ACL in `acls`. The index is `None` if everyone
    /// may see the event.
    events: Vec<(Range<usize>, Option<usize>)>,
    acls: Vec<Arc<AclEntry>>,
    /// The path and the guards of each event. Empty if no event has a guard.
    guarded: Vec<(SharedStr, Guards)>,
    /// The total size of `frames`, `events` and `guarded`, in bytes.
    own_bytes: usize,
    /// `own_bytes` plus the size of the ACLs in `acls`, except ACLs that another block already counted.
    bytes: usize,
    memory: Rc<MemoryUsage>,
}

impl Block {
    /// `guards` has an entry for each change, or none if no change has a guard.
    pub(crate) fn new(changes: &[&Change], guards: &[Guards], memory: Rc<MemoryUsage>) -> Rc<Self> {
        let (mut frames, mut events) = (Vec::new(), Vec::with_capacity(changes.len()));
        let mut acls: Vec<Arc<AclEntry>> = Vec::new();
        for change in changes {
            let start = frames.len();
            put_event_frame(&mut frames, change.event, &change.path, change.zxid);
            let acl = change.acl.as_ref().map(|acl| {
                acls.iter().position(|known| Arc::ptr_eq(known, acl)).unwrap_or_else(|| {
                    acls.push(acl.clone());
                    acls.len() - 1
                })
            });
            events.push((start..frames.len(), acl));
        }
        frames.shrink_to_fit();
        let paths = changes.iter().map(|change| change.path.clone());
        let has_guard = guards.iter().any(|guards| !guards.is_empty());
        let guarded: Vec<_> = if has_guard { paths.zip(guards.iter().cloned()).collect() } else { Vec::new() };
        let own_bytes = frames.len() + size_of_val(events.as_slice()) + size_of_val(guarded.as_slice());
        memory.account(0, own_bytes);
        // Count the ACLs too, because the block may keep them in memory after the tree has dropped them.
        let bytes = own_bytes + acls.iter().map(|acl| memory.retain_acl(acl)).sum::<usize>();
        Rc::new(Self { frames, events, acls, guarded, own_bytes, bytes, memory })
    }

    /// The bytes of memory that this block holds, including the ACLs that it refers to.
    pub(crate) const fn bytes(&self) -> usize {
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
    /// Events of a shared block.
    Shared {
        block: Rc<Block>,
        /// Those that this connection has not handled yet.
        events: Events,
        /// Those that have triggered a one-shot watch. The client knows their names.
        named: Events,
    },
    /// The unsent rest of a listing. Its memory counts towards the limit for listings.
    Listing(Bytes),
    /// A znode's data, and how many of its bytes were copied.
    Value(SharedValue, usize),
    /// The place of a response that is being built.
    Reserved(Place),
}

/// Tells the reserved places of one output apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Place(u32);

/// Counts the watch events that one slice has copied. `bytes` is their
/// total size, without the length prefix of each frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Copied {
    pub(crate) events: u64,
    pub(crate) bytes: u64,
}

/// What decides which events a connection may see.
#[derive(Clone, Copy)]
pub(crate) struct Audience<'a> {
    pub(crate) identities: &'a [Id<'a>],
    pub(crate) auth: &'a auth::Options,
    pub(crate) watches: &'a WatchTable,
    pub(crate) watcher: Watcher,
}

/// One slice of copying watch events into a connection's output. It counts its bytes and ACL lookups, so that it can
/// stop at a limit.
struct Slice<'a> {
    audience: Audience<'a>,
    bytes: usize,
    lookups: usize,
    /// The address of the ACL that was checked last, and the result. A slice creates no ACL, so no address is reused.
    last_check: Option<(*const AclEntry, bool)>,
    copied: Copied,
}

impl Slice<'_> {
    /// Appends `events` to `ready`, except those that the client is not allowed to see. Stops when this slice reaches
    /// its work limit, and returns the remaining events.
    fn copy(&mut self, block: &Block, mut events: Events, named: Events, ready: &mut Vec<u8>) -> Events {
        // `checked` and `allowed` are bit sets with one bit per entry of `block.acls`. The type `Events` is wide enough
        // for that, because a block has at most one ACL per event.
        let (mut checked, mut allowed): (Events, Events) = (0, 0);
        for at in positions(events) {
            let (range, acl) = &block.events[at];
            let unchecked = acl.filter(|acl| checked >> acl & 1 == 0);
            let guarded = block.guarded.get(at).filter(|(_, guards)| !guards.is_empty() && named >> at & 1 == 0);
            let needs_lookups = unchecked.is_some() || guarded.is_some();
            if self.bytes >= SLICE_BYTES || (needs_lookups && self.lookups >= SLICE_LOOKUPS) {
                break;
            }
            if let Some(acl) = unchecked {
                checked |= 1 << acl;
                allowed |= Events::from(self.may_read(&block.acls[acl])) << acl;
            }
            let is_readable = acl.is_none_or(|acl| allowed >> acl & 1 == 1);
            if is_readable && guarded.is_none_or(|(path, guards)| self.may_find(path, guards)) {
                ready.extend_from_slice(&block.frames[range.clone()]);
                self.copied.events += 1;
                self.copied.bytes += (range.len() - LENGTH_FIELD_LEN) as u64;
            }
            self.bytes += range.len();
            events &= events - 1;
        }
        events
    }

    fn may_find(&mut self, path: &str, guards: &Guards) -> bool {
        let watched_len = self.audience.watches.watched_len(path, self.audience.watcher);
        guards.acls_from(watched_len).all(|acl| self.may_read(acl))
    }

    fn may_read(&mut self, acl: &Arc<AclEntry>) -> bool {
        // The events of a subtree usually have the same guard.
        if let Some((_, is_allowed)) = self.last_check.filter(|(checked, _)| *checked == Arc::as_ptr(acl)) {
            return is_allowed;
        }
        let Audience { identities, auth, .. } = self.audience;
        let is_allowed = acl_allows_event(acl, identities, auth);
        self.lookups += identities.len();
        self.last_check = Some((Arc::as_ptr(acl), is_allowed));
        is_allowed
    }
}

/// A connection's output. It is sent in the order `head`, `pieces`, `tail`. Usually only `tail` is in use.
#[derive(Debug, Default)]
pub(crate) struct Output {
    /// The bytes that are being sent. The socket has taken the first `sent` of them.
    head: Vec<u8>,
    sent: usize,
    pieces: VecDeque<Piece>,
    /// The memory of `head` and `pieces`, without the blocks.
    own: usize,
    last_place: Place,
    /// The size of the shared blocks and values that `pieces` keeps in memory.
    pinned: usize,
    /// New frames are appended here.
    pub(crate) tail: Vec<u8>,
}

impl Output {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.own_bytes() == 0
    }

    /// Whether there is output that does not wait for an unfinished response.
    #[inline]
    pub(crate) fn is_sendable(&self) -> bool {
        !(self.is_empty() || self.head.is_empty() && matches!(self.pieces.front(), Some(Piece::Reserved(_))))
    }

    /// Whether anything precedes `tail`.
    pub(crate) const fn is_backlogged(&self) -> bool {
        self.own > 0
    }

    /// Whether copying the shared events may take more than one slice.
    pub(crate) const fn is_long(&self) -> bool {
        self.pinned > SLICE_BYTES
    }

    /// The memory that belongs to this connection alone.
    #[inline]
    pub(crate) fn own_bytes(&self) -> usize {
        self.own + self.tail.len()
    }

    /// The memory that this output occupies, including the shared blocks.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.own_bytes() + self.pinned
    }

    /// Appends the selected `events` of `block`, without copying them. Returns how many bytes of memory this adds.
    pub(crate) fn push_events(&mut self, block: &Rc<Block>, events: Events, named: Events) -> usize {
        self.pinned += block.bytes;
        self.push(Piece::Shared { block: block.clone(), events, named });
        size_of::<Piece>()
    }

    pub(crate) fn push_listing(&mut self, text: Bytes) {
        self.push(Piece::Listing(text));
    }

    /// If `tail` ends with a copy of `value` and `after` more bytes, replaces that copy by a reference.
    pub(crate) fn share_value(&mut self, value: SharedValue, after: usize) {
        let (rest, end) = self.tail.split_at(self.tail.len() - after);
        let Some(start) = rest.strip_suffix(value.bytes()) else { return };
        let end = end.to_vec();
        self.tail = start.to_vec();
        self.pinned += value.bytes().len();
        self.push(Piece::Value(value, 0));
        self.tail = end;
    }

    /// Reserves the next place for a response that is not complete yet.
    pub(crate) fn reserve(&mut self) -> Place {
        self.last_place.0 = self.last_place.0.wrapping_add(1);
        self.push(Piece::Reserved(self.last_place));
        self.last_place
    }

    /// Puts the complete response in its place.
    pub(crate) fn fill(&mut self, place: Place, frame: Vec<u8>) {
        self.own += frame.len();
        let piece = self.pieces.iter_mut().find(|piece| matches!(piece, Piece::Reserved(own) if *own == place));
        *piece.expect("the response has a place") = Piece::Own(frame);
    }

    fn push(&mut self, piece: Piece) {
        // The piece must not overtake the frames in `tail`.
        if !self.tail.is_empty() {
            self.seal();
        }
        self.own += size_of::<Piece>();
        self.pieces.push_back(piece);
    }

    /// Keeps a backlog in pieces. One long buffer would double, and would be freed only when all of it is sent.
    pub(crate) fn limit_tail(&mut self) {
        if self.tail.len() > COPIED_BYTES_MAX {
            // An allocator may keep the unused half in spite of `shrink_to_fit`.
            self.tail = self.tail.as_slice().to_vec();
            self.seal();
        }
    }

    fn seal(&mut self) {
        self.own += size_of::<Piece>() + self.tail.len();
        self.pieces.push_back(Piece::Own(mem::take(&mut self.tail)));
    }

    /// If `pieces` are next, copies one slice of them.
    #[inline]
    pub(crate) fn prepare(&mut self, audience: Audience<'_>) -> Option<Copied> {
        (self.head.is_empty() && !self.pieces.is_empty()).then(|| self.copy_slice(audience))
    }

    /// Like [`Self::prepare`], but all frames pass through `head`, and are translated when they enter it.
    pub(crate) fn prepare_translated(&mut self, audience: Audience<'_>, translator: &mut Translator) -> Option<Copied> {
        if !self.head.is_empty() || self.is_empty() {
            return None;
        }
        let copied = self.prepare(audience);
        self.own -= self.head.len();
        if self.head.is_empty() && self.pieces.is_empty() {
            self.head = mem::take(&mut self.tail);
        }
        translator.output(&mut self.head);
        // The limits do not count unused capacity.
        self.head.shrink_to(OUT_KEEP_BYTES);
        self.own += self.head.len();
        copied
    }

    fn copy_slice(&mut self, audience: Audience<'_>) -> Copied {
        let mut slice = Slice { audience, bytes: 0, lookups: 0, last_check: None, copied: Copied::default() };
        while slice.bytes < SLICE_BYTES
            && let Some(piece) = self.pieces.front_mut()
        {
            match piece {
                Piece::Reserved(_) => break,
                // Copying a long list would take too long, so it becomes a slice of its own.
                Piece::Own(bytes) if bytes.len() > COPIED_BYTES_MAX => {
                    if !self.head.is_empty() {
                        break;
                    }
                    self.own -= bytes.len();
                    slice.bytes += bytes.len();
                    self.head = mem::take(bytes);
                }
                Piece::Own(bytes) => {
                    self.own -= bytes.len();
                    slice.bytes += bytes.len();
                    self.head.append(bytes);
                }
                Piece::Shared { block, events, named } => {
                    *events = slice.copy(block, *events, *named, &mut self.head);
                    if *events != 0 {
                        break;
                    }
                    self.pinned -= block.bytes;
                }
                Piece::Listing(text) => {
                    self.head.extend_from_slice(&text.split_to(text.len().min(SLICE_BYTES)));
                    if !text.is_empty() {
                        break;
                    }
                }
                Piece::Value(value, copied) => {
                    let (bytes, end) = (value.bytes(), value.bytes().len().min(*copied + SLICE_BYTES));
                    self.head.extend_from_slice(&bytes[*copied..end]);
                    slice.bytes += end - mem::replace(copied, end);
                    if end < bytes.len() {
                        break;
                    }
                    self.pinned -= end;
                }
            }
            self.own -= size_of::<Piece>();
            self.pieces.pop_front();
        }
        if self.pieces.is_empty() {
            self.pieces = VecDeque::new();
            // This saves a second write.
            if self.tail.len() <= SLICE_BYTES && self.head.len() <= COPIED_BYTES_MAX {
                self.head.append(&mut self.tail);
            }
        }
        self.own += self.head.len();
        slice.copied
    }

    /// The next bytes for the socket. They may be empty although output remains, because ACLs can hide a whole slice.
    #[inline]
    pub(crate) fn next(&self) -> &[u8] {
        if self.is_backlogged() { &self.head[self.sent..] } else { &self.tail }
    }

    /// Removes the first `len` bytes of [`Self::next`].
    #[inline]
    pub(crate) fn consume(&mut self, len: usize) {
        if self.is_backlogged() {
            self.sent += len;
            if self.sent == self.head.len() {
                self.own -= self.sent;
                (self.head, self.sent) = (Vec::new(), 0);
            }
        } else if len < self.tail.len() {
            // A slow client may keep these bytes for a long time, so free the unused capacity.
            self.head = mem::take(&mut self.tail)[len..].to_vec();
            self.own = self.head.len();
        } else if self.tail.capacity() > OUT_REUSE_BYTES {
            self.tail = Vec::new();
        } else {
            self.tail.clear();
        }
    }

    /// Frees `tail` if it is empty, but still has a large capacity.
    pub(crate) fn trim(&mut self) {
        if self.tail.is_empty() && self.tail.capacity() > OUT_KEEP_BYTES {
            self.tail = Vec::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::ids::{SessionId, Zxid};
    use crate::tree::Tables;
    use crate::wire::acl::{Acl, AclList, Perms};
    use crate::wire::watch_event::EventType;

    use super::*;
    use crate::shard::Options;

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
            acl: (acl != AclList::OPEN).then(|| Arc::new(AclEntry::new(acl))),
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
    fn drain(mut output: Output, identities: &[Id<'_>]) -> (Vec<u8>, Vec<u64>) {
        let (mut sent, mut slices) = (Vec::new(), Vec::new());
        let audience =
            Audience { identities, auth: &auth::Options::default(), watches: &WatchTable::new(0), watcher: Watcher(0) };
        while !output.is_empty() {
            slices.extend(output.prepare(audience).map(|copied| copied.events));
            assert!(output.next().len() < 2 * SLICE_BYTES);
            let len = output.next().len().min(1000);
            sent.extend_from_slice(&output.next()[..len]);
            output.consume(len);
        }
        (sent, slices)
    }

    #[test]
    fn shared_events_keep_their_place_and_count_once() {
        let memory = Rc::new(MemoryUsage::new(&Options::default(), Arc::default()));
        let mut outputs =
            [(); 3].map(|()| (Output { tail: b"first".to_vec(), ..Output::default() }, b"first".to_vec()));
        let changes: Vec<_> = (0..20 * BURST).map(|number| change(number, AclList::OPEN)).collect();
        let mut bytes = 0;
        for burst in changes.chunks(BURST) {
            let block = Block::new(&Vec::from_iter(burst), &[], memory.clone());
            bytes += block.bytes();
            for (every, (output, expected)) in (1..).zip(&mut outputs) {
                let events = (0..BURST).step_by(every).fold(0, |events: Events, at| events | 1 << at);
                output.push_events(&block, events, 0);
                expected.extend(burst.iter().step_by(every).flat_map(frame));
                if every == 3 {
                    output.tail.extend(b"response");
                    expected.extend(b"response");
                }
            }
        }
        assert_eq!(memory.buffered.get(), bytes);
        assert_eq!(outputs[0].0.pieces.len(), 1 + 20, "a burst is one piece");
        for (output, expected) in outputs {
            assert_eq!(output.pinned, bytes);
            assert!(drain(output, &[]).0 == expected);
        }
        assert_eq!(memory.buffered.get(), 0);
    }

    #[test]
    fn each_acl_of_unsent_events_counts_once() {
        let memory = Rc::new(MemoryUsage::new(&Options::default(), Arc::default()));
        let entries: Vec<_> = (0..1000).map(|number| Acl { perms: Perms::READ, id: user(number) }).collect();
        let change = change(0, AclList::from_entries(entries.iter()));
        let len = change.acl.as_ref().unwrap().list.as_bytes().len();
        let (first, second) =
            (Block::new(&[&change], &[], memory.clone()), Block::new(&[&change], &[], memory.clone()));
        assert!((len..2 * len).contains(&memory.buffered.get()) && first.bytes() > len && second.bytes() < len);
        drop(first);
        assert!(memory.buffered.get() > len, "the second block still holds the ACL");
        drop(second);
        assert_eq!(memory.buffered.get(), 0);
    }

    #[test]
    fn acls_are_checked_in_slices() {
        let memory = Rc::new(MemoryUsage::new(&Options::default(), Arc::default()));
        let only = |number| AclList::from_entries([Acl { perms: Perms::READ, id: user(number) }].iter());
        let changes: Vec<_> = (0..BURST).map(|number| change(number, only(number))).collect();
        let drained = |changes: &[&Change], identities: &[Id<'_>]| {
            let mut output = Output::default();
            output.push_events(&Block::new(changes, &[], memory.clone()), Events::MAX, 0);
            drain(output, identities)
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
