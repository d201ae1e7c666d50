//! What a seed stands for: how many servers and clients there are, which kinds of faults strike and how often. Each seed switches
//! off a part of it, which reaches corners that a bit of everything does not.

use zoo_server::ids::Zxid;

use crate::cuts::old_version;
use crate::kept;
use crate::random::Random;

/// A fault that is put into the servers or their surroundings by hand, to show that the checkers see it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Sabotage {
    /// The log is said to be durable before it is.
    AckBeforeSync,
    /// The epochs are saved at once, and what was to be durable before them is not.
    EpochBeforeHistory,
    /// The leader hears an acknowledgement that its follower never gave.
    CommitWithoutQuorum,
    /// A log is said to be truncated and is not.
    SkippedTruncation,
    /// A shard closes no connection whose session has ended or moved.
    DeafShard,
    /// Shards answer although the lease of their server has run out: it may have stood still, and have been replaced.
    EndlessLease,
    /// One server does not remove one ephemeral of a session that ends.
    LostEphemeral,
    /// A shard tells the watchers behind the answers.
    EventAfterRead,
    /// A configuration is said to be saved and is not.
    UnsavedConfiguration,
    /// A server that has lost its disk votes as if it were new.
    VoteOfTheWiped,
    /// A server that stood alone forgets that, and takes whatever history a leader has.
    ForgottenOrigin,
}

impl Sabotage {
    pub const ALL: [Self; 11] = [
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
    ];

    /// Whether a server that stands alone can have it.
    pub const fn is_possible_alone(self) -> bool {
        matches!(self, Self::AckBeforeSync | Self::EventAfterRead | Self::DeafShard)
    }
}

/// The kinds of faults that strike while a run is in its first phase.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// A process ends, its machine goes on.
    Kill,
    /// A machine loses its power: what was not synced is gone, torn, or there.
    PowerCut,
    /// As one of the two, after so many more steps of the process.
    CrashAtStep,
    /// All machines lose their power at once.
    PowerCutOfAll,
    /// A process stands still, for longer than any timeout at times.
    Pause,
    /// Servers are cut off from each other, in both directions.
    Partition,
    /// One direction between two servers is cut.
    OneWay,
    /// A connection is cut; either end may not notice.
    CutStream,
    /// A disk is slow.
    SlowDisk,
    /// A write or a sync fails.
    FailedDisk,
    /// A disk is full for a while.
    FullDisk,
    /// A file rots.
    Rot,
    /// The wall clock of a server jumps.
    WallJump,
}

impl Fault {
    const ALL: [Self; 13] = [
        Self::Kill,
        Self::PowerCut,
        Self::CrashAtStep,
        Self::PowerCutOfAll,
        Self::Pause,
        Self::Partition,
        Self::OneWay,
        Self::CutStream,
        Self::SlowDisk,
        Self::FailedDisk,
        Self::FullDisk,
        Self::Rot,
        Self::WallJump,
    ];
}

/// The server that stood alone, and how much it has.
#[derive(Clone, Copy, Debug)]
pub struct Grown {
    pub server: usize,
    pub records: u32,
}

/// A server returns with an empty disk in the worst case: another server was away before, so it lacks the last writes, and the servers that
/// have them are away when the two meet.
#[derive(Clone, Copy, Debug)]
pub struct Wipe {
    /// When.
    pub at: u64,
    /// Whose disk.
    pub server: usize,
    /// Who is away before it.
    pub lagging: usize,
    /// Only its log is lost, and comes from a backup that is older than its newest snapshot.
    pub restores_log: bool,
    /// Who is away when it is back, and for how long.
    pub absent: usize,
    pub absent_for: u64,
}

