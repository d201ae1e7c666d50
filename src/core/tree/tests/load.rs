//! Tests bulk loading of a tree. The tests build a tree with transactions, and then load a copy of it in parts. The two
//! trees must be equal, no matter how the parts are split. They must also behave the same afterwards.

use super::rules::World;
use super::*;

const ZNODES: i64 = 3_000;

/// Builds a tree with znodes of every kind: a parent with many children, a deep path, many parents with few children,
/// and sessions with several ephemerals.
pub(super) fn grown() -> Tree {
    let mut tree = Tree::new(OPTIONS);
    let mut changes = Vec::new();
    let mut zxid = 0;
    let mut apply = |tree: &mut Tree, path: &str, kind| {
        zxid += 1;
        let op = match kind {
            CreateKind::Persistent | CreateKind::Ephemeral => OpCode::CREATE2,
            CreateKind::Container => OpCode::CREATE_CONTAINER,
            CreateKind::Ttl(_) => OpCode::CREATE_TTL,
        };
        let header = TxnHeader { session: SessionId(1 + zxid % 3), ..header(op, zxid) };
        let acl = if zxid % 5 == 0 { AclList::READ_ONLY } else { AclList::OPEN };
        let data = (zxid % 7 > 0).then_some(path.as_bytes());
        let txn = Txn::Create(CreateTxn { path: path.into(), data, acl, kind, parent_cversion: -1 });
        let applied = tree.apply(&header, &txn, &mut changes);
        assert_eq!(applied.err, crate::wire::error_code::ErrorCode::OK, "{path}");
    };
    apply(&mut tree, "/wide", CreateKind::Persistent);
    let mut deep = String::new();
    for number in 0..ZNODES / 3 {
        let kind = match number % 11 {
            0 => CreateKind::Ephemeral,
            1 => CreateKind::Container,
            2 => CreateKind::Ttl(number),
            _ => CreateKind::Persistent,
        };
        apply(&mut tree, &format!("/wide/n{number:07}"), kind);
        apply(&mut tree, &format!("/family{number}"), CreateKind::Persistent);
        apply(&mut tree, &format!("/family{number}/child-of-{number}"), kind);
        if number % 20 == 0 {
            deep.push_str("/d");
            apply(&mut tree, &deep, CreateKind::Persistent);
        }
    }
    tree
}

/// The path and the child names of each znode, in iteration order.
fn walk(view: &View) -> Vec<(String, Vec<String>)> {
    let children = |znode: &Znode| znode.children().map(str::to_owned).collect();
    view.iter().map(|znode| (znode.path().to_string(), children(znode))).collect()
}

/// Inserts a view's ACLs into the loader. Returns a map from the view's ACL ids to the loader's.
fn enter_lists(view: &View, loader: &mut Loader) -> BTreeMap<AclId, AclId> {
    let listed = view.acls().map(|(id, entry)| (id, loader.insert_acl(&entry.list)));
    listed.chain([(AclId::OPEN, AclId::OPEN)]).collect()
}

fn assert_same_znodes(ours: &View, theirs: &View, paths: &[&str]) {
    for path in paths {
        let (one, other) = (ours.znode(path).expect("loaded"), theirs.znode(path).expect("in the source"));
        assert_eq!((one.stat(), one.data()), (other.stat(), other.data()), "{path}");
        assert_eq!(ours.acl(one.acl_id()), theirs.acl(other.acl_id()), "{path}");
    }
}

