//! Writes the names of a list, portion by portion. It copies those that the [cache](super::cache) has.

use smallvec::SmallVec;

use super::Answer;
use super::cache::{Encoded, Key, OpenList};
use super::draft::{Draft, LEN_BYTES, LOOKUP_BYTES};
use crate::tree::{AclId, Listing, Portion, Znode};
use crate::wire::acl::Perms;
use crate::wire::error_code::ErrorCode;
use crate::wire::jute::Put;
use crate::wire::keeper::Filter;

/// A slice may do this part of its work in addition, to finish a portion. Only whole portions are cached.
const OVERRUN_DIVISOR: usize = 4;

/// Which names a list has.
#[derive(Clone, Copy)]
pub(super) enum Selection<'a> {
    Children(&'a Znode, Filter),
    /// The paths of the client's ephemerals that have this prefix.
    Ephemerals(&'a str),
}

/// A position in a list.
#[derive(Default)]
pub(super) struct Place {
    portion: usize,
    /// The number of its paths that are done.
    done: usize,
}

/// What some paths of a portion have added to the list.
#[derive(Default)]
struct Written {
    paths: usize,
    names: usize,
    /// The ACLs of the children that a filter has looked at.
    acls: SmallVec<AclId, 4>,
}

/// Where the name begins in the path of a child of `parent`.
pub(super) fn name_start(parent: &Znode) -> usize {
    parent.path().trim_end_matches('/').len() + 1
}

pub(super) fn passes(filter: Filter, child: &Znode) -> bool {
    filter == Filter::All || child.is_ephemeral() == (filter == Filter::Ephemeral)
}

impl Answer<'_> {
    /// Appends the names from `place` on, or one slice of them, and adds their number to `count`. Returns whether the
    /// list is complete.
    pub(super) fn names(
        &mut self,
        selection: Selection<'_>,
        place: &mut Place,
        count: &mut usize,
        draft: &mut Draft<'_>,
    ) -> Result<bool, ErrorCode> {
        let (view, session) = (self.view, self.requester.session);
        let (listing, key) = match selection {
            Selection::Children(parent, filter) => (
                view.list_children(parent),
                Some(Key { hash: view.hash(parent.path().as_bytes()), filter: filter as u8 }),
            ),
            Selection::Ephemerals(prefix) => {
                let key = Key { hash: view.hash(&session.0.to_be_bytes()), filter: Filter::All as u8 };
                (view.list_ephemerals(session), prefix.is_empty().then_some(key))
            }
        };
        let mut lists = self.lists.take();
        let cached = lists.as_deref_mut().zip(key);
        let cached = cached.and_then(|(lists, key)| lists.open(key, listing.count(), listing.portions()));
        let result = self.portions(selection, listing, cached, place, count, draft);
        self.lists = lists;
        result
    }

    fn portions(
        &self,
        selection: Selection<'_>,
        listing: Listing<'_>,
        mut cached: Option<OpenList<'_>>,
        place: &mut Place,
        count: &mut usize,
        draft: &mut Draft<'_>,
    ) -> Result<bool, ErrorCode> {
        let (portions, overrun, mut paths) = (listing.portions(), draft.left() / OVERRUN_DIVISOR, Portion::new());
        loop {
            let (index, work_max) = (place.portion, draft.left().saturating_add(overrun));
            let stamp = if cached.is_some() && place.done == 0 { listing.stamp(index) } else { None };
            let found = cached.as_ref().zip(stamp).and_then(|(cached, stamp)| cached.get(index, stamp));
            if let Some(encoded) = found.filter(|encoded| encoded.names.len() <= work_max) {
                self.check_acls(&encoded.acls)?;
                draft.spend((1 + encoded.acls.len()) * LOOKUP_BYTES);
                draft.out.extend_from_slice(&encoded.names);
                draft.omitted += encoded.omitted;
                *count += encoded.count;
            } else {
                listing.read(index, &mut paths);
                let (start, omitted) = (draft.out.len(), draft.omitted);
                let Written { paths: done, names, acls } = self.write(selection, &paths, place.done, work_max, draft);
                self.check_acls(&acls)?;
                *count += names;
                place.done += done;
                if place.done < paths.len() {
                    return Ok(false);
                }
                if let Some((cached, stamp)) = cached.as_mut().zip(stamp) {
                    let omitted = draft.omitted - omitted;
                    cached.put(index, Encoded { stamp, names: draft.out[start..].into(), count: names, omitted, acls });
                }
            }
            *place = Place { portion: index + 1, done: 0 };
            if place.portion == portions || draft.left() == 0 {
                return Ok(place.portion == portions);
            }
        }
    }

    /// Even a filter tells something about a child that `exists` would not tell a client who may not read it.
    fn check_acls(&self, acls: &[AclId]) -> Result<(), ErrorCode> {
        let (identities, options) = (self.requester.identities, self.options);
        acls.iter().try_for_each(|acl| self.check_cache.check(self.view.acl(*acl), Perms::READ, identities, options))
    }

    /// Appends the names of `paths` from the index `from` on, until that has taken `work_max`. Handles at least one.
    fn write(
        &self,
        selection: Selection<'_>,
        paths: &Portion<'_>,
        from: usize,
        work_max: usize,
        draft: &mut Draft<'_>,
    ) -> Written {
        let (mut written, mut work, paths) = (Written::default(), 0, paths[from..].iter().map(|path| &***path));
        let (prefix, start, filter) = match selection {
            Selection::Children(parent, filter) => ("", name_start(parent), filter),
            Selection::Ephemerals(prefix) => (prefix, 0, Filter::All),
        };
        if filter == Filter::All {
            for path in paths {
                let name = &path.as_bytes()[start..];
                if prefix.is_empty() || path.starts_with(prefix) {
                    draft.out.put_buffer(Some(name));
                    written.names += 1;
                } else {
                    draft.spend(LEN_BYTES + name.len());
                }
                (written.paths, work) = (written.paths + 1, work + LEN_BYTES + name.len());
                if work >= work_max {
                    break;
                }
            }
            return written;
        }
        for path in self.view.prefetching(paths) {
            let child =
                self.view.znode(path).unwrap_or_else(|| panic!("{path} is listed as a child but does not exist"));
            let name = &path[start..];
            draft.spend_on_lookup(path);
            if !written.acls.contains(&child.acl_id()) {
                written.acls.push(child.acl_id());
            }
            if passes(filter, child) {
                draft.out.put_ustring(name);
                written.names += 1;
            } else {
                draft.omitted += LEN_BYTES + name.len();
            }
            (written.paths, work) = (written.paths + 1, work + LOOKUP_BYTES + path.len() + LEN_BYTES + name.len());
            if work >= work_max {
                break;
            }
        }
        written
    }
}
