//! Compares every kind of list with a plain model, while one cache serves many versions, trees and clients.

use std::cell::Cell;
use std::collections::BTreeMap;

use super::*;
use crate::pipeline::read::{Begun, Dialect, KeeperOffer, ListCache, MultiReadLimits, Unfinished, begin};
use crate::random::Random;
use crate::tree::Version;
use crate::wire::header::RequestHeader;
use crate::wire::jute::Put;
use crate::wire::keeper::Filter;
use crate::wire::txn::{CreateKind, CreateTxn};

const PARENTS: [&str; 3] = ["/", "/a", "/a/größe"];
const USERS: [&str; 3] = ["ann:x", "bob:x", "eve:x"];
const LISTS: [OpCode; 6] = [
    OpCode::GET_CHILDREN,
    OpCode::GET_CHILDREN2,
    OpCode::FILTERED_LIST,
    OpCode::LIST_WITH_STAT_AND_DATA,
    OpCode::LIST_RECURSIVE,
    OpCode::GET_EPHEMERALS,
];

#[derive(Clone, Default)]
struct Node {
    owner: Option<SessionId>,
    /// The only user who may read it.
    reader: Option<&'static str>,
    data: Vec<u8>,
}

type Model = BTreeMap<String, Node>;

/// The sorted names, with their data if the list has that.
type Listed = Result<Vec<(String, Vec<u8>)>, ErrorCode>;

#[derive(Clone, Debug)]
struct Query {
    op: OpCode,
    path: &'static str,
    filter: Filter,
    has_details: bool,
    is_in_multi: bool,
    session: SessionId,
    user: &'static str,
    slice_bytes: usize,
}

impl Query {
    fn random(random: &mut Random) -> Self {
        let op = LISTS[random.index(LISTS.len())];
        Self {
            op,
            path: PARENTS[random.index(PARENTS.len())],
            filter: [Filter::All, Filter::Ephemeral, Filter::Persistent][random.index(3)],
            has_details: op == OpCode::LIST_WITH_STAT_AND_DATA && random.chance(50),
            is_in_multi: op != OpCode::GET_EPHEMERALS && random.chance(25),
            session: SessionId(1 + random.below(2) as i64),
            user: USERS[random.index(2)],
            slice_bytes: [300, 5000, 1 << 20, 1 << 20][random.index(4)],
        }
    }

    fn has_filter(&self) -> bool {
        matches!(self.op, OpCode::FILTERED_LIST | OpCode::LIST_WITH_STAT_AND_DATA)
    }

    fn request(&self) -> (RequestHeader, Vec<u8>) {
        let mut body = Vec::new();
        if self.is_in_multi {
            MultiHeader { op: self.op, done: false, err: -1 }.encode(&mut body);
        }
        body.put_ustring(self.path);
        let (filter, details) = (self.filter as u8, u8::from(self.has_details));
        match self.op {
            OpCode::GET_EPHEMERALS => {}
            OpCode::LIST_RECURSIVE => body.put_i32(-1),
            OpCode::FILTERED_LIST => body.extend([0, filter]),
            OpCode::LIST_WITH_STAT_AND_DATA => body.extend([0, filter, details, details]),
            _ => body.push(0),
        }
        if self.is_in_multi {
            MultiHeader::END.encode(&mut body);
        }
        (RequestHeader { xid: Xid(1), op: if self.is_in_multi { OpCode::MULTI_READ } else { self.op } }, body)
    }

    fn expected(&self, model: &Model) -> Listed {
        let may_read = |node: &Node| node.reader.is_none_or(|reader| reader == self.user);
        let prefix = format!("{}/", self.path.trim_end_matches('/'));
        let below = || model.iter().filter(|(path, _)| path.starts_with(&prefix));
        let bare = |(path, _): (&String, _)| (path.clone(), Vec::new());
        if self.op == OpCode::GET_EPHEMERALS {
            let is_own =
                |(path, node): &(&String, &Node)| path.starts_with(self.path) && node.owner == Some(self.session);
            return Ok(model.iter().filter(is_own).map(bare).collect());
        }
        if self.op == OpCode::LIST_RECURSIVE {
            return Ok(below().filter(|(_, node)| may_read(node)).map(bare).collect());
        }
        let children =
            below().map(|(path, node)| (&path[prefix.len()..], node)).filter(|(name, _)| !name.contains('/'));
        let (filter, mut names) = (if self.has_filter() { self.filter } else { Filter::All }, Vec::new());
        for (name, node) in children {
            if (filter != Filter::All || self.has_details) && !may_read(node) {
                return Err(ErrorCode::NO_AUTH);
            }
            if filter == Filter::All || node.owner.is_some() == (filter == Filter::Ephemeral) {
                names.push((name.to_owned(), if self.has_details { node.data.clone() } else { Vec::new() }));
            }
        }
        Ok(names)
    }

