//! Access control lists, stored in their wire encoding.
//!
//! Nearly all znodes share a handful of lists, and a list passes unchanged from the request into the log. Because a
//! list stays encoded, the server can compare, intern and copy it without decoding or allocating. The server iterates
//! over a list only when a check needs its entries.

use std::borrow::Cow;
use std::fmt;
use std::ops::BitOr;
use std::sync::Arc;

use super::jute::{DecodeError, Put, Reader};

/// The permissions that an ACL entry grants, as a set of bits (Apache's `ZooDefs.Perms`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(transparent)]
pub struct Perms(pub i32);

impl Perms {
    /// Read the data and list the children.
    pub const READ: Self = Self(1);
    /// Set the data.
    pub const WRITE: Self = Self(2);
    /// Create children.
    pub const CREATE: Self = Self(4);
    /// Permission to delete children.
    pub const DELETE: Self = Self(8);
    /// Permission to set the access control list.
    pub const ADMIN: Self = Self(16);
    /// All permissions.
    pub const ALL: Self = Self(31);

    /// Whether any bit of `wanted` is set. ZooKeeper checks permissions this way.
    pub const fn intersects(self, wanted: Self) -> bool {
        self.0 & wanted.0 != 0
    }
}

/// The union of both sets.
impl BitOr for Perms {
    type Output = Self;

    #[inline]
    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// An identity: a scheme and an id within it (`org.apache.zookeeper.data.Id`).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Id<'a> {
    /// The authentication scheme, such as "world", "digest", "ip", "auth", "super", "x509" or "sasl".
    pub scheme: Cow<'a, str>,
    /// The id, in the format of the scheme.
    pub id: Cow<'a, str>,
}

/// A client's identities, which all its requests share.
pub type Identities = Arc<[Id<'static>]>;

impl<'a> Id<'a> {
    /// Creates an identity without validating it.
    pub fn new(scheme: impl Into<Cow<'a, str>>, id: impl Into<Cow<'a, str>>) -> Self {
        Self { scheme: scheme.into(), id: id.into() }
    }

    /// `world:anyone`, which matches every client.
    pub const fn anyone() -> Id<'static> {
        Id { scheme: Cow::Borrowed("world"), id: Cow::Borrowed("anyone") }
    }

    /// A copy that borrows the strings.
    pub fn borrowed(&self) -> Id<'_> {
        Id { scheme: Cow::Borrowed(&self.scheme), id: Cow::Borrowed(&self.id) }
    }

    /// Encoded length in bytes.
    #[doc(hidden)]
    pub fn encoded_len(&self) -> usize {
        8 + self.scheme.len() + self.id.len()
    }

    /// Converts to an identity that owns its strings.
    pub fn into_owned(self) -> Id<'static> {
        Id { scheme: Cow::Owned(self.scheme.into_owned()), id: Cow::Owned(self.id.into_owned()) }
    }

    /// Decodes the record.
    #[doc(hidden)]
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Ok(Self { scheme: reader.ustring()?, id: reader.ustring()? })
    }

    /// Appends the encoding to `out`.
    #[doc(hidden)]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_ustring(&self.scheme);
        out.put_ustring(&self.id);
    }
}

/// One entry of an access control list.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Acl<'a> {
    /// The granted permissions.
    pub perms: Perms,
    /// The identity that the permissions are granted to.
    pub id: Id<'a>,
}

impl<'a> Acl<'a> {
    /// Decodes an entry. A null id is an error in the `world`, `digest` and `ip` schemes, because Apache throws an
    /// exception when it validates such an entry. In other schemes a null id reads as empty.
    #[doc(hidden)]
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let perms = Perms(reader.i32()?);
        let scheme = reader.ustring()?;
        let id = match (&*scheme, reader.ustring_opt()?) {
            ("world" | "digest" | "ip", None) => return Err(DecodeError::NullId),
            (_, id) => id.unwrap_or_default(),
        };
        Ok(Self { perms, id: Id { scheme, id } })
    }

    /// The encoded size of an ACL entry for `id`, in bytes.
    #[doc(hidden)]
    pub fn len_with(id: &Id<'_>) -> usize {
        4 + id.encoded_len()
    }

    /// Appends the encoding to `out`.
    #[doc(hidden)]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_i32(self.perms.0);
        self.id.encode(out);
    }
}

/// A list of ACL entries, stored as an encoded jute vector. The constructors guarantee that the encoding is well
/// formed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AclList<'a>(Cow<'a, [u8]>);

impl<'a> AclList<'a> {
    /// All permissions for `world:anyone`. Nearly every client sends this list.
    pub const OPEN: AclList<'static> =
        AclList(Cow::Borrowed(b"\x00\x00\x00\x01\x00\x00\x00\x1f\x00\x00\x00\x05world\x00\x00\x00\x06anyone"));
    /// The ACL that grants only read permission, to everyone (`world:anyone`).
    pub const READ_ONLY: AclList<'static> =
        AclList(Cow::Borrowed(b"\x00\x00\x00\x01\x00\x00\x00\x01\x00\x00\x00\x05world\x00\x00\x00\x06anyone"));

