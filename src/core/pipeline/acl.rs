//! Access control: the permission check of every operation (Apache's `ZooKeeperServer.checkACL`) and the normalization
//! of the ACL in a request (`PrepRequestProcessor.fixupACL`).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use super::auth::{Options, Scheme, masked_digest};
use crate::tree::AclEntry;
use crate::wire::acl::{Acl, AclList, Id, Perms};
use crate::wire::error_code::ErrorCode;

/// Checks that the ACL grants at least one of the `wanted` permissions to a client with these identities.
///
/// # Errors
/// Returns `NO_AUTH` if the ACL grants none of them.
pub fn check(entry: &AclEntry, wanted: Perms, identities: &[Id<'_>], options: &Options) -> Result<(), ErrorCode> {
    if entry.anyone.intersects(wanted) || options.skip_acl {
        return Ok(());
    }
    check_slow(entry, wanted, identities, options)
}

#[cold]
fn check_slow(entry: &AclEntry, wanted: Perms, identities: &[Id<'_>], options: &Options) -> Result<(), ErrorCode> {
    let is_allowed = |id: &Id<'_>| {
        id.scheme == "super"
            || Scheme::named(&id.scheme, options)
                .is_some_and(|scheme| scheme.allowed(entry, &id.id, options).intersects(wanted))
    };
    if identities.iter().any(is_allowed) { Ok(()) } else { Err(ErrorCode::NO_AUTH) }
}

/// Whether the ACL grants all permissions specifically to the client's identities. Always true for a super user. Unlike
/// [`check`], this ignores `world:anyone` and `skipACL`, which admit every client.
pub fn grants_all_by_name(entry: &AclEntry, identities: &[Id<'_>], options: &Options) -> bool {
    let granted = |id: &Id<'_>| match Scheme::named(&id.scheme, options) {
        _ if id.scheme == "super" => Perms::ALL,
        Some(scheme) => scheme.allowed(entry, &id.id, options),
        None => Perms(0),
    };
    let all = identities.iter().map(granted).fold(Perms(0), |all, perms| all | perms);
    (all | Perms::ALL) == all
}

/// If a client has more identities than this, the results of its permission checks are cached.
pub(super) const FEW_IDENTITIES: usize = 16;

/// Limits how much an ACL grows when it is stored. As in Apache, the server normally replaces each `auth` entry with a
/// copy of all the client's identities.
///
/// If the client has more than `FEW_IDENTITIES` identities, or if they total more than this many bytes, the `auth`
/// entries are first merged into one. The ACL then stores the identities only once.
const SHORT_IDENTITIES_BYTES: usize = 1024;

/// The cached result of a permission check, together with the ACL that was checked. The cache uses the ACL's memory
/// address as its key. Holding the `Arc` keeps the ACL allocated, so that no other ACL can get the same address.
type CachedCheck = (Arc<AclEntry>, Result<(), ErrorCode>);

/// Caches the results of permission checks during one request. A check can be slow, because a client may have a
/// thousand identities. The cache helps because the operations of one request mostly need the same check.
///
/// The cache key is the ACL's memory address together with the wanted permissions. For a client with few identities,
/// the first [`UNCACHED_MAX`] checks allocate nothing. Even those can be slow, if the ids or the ACL are long.
#[derive(Default)]
pub(super) struct CheckCache {
    uncached: Cell<u8>,
    known: RefCell<Option<Box<CachedChecks>>>,
}

/// A request with a single operation needs no more checks than this.
const UNCACHED_MAX: u8 = 4;

struct CachedChecks {
    check_cache: BTreeMap<(*const AclEntry, i32), CachedCheck>,
    sorted: IdentityIndex,
}

impl CheckCache {
    /// Like [`check`], but cached. All calls must be for the same client.
    #[inline]
    pub(super) fn check(
        &self,
        entry: &Arc<AclEntry>,
        wanted: Perms,
        identities: &[Id<'_>],
        options: &Options,
    ) -> Result<(), ErrorCode> {
        if entry.anyone.intersects(wanted) {
            return Ok(());
        }
        self.check_slow(entry, wanted, identities, options)
    }

    #[cold]
    fn check_slow(
        &self,
        entry: &Arc<AclEntry>,
        wanted: Perms,
        identities: &[Id<'_>],
        options: &Options,
    ) -> Result<(), ErrorCode> {
        if identities.len() <= FEW_IDENTITIES && self.uncached.get() < UNCACHED_MAX {
            self.uncached.update(|count| count + 1);
            return check(entry, wanted, identities, options);
        }
        let mut known = self.known.borrow_mut();
        let CachedChecks { check_cache, sorted } = known
            .get_or_insert_with(|| {
                Box::new(CachedChecks { check_cache: BTreeMap::new(), sorted: IdentityIndex::new(identities) })
            })
            .as_mut();
        let verdict = check_cache
            .entry((Arc::as_ptr(entry), wanted.0))
            .or_insert_with(|| (entry.clone(), sorted.check(entry, wanted, identities, options)));
        verdict.1
    }
}

/// A sorted index of a client's identities, which speeds up ACL checks. A client may have a thousand identities, and
/// one request can involve tens of thousands of ACLs.
///
/// Both fields hold positions in the client's identity list. `digests` holds the positions of the digest identities,
/// sorted by id. `others` holds the remaining positions.
struct IdentityIndex {
    digests: Vec<usize>,
    others: Vec<usize>,
}

impl IdentityIndex {
    fn new(identities: &[Id<'_>]) -> Self {
        let (mut digests, others): (Vec<_>, _) =
            (0..identities.len()).partition(|&at| identities[at].scheme == "digest");
        digests.sort_unstable_by(|&one, &other| identities[one].id.cmp(&identities[other].id));
        Self { digests, others }
    }

    fn check(
        &self,
        entry: &AclEntry,
        wanted: Perms,
        identities: &[Id<'_>],
        options: &Options,
    ) -> Result<(), ErrorCode> {
        // Both lists are sorted. Walk the shorter one, and search the longer one.
        if entry.names_len() >= self.digests.len() {
            return check(entry, wanted, identities, options);
        }
        let id_at = |at: usize| identities[at].id.as_bytes();
        let is_allowed = entry.names("digest").any(|(id, perms)| {
            perms.intersects(wanted) && self.digests.binary_search_by(|&at| id_at(at).cmp(id)).is_ok()
        });
        if is_allowed && Scheme::named("digest", options).is_some() || options.skip_acl {
            return Ok(());
        }
        let others: Vec<Id<'_>> = self.others.iter().map(|&at| identities[at].borrowed()).collect();
        check(entry, wanted, &others, options)
    }
}

/// Why an ACL cannot be stored. The client gets INVALID_ACL in both cases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Invalid {
    /// An entry is invalid, or there is none.
    Entries,
    /// The stored ACL would be too large.
    Size,
}

/// Converts the ACL of a request into the ACL to store. Removes duplicates, validates each entry, and replaces `auth`
/// with the client's authenticated identities.
///
/// `hash` is used to find duplicate entries. Clients must not be able to predict its results.
///
/// # Errors
/// If the ACL is invalid, or if the result would exceed `bytes_max`. The limit is needed because a few
/// `auth` entries can expand to gigabytes.
pub fn fixup<'a>(
    list: &AclList<'a>,
    identities: &[Id<'_>],
    options: &Options,
    bytes_max: usize,
    hash: impl Fn(&[u8]) -> u64,
) -> Result<AclList<'a>, Invalid> {
    if *list == AclList::OPEN {
        return Ok(list.clone());
    }
    let brought = with_one_auth(without_repetitions(list, hash), identities);
    let is_proved = |id: &&Id<'_>| Scheme::named(&id.scheme, options).is_some_and(Scheme::is_authenticated);
    let proved = || identities.iter().filter(is_proved);
    let has_auth = brought.iter().any(|acl| acl.id.scheme == "auth");
    let proved_len = if has_auth { proved().map(Acl::len_with).sum::<usize>() } else { 0 };
    let mut len = 4;
    for acl in &brought {
        let is_valid = match &*acl.id.scheme {
            "world" if acl.id.id == "anyone" => true,
            "auth" => proved_len > 0,
            scheme => Scheme::named(scheme, options).is_some_and(|scheme| scheme.is_valid(&acl.id.id)),
        };
        len += if acl.id.scheme == "auth" { proved_len } else { Acl::len_with(&acl.id) };
        if !is_valid || len > bytes_max {
            return Err(if is_valid { Invalid::Size } else { Invalid::Entries });
        }
    }
    if brought.is_empty() {
        return Err(Invalid::Entries);
    }
    if !has_auth && len == list.as_bytes().len() {
        return Ok(list.clone());
    }
    let mut stored: Vec<Acl<'_>> = Vec::with_capacity(brought.len());
    for acl in brought {
        if acl.id.scheme == "auth" {
            stored.extend(proved().map(|id| Acl { perms: acl.perms, id: id.borrowed() }));
        } else {
            stored.push(acl);
        }
    }
    Ok(AclList::from_entries(stored.iter()))
}

/// Returns how many copies of the client's identities a stored ACL will contain. `brought` is the number of `auth`
/// entries in the request's ACL. Each entry becomes one copy, unless [`with_one_auth`] first merges them into a single
/// entry.
pub(super) fn auth_entries(brought: usize, identities: &[Id<'_>]) -> usize {
    let is_long = || identities.iter().map(Acl::len_with).sum::<usize>() > SHORT_IDENTITIES_BYTES;
    if brought > 1 && (identities.len() > FEW_IDENTITIES || is_long()) { 1 } else { brought }
}

/// Merges all `auth` entries of the ACL into one, if the client has many identities or long ones. This keeps the stored
/// ACL small, because each `auth` entry later expands to a copy of all the client's identities. The effective
/// permissions stay the same.
fn with_one_auth<'l>(mut entries: Vec<Acl<'l>>, identities: &[Id<'_>]) -> Vec<Acl<'l>> {
    let is_auth = |acl: &Acl<'_>| acl.id.scheme == "auth";
    let auths = entries.iter().filter(|acl| is_auth(acl)).count();
    if auth_entries(auths, identities) < auths {
        let all = entries.iter().filter(|acl| is_auth(acl)).fold(Perms(0), |all, acl| all | acl.perms);
        let mut is_first = true;
        entries.retain_mut(|acl| {
            if !is_auth(acl) {
                return true;
            }
            acl.perms = all;
            std::mem::replace(&mut is_first, false)
        });
    }
    entries
}

/// Removes duplicate entries and keeps the order (`PrepRequestProcessor.removeDuplicates`). An ACL may have 40,000
/// entries, so comparing all pairs would be too slow. Only entries with the same hash are compared.
fn without_repetitions<'l>(list: &'l AclList<'_>, hash: impl Fn(&[u8]) -> u64) -> Vec<Acl<'l>> {
    let mut entries: Vec<Acl<'l>> = list.iter().collect();
    let hash_of = |acl: &Acl<'_>| {
        let id = hash(acl.id.id.as_bytes()) ^ u64::from(acl.perms.0.cast_unsigned());
        hash(acl.id.scheme.as_bytes()).rotate_left(32) ^ id
    };
    let mut hashes: Vec<(u64, usize)> = entries.iter().enumerate().map(|(at, acl)| (hash_of(acl), at)).collect();
    hashes.sort_unstable();
    let mut is_repeated = vec![false; entries.len()];
    for alike in hashes.chunk_by(|(one, _), (other, _)| one == other).filter(|alike| alike.len() > 1) {
        let mut different: Vec<&Acl<'_>> = Vec::new();
        for &(_, at) in alike {
            is_repeated[at] = different.contains(&&entries[at]);
            if !is_repeated[at] {
                different.push(&entries[at]);
            }
        }
    }
    let mut is_repeated = is_repeated.into_iter();
    entries.retain(|_| !is_repeated.next().unwrap_or_default());
    entries
}

/// The ACL as shown to a client with READ but not ADMIN permission. Digest hashes are masked because they allow
/// password guessing (CVE-2019-0201).
pub fn masked(entry: &AclEntry) -> AclList<'static> {
    let entries: Vec<Acl<'_>> = entry
        .list
        .iter()
        .map(|acl| match &*acl.id.scheme {
            "digest" => Acl { perms: acl.perms, id: Id::new("digest", masked_digest(&acl.id.id)) },
            _ => acl,
        })
        .collect();
    AclList::from_entries(entries.iter())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(entries: &[(i32, &'static str, &'static str)]) -> AclList<'static> {
        let entries: Vec<Acl<'_>> =
            entries.iter().map(|(perms, scheme, id)| Acl { perms: Perms(*perms), id: Id::new(*scheme, *id) }).collect();
        AclList::from_entries(entries.iter())
    }

    /// A hash function that deliberately produces many collisions.
    fn weak_hash(text: &[u8]) -> u64 {
        text.last().map_or(0, |last| u64::from(last % 4))
    }

    fn ids() -> Vec<Id<'static>> {
        vec![Id::new("ip", "10.0.0.1"), Id::new("digest", "bob:h"), Id::new("digest", "eve:h")]
    }

    fn is_allowed(entries: &[(i32, &'static str, &'static str)], wanted: Perms, ids: &[Id<'_>]) -> bool {
        check(&AclEntry::new(list(entries)), wanted, ids, &Options::default()).is_ok()
    }

    #[test]
    fn check_acl() {
        assert!(is_allowed(&[(31, "world", "anyone")], Perms::ADMIN, &[]));
        assert!(!is_allowed(&[(1, "world", "anyone")], Perms::WRITE, &ids()));
        assert!(
            is_allowed(&[(1, "world", "anyone")], Perms(Perms::READ.0 | Perms::ADMIN.0), &ids()),
            "either is enough"
        );
        assert!(is_allowed(&[(2, "digest", "bob:h")], Perms::WRITE, &ids()));
        assert!(!is_allowed(&[(2, "digest", "bob:x")], Perms::WRITE, &ids()));
        assert!(!is_allowed(&[(1, "digest", "bob:h")], Perms::WRITE, &ids()));
        assert!(is_allowed(&[(2, "ip", "10.0.0.0/24")], Perms::WRITE, &ids()));
        assert!(!is_allowed(&[(2, "ip", "10.0.1.0/24")], Perms::WRITE, &ids()));
        assert!(!is_allowed(&[(31, "sasl", "bob")], Perms::WRITE, &[Id::new("sasl", "bob")]), "no such provider");
        assert!(
            is_allowed(&[(31, "digest", "x:y")], Perms::WRITE, &[Id::new("super", "")]),
            "the super user bypasses ACLs"
        );
        assert!(is_allowed(&[], Perms::WRITE, &[]), "an empty ACL allows everything");
        let entry = AclEntry::new(list(&[(1, "digest", "x:y")]));
        assert_eq!(check(&entry, Perms::READ, &[], &Options { skip_acl: true, ..Options::default() }), Ok(()));
        assert_eq!(check(&entry, Perms::READ, &[], &Options::default()), Err(ErrorCode::NO_AUTH));
        let no_digest = Options { digest_enabled: false, ..Options::default() };
        assert_eq!(check(&entry, Perms::READ, &[Id::new("digest", "x:y")], &no_digest), Err(ErrorCode::NO_AUTH));
    }

    fn fixed(entries: &[(i32, &'static str, &'static str)]) -> Result<AclList<'static>, Invalid> {
        fixup(&list(entries), &ids(), &Options::default(), 1 << 20, weak_hash)
    }

    #[test]
    fn fixup_acl() {
        let invalid = Err(Invalid::Entries);
        assert_eq!(fixed(&[]), invalid);
        assert_eq!(fixed(&[(31, "world", "anyone")]), Ok(AclList::OPEN));
        assert_eq!(fixed(&[(31, "world", "someone")]), invalid);
        assert_eq!(
            fixed(&[(0, "digest", "a:b"), (1, "ip", "::1/64")]),
            Ok(list(&[(0, "digest", "a:b"), (1, "ip", "::1/64")]))
        );
        assert_eq!(fixed(&[(1, "digest", "a")]), invalid);
        assert_eq!(fixed(&[(1, "ip", "1.2.3")]), invalid);
        for scheme in ["sasl", "x509", "super", "", "nobody"] {
            assert_eq!(fixed(&[(1, "world", "anyone"), (1, scheme, "a:b")]), invalid, "{scheme}");
        }
    }

    #[test]
    fn zookeeper_1877_acls_are_fully_validated_and_deduplicated() {
        let twice = [(1, "world", "anyone"), (2, "digest", "a:b"), (1, "world", "anyone")];
        assert_eq!(fixed(&twice), Ok(list(&twice[..2])));
        assert_eq!(fixed(&[(1, "world", "anyone"), (2, "world", "anyone")]).map(|list| list.iter().count()), Ok(2));
    }

    #[test]
    fn the_auth_scheme_expands_to_the_clients_authenticated_identities() {
        assert_eq!(fixed(&[(5, "auth", "ignored")]), Ok(list(&[(5, "digest", "bob:h"), (5, "digest", "eve:h")])));
        let ip_only = [Id::new("ip", "10.0.0.1")];
        assert_eq!(
            fixup(&list(&[(5, "auth", "")]), &ip_only, &Options::default(), 1 << 20, weak_hash),
            Err(Invalid::Entries)
        );
        let with_super = [Id::new("super", "")];
        assert_eq!(
            fixup(&list(&[(5, "auth", "")]), &with_super, &Options::default(), 1 << 20, weak_hash),
            Err(Invalid::Entries)
        );
    }

    #[test]
    fn the_size_of_an_auth_expansion_is_checked_before_it_is_built() {
        // Each `auth` entry expands to the client's identity, which has about 1,000 bytes here. So 20,000 entries would
        // take 20 MB.
        let identities = [Id::new("digest", format!("{}:h", "u".repeat(980)))];
        let entries: Vec<Acl<'_>> =
            (1..20_000).map(|perms| Acl { perms: Perms(perms), id: Id::new("auth", "") }).collect();
        let fixed = |count: usize| {
            fixup(&AclList::from_entries(entries[..count].iter()), &identities, &Options::default(), 1 << 20, weak_hash)
        };
        assert_eq!(fixed(1048).map(|list| list.iter().count()), Ok(1048));
        assert_eq!(fixed(1049), Err(Invalid::Size));
        assert_eq!(fixed(entries.len()), Err(Invalid::Size));
    }

    #[test]
    fn many_identities_are_stored_once_for_all_auth_entries() {
        let identities: Vec<Id<'_>> = (0..1000).map(|n| Id::new("digest", format!("u{n}:h"))).collect();
        let brought = list(&[(1, "auth", ""), (31, "digest", "a:b"), (2, "auth", ""), (8, "auth", "x")]);
        let fixed = |count: usize| {
            let fixed = fixup(&brought, &identities[..count], &Options::default(), 1 << 20, weak_hash)
                .expect("the ACL is within the size limit");
            fixed.iter().map(|acl| (acl.perms.0, acl.id.id.into_owned())).collect::<Vec<_>>()
        };
        assert_eq!(fixed(2).len(), 3 * 2 + 1, "as Apache stores them");
        let stored = fixed(1000);
        assert_eq!(stored.len(), 1000 + 1);
        assert_eq!(stored[0], (11, "u0:h".to_owned()));
        assert_eq!(stored[1000], (31, "a:b".to_owned()));
        let long = [Id::new("digest", format!("{}:h", "u".repeat(3500)))];
        let stored = fixup(&brought, &long, &Options::default(), 1 << 20, weak_hash).expect("the ACL fits");
        assert_eq!(
            stored.iter().map(|acl| acl.perms.0).collect::<Vec<_>>(),
            [11, 31],
            "one long identity counts as many"
        );
    }

    #[test]
    fn short_and_long_acls_give_the_same_verdicts() {
        let mut identities: Vec<Id<'_>> = (0..100).map(|n| Id::new("digest", format!("u{}:h", n * 7 % 100))).collect();
        identities.push(Id::new("ip", "10.0.0.1"));
        let named = |names: std::ops::Range<usize>| {
            let acls: Vec<Acl<'_>> = names
                .map(|n| Acl { perms: Perms(1 + n as i32 % 2), id: Id::new("digest", format!("u{n}:h")) })
                .collect();
            AclEntry::new(AclList::from_entries(acls.iter()))
        };
        let mut entries = vec![
            named(98..102),
            named(99..101),
            named(100..103),
            named(99..400),
            named(100..400),
            named(99..2000),
            named(50..60),
        ];
        entries.push(AclEntry::new(list(&[(1, "ip", "10.0.0.0/8"), (2, "digest", "u5:h")])));
        entries.push(AclEntry::new(list(&[(1, "ip", "11.0.0.0/8"), (2, "sasl", "u5:h")])));
        let no_digest = Options { digest_enabled: false, ..Options::default() };
        let no_acl = Options { skip_acl: true, ..Options::default() };
        let sorted = IdentityIndex::new(&identities);
        let mut allowed = 0;
        for (entry, options) in entries
            .iter()
            .flat_map(|entry| [(entry, Options::default()), (entry, no_digest.clone()), (entry, no_acl.clone())])
        {
            for wanted in [Perms::READ, Perms::WRITE, Perms(3)] {
                let verdict = sorted.check(entry, wanted, &identities, &options);
                assert_eq!(verdict, check(entry, wanted, &identities, &options), "{:?} for {wanted:?}", entry.list);
                allowed += usize::from(verdict.is_ok());
            }
        }
        assert!(allowed > entries.len() * 3 && allowed < entries.len() * 9, "expected both verdicts: {allowed}");
    }

    #[test]
    fn verdicts_are_cached_by_acl_and_permission() {
        let (check_cache, options) = (CheckCache::default(), Options::default());
        let identities: Vec<Id<'_>> = (0..1000).map(|n| Id::new("digest", format!("u{n}:h"))).collect();
        let entries: Vec<_> = (0..20)
            .map(|n| Acl { perms: Perms(1 + n % 2), id: Id::new("digest", format!("u{}:h", 990 + n)) })
            .map(|acl| Arc::new(AclEntry::new(AclList::from_entries([acl].iter()))))
            .collect();
        for _ in 0..3 {
            for entry in &entries {
                for wanted in [Perms::READ, Perms::WRITE] {
                    let verdict = check_cache.check(entry, wanted, &identities, &options);
                    assert_eq!(verdict, check(entry, wanted, &identities, &options));
                    assert_eq!(check_cache.check(entry, wanted, &identities, &options), verdict);
                }
            }
        }
        assert_eq!(
            check_cache.known.borrow().as_ref().map(|known| known.check_cache.len()),
            Some(2 * entries.len()),
            "each was checked once"
        );
    }

    #[test]
    fn cve_2019_0201_hashes_are_masked() {
        let entry = AclEntry::new(list(&[(1, "digest", "bob:h:x"), (1, "ip", "::1"), (1, "world", "anyone")]));
        assert_eq!(masked(&entry), list(&[(1, "digest", "bob:x"), (1, "ip", "::1"), (1, "world", "anyone")]));
    }
}