/// The replication links of one server build up a backlog in one direction. Packets keep arriving, but ever later.
#[derive(Clone, Copy, Debug)]
pub struct Backlog {
    server: usize,
    is_inbound: bool,
    start: u64,
    /// Below `syncLimit`, so the links stay open.
    delay_max: u64,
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

/// How long a machine stays off whose disk was replaced: as long as a leader may wait for others on its word, three times `initLimit`.
pub const WIPED_FOR: u64 = 6_000_000;

/// See the file's page. Times are in microseconds.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    /// Servers with a vote.
    pub participants: usize,
    /// Servers without.
    pub observers: usize,
    pub shards: usize,
    pub clients: usize,
    /// Other handles of the clients' sessions.
    pub doubles: usize,
    /// Milliseconds.
    pub tick_ms: u32,
    /// How long faults strike.
    pub faulty_for: u64,
    /// The mean time between two of them.
    pub fault_every: u64,
    /// Those that may strike.
    pub faults: Vec<Fault>,
    /// How far the servers' clocks may run from the true time, in millionths.
    pub clock_rate_ppm: u64,
    /// The mean time between two requests of a client.
    pub think: u64,
    /// Requests that a client has under way at most.
    pub pipelined: usize,
    pub snapshot_txns_max: u64,
    pub segment_len: u64,
    /// The usual delay of a message, and how many in a thousand take much longer.
    pub latency: u64,
    pub slow_per_mille: u64,
    /// Transactions that a member keeps for its learners.
    pub history_max: usize,
    /// Bytes of them that a learner is sent at once while it catches up.
    pub piece_bytes: usize,
    /// So long it takes at most until what a learner was sent has left: its connection takes no more at once.
    pub link_lag: u64,
    pub finalize_wait_ms: u64,
    pub force_snapshot_sync: bool,
    /// Transactions of an epoch, behind which its leader lays down its office: the counter of zxids ends so soon here.
    pub epoch_txns_max: u32,
    /// Ephemerals that one transaction deletes when a session ends.
    pub ending_step: usize,
    /// All disks hold one transaction of the first epoch when the run begins, with this counter; `None`: they are empty.
    pub past: Option<u32>,
    /// One server stood alone before the run, and has so many transactions of that time. The servers start seconds apart.
    pub grown: Option<Grown>,
    /// A disk is lost, while the others come and go.
    pub wipe: Option<Wipe>,
    pub backlog: Option<Backlog>,
    /// Clients reconfigure the ensemble: servers leave and join, with a vote or without.
    pub reconfigures: bool,
    /// The files of configurations refuse to be written for a while: in one of so many times.
    pub files_refuse: Option<u64>,
    /// Servers often end in the middle of a reconfiguration, which may name all members anew.
    pub cuts_reconfigurations: bool,
    /// An ensemble of one takes others, and its leader ends while that is under way. Nothing else goes wrong.
    pub grows_from_one: bool,
    /// So many servers are members at first; the others wait to join.
    pub founders: usize,
    /// The members' data was wiped before the run began; their configuration files are of an earlier life, and have this version.
    pub old_files: Option<Zxid>,
    /// Whether the disks of a quorum are looked at when something is committed. Without it, what is missing there is found when it
    /// is missed.
    pub checks_disks: bool,
    /// Some disks stay full when a quorum is healed, as many as the others can do without.
    pub keeps_full: bool,
    /// Strangers reach the quorum port of every new leader.
    pub has_strangers: bool,
    /// The disks need room for overwritten blocks, too, as btrfs does: a full disk rejects writes into reserved segments.
    pub copies_on_write: bool,
    pub sabotage: Option<Sabotage>,
    pub trace: bool,
}

