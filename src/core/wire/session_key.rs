//! The key from which session passwords are derived, and its encoding in transactions, snapshots and quorum packets.
//! `session::password` has the rules for its use.
//!
//! The key is replicated state but belongs to no znode, so no client can read it. It is encoded in places that Apache
//! servers ignore:
//! - after the digest of a transaction that changes no znode (a `createSession`, or an error transaction with a
//!   dedicated error code);
//! - in a snapshot, in an access control list that no znode uses;
//! - in the capability word of the handshake between a learner and its leader, which only says whether a key is in use.

use std::fmt;

use super::acl::{Acl, AclList, Id, Perms};
use super::error_code::ErrorCode;
use super::op::OpCode;
use super::txn::{TxnDigest, TxnHeader};

/// Random bytes that only servers know.
pub type Secret = [u8; 16];

/// The number of distinct key generations. A generation is a number that identifies a key, and it wraps around to 0 at
/// this value. Each session id contains the generation of the key that was in use when the id was chosen.
pub const GENERATIONS: u8 = 64;

/// Whether the ensemble still derives session passwords from a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyStage {
    /// All members know the key, and new sessions get passwords derived from it.
    InUse,
    /// The key is no longer used, because a server without support for keys has joined the ensemble. Clients get
    /// passwords that are computed with Apache's algorithm.
    Withdrawn,
}

/// The key for deriving session passwords. Its `Debug` output does not show the secret.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SessionKey {
    /// The secret from which passwords are derived.
    pub secret: Secret,
    /// The key's number, which is less than [`GENERATIONS`].
    pub generation: u8,
    /// Whether the ensemble still derives passwords from this key. The key goes out of use when a server without key
    /// support joins.
    pub stage: KeyStage,
    /// The key before the last restore. It serves only the restored sessions, because a backup has given it away.
    pub earlier: Option<EarlierKey>,
}

/// A [`SessionKey`] of the timeline before a restore.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct EarlierKey {
    secret: Secret,
    /// The key's number.
    pub generation: u8,
    stage: KeyStage,
}

impl EarlierKey {
    /// The key as it was.
    pub const fn key(self) -> SessionKey {
        SessionKey { secret: self.secret, generation: self.generation, stage: self.stage, earlier: None }
    }
}

impl fmt::Debug for SessionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SessionKey").field("generation", &self.generation).field("stage", &self.stage).finish()
    }
}

/// What a transaction does to the key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyChange {
    /// Replaces the current key with this one.
    Set(SessionKey),
    /// Takes the current key out of use, whichever key that is.
    Withdraw,
}

/// The code of an error transaction that tells the members to start using the session password key. The code does not
/// indicate a failure.
pub const KEY_IN_USE: ErrorCode = ErrorCode(-9001);
/// Like `KEY_IN_USE`, but tells the members to stop using the session password key.
pub const KEY_WITHDRAWN: ErrorCode = ErrorCode(-9002);

/// The offset of the key in a transaction record. The key follows the header, the body and the digest. The body is
/// always four bytes: the timeout of a `createSession`, or the code of an error.
const OFFSET: usize = TxnHeader::LEN + 4 + TxnDigest::LEN;
/// The ACL scheme that carries the key in a snapshot. No server supports this scheme, so no client can create such an
/// ACL.
const SCHEME: &str = "zoo-session-key";
/// The bytes of one key: its stage, its generation and its secret.
const KEY_LEN: usize = 18;

impl SessionKey {
    /// The maximum number of bytes that a key adds to a transaction record. The key and its earlier one follow
    /// the record's digest. In a record without a digest, zeros must also fill the digest's place.
    pub const LEN: usize = TxnDigest::LEN + 2 * KEY_LEN;

    /// Returns a copy of this key that is marked as withdrawn.
    pub fn withdrawn(self) -> Self {
        let earlier = self.earlier.map(|earlier| EarlierKey { stage: KeyStage::Withdrawn, ..earlier });
        Self { stage: KeyStage::Withdrawn, earlier, ..self }
    }

