//! The state of a client connection: its phase, what it waits for, its unanswered requests and its buffers.

mod close_log;
mod guard;
mod identities;
mod input;
mod life_cycle;
mod liveness;
pub(crate) mod memory;
mod output;
mod progress;
mod queue;
mod send;
mod shedding;
mod slots;
mod throttling;

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;

pub(crate) use guard::{GuardFinder, Guards};
pub(crate) use identities::{Identities, TooMany};
use input::InputBuffer;
use memory::{MemoryUsage, SMALL_BYTES};
pub(crate) use output::{Audience, Block, Output, Place};
use progress::Progress;
pub(crate) use queue::Queued;
use queue::RequestQueue;
pub use slots::Slots;

use super::clients::{Client, Clients};
use super::limits::back_pressure::BackPressure;
pub(crate) use super::wait::{Resource, Wait};
use super::{ClientName, ConnectionStats, Interest, Login, Socket};
use crate::ids::{SessionId, Zxid};
use crate::pipeline::read::Dialect;
use crate::replica::message::{CloseReason, ConnectionId};
use crate::time::{Instant, WallTime};
use crate::wire::connect::Password;
use crate::wire::translator::Translator;

/// The least that [`Connection::read_len_max`] allows.
const READ_MIN: usize = 4 << 10;

/// How far a connection's input was searched for pings.
#[derive(Debug, Default)]
pub(crate) struct EarlyPings {
    /// The bytes at the end of the input that were not searched. A larger number means the whole input.
    pub(crate) unsearched: usize,
    /// This many pings at the front of the input have their response.
    pub(crate) answered: usize,
}

/// The life cycle of a connection.
#[derive(Debug)]
pub(crate) enum Phase {
    /// Waiting for a handshake or a four-letter command.
    New,
    /// The host is running a four-letter command.
    Command,
    /// The replica is processing the handshake.
    Connecting {
        since: Instant,
        /// The session to resume, or `SessionId::NONE` for a new one.
        claimed: SessionId,
        last_zxid_seen: Zxid,
        /// Whether the request had the optional `readOnly` byte. If so, the response includes it too.
        has_read_only: bool,
        resuming: Option<Box<Resuming>>,
    },
    /// The session is established.
    Open,
    /// The session has moved to another server, and the shard learned of that at this time.
    Moved(Instant),
    /// No more requests are executed. The connection closes once the requests in progress are answered.
    Draining(CloseReason),
    /// The output is complete. The connection closes once that is sent, or at the deadline. Only a listing has none.
    Closing(Option<Instant>),
    /// Only its watches remain to be removed.
    Closed,
}

/// A request to resume a session. The client cannot ping before it has the response, so it counts as alive meanwhile.
#[derive(Debug)]
pub(crate) struct Resuming {
    pub(crate) session: SessionId,
    pub(crate) password: Password,
    pub(crate) timeout_ms: i32,
}

/// When a connection's output is offered to its socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sending {
    /// At the end of the turn.
    Ready,
    /// When its job in the queue of deferred work runs.
    Deferred,
    /// When the socket has space again.
    Blocked,
    /// When the lease is renewed.
    Withheld,
}

