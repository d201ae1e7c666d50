//! Session passwords, which clients present when they reconnect.
//!
//! Apache derives the password from the session id (`ZooKeeperServer.generatePasswd`). It seeds `java.util.Random` with
//! the id and a constant, and takes the first bytes of the output. Session ids are consecutive and appear in the stat
//! of every ephemeral. So any client can compute the password of another client's session, and take over or close that
//! session.
//!
//! To prevent this, the members of an ensemble share a random key ([`SessionKey`]). They derive a new session's
//! password from the key and the session id. The key is used only if every member supports session keys.
//!
//! Each key has a number, called its *generation*. If a key is in use when a session is created, the session id
//! contains that key's generation. Sessions created without a key use Apache's password, so sessions from before an
//! upgrade stay valid.
//!
//! If a server without key support joins, the leader *withdraws* the key: new sessions get Apache's password again. A
//! session that was created with the key then has two valid passwords, the key-derived one and Apache's. Its client
//! receives Apache's password when it next connects.
//!
//! The leader may activate a key again later. That key gets a new generation number, and the ids of new sessions encode
//! this number.
//!
//! A backup contains the key. So after a restore, the primary draws a new secret. The earlier key stays valid for the
//! restored sessions only.

use sha2::{Digest, Sha256};

use crate::ids::SessionId;
use crate::wire::connect::{PASSWORD_LEN, Password};
use crate::wire::session_key::{KeyStage, SessionKey};

/// The constant that Apache combines with the session id to seed the password generator (`superSecret`).
const SECRET: i64 = 0xB341_5C00;
/// The constants of Java's linear congruential generator (`java.util.Random`).
const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const MASK: u64 = (1 << 48) - 1;

/// The password that Apache's servers give to a session.
pub fn password(session: SessionId) -> Password {
    let mut state = ((session.0 ^ SECRET).cast_unsigned() ^ MULTIPLIER) & MASK;
    let mut password = [0; PASSWORD_LEN];
    for word in password.as_chunks_mut().0 {
        state = state.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & MASK;
        // Java's `Random.nextBytes` takes the upper 32 bits of the 48-bit state, and emits the lowest byte first.
        let mut bytes = u32::try_from(state >> 16).expect("48 bits without the lower 16 are 32").to_be_bytes();
        bytes.reverse();
        *word = bytes;
    }
    password
}

/// Whether `given` is the password that Apache's servers give to `session`.
pub fn check_password(session: SessionId, given: &[u8]) -> bool {
    session != SessionId::NONE && is_equal(&password(session), given)
}

/// Compares two passwords. To prevent timing attacks, it takes the same time for every wrong password of the right
/// length.
fn is_equal(right: &Password, given: &[u8]) -> bool {
    given.len() == right.len()
        && given.iter().zip(right).fold(0, |differs, (given, right)| differs | (given ^ right)) == 0
}

/// Derives and checks session passwords. If there is no session key, the passwords are computed as in Apache.
#[derive(Clone, Copy, Debug)]
pub struct Passwords(pub Option<SessionKey>);

impl Passwords {
    /// The password that a session's client receives.
    pub fn of(self, session: SessionId) -> Password {
        self.protector_of(session).map_or_else(|| password(session), |key| keyed_password(&key, session))
    }

    fn keys(self) -> impl Iterator<Item = SessionKey> {
        self.0.into_iter().flat_map(SessionKey::with_earlier)
    }

    fn protector_of(self, session: SessionId) -> Option<SessionKey> {
        self.keys().find(|key| is_protected_by(key, session))
    }

    /// Whether `given` is a valid password for the session.
    ///
    /// A session can have two valid passwords. Suppose that its client received a password derived from the session
    /// key. Later, a server that does not support keys joins, so the leader stops using the key. The client receives
    /// Apache's password the next time it reconnects.
    ///
    /// The server cannot tell whether the client still holds the derived password or has already received Apache's
    /// password. So the server accepts both.
    pub fn accept(self, session: SessionId, given: &[u8]) -> bool {
        let is_derived = |key: SessionKey| is_equal(&keyed_password(&key, session), given);
        match self.protector_of(session) {
            Some(key) => is_derived(key),
            None => check_password(session, given) | (generation_of(session).is_some() && self.keys().any(is_derived)),
        }
    }
}