#[test]
fn loading_in_parts_yields_the_same_tree() {
    let tree = grown();
    let view = tree.view();
    let mut paths: Vec<&str> = view.iter().map(|znode| &**znode.path()).collect();
    let mut first = None;
    for parts in [1, 2, 5] {
        for hash_seed in [7, 8] {
            let mut loader = Loader::new(Options { hash_seed, ..OPTIONS });
            let lists = enter_lists(view, &mut loader);
            paths.rotate_left(parts * 100 + 1);
            let mut made: Vec<Part> = (0..parts).map(|_| loader.part()).collect();
            for (number, path) in paths.iter().enumerate() {
                let znode = view.znode(path).expect("a path of the view");
                let part = &mut made[number / 3 % parts];
                part.add(path, znode.data(), lists[&znode.acl_id()], znode.persisted());
            }
            assert_eq!(made.iter().map(Part::len).sum::<usize>(), paths.len());
            made.into_iter().for_each(|part| loader.insert_part(part).expect("the part's ACLs are known"));
            let loaded = loader.finish_load_by(view.zxid(), &|work| (0..parts).for_each(|_| work()));
            let mut loaded = loaded.expect("a tree");
            check(loaded.view());
            check_totals(&loaded);
            assert_eq!(loaded.view().digest(), view.digest());
            assert_eq!(loaded.view().approximate_data_size(), view.approximate_data_size());
            assert_same_znodes(loaded.view(), view, &paths);
            if hash_seed == 7 {
                let walked = walk(loaded.view());
                assert_eq!(*first.get_or_insert_with(|| walked.clone()), walked, "order differs with {parts} parts");
            }

            // The loaded tree applies and rewinds transactions like any other tree.
            let before = (loaded.view().digest(), loaded.view().node_count());
            let version = loaded.create_version();
            let mut changes = Vec::new();
            for (number, path) in paths.iter().enumerate().filter(|(_, path)| path.starts_with("/family")) {
                let txn = match number % 3 {
                    0 => Txn::Delete { path: (*path).into() },
                    1 => Txn::SetData { path: (*path).into(), data: Some(b"new"), version: 1 },
                    _ => Txn::SetAcl { path: (*path).into(), acl: AclList::READ_ONLY, version: 1 },
                };
                let op = [OpCode::DELETE, OpCode::SET_DATA, OpCode::SET_ACL][number % 3];
                loaded.apply(&header(op, 100_000 + number as i64), &txn, &mut changes);
            }
            let closed = Txn::CloseSession { paths: None };
            let close = TxnHeader { session: SessionId(1), ..header(OpCode::CLOSE_SESSION, 200_000) };
            loaded.apply(&close, &closed, &mut changes);
            check(loaded.view());
            check(&version);
            loaded.rewind(&version);
            check_totals(&loaded);
            check(loaded.view());
            assert_eq!((loaded.view().digest(), loaded.view().node_count()), before);
        }
    }
}

/// Builds a copy of `view` with a `Loader`, adding the znodes in the order of `paths`.
fn reload(view: &View, paths: &[&str]) -> Result<Tree, LoadError> {
    let mut loader = Loader::new(Options { hash_seed: 99, ..OPTIONS });
    loader.insert_acl(&AclList::from_entries([].iter()));
    let lists = enter_lists(view, &mut loader);
    let mut part = loader.part();
    for path in paths {
        let znode = view.znode(path).expect("a path of the view");
        let path = if *path == "/" { "" } else { path };
        part.add(path, znode.data(), lists[&znode.acl_id()], znode.persisted());
    }
    loader.insert_part(part)?;
    loader.finish_load(view.zxid())
}

#[test]
fn a_tree_is_loaded_from_its_znodes_in_any_order() {
    let mut world = World::new();
    world.create("/a", "12345");
    world.create("/zookeeper/quota/a", "");
    world.create("/zookeeper/quota/a/zookeeper_limits", "count=5");
    world.create("/zookeeper/quota/a/zookeeper_stats", "");
    world.create_kind("/a/e", "1", CreateKind::Ephemeral);
    world.create_kind("/c", "", CreateKind::Container);
    world.create_kind("/c/t", "", CreateKind::Ttl(3));
    world.apply(OpCode::SET_ACL, &Txn::SetAcl { path: "/c".into(), acl: AclList::READ_ONLY, version: 4 });
    world.apply(OpCode::SET_DATA, &Txn::SetData { path: "/a".into(), data: None, version: 9 });
    let view = world.tree.view();
    let mut paths: Vec<&str> = view.iter().map(|znode| &**znode.path()).collect();
    for order in 0..2 {
        paths.sort_unstable();
        if order == 1 {
            paths.reverse();
        }
        let tree = reload(view, &paths).expect("a tree");
        check(tree.view());
        assert_eq!(tree.view().digest(), view.digest());
        assert_eq!(tree.view().zxid(), view.zxid());
        assert_eq!(tree.view().node_count(), view.node_count());
        assert_same_znodes(tree.view(), view, &paths);
        assert_eq!(tree.view().quota_for("/a"), Some("/a"));
    }
}

#[test]
fn znodes_that_do_not_form_a_tree_fail_to_load() {
    let mut world = World::new();
    world.create("/a", "");
    world.create("/a/b", "");
    let view = world.tree.view();
    let error = |paths: &[&str]| reload(view, paths).err().map(|error| error.to_string());
    assert_eq!(error(&[]).as_deref(), Some("the root znode is missing"));
    assert_eq!(error(&["/a/b", "/"]).as_deref(), Some("the znode /a/b has no parent"));
    assert_eq!(error(&["/", "/a", "/a"]).as_deref(), Some("the znode /a appears twice"));
}

