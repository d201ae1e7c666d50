//! Limits how fast an address can guess the password of a user, on all ports for clients together. The ports
//! between servers have limits of their own.
//!
//! The server cannot count failures, because the `digest` scheme accepts any password: a wrong one only yields another
//! identity. So every *different* password counts. Many users, or many clients with the same password, never wait.
//!
//! Attempts beyond the limit are not rejected, but wait in line. A client that shares its address and its user name with
//! an attacker therefore still logs in. It must wait like a guess does, or the delay would reveal the right password.

use std::borrow::Cow;
use std::hash::Hasher;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use zoo_core::time::Instant;

use crate::os::process;

/// An address may try this many passwords of a user at once, and then one per [`PERIOD`].
const BURST: u32 = 20;

/// An attacker with 60 connections, the default of `maxClientCnxns`, can delay a login by 60 such periods.
const PERIOD: Duration = Duration::from_millis(100);

/// Pairs of address and user are hashed into this many buckets, which bounds the memory.
const BUCKETS: usize = 4096;

/// How many passwords a bucket recognizes. A user has two while its password is being changed.
const RECENT: usize = 4;

const WARNING_PAUSE: Duration = Duration::from_mins(1);

/// The client chooses the user name, so it can be very long.
const USER_LOGGED_MAX: usize = 32;

/// The password attempts of all clients of a server.
#[derive(Debug)]
pub struct Guesses {
    /// Keeps an attacker from choosing a user name that shares a victim's bucket.
    salt: [u8; 16],
    buckets: Box<[Mutex<Bucket>]>,
}

#[derive(Debug, Default)]
struct Bucket {
    /// When a whole burst is allowed again. Each counted attempt postpones this by one period.
    recovered: Instant,
    /// Salted hashes of the latest passwords.
    recent: [Option<u64>; RECENT],
    next_warning: Instant,
}

/// An attempt to log in with a password.
pub struct Attempt<'a> {
    /// `None` between servers, where all users count together.
    user: Option<Cow<'a, str>>,
    /// `None` if the server does not see the password.
    credentials: Option<&'a [u8]>,
}

impl<'a> Attempt<'a> {
    /// An attempt with the `digest` scheme. `credentials` has the form `user:password`.
    pub fn digest(credentials: &'a [u8]) -> Self {
        let user = credentials.split(|&byte| byte == b':').next().unwrap_or_default();
        Self { user: Some(String::from_utf8_lossy(user)), credentials: Some(credentials) }
    }

    /// An attempt with SASL. Call [`Ticket::succeeded`] if the password was right.
    pub fn sasl(user: impl Into<Cow<'a, str>>) -> Self {
        Self { user: Some(user.into()), credentials: None }
    }

    /// Like [`Self::sasl`], between servers.
    pub(super) const fn peer() -> Self {
        Self { user: None, credentials: None }
    }
}

/// An attempt's place in line.
#[derive(Debug)]
pub struct Ticket {
    at: Instant,
    /// The bucket that expects to hear of a success.
    refund: Option<(Arc<Guesses>, usize)>,
}

impl Ticket {
    /// How long the caller must still wait before it checks the password.
    pub fn wait(&self, now: Instant) -> Duration {
        self.at.since(now)
    }

    /// Reports that a SASL password was right, so that the attempt does not count.
    pub fn succeeded(self) {
        if let Some((guesses, index)) = self.refund {
            let mut bucket = guesses.bucket(index);
            bucket.recovered = Instant::default() + bucket.recovered.since(Instant::default()).saturating_sub(PERIOD);
        }
    }
}

impl Default for Guesses {
    fn default() -> Self {
        Self { salt: process::random_bytes(), buckets: (0..BUCKETS).map(|_| Mutex::default()).collect() }
    }
}

