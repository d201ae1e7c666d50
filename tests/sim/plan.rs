//! The plan of a simulation run. The seed determines the numbers of servers and clients, the kinds of faults and their
//! frequency. Each seed also disables some features. The runs thereby reach corner cases that a uniform mix of all
//! features would miss.

use zoo_core::ids::Zxid;

use crate::cuts::old_version;
use crate::random::Random;
use crate::volume::VolumePlan;

/// A deliberate bug in the servers or their environment, to show that the checkers detect it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Sabotage {
    /// Log writes are reported as durable before they are synced.
    AckBeforeSync,
    /// The epochs are saved too early, before the log records that they depend on are durable.
    EpochBeforeHistory,
    /// The leader receives an acknowledgement that its follower never sent.
    CommitWithoutQuorum,
    /// A truncation is reported but not performed.
    SkippedTruncation,
    /// A shard does not close connections whose session has ended or moved.
    DeafShard,
    /// Shards answer after their server's lease has expired, although the server may have been paused and replaced.
    EndlessLease,
    /// One server fails to delete one ephemeral of a closed session, and does not compare that record's digest.
    LostEphemeral,
    /// A shard sends watch events after the responses.
    EventAfterRead,
    /// A configuration is reported as saved but is not.
    UnsavedConfiguration,
    /// A server that has lost its disk votes as if it were new.
    VoteOfTheWiped,
    /// A formerly standalone server ignores its records, and so accepts any leader's history.
    ForgottenOrigin,
    /// Members forget their lineage at every start, so that only zxids identify their records.
    ForgottenLineage,
    /// Members forget what they have shown to clients, even after a clean shutdown.
    ForgottenCommit,
    /// A starting member takes all its records for committed.
    InventedCommit,
    /// One server starts from the member list that it had before the operator's edit.
    IgnoredEdit,
    /// A member that has set damaged files aside counts as complete.
    TrustedDamage,
    /// A member forgets at every start how far its damaged files reach.
    ForgottenDamage,
    /// After a leader change, a member does not send one of its undecided writes again.
    LostResend,
    /// After a leader change, a member sends one write twice.
    DoubledResend,
    /// The records that a member applies between two leaders fire no watches.
    SilentCatchUp,
    /// Persistent watches do not catch up after a reconnect, although the clients rely on it.
    ForgottenChanges,
}

impl Sabotage {
    pub const ALL: [Self; 21] = [
        Self::AckBeforeSync,
        Self::EpochBeforeHistory,
        Self::CommitWithoutQuorum,
        Self::SkippedTruncation,
        Self::DeafShard,
        Self::EndlessLease,
        Self::LostEphemeral,
        Self::EventAfterRead,
        Self::UnsavedConfiguration,
        Self::VoteOfTheWiped,
        Self::ForgottenOrigin,
        Self::ForgottenLineage,
        Self::ForgottenCommit,
        Self::InventedCommit,
        Self::IgnoredEdit,
        Self::TrustedDamage,
        Self::ForgottenDamage,
        Self::LostResend,
        Self::DoubledResend,
        Self::SilentCatchUp,
        Self::ForgottenChanges,
    ];

    /// Whether the sabotage applies to a standalone server.
    pub const fn is_possible_alone(self) -> bool {
        matches!(self, Self::AckBeforeSync | Self::EventAfterRead | Self::DeafShard)
    }
}

