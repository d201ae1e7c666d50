//! ZAB, ZooKeeper's atomic broadcast, as two state machines without I/O. A [`Leader`] has a link to each learner, and a
//! [`Learner`] (follower or observer) has one link to the leader. Both treat a transaction as a zxid and bytes.
//!
//! Both speak Apache's protocol (3.4 and later) on the wire, so either side of a link may be an Apache server. The
//! protocol guide lists the properties, and each deviation from ZAB.
//!
//! # How the caller drives them
//!
//! Report each event with a method call. Before the next event, perform all actions from [`Leader::poll`] or
//! [`Learner::poll`] in order. `now` must never decrease.
//!
//! Disk completions (`epochs_saved`, `durable`, `truncated`, `snapshot_installed`) must go to the *same* state machine
//! that made the request. So when a term ends, wait for all outstanding disk operations before creating the next state
//! machine. Its constructor takes the last zxid in the log, and the log must be durable up to that zxid.
//!
//! # Persist before sending
//!
//! | step | happens only after |
//! |---|---|
//! | LEADERINFO (leader) | acceptedEpoch is saved |
//! | the leader counts itself in the quorum for NEWLEADER | currentEpoch is saved |
//! | the leader's own ACK of a proposal | the proposal is durable in the leader's log (reported with `durable`) |
//! | ACKEPOCH (learner) | acceptedEpoch is saved |
//! | ACK of NEWLEADER (learner) | its history is durable, *then* currentEpoch is saved (ZOOKEEPER-4646, 4643, 3911) |
//! | ACK of a proposal (learner) | the proposal is durable in its log, and NEWLEADER is acknowledged (ZOOKEEPER-4685) |
//!
//! # State after an interrupted synchronization
//!
//! A synchronization can safely be interrupted at any point. After each durable step, the learner's disk holds a prefix
//! of some leader's history (ZOOKEEPER-3642, ZOOKEEPER-5094). DIFF appends committed records in order. TRUNC is one
//! durable step that completes before any append. SNAP writes the new state beside the old files, then replaces
//! those atomically.
//!
//! When [`LearnerAction::Abandon`] interrupts a synchronization, these rules apply:
//! - The caller discards a partly received snapshot, and reloads its state from disk.
//! - The caller lets a pending truncation or snapshot installation finish, and then uses the state on disk.
//! - Records that were already appended stay in the log. The learner starts the next term from the zxid of the last
//!   durable record.
//! - The tree keeps every record that a `Commit` applied. If a later `Truncate` removes such a record, the caller
//!   rebuilds the tree from disk.
//!
//! The saved currentEpoch may be lower than the epoch of the last record in the log. Both the leader and the learner
//! then raise currentEpoch to that record's epoch.
//!
//! Raising currentEpoch to an epoch is safe if the log contains that epoch's *initial history*: all records that the
//! epoch's leader started with. Records arrive in order, so a server receives the initial history before any record of
//! the epoch itself. A log with a record of the epoch therefore also contains the initial history (ZOOKEEPER-4643).
//!
//! # Modules
//!
//! - `history`: the last committed records, from which a DIFF is made.
//! - `leader`: `discovery` (epochs), `sync` (DIFF, TRUNC or SNAP), `catch_up` (committed records until NEWLEADER),
//!   `throttle` (slower commits during a catch-up), `broadcast` (proposals, acks, commits, syncs), `transfer`
//!   (the choice of a successor), `ending` (transfers and handovers), `lease`, `link`.
//! - `learner`: `handshake` registers with the leader, and `sync` synchronizes with it until UPTODATE. After that,
//!   `follow` handles the leader's proposals and commits.
//!
//! # Reconfiguration
//!
//! A reconfig transaction contains a new configuration, whose version is the transaction's zxid. Until the transaction
//! commits, the leader needs two quorums: one of the old configuration *and* one of the new. Without both, it can
//! neither commit later records nor stay leader. After the commit, only the new configuration counts. The leader
//! sends later records to its followers only after that commit.
//!
//! The other servers also require both quorums, which rules out two leaders during a reconfiguration. Before a server
//! acknowledges the reconfig transaction, it saves the new configuration as its *last seen* configuration. Until the
//! transaction is committed or dropped, that server uses both the old and the new configuration to vote, lead and
//! follow.
//! - `leader::reconfig` tracks both quorums, and chooses the next leader. A new leader completes its
//!   predecessor's pending reconfiguration with NEWLEADER.
//! - A learner first sees a configuration in its proposal ([`LearnerAction::ConfigurationSeen`]). COMMITANDACTIVATE or
//!   INFORMANDACTIVATE activates it, and UPTODATE activates the one in NEWLEADER
//!   ([`LearnerAction::ConfigurationActivated`]). An Apache leader's NEWLEADER can carry a configuration that was
//!   proposed in the current term and is still uncommitted. The learner activates such a configuration at its commit,
//!   not at UPTODATE. Our leader never sends one in NEWLEADER.

