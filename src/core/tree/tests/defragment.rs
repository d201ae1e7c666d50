//! Tests when a pass of defragmentation begins, what it moves, and what it waits for.

use super::load::grown;
use super::*;

const STEP_BYTES: u64 = 1000;

/// Deletes the znodes below and at `/family0` to `/family{count}`.
fn delete_families(tree: &mut Tree, count: usize) {
    for path in (0..count).flat_map(|number| [format!("/family{number}/child-of-{number}"), format!("/family{number}")])
    {
        let header = header(OpCode::DELETE, tree.view().zxid().0 + 1);
        tree.apply(&header, &Txn::Delete { path: path.into() }, &mut Vec::new());
    }
}

/// Returns the number of steps.
fn finish_pass(tree: &mut Tree) -> usize {
    std::iter::repeat_with(|| {
        tree.create_version();
        tree.reclaim(usize::MAX);
        tree.defragment(STEP_BYTES)
    })
    .take_while(|step| *step == Defragmentation::Moved)
    .count()
}

/// The addresses of all paths, also those in the indexes, and of all data.
fn addresses(view: &View) -> BTreeSet<*const u8> {
    let ephemerals = view.ephemeral_sessions().flat_map(|session| view.ephemerals(session));
    let listed = view.containers().chain(view.ttls()).chain(view.nearly_full.iter().map(|listed| &listed.0));
    let paths = view.iter().flat_map(|znode| znode.child_paths().chain([&**znode.path()]));
    let data = view.iter().filter_map(Znode::data).filter(|data| !data.is_empty());
    paths
        .chain(ephemerals)
        .chain(listed.map(|path| &**path))
        .map(str::as_bytes)
        .chain(data)
        .map(<[u8]>::as_ptr)
        .collect()
}

#[test]
fn a_pass_begins_once_the_tree_has_lost_a_quarter() {
    let mut tree = grown();
    assert_eq!(finish_pass(&mut tree), 0);
    delete_families(&mut tree, 300);
    assert_eq!(finish_pass(&mut tree), 0);
    delete_families(&mut tree, 500);
    assert_eq!(tree.defragment(64 << 10), Defragmentation::Idle, "that is too little for such large steps");
    assert!(finish_pass(&mut tree) > 100);
    assert_eq!(finish_pass(&mut tree), 0);
}

#[test]
fn a_pass_keeps_no_old_path_and_no_old_data() {
    let mut tree = grown();
    let full = create("/wide/last", b"", CreateKind::Persistent, SEQUENCE_HIGH);
    tree.apply(&header(OpCode::CREATE, 10_000), &full, &mut Vec::new());
    assert_eq!((tree.view().nearly_full().count(), finish_pass(&mut tree)), (1, 0));
    delete_families(&mut tree, 500);
    // With these clones, the allocator cannot reuse the old addresses. The parent of a built-in znode has its own copy
    // of that path.
    let children = tree.view().iter().flat_map(|znode| znode.children.iter().map(|child| child.0.clone()));
    let paths: Vec<_> = tree.view().iter().map(|znode| znode.path.clone()).chain(children).collect();
    let data: Vec<_> = tree.view().iter().filter_map(|znode| znode.data.clone()).collect();
    let held = paths.iter().map(|path| path.as_ptr()).chain(data.iter().map(|data| data.as_ptr())).collect();
    let (old, digest) = (addresses(tree.view()), tree.view().digest());
    assert!(old.is_subset(&held), "the allocator could reuse an old address");
    finish_pass(&mut tree);
    let new = addresses(tree.view());
    assert!(new.is_disjoint(&old));
    let blocks = tree.view().iter().map(|znode| 1 + usize::from(znode.data_len() > 0)).sum::<usize>();
    assert_eq!((new.len(), tree.view().digest()), (blocks, digest), "the indexes share the paths");
    check(tree.view());
    check_totals(&tree);
}

#[test]
fn a_pass_waits_for_a_reader_of_the_originals() {
    let mut tree = grown();
    assert_eq!(finish_pass(&mut tree), 0);
    delete_families(&mut tree, 500);
    let snapshot = tree.create_version();
    assert_eq!((finish_pass(&mut tree), tree.defragment(STEP_BYTES)), (1, Defragmentation::Waiting));
    check(&snapshot);
    drop(snapshot);
    assert!(finish_pass(&mut tree) > 100);
}

#[test]
fn deletes_in_the_log_after_a_snapshot_count() {
    let (source, mut loader) = (grown(), Loader::new(OPTIONS));
    let mut part = loader.part();
    source.view().iter().for_each(|znode| part.add(znode.path(), znode.data(), AclId::OPEN, znode.persisted()));
    loader.insert_part(part).expect("the open ACL is known");
    let mut tree = loader.finish_load(source.view().zxid()).expect("a tree");
    delete_families(&mut tree, 500);
    assert!(finish_pass(&mut tree) > 100);
}