/// The kinds of faults that are injected in the first phase of a run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// A process shuts down cleanly.
    Stop,
    /// A process is killed, but its machine stays up.
    Kill,
    /// A machine loses power. Unsynced writes are lost, torn or intact.
    PowerCut,
    /// A process runs for a random number of further steps. Then it is killed, or its machine loses power.
    CrashAtStep,
    /// All machines lose their power at once.
    PowerCutOfAll,
    /// A process is suspended, sometimes for longer than any timeout.
    Pause,
    /// Servers are cut off from each other, in both directions.
    Partition,
    /// One direction between two servers is cut.
    OneWay,
    /// A connection is cut. One or both ends may not notice until they send.
    CutStream,
    /// A quorum port accepts no connections, while the server's votes still arrive.
    ClosedPort,
    /// A server receives the votes of an earlier time again.
    OldVotes,
    /// A disk is slow.
    SlowDisk,
    /// A write or a sync fails.
    FailedDisk,
    /// A disk is full for a while.
    FullDisk,
    /// A file is corrupted.
    Rot,
    /// The wall clock of a server jumps.
    WallJump,
    /// The leader transfers its leadership, or is killed.
    LeaderChange,
    /// A server, often the leader, has a [`Sickness`] for a while.
    Sick,
    /// A learner's connection to its leader is reset. Sometimes it cannot get back for a while.
    LostLeader,
    /// A process, a link or a disk stalls for less than a lease.
    Stall,
}

impl Fault {
    const ALL: [Self; 20] = [
        Self::Stop,
        Self::Kill,
        Self::PowerCut,
        Self::CrashAtStep,
        Self::PowerCutOfAll,
        Self::Pause,
        Self::Partition,
        Self::OneWay,
        Self::CutStream,
        Self::ClosedPort,
        Self::OldVotes,
        Self::SlowDisk,
        Self::FailedDisk,
        Self::FullDisk,
        Self::Rot,
        Self::WallJump,
        Self::LeaderChange,
        Self::Sick,
        Self::LostLeader,
        Self::Stall,
    ];
}

/// A fault that closes no connection. See [`crate::sick`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sickness {
    /// The machine sends and receives nothing.
    Silent,
    /// It reaches only its clients.
    CutOff,
    /// The other servers receive nothing from it.
    Mute,
    /// It receives nothing from the other servers.
    Deaf,
    /// The process is suspended. Its kernel still acknowledges what arrives.
    Frozen,
    /// No disk operation completes.
    HungDisk,
}

impl Sickness {
    pub fn choose(random: &mut Random) -> Self {
        use Sickness::{CutOff, Deaf, Frozen, HungDisk, Mute, Silent};
        [Silent, CutOff, Mute, Deaf, Frozen, Frozen, HungDisk, HungDisk][random.index(8)]
    }
}

/// What the operator does while all servers are stopped. See [`crate::operator`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Intervention {
    /// Some servers get an earlier copy of their data.
    Restore,
    /// Some servers get a copy of another member's data.
    Clone,
    /// Some servers get volumes of another ensemble.
    Foreign,
    /// All servers get a new, hand-written member list.
    Edit,
}

/// A fault that outlasts the fault phase, on the servers that the others can do without (property L4).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Handicap {
    FullDisk,
    /// See [`Fault::ClosedPort`].
    ClosedPort,
    /// The server reaches only one other server.
    OnePeer,
}

/// How the client of [`crate::probe`] behaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Probe {
    /// The client sends many requests. It then reads nothing for longer than its session timeout, but keeps sending
    /// pings. Its session must survive.
    ReadsSlowly,
    /// The client sends all its requests with blocking writes, and only then reads. This must not cause a deadlock.
    SendsFirst,
    /// The client's session expires, and the replica's message that tells the shard to close the connection is lost.
    /// The server must close the connection at the client's next ping.
    MissesClose,
}

/// A server that ran standalone before it joined the ensemble. `records` is the number of transactions from that time.
#[derive(Clone, Copy, Debug)]
pub struct Grown {
    pub server: usize,
    pub records: u32,
}

/// The worst case of a lost disk, which involves three servers. First, `lagging` goes down and misses the last writes.
/// Then `server` loses its disk. When `lagging` and `server` meet in an election, the third server, `absent`, still has
/// those writes but is down.
#[derive(Clone, Copy, Debug)]
pub struct Wipe {
    /// When the disk is lost.
    pub at: u64,
    /// The server that loses its disk.
    pub server: usize,
    /// The server that is down just before `server` loses its disk, and so misses the latest writes.
    pub lagging: usize,
    pub loss: Loss,
    /// `absent` is the server that is down when the wiped server restarts. `absent_for` is how long it stays down.
    pub absent: usize,
    pub absent_for: u64,
}

