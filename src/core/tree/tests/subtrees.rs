//! Tests of the subtree totals. The tree keeps these totals so that no request has to count the znodes of a large
//! subtree.

use super::super::subtrees::LARGE;
use super::*;
use crate::wire::error_code::ErrorCode;
use crate::wire::txn::SubTxn;

fn apply(tree: &mut Tree, op: OpCode, txn: &Txn<'_>) {
    let zxid = tree.view().zxid().0 + 1;
    assert_eq!(tree.apply(&header(op, zxid), txn, &mut Vec::new()).err, ErrorCode::OK);
}

fn add(tree: &mut Tree, path: &str, data: &[u8]) {
    apply(tree, OpCode::CREATE2, &create(path, data, CreateKind::Persistent, -1));
}

fn delete(tree: &mut Tree, path: &str) {
    apply(tree, OpCode::DELETE, &Txn::Delete { path: path.into() });
}

/// A tree in which `/a/b` needs one more child to count as a large subtree.
fn grown() -> Tree {
    let mut tree = Tree::new(OPTIONS);
    ["/a", "/a/b", "/zookeeper/quota/a"].iter().for_each(|path| add(&mut tree, path, b""));
    (1..LARGE).for_each(|number| add(&mut tree, &format!("/a/b/{number}"), b"123"));
    tree
}

/// The descendant counts that the view stores for large subtrees. A reader gets them without visiting any descendant.
fn large(view: &View) -> BTreeSet<u32> {
    view.large.iter().map(|large| large.count).collect()
}

/// Counting a large subtree or creating a quota must not visit the descendants. To prove this, the test removes the
/// children of `/a/b` from the znode map, but leaves them listed in their parent. Any code that visited them would
/// panic.
#[test]
fn a_new_quota_and_a_large_count_visit_no_descendant() {
    let mut tree = grown();
    for number in 1..LARGE {
        assert!(tree.head.nodes.remove(&mut tree.heap, &format!("/a/b/{number}")));
    }
    assert_eq!(tree.view().all_children_number("/a"), LARGE as usize);
    add(&mut tree, "/zookeeper/quota/a/zookeeper_stats", b"");
    let stats = tree.view().znode("/zookeeper/quota/a/zookeeper_stats").and_then(Znode::data);
    assert_eq!(stats, Some(format!("count={},bytes={}", LARGE + 1, 3 * (LARGE - 1)).as_bytes()));
}

#[test]
fn each_version_has_the_counts_of_its_large_subtrees() {
    let mut tree = grown();
    let first = tree.create_version();
    add(&mut tree, "/a/b/1/x", b"");
    let second = tree.create_version();
    ["/a/b/1/x", "/a/b/1"].iter().for_each(|path| delete(&mut tree, path));
    let counts = |view: &View| ["/a", "/a/b"].map(|path| view.all_children_number(path) as u32);
    assert_eq!((counts(&first), large(&first)), ([LARGE, LARGE - 1], [LARGE].into()));
    assert_eq!((counts(&second), large(&second)), ([LARGE + 1, LARGE], [LARGE + 1, LARGE].into()));
    assert_eq!((counts(tree.view()), large(tree.view())), ([LARGE - 1, LARGE - 2], [].into()));
    check_totals(&tree);
    tree.rewind(&second);
    assert_eq!(large(tree.view()), large(&second));
    check_totals(&tree);

    let mut loader = Loader::new(OPTIONS);
    let mut part = loader.part();
    second.iter().for_each(|znode| part.add(znode.path(), znode.data(), AclId::OPEN, znode.persisted()));
    loader.insert_part(part).expect("the open ACL is known");
    let loaded = loader.finish_load(second.zxid()).expect("a tree");
    assert_eq!(large(loaded.view()), large(&second));
    check_totals(&loaded);
}

#[test]
fn a_few_znodes_with_long_paths_are_a_large_subtree() {
    let mut tree = Tree::new(OPTIONS);
    add(&mut tree, "/a", b"");
    let paths: Vec<_> = (0..3).map(|number| format!("/a/{number}{}", "x".repeat(400_000))).collect();
    paths.iter().for_each(|path| add(&mut tree, path, b""));
    let version = tree.create_version();
    assert_eq!(large(&version), [3].into());
    delete(&mut tree, &paths[0]);
    assert_eq!(large(tree.view()), [].into());
    tree.rewind(&version);
    check_totals(&tree);
    add(&mut tree, "/a/b", b"");
    assert_eq!(large(tree.view()), [4].into());
}

#[test]
fn large_counts_are_right_after_a_multi() {
    let mut tree = grown();
    let adding = |path| SubTxn { op: OpCode::CREATE2, txn: create(path, b"", CreateKind::Persistent, -1) };
    let deleting = |path: &'static str| SubTxn { op: OpCode::DELETE, txn: Txn::Delete { path: path.into() } };
    let multis = [
        vec![adding("/a/b/x"), adding("/a/c"), deleting("/a/b/x"), deleting("/a/b/1")],
        vec![adding("/a/b/x"), adding("/a/b/y"), adding("/a/b/y/z")],
        vec![adding("/a/d"), adding("/a/b/z"), deleting("/a/b/x")],
        vec![deleting("/a/b/2"), adding("/a/e")],
        ["/a/b/3", "/a/c", "/a/b/4", "/a/d", "/a/e"].map(deleting).into(),
    ];
    for subs in multis {
        apply(&mut tree, OpCode::MULTI, &Txn::Multi(subs));
        check_totals(&tree);
    }
    assert_eq!(large(tree.view()), [].into());
}

#[test]
fn a_rewind_visits_few_znodes_and_undoes_the_reuse_of_totals() {
    let mut tree = grown();
    ["/a/b/1/x", "/c"].iter().for_each(|path| add(&mut tree, path, b"12345"));
    let (version, totals) = (tree.create_version(), tree.subtrees.len());
    delete(&mut tree, "/a/b/1/x");
    add(&mut tree, "/c/y", b"1");
    assert_eq!(tree.subtrees.len(), totals);
    let (gone, back) = tree.head.nodes.differences(&version.nodes);
    assert!(gone.len() + back.len() < 200, "{} and {} znodes for four changed ones", gone.len(), back.len());
    tree.rewind(&version);
    check_totals(&tree);
    add(&mut tree, "/a/b/1/z", b"12");
    add(&mut tree, "/c/y", b"1");
    check_totals(&tree);
}