    /// The key of a restored state that had `key`. Members are restored one by one, so they cannot draw a common secret.
    /// The key therefore becomes its own earlier key, which tells the next primary to replace it.
    pub fn inherited(key: Option<Self>) -> Self {
        let none = Self { secret: [0; 16], generation: 0, stage: KeyStage::Withdrawn, earlier: None };
        let key = key.unwrap_or(none);
        Self { earlier: Some(key.as_earlier()), ..key }
    }

    /// Whether the secret is still the one from before a restore.
    pub fn is_inherited(&self) -> bool {
        self.earlier.is_some_and(|earlier| earlier.secret == self.secret)
    }

    /// This key, and then the earlier one.
    pub fn with_earlier(self) -> impl Iterator<Item = Self> {
        std::iter::once(self).chain(self.earlier.map(EarlierKey::key))
    }

    const fn as_earlier(self) -> EarlierKey {
        EarlierKey { secret: self.secret, generation: self.generation, stage: self.stage }
    }

    fn to_bytes(self) -> Vec<u8> {
        let bytes = |key: Self| [u8::from(key.stage == KeyStage::InUse), key.generation].into_iter().chain(key.secret);
        self.with_earlier().flat_map(bytes).collect()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let earlier = bytes.get(KEY_LEN..).and_then(Self::first_in).map(Self::as_earlier);
        Some(Self { earlier, ..Self::first_in(bytes)? })
    }

    fn first_in(bytes: &[u8]) -> Option<Self> {
        let (head, rest) = bytes.split_first_chunk::<2>()?;
        let stage = match head[0] {
            0 => KeyStage::Withdrawn,
            1 => KeyStage::InUse,
            _ => return None,
        };
        Some(Self { secret: *rest.first_chunk()?, generation: head[1] % GENERATIONS, stage, earlier: None })
    }

    /// Appends the key to a `createSession` record or an error record. The buffer `record` must hold that record from
    /// offset `start` onwards.
    pub fn append_to(self, record: &mut Vec<u8>, start: usize) {
        // If the record has no digest, fill the digest's place with zeros. They decode as version 0: "no digest".
        record.resize(start + OFFSET, 0);
        record.extend_from_slice(&self.to_bytes());
    }

    /// Encodes the key as an ACL, which is the form in which a snapshot stores it.
    pub fn to_list(self) -> AclList<'static> {
        let digits: String = self.to_bytes().iter().map(|byte| format!("{byte:02x}")).collect();
        AclList::from_entries([Acl { perms: Perms(0), id: Id::new(SCHEME, digits) }].iter())
    }

    /// Whether this ACL holds a session key. A snapshot stores the key in an extra ACL that no znode uses.
    pub fn is_in_list(list: &AclList<'_>) -> bool {
        list.iter().any(|acl| acl.id.scheme == SCHEME)
    }

    /// Extracts the session key from an ACL that `to_list` created. Snapshots store session keys in this form. Returns
    /// `None` for an ordinary ACL, which contains no key.
    pub fn from_list(list: &AclList<'_>) -> Option<Self> {
        let entry = list.iter().find(|acl| acl.id.scheme == SCHEME)?;
        let digit = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
        let bytes: Option<Vec<u8>> = entry.id.id.as_bytes().chunks(2).map(digit).collect();
        Self::from_bytes(&bytes?)
    }
}

impl KeyChange {
    /// Returns the key change that a transaction record contains, if any. Nearly all records contain none.
    ///
    /// An error transaction can carry a key change. Its error code says whether the key is now in use or withdrawn (no
    /// longer used). The key itself comes at the end of the record.
    ///
    /// An Apache leader drops the key when it sends the transaction to a learner. The learner can still recognize a
    /// withdrawal from the error code alone.
    pub fn of_record(record: &[u8]) -> Option<Self> {
        let number = |at: usize| Some(i32::from_be_bytes(*record.get(at..)?.first_chunk()?));
        let carried = || record.get(OFFSET..).and_then(SessionKey::from_bytes).map(Self::Set);
        match OpCode(number(TxnHeader::LEN - 4)?) {
            OpCode::CREATE_SESSION => carried(),
            OpCode::ERROR => match ErrorCode(number(TxnHeader::LEN)?) {
                KEY_IN_USE => carried(),
                KEY_WITHDRAWN => Some(carried().unwrap_or(Self::Withdraw)),
                _ => None,
            },
            _ => None,
        }
    }
}

