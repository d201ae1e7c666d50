//! The reads of ClickHouse Keeper: its lists, and the znodes from which a client learns about the extensions.
//!
//! `/keeper` is not in the tree. It would change the digest, and an Apache member would advertise what it cannot serve.
//! Only `getData` finds its children, so programs that walk or copy the tree never see them.

use std::collections::VecDeque;

use super::{Answer, Work};
use crate::pipeline::Options;
use crate::tree::{View, Znode};
use crate::watch::{WatchKind, WatcherType};
use crate::wire::acl::Perms;
use crate::wire::error_code::ErrorCode;
use crate::wire::jute::Put;
use crate::wire::keeper::{API_VERSION, Details, FEATURE_FLAGS_PATH, Features, Filter, KeeperRead, SubtreeRequest};
use crate::wire::multi::MultiOp;
use crate::wire::request::PathWatchRequest;
use crate::wire::stat::Stat;

/// A request that looks up more znodes fails with `BADARGUMENTS`. Each lookup misses the CPU's cache, and the shard's
/// other clients wait meanwhile.
pub(super) const LOOKUPS_MAX: usize = 100_000;

/// Hashing and copying this many bytes of a path counts as one more lookup.
const LOOKUP_BYTES: usize = 256;

/// A `multiRead` in Keeper's dialect may be this long, even if `jute.maxbuffer` is smaller. ClickHouse reads a block of
/// 65,409 rows with one request. If that were refused, the extensions would break queries that work with Apache.
const MULTI_READ_BYTES: u32 = 8 << 20;

/// The extensions that a server offers to its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeeperOffer {
    features: Features,
    request_bytes_max: u32,
}

impl KeeperOffer {
    /// No extensions.
    pub const OFF: Self = Self { features: Features::NONE, request_bytes_max: 0 };

    /// The offer of a standalone server. `frame_bytes_max` is `jute.maxbuffer`.
    pub fn new(options: &Options, frame_bytes_max: u32) -> Self {
        let request_bytes_max = frame_bytes_max.max(MULTI_READ_BYTES);
        let features = Features::IMPLEMENTED.keeping(Features::CREATE_TTL, options.extended_types);
        if options.keeper_extensions { Self { features, request_bytes_max } } else { Self::OFF }
    }

    /// The offer of a member. It includes the writes only if all voters know them.
    #[must_use]
    pub const fn keeping_writes(self, are_known: bool) -> Self {
        Self { features: self.features.keeping(Features::WRITES, are_known), ..self }
    }

    /// The flags that a client would read now. There are none if an application has a `/keeper` of its own.
    pub fn advertised(self, view: &View) -> Features {
        if view.znode("/keeper").is_some() { Features::NONE } else { self.features }
    }

    /// Whether a request of `len` bytes, which exceeds `jute.maxbuffer`, is received all the same. It is executed only
    /// if it is a `multiRead`, which reaches neither the log nor another server.
    pub fn receives(self, dialect: Dialect, len: usize) -> bool {
        dialect != Dialect::Apache && len <= self.request_bytes_max as usize
    }

    pub(super) fn is_off(self) -> bool {
        self == Self::OFF
    }
}

/// What a client expects, judging by what it has read on its connection.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Dialect {
    /// It has not asked for the extensions.
    #[default]
    Apache,
    /// It expects Keeper's form of `multiRead`. The request alone does not show that.
    KeeperReads,
    /// It has also seen the flags of the writes. Its connection must close when they are withdrawn.
    KeeperWrites,
}

/// The watch that an operation of a `multiRead` asks for.
pub(super) fn requested_watch<'a>(op: &'a MultiOp<'_>) -> Option<(&'a str, WatcherType)> {
    use KeeperRead::{Exists, GetChildren2, List};
    let (request, kind) = match op {
        MultiOp::GetData(request) | MultiOp::KeeperRead(Exists(request)) => (request, WatcherType::Data),
        MultiOp::GetChildren(request) | MultiOp::KeeperRead(GetChildren2(request) | List(request, ..)) => {
            (request, WatcherType::Children)
        }
        _ => return None,
    };
    request.watch.then_some((&request.path, kind))
}

impl<'a> Answer<'a> {
    /// Answers `getData` for a znode below `/keeper`. Returns `None` if there is no such znode.
    #[cold]
    pub(super) fn get_keeper_znode(&self, path: &str, out: &mut Vec<u8>) -> Option<()> {
        let offer = self.requester.keeper;
        let (data, dialect) = match path {
            FEATURE_FLAGS_PATH => {
                let has_writes = offer.features.contains(Features::WRITES);
                (
                    offer.features.to_bytes().into(),
                    if has_writes { Dialect::KeeperWrites } else { Dialect::KeeperReads },
                )
            }
            "/keeper/api_version" => (API_VERSION.into(), Dialect::KeeperReads),
            "/keeper/max_request_size" => (offer.request_bytes_max.to_string().into_bytes(), Dialect::Apache),
            _ => return None,
        };
        (offer.advertised(self.view) != Features::NONE).then(|| {
            self.requester.dialect.update(|before| before.max(dialect));
            out.put_buffer(Some(&data));
            Stat { data_length: data.len() as i32, ..Stat::default() }.encode(out);
        })
    }

