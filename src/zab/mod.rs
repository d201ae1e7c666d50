//! ZAB, ZooKeeper's atomic broadcast, as two machines without I/O: a [`Leader`] with a link to each learner, and a [`Learner`]
//! (follower or observer) with its one link to the leader. A transaction is a zxid and bytes to them.
//!
//! Both speak Apache's protocol (3.4 and later) on the wire, so either side of a link may be an Apache server.
//!
//! # How the caller drives them
//!
//! Events go in as calls, then everything that [`Leader::poll`] or [`Learner::poll`] gives is carried out, in order, before the
//! next event goes in. `now` never goes back. Replies of the disk (`epochs_saved`, `durable`, `truncated`,
//! `snapshot_installed`) answer requests of the *same* machine: when a term of office ends, the caller waits until the disk has
//! answered everything that was asked before it makes the machine of the next term. What it gives to that machine as the last
//! zxid of its log is durable.
//!
//! # Save, then say
//!
//! | promise | is said only after |
//! |---|---|
//! | LEADERINFO (leader) | acceptedEpoch is saved |
//! | the leader's own vote in NEWLEADER's quorum | currentEpoch is saved |
//! | the leader's own ack of a proposal | its log has it: `durable` |
//! | ACKEPOCH (learner) | acceptedEpoch is saved |
//! | ACK of NEWLEADER (learner) | its history is durable, *then* currentEpoch is saved (ZOOKEEPER-4646, 4643, 3911) |
//! | ACK of a proposal (learner) | its log has it, and NEWLEADER was acknowledged before (ZOOKEEPER-4685) |
//!
//! # What an unfinished synchronisation leaves behind
//!
//! A learner changes its durable state in steps of which each leaves a history that some leader had, cut somewhere
//! (ZOOKEEPER-3642, 5094): a DIFF appends committed records one behind the other; TRUNC is one durable step, and only then
//! follow appends; a snapshot is built beside the old state and replaces it in one durable step. So after
//! [`LearnerAction::Abandon`], at any point:
//! - a snapshot that was being received is discarded, with everything that was read of it;
//! - a truncation or an installation that was asked for is waited for, then the state is taken from the disk;
//! - records that were appended stay; the last one durable is the last zxid of the next term;
//! - the tree holds what `Commit` told; if a later `Truncate` goes below that, the state has to be built anew from the disk.
//!
//! A history that ends in epoch e holds all that the leader of e began with, as records arrive in order. Therefore the epoch
//! of the last record may stand above a currentEpoch that was saved before, and both machines use the greater of the two. The
//! opposite, a currentEpoch above the history, is what ZOOKEEPER-4643 was, and cannot come about.
//!
//! - `history`: the last committed records, from which a DIFF is made.
//! - `leader`: `discovery` (epochs), `sync` (DIFF, TRUNC or SNAP), `catch_up` (committed records until NEWLEADER), `broadcast`
//!   (proposals, acks, commits, syncs), `link`.
//! - `learner`: `handshake`, `sync` (until UPTODATE), `follow` (afterwards).
//!
//! # Reconfiguration
//!
//! A transaction of type reconfig holds a configuration, and its zxid is that configuration's version. From its proposal on a
//! quorum of the configuration before *and* of the new one is needed, for what comes behind it and for the leader to stay
//! alive; when it is committed the new one alone counts. Whoever acknowledges it has saved it as last seen before, and elects,
//! leads and follows by both configurations until one of them wins: so of two leaders one always lacks a quorum.
//! - `leader::reconfig`: both quorums, who is to lead, and the end of a leader that is not; a leader that begins with a
//!   configuration that its predecessor proposed completes it with its NEWLEADER.
//! - A learner hears of a configuration by its proposal ([`LearnerAction::ConfigurationSeen`]) and that it holds by
//!   COMMITANDACTIVATE, INFORMANDACTIVATE, or UPTODATE for the one that came with NEWLEADER
//!   ([`LearnerAction::ConfigurationActivated`]). That one is not what this term has only proposed: our leader does not send it, and
//!   of an Apache leader, who does, a learner waits for the commit.

mod history;
mod leader;
mod learner;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::ids::{Epoch, HistoryId, ServerId, Zxid};
use crate::quorum::Membership;
use crate::wire::session_key::KeyUse;

