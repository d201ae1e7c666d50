//! The simulated network. It carries two kinds of traffic: election votes, and byte streams between two endpoints. A
//! new vote replaces the previous vote from the same sender to the same recipient, even if the previous vote is still
//! undelivered.
//!
//! Fault model:
//! - A message has a random delay. A stream's bytes keep their order, but are split at arbitrary points. Client streams
//!   keep whole frames, because their framing is not under test here.
//! - One direction between two machines can be blocked. Data sent meanwhile arrives when the block ends, as with TCP
//!   retransmission. No connection can be made while either direction is blocked.
//! - A stream can break. Data in flight is lost, and each end notices after its own delay, or only when it sends.
//! - When a process ends, its machine closes its streams after the data already sent. A power cut notifies no peer. A
//!   peer that sends to a dead process gets a reset once the machine is up.
//! - When two servers reconnect, they resend their votes. A vote that is still in flight at that moment may be lost.
//! - A vote may arrive again at any later time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use zoo_core::ids::ServerId;
use zoo_core::replica::event::{DialId, LinkId};

/// The index of a simulated machine. The servers have the lowest indexes, followed by the clients and then the doubles.
/// A double is a second handle of a client's session.
pub type Machine = usize;

/// The number of times that a server's process has been started.
pub type Life = u32;

/// A stream's id, which is never reused.
pub type StreamId = u64;

/// The owner of one end of a stream. A `Double` is a second client that uses another client's session id and password.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum End {
    Client(usize),
    Double(usize),
    Shard { server: usize, life: Life, shard: usize },
    Learner { server: usize, life: Life, dial: DialId },
    Leader { server: usize, life: Life, link: LinkId },
}

impl End {
    /// The server process that owns this end, if any.
    pub const fn server(self) -> Option<(usize, Life)> {
        match self {
            Self::Client(_) | Self::Double(_) => None,
            Self::Shard { server, life, .. }
            | Self::Learner { server, life, .. }
            | Self::Leader { server, life, .. } => Some((server, life)),
        }
    }
}

/// The data in flight in one direction.
#[derive(Default)]
pub struct Pipe {
    pub pieces: VecDeque<Piece>,
    /// When the last piece arrives.
    pub last: u64,
}

pub enum Piece {
    Bytes(Vec<u8>),
    Fin,
}

pub struct Stream {
    pub ends: [End; 2],
    pub machines: [Machine; 2],
    /// One pipe per direction: `pipes[i]` carries the data that `ends[i]` sends.
    pub pipes: [Pipe; 2],
    /// Whether each end still considers the stream open.
    pub is_open: [bool; 2],
    /// The stream is broken. An end learns this as soon as it sends.
    pub is_dead: bool,
}

/// The newest vote from one server to another.
#[derive(Default)]
pub struct VoteSlot {
    /// The vote in flight.
    pub waiting: Option<Arc<[u8]>>,
    /// The delivered vote, which is resent after a reconnect.
    pub sent: Option<Arc<[u8]>>,
    /// Whether a delivery is already scheduled.
    pub is_due: bool,
}

/// The sender and the bytes of a delivered vote.
type OldVote = (usize, Arc<[u8]>);

#[derive(Default)]
pub struct Network {
    pub streams: BTreeMap<StreamId, Stream>,
    next_stream: StreamId,
    pub votes: BTreeMap<(usize, usize), VoteSlot>,
    /// Every vote that each server has received.
    pub old_votes: BTreeMap<usize, Vec<OldVote>>,
    /// The servers whose quorum port accepts no connections.
    pub closed_ports: BTreeSet<usize>,
    /// The pairs of servers that have an election connection, the lower index first.
    pub electors: BTreeSet<(usize, usize)>,
    /// Directions in which nothing passes.
    pub blocked: BTreeSet<(Machine, Machine)>,
}

impl Network {
    pub fn is_blocked(&self, from: Machine, to: Machine) -> bool {
        self.blocked.contains(&(from, to))
    }

    /// Whether a connection can be made.
    pub fn can_connect(&self, from: Machine, to: Machine) -> bool {
        !self.is_blocked(from, to) && !self.is_blocked(to, from)
    }

    pub fn open(&mut self, ends: [End; 2], machines: [Machine; 2]) -> StreamId {
        self.next_stream += 1;
        let stream =
            Stream { ends, machines, pipes: [Pipe::default(), Pipe::default()], is_open: [true; 2], is_dead: false };
        self.streams.insert(self.next_stream, stream);
        self.next_stream
    }

    /// The streams that a process has open, each with the side that the process owns.
    pub fn of_process(&self, server: usize, life: Life) -> Vec<(StreamId, usize)> {
        let mut found = Vec::new();
        for (id, stream) in &self.streams {
            for side in 0..2 {
                if stream.is_open[side] && stream.ends[side].server() == Some((server, life)) {
                    found.push((*id, side));
                }
            }
        }
        found
    }

    /// Drops a stream once both ends have closed it.
    pub fn tidy(&mut self, id: StreamId) {
        if self.streams.get(&id).is_some_and(|stream| stream.is_open == [false; 2]) {
            self.streams.remove(&id);
        }
    }
}

/// Converts a server's index, which starts at 0, to its id, which starts at 1.
pub const fn server_id(index: usize) -> ServerId {
    ServerId(index as i64 + 1)
}