/// The shard's state for one client connection.
pub struct Connection {
    /// The connection's id.
    pub id: ConnectionId,
    /// The client's address.
    pub peer: SocketAddr,
    /// When the connection was accepted.
    pub since: WallTime,
    /// The session, or `SessionId::NONE` before the handshake has succeeded.
    pub session: SessionId,
    /// When the client was last active.
    pub last_active: Instant,
    /// The counters that `cons` reports.
    pub stats: ConnectionStats,
    pub(crate) socket: Rc<dyn Socket>,
    pub(crate) phase: Phase,
    pub(crate) wait: Wait,
    /// The next request's place in the queues, once it has had to wait for a [`Resource`].
    pub(crate) ticket: Option<u64>,
    pub(crate) timeout_ms: i32,
    pub(crate) identities: Identities,
    pub(crate) client: Client,
    pub(crate) early_pings: EarlyPings,
    /// The host's verdict on the next request.
    pub(crate) login: Option<Box<Login>>,
    pub(crate) dialect: Cell<Dialect>,
    /// Set if the client has chosen another framing than Apache's.
    pub(crate) translator: Option<Box<Translator>>,
    pub(crate) input: InputBuffer,
    pub(crate) has_input_ended: bool,
    /// When input last arrived, or an [excused](Wait::is_excused) wait ended. Latencies count from here.
    pub(crate) arrived: Instant,
    /// The newest version that any shard had at that time.
    pub(crate) required: Zxid,
    pub(crate) queue: RequestQueue,
    pub(crate) output: Output,
    /// The memory of its unfinished long reads.
    pub(crate) building: usize,
    /// The expected length of the responses to those that have left the queue.
    pub(crate) unbuilt: usize,
    pub(crate) sending: Sending,
    /// When the output was last flushed.
    pub(crate) flushed_at: Instant,
    /// Since when this many bytes at the front of the input have waited for a limit or for memory. `arrived` cannot tell,
    /// because the connection goes on reading meanwhile.
    pub(crate) held: Option<(Instant, usize)>,
    /// When its last slow request was logged.
    pub(crate) slow_logged_at: Instant,
    /// Whether the connection is listed for the next flush.
    is_dirty: bool,
    /// The last value of `last_active` that was reported to the replica.
    last_reported: Instant,
    /// The bytes that were unread in the socket at the last check.
    unread: usize,
    /// All bytes that were read from the socket.
    pub(crate) received_bytes: u64,
    /// While a limit delays the connection: the sum of the last two, and when it last grew.
    heard: (u64, Instant),
    /// All bytes that the socket has taken.
    sent_bytes: u64,
    progress: Progress,
    /// Its contribution to [`MemoryUsage::receiving`].
    pub(crate) receiving: usize,
    /// The bytes of `input` that count towards the limits.
    read_ahead: usize,
    /// See [`BackPressure::pause_bytes`].
    pause_bytes: usize,
    /// This connection's contribution to [`MemoryUsage::buffered`]: its output, and the rest.
    buffered: (usize, usize),
    memory: Rc<MemoryUsage>,
}

impl Connection {
    fn new(
        id: ConnectionId,
        (socket, peer): (Rc<dyn Socket>, SocketAddr),
        (identities, client): (Identities, Client),
        memory: &Rc<MemoryUsage>,
        pause_bytes: usize,
        (now, since): (Instant, WallTime),
    ) -> Self {
        Self {
            id,
            peer,
            since,
            session: SessionId::NONE,
            last_active: now,
            stats: ConnectionStats::default(),
            socket,
            phase: Phase::New,
            wait: Wait::Input,
            ticket: None,
            timeout_ms: 0,
            identities,
            client,
            early_pings: EarlyPings::default(),
            login: None,
            dialect: Cell::default(),
            translator: None,
            input: InputBuffer::default(),
            has_input_ended: false,
            arrived: now,
            required: Zxid::ZERO,
            queue: RequestQueue::new(memory.clone()),
            output: Output::default(),
            building: 0,
            unbuilt: 0,
            sending: Sending::Ready,
            flushed_at: now,
            held: None,
            slow_logged_at: now,
            is_dirty: false,
            last_reported: now,
            unread: 0,
            received_bytes: 0,
            heard: (0, now),
            sent_bytes: 0,
            progress: Progress::Idle,
            receiving: 0,
            read_ahead: 0,
            pause_bytes,
            buffered: (0, 0),
            memory: memory.clone(),
        }
    }

    /// The name under which `top` shows the client, if it has logged in.
    pub fn login_name(&self) -> Option<&ClientName> {
        (self.client.name != self.client.address).then_some(&self.client.name)
    }

    /// What the host must do next for this connection.
    #[inline]
    pub fn interest(&self) -> Interest {
        match self.wait {
            _ if self.is_closing() || matches!(self.phase, Phase::Command) => Interest::Idle,
            Wait::Input => Interest::Read,
            Wait::Login => Interest::Login,
            _ if self.reads_ahead() => Interest::Read,
            _ => Interest::Idle,
        }
    }

    /// How many bytes the host may read at once. A connection keeps what it has read while it waits, so that must be
    /// little while memory is tight. The rest stays in the socket.
    #[inline]
    pub fn read_len_max(&self) -> usize {
        if self.memory.is_tight() { self.receiving.saturating_sub(self.input.len()).max(READ_MIN) } else { usize::MAX }
    }

    /// Whether nothing more is added to the connection's output.
    #[inline]
    pub const fn is_closing(&self) -> bool {
        matches!(self.phase, Phase::Closing(_) | Phase::Closed)
    }