/// Whether only the password derived from `key` is valid for this session. If so, a password computed with Apache's
/// algorithm is rejected.
fn is_protected_by(key: &SessionKey, session: SessionId) -> bool {
    key.stage == KeyStage::InUse && generation_of(session) == Some(key.generation)
}

fn keyed_password(key: &SessionKey, session: SessionId) -> Password {
    let hash = Sha256::new().chain_update(key.secret).chain_update(session.0.to_be_bytes()).finalize();
    *hash.first_chunk().expect("SHA-256 has more bytes than a password")
}

/// Marks a session id that contains the generation number of a session key. In such an id, the two bits below the
/// server id are `01`.
///
/// An id without a generation number has part of a timestamp in these two bits. The bits could therefore be `01` by
/// accident, but this is unlikely. An Apache server would need nine years of uptime to create such an id. Earlier
/// releases of this server would create one only in the year 2048.
const MARK: u64 = 0b01 << 54;
const MARK_MASK: u64 = 0b11 << 54;
/// The bit position, within a session id, of the six bits that hold the key's generation number.
const GENERATION_SHIFT: u32 = 48;

/// The key generation that was in use when this id was allocated, or `None` if the id encodes no generation.
pub const fn generation_of(session: SessionId) -> Option<u8> {
    let id = session.0.cast_unsigned();
    if id & MARK_MASK == MARK { Some((id >> GENERATION_SHIFT) as u8 & 0x3F) } else { None }
}

/// Allocates session ids while a session password key is active. An id contains the server id, the generation number of
/// the key, and a 48-bit counter. The counter's first value is derived from the server's start time.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyedIds {
    server: u64,
    next: u64,
}

impl KeyedIds {
    const LOW: u64 = (1 << GENERATION_SHIFT) - 1;

    /// Creates an allocator. It takes the server id and the start time from the session id `first`
    /// ([`first_id`](super::first_id)).
    ///
    /// The counter begins at the start time in milliseconds, multiplied by 256. After a restart, it therefore begins
    /// above its earlier values, unless the server created more than 256 sessions per millisecond on average.
    pub(super) const fn new(first: SessionId) -> Self {
        let first = first.0.cast_unsigned();
        Self { server: first & !(u64::MAX >> 8), next: (first >> 16 << 8) & Self::LOW }
    }

