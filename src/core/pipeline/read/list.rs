//! The reads that may be part of a long read. A list can stop after any entry, and go on later in the same version.

use std::borrow::Cow;
use std::collections::VecDeque;

use super::Answer;
use super::draft::{Draft, LEN_BYTES, LOOKUP_BYTES};
use super::names::{Place, Selection, name_start, passes};
use crate::tree::{Cursor, View, Znode};
use crate::watch::WatchKind;
use crate::wire::acl::Perms;
use crate::wire::error_code::ErrorCode;
use crate::wire::jute::{DecodeError, Put, Reader};
use crate::wire::keeper::{Details, Filter, KeeperRead};
use crate::wire::multi::MultiOp;
use crate::wire::op::OpCode;
use crate::wire::request::{PathWatchRequest, decode_path};
use crate::wire::stat::Stat;

/// A request that lists znodes, or an operation of a `multiRead`.
pub(super) struct Read<'a> {
    pub(super) op: OpCode,
    pub(super) request: PathWatchRequest<'a>,
    kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Data,
    Exists,
    Children(Filter, Option<Details>),
    /// At most this many.
    Descendants(u32),
    /// The path is their prefix.
    Ephemerals,
}

impl<'a> Read<'a> {
    /// Returns `None` for a write.
    pub(super) fn of(operation: MultiOp<'a>) -> Option<Self> {
        let op = operation.op();
        let (request, kind) = match operation {
            MultiOp::GetData(request) => (request, Kind::Data),
            MultiOp::KeeperRead(KeeperRead::Exists(request)) => (request, Kind::Exists),
            MultiOp::GetChildren(request) | MultiOp::KeeperRead(KeeperRead::GetChildren2(request)) => {
                (request, Kind::Children(Filter::All, None))
            }
            MultiOp::KeeperRead(KeeperRead::List(request, filter, details)) => {
                (request, Kind::Children(filter, details))
            }
            MultiOp::KeeperRead(KeeperRead::ListRecursive(root)) => {
                (unwatched(root.path), Kind::Descendants(root.limit))
            }
            _ => return None,
        };
        Some(Self { op, request, kind })
    }

    /// Decodes a list that stands alone.
    pub(super) fn decode(op: OpCode, body: &'a [u8]) -> Result<Self, DecodeError> {
        let body = &mut Reader::new(body);
        if op != OpCode::GET_EPHEMERALS {
            return Self::of(MultiOp::decode(op, body)?).ok_or(DecodeError::BadType(op.0));
        }
        let is_prefix = |prefix: &Cow<'_, str>| !matches!(prefix.trim_matches(|c| c <= ' '), "" | "/");
        let prefix = decode_path(body)?.filter(is_prefix).unwrap_or_default();
        Ok(Self { op, request: unwatched(prefix), kind: Kind::Ephemerals })
    }

    pub(super) fn path(&self) -> &str {
        &self.request.path
    }

    /// See [`multi_read_bytes`](super::multi_read_bytes). Each of two passes looks the znode up.
    pub(super) fn expected_bytes(&self, view: &View) -> usize {
        let result = view.znode(self.path()).map_or(0, |znode| match self.kind {
            Kind::Data => znode.data().map_or(0, <[u8]>::len),
            Kind::Exists | Kind::Ephemerals => 0,
            Kind::Children(..) | Kind::Descendants(_) => znode.list_bytes(),
        });
        2 * (LOOKUP_BYTES + self.path().len()) + Stat::LEN + result
    }

    /// The watch that the client asks for.
    pub(super) fn watch(&self) -> Option<WatchKind> {
        let is_on_children = matches!(self.kind, Kind::Children(..));
        self.request.watch.then_some(if is_on_children { WatchKind::Child } else { WatchKind::Data })
    }

    /// Whether the read lists names without looking at their znodes, as Apache's lists do.
    pub(super) fn lists_only_names(&self) -> bool {
        match self.kind {
            Kind::Children(filter, details) => {
                filter == Filter::All && details.unwrap_or_default() == Details::default()
            }
            kind => kind == Kind::Ephemerals,
        }
    }
}