    /// Encodes `entries` as a list.
    pub fn from_entries<'b>(entries: impl ExactSizeIterator<Item = &'b Acl<'b>>) -> AclList<'static> {
        let mut out = Vec::with_capacity(64);
        out.put_len(entries.len());
        entries.for_each(|entry| entry.encode(&mut out));
        AclList(Cow::Owned(out))
    }

    /// Decodes a list and checks that every entry is complete. Invalid UTF-8 is replaced, as in Java, so stored lists
    /// contain valid text.
    #[doc(hidden)]
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let start = reader.rest();
        if start.starts_with(AclList::OPEN.as_bytes()) {
            return reader.bytes(AclList::OPEN.as_bytes().len()).map(|bytes| Self(Cow::Borrowed(bytes)));
        }
        let mut is_text = true;
        for _ in 0..reader.count()?.unwrap_or(0) {
            let entry = Acl::decode(reader)?;
            is_text &= matches!((&entry.id.scheme, &entry.id.id), (Cow::Borrowed(_), Cow::Borrowed(_)));
        }
        let bytes = &start[..start.len() - reader.rest().len()];
        if is_text {
            return Ok(Self(Cow::Borrowed(bytes)));
        }
        let raw = AclList(Cow::Borrowed(bytes));
        let entries: Vec<Acl<'_>> = raw.iter().collect();
        Ok(AclList::from_entries(entries.iter()))
    }

    /// Appends the encoding to `out`.
    #[doc(hidden)]
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_bytes(&self.0);
    }

    /// The ACL in its wire encoding.
    #[doc(hidden)]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Whether the list has no entries. A null list counts as empty.
    pub fn is_empty(&self) -> bool {
        self.iter().next().is_none()
    }

    /// Whether the list is encoded as null (a count of -1), which differs from a list with zero entries.
    #[doc(hidden)]
    pub fn is_null(&self) -> bool {
        self.0.starts_with(&(-1_i32).to_be_bytes())
    }

    /// Iterates over the entries of the ACL.
    pub fn iter(&self) -> impl Iterator<Item = Acl<'_>> {
        let mut reader = Reader::new(&self.0);
        let count = reader.count().ok().flatten().unwrap_or(0);
        (0..count).map(move |_| Acl::decode(&mut reader).expect("an AclList is checked when it is made"))
    }

    /// Iterates over the entries, each with its byte offset in the encoded list. Pass the offset to [`Self::name_at`]
    /// to read that entry's scheme and id again later.
    ///
    /// # Panics
    /// If the list is longer than 4 GB.
    #[doc(hidden)]
    pub fn places(&self) -> impl Iterator<Item = (u32, Acl<'_>)> {
        let mut reader = Reader::new(&self.0);
        let count = reader.count().ok().flatten().unwrap_or(0);
        (0..count).map(move |_| {
            let at = self.0.len() - reader.rest().len();
            let entry = Acl::decode(&mut reader).expect("an AclList is checked when it is made");
            (u32::try_from(at).expect("an ACL is no longer than a request"), entry)
        })
    }

    /// Returns the scheme and id of the entry at `place`, without UTF-8 validation. `place` must be an offset returned
    /// by [`Self::places`].
    #[doc(hidden)]
    pub fn name_at(&self, place: u32) -> (&[u8], &[u8]) {
        let mut reader = Reader::new(&self.0[place as usize + 4..]);
        let mut text = || reader.buffer().expect("an AclList is checked when it is made").unwrap_or_default();
        (text(), text())
    }

    /// The same list, borrowed.
    pub fn borrowed(&self) -> AclList<'_> {
        AclList(Cow::Borrowed(&self.0))
    }

    /// Converts to a list that owns its bytes.
    pub fn into_owned(self) -> AclList<'static> {
        AclList(Cow::Owned(self.0.into_owned()))
    }
}

impl fmt::Debug for AclList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_open_acl_matches_the_client_encoding() {
        let entries = [Acl { perms: Perms::ALL, id: Id::anyone() }];
        assert_eq!(AclList::from_entries(entries.iter()), AclList::OPEN);
        assert_eq!(AclList::OPEN.iter().collect::<Vec<_>>(), entries);
        assert!(!AclList::OPEN.is_empty());
    }

    #[test]
    fn acl_decoding_stops_after_the_last_entry() {
        let mut out = Vec::new();
        AclList::OPEN.encode(&mut out);
        out.push(9);
        let mut reader = Reader::new(&out);
        assert_eq!(AclList::decode(&mut reader), Ok(AclList::OPEN));
        assert_eq!(reader.rest(), [9]);
        for cut in 0..AclList::OPEN.as_bytes().len() {
            assert!(AclList::decode(&mut Reader::new(&out[..cut])).is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn null_and_absurd_counts_are_empty_lists() {
        for count in [-1_i32, -5, 0] {
            let bytes = count.to_be_bytes();
            let list = AclList::decode(&mut Reader::new(&bytes)).expect("a count without entries is a valid ACL");
            assert!(list.is_empty());
            assert_eq!(list.is_null(), count == -1);
        }
        assert!(AclList::decode(&mut Reader::new(&i32::MAX.to_be_bytes())).is_err());
    }
}
