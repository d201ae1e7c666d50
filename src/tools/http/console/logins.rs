//! Stores the logins of the tree browser, and limits the rate of login attempts. A stored login holds the user's
//! identities, never the password.

use std::net::IpAddr;
use std::time::Duration;

use sha2::{Digest, Sha256};
use zoo_core::time::Instant;
use zoo_core::wire::acl::Id;
use zoo_runtime::rt::process;

/// Maximum number of logins. At the limit, a new login replaces the least recently used one from the address that has
/// the most logins.
pub(super) const LOGINS_MAX: usize = 256;

/// A login ends when it is not used for this long, and at the latest after [`AGE_MAX`].
pub(super) const IDLE_MAX: Duration = Duration::from_mins(30);
const AGE_MAX: Duration = Duration::from_hours(12);

/// An address may make this many login attempts at once, and then one per [`ATTEMPT_PERIOD`]. Successful attempts count
/// too, because the `digest` scheme accepts any password. A wrong guess still logs in, but with a different identity.
pub(super) const ATTEMPT_BURST: u32 = 10;
pub(super) const ATTEMPT_PERIOD: Duration = Duration::from_secs(6);

/// Addresses are hashed into this many rate limit buckets. The fixed number bounds the memory. It also bounds the total
/// rate of attempts by an attacker who has many addresses.
const BUCKETS: usize = 64;

struct Login {
    /// The hash of the token. Comparing hashes keeps a timing attack from revealing the token.
    token: [u8; 32],
    address: IpAddr,
    identities: Vec<Id<'static>>,
    begun: Instant,
    used: Instant,
}

/// The active logins, and the state of the rate limit on login attempts.
pub(super) struct Logins {
    open: Vec<Login>,
    /// The time at which each rate limit bucket has fully recovered from earlier login attempts. Each allowed attempt
    /// moves this time further into the future. Once the time has passed, the bucket allows `ATTEMPT_BURST` attempts in
    /// a row again.
    recovered: [Instant; BUCKETS],
    /// A random salt for hashing client addresses. It keeps an attacker from picking an address that shares a victim's
    /// bucket.
    salt: [u8; 16],
}

impl Default for Logins {
    fn default() -> Self {
        Self { open: Vec::new(), recovered: [Instant::default(); BUCKETS], salt: process::random_bytes() }
    }
}

impl Logins {
    /// Counts a login attempt from `address`. Returns false if that address has made too many attempts recently.
    pub(super) fn admit(&mut self, address: IpAddr, now: Instant) -> bool {
        let hash = Sha256::new().chain_update(self.salt);
        let hash = match address {
            IpAddr::V4(address) => hash.chain_update(address.octets()),
            // Count a whole /64 network as one address, because one IPv6 host can usually use any address in that
            // network.
            IpAddr::V6(address) => hash.chain_update(&address.octets()[..8]),
        };
        let recovered = &mut self.recovered[usize::from(hash.finalize()[0]) % BUCKETS];
        let next = (*recovered).max(now) + ATTEMPT_PERIOD;
        let is_allowed = next.since(now) <= ATTEMPT_PERIOD * ATTEMPT_BURST;
        if is_allowed {
            *recovered = next;
        }
        is_allowed
    }

    /// Starts a login and returns its token, which is valid only from `address`.
    pub(super) fn open(&mut self, address: IpAddr, identities: Vec<Id<'static>>, now: Instant) -> String {
        self.expire(now);
        if self.open.len() >= LOGINS_MAX {
            let rank = |index: &usize| {
                let login = &self.open[*index];
                (self.open.iter().filter(|other| other.address == login.address).count(), now.since(login.used))
            };
            let victim = (0..self.open.len()).max_by_key(rank).unwrap_or(0);
            self.open.swap_remove(victim);
        }
        let token: String = process::random_bytes::<32>().iter().map(|byte| format!("{byte:02x}")).collect();
        self.open.push(Login { token: hash(token.as_bytes()), address, identities, begun: now, used: now });
        token
    }

    /// The identities of a login, if it is still valid.
    pub(super) fn find(&mut self, token: &[u8], address: IpAddr, now: Instant) -> Option<Vec<Id<'static>>> {
        self.expire(now);
        let token = hash(token);
        let login = self.open.iter_mut().find(|login| login.token == token && login.address == address)?;
        login.used = now;
        Some(login.identities.clone())
    }

    pub(super) fn close(&mut self, token: &[u8]) {
        let token = hash(token);
        self.open.retain(|login| login.token != token);
    }

    fn expire(&mut self, now: Instant) {
        self.open.retain(|login| now.since(login.used) < IDLE_MAX && now.since(login.begun) < AGE_MAX);
    }
}

fn hash(token: &[u8]) -> [u8; 32] {
    Sha256::digest(token).into()
}
