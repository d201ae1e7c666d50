//! Groups connections by *client*, and keeps one client from slowing down the others. Requests wait, and none fails.
//!
//! A client is a connection's first authenticated identity, or else its address. Anybody can invent a `digest` identity, so
//! such a connection also counts against its address.
//!
//! **The fair share** needs no configuration. A write waits for all writes that the replica got before it. So each client may
//! have only a [`Window`] of them unanswered on a server. This applies only while others write too, so a client that is alone
//! may use the whole server. A `multi` takes the replica far longer than other writes of its size. So all `multi` requests
//! together also count as one client, which is never alone.
//!
//! **A limit** is the operator's decision (see [`Limits`]). Each connection still gets a response every second, so that its client
//! keeps it open.

mod window;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use window::Window;

use super::Shared;
use super::limits::name::ClientName;
use super::limits::rate::{Bucket, Limits};
use super::limits::share::Share;
use crate::replica::message::ConnectionId;
use crate::time::Instant;
use crate::wire::acl::Id;

/// A shorter write counts as this many bytes.
pub const WRITE_BYTES_MIN: usize = 512;

/// The longest time for which a limit holds back all requests of a connection.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// The key of the share of all `multi` requests. No client has it.
const MULTIS: &str = "all multis";

/// The bytes that writes take of their client's shares, and of the share of all `multi` requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Weight {
    pub(crate) client: usize,
    pub(crate) multis: usize,
}

/// What a connection knows about its client.
pub(crate) struct Client {
    pub(crate) name: ClientName,
    pub(crate) address: ClientName,
    /// The names of all its identities. A limit on any of them applies, so another login does not shed it.
    users: Vec<ClientName>,
    /// The share of the proved identity, or else of the address.
    share: Rc<Share>,
    /// The share of a `digest` identity.
    claimed: Option<Rc<Share>>,
    /// This connection's part of the shares.
    held: Weight,
    buckets: Vec<Arc<Bucket>>,
    /// When a limit was last charged for this connection.
    charged_at: Instant,
}

impl Client {
    fn shares(&self) -> impl Iterator<Item = &Rc<Share>> {
        std::iter::once(&self.share).chain(&self.claimed)
    }

