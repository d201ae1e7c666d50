//! The state of one run: virtual time, scheduled events, servers and clients. It uses no real time or threads, no
//! files except those of [`crate::folder`], and no randomness other than the seed's. All iteration is ordered. So the
//! same seed gives the same run, which a hash over all events verifies.

use std::collections::BTreeMap;

use zoo_core::ids::{Epoch, ServerId, Zxid};
use zoo_core::replica::event::{DialId, Event, LinkId};

use crate::archive::Archive;
use crate::client::{Client, ClientAction, ClientContext, Link, Values};
use crate::clock::Clock;
use crate::double::Double;
use crate::expiry::Expiries;
use crate::ledger::Ledger;
use crate::linear::Call;
use crate::network::{End, Life, Machine, Network, Piece, StreamId};
use crate::operator::Volume;
use crate::plan::{Loss, Plan, Wipe};
use crate::probe;
use crate::queue::Queue;
use crate::random::{Random, mix};
use crate::server::Server;
use crate::sick::HANG_POLL;

/// The longest extra delay of a late packet.
pub const LATENESS_MAX: u64 = 300_000;

/// A scheduled event.
#[derive(Clone, Debug)]
pub enum Due {
    Start {
        server: usize,
    },
    Replica {
        server: usize,
        life: Life,
    },
    Log {
        server: usize,
        life: Life,
    },
    Disk {
        server: usize,
        life: Life,
    },
    Shard {
        server: usize,
        life: Life,
        shard: usize,
    },
    Tick {
        server: usize,
        life: Life,
    },
    ShardTick {
        server: usize,
        life: Life,
    },
    /// The newest vote from one server arrives at another.
    Vote {
        from: usize,
        to: usize,
    },
    Dial {
        server: usize,
        life: Life,
        dial: DialId,
        target: ServerId,
        attempt: u32,
    },
    /// The data that a leader queued for a learner has been sent.
    Sent {
        server: usize,
        life: Life,
        link: LinkId,
    },
    /// A leader reads its log for a learner.
    ReadLog {
        server: usize,
        life: Life,
        link: LinkId,
        after: Zxid,
        through: Zxid,
    },
    /// A piece (some bytes or a FIN) that `side` has sent arrives at the other side of the stream.
    Piece {
        stream: StreamId,
        side: usize,
    },
    /// This side learns that the stream is closed.
    Closed {
        stream: StreamId,
        side: usize,
    },
    Client {
        client: usize,
    },
    Double {
        double: usize,
    },
    /// The next fault.
    Fault,
    /// A fault is over.
    Mend(Mend),
    /// Passes to the server's log the batches that [`crate::sabotage`] has held back.
    Release {
        server: usize,
        life: Life,
    },
}

#[derive(Clone, Copy, Debug)]
pub enum Mend {
    Unblock {
        from: Machine,
        to: Machine,
    },
    OpenPort {
        server: usize,
    },
    /// A process that has not finished its shutdown is killed.
    Kill {
        server: usize,
        life: Life,
    },
    FastDisk {
        server: usize,
    },
    EmptyDisk {
        server: usize,
    },
    /// A neighbor takes or frees disk space.
    Neighbor,
    /// The operator repairs a server that has set damaged files aside, unless it has caught up.
    Repair {
        server: usize,
    },
    /// A server goes down for the given time.
    Away {
        server: usize,
        long: u64,
    },
    /// A disk is lost.
    Wipe(Wipe),
    /// The log of a server is copied to its backup.
    CopyLog {
        server: usize,
    },
    /// The operator copies the data of all servers.
    Backup,
    /// The operator discards the data of a server that has diverged.
    Discard {
        server: usize,
    },
}

impl Due {
    /// The server process that this event belongs to, if any.
    fn process(&self, network: &Network) -> Option<(usize, Life)> {
        match *self {
            Self::Replica { server, life }
            | Self::Log { server, life }
            | Self::Disk { server, life }
            | Self::Shard { server, life, .. }
            | Self::Tick { server, life }
            | Self::ShardTick { server, life }
            | Self::Release { server, life }
            | Self::Sent { server, life, .. }
            | Self::ReadLog { server, life, .. }
            | Self::Dial { server, life, .. } => Some((server, life)),
            Self::Piece { stream, side } => network.streams.get(&stream)?.ends[1 - side].server(),
            Self::Closed { stream, side } => network.streams.get(&stream)?.ends[side].server(),
            _ => None,
        }
    }

