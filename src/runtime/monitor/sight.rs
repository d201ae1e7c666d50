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
}