    pub(super) const fn next(&mut self, generation: u8) -> SessionId {
        let low = self.next;
        self.next = (low + 1) & Self::LOW;
        SessionId((self.server | MARK | ((generation as u64 & 0x3F) << GENERATION_SHIFT) | low).cast_signed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ServerId;
    use crate::session::first_id;
    use crate::time::WallTime;
    use crate::wire::session_key::GENERATIONS;

    #[test]
    fn zookeeper_server_generate_passwd() {
        // The expected passwords come from `new java.util.Random(id ^ 0xB3415C00L).nextBytes(new byte[16])` under
        // OpenJDK 17.
        let cases = [
            (1, "054cc74a37327db215e702e20c73f005"),
            (0x0100_00ab_cdef_0000, "6392a56db477dd0a797bc8b31d917902"),
            (-2, "0dd532b5c441e3927c04b55e50fd9421"),
            (i64::MAX, "20f62cb5648dc2d771471c8a2486a9ee"),
        ];
        for (id, hex) in cases {
            let bytes: String = password(SessionId(id)).iter().map(|byte| format!("{byte:02x}")).collect();
            assert_eq!(bytes, hex, "session 0x{id:x}");
        }
    }

    const KEY: SessionKey = SessionKey { secret: [7; 16], generation: 5, stage: KeyStage::InUse, earlier: None };

    fn keyed(generation: u8) -> SessionId {
        KeyedIds::new(first_id(ServerId(3), WallTime(1_798_000_000_000))).next(generation)
    }

    #[test]
    fn session_ids_encode_the_key_generation() {
        let first = first_id(ServerId(0xFE), WallTime(1_798_000_000_000));
        let mut ids = KeyedIds::new(first);
        for generation in 0..GENERATIONS {
            let id = ids.next(generation);
            assert_eq!((generation_of(id), id.0 >> 56), (Some(generation), first.0 >> 56));
        }
        let (one, other) = (ids.next(1), ids.next(1));
        assert_eq!(other.0 - one.0, 1);
        // After a restart, ids are higher than those of the previous run.
        let later = KeyedIds::new(first_id(ServerId(0xFE), WallTime(1_798_000_001_000))).next(1);
        assert!(later.0 > other.0 + 200_000);
        // Session ids from Apache and from earlier releases do not contain a key's generation number.
        for ms in [0, 1_000_000_000, 200_000_000_000, 1_767_000_000_000, 1_798_000_000_000, 2_300_000_000_000] {
            assert_eq!(generation_of(first_id(ServerId(1), WallTime(ms))), None, "{ms}");
        }
    }

    #[test]
    fn only_servers_can_derive_the_password_while_its_key_is_in_use() {
        let (session, passwords) = (keyed(5), Passwords(Some(KEY)));
        let issued = passwords.of(session);
        assert!(passwords.accept(session, &issued));
        assert!(!passwords.accept(session, &password(session)));
        assert!(!passwords.accept(SessionId(session.0 + 1), &issued));
        assert_ne!(issued, Passwords(Some(SessionKey { secret: [8; 16], ..KEY })).of(session));
        // Sessions that were created before the key existed use Apache's password.
        let older = first_id(ServerId(3), WallTime(1_798_000_000_000));
        assert_eq!(passwords.of(older), password(older));
        assert!(passwords.accept(older, &password(older)));
        assert!(!passwords.accept(SessionId::NONE, &password(SessionId::NONE)));
    }

    #[test]
    fn sessions_of_a_withdrawn_key_accept_both_passwords() {
        let session = keyed(5);
        let issued = Passwords(Some(KEY)).of(session);
        for key in [KEY.withdrawn(), SessionKey { generation: 6, ..KEY }] {
            let passwords = Passwords(Some(key));
            assert_eq!(passwords.of(session), password(session));
            assert!(passwords.accept(session, &issued) && passwords.accept(session, &password(session)));
            assert!(!passwords.accept(session, &[0; 16]));
        }
        let unknown = Passwords(None);
        assert!(unknown.accept(session, &password(session)) && !unknown.accept(session, &issued));
    }

    #[test]
    fn the_key_from_before_a_restore_serves_only_the_restored_sessions() {
        let (before, inherited) = (Passwords(Some(KEY)), SessionKey::inherited(Some(KEY)));
        let renewed = SessionKey { secret: [8; 16], generation: 6, ..inherited };
        assert!(inherited.is_inherited() && !renewed.is_inherited());
        let (restored, new) = (keyed(5), keyed(6));
        for passwords in [inherited, renewed].map(|key| Passwords(Some(key))) {
            assert_eq!(passwords.of(restored), before.of(restored));
            assert!(passwords.accept(restored, &before.of(restored)));
            assert!(!passwords.accept(restored, &password(restored)));
        }
        let after = Passwords(Some(renewed));
        assert!(after.accept(new, &after.of(new)));
        assert!(!after.accept(new, &keyed_password(&KEY, new)) && !after.accept(new, &password(new)));
        assert!(Passwords(Some(renewed.withdrawn())).accept(restored, &before.of(restored)));
    }

    #[test]
    fn only_the_exact_password_is_accepted() {
        let id = SessionId(0x0100_0123_4567_0000);
        let mut given = password(id);
        assert!(check_password(id, &given));
        assert!(!check_password(SessionId(id.0 + 1), &given));
        assert!(!check_password(id, &given[..15]));
        assert!(!check_password(id, &[]));
        given[15] ^= 1;
        assert!(!check_password(id, &given));
        assert!(!check_password(SessionId::NONE, &password(SessionId::NONE)), "session id 0 has no valid password");
    }
}