/// What a server loses in a [`Wipe`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    /// All files.
    Disk,
    /// The end of the log. The log is replaced by a backup that is older than the newest snapshot.
    EndOfLog,
    /// The whole log. The epoch files and any snapshots remain.
    Log,
}

impl Wipe {
    fn of(random: &mut Random, participants: usize, at: u64) -> Self {
        let server = random.index(participants);
        Self {
            at,
            server,
            lagging: (server + 1) % participants,
            loss: [Loss::Disk, Loss::Disk, Loss::EndOfLog, Loss::Log][random.index(4)],
            absent: (server + 2) % participants,
            absent_for: WIPED_FOR + random.below(4_000_000),
        }
    }
}

/// A fault in which one server's replication links build up a backlog in one direction. Packets keep arriving, but with
/// a growing delay.
#[derive(Clone, Copy, Debug)]
pub struct Backlog {
    pub server: usize,
    pub is_inbound: bool,
    pub start: u64,
    /// The maximum additional delay of a packet. It is below `syncLimit`, so the links stay open.
    pub delay_max: u64,
}

impl Backlog {
    fn of(seed: u64, servers: usize) -> Option<Self> {
        let mut random = Random::new(seed ^ 0xb106);
        random.one_in(6).then(|| Self {
            server: random.index(servers),
            is_inbound: random.one_in(2),
            start: random.below(6_000_000),
            delay_max: random.between(100_000, 900_000),
        })
    }

    /// The additional delay of a packet that is sent now.
    pub fn delay(self, from: usize, to: usize, now: u64) -> u64 {
        let is_affected = self.server == if self.is_inbound { to } else { from };
        if is_affected { (now.saturating_sub(self.start) / 3).min(self.delay_max) } else { 0 }
    }
}

/// How long a machine stays off after its disk was replaced: three times `initLimit`. The server may have answered a
/// new leader just before it lost its disk. A leader that is still waiting for a quorum may rely on that answer for
/// this long.
pub const WIPED_FOR: u64 = 6_000_000;