    pub(super) fn keeper_read(
        &mut self,
        read: &KeeperRead<'_>,
        work: &mut Work,
        out: &mut Vec<u8>,
    ) -> Result<(), ErrorCode> {
        match read {
            KeeperRead::Exists(request) => self.exists(request, out),
            KeeperRead::GetChildren2(request) => self.list(request, Filter::All, None, work, out),
            KeeperRead::List(request, filter, details) => self.list(request, *filter, *details, work, out),
            KeeperRead::ListRecursive(request) => self.list_recursive(request, work, out),
        }
    }

    fn list(
        &mut self,
        request: &PathWatchRequest<'_>,
        filter: Filter,
        details: Option<Details>,
        work: &mut Work,
        out: &mut Vec<u8>,
    ) -> Result<(), ErrorCode> {
        let wanted = details.unwrap_or_default();
        let mut children = Vec::new();
        if filter == Filter::All && wanted == Details::default() {
            self.get_children(request, work, out)?.stat().encode(out);
        } else {
            let parent = self.find_readable(&request.path)?;
            for path in self.view.prefetching(parent.child_paths()) {
                let child = self.find_child(path, work)?;
                // Even the filter tells something about the child that `exists` would not tell this client.
                self.check_acl(child, Perms::READ)?;
                if filter == Filter::All || child.is_ephemeral() == (filter == Filter::Ephemeral) {
                    children.push(child);
                }
            }
            let name_start = parent.path().trim_end_matches('/').len() + 1;
            self.check_size(children.iter().map(|child| child.path().len() - name_start + details_len(child, wanted)))?;
            self.put_list(out, |list| children.iter().for_each(|child| list.push(&child.path()[name_start..])))?;
            self.add_watch_if_requested(request, WatchKind::Child)?;
            parent.stat().encode(out);
        }
        if details.is_some() {
            let [stats, data] = [wanted.with_stat, wanted.with_data].map(|is| if is { &children[..] } else { &[] });
            out.put_len(stats.len());
            stats.iter().for_each(|child| child.stat().encode(out));
            out.put_len(data.len());
            data.iter().for_each(|child| out.put_buffer(child.data()));
        }
        Ok(())
    }

    /// Lists breadth first. Skips the znodes that the client may not read, and their descendants.
    fn list_recursive(&self, root: &SubtreeRequest<'_>, work: &mut Work, out: &mut Vec<u8>) -> Result<(), ErrorCode> {
        let mut parents = VecDeque::from([self.find_readable(&root.path)?]);
        let mut paths = Vec::new();
        'walk: while let Some(parent) = parents.pop_front() {
            for path in self.view.prefetching(parent.child_paths()) {
                if paths.len() == root.limit as usize {
                    break 'walk;
                }
                let child = self.find_child(path, work)?;
                if self.check_acl(child, Perms::READ).is_ok() {
                    paths.push(path);
                    parents.extend((child.num_children() > 0).then_some(child));
                }
            }
        }
        self.check_size(paths.iter().map(|path| path.len()))?;
        self.put_list(out, |list| paths.iter().for_each(|path| list.push(path)))
    }

    fn find_readable(&self, path: &str) -> Result<&'a Znode, ErrorCode> {
        let znode = self.find(path).ok_or(ErrorCode::NO_NODE)?;
        self.check_acl(znode, Perms::READ).map(|()| znode)
    }

    fn find_child(&self, path: &str, work: &mut Work) -> Result<&'a Znode, ErrorCode> {
        work.lookups += 1 + path.len() / LOOKUP_BYTES;
        if work.lookups > LOOKUPS_MAX {
            Err(ErrorCode::BAD_ARGUMENTS)
        } else {
            self.find(path).ok_or(ErrorCode::NO_NODE)
        }
    }

    /// Applies the size limit of the `multiRead` that a list replaces, before anything is copied.
    fn check_size(&self, entries: impl Iterator<Item = usize>) -> Result<(), ErrorCode> {
        let bytes: usize = entries.map(|len| 4 + len).sum();
        if bytes <= self.requester.multi_read_bytes_max() { Ok(()) } else { Err(ErrorCode::BAD_ARGUMENTS) }
    }
}

fn details_len(child: &Znode, details: Details) -> usize {
    let data_len = if details.with_data { 4 + child.data().map_or(0, <[u8]>::len) } else { 0 };
    data_len + usize::from(details.with_stat) * Stat::LEN
}
