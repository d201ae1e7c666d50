//! A sorted index of an ACL, so that a permission check needs a binary search per identity instead of a scan.
//!
//! A scan would be too slow: clients may store ACLs with tens of thousands of entries. An ACL is also checked again for
//! every operation of a `multi` and for every watch event.

use super::ip_range::IpRange;
use crate::wire::acl::{AclList, Perms};

/// The scheme whose ids are IP address ranges, which are matched by prefix instead of by name.
const IP: &str = "ip";

/// The index of one ACL. It does not hold the ACL's bytes, so calls must pass the ACL that it was built from.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct AclIndex {
    /// The permissions of each identity (a scheme and an id) in the ACL, sorted by identity. Identities of the `ip`
    /// scheme are left out.
    ///
    /// The `u32` is the byte offset of an ACL entry that names the identity. The `Perms` combine the permissions of all
    /// entries for that identity.
    named: Box<[(u32, Perms)]>,
    ranges: Box<[(IpRange, Perms)]>,
}

impl AclIndex {
    pub(super) fn new(list: &AclList<'_>) -> Self {
        let (mut named, mut ranges) = (Vec::new(), Vec::new());
        for (at, acl) in list.places() {
            if acl.id.scheme != IP {
                named.push((at, acl.perms));
            } else if let Some(range) = IpRange::parse(&acl.id.id) {
                ranges.push((range, acl.perms));
            }
        }
        let name = |at: u32| list.name_at(at);
        named.sort_unstable_by(|(one, _), (other, _)| name(*one).cmp(&name(*other)));
        ranges.sort_unstable_by_key(|(range, _)| *range);
        Self {
            named: united(named, |one, other| name(*one) == name(*other)),
            ranges: united(ranges, |one, other| one == other),
        }
    }

    /// The permissions granted to an id of any scheme except `ip`.
    pub(super) fn of_name(&self, list: &AclList<'_>, scheme: &str, id: &str) -> Perms {
        let wanted = (scheme.as_bytes(), id.as_bytes());
        let found = self.named.binary_search_by(|(at, _)| list.name_at(*at).cmp(&wanted));
        found.map_or(Perms(0), |at| self.named[at].1)
    }

    /// The union of the permissions granted to all ids of a scheme.
    pub(super) fn of_scheme(&self, list: &AclList<'_>, scheme: &str) -> Perms {
        self.names(list, scheme).fold(Perms(0), |all, (_, perms)| all | perms)
    }

    /// The number of distinct ids in schemes other than `ip`.
    pub(super) const fn names_len(&self) -> usize {
        self.named.len()
    }

    /// The ids of `scheme` in sorted order, with their permissions. Do not use this for the `ip` scheme, which is
    /// indexed separately.
    pub(super) fn names<'l>(&self, list: &'l AclList<'_>, scheme: &str) -> impl Iterator<Item = (&'l [u8], Perms)> {
        let from = self.named.partition_point(|(at, _)| list.name_at(*at).0 < scheme.as_bytes());
        let named = self.named[from..].iter().map(|(at, perms)| (list.name_at(*at), *perms));
        named.take_while(|((of, _), _)| *of == scheme.as_bytes()).map(|((_, id), perms)| (id, perms))
    }

    /// The permissions granted to a client at this address.
    pub(super) fn of_address(&self, address: &str) -> Perms {
        if self.ranges.is_empty() {
            return Perms(0);
        }
        let Some(address) = IpRange::parse_address(address) else { return Perms(0) };
        address.find_in(&self.ranges).fold(Perms(0), |all, perms| all | *perms)
    }
}

/// Merges adjacent entries for which `is_same` is true. The merged entry gets the permissions of all of them.
fn united<T>(mut entries: Vec<(T, Perms)>, is_same: impl Fn(&T, &T) -> bool) -> Box<[(T, Perms)]> {
    entries.dedup_by(|next, kept| {
        let is_same = is_same(&next.0, &kept.0);
        if is_same {
            kept.1 = kept.1 | next.1;
        }
        is_same
    });
    entries.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::acl::{Acl, Id};

    fn list(entries: &[(i32, &'static str, &'static str)]) -> AclList<'static> {
        let entries: Vec<Acl<'_>> =
            entries.iter().map(|(perms, scheme, id)| Acl { perms: Perms(*perms), id: Id::new(*scheme, *id) }).collect();
        AclList::from_entries(entries.iter())
    }

    #[test]
    fn permissions_of_all_matching_acl_entries_are_combined() {
        let list = list(&[
            (1, "digest", "b:x"),
            (2, "sasl", "b:x"),
            (4, "digest", "a:x"),
            (8, "digest", "b:x"),
            (1, "ip", "10.0.0.0/8"),
            (2, "ip", "10.1.0.0/16"),
            (4, "ip", "10.9.9.9/8"),
            (8, "ip", "::/0"),
            (16, "ip", "nonsense"),
        ]);
        let index = AclIndex::new(&list);
        let named = |scheme, id| index.of_name(&list, scheme, id).0;
        assert_eq!((named("digest", "b:x"), named("digest", "a:x"), named("sasl", "b:x")), (9, 4, 2));
        assert_eq!((named("digest", "b"), named("digest", "c:x"), named("", "")), (0, 0, 0));
        assert_eq!((index.of_scheme(&list, "digest").0, index.of_scheme(&list, "diges").0), (13, 0));
        let at = |address| index.of_address(address).0;
        assert_eq!((at("10.1.2.3"), at("10.2.2.3"), at("11.1.2.3"), at("0:0:0:0:0:0:0:1"), at("x")), (7, 5, 0, 8, 0));
    }
}