    fn code(&self) -> u64 {
        match *self {
            Self::Start { server } => server as u64,
            Self::Replica { server, .. } => 100 + server as u64,
            Self::Log { server, .. } => 200 + server as u64,
            Self::Disk { server, .. } => 300 + server as u64,
            Self::Shard { server, shard, .. } => 400 + 10 * server as u64 + shard as u64,
            Self::Tick { server, .. } => 500 + server as u64,
            Self::ShardTick { server, .. } => 600 + server as u64,
            Self::Vote { from, to } => 700 + 10 * from as u64 + to as u64,
            Self::Dial { server, .. } => 800 + server as u64,
            Self::Piece { stream, side } => 10_000 + 2 * stream + side as u64,
            Self::Closed { stream, side } => 1_000_000 + 2 * stream + side as u64,
            Self::Client { client } => 900 + client as u64,
            Self::Double { double } => 950 + double as u64,
            Self::Fault => 1000,
            Self::Mend(_) => 1001,
            Self::Release { server, .. } => 1100 + server as u64,
            Self::Sent { server, .. } => 1200 + server as u64,
            Self::ReadLog { server, .. } => 1300 + server as u64,
        }
    }
}

/// A run's statistics, for the summary.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stats {
    pub events: u64,
    pub crashes: u64,
    pub faults: u64,
    pub disk_failures: u64,
    pub snapshots: u64,
    pub wiped: u64,
    /// The times that a member has set damaged files aside, and that the operator has repaired one.
    pub damaged: u64,
    pub repaired: u64,
    /// Logs that were replaced by an older copy.
    pub restored: u64,
    /// Losses after which most voters lacked their history.
    pub most_wiped: u64,
    /// Clean shutdowns.
    pub stops: u64,
    /// The times that a member has saved the state `diverged`.
    pub diverged: u64,
    /// Volumes that the operator has replaced by a copy, and member lists that the operator has edited.
    pub attached: u64,
    pub edited: u64,
    /// Timelines that began without a committed transaction.
    pub forks: u64,
    /// The times that the operator had to discard one side's data, because no side could elect a leader.
    pub standoffs: u64,
    pub truncations: u64,
    pub installs: u64,
    /// Dropped trees that were checked for readers, and the times that a member reloaded one after a failure.
    pub freed: u64,
    pub reloads: u64,
    /// DIFFs that began in the log on disk.
    pub log_diffs: u64,
    /// `logs_sent` counts how often a leader read a part of its log from disk and sent it to a learner. `logs_unread`
    /// counts how often such a read failed.
    pub logs_sent: u64,
    pub logs_unread: u64,
    /// The number of times that a server became the established leader.
    pub elections: u64,
    /// Transfers that have begun, and the times that a member has kept its connections under a new leader.
    pub transfers: u64,
    pub kept: u64,
    pub committed: u64,
    pub writes: u64,
    pub requests: u64,
    pub sessions_lost: u64,
    /// Sessions that ended although no client had asked for that.
    pub expired: u64,
    /// The times that the others had to go on beside a server that stayed sick.
    pub outlasted: u64,
    /// The truncations that needed no reload, because the member had kept its connections.
    pub kept_trees: u64,
    /// The turns in which a replica was defragmenting its tree.
    pub defragmenting: u64,
    /// The turns in which a replica's tree was at its memory quota.
    pub at_quota: u64,
    /// The turns in which a server's memory was above its ceiling.
    pub at_ceiling: u64,
    /// The retained snapshots that servers have given up, and the times that neighbors made them refuse writes.
    pub given_up: u64,
    pub refusing: u64,
    /// The sessions that had to end in time because their clients died.
    pub dead_clients: u64,
    /// Configurations that took effect, excluding the first.
    pub reconfigured: u64,
    /// The number of times that a joining server restarted. A joining server is in the proposed configuration but not
    /// in the committed one. Only runs with real configuration files count these restarts.
    pub joiners_restarted: u64,
    /// Slow disk operations that servers have reported.
    pub hangs: u64,
    /// The number of probes (runs of a deliberately misbehaving client) that completed.
    pub probes: u64,
    /// Sessions that ended with more ephemerals than a record can list.
    pub long_closes: u64,
    /// How many times a leader slowed down its commits for a joining voter.
    pub slowdowns: u64,
    /// The number of requests that were checked for linearizability. `undecided`, below, is the number of znodes whose
    /// check hit the step limit.
    pub linear: u64,
    pub undecided: u64,
    /// The gaps in the archive's last timeline, and the number of timelines before that one.
    pub archive_gaps: u64,
    pub archive_timelines: u64,
    /// Virtual microseconds.
    pub simulated: u64,
}