impl Plan {
    pub fn of(seed: u64, sabotage: Option<Sabotage>) -> Self {
        let mut random = Random::new(seed);
        let participants = match random.below(20) {
            0..=3 => 1,
            4..=15 => 3,
            _ => 5,
        };
        let participants = match sabotage {
            Some(sabotage) if !sabotage.is_possible_alone() => participants.max(3),
            _ => participants,
        };
        let is_early = kept::is_early(seed);
        let observers = if participants > 1 && random.one_in(4) { 1 + random.index(2) } else { 0 };
        let grown = {
            let mut random = Random::new(seed ^ 0x6e0);
            let grown = Grown { server: random.index(participants + observers), records: 1 + random.below(20) as u32 };
            let is_chosen = random.one_in(12) && sabotage.is_none() || sabotage == Some(Sabotage::ForgottenOrigin);
            (participants > 1 && is_chosen).then_some(grown)
        };
        let wipe = {
            let mut random = Random::new(seed ^ 0x3179e);
            let first = random.index(participants);
            let wipe = Wipe {
                at: random.between(1_500_000, 5_000_000),
                server: first,
                lagging: (first + 1) % participants,
                restores_log: !is_early && sabotage.is_none() && Random::new(seed ^ 0xbac0).one_in(3),
                absent: (first + 2) % participants,
                absent_for: WIPED_FOR + random.below(4_000_000),
            };
            let is_chosen = random.one_in(6) && sabotage.is_none() || sabotage == Some(Sabotage::VoteOfTheWiped);
            (participants > 1 && grown.is_none() && is_chosen).then_some(wipe)
        };
        let half = random.one_in(8);
        let faults = Fault::ALL.into_iter().filter(|_| half || random.below(10) < 6).collect();
        let mut plan = Self {
            seed,
            participants,
            observers,
            shards: 1 + random.index(2),
            clients: 2 + random.index(4),
            doubles: match sabotage {
                Some(Sabotage::DeafShard | Sabotage::EndlessLease) => 1,
                _ if is_early => 0,
                _ => {
                    let mut random = Random::new(seed ^ 0xd0b1e);
                    if random.one_in(3) { 1 + random.index(2) } else { 0 }
                }
            },
            tick_ms: 200,
            faulty_for: random.between(4_000_000, 16_000_000).max(wipe.map_or(0, |wipe| wipe.at + wipe.absent_for)),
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
            // Small pieces and slow links together would be slower than the clients write.
            piece_bytes: if Random::new(seed ^ 0x1a6).one_in(2) { 200 } else { 20_000 },
            link_lag: {
                let mut random = Random::new(seed ^ 0x1a6);
                if random.one_in(2) { random.below(5_000) } else { random.between(50_000, 800_000) }
            },
            finalize_wait_ms: random.between(20, 200),
            force_snapshot_sync: random.one_in(20),
            epoch_txns_max: {
                // Of its own, so that seeds that found something before are what they were in all else.
                let mut random = Random::new(seed ^ 0xe90c);
                if random.one_in(8) { random.between(30, 400) as u32 } else { u32::MAX }
            },
            ending_step: Random::new(seed ^ 0xe9d5).between(1, 4) as usize,
            past: (participants > 1 && random.one_in(16))
                .then(|| u32::MAX - 1 - random.below(400) as u32)
                .filter(|_| grown.is_none()),
            grown,
            reconfigures: participants > 1
                && match sabotage {
                    None => random.one_in(3) && wipe.is_none(),
                    Some(sabotage) => sabotage == Sabotage::UnsavedConfiguration,
                },
            files_refuse: {
                let mut random = Random::new(seed ^ 0xf17e);
                let refuse = random.one_in(3) || sabotage == Some(Sabotage::UnsavedConfiguration);
                refuse.then(|| 2 + random.below(6))
            },
            cuts_reconfigurations: false,
            grows_from_one: false,
            founders: participants + observers,
            old_files: None,
            wipe,
            backlog: Backlog::of(seed, participants + observers).filter(|_| !is_early),
            checks_disks: true,
            keeps_full: participants > 1 && Random::new(seed ^ 0xf011).one_in(3),
            has_strangers: participants > 1 && Random::new(seed ^ 0x57a6).one_in(8),
            copies_on_write: Random::new(seed ^ 0xb7f5).one_in(3),
            sabotage,
            trace: false,
        };
        if plan.wipe.is_some_and(|wipe| wipe.restores_log) {
            // So often that there is one behind the copy.
            plan.snapshot_txns_max = random.between(5, 30);
        }
        plan.cut_reconfigurations();
        plan
    }

    /// Half of the runs with reconfigurations cut them at every step. Chance is its own here, so that the others are what they were.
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
        if !kept::is_early(self.seed) && Random::new(self.seed ^ 0x6203).one_in(3) {
            (self.grows_from_one, self.founders) = (true, 1);
            self.faults.clear();
        }
    }

    pub fn servers(&self) -> usize {
        self.participants + self.observers
    }

    pub fn is_ensemble(&self) -> bool {
        self.participants > 1
    }
}
