//! Groups connections by *client*, and keeps one client from slowing down the others. Requests wait, and none fails.
//!
//! A client is a connection's first authenticated identity, or else its address. Anybody can invent a `digest` identity, so
//! such a connection also counts against its address.
//!
//! **The fair share** needs no configuration. A write waits for all writes that the replica got before it. So each client may
//! have only [`Options::share_bytes`](super::Options::share_bytes) of them unanswered on a shard. This applies only while
//! others write too, so a client that is alone may use the whole server.
//!
//! **A limit** is the operator's decision (see [`Limits`]). Each connection still gets a response every second, so that its client
//! keeps it open.

mod name;
mod rate;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

pub use name::{ClientName, InvalidName};
use rate::Bucket;
pub use rate::{LIMITS_MAX, Limit, Limits, TooManyLimits};

use crate::time::Instant;
use crate::wire::acl::Id;

/// A shorter write counts as this many bytes of a share.
pub const WRITE_BYTES_MIN: usize = 512;

/// How long the shares apply after a second client has written.
const CONTEST: Duration = Duration::from_mins(1);

/// The longest time for which a limit holds back all requests of a connection.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The bytes of one client's unanswered writes.
type Share = Rc<Cell<usize>>;

/// What a connection knows about its client.
pub(crate) struct Client {
    pub(crate) name: ClientName,
    pub(crate) address: ClientName,
    /// The names of all its identities. A limit on any of them applies, so another login does not shed it.
    users: Vec<ClientName>,
    /// The share of the proved identity, or else of the address.
    share: Share,
    /// The share of a `digest` identity.
    claimed: Option<Share>,
    /// This connection's part of these shares.
    held: usize,
    buckets: Vec<Arc<Bucket>>,
    /// When a limit was last charged for this connection.
    charged_at: Instant,
}

impl Client {
    fn shares(&self) -> impl Iterator<Item = &Share> {
        std::iter::once(&self.share).chain(&self.claimed)
    }

    /// Counts `bytes` more as unanswered.
    #[inline]
    pub(crate) fn hold(&mut self, bytes: usize) {
        self.held += bytes;
        self.shares().for_each(|share| share.update(|own| own + bytes));
    }

    /// Undoes [`Self::hold`].
    #[inline]
    pub(crate) fn release(&mut self, bytes: usize) {
        self.held -= bytes;
        self.shares().for_each(|share| share.update(|own| own - bytes));
    }

    pub(crate) const fn held(&self) -> usize {
        self.held
    }

    #[inline]
    pub(crate) const fn is_limited(&self) -> bool {
        !self.buckets.is_empty()
    }

    /// Whether the limits let the next request run.
    pub(crate) fn is_within_rate(&self, now: Instant) -> bool {
        self.buckets.iter().all(|bucket| bucket.is_open(now))
    }

    /// Whether the next request must run in spite of the limits. `timeout` is that of the session.
    pub(crate) fn is_overdue(&self, now: Instant, timeout: Duration) -> bool {
        now.since(self.charged_at) >= DELAY_MAX.min(timeout / 4)
    }

    #[cold]
    pub(crate) fn charge(&mut self, bytes: usize, now: Instant) {
        self.charged_at = now;
        self.buckets.iter().for_each(|bucket| bucket.charge(1, bytes as u64, now));
    }

    pub(crate) fn has_name(&self, name: &ClientName) -> bool {
        self.address == *name || self.users.contains(name)
    }
}

/// The clients of a shard.
#[derive(Default)]
pub(crate) struct Clients {
    shares: BTreeMap<Box<str>, Share>,
    /// What closed connections still hold. The replica has their writes, so a client must not regain its share by
    /// reconnecting.
    abandoned: Vec<(Share, usize)>,
    /// The client that the replica has answered last.
    last_answered: Option<Share>,
    /// When a second client was last seen to write, if that was recently.
    contested_at: Option<Instant>,
    /// A copy of the server's limits, and the number of their changes.
    buckets: Vec<Arc<Bucket>>,
    changes: u64,
}