impl Stats {
    pub fn add(&mut self, other: &Self) {
        self.events += other.events;
        self.crashes += other.crashes;
        self.faults += other.faults;
        self.disk_failures += other.disk_failures;
        self.snapshots += other.snapshots;
        self.wiped += other.wiped;
        self.damaged += other.damaged;
        self.repaired += other.repaired;
        self.restored += other.restored;
        self.most_wiped += other.most_wiped;
        self.stops += other.stops;
        self.diverged += other.diverged;
        self.attached += other.attached;
        self.edited += other.edited;
        self.forks += other.forks;
        self.standoffs += other.standoffs;
        self.truncations += other.truncations;
        self.installs += other.installs;
        self.freed += other.freed;
        self.reloads += other.reloads;
        self.log_diffs += other.log_diffs;
        self.logs_sent += other.logs_sent;
        self.logs_unread += other.logs_unread;
        self.elections += other.elections;
        self.transfers += other.transfers;
        self.kept += other.kept;
        self.committed += other.committed;
        self.writes += other.writes;
        self.requests += other.requests;
        self.sessions_lost += other.sessions_lost;
        self.expired += other.expired;
        self.outlasted += other.outlasted;
        self.kept_trees += other.kept_trees;
        self.defragmenting += other.defragmenting;
        self.at_quota += other.at_quota;
        self.at_ceiling += other.at_ceiling;
        self.given_up += other.given_up;
        self.refusing += other.refusing;
        self.dead_clients += other.dead_clients;
        self.reconfigured += other.reconfigured;
        self.joiners_restarted += other.joiners_restarted;
        self.hangs += other.hangs;
        self.probes += other.probes;
        self.long_closes += other.long_closes;
        self.slowdowns += other.slowdowns;
        self.linear += other.linear;
        self.undecided += other.undecided;
        self.archive_gaps += other.archive_gaps;
        self.archive_timelines += other.archive_timelines;
        self.simulated += other.simulated;
    }
}

pub struct World {
    pub plan: Plan,
    /// True time, microseconds.
    pub now: u64,
    logical_time: u64,
    queue: Queue<Due>,
    pub random: Random,
    /// The random number generator that decides at which points a crash interrupts a reconfiguration.
    pub cuts: Random,
    pub servers: Vec<Server>,
    pub network: Network,
    pub clients: Vec<Client>,
    pub doubles: Vec<Double>,
    pub probe: Option<probe::Connection>,
    pub ledger: Ledger,
    pub expiries: Expiries,
    pub history: Vec<Call>,
    pub hash: u64,
    pub violation: Option<String>,
    pub stats: Stats,
    /// Whether faults are being injected.
    pub is_faulty: bool,
    /// The server process that led each epoch.
    pub leaders: BTreeMap<Epoch, (usize, Life)>,
    /// The operator's backups. Each has one volume per server.
    pub backups: Vec<Vec<Volume>>,
    pub archive: Option<Archive>,
    /// About how long a snapshot of the largest tree so far is.
    pub snapshot_len: u64,
}

/// The maximum number of events at one instant of simulated time. More events than this mean that some timer is always
/// due, so time would never advance.
pub const STEPS_AT_ONCE_MAX: u32 = 1_000_000;