mod history;
mod leader;
mod learner;
mod motive;
mod proposals;
mod queues;
mod run;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::ids::{Epoch, ServerId, Zxid};
use crate::lineage::Lineage;
use crate::quorum::{Configurations, Membership};
use crate::time::Instant;
use crate::wire::capabilities::Capabilities;
use crate::wire::session_key::KeyUse;
use crate::wire::trust::Trust;

pub use history::{History, HistoryOptions};
pub use leader::sync::{SyncPlan, plan_by_lineage};
pub use leader::{
    Goal, Grant, KeyPlan, LINKS_MAX, Leader, LeaderAction, LeaderPhase, LearnerRank, LearnerStatus, OUTSTANDING_MAX,
    Outstanding, Parting,
};
pub use learner::{Learner, LearnerAction, LearnerPhase};
pub use motive::Motive;
pub use proposals::{ProposalQueue, ProposalWriter, Proposals};
pub use queues::QueueLimits;
pub use run::Run;
pub use settings::Settings;

/// Identifies a connection to the quorum port. The caller assigns the numbers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LinkId(pub u32);

/// The highest usable epoch. An epoch is the upper 32 bits of a signed zxid, so it must fit in an `i32`.
///
/// A leader's epoch must be higher than every epoch that its learners have accepted. If a learner has already accepted
/// `EPOCH_MAX` or more, no such epoch is left, so the leader rejects that learner.
pub const EPOCH_MAX: Epoch = Epoch(i32::MAX as u32 - 1);

/// The zxid that a learner sends in its PING while it is still receiving or installing a snapshot. The first PING with
/// another zxid shows that the snapshot is installed.
const INSTALLING: Zxid = Zxid(-1);

/// Maximum number of unanswered lease requests on one link. A learner sends two per tick.
const LEASE_REQUESTS_MAX: usize = 64;

/// Maximum capacity that an empty action queue keeps. Synchronization can queue hundreds of thousands of actions at
/// once.
const ACTIONS_KEEP: usize = 1 << 14;

/// Pops the next action. Once the queue is empty, frees its memory if it has grown beyond `ACTIONS_KEEP` entries.
fn next_action<T>(actions: &mut VecDeque<T>) -> Option<T> {
    let action = actions.pop_front();
    if action.is_none() && actions.capacity() > ACTIONS_KEEP {
        *actions = VecDeque::new();
    }
    action
}

/// What a leader or a learner needs to know when it starts.
#[derive(Clone, Debug)]
pub struct Options {
    /// This server.
    pub my_id: ServerId,
    /// The operator's settings.
    pub settings: Settings,
    /// The active configuration and the proposed one.
    pub configurations: Configurations,
    /// `reconfigEnabled`. If false, the server never adopts another configuration (ZOOKEEPER-3829). This is a copy of
    /// `pipeline::Options::reconfig_enabled`, which never changes at runtime.
    pub reconfig_enabled: bool,
    /// How long an elected leader waits for a quorum of servers to report their accepted epochs, in milliseconds. The
    /// wait never exceeds initLimit. The servers that voted for this leader normally connect at once. If they do not
    /// connect, their votes were stale, and they may have another leader by now. Learners that leave before the epoch is
    /// established have the same time to return.
    pub epoch_timeout_ms: u64,
    /// For a learner: whether to force the leader to send a snapshot. The learner then hides its own history from the
    /// leader. Set this flag when you reconnect to the same leader after a [`LearnerAction::Abandon`] that asked for a
    /// snapshot.
    ///
    /// With this flag, the learner does not count towards the quorum that establishes an epoch. So it gets the snapshot
    /// only if the other servers form a quorum without it.
    pub want_snapshot: bool,
    /// For a leader: the maximum size of a record in a DIFF, in bytes. Apache's learners reject larger records. If a
    /// DIFF would contain a larger record, the leader sends a snapshot instead. Such a record can only have been
    /// written by an earlier release of this server.
    pub record_bytes_max: usize,
    /// For a leader: the members whose last DIFF from its log has not ended with UPTODATE. They get a snapshot instead.
    /// The set outlasts a term, because that term may have failed for lack of such a member.
    pub unfinished_diffs: BTreeSet<ServerId>,
    /// For a learner: the leader's epoch as reported by a quorum of other members, or 0 if no quorum reported it. This
    /// value lets a learner join even if it is many epochs behind. Without it, the learner would reject a leader whose
    /// epoch is more than [`Epoch::LEAP_MAX`] above the learner's accepted epoch.
    pub reported_epoch: Epoch,
    /// The saved lineage of this server's history.
    pub lineage: Lineage,
    /// This server's trust state.
    pub trust: Trust,
    /// For a leader: a random number, which becomes the id of its epoch.
    pub epoch_id: u64,
    /// For a learner: the last zxid that it has shown to clients.
    pub committed: Zxid,
    /// For a learner: whether its tree may be wrong, so that it needs a snapshot whatever its log holds.
    pub has_wrong_tree: bool,
    /// The servers whose votes have elected the leader. A leader removes each one when it connects.
    pub supporters: BTreeSet<ServerId>,
    /// For a learner: whether it follows a mere candidate whose history is `Unlisted`.
    pub follows_unlisted: bool,
    /// How far the server's damaged files reach. It counts in discovery only for a history that reaches as far.
    pub damaged_through: Zxid,
    /// The voters under which this server's history was written, if an operator has replaced them since.
    pub former_voters: Option<crate::quorum::Voters>,
    /// Whether this server supports a key for session passwords, and whether one is in use. The server reports this to
    /// its peers.
    pub key: KeyUse,
    /// Whether this server evaluates ClickHouse Keeper's writes.
    pub has_keeper_writes: bool,
    /// For a leader: whether it assumes the same of the voters that have not connected in its term.
    pub assumes_keeper_writes: bool,
    /// Until then, some member may still serve on a lease from a term in which this server took part.
    pub earlier_hold: Instant,
    /// For a leader: whether any client may read all data. Only then may a server follow that no voter lists.
    pub is_public: bool,
    /// For a leader: the servers that are in another voter's list, or that an operator has tried to add.
    pub vouched: BTreeSet<ServerId>,
}