/// See the module documentation. Times are in microseconds.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// Servers with a vote.
    pub participants: usize,
    /// Servers without a vote.
    pub observers: usize,
    pub shards: usize,
    pub clients: usize,
    /// Further clients, which take a lock and then only ping.
    pub holders: usize,
    /// The number of doubles. A double is a second handle of a client's session.
    pub doubles: usize,
    /// Milliseconds.
    pub tick_ms: u32,
    /// How long a leader may be silent. With 0, the members wait for `syncLimit`, like Apache's.
    pub failover_ms: u32,
    /// The server whose `syncLimit` is three times that of the others.
    pub patient: Option<usize>,
    /// The preferred leaders in each server's configuration. A server beyond the end of the list has none.
    pub preferred: Vec<Vec<usize>>,
    /// The duration of the fault phase.
    pub faulty_for: u64,
    /// The mean time between two faults.
    pub fault_every: u64,
    /// The enabled kinds of faults.
    pub faults: Vec<Fault>,
    /// The maximum drift of a server's clock, in parts per million. A clock may run fast or slow by up to this rate.
    pub clock_rate_ppm: u64,
    /// The mean time between two requests of a client.
    pub think: u64,
    /// The maximum number of requests in flight per client.
    pub pipelined: usize,
    pub snapshot_txns_max: u64,
    pub segment_len: u64,
    /// The usual delay of a message, and how many messages per thousand take much longer.
    pub latency: u64,
    pub slow_per_mille: u64,
    /// Whether a vote is sometimes lost, and arrives only after a reconnect.
    pub loses_votes: bool,
    /// The maximum number of transactions that a member keeps for its learners.
    pub history_max: usize,
    /// How many bytes of history the leader sends at a time to a learner that is catching up.
    pub piece_bytes: usize,
    /// The maximum time that a connection takes to send the data queued for a learner. The connection accepts no more
    /// data during that time.
    pub link_lag: u64,
    pub finalize_wait_ms: u64,
    pub force_snapshot_sync: bool,
    /// The number of transactions per epoch after which the leader steps down. Simulates an early overflow of the zxid
    /// counter.
    pub epoch_txns_max: u32,
    /// The maximum number of ephemerals that one transaction deletes when a session ends.
    pub close_step_ephemerals: usize,
    /// If set, every disk starts the run with one transaction, whose zxid has epoch 1 and this counter. If `None`, the
    /// disks start empty.
    pub past: Option<u32>,
    /// One server ran standalone before the run, and has transactions from that time. The servers start seconds apart.
    pub grown: Option<Grown>,
    /// Disks are lost while other servers stop and restart.
    pub wipes: Vec<Wipe>,
    /// The operator's interventions. Another fault phase follows each of them.
    pub interventions: Vec<Intervention>,
    pub backlog: Option<Backlog>,
    /// The memory limit of each server until the faults end, in bytes.
    pub memory_limit: Option<u64>,
    /// Whether a server uses a changing part of that limit beside its tree.
    pub has_memory_pressure: bool,
    /// `None` if the disks have no limit.
    pub volume: Option<VolumePlan>,
    /// Clients reconfigure the ensemble: servers leave and join, with a vote or without.
    pub reconfigures: bool,
    /// If set to n, a server's configuration files are unwritable in one of every n time periods, on average.
    pub files_unwritable_one_in: Option<u64>,
    /// Whether servers often crash in the middle of a reconfiguration. In such a run, a reconfiguration may also
    /// replace the whole member list.
    pub cuts_reconfigurations: bool,
    /// An ensemble of one adds members, and its leader crashes during the reconfiguration. There are no other faults.
    pub grows_from_one: bool,
    /// The number of initial members. The other servers wait to join.
    pub founders: usize,
    /// The members' data was wiped before the run, but their old configuration files remain and have this version.
    pub old_files: Option<Zxid>,
    /// Whether to check at each commit that a quorum has the transaction on disk. Without this check, missing data is
    /// detected only when it is needed.
    pub checks_disks: bool,
    /// When the run heals a quorum, it leaves this fault on as many servers as the ensemble can tolerate.
    pub handicap: Option<Handicap>,
    /// The run ends with this fault on one server, usually the leader.
    pub lasting: Option<Sickness>,
    /// Whether a hanging disk also blocks the log's thread, as it does in a call that is not asynchronous.
    pub hangs_block_the_log: bool,
    /// Whether members hear when an election connection opens or closes. Nothing may depend on that.
    pub reports_peers: bool,
    /// Impostors connect to the quorum port of every new leader.
    pub has_impostors: bool,
    /// Whether the disk needs free space to overwrite a block, as btrfs does. If so, a full disk rejects even writes
    /// into reserved segments.
    pub copies_on_write: bool,
    /// Servers save and load real configuration files, and can connect only to the addresses in them.
    pub has_real_files: bool,
    /// All machines lose power while an observer is being promoted. When the simulator later restores a quorum, it
    /// prefers one that depends on that observer.
    pub stops_at_promotion: bool,
    /// Writes and syncs sometimes hang, and the servers must report that.
    pub has_hangs: bool,
    /// Ephemeral znodes have very long names. The names of a few znodes together exceed the longest record that
    /// Apache's servers accept.
    pub has_long_names: bool,
    /// The additional time that every installation of a snapshot takes. It is either 0 or longer than `initLimit`. In
    /// the second case, the run checks that all servers still manage to join while clients write.
    pub install_time: u64,
    pub probe: Option<Probe>,
    pub sabotage: Option<Sabotage>,
    pub trace: bool,
}