/// Whether a server supports and uses a session password key. The server announces this in the leader-learner
/// handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyUse {
    /// The server cannot use a key, because it is an Apache server or has keys disabled in its configuration.
    Unable,
    /// The server supports keys, but none is in use.
    Unused,
    /// The server has a key in use.
    InUse,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{SessionId, Zxid};
    use crate::time::WallTime;
    use crate::wire::txn::{Txn, TxnRecord};

    const KEY: SessionKey = SessionKey { secret: [0xA5; 16], generation: 63, stage: KeyStage::InUse, earlier: None };

    fn record(op: OpCode, txn: Txn<'_>, digest: Option<TxnDigest>) -> Vec<u8> {
        let header = TxnHeader { session: SessionId(1), cxid: 0, zxid: Zxid(3), time: WallTime(4), op };
        let mut out = Vec::new();
        TxnRecord { header, txn, digest }.encode(&mut out);
        out
    }

    #[test]
    fn an_appended_key_does_not_affect_transaction_decoding() {
        for digest in [None, Some(TxnDigest { version: TxnDigest::VERSION, tree: 77 })] {
            for (op, txn) in [
                (OpCode::CREATE_SESSION, Txn::CreateSession { timeout_ms: 4000 }),
                (OpCode::ERROR, Txn::Error { err: KEY_IN_USE }),
            ] {
                let plain = record(op, txn.clone(), digest);
                assert_eq!(KeyChange::of_record(&plain), None);
                let mut with = b"before".to_vec();
                with.extend_from_slice(&plain);
                KEY.append_to(&mut with, 6);
                let with = &with[6..];
                assert_eq!(with.len(), TxnHeader::LEN + 4 + SessionKey::LEN - KEY_LEN);
                assert_eq!(KeyChange::of_record(with), Some(KeyChange::Set(KEY)));
                assert!(with.starts_with(&plain));
                let decoded = TxnRecord::decode(with).expect("a record");
                assert_eq!((decoded.txn, decoded.digest), (txn, digest));
            }
        }
    }

    #[test]
    fn an_error_transaction_from_an_apache_leader_can_withdraw_the_key() {
        let withdrawn = record(OpCode::ERROR, Txn::Error { err: KEY_WITHDRAWN }, None);
        assert_eq!(KeyChange::of_record(&withdrawn), Some(KeyChange::Withdraw));
        let refused = record(OpCode::ERROR, Txn::Error { err: ErrorCode::NO_NODE }, None);
        assert_eq!(KeyChange::of_record(&refused), None);
        // A client could write data that looks like a session key. So `of_record` looks for a key only in transaction
        // types that hold no client data.
        let mut data = record(OpCode::SET_DATA, Txn::Error { err: KEY_WITHDRAWN }, None);
        KEY.append_to(&mut data, 0);
        assert_eq!(KeyChange::of_record(&data), None);
        assert!((0..withdrawn.len()).all(|len| KeyChange::of_record(&withdrawn[..len]).is_none()));
    }

    #[test]
    fn a_snapshot_carries_the_key_in_an_acl() {
        let renewed = SessionKey { secret: [1; 16], generation: 0, ..SessionKey::inherited(Some(KEY)) };
        for key in [KEY, KEY.withdrawn(), SessionKey { generation: 0, ..KEY }, renewed, renewed.withdrawn()] {
            assert!(SessionKey::is_in_list(&key.to_list()));
            assert_eq!(SessionKey::from_list(&key.to_list()), Some(key));
        }
        assert_eq!(SessionKey::from_list(&AclList::OPEN), None);
        assert!(!format!("{KEY:?}").contains("a5") && !format!("{KEY:?}").contains("165"));
    }
}
