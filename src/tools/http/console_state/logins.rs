//! Stores the logins of the tree browser. A stored login holds the user's identities, and ends if the JAAS file replaces
//! its password.

use std::net::IpAddr;
use std::time::Duration;

use sha2::{Digest, Sha256};
use zoo_core::pipeline::auth::digest_md5::Users;
use zoo_core::time::Instant;
use zoo_core::wire::acl::Id;
use zoo_runtime::current::Current;
use zoo_runtime::os::process;

/// Maximum number of logins. At the limit, a new login replaces the least recently used one from the address that has
/// the most logins.
pub(in crate::http) const LOGINS_MAX: usize = 256;

/// A login ends when it is not used for this long, and at the latest after [`AGE_MAX`].
pub(in crate::http) const IDLE_MAX: Duration = Duration::from_mins(30);
const AGE_MAX: Duration = Duration::from_hours(12);

struct Login {
    /// The hash of the token. Comparing hashes keeps a timing attack from revealing the token.
    token: [u8; 32],
    address: IpAddr,
    identities: Vec<Id<'static>>,
    proof: Option<SaslProof>,
    begun: Instant,
    used: Instant,
}

/// A user of the JAAS file, and the passwords against which the login was checked.
pub(in crate::http) struct SaslProof {
    pub(in crate::http) user: String,
    pub(in crate::http) checked: Users,
    pub(in crate::http) current: Current<Users>,
}

impl SaslProof {
    fn is_valid(&self) -> bool {
        self.current.get().agrees_on(&self.user, &self.checked)
    }
}

/// The active logins.
#[derive(Default)]
pub(in crate::http) struct Logins {
    open: Vec<Login>,
}

impl Logins {
    /// Starts a login and returns its token, which is valid only from `address`.
    pub(in crate::http) fn open(
        &mut self,
        address: IpAddr,
        identities: Vec<Id<'static>>,
        proof: Option<SaslProof>,
        now: Instant,
    ) -> String {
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
        self.open.push(Login { token: hash(token.as_bytes()), address, identities, proof, begun: now, used: now });
        token
    }

    /// The identities of a login, if it is still valid.
    pub(in crate::http) fn find(&mut self, token: &[u8], address: IpAddr, now: Instant) -> Option<Vec<Id<'static>>> {
        self.expire(now);
        let token = hash(token);
        let login = self.open.iter_mut().find(|login| login.token == token && login.address == address)?;
        login.used = now;
        Some(login.identities.clone())
    }

    pub(in crate::http) fn close(&mut self, token: &[u8]) {
        let token = hash(token);
        self.open.retain(|login| login.token != token);
    }

    fn expire(&mut self, now: Instant) {
        self.open.retain(|login| now.since(login.used) < IDLE_MAX && now.since(login.begun) < AGE_MAX);
        self.open.retain(|login| login.proof.as_ref().is_none_or(SaslProof::is_valid));
    }
}

fn hash(token: &[u8]) -> [u8; 32] {
    Sha256::digest(token).into()
}