impl Options {
    /// Creates the options of a server that has all of its data and no pending reconfiguration.
    pub fn new(my_id: ServerId, settings: Settings, membership: Arc<Membership>) -> Self {
        Self {
            my_id,
            settings,
            configurations: Configurations::new(membership, None),
            reconfig_enabled: false,
            epoch_timeout_ms: u64::MAX,
            want_snapshot: false,
            record_bytes_max: usize::MAX,
            unfinished_diffs: BTreeSet::new(),
            reported_epoch: Epoch(0),
            lineage: Lineage::default(),
            trust: Trust::Complete,
            epoch_id: 1,
            committed: Zxid::ZERO,
            has_wrong_tree: false,
            supporters: BTreeSet::new(),
            follows_unlisted: false,
            damaged_through: Zxid::ZERO,
            former_voters: None,
            key: KeyUse::Unable,
            has_keeper_writes: false,
            assumes_keeper_writes: false,
            earlier_hold: Instant(0),
            is_public: true,
            vouched: BTreeSet::new(),
        }
    }

    const fn capabilities(&self) -> Capabilities {
        Capabilities::own(self.key).with(Capabilities::KEEPER_WRITES, self.has_keeper_writes)
    }

    fn epoch_timeout(&self) -> Duration {
        Duration::from_millis(self.epoch_timeout_ms).min(self.settings.init_timeout())
    }

    /// Whether `server` counts towards the quorums that establish a term. Only a voter can count, and a voter that
    /// connects as a follower always does.
    ///
    /// A server may connect as an observer although a configuration lists it as a voter. There are two cases.
    ///
    /// The observer counts if it is about to become a voter, meaning that only the proposed configuration lists it as
    /// one. The leader may need this observer to form a quorum of the proposed configuration
    /// (`SyncedLearnerTracker.addAck`). Counting the observer is safe, because it saves its accepted epoch and its
    /// history as durably as a follower does.
    ///
    /// The observer does not count if the committed configuration lists it as a voter.
    fn counts_for_epoch(&self, server: ServerId, is_observer: bool) -> bool {
        self.configurations.is_participant(server)
            && !(is_observer && self.configurations.committed().is_participant(server))
    }

    /// Returns the epoch that a new leader's epoch must exceed. That is `epoch` or the epoch in which the newest
    /// configuration was created, whichever is greater.
    ///
    /// The configuration matters because its version is a zxid, and zxids are compared by epoch first. A leader with a
    /// lower epoch would give its reconfigurations lower versions than the current configuration has. The members would
    /// then ignore those reconfigurations.
    ///
    /// The configuration's epoch can exceed `epoch` if an operator wiped or restored the data but kept the
    /// configuration files. However, if the difference is more than [`Epoch::LEAP_MAX`], the configuration's version is
    /// not from this ensemble. In that case the function returns `epoch`.
    fn epoch_of_configuration(&self, epoch: Epoch) -> Epoch {
        let made_in = Zxid(self.configurations.newest().version.max(0)).epoch();
        if made_in.is_in_reach_of(epoch) { made_in.max(epoch) } else { epoch }
    }
}

/// Whether `next` can directly follow `last`: it is the next zxid of the same epoch, or the first of a later epoch
/// (ZOOKEEPER-4925).
pub const fn follows(last: Zxid, next: Zxid) -> bool {
    if next.epoch().0 == last.epoch().0 {
        last.counter() != Zxid::COUNTER_MAX && next.counter() == last.counter() + 1
    } else {
        next.epoch().0 > last.epoch().0 && next.counter() == 1
    }
}
