//! What the 64 bits of a znode's persisted `ephemeralOwner` mean (Apache's `EphemeralType`).
//!
//! ```text
//! 0                        none: a persistent znode
//! 0x8000000000000000       container
//! 0xff0000 | 40 bits       TTL in milliseconds, where extended types are switched on
//! anything else            the session that owns an ephemeral znode
//! ```

/// The `ephemeralOwner` value that marks a znode as a container.
pub const CONTAINER_OWNER: i64 = i64::MIN;
/// The longest TTL, in milliseconds (about 34 years).
pub const TTL_MAX_MS: i64 = 0xff_ffff_ffff;

/// The top byte of `ephemeralOwner`. If extended types are enabled, `0xff` in this byte marks a special znode type,
/// such as TTL.
const EXTENDED_MASK: i64 = 0xff << 56;
/// In an `ephemeralOwner` that starts with `0xff`, these 16 bits select the special znode type. The value 0 means TTL.
const FEATURE_MASK: i64 = 0xffff << 40;

/// How `ephemeralOwner` is interpreted. Each server reads these options from its own configuration, and all members
/// must use the same values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OwnerOptions {
    /// Whether TTL znodes are enabled (`extendedTypesEnabled`). If not, an `ephemeralOwner` value that encodes a TTL is
    /// interpreted as a session id.
    pub extended_types: bool,
    /// Whether `ephemeralOwner` values are interpreted as in ZooKeeper 3.5.3 (`emulate353TTLNodes`). If so, every
    /// negative value encodes a TTL, except the value that marks a container. This option has no effect without
    /// `extended_types`.
    pub emulate_353: bool,
}

/// The type of a znode, derived from its owner.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum OwnerKind {
    /// An ordinary persistent znode. Apache calls this type `VOID`.
    Persistent,
    /// A znode that is deleted when its session ends. Apache calls this type `NORMAL`.
    Ephemeral,
    /// A container znode, which the server deletes after its last child is deleted.
    Container,
    /// A znode with a time to live (TTL).
    Ttl,
}

impl OwnerKind {
    /// Determines a znode's type from its `ephemeralOwner`, like Apache's `EphemeralType.get`. An owner that starts
    /// with `0xff` can encode an extended type, but TTL is the only such type so far. If `owner` encodes an unknown
    /// extended type, Apache throws an exception. This function instead treats `owner` as a session id.
    pub const fn of(owner: i64, options: OwnerOptions) -> Self {
        if owner == 0 {
            Self::Persistent
        } else if owner == CONTAINER_OWNER {
            Self::Container
        } else if options.extended_types
            && ((options.emulate_353 && owner < 0) || owner & (EXTENDED_MASK | FEATURE_MASK) == EXTENDED_MASK)
        {
            Self::Ttl
        } else {
            Self::Ephemeral
        }
    }
}

/// Encodes a TTL as an `ephemeralOwner` value. `None` if the TTL is not in `1..=TTL_MAX_MS`.
pub const fn owner_of_ttl(ttl_ms: i64) -> Option<i64> {
    if 0 < ttl_ms && ttl_ms <= TTL_MAX_MS { Some(EXTENDED_MASK | ttl_ms) } else { None }
}

/// Decodes the TTL in milliseconds from an owner of kind [`OwnerKind::Ttl`].
pub const fn ttl_of_owner(owner: i64) -> i64 {
    owner & TTL_MAX_MS
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: OwnerOptions = OwnerOptions { extended_types: false, emulate_353: false };
    const EXTENDED: OwnerOptions = OwnerOptions { extended_types: true, emulate_353: false };
    const OLD: OwnerOptions = OwnerOptions { extended_types: true, emulate_353: true };

    #[test]
    fn ephemeral_owner_is_interpreted_as_in_apache() {
        for options in [PLAIN, EXTENDED, OLD] {
            assert_eq!(OwnerKind::of(0, options), OwnerKind::Persistent);
            assert_eq!(OwnerKind::of(i64::MIN, options), OwnerKind::Container);
            assert_eq!(OwnerKind::of(0x0100_0000_0000_0001, options), OwnerKind::Ephemeral);
        }
        let ttl = owner_of_ttl(1).expect("a TTL");
        assert_eq!(ttl.cast_unsigned(), 0xff00_0000_0000_0001);
        assert_eq!(OwnerKind::of(ttl, PLAIN), OwnerKind::Ephemeral);
        assert_eq!(OwnerKind::of(ttl, EXTENDED), OwnerKind::Ttl);
        assert_eq!(OwnerKind::of(i64::MIN | 5, EXTENDED), OwnerKind::Ephemeral);
        assert_eq!(OwnerKind::of(i64::MIN | 5, OLD), OwnerKind::Ttl);
        let undefined = 0xff00_0100_0000_0001_u64.cast_signed();
        assert_eq!(OwnerKind::of(undefined, EXTENDED), OwnerKind::Ephemeral);
    }

    #[test]
    fn a_ttl_has_forty_bits() {
        assert_eq!(owner_of_ttl(0), None);
        assert_eq!(owner_of_ttl(-1), None);
        assert_eq!(owner_of_ttl(TTL_MAX_MS + 1), None);
        for ttl in [1, 1000, TTL_MAX_MS] {
            assert_eq!(owner_of_ttl(ttl).map(ttl_of_owner), Some(ttl));
        }
    }
}
