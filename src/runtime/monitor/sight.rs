//! The one rule for the names of znodes in reports: a reader sees those that it could find by listing children from the
//! root on. A path with a hidden part ends with `/*`.

use std::borrow::Cow;

use zoo_core::pipeline::{acl, auth};
use zoo_core::tree::View;
use zoo_core::wire::acl::{Id, Perms};

/// What one reader may see of the tree.
#[derive(Clone, Copy)]
pub struct Sight<'a> {
    /// `None` if this server's copy of the ACLs may be outdated. Every name is hidden then.
    pub view: Option<&'a View>,
    /// The reader's identities. A stranger has none.
    pub identities: &'a [Id<'a>],
    /// The server's rules for ACLs.
    pub options: &'a auth::Options,
}

impl Sight<'_> {
    /// Whether the reader may see the names below `path`.
    pub fn may_list(&self, path: &str) -> bool {
        let Some(view) = self.view else { return false };
        match view.znode(path) {
            Some(znode) => acl::check(view.acl(znode.acl_id()), Perms::READ, self.identities, self.options).is_ok(),
            // It may have had any ACL.
            None => self.options.skip_acl || self.identities.iter().any(|id| id.scheme == "super"),
        }
    }

    /// The start of `path`, up to the first hidden name.
    pub fn visible_part<'p>(&self, path: &'p str) -> &'p str {
        let hidden = path.match_indices('/').find(|(at, _)| !self.may_list(&path[..1.max(*at)]));
        hidden.map_or(path, |(at, _)| &path[..=at])
    }

    /// `path` as a report shows it.
    pub fn shown<'p>(&self, path: &'p str) -> Cow<'p, str> {
        let part = self.visible_part(path);
        if part.len() == path.len() { path.into() } else { format!("{part}*").into() }
    }

    /// Like [`Self::shown`], for many paths. It does not check again the ancestors that a path shares with the last one.
    pub fn show_each<'p>(&self) -> impl FnMut(&'p str) -> Cow<'p, str> {
        // The reader may list each znode that ends before a slash of this text.
        let mut checked = "";
        move |path| {
            if path.strip_prefix(checked).is_some_and(|name| !name.contains('/')) {
                return path.into();
            }
            let known = checked.bytes().zip(path.bytes()).take_while(|(one, other)| one == other).count();
            let mut slashes = (known..path.len()).filter(|at| path.as_bytes()[*at] == b'/');
            let is_hidden = slashes.any(|at| !self.may_list(&path[..1.max(at)]));
            if is_hidden {
                return self.shown(path);
            }
            checked = &path[..path.bytes().rposition(|byte| byte == b'/').map_or(0, |at| at + 1)];
            path.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use zoo_core::ids::{SessionId, Zxid};
    use zoo_core::time::WallTime;
    use zoo_core::tree::{Options, Tree};
    use zoo_core::wire::acl::{Acl, AclList};
    use zoo_core::wire::op::OpCode;
    use zoo_core::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader};

    use super::*;

    #[test]
    fn an_earlier_path_never_reveals_a_later_one() {
        let mut tree = Tree::new(Options::default());
        let private = AclList::from_entries([Acl { perms: Perms::ALL, id: Id::new("digest", "a:b") }].iter());
        for (zxid, path) in (1..).zip(["/a", "/ab", "/a/b", "/a/bc", "/ab/c", "/ä"]) {
            let acl = if matches!(path, "/ab" | "/a/b") { private.clone() } else { AclList::OPEN };
            let create =
                CreateTxn { path: path.into(), data: None, acl, kind: CreateKind::Persistent, parent_cversion: -1 };
            let header =
                TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(zxid), time: WallTime(0), op: OpCode::CREATE };
            tree.apply(&header, &Txn::Create(create), &mut Vec::new());
        }
        let paths =
            ["", "a", "/", "/a", "/a/", "/a/x", "/ab/x", "/ab/c/x", "/a/b/x", "/a/bc/x", "/a//x", "/ä/x", "/ö/x"];
        for view in [Some(tree.view()), None] {
            let sight = Sight { view, identities: &[], options: &auth::Options::default() };
            for (first, second) in paths.into_iter().flat_map(|first| paths.map(|second| (first, second))) {
                let order = [first, second, first];
                assert_eq!(order.map(sight.show_each()), order.map(|path| sight.shown(path)));
            }
        }
    }
}