const fn unwatched(path: Cow<'_, str>) -> PathWatchRequest<'_> {
    PathWatchRequest { path, watch: false }
}

/// How far a list has got.
#[derive(Default)]
pub(super) struct List {
    vector: Vector,
    /// The position of the number of names, and that number.
    count_at: usize,
    count: usize,
    /// The position in a list of names, and that in any other list.
    place: Place,
    cursor: Option<Cursor>,
    /// The length of the frame with all names, the stat and two empty vectors, or 0 if that is unknown.
    pub(super) end: usize,
    /// The bytes of stats and data that must still follow for the names so far.
    pub(super) promised: usize,
    /// In a recursive list: the position of the path whose children are being listed, and those of the next ones.
    parent: Option<u32>,
    parents: VecDeque<u32>,
}

/// The vectors of a list with details. Each takes one pass over the children.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Vector {
    #[default]
    Names,
    Stats,
    Data,
}

impl List {
    fn begin(draft: &mut Draft<'_>) -> Self {
        let count_at = draft.len();
        draft.out.put_len(0);
        Self { count_at, ..Self::default() }
    }

    #[inline]
    fn push(&mut self, name: &str, draft: &mut Draft<'_>) {
        draft.out.put_ustring(name);
        self.count += 1;
    }

    /// Adds what the current vector says about `child`.
    fn push_child(&mut self, child: &Znode, name: &str, wanted: Details, draft: &mut Draft<'_>) {
        let data_len = LEN_BYTES + child.data().map_or(0, <[u8]>::len);
        match self.vector {
            Vector::Names => {
                self.push(name, draft);
                self.promised += usize::from(wanted.with_stat) * Stat::LEN + usize::from(wanted.with_data) * data_len;
            }
            Vector::Stats => {
                child.stat().encode(draft.out);
                self.promised -= Stat::LEN;
            }
            Vector::Data => {
                draft.out.put_buffer(child.data());
                self.promised -= data_len;
            }
        }
    }
}

impl<'a> Answer<'a> {
    /// Appends the result of `read`, or one slice of it, and sets no watch. Returns whether the result is complete.
    /// If not, call it again with the same `list`. After an error, the caller must discard the result.
    pub(super) fn read(
        &mut self,
        read: &Read<'_>,
        list: &mut Option<List>,
        draft: &mut Draft<'_>,
    ) -> Result<bool, ErrorCode> {
        draft.spend_on_lookup(read.path());
        let root = match read.kind {
            Kind::Data => return self.get_data(&unwatched(read.path().into()), draft.out).map(|()| true),
            Kind::Exists => return self.exists(&unwatched(read.path().into()), draft.out).map(|()| true),
            Kind::Ephemerals => None,
            _ if list.is_some() => self.find(read.path()),
            _ => Some(self.find_readable(read.path())?),
        };
        let list = list.get_or_insert_with(|| List::begin(draft));
        let is_complete = match (read.kind, root) {
            (Kind::Children(filter, details), Some(root)) => self.children(root, read, filter, details, list, draft)?,
            (Kind::Descendants(limit), Some(root)) => self.descendants(root, limit as usize, list, draft),
            _ => self.names(Selection::Ephemerals(read.path()), &mut list.place, &mut list.count, draft)?,
        };
        draft.out[draft.start + list.count_at..][..LEN_BYTES].copy_from_slice(&(list.count as u32).to_be_bytes());
        Ok(is_complete)
    }

    /// Roughly the least that the result of `read` counts towards the limit of its reply.
    pub(super) fn result_bytes_min(&self, read: &Read<'_>, draft: &mut Draft<'_>) -> usize {
        let Ok(znode) = self.find_readable(read.path()) else { return 0 };
        let entries = match read.kind {
            Kind::Data => return znode.data().map_or(0, <[u8]>::len),
            Kind::Exists | Kind::Ephemerals => 0,
            Kind::Children(..) => znode.num_children(),
            Kind::Descendants(limit) => {
                let descendants = self.view.all_children_number(znode.path());
                draft.spend(descendants * LOOKUP_BYTES);
                descendants.min(limit as usize)
            }
        };
        entries * (LEN_BYTES + 1)
    }