    pub(crate) const fn held(&self) -> usize {
        self.held.client + self.held.multis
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
pub(crate) struct Clients {
    shared: Arc<Shared>,
    pub(crate) window: Window,
    shares: BTreeMap<Box<str>, Rc<Share>>,
    multis: Rc<Share>,
    /// The shares that connections wait for. The first `passed` of them are known to be full.
    awaited: Vec<Rc<Share>>,
    passed: usize,
    /// What closed connections still hold. The replica has their writes, so a client must not regain its share by
    /// reconnecting.
    abandoned: Vec<(Rc<Share>, usize)>,
    /// Whether several clients have written to this server recently, as of the last batch or tick.
    is_contested: bool,
    /// How many answers of the current batch can lack a transaction, if all its transactions are from this server's clients.
    spare_answers: i64,
    /// A copy of the server's limits, and the number of their changes.
    buckets: Vec<Arc<Bucket>>,
    changes: u64,
}

impl Clients {
    pub(crate) fn new(share_bytes: usize, shared: Arc<Shared>) -> Self {
        Self {
            window: Window::new(share_bytes, shared.clone()),
            shares: BTreeMap::new(),
            multis: Rc::new(shared.shares.join(MULTIS)),
            awaited: Vec::new(),
            passed: 0,
            abandoned: Vec::new(),
            is_contested: false,
            spare_answers: 0,
            buckets: Vec::new(),
            changes: 0,
            shared,
        }
    }

    /// The client of a new connection.
    pub(crate) fn of_address(&mut self, address: IpAddr, now: Instant) -> Client {
        let address = ClientName::of_address(address);
        let (name, share) = (address.clone(), self.share(address.as_str()));
        let mut client = Client {
            name,
            address,
            share,
            claimed: None,
            held: Weight::default(),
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
        self.release(client, held);
        match id.id.rsplit(':').next().filter(|_| id.scheme == "digest") {
            // By its hash, so that nobody without the password can use up this user's share.
            Some(hash) => client.claimed = Some(self.share(hash)),
            None => client.share = self.share(name.as_str()),
        }
        client.name = name;
        self.hold(client, held);
    }

    fn share(&mut self, key: &str) -> Rc<Share> {
        self.shares.entry(key.into()).or_insert_with(|| Rc::new(self.shared.shares.join(key))).clone()
    }

    /// Whether the client may add a write. If not, the connection `id` waits for [`Self::next_waiter`].
    #[inline]
    pub(crate) fn admit(&mut self, id: ConnectionId, client: &Client, is_multi: bool) -> bool {
        let mut shares = client.shares().chain(is_multi.then_some(&self.multis));
        let Some(full) = shares.find(|share| !self.has_space(share)) else { return true };
        let mut waiting = full.waiting.borrow_mut();
        if waiting.is_empty() {
            self.awaited.push(full.clone());
        }
        waiting.push_back(id);
        false
    }

    #[inline]
    fn has_space(&self, share: &Rc<Share>) -> bool {
        let is_alone = !self.is_contested && !Rc::ptr_eq(share, &self.multis);
        is_alone || share.has_space(self.window.bytes(), self.shared.shards())
    }

    /// Takes the next connection whose share has space again.
    #[inline]
    pub(crate) fn next_waiter(&mut self) -> Option<ConnectionId> {
        while !self.has_space(self.awaited.get(self.passed)?) {
            self.passed += 1;
        }
        let waiting = &self.awaited[self.passed].waiting;
        let id = waiting.borrow_mut().pop_front();
        if waiting.borrow().is_empty() {
            self.awaited.swap_remove(self.passed);
        }
        id
    }

    /// Whether the connection waits for a share, and the answer to a write of this shard will end that.
    pub(crate) fn is_waiting(&self, id: ConnectionId) -> bool {
        self.awaited.iter().any(|share| share.own() > 0 && share.waiting.borrow().contains(&id))
    }

    /// Counts a write as unanswered.
    #[inline]
    pub(crate) fn hold(&self, client: &mut Client, weight: Weight) {
        client.held.client += weight.client;
        client.held.multis += weight.multis;
        client.shares().for_each(|share| share.hold(weight.client));
        self.multis.hold(weight.multis);
    }

    /// Undoes [`Self::hold`].
    #[inline]
    pub(crate) fn release(&mut self, client: &mut Client, weight: Weight) {
        client.held.client -= weight.client;
        client.held.multis -= weight.multis;
        client.shares().for_each(|share| share.release(weight.client));
        self.multis.release(weight.multis);
        self.passed = 0;
    }

    /// See [`Window::note_commit`].
    #[inline]
    pub(crate) fn note_commit(&mut self, latency: Duration, weight: Weight, queued: usize, now: Instant) {
        self.window.note_commit(latency, weight.client, queued, !self.awaited.is_empty(), now);
    }

    /// Notes that the replica has answered this client.
    #[inline]
    pub(crate) fn note_answer(&self, client: &Client, now: Instant) {
        self.shared.contest.note_writer(client.share.id(), now);
    }

    /// Notes a committed batch. More transactions than answers to this server's clients show a foreign write.
    pub(crate) fn note_batch(&mut self, transactions: i64, answers: usize, at: Instant) {
        self.spare_answers = (answers as i64).saturating_sub(transactions);
        if self.spare_answers < 0 {
            self.note_foreign_write(at);
        }
    }

    /// Notes an answer of that batch, such as to a `sync`, that may have been taken for a foreign write's.
    pub(crate) fn note_answer_without_transaction(&mut self, now: Instant) {
        self.spare_answers = self.spare_answers.saturating_sub(1);
        if self.spare_answers < 0 {
            self.note_foreign_write(now);
        }
    }

    /// Notes a write that came through another server. Its client is unknown here, so it counts as a second one.
    pub(crate) fn note_foreign_write(&mut self, at: Instant) {
        self.shared.contest.note_rival(at);
        self.follow_contest(at);
    }

    /// Takes over what all shards know about other clients. The caller must then let the waiters try again.
    pub(crate) fn follow_contest(&mut self, now: Instant) {
        self.is_contested = self.shared.contest.is_running(now);
    }

    /// Takes over what a closing connection holds, until [`Self::release_abandoned`].
    pub(crate) fn abandon(&mut self, client: &mut Client) {
        let held = std::mem::take(&mut client.held);
        let parts = client.shares().map(|share| (share, held.client)).chain([(&self.multis, held.multis)]);
        self.abandoned.extend(parts.filter(|(_, bytes)| *bytes > 0).map(|(share, bytes)| (share.clone(), bytes)));
    }

    /// The shard calls this at the next published batch or tick.
    pub(crate) fn release_abandoned(&mut self) {
        self.abandoned.drain(..).for_each(|(share, held)| share.release(held));
        self.passed = 0;
    }

    /// Forgets the clients and the waiters that have left, and ends a contest that is over.
    pub(crate) fn tick(&mut self, now: Instant, mut is_live: impl FnMut(ConnectionId) -> bool) {
        self.release_abandoned();
        self.awaited.retain(|share| {
            let mut waiting = share.waiting.borrow_mut();
            waiting.retain(|id| is_live(*id));
            !waiting.is_empty()
        });
        for (key, share) in self.shares.extract_if(.., |_, share| Rc::strong_count(share) == 1) {
            drop(share);
            self.shared.shares.forget(&key, self.shared.contest.last_writer());
        }
        self.follow_contest(now);
    }

    /// Copies the server's limits. If they have changed, the caller must [apply](Self::apply_limits) them to all clients.
    pub(crate) fn poll_limits(&mut self, limits: &Limits) -> bool {
        limits.poll(&mut self.changes).map(|buckets| self.buckets = buckets).is_some()
    }

    pub(crate) fn apply_limits(&self, client: &mut Client) {
        client.buckets = self.buckets.iter().filter(|bucket| client.has_name(&bucket.limit.client)).cloned().collect();
    }

    /// Whether the shares hold exactly what these clients and the closed connections hold.
    pub(crate) fn is_balanced<'a>(&self, clients: impl Iterator<Item = &'a Client>) -> bool {
        let open: usize = clients.map(|client| client.held.client * client.shares().count() + client.held.multis).sum();
        let closed: usize = self.abandoned.iter().map(|(_, held)| held).sum();
        open + closed == self.shares.values().chain([&self.multis]).map(|share| share.own()).sum::<usize>()
    }
}