impl World {
    pub fn new(plan: Plan) -> Self {
        let mut random = Random::new(plan.seed ^ 0x5151);
        let servers = (0..plan.servers()).map(|_| {
            let clock = Clock {
                rate_ppm: random.below(2 * plan.clock_rate_ppm + 1) as i64 - plan.clock_rate_ppm as i64,
                wall_shift_ms: random.below(600_000) as i64 - 300_000,
            };
            Server::new(random.next_u64(), clock)
        });
        let servers: Vec<Server> = servers.collect();
        let client = |number| Client::new(number, number >= plan.clients, &mut random);
        let clients: Vec<Client> = (0..plan.clients + plan.holders).map(client).collect();
        let mut ledger = Ledger::new(plan.servers(), crate::cuts::first_membership(&plan));
        ledger.checks_quorum = plan.checks_disks;
        let mut world = Self {
            now: 0,
            logical_time: 0,
            queue: Queue::default(),
            servers,
            network: Network::default(),
            clients,
            doubles: (0..plan.doubles).map(|number| Double::new(plan.seed ^ (0xd0b1 + number as u64))).collect(),
            probe: None,
            ledger,
            expiries: Expiries::default(),
            history: Vec::new(),
            hash: plan.seed,
            violation: None,
            stats: Stats::default(),
            is_faulty: true,
            leaders: BTreeMap::new(),
            backups: Vec::new(),
            archive: Archive::of(plan.seed),
            snapshot_len: 16 << 10,
            cuts: Random::new(plan.seed ^ 0xc075),
            random,
            plan,
        };
        world.remember();
        for server in 0..world.servers.len() {
            let late = Random::new(world.plan.seed ^ 0x6e1 ^ server as u64).below(4_000_000);
            let delay = world.random.below(100_000) + world.plan.grown.map_or(0, |_| late);
            world.servers[server].is_starting = true;
            world.at(delay, Due::Start { server });
        }
        for client in 0..world.clients.len() {
            let delay = world.random.below(300_000);
            world.at(delay, Due::Client { client });
        }
        for double in 0..world.doubles.len() {
            world.at(500_000, Due::Double { double });
        }
        for wipe in world.plan.wipes.clone() {
            world.at(wipe.at - 1_000_000, Due::Mend(Mend::Away { server: wipe.lagging, long: 1_000_000 }));
            world.at(wipe.at, Due::Mend(Mend::Wipe(wipe)));
            if wipe.loss == Loss::EndOfLog {
                world.at(wipe.at / 2, Due::Mend(Mend::CopyLog { server: wipe.server }));
            }
        }
        let first = world.random.below(2 * world.plan.fault_every);
        world.at(first, Due::Fault);
        if world.plan.volume.is_some_and(|volume| volume.has_neighbor) {
            world.at(first, Due::Mend(Mend::Neighbor));
        }
        world
    }

    /// Schedules an event `delay` microseconds from now.
    pub fn at(&mut self, delay: u64, due: Due) {
        self.logical_time += 1;
        self.queue.insert((self.now + delay, self.logical_time), due);
    }

    /// Sets the time at which a server's pause ends. The events that were postponed to the old end move to the new end.
    /// Otherwise, if this or a later call shortens the pause, the process would handle new events while its timers are
    /// still suspended (seed 40719).
    pub fn pause_until(&mut self, server: usize, until: u64) {
        let before = std::mem::replace(&mut self.servers[server].paused_until, until);
        if before > self.now {
            self.queue.reschedule(before, until, |due| due.process(&self.network).is_some_and(|(of, _)| of == server));
        }
    }

    pub fn check(&mut self, verdict: Result<(), String>) {
        if let Err(violation) = verdict
            && self.violation.is_none()
        {
            self.trace(|| format!("VIOLATION {violation}"));
            self.violation = Some(violation);
        }
    }

    /// Adds a value to the run's hash.
    pub fn note(&mut self, kind: u64, what: u64) {
        self.hash = mix(self.hash ^ mix(kind) ^ what);
    }

    pub fn trace(&self, what: impl FnOnce() -> String) {
        if self.plan.trace {
            println!("{:>12.6} {}", self.now as f64 / 1e6, what());
        }
    }

    /// Runs until the condition holds, `bound` microseconds have passed, or a check fails. Returns whether the
    /// condition holds.
    pub fn run_until(&mut self, bound: u64, is_so: impl FnMut(&Self) -> bool) -> bool {
        self.run_checking(bound, 20_000, is_so)
    }

    /// Like `run_until`, but evaluates the condition every `interval` microseconds. With 0, it does so after each event.
    pub fn run_checking(&mut self, bound: u64, interval: u64, mut is_so: impl FnMut(&Self) -> bool) -> bool {
        let end = self.now + bound;
        let mut next_check = self.now;
        let (mut logical_time, mut steps) = (self.now, 0);
        while self.violation.is_none() {
            steps = if self.now > logical_time { 0 } else { steps + 1 };
            logical_time = self.now;
            if steps > STEPS_AT_ONCE_MAX {
                self.check(Err(format!("time stands still: more than {STEPS_AT_ONCE_MAX} things at one moment")));
            }
            if self.now >= next_check {
                if is_so(self) {
                    return true;
                }
                next_check = self.now + interval;
            }
            if !self.step(end) {
                return is_so(self);
            }
        }
        false
    }

