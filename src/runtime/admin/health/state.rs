//! The states of a server, and how severe each one is.

use serde::{Deserialize, Serialize};

/// How well a server or an ensemble does its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Green: no problem is known.
    Healthy = 0,
    /// Amber: clients can write, but something needs an operator.
    Degraded = 1,
    /// Red: clients cannot write.
    Unavailable = 2,
}

impl Level {
    /// The name of this level. It is stable, so scripts can rely on it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

/// Whether a server serves clients, or why it does not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "&'static str")]
pub enum State {
    /// The server is importing or recovering its data.
    Starting,
    /// The server has no leader.
    Electing,
    /// A leader was elected, and the members synchronize their data.
    Synchronizing,
    /// An established leader lacks committed writes of this member. The member stays out until an operator decides.
    Diverged,
    /// The server has no leader, and serves only read-only clients.
    ReadOnly,
    /// The member's leader or quorum has not confirmed it for one and a half ticks. It answers reads until its lease ends.
    LeaseOverdue,
    /// The server is the leader, and accepts no clients because of `leaderServes=no`.
    LeaderOnly,
    /// The server serves clients.
    Serving,
    /// The server is the leader. Its followers respond, but too few of them acknowledge its proposals, or have disk space.
    QuorumStalled,
    /// The log has used up its space. The server refuses writes, and still serves reads.
    DiskFull,
    /// The server is the leader or standalone, and refuses writes that add data. It still serves reads and deletes.
    MemoryFull,
    /// A disk operation has not finished, so writes and new sessions wait.
    DiskHanging,
    /// A shard thread or the replica thread is overloaded or blocked.
    Unresponsive,
    /// A shard or the replica has stopped making progress. Only this state calls for a restart.
    Stuck,
    /// The server is shutting down.
    Stopping,
    /// The server does not serve clients, and gives no reason. No server reports this state about itself. It stands for
    /// a response from a client port or from an Apache server, which contains no reason.
    NotServing,
}

impl State {
    /// All states.
    pub const ALL: [Self; 16] = [
        Self::Starting,
        Self::Electing,
        Self::Synchronizing,
        Self::Diverged,
        Self::ReadOnly,
        Self::LeaseOverdue,
        Self::LeaderOnly,
        Self::Serving,
        Self::QuorumStalled,
        Self::DiskFull,
        Self::MemoryFull,
        Self::DiskHanging,
        Self::Unresponsive,
        Self::Stuck,
        Self::Stopping,
        Self::NotServing,
    ];

    /// The state with this [name](Self::name).
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }

    /// The name of this state. It is stable, so scripts can rely on it.
    pub const fn name(self) -> &'static str {
        self.texts().0
    }

    /// The explanation for an operator.
    pub const fn reason(self) -> &'static str {
        self.texts().1
    }

    const fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::Starting => ("starting", "the server is starting; its log shows what it does"),
            Self::Electing => ("electing", "the server has no leader"),
            Self::Synchronizing => ("synchronizing", "a leader was elected and the members are synchronizing"),
            Self::Diverged => ("diverged", "the leader lacks committed writes of this server"),
            Self::ReadOnly => ("read_only", "the server has no leader and serves only read-only clients"),
            Self::LeaseOverdue => ("lease_overdue", "the leader or the quorum does not respond, so writes wait"),
            Self::LeaderOnly => ("leader_only", "the server leads and accepts no clients (leaderServes=no)"),
            Self::Serving => ("serving", "ready"),
            Self::QuorumStalled => ("quorum_stalled", "too few followers can store writes, so writes wait or fail"),
            Self::DiskFull => ("disk_full", "the server's disk is full, so it refuses writes"),
            Self::MemoryFull => ("memory_full", "the memory for data is full, so writes that add data are refused"),
            Self::DiskHanging => ("disk_hanging", "a disk operation has not finished, so writes wait"),
            Self::Unresponsive => ("unresponsive", "a server thread is overloaded or blocked"),
            Self::Stuck => ("stuck", "a server thread makes no progress; restart the server"),
            Self::Stopping => ("stopping", "the server is shutting down"),
            Self::NotServing => ("not_serving", "the server does not serve clients"),
        }
    }

    /// What to do about a [fault](Self::is_fault), in whole sentences. `None` in all other states.
    pub const fn remedy(self) -> Option<&'static str> {
        Some(match self {
            Self::LeaseOverdue => "Check whether the other members are paused or overloaded, and the network to them.",
            Self::QuorumStalled => "Check the disks of the followers.",
            Self::DiskFull => FREE_DISK_SPACE,
            Self::MemoryFull => FREE_MEMORY,
            Self::DiskHanging => {
                "Check the disk and the kernel's log. Read the server's log before you stop it, because it may be \
                 restoring lost data files."
            }
            Self::Unresponsive => "Check whether the machine lacks CPU time or swaps.",
            Self::Stuck => "Restart the server, and report a bug with its log.",
            Self::Starting
            | Self::Electing
            | Self::Synchronizing
            | Self::Diverged
            | Self::ReadOnly
            | Self::LeaderOnly
            | Self::Serving
            | Self::Stopping
            | Self::NotServing => return None,
        })
    }

    /// Whether the server cannot do its job, although it may have a role. The role alone would look healthy.
    pub const fn is_fault(self) -> bool {
        self.remedy().is_some()
    }

    /// Whether Apache's process would have ended in this state. Alert rules for Apache watch for that end.
    pub const fn is_fatal_for_apache(self) -> bool {
        matches!(self, Self::DiskFull | Self::MemoryFull)
    }

    /// Whether the process should keep running.
    pub const fn is_live(self) -> bool {
        !matches!(self, Self::Stuck)
    }

    /// Whether the server serves all requests of all clients.
    pub const fn is_ready(self) -> bool {
        matches!(self, Self::Serving)
    }

    /// Whether the server accepts writes: from its clients or, with `leaderServes=no`, from its followers.
    pub const fn accepts_writes(self) -> bool {
        matches!(self, Self::Serving | Self::LeaderOnly)
    }
}

/// A state of a later release must not look healthy.
impl From<String> for State {
    fn from(name: String) -> Self {
        Self::parse(&name).unwrap_or(Self::NotServing)
    }
}

impl From<State> for &'static str {
    fn from(state: State) -> Self {
        state.name()
    }
}

pub(super) const FREE_DISK_SPACE: &str = "Enlarge the volume, or remove other programs' files from it. If autopurge.purgeInterval is 0, remove that key. Do not delete \
     log files by hand.";

pub(super) const FREE_MEMORY: &str = "Restart one server at a time with a higher memory limit or zoo.memory.quota, or delete znodes that nobody \
    needs (`zoo-server top` finds the largest).";