    /// False before the handshake, and while a four-letter command runs or sends its listing.
    pub(crate) const fn has_asked_for_session(&self) -> bool {
        !matches!(self.phase, Phase::New | Phase::Command | Phase::Closing(None))
    }

    /// Whether the connection is encrypted.
    pub fn is_secure(&self) -> bool {
        self.socket.is_secure()
    }

    /// Whether there is output to send.
    pub fn has_unsent(&self) -> bool {
        !self.output.is_empty()
    }

    /// Whether the output waits for the client to read.
    pub fn is_blocked(&self) -> bool {
        self.sending == Sending::Blocked
    }

    /// The number of requests that have started, but are not answered.
    pub fn outstanding(&self) -> usize {
        self.queue.len()
    }

    #[inline]
    pub(crate) fn back_pressure(&self) -> BackPressure {
        let unsent = self.output.bytes();
        let is_tight = unsent >= SMALL_BYTES && self.memory.is_tight();
        BackPressure { unsent, read_ahead: self.read_ahead, pause_bytes: self.pause_bytes, is_tight }
    }

    /// The total bytes of unsent output and unhandled input, including events that other connections share.
    pub(crate) fn backlog(&self) -> usize {
        self.output.bytes() + self.queue.promised() + self.building + self.read_ahead
    }

    /// Like [`Self::backlog`], but at least the memory that is set aside for its request.
    pub(crate) fn held(&self) -> usize {
        self.backlog().max(self.receiving)
    }

    /// Whether the shard keeps reading this connection's requests although it cannot execute them yet.
    fn reads_ahead(&self) -> bool {
        let has_space = match self.wait {
            Wait::Client => self.back_pressure().reads_ahead() && !self.memory.is_short(),
            wait if wait.needs_early_pings() => {
                self.back_pressure().has_input_space() && (self.read_ahead < SMALL_BYTES || !self.memory.is_tight())
            }
            _ => false,
        };
        has_space && matches!(self.phase, Phase::Open) && !self.has_input_ended
    }

    /// Sets `len` bytes aside for the request at the front of the input.
    #[inline]
    pub(crate) fn set_receiving(&mut self, len: usize) {
        self.memory.receiving.update(|bytes| bytes - self.receiving + len);
        self.receiving = len;
    }

    /// Whether the client's pings would go unnoticed, because the connection is not open or has too much unsent output.
    fn misses_pings(&self) -> bool {
        !matches!(self.phase, Phase::Open) || self.wait == Wait::Client && !self.reads_ahead()
    }

    #[inline]
    pub(crate) fn set_read_ahead(&mut self, len: usize) {
        if self.read_ahead != len {
            self.read_ahead = len;
            self.account_buffers();
        }
    }

    /// Updates the shard's memory count. Shared events are not included: the shard counts them only once.
    #[inline]
    pub(crate) fn account_buffers(&mut self) {
        let (unsent, other) = (self.output.own_bytes() + self.queue.promised(), self.building + self.read_ahead);
        if (unsent, other) != self.buffered {
            self.memory.account(self.buffered.0 + self.buffered.1, unsent + other);
            self.memory.account_output(self.buffered.0, unsent);
            self.buffered = (unsent, other);
        }
    }

    /// Lists the connection for the next flush.
    #[inline]
    pub(crate) fn mark_dirty(&mut self, dirty: &mut Vec<u32>) {
        if !self.is_dirty {
            self.is_dirty = true;
            dirty.push(self.id.slot);
        }
    }

    /// Enters one of the last two phases, and frees the requests that will not be answered.
    fn stop(&mut self, phase: Phase, clients: &mut Clients) {
        clients.abandon(&mut self.client);
        self.phase = phase;
        self.input = InputBuffer::default();
        self.read_ahead = 0;
        self.queue.abandon();
        self.set_receiving(0);
        self.account_buffers();
    }
}

impl Slots<Connection> {
    /// Looks up a connection. Returns `None` once it is removed.
    #[inline]
    pub(crate) fn find(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.get_mut(id.slot).filter(|connection| connection.id == id)
    }

    /// Like [`Self::find`], but skips a connection that is closing.
    #[inline]
    pub(crate) fn live(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        self.find(id).filter(|connection| !connection.is_closing())
    }
}