    fn decode(&self, frame: &[u8]) -> Listed {
        let (header, body) = last_frame(frame);
        let reader = &mut Reader::new(body);
        let err = if self.is_in_multi { ErrorCode(MultiHeader::decode(reader).unwrap().err) } else { header.err };
        if err != ErrorCode::OK {
            return Err(err);
        }
        let mut names: Vec<_> = reader.ustrings().unwrap().into_iter().map(|name| (name.into(), Vec::new())).collect();
        if self.has_filter() || self.op == OpCode::GET_CHILDREN2 {
            Stat::decode(reader).unwrap();
        }
        if self.op == OpCode::LIST_WITH_STAT_AND_DATA {
            let count = if self.has_details { names.len() } else { 0 };
            assert_eq!(reader.count().unwrap(), Some(count));
            let stats: Vec<_> = (0..count).map(|_| Stat::decode(reader).unwrap()).collect();
            assert_eq!(reader.count().unwrap(), Some(count));
            for ((_, data), stat) in names.iter_mut().zip(stats) {
                *data = reader.buffer().unwrap().unwrap().to_vec();
                assert_eq!(stat.data_length as usize, data.len());
            }
        }
        assert_eq!(reader.rest().len(), if self.is_in_multi { MultiHeader::LEN } else { 0 });
        names.sort();
        Ok(names)
    }

    /// Runs one slice. Returns the frame after the last one.
    fn step(&self, view: &View, cache: &mut ListCache, unfinished: &mut Option<Box<Unfinished>>) -> Option<Vec<u8>> {
        let requester = &Requester {
            watcher: Watcher(0),
            session: self.session,
            identities: &[Id::new("digest", self.user)],
            list_bytes_max: usize::MAX,
            multi_read: MultiReadLimits::DEFAULT,
            keeper: KeeperOffer::new(&Options::default(), 1 << 20),
            zone: "",
            dialect: &Cell::new(Dialect::KeeperReads),
        };
        let (options, watches, (header, body)) = (&auth::Options::default(), &mut WatchTable::new(0), self.request());
        if let Some(read) = unfinished {
            return read.resume(view, options, watches, cache, requester, &body, self.slice_bytes).map(|end| end.0);
        }
        let mut out = Vec::new();
        if let Begun::Unfinished(read) =
            begin(view, options, watches, cache, requester, self.slice_bytes, header, &body, &mut out)
        {
            *unfinished = Some(read);
        }
        unfinished.is_none().then_some(out)
    }
}

struct World {
    tree: Tree,
    model: Model,
    /// Versions to which the tree can roll back, oldest first.
    versions: Vec<(Version, Model)>,
}

impl World {
    fn new() -> Self {
        let tree = Tree::new(tree::Options::default());
        let model = tree.view().iter().map(|znode| (znode.path().to_string(), Node::default()));
        let mut world = Self { model: model.filter(|(path, _)| path != "/").collect(), tree, versions: Vec::new() };
        PARENTS[1..].iter().for_each(|path| world.create(path, None));
        world
    }

    fn apply(&mut self, op: OpCode, session: SessionId, txn: &Txn<'_>) {
        let header = TxnHeader { session, cxid: 0, zxid: Zxid(self.tree.view().zxid().0 + 1), time: NOW, op };
        assert_eq!(self.tree.apply(&header, txn, &mut Vec::new()).err, ErrorCode::OK);
    }

    fn create(&mut self, path: &str, owner: Option<SessionId>) {
        let kind = if owner.is_some() { CreateKind::Ephemeral } else { CreateKind::Persistent };
        let create = CreateTxn { path: path.into(), data: Some(b""), acl: AclList::OPEN, kind, parent_cversion: -1 };
        self.apply(OpCode::CREATE, owner.unwrap_or(SessionId(9)), &Txn::Create(create));
        self.model.insert(path.to_owned(), Node { owner, ..Node::default() });
    }

    fn set_reader(&mut self, path: &str, reader: Option<&'static str>) {
        let acl = reader.map_or(AclList::OPEN, |user| acl(&[(Perms::ALL, "digest", user)]));
        self.apply(OpCode::SET_ACL, SessionId(9), &Txn::SetAcl { path: path.into(), acl, version: 1 });
        self.model.get_mut(path).unwrap().reader = reader;
    }

    /// Creates, deletes or changes one of `names` possible children.
    fn change_child(&mut self, random: &mut Random, names: usize) {
        let (parent, number) = (PARENTS[random.index(PARENTS.len())].trim_end_matches('/'), random.index(names));
        let path = format!("{parent}/{}{number}", "n".repeat(number % 20));
        if !self.model.contains_key(&path) {
            self.create(&path, random.chance(60).then(|| SessionId(1 + random.below(2) as i64)));
        } else if random.chance(50) {
            self.apply(OpCode::DELETE, SessionId(9), &Txn::Delete { path: path.as_str().into() });
            self.model.remove(&path);
        } else {
            let data = vec![random.below(256) as u8; random.index(9)];
            self.apply(
                OpCode::SET_DATA,
                SessionId(9),
                &Txn::SetData { path: path.as_str().into(), data: Some(&data), version: 1 },
            );
            self.model.get_mut(&path).unwrap().data = data;
        }
    }