impl Guesses {
    /// Gives an attempt its place in line. Returns `None`, and counts nothing, if it would wait longer than `wait_max`.
    pub fn admit(
        self: &Arc<Self>,
        address: IpAddr,
        attempt: &Attempt<'_>,
        now: Instant,
        wait_max: Duration,
    ) -> Option<Ticket> {
        let index =
            self.hash(&network(address), attempt.user.as_deref().unwrap_or_default().as_bytes()) as usize % BUCKETS;
        let password = attempt.credentials.map(|credentials| self.hash(&[], credentials));
        let mut bucket = self.bucket(index);
        let recovered = bucket.recovered.max(now) + PERIOD;
        let wait = recovered.since(now).saturating_sub(PERIOD * BURST);
        if !wait.is_zero() && now >= bucket.next_warning {
            bucket.next_warning = now + WARNING_PAUSE;
            if let Some(user) = &attempt.user {
                // If the credentials have no password, the name is itself the secret.
                let has_password = |credentials: &[u8]| credentials.iter().rev().skip(1).any(|byte| *byte == b':');
                let has_name = attempt.credentials.is_none_or(has_password);
                let user: Option<String> = has_name.then(|| user.chars().take(USER_LOGGED_MAX).collect());
                tracing::warn!(target: "client", %address, user, "too many passwords tried, delaying this user's logins from this address");
            } else {
                tracing::warn!(target: "ensemble", %address, "too many passwords tried, delaying the peers at this address");
            }
        }
        if wait > wait_max {
            return None;
        }
        if password.is_none() || !bucket.recent.contains(&password) {
            bucket.recovered = recovered;
            bucket.recent.rotate_right(1);
            bucket.recent[0] = password;
        }
        Some(Ticket { at: now + wait, refund: password.is_none().then(|| (self.clone(), index)) })
    }

    fn bucket(&self, index: usize) -> MutexGuard<'_, Bucket> {
        self.buckets[index].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `text` can have a megabyte, and the shard's other clients wait meanwhile. SHA-256 would be too slow for that.
    #[expect(deprecated, reason = "its successor takes no key")]
    fn hash(&self, prefix: &[u8], text: &[u8]) -> u64 {
        let key = u128::from_be_bytes(self.salt);
        let mut hasher = std::hash::SipHasher::new_with_keys(key as u64, (key >> 64) as u64);
        hasher.write(prefix);
        hasher.write(text);
        hasher.finish()
    }
}

/// A whole /64 network counts as one address, because an IPv6 host can usually use any address in it.
fn network(address: IpAddr) -> [u8; 16] {
    match address.to_canonical() {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => (address.to_bits() >> 64 << 64).to_be_bytes(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant(1 << 40);
    const WAIT_MAX: Duration = Duration::from_secs(1);

    /// The salt is fixed, so that the pairs below never share a bucket by chance.
    fn guesses() -> Arc<Guesses> {
        Arc::new(Guesses { salt: [0; 16], ..Guesses::default() })
    }

    fn wait(guesses: &Arc<Guesses>, address: &str, credentials: &str, now: Instant) -> Option<Duration> {
        let ticket = guesses.admit(address.parse().unwrap(), &Attempt::digest(credentials.as_bytes()), now, WAIT_MAX);
        ticket.map(|ticket| ticket.wait(now))
    }

    #[test]
    fn guesses_wait_in_line_and_delay_only_their_address_and_user() {
        let guesses = &guesses();
        let guess = |n: u32| wait(guesses, &format!("2001:db8::{n}"), &format!("bob:{n}"), NOW);
        let expected = (1..=BURST + 10).map(|n| PERIOD * n.saturating_sub(BURST));
        assert_eq!((0..1000).filter_map(guess).collect::<Vec<_>>(), expected.collect::<Vec<_>>());
        assert_eq!(guess(BURST + 9), None, "a known password must not pass sooner than a guess");
        assert_eq!(wait(guesses, "2001:db8::1", "ann:x", NOW), Some(Duration::ZERO));
        assert_eq!(wait(guesses, "2001:db8:1::1", "bob:x", NOW), Some(Duration::ZERO));
        assert_eq!(wait(guesses, "2001:db8::1", "bob:x", NOW + WAIT_MAX + PERIOD), Some(Duration::ZERO));
    }

    #[test]
    fn honest_clients_never_wait() {
        let guesses = &guesses();
        for n in 0..1000 {
            for credentials in [format!("user{n}:secret"), format!("shared:{}", n % 2)] {
                assert_eq!(wait(guesses, "10.0.0.1", &credentials, NOW), Some(Duration::ZERO));
            }
            guesses.admit([10, 0, 0, 1].into(), &Attempt::sasl("jack"), NOW, Duration::ZERO).unwrap().succeeded();
        }
    }
}