impl Plan {
    /// A run without faults, for a scenario to add its own.
    pub fn calm(participants: usize, observers: usize) -> Self {
        Self {
            seed: 0,
            participants,
            observers,
            shards: 1,
            clients: 2,
            holders: 0,
            doubles: 0,
            tick_ms: 200,
            failover_ms: 100,
            patient: None,
            preferred: Vec::new(),
            faulty_for: 0,
            fault_every: 1_000_000,
            faults: Vec::new(),
            clock_rate_ppm: 0,
            think: 40_000,
            pipelined: 2,
            snapshot_txns_max: 200,
            segment_len: 96 << 10,
            latency: 500,
            slow_per_mille: 0,
            loses_votes: true,
            history_max: 200,
            piece_bytes: 20_000,
            link_lag: 1_000,
            finalize_wait_ms: 50,
            force_snapshot_sync: false,
            epoch_txns_max: u32::MAX,
            close_step_ephemerals: 4,
            past: None,
            grown: None,
            wipes: Vec::new(),
            interventions: Vec::new(),
            backlog: None,
            memory_limit: None,
            has_memory_pressure: false,
            volume: None,
            reconfigures: false,
            files_unwritable_one_in: None,
            cuts_reconfigurations: false,
            grows_from_one: false,
            founders: participants + observers,
            old_files: None,
            checks_disks: true,
            handicap: None,
            lasting: None,
            hangs_block_the_log: false,
            reports_peers: false,
            has_impostors: false,
            copies_on_write: false,
            has_real_files: false,
            stops_at_promotion: false,
            has_hangs: false,
            has_long_names: false,
            install_time: 0,
            probe: None,
            sabotage: None,
            trace: false,
        }
    }

    pub fn of(seed: u64, sabotage: Option<Sabotage>) -> Self {
        let mut random = Random::new(seed);
        let participants = match random.below(20) {
            0..=2 => 1,
            3..=13 => 3,
            14..=16 => 4,
            _ => 5,
        };
        let participants = match sabotage {
            Some(sabotage) if !sabotage.is_possible_alone() => participants.max(3),
            _ => participants,
        };
        let observers = if participants > 1 && random.one_in(4) { 1 + random.index(2) } else { 0 };
        let grown = {
            let mut random = Random::new(seed ^ 0x6e0);
            let grown = Grown { server: random.index(participants + observers), records: 1 + random.below(20) as u32 };
            let is_chosen = random.one_in(12) && sabotage.is_none() || sabotage == Some(Sabotage::ForgottenOrigin);
            (participants > 1 && is_chosen).then_some(grown)
        };
        let wipes =
            if participants > 1 && grown.is_none() { wipes_of(seed, participants, sabotage) } else { Vec::new() };
        let wipes_end = wipes.iter().map(|wipe| wipe.at + wipe.absent_for).max();
        let half = random.one_in(8);
        let faults = Fault::ALL.into_iter().filter(|_| half || random.below(10) < 6).collect();
        let mut plan = Self {
            seed,
            shards: 1 + random.index(2),
            clients: 2 + random.index(4),
            doubles: match sabotage {
                Some(Sabotage::DeafShard | Sabotage::EndlessLease) => 1,
                _ => {
                    let mut random = Random::new(seed ^ 0xd0b1e);
                    if random.one_in(3) { 1 + random.index(2) } else { 0 }
                }
            },
            faulty_for: random.between(4_000_000, 16_000_000).max(wipes_end.unwrap_or(0)),
            fault_every: random.between(200_000, 2_000_000),
            faults,
            clock_rate_ppm: if random.one_in(2) { 0 } else { random.below(20_000) },
            think: random.between(5_000, 80_000),
            pipelined: 1 + random.index(6),
            snapshot_txns_max: random.between(20, 200),
            segment_len: random.between(96, 256) << 10,
            latency: random.between(50, 3_000),
            slow_per_mille: if random.one_in(2) { 0 } else { random.below(50) },
            history_max: random.between(1, 200) as usize,
            // `piece_bytes` and `link_lag` use the same random draw, so that small pieces seldom occur together with
            // slow links. With that combination, a learner falls behind the clients, and the leader slows them down.
            piece_bytes: if Random::new(seed ^ 0x1a6).one_in(2) || Random::new(seed ^ 0x510).one_in(4) {
                200
            } else {
                20_000
            },
            link_lag: {
                let mut random = Random::new(seed ^ 0x1a6);
                if random.one_in(2) { random.below(5_000) } else { random.between(50_000, 800_000) }
            },
            finalize_wait_ms: random.between(20, 200),
            force_snapshot_sync: random.one_in(20),
            epoch_txns_max: {
                let mut random = Random::new(seed ^ 0xe90c);
                if random.one_in(8) { random.between(30, 400) as u32 } else { u32::MAX }
            },
            close_step_ephemerals: Random::new(seed ^ 0xe9d5).between(1, 4) as usize,
            past: (participants > 1 && random.one_in(16))
                .then(|| u32::MAX - 1 - random.below(400) as u32)
                .filter(|_| grown.is_none()),
            grown,
            reconfigures: participants > 1
                && match sabotage {
                    None => random.one_in(3) && wipes.is_empty(),
                    Some(sabotage) => matches!(sabotage, Sabotage::UnsavedConfiguration | Sabotage::IgnoredEdit),
                },
            files_unwritable_one_in: {
                let mut random = Random::new(seed ^ 0xf17e);
                let refuse = random.one_in(3) || sabotage == Some(Sabotage::UnsavedConfiguration);
                refuse.then(|| 2 + random.below(6))
            },
            wipes,
            backlog: Backlog::of(seed, participants + observers),
            handicap: {
                let handicaps = [Handicap::FullDisk, Handicap::FullDisk, Handicap::ClosedPort, Handicap::OnePeer];
                handicaps.get(Random::new(seed ^ 0xf011).index(6)).copied().filter(|_| participants > 1)
            },
            has_impostors: participants > 1 && Random::new(seed ^ 0x57a6).one_in(8),
            copies_on_write: Random::new(seed ^ 0xb7f5).one_in(3),
            sabotage,
            ..Self::calm(participants, observers)
        };
        if plan.wipes.iter().any(|wipe| wipe.loss == Loss::EndOfLog) {
            // This run restores a server's log from an old backup. Take snapshots often, so that at least one snapshot
            // is newer than that backup.
            plan.snapshot_txns_max = random.between(5, 30);
        }
        plan.cut_reconfigurations();
        plan.add_interventions();
        plan.choose_failover();
        if sabotage.is_none() {
            plan.add_rare_faults();
            plan.choose_volume();
        }
        plan
    }