    fn children(
        &mut self,
        parent: &'a Znode,
        read: &Read<'_>,
        filter: Filter,
        details: Option<Details>,
        list: &mut List,
        draft: &mut Draft<'_>,
    ) -> Result<bool, ErrorCode> {
        let wanted = details.unwrap_or_default();
        if read.lists_only_names() && list.end == 0 {
            list.end = draft.len() + parent.list_bytes() + Stat::LEN + 2 * LEN_BYTES;
            draft.out.reserve(parent.list_bytes().min(draft.left()) + Stat::LEN);
        }
        loop {
            let is_complete = match list.vector {
                Vector::Names if wanted == Details::default() => {
                    self.names(Selection::Children(parent, filter), &mut list.place, &mut list.count, draft)?
                }
                Vector::Stats if !wanted.with_stat => true,
                Vector::Data if !wanted.with_data => true,
                _ => self.look_at_children(parent, filter, wanted, list, draft)?,
            };
            if !is_complete {
                return Ok(false);
            }
            if list.vector == Vector::Names && read.op != OpCode::GET_CHILDREN {
                parent.stat().encode(draft.out);
            }
            let (next, is_wanted) = match list.vector {
                Vector::Names if details.is_some() => (Vector::Stats, wanted.with_stat),
                Vector::Stats => (Vector::Data, wanted.with_data),
                Vector::Names | Vector::Data => return Ok(true),
            };
            list.vector = next;
            draft.out.put_len(if is_wanted { list.count } else { 0 });
        }
    }

    /// Goes on with a vector that needs the children's znodes. Returns whether it is complete.
    fn look_at_children(
        &self,
        parent: &'a Znode,
        filter: Filter,
        wanted: Details,
        list: &mut List,
        draft: &mut Draft<'_>,
    ) -> Result<bool, ErrorCode> {
        let (name_start, mut access) = (name_start(parent), Ok(()));
        let cursor = self.view.visit_child_znodes(parent, list.cursor.take().as_ref(), |child| {
            draft.spend_on_lookup(child.path());
            // Even the filter tells something about the child that `exists` would not tell this client.
            access = self.check_acl(child, Perms::READ);
            let name = &child.path()[name_start..];
            if passes(filter, child) {
                list.push_child(child, name, wanted, draft);
            } else if list.vector == Vector::Names {
                draft.omitted += LEN_BYTES + name.len();
            }
            access.is_ok() && draft.left() > 0
        });
        list.cursor = cursor;
        access.map(|()| cursor.is_none())
    }

    /// Lists breadth first. Skips the znodes that the client may not read, and their descendants.
    fn descendants(&self, root: &'a Znode, limit: usize, list: &mut List, draft: &mut Draft<'_>) -> bool {
        while list.count < limit {
            let parent = list.parent.map_or(root, |at| {
                let path = Reader::new(&draft.out[draft.start + at as usize..]).ustring();
                path.ok().and_then(|path| self.find(&path)).expect("the path was listed from this version")
            });
            list.cursor = self.view.visit_child_znodes(parent, list.cursor.take().as_ref(), |child| {
                draft.spend_on_lookup(child.path());
                if self.check_acl(child, Perms::READ).is_ok() {
                    list.parents.extend((child.num_children() > 0).then_some(draft.len() as u32));
                    list.push(child.path(), draft);
                } else {
                    draft.omitted += LEN_BYTES + child.path().len();
                }
                list.count < limit && draft.left() > 0
            });
            if list.cursor.is_some() {
                return list.count == limit;
            }
            list.parent = list.parents.pop_front();
            if list.parent.is_none() {
                break;
            }
        }
        true
    }
}
