//! The work that a shard does between reading from a socket and writing to it: serving reads, and firing watches for a
//! published change.

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::pipeline::auth;
use zoo_core::pipeline::read::{Requester, answer};
use zoo_core::random::Random;
use zoo_core::tree::Version;
use zoo_core::watch::{Tables, WatchKind, WatchTable, Watcher};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{RequestHeader, Xid};
use zoo_core::wire::jute::{Reader, put_frame};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::PathWatchRequest;
use zoo_core::wire::watch_event::{EventType, put_event_frame};

use super::{path, tree_of};

/// A shard sends a connection's responses once it has produced this many bytes of them.
const OUT_LEN: usize = 64 << 10;

/// A read workload. It holds request frames that apply one operation to random znodes, and the state that is needed to
/// answer them.
pub struct Reads {
    version: Version,
    watches: WatchTable,
    options: auth::Options,
    frames: Vec<u8>,
    at: usize,
    out: Vec<u8>,
}

impl Reads {
    /// Prepares `count` different requests, which are repeated in a cycle.
    pub fn new(op: OpCode, znodes: usize, count: usize) -> Self {
        let (mut tree, _) = tree_of(znodes);
        let mut random = Random::xorshift(5);
        let mut frames = Vec::new();
        for xid in 1..=count {
            put_request(&mut frames, Xid(xid as i32), op, &path(random.index(znodes)));
        }
        let (watches, options) = (WatchTable::new(3), auth::Options::default());
        // The tree can be dropped here, because the version keeps the tree's nodes alive.
        Self { version: tree.create_version(), watches, options, frames, at: 0, out: Vec::with_capacity(OUT_LEN * 2) }
    }

    /// Decodes the next request, looks up the znode and encodes the response. Returns the response's length.
    pub fn answer_one(&mut self) -> usize {
        if self.at == self.frames.len() {
            self.at = 0;
        }
        let rest = &self.frames[self.at..];
        let len = i32::from_be_bytes(*rest.first_chunk().expect("a frame begins here")) as usize;
        let mut reader = Reader::new(&rest[4..4 + len]);
        let header = RequestHeader::decode(&mut reader).expect("a request's header");
        if self.out.len() > OUT_LEN {
            self.out.clear();
        }
        let before = self.out.len();
        let requester = Requester {
            watcher: Watcher(1),
            session: SessionId(1),
            identities: &[],
            list_bytes_max: usize::MAX,
            multi_read: zoo_core::pipeline::read::MultiReadLimits::DEFAULT,
            keeper: zoo_core::pipeline::read::KeeperOffer::OFF,
            zone: "",
            dialect: &Default::default(),
        };
        let (watches, out) = (&mut self.watches, &mut self.out);
        let err = answer(&self.version, &self.options, watches, &requester, header.xid, header.op, reader.rest(), out);
        assert_eq!(err, ErrorCode::OK, "a request was refused");
        self.at += 4 + len;
        self.out.len() - before
    }
}

/// Appends a request for `path` to `out`. The request sets no watch.
fn put_request(out: &mut Vec<u8>, xid: Xid, op: OpCode, path: &str) {
    put_frame(out, |out| {
        RequestHeader { xid, op }.encode(out);
        PathWatchRequest { path: path.into(), watch: false }.encode(out);
    });
}

/// Watches of one kind.
pub struct Watches {
    pub table: WatchTable,
    pub kind: WatchKind,
    paths: Vec<String>,
    watchers: usize,
    at: usize,
    out: Vec<u8>,
}

impl Watches {
    /// Creates a watch table for `paths` different paths, with `watchers` watchers per path. A recursive watch is set
    /// on the path's parent.
    pub fn new(kind: WatchKind, paths: usize, watchers: usize) -> Self {
        let mut watches = Self {
            table: WatchTable::new(3),
            kind,
            paths: (0..paths).map(path).collect(),
            watchers,
            at: 0,
            out: Vec::with_capacity(OUT_LEN * 2),
        };
        for at in 0..paths {
            watches.add_at(at);
        }
        watches
    }

    /// Sets the watches of one path.
    pub fn add_at(&mut self, at: usize) {
        let path = &*self.paths[at];
        let path = match self.kind {
            WatchKind::PersistentRecursive => path.rsplit_once('/').expect("a path has a parent").0,
            _ => path,
        };
        for watcher in 0..self.watchers {
            self.table.add(path, self.kind, Watcher(watcher as u32));
        }
    }

    /// Advances to the next path and returns its index. The first path follows the last one.
    pub fn next(&mut self) -> usize {
        self.at = if self.at + 1 == self.paths.len() { 0 } else { self.at + 1 };
        self.at
    }

    pub fn path(&self, at: usize) -> &str {
        &self.paths[at]
    }

    /// Fires the watches for a setData on this path. Returns the number of events.
    pub fn fire(&mut self, at: usize) -> usize {
        if self.out.len() > OUT_LEN {
            self.out.clear();
        }
        let (path, out, mut events) = (&*self.paths[at], &mut self.out, 0);
        self.table.fire(EventType::NodeDataChanged, path, Tables::Data, |_| {
            put_event_frame(out, EventType::NodeDataChanged, path, Zxid(7));
            events += 1;
        });
        events
    }

    /// Behaves like a real client: fires the event, and sets the watch again if it was one-shot.
    pub fn fire_and_renew(&mut self) {
        let at = self.next();
        assert_eq!(self.fire(at), self.watchers, "a watcher was not notified");
        if matches!(self.kind, WatchKind::Data | WatchKind::Child) {
            self.add_at(at);
        }
    }
}