    /// Enables crashes during reconfigurations in half of the runs that reconfigure. The choice comes from a separate
    /// random generator, so that the remaining runs are unchanged.
    fn cut_reconfigurations(&mut self) {
        let mut random = Random::new(self.seed ^ 0x4ec0);
        if !self.reconfigures || self.sabotage.is_some() || self.grown.is_some() || random.one_in(2) {
            return;
        }
        self.cuts_reconfigurations = true;
        if random.one_in(3) {
            self.founders = 1 + random.index(self.participants);
        }
        if self.past.is_none() && random.one_in(4) {
            self.old_files = Some(old_version(&mut random));
        }
        if Random::new(self.seed ^ 0x6203).one_in(3) {
            (self.grows_from_one, self.founders) = (true, 1);
            self.faults.clear();
        }
    }

    /// Lets the operator intervene in half of the runs that allow it. The ensemble's history must have ids, because S3
    /// and S5 need them. A run that reconfigures gets only edits, because earlier data has other quorums (A3).
    fn add_interventions(&mut self) {
        use Intervention::{Clone, Edit, Foreign, Restore};
        let mut random = Random::new(self.seed ^ 0x09e2);
        let has_ids = self.is_ensemble() && self.grown.is_none() && self.past.is_none();
        let kinds: &[Intervention] = match self.sabotage {
            _ if !has_ids || self.cuts_reconfigurations || !self.wipes.is_empty() => return,
            Some(Sabotage::ForgottenLineage | Sabotage::ForgottenCommit) => &[Restore],
            Some(Sabotage::IgnoredEdit) => &[Edit],
            Some(_) => return,
            None if random.one_in(2) => return,
            None if self.reconfigures => &[Edit],
            None => &[Restore, Restore, Restore, Clone, Foreign, Foreign, Edit],
        };
        self.interventions = (0..=random.below(2)).map(|_| kinds[random.index(kinds.len())]).collect();
        self.faulty_for /= 2;
        // A copy of a volume would not carry the simulator's record of its damage.
        self.faults.retain(|fault| *fault != Fault::Rot);
    }