impl Clients {
    /// The client of a new connection.
    pub(crate) fn of_address(&mut self, address: IpAddr, now: Instant) -> Client {
        let address = ClientName::of_address(address);
        let (name, share) = (address.clone(), self.share(address.as_str()));
        let mut client = Client {
            name,
            address,
            share,
            claimed: None,
            held: 0,
            buckets: Vec::new(),
            users: Vec::new(),
            charged_at: now,
        };
        self.apply_limits(&mut client);
        client
    }

    /// Names a client after the first of its identities that has a user. It keeps that name.
    pub(crate) fn identify(&mut self, client: &mut Client, identities: &[Id<'_>]) {
        client.users = identities.iter().filter_map(ClientName::of_identity).collect();
        self.apply_limits(client);
        let mut named = identities.iter().filter_map(|id| Some((ClientName::of_identity(id)?, id)));
        let Some((name, id)) = (client.name == client.address).then(|| named.next()).flatten() else { return };
        let held = client.held;
        client.release(held);
        match id.id.rsplit(':').next().filter(|_| id.scheme == "digest") {
            // By its hash, so that nobody without the password can use up this user's share.
            Some(hash) => client.claimed = Some(self.share(hash)),
            None => client.share = self.share(name.as_str()),
        }
        client.name = name;
        client.hold(held);
    }

    fn share(&mut self, key: &str) -> Share {
        self.shares.entry(key.into()).or_default().clone()
    }

    /// Whether the client may add a write.
    #[inline]
    pub(crate) fn is_within_share(&self, client: &Client, bytes_max: usize) -> bool {
        self.contested_at.is_none() || client.shares().all(|share| share.get() < bytes_max)
    }

    /// Notes that the replica has answered this client.
    #[inline]
    pub(crate) fn note_answer(&mut self, client: &Client, now: Instant) {
        let is_same = self.last_answered.as_ref().is_some_and(|last| Rc::ptr_eq(last, &client.share));
        if !is_same && self.last_answered.replace(client.share.clone()).is_some() {
            self.contested_at = Some(now);
        }
    }

    /// Notes a write of another shard or server. Its client is unknown here, so it counts as a second one.
    pub(crate) const fn note_foreign_write(&mut self, now: Instant) {
        self.contested_at = Some(now);
    }

    /// Takes over what a closing connection holds, until [`Self::release_abandoned`].
    pub(crate) fn abandon(&mut self, client: &mut Client) {
        let held = std::mem::take(&mut client.held);
        self.abandoned.extend(client.shares().filter(|_| held > 0).map(|share| (share.clone(), held)));
    }

    /// The shard calls this at the next published batch or tick.
    pub(crate) fn release_abandoned(&mut self) {
        self.abandoned.drain(..).for_each(|(share, held)| share.update(|own| own - held));
    }

    /// Forgets the clients that have left, and ends a contest that is over.
    pub(crate) fn tick(&mut self, now: Instant) {
        self.release_abandoned();
        self.shares.retain(|_, share| Rc::strong_count(share) > 1);
        self.contested_at.take_if(|at| now.since(*at) > CONTEST);
    }

    /// Copies the server's limits. If they have changed, the caller must [apply](Self::apply_limits) them to all clients.
    pub(crate) fn poll_limits(&mut self, limits: &Limits) -> bool {
        limits.poll(&mut self.changes).map(|buckets| self.buckets = buckets).is_some()
    }

    pub(crate) fn apply_limits(&self, client: &mut Client) {
        client.buckets = self.buckets.iter().filter(|own| client.has_name(&own.limit.client)).cloned().collect();
    }

    /// Whether the shares hold exactly what these clients and the closed connections hold.
    pub(crate) fn is_balanced<'a>(&self, clients: impl Iterator<Item = &'a Client>) -> bool {
        let open: usize = clients.map(|client| client.held * client.shares().count()).sum();
        let closed: usize = self.abandoned.iter().map(|(_, held)| held).sum();
        open + closed == self.shares.values().map(|share| share.get()).sum::<usize>()
    }
}