pub use history::{History, HistoryOptions};
pub use leader::sync::{SyncPlan, plan};
pub use leader::{
    KeyPlan, LINK_BYTES_MAX, LINKS_MAX, Leader, LeaderAction, LeaderPhase, LearnerRank, LearnerStatus,
    OUTSTANDING_BYTES_MAX, OUTSTANDING_MAX,
};
pub use learner::{Learner, LearnerAction, LearnerPhase, WAITING_BYTES_MAX};

/// One connection of the quorum port, as the shell numbers them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LinkId(pub u32);

/// Highest epoch that is entered; an accepted epoch at or above it is a peer's mistake, as epochs are 32 bits of a signed zxid.
pub const EPOCH_MAX: Epoch = Epoch(i32::MAX as u32 - 1);

/// The zxid in the PING of a learner that is still receiving or installing a snapshot. The first PING with another zxid shows that the
/// snapshot is installed.
const INSTALLING: Zxid = Zxid(-1);

/// Most unanswered questions for a lease on one link. A learner asks twice per tick.
const QUESTIONS_MAX: usize = 64;

/// Room for actions that is kept while there are none: a synchronisation may bring hundreds of thousands at once.
const ACTIONS_KEEP: usize = 1 << 14;

/// What one of the machines wants done next. What a burst has left allocated is given back behind the last.
fn next_action<T>(actions: &mut VecDeque<T>) -> Option<T> {
    let action = actions.pop_front();
    if action.is_none() && actions.capacity() > ACTIONS_KEEP {
        *actions = VecDeque::new();
    }
    action
}

/// What a leader lets servers do that no configuration names. They never vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Strangers {
    /// They cannot follow.
    Refused,
    /// They follow, as a server has to before a reconfiguration adds it. The leader trusts nothing that they say about their clients.
    Joining,
    /// They follow, and the leader trusts them almost like members.
    Accepted,
}

/// What both machines need to know.
#[derive(Clone, Debug)]
pub struct Options {
    /// This server.
    pub my_id: ServerId,
    /// `tickTime`, in milliseconds.
    pub tick_ms: u64,
    /// `initLimit`, in ticks: for finding an epoch, for synchronisation.
    pub init_limit: u32,
    /// `syncLimit`, in ticks: how long a synchronised peer may be silent.
    pub sync_limit: u32,
    /// The configuration that holds.
    pub membership: Arc<Membership>,
    /// A newer one that was proposed and may be committed (Apache's last seen verifier). Quorums then need both.
    pub last_seen: Option<Arc<Membership>>,
    /// Whether configurations change (`reconfigEnabled`). Without it nobody takes one over (ZOOKEEPER-3829).
    pub reconfig_enabled: bool,
    /// `leader.maxTimeToWaitForEpoch`, in milliseconds: how long a leader without a quorum ignores that its voters look for
    /// another one. `None`: until initLimit ends.
    pub max_time_to_wait_for_epoch_ms: Option<u64>,
    /// How long an elected leader waits for a quorum that says which epochs it has accepted, in milliseconds; never longer than
    /// initLimit. Those that elected it come at once; if they do not, it was elected by votes of the past, and the others may
    /// have another leader by now.
    pub epoch_patience_ms: u64,
    /// Of a leader: what servers may do that no configuration names.
    pub strangers: Strangers,
    /// `zookeeper.forceSnapshotSync` of a leader: always send a snapshot.
    pub force_snapshot_sync: bool,
    /// Of a learner, for one attempt: hide what it has, so that the leader sends a snapshot. Set it after an
    /// [`LearnerAction::Abandon`] that asks for it, for the same leader. Such a learner does not count in the leader's epoch quorum,
    /// so it must not come like this to one that still has to win its epoch.
    pub want_snapshot: bool,
    /// For a leader: learners get longer records, which only earlier releases wrote, in a snapshot. Apache's reject them.
    pub record_bytes_max: usize,
    /// Of a learner: the epoch that a quorum of the other members reports for its leader, or 0. Without it the leader's epoch has
    /// to be within [`Epoch::LEAP_MAX`] of what this server has accepted.
    pub reported_epoch: Epoch,
    /// Which history the data of this server is of.
    pub history: HistoryId,
    /// For a leader: whether other servers may know that id. If not, it was drawn just now.
    pub is_named: bool,
    /// Whether this server's history certainly has all writes that it has acknowledged. If not, a leader may not count this learner towards
    /// the quorum that establishes its epoch.
    pub is_counted: bool,
    /// What this server says of the key for sessions' passwords.
    pub key: KeyUse,
}