    /// Processes the next event that is due by `end`. Returns false if there is none.
    fn step(&mut self, end: u64) -> bool {
        let Some(((at, logical_time), due)) = self.queue.pop_until(end) else {
            self.now = end;
            return false;
        };
        self.now = at;
        if let Some((server, life)) = due.process(&self.network) {
            let own = &self.servers[server];
            if own.paused_until > self.now && own.process.is_some() && own.life == life {
                self.queue.insert((own.paused_until, logical_time), due);
                return true;
            }
            let is_own_turn = !matches!(due, Due::Piece { .. } | Due::Closed { .. });
            if is_own_turn && (own.process.is_none() || own.life != life) {
                return true;
            }
        }
        if self.waits_for_disk(&due) {
            self.at(HANG_POLL, due);
            return true;
        }
        self.stats.events += 1;
        self.note(self.now, due.code());
        self.happen(due);
        self.check_expiries();
        true
    }

    fn happen(&mut self, due: Due) {
        match due {
            Due::Start { server } => self.start(server),
            Due::Replica { server, .. } => self.replica_turn(server),
            Due::Log { server, .. } => self.log_turn(server),
            Due::Disk { server, .. } => self.disk_turn(server),
            Due::Shard { server, shard, .. } => self.shard_turn(server, shard),
            Due::Tick { server, .. } => self.tick(server),
            Due::ShardTick { server, .. } => self.shard_tick(server),
            Due::Vote { from, to } => self.vote_arrives(from, to),
            Due::Dial { server, dial, target, attempt, .. } => self.dial(server, dial, target, attempt),
            Due::Piece { stream, side } => self.piece_arrives(stream, side),
            Due::Closed { stream, side } => self.closed(stream, side),
            Due::Client { client } => self.client_turn(client),
            Due::Double { double } => self.double_turn(double),
            Due::Fault => self.inject_fault(),
            Due::Mend(mend) => self.mend(mend),
            Due::Release { server, .. } => self.release(server),
            Due::Sent { server, link, .. } => self.sent(server, link),
            Due::ReadLog { server, link, after, through, .. } => self.read_log(server, link, after, through),
        }
    }

    // --- the network ---

    /// How long a message takes.
    pub fn latency(&mut self) -> u64 {
        let usual = self.plan.latency;
        let latency = self.random.between(usual / 2 + 1, usual * 2 + 2);
        if self.random.per_mille(self.plan.slow_per_mille) {
            latency + self.random.below(LATENESS_MAX)
        } else {
            latency
        }
    }

    /// Sends bytes from one side of a stream to the other.
    pub fn send(&mut self, stream: StreamId, side: usize, bytes: Vec<u8>) {
        let Some(own) = self.network.streams.get(&stream).filter(|own| own.is_open[side]) else { return };
        if own.is_dead {
            // The peer is gone, and the sender now learns of it.
            let delay = self.latency();
            return self.at(delay, Due::Closed { stream, side });
        }
        // If the run injects a deliberate bug (a sabotage), do not split the bytes. A sabotage can only alter whole
        // packets.
        let is_cut =
            self.plan.sabotage.is_none() && !own.ends.iter().any(|end| matches!(end, End::Client(_) | End::Double(_)));
        let mut rest = &bytes[..];
        while is_cut && rest.len() > 1 && self.random.one_in(3) {
            let (front, back) = rest.split_at(1 + self.random.index(rest.len() - 1));
            self.push_piece(stream, side, Piece::Bytes(front.to_vec()));
            rest = back;
        }
        let rest = if rest.len() == bytes.len() { bytes } else { rest.to_vec() };
        self.push_piece(stream, side, Piece::Bytes(rest));
    }

    fn push_piece(&mut self, stream: StreamId, side: usize, piece: Piece) {
        let (latency, now) = (self.latency(), self.now);
        let Some(own) = self.network.streams.get_mut(&stream) else { return };
        let backlog = self.plan.backlog.filter(|_| self.is_faulty && matches!(own.ends[0], End::Learner { .. }));
        let queued = backlog.map_or(0, |backlog| backlog.delay(own.machines[side], own.machines[1 - side], now));
        let pipe = &mut own.pipes[side];
        pipe.last = pipe.last.max(now + queued + latency);
        pipe.pieces.push_back(piece);
        let delay = pipe.last - now;
        self.at(delay, Due::Piece { stream, side });
    }