    /// The default failover is half a tick. Late packets exceed that, so such runs have needless elections too.
    fn choose_failover(&mut self) {
        let mut random = Random::new(self.seed ^ 0xfa11);
        self.failover_ms = self.tick_ms * [0, 2, 2, 5, 5, 5, 10][random.index(7)] / 10;
        self.holders = random.index(4);
        self.hangs_block_the_log = random.one_in(2);
        self.reports_peers = random.one_in(2);
        self.lasting = (random.one_in(4) && self.sabotage.is_none()).then(|| Sickness::choose(&mut random));
        // A lasting fault must find the leader that it is meant for.
        if random.one_in(4) && self.lasting.is_none() && self.sabotage.is_none() {
            let preferred = (0..=random.index(2)).map(|_| random.index(self.servers())).collect();
            self.preferred = vec![preferred; self.servers()];
        }
    }

    /// Adds the faults that are slow to simulate. Each is enabled in only a few runs. A separate random generator
    /// chooses them, so that the other runs are unchanged.
    fn add_rare_faults(&mut self) {
        let mut random = Random::new(self.seed ^ 0x2a2e);
        self.has_real_files = self.cuts_reconfigurations;
        self.has_hangs = random.one_in(12);
        self.has_long_names = random.one_in(24);
        if random.one_in(2) && self.has_long_names {
            self.close_step_ephemerals = 1000;
        }
        // Make snapshot installations slow only in runs with a stable leader. Frequent leader changes could interrupt
        // every slow installation.
        let has_long_terms = self.epoch_txns_max == u32::MAX && !self.force_snapshot_sync;
        let install_time = random.between(2_500_000, 4_000_000);
        if random.one_in(24) && self.is_ensemble() && has_long_terms {
            self.install_time = install_time;
        }
        self.probe = [Probe::ReadsSlowly, Probe::SendsFirst, Probe::MissesClose].get(random.index(12)).copied();
        self.stops_at_promotion = self.cuts_reconfigurations && !self.grows_from_one && random.one_in(2);
        self.memory_limit = random.one_in(8).then(|| random.between(8_000, 24_000));
        self.has_memory_pressure = random.one_in(2);
    }

    fn choose_volume(&mut self) {
        let mut random = Random::new(self.seed ^ 0x701e);
        self.volume = random.one_in(2).then(|| VolumePlan::choose(&mut random));
        if self.volume.is_some() && self.wipes.is_empty() && !random.one_in(3) {
            // As with a server's defaults, only the volume calls for snapshots, and one segment could fill it.
            (self.snapshot_txns_max, self.segment_len) = (100_000, 1 << 20);
        }
    }

    /// A tick in microseconds.
    pub fn tick(&self) -> u64 {
        1000 * u64::from(self.tick_ms)
    }

    pub fn servers(&self) -> usize {
        self.participants + self.observers
    }

    /// Whether the values compress, and the disks report writes so slow that the log compresses short records too.
    pub const fn has_compression(&self) -> bool {
        self.seed % 3 == 2
    }

    pub fn is_ensemble(&self) -> bool {
        self.participants > 1
    }
}

/// The disks that an ensemble loses. The second loss often comes before the first server has recovered.
fn wipes_of(seed: u64, participants: usize, sabotage: Option<Sabotage>) -> Vec<Wipe> {
    let mut random = Random::new(seed ^ 0x3179e);
    let at = random.between(1_500_000, 5_000_000);
    let later = at + random.below(2 * WIPED_FOR);
    let [first, second] = [at, later].map(|at| Wipe::of(&mut random, participants, at));
    match (sabotage, random.below(12)) {
        (Some(Sabotage::VoteOfTheWiped), _) => vec![Wipe { loss: Loss::Disk, ..first }],
        (None, 0) => vec![first],
        (None, 1) => vec![first, second],
        _ => Vec::new(),
    }
}