    /// Hides a child from some users, or shows a hidden one again. Most lists must still succeed.
    fn change_acl(&mut self, random: &mut Random) {
        let hidden = self.model.iter().find(|(_, node)| node.reader.is_some()).filter(|_| random.chance(70));
        let leaves: Vec<_> = self.model.keys().filter(|path| path.ends_with(char::is_numeric)).collect();
        if let Some(path) = hidden.map(|(path, _)| path.clone()) {
            self.set_reader(&path, random.chance(30).then(|| USERS[random.index(3)]));
        } else if !leaves.is_empty() {
            self.set_reader(&leaves[random.index(leaves.len())].clone(), Some(USERS[random.index(3)]));
        }
    }

    fn change(&mut self, random: &mut Random, names: usize) {
        match random.below(100) {
            0 => {
                self.apply(OpCode::CLOSE_SESSION, SessionId(1), &Txn::CloseSession { paths: None });
                self.model.retain(|_, node| node.owner != Some(SessionId(1)));
            }
            1..8 => (0..names).for_each(|_| self.change_child(random, names)),
            8..16 if !self.versions.is_empty() => {
                self.versions.truncate(1 + random.index(self.versions.len()));
                let (version, model) = self.versions.last().unwrap();
                self.tree.rewind(version);
                self.model = model.clone();
            }
            16..40 => self.change_acl(random),
            40..45 => _ = self.tree.defragment(1000),
            _ => (0..3).for_each(|_| self.change_child(random, names)),
        }
        self.versions.push((self.tree.create_version(), self.model.clone()));
        if self.versions.len() > 4 {
            self.versions.remove(random.index(4));
        }
    }
}

/// Returns how many lists were refused, and the largest size of the cache.
fn run(seed: u64, names: usize, steps: usize) -> (usize, usize) {
    let (mut random, mut world, mut bytes_max) = (Random::new(seed), World::new(), usize::MAX);
    let (mut cache, mut running, mut refused, mut largest) = (ListCache::new(bytes_max), Vec::new(), 0, 0);
    (0..3 * names).for_each(|_| world.change_child(&mut random, names));
    for step in 0..steps {
        match random.below(100) {
            // As after a snapshot from the leader. The new tree repeats the numbers of versions.
            0 => world = World::new(),
            1..3 => cache.forget_unused(),
            3..6 => {
                bytes_max = [30 * names, usize::MAX][random.index(2)];
                cache.limit(bytes_max);
            }
            _ => {}
        }
        world.change(&mut random, names);
        for _ in 0..4 {
            let age = if random.chance(70) { 0 } else { random.index(world.versions.len()) };
            let ((version, model), query) = (world.versions.iter().nth_back(age).unwrap(), Query::random(&mut random));
            running.push((query.expected(model), query, version.clone(), None));
        }
        // Long reads go on while the tree and the cache change.
        running.retain_mut(|(expected, query, version, unfinished)| {
            let slices = if step + 1 == steps { usize::MAX } else { 1 + names / 10 };
            let Some(frame) = (0..slices).find_map(|_| query.step(version, &mut cache, unfinished)) else {
                return true;
            };
            assert!(query.decode(&frame) == *expected, "seed {seed}, step {step}: {query:?}");
            refused += usize::from(expected.is_err());
            false
        });
        assert!(cache.bytes() <= bytes_max, "seed {seed}, step {step}");
        largest = largest.max(cache.bytes());
    }
    (0..2).for_each(|_| cache.forget_unused());
    assert_eq!(cache.bytes(), 0);
    (refused, largest)
}

#[test]
fn every_list_equals_the_model_across_versions_rollbacks_and_acl_changes() {
    let rounds = if cfg!(debug_assertions) { 1 } else { 20 };
    for round in 0..rounds {
        // The larger sizes cross the numbers of children at which a list gets more portions.
        for (names, steps) in [(25, 600), (200, 300), (3600, 25)] {
            let (refused, largest) = run(round * 10_000 + names as u64, names, steps);
            assert!(
                largest > 10 * names && (refused > 0 || steps < 100),
                "{names}: {refused} refused, {largest} bytes"
            );
        }
    }
}

#[test]
fn a_change_leaves_most_of_a_filtered_list_cached() {
    let (mut world, mut cache) = (World::new(), ListCache::new(usize::MAX));
    (0..3000).for_each(|number| world.create(&format!("/a/{number}"), None));
    let query = Query {
        op: OpCode::FILTERED_LIST,
        path: "/a",
        filter: Filter::Ephemeral,
        is_in_multi: false,
        has_details: false,
        slice_bytes: 80_000,
        ..Query::random(&mut Random::new(0))
    };
    let mut list = |world: &mut World| {
        let (version, mut unfinished) = (world.tree.create_version(), None);
        let (slices, frame) =
            (1..).find_map(|at| Some((at, query.step(&version, &mut cache, &mut unfinished)?))).unwrap();
        assert_eq!(query.decode(&frame), query.expected(&world.model));
        slices
    };
    assert!(list(&mut world) > 3);
    world.create("/a/new", Some(SessionId(1)));
    assert_eq!(list(&mut world), 1);
    world.set_reader("/a/7", Some("eve:x"));
    assert_eq!(list(&mut world), 1);
}