    /// Closes one side of a stream after the data that it has sent. That side receives nothing more.
    pub fn close(&mut self, stream: StreamId, side: usize) {
        let Some(own) = self.network.streams.get_mut(&stream).filter(|own| own.is_open[side]) else { return };
        own.is_open[side] = false;
        if own.is_open[1 - side] {
            self.push_piece(stream, side, Piece::Fin);
        }
        self.network.tidy(stream);
    }

    /// Drops one side of a stream without notifying the peer.
    pub fn vanish(&mut self, stream: StreamId, side: usize) {
        let Some(own) = self.network.streams.get_mut(&stream) else { return };
        own.is_open[side] = false;
        own.pipes[side].pieces.clear();
        self.network.tidy(stream);
    }

    /// Breaks a stream. Each side notices after a random delay, or when it sends.
    pub fn cut(&mut self, stream: StreamId) {
        let Some(own) = self.network.streams.get_mut(&stream) else { return };
        own.is_dead = true;
        own.pipes.iter_mut().for_each(|pipe| pipe.pieces.clear());
        let is_open = own.is_open;
        for (side, is_open) in is_open.into_iter().enumerate() {
            if is_open && !self.random.one_in(3) {
                let delay = self.random.below(200_000);
                self.at(delay, Due::Closed { stream, side });
            }
        }
    }

    fn piece_arrives(&mut self, stream: StreamId, side: usize) {
        let Some(own) = self.network.streams.get(&stream) else { return };
        let (from, to) = (own.machines[side], own.machines[1 - side]);
        if own.pipes[side].pieces.is_empty() {
            return;
        }
        let is_powered = self.servers.get(to).is_none_or(|server| server.is_powered);
        // A reset cannot pass a block either (seed 7004349).
        let is_reset_lost = !own.is_open[1 - side] && self.network.is_blocked(to, from);
        if self.network.is_blocked(from, to) || !is_powered || is_reset_lost {
            let again = self.random.between(10_000, 200_000);
            return self.at(again, Due::Piece { stream, side });
        }
        let own = self.network.streams.get_mut(&stream).expect("presence was just checked");
        let Some(piece) = own.pipes[side].pieces.pop_front() else { return };
        if !own.is_open[1 - side] {
            // The receiver is gone, so notify the sender.
            own.pipes[side].pieces.clear();
            if own.is_open[side] {
                let delay = self.latency();
                self.at(delay, Due::Closed { stream, side });
            }
            return;
        }
        let end = own.ends[1 - side];
        match piece {
            Piece::Fin => self.closed(stream, 1 - side),
            Piece::Bytes(bytes) => self.deliver(stream, end, bytes),
        }
    }

    fn deliver(&mut self, stream: StreamId, end: End, bytes: Vec<u8>) {
        match end {
            End::Client(client) => self.client_receives(client, stream, &bytes),
            End::Double(double) => self.double_receives(double, stream, &bytes),
            End::Shard { server, shard, .. } => {
                self.expiries.arrived(server, stream, &bytes, self.now);
                self.on_shard(server, shard, |host| host.arrive(stream, &bytes));
            }
            End::Leader { server, link, .. } => self.send_to_replica(server, Event::LinkBytes(link, bytes)),
            End::Learner { server, dial, .. } => {
                let bytes = self.tampered(server, bytes);
                self.send_to_replica(server, Event::LeaderBytes(dial, bytes));
            }
        }
    }

    /// Tells one side that the stream is closed.
    fn closed(&mut self, stream: StreamId, side: usize) {
        let Some(own) = self.network.streams.get_mut(&stream).filter(|own| own.is_open[side]) else { return };
        own.is_open[side] = false;
        own.pipes[side].pieces.clear();
        let end = own.ends[side];
        // The other side is not told here. It learns of the close when it next sends data, which finds no receiver.
        self.network.tidy(stream);
        match end {
            End::Client(client) => {
                let own = &mut self.clients[client];
                if own.link == Link::Open(stream) || matches!(own.link, Link::Connecting(id, _) if id == stream) {
                    own.lost(&mut self.history);
                }
            }
            End::Double(double) => self.double_lost(double, stream),
            End::Shard { server, shard, .. } => self.on_shard(server, shard, |host| host.closed(stream)),
            End::Leader { server, link, .. } => {
                if self.process(server).is_some_and(|process| process.links.remove(&link).is_some()) {
                    self.send_to_replica(server, Event::LinkClosed(link));
                }
            }
            End::Learner { server, dial, .. } => {
                if self.process(server).is_some_and(|process| process.dials.remove(&dial).is_some()) {
                    self.send_to_replica(server, Event::LeaderLost(dial));
                }
            }
        }
    }