#[test]
fn parts_that_do_not_form_a_tree_fail_to_load() {
    let stat = StatPersisted::default();
    let load = |paths: &[&[&str]], list: AclId| {
        let mut loader = Loader::new(OPTIONS);
        for paths in paths {
            let mut part = loader.part();
            paths.iter().for_each(|path| part.add(path, None, list, stat));
            loader.insert_part(part)?;
        }
        loader.finish_load(Zxid(1))
    };
    let error = |paths| load(paths, AclId::OPEN).err().map(|error| error.to_string());
    assert_eq!(error(&[&["/", "/a"], &["/a/b"]]), None);
    assert_eq!(error(&[&[], &["/a"]]).as_deref(), Some("the root znode is missing"));
    assert_eq!(error(&[&["/", "/a"], &["/b", "/a"]]).as_deref(), Some("the znode /a appears twice"));
    assert_eq!(error(&[&["/", "/a"], &["/b/c"]]).as_deref(), Some("the znode /b/c has no parent"));
    assert_eq!(error(&[&["/", "/a"], &["/a/", "/b"]]).as_deref(), Some("the znode /a/ has no parent"));
    assert_eq!(error(&[&["/", "nowhere"]]).as_deref(), Some("the znode nowhere has no parent"));
    let unknown = load(&[&["/"]], AclId(3)).err();
    assert_eq!(unknown, Some(LoadError::UnknownAcl("/".into())));
}

#[test]
fn nearly_full_znodes_are_listed_after_every_change_a_load_and_a_rewind() {
    let (mut tree, long) = (Tree::new(OPTIONS), format!("/list/{}", "x".repeat(LIST_BYTES_HIGH - 9)));
    let apply = |tree: &mut Tree, op, txn: Txn<'_>| {
        tree.apply(&header(op, tree.view().zxid().0 + 1), &txn, &mut Vec::new());
        check(tree.view());
        tree.view().nearly_full().count()
    };
    let creates = [("/list", -1), (&long, -1), ("/list/a", -1), ("/count", -1), ("/count/a", SEQUENCE_HIGH)];
    let new = |(path, cversion)| create(path, b"", CreateKind::Persistent, cversion);
    assert_eq!(creates.map(|path| apply(&mut tree, OpCode::CREATE2, new(path))), [0, 0, 1, 1, 2]);
    let version = tree.create_version();
    let loaded = reload(&version, &Vec::from_iter(version.iter().map(|znode| &**znode.path()))).unwrap();
    check(loaded.view());
    let deletes = ["/list/a", "/count/a", "/count"].map(|path| Txn::Delete { path: path.into() });
    assert_eq!(deletes.map(|txn| apply(&mut tree, OpCode::DELETE, txn)), [1, 1, 0]);
    tree.rewind(&version);
    check(tree.view());
    assert_eq!([tree.view(), loaded.view()].map(|view| view.nearly_full().count()), [2, 2]);
}

#[test]
fn a_znode_is_listed_while_its_data_or_its_children_are_nearly_too_much() {
    let (mut tree, large) = (Tree::new(OPTIONS), vec![0; OPTIONS.value_bytes_high()]);
    let long = format!("/a/{}", "x".repeat(LIST_BYTES_HIGH));
    let set = |data| (OpCode::SET_DATA, Txn::SetData { path: "/a".into(), data: Some(data), version: 1 });
    let new = |path, data| (OpCode::CREATE2, create(path, data, CreateKind::Persistent, -1));
    let delete = |path| (OpCode::DELETE, Txn::Delete { path: std::borrow::Cow::Borrowed(path) });
    let steps = [
        (new("/a", &large), 1),
        (set(&large[1..]), 0),
        (set(&large), 1),
        (new(&long, b""), 1),
        (delete(&long), 1),
        (new(&long, b""), 1),
        (set(b""), 1),
        (delete(&long), 0),
        (set(&large), 1),
        (delete("/a"), 0),
    ];
    for ((op, txn), listed) in steps {
        tree.apply(&header(op, tree.view().zxid().0 + 1), &txn, &mut Vec::new());
        let version = tree.create_version();
        let loaded = reload(&version, &Vec::from_iter(version.iter().map(|znode| &**znode.path()))).unwrap();
        assert_eq!([tree.view(), loaded.view()].map(|view| view.nearly_full().count()), [listed; 2]);
    }
}