impl Options {
    /// With Apache's defaults: 2000 ms, 10 and 5 ticks.
    pub const fn new(my_id: ServerId, membership: Arc<Membership>) -> Self {
        Self {
            my_id,
            tick_ms: 2000,
            init_limit: 10,
            sync_limit: 5,
            membership,
            last_seen: None,
            reconfig_enabled: false,
            max_time_to_wait_for_epoch_ms: None,
            epoch_patience_ms: u64::MAX,
            strangers: Strangers::Accepted,
            force_snapshot_sync: false,
            want_snapshot: false,
            record_bytes_max: usize::MAX,
            reported_epoch: Epoch(0),
            history: HistoryId::UNKNOWN,
            is_named: true,
            is_counted: true,
            key: KeyUse::Unable,
        }
    }

    fn init_timeout(&self) -> Duration {
        Duration::from_millis(self.tick_ms * u64::from(self.init_limit))
    }

    fn epoch_patience(&self) -> Duration {
        Duration::from_millis(self.epoch_patience_ms).min(self.init_timeout())
    }

    /// How long a member answers reads after its state was last known to be current. It renews the lease every half tick,
    /// so a renewal may be a tick late. A learner's lease starts up to a quarter tick after its leader's. So no client
    /// gets answers for an ended session for longer than two ticks.
    fn lease(&self) -> Duration {
        Duration::from_millis(self.tick_ms * 3 / 2)
    }

    fn sync_timeout(&self) -> Duration {
        Duration::from_millis(self.tick_ms * u64::from(self.sync_limit))
    }

    /// Whether `server` votes in a configuration that counts.
    fn is_participant(&self, server: ServerId) -> bool {
        self.configurations().any(|configuration| configuration.is_participant(server))
    }

    /// Whether `server` counts towards the quorums that begin a term. An observer counts if the proposed configuration makes it a voter,
    /// which needs a quorum of both configurations (`SyncedLearnerTracker.addAck`). Its promises and its history are as durable as a
    /// follower's. A voter that joins as an observer does not count.
    fn decides_term(&self, server: ServerId, is_observer: bool) -> bool {
        self.is_participant(server) && !(is_observer && self.membership.is_participant(server))
    }

    /// Whether a configuration that counts names `server`, with or without a vote.
    fn is_member(&self, server: ServerId) -> bool {
        self.configurations().any(|configuration| configuration.members.contains_key(&server))
    }

    /// Whether these servers are a quorum of every configuration that counts.
    fn contains_quorum(&self, servers: &[ServerId]) -> bool {
        self.configurations().all(|configuration| configuration.contains_quorum(servers.iter().copied()))
    }

    /// Whether no quorum of any configuration that counts can do without all of these servers.
    fn is_in_every_quorum(&self, servers: &BTreeSet<ServerId>) -> bool {
        self.configurations().all(|configuration| {
            let others = configuration.participants().map(|member| member.id).filter(|id| !servers.contains(id));
            !configuration.contains_quorum(others)
        })
    }

    /// The greater of `epoch` and the epoch of the newest configuration. If the data was wiped or restored without the configuration files,
    /// a lower epoch would make every reconfiguration older than the present one, and members would ignore it. A version beyond
    /// [`Epoch::LEAP_MAX`] is not from this ensemble.
    fn epoch_of_configuration(&self, epoch: Epoch) -> Epoch {
        let made_in = Zxid(self.newest().version.max(0)).epoch();
        if made_in.is_in_reach_of(epoch) { made_in.max(epoch) } else { epoch }
    }

    /// The newest configuration.
    fn newest(&self) -> &Arc<Membership> {
        self.last_seen.as_ref().filter(|newer| newer.version > self.membership.version).unwrap_or(&self.membership)
    }

    /// The same without a newer configuration that is proposed.
    fn is_committed_quorum(&self, servers: &[ServerId]) -> bool {
        self.membership.contains_quorum(servers.iter().copied())
    }

    fn configurations(&self) -> impl Iterator<Item = &Membership> {
        let newer = self.last_seen.as_deref().filter(|newer| newer.version > self.membership.version);
        std::iter::once(&*self.membership).chain(newer)
    }
}

/// Whether a history may go from `last` to `next` with nothing between: the next of the epoch, or the first of a later one
/// (ZOOKEEPER-4925).
pub const fn follows(last: Zxid, next: Zxid) -> bool {
    if next.epoch().0 == last.epoch().0 {
        last.counter() != Zxid::COUNTER_MAX && next.counter() == last.counter() + 1
    } else {
        next.epoch().0 > last.epoch().0 && next.counter() == 1
    }
}