    // --- clients ---

    fn client_turn(&mut self, client: usize) {
        let actions = self.with_client(client, |own, cx| own.turn(cx));
        self.grant(client, actions);
        // A real client pings and gives up on time.
        let own = &self.clients[client];
        let think = if own.is_holder && own.is_open() { self.plan.tick() / 16 } else { self.plan.think };
        let delay = self.random.between(think / 4 + 1, think * 2 + 2);
        self.at(delay, Due::Client { client });
    }

    fn with_client<T>(&mut self, client: usize, act: impl FnOnce(&mut Client, &mut ClientContext<'_>) -> T) -> T {
        self.logical_time += 1;
        // After an edit, the ledger takes any other member list for a sign that the edit was overruled.
        let reconfigures = (self.plan.reconfigures && !self.ledger.is_edited()).then_some(self.servers.len() as u64);
        let mut cx = ClientContext {
            now: self.now,
            logical_time: self.logical_time,
            random: &mut self.random,
            ledger: &mut self.ledger,
            history: &mut self.history,
            pipelined: self.plan.pipelined,
            tick_ms: self.plan.tick_ms as i32,
            is_alone: !self.plan.is_ensemble(),
            reconfigures,
            replaces_members: self.plan.cuts_reconfigurations,
            values_compress: self.plan.has_compression(),
            watches_catch_up: crate::mirror::is_promised(&self.plan),
            has_long_names: self.plan.has_long_names,
            values: self.plan.volume.map_or(Values::Short, |volume| volume.values),
            trace: self.plan.trace,
        };
        act(&mut self.clients[client], &mut cx)
    }

    fn client_receives(&mut self, client: usize, stream: StreamId, bytes: &[u8]) {
        let link = self.clients[client].link;
        if link != Link::Open(stream) && !matches!(link, Link::Connecting(own, _) if own == stream) {
            return;
        }
        self.note(client as u64, crate::random::fingerprint(bytes));
        match self.with_client(client, |own, cx| own.received(bytes, cx)) {
            Ok(actions) => {
                for version in std::mem::take(&mut self.ledger.confirmed_configurations) {
                    self.check_saved(version);
                }
                self.grant(client, actions);
            }
            Err(violation) => {
                let session = self.clients[client].session;
                self.check(Err(format!("client {client}, session {session}: {violation}")));
            }
        }
    }

    fn grant(&mut self, client: usize, actions: Vec<ClientAction>) {
        for action in actions {
            match (action, self.clients[client].link) {
                (ClientAction::Connect, Link::None) => self.connect(client),
                (ClientAction::Send(frame), Link::Open(stream)) => self.send(stream, 0, frame),
                (ClientAction::HangUp, _) => self.client_hangs_up(client),
                _ => {}
            }
        }
    }

    pub fn client_hangs_up(&mut self, client: usize) {
        if let Link::Open(stream) | Link::Connecting(stream, _) = self.clients[client].link {
            self.clients[client].lost(&mut self.history);
            self.close(stream, 0);
        }
    }

    fn connect(&mut self, client: usize) {
        let server = self.clients[client].only_server.unwrap_or_else(|| self.random.index(self.servers.len()));
        let (here, there) = (self.servers.len() + client, server);
        let own = &self.servers[server];
        // The kernel still accepts connections for a paused process.
        if own.process.is_none() || !self.network.can_connect(here, there) {
            return;
        }
        let life = own.life;
        let shard = self.random.index(self.plan.shards);
        let stream = self.network.open([End::Client(client), End::Shard { server, life, shard }], [here, there]);
        let now = self.servers[server].clock.now(self.now).instant;
        let process = self.process(server).expect("presence was just checked");
        process.shards[shard].accept(stream, now);
        self.trace(|| format!("client {client} connects to {server}"));
        let handshake = self.clients[client].connecting(stream, self.now);
        self.send(stream, 0, handshake);
    }
}
