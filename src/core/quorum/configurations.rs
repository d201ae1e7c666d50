//! The committed and the proposed configuration, and the quorum rules for both at once.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::membership::Membership;
use super::voters::Voters;
use crate::ids::{ServerId, Zxid};
use crate::wire::quorum::StateSummary;

/// The committed configuration, and a newer one if that has been proposed (Apache's last seen verifier, or
/// `.dynamic.next`). The ensemble may already have committed the proposal without this server knowing. So while there
/// is one, a quorum of both configurations is needed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Configurations {
    committed: Arc<Membership>,
    /// Its version is always higher than that of `committed`.
    proposed: Option<Arc<Membership>>,
}

/// What a candidate knows in discovery. See [`Configurations::may_begin_epoch`].
#[derive(Clone, Copy, Debug)]
pub struct Answers<'a> {
    /// The candidate's id.
    pub candidate: ServerId,
    /// The end of the candidate's history.
    pub position: StateSummary,
    /// How far the candidate's damaged files reach.
    pub damaged_through: Zxid,
    /// The voters under which the candidate's history was written, if an operator has replaced them since.
    pub former: Option<&'a Voters>,
    /// The servers that have answered and are not known to be ahead, including the candidate.
    pub answered: &'a BTreeSet<ServerId>,
    /// The servers that have answered and are ahead of the candidate.
    pub ahead: &'a BTreeSet<ServerId>,
    /// The servers that may have lost acknowledged records. All others are complete.
    pub recovering: &'a BTreeSet<ServerId>,
}

impl Configurations {
    /// Drops `proposed` unless it is newer than `committed`.
    pub fn new(committed: Arc<Membership>, proposed: Option<Arc<Membership>>) -> Self {
        Self { proposed: proposed.filter(|proposed| proposed.version > committed.version), committed }
    }

    /// The committed configuration, which is the active one.
    pub const fn committed(&self) -> &Arc<Membership> {
        &self.committed
    }

    /// The proposed configuration, if there is one.
    pub const fn proposed(&self) -> Option<&Arc<Membership>> {
        self.proposed.as_ref()
    }

    /// The proposed configuration if there is one, or else the committed one.
    pub fn newest(&self) -> &Arc<Membership> {
        self.proposed().unwrap_or(&self.committed)
    }

    /// The committed configuration, then the proposed one.
    pub fn iter(&self) -> impl Iterator<Item = &Membership> {
        std::iter::once(&*self.committed).chain(self.proposed.as_deref())
    }

    /// Replaces the proposed configuration. Clears it instead if `membership` is not newer than the committed one.
    pub fn propose(&mut self, membership: Arc<Membership>) {
        *self = Self::new(self.committed.clone(), Some(membership));
    }

    /// Replaces the committed configuration. The proposed one stays only if it is still newer.
    pub fn commit(&mut self, membership: Arc<Membership>) {
        *self = Self::new(membership, self.proposed.take());
    }

    /// Applies [`Membership::fill_wildcards`] to both configurations. Returns whether that changed anything.
    pub fn fill_wildcards(&mut self, known: &Membership) -> bool {
        let both = self.proposed.iter_mut().chain([&mut self.committed]);
        both.fold(false, |has_changed, own| Arc::make_mut(own).fill_wildcards(known) | has_changed)
    }

    /// Whether `server` is a voter in the committed or the proposed configuration.
    pub fn is_participant(&self, server: ServerId) -> bool {
        self.iter().any(|each| each.is_participant(server))
    }

    /// Whether `server` is a voter or observer in the committed or the proposed configuration.
    pub fn is_member(&self, server: ServerId) -> bool {
        self.iter().any(|each| each.members.contains_key(&server))
    }

    /// The voters and observers of both configurations. An id may appear twice.
    pub fn members(&self) -> impl Iterator<Item = ServerId> {
        self.iter().flat_map(|each| each.members.keys().copied())
    }

    /// Whether these servers are a quorum of both the committed and the proposed configuration (Apache's
    /// `SyncedLearnerTracker`).
    pub fn contains_quorum<'a>(&self, servers: impl IntoIterator<Item = &'a ServerId> + Copy) -> bool {
        self.iter().all(|each| each.contains_quorum(servers.into_iter().copied()))
    }

    /// Whether a candidate may begin an epoch with these answers, which requires two things. First, a quorum that
    /// includes the candidate has answered. Second, the candidate has every record that an earlier quorum may have
    /// acknowledged. See "Who counts" in the protocol guide.
    ///
    /// A server is *ahead* if its history is longer than the candidate's. Its answer normally does not count.
    ///
    /// There is one exception. During a reconfiguration, the candidate needs two quorums: one of the committed
    /// configuration, and one of the proposed configuration. A server that is ahead may count towards the second
    /// quorum. The candidate then truncates that server's extra records, so they must be uncommitted. That is certain if
    /// every quorum includes a complete server that lacks them.
    ///
    /// A server that is ahead never counts towards the quorum of the committed configuration. If it is a voter in that
    /// configuration, it can win an election and lead instead.
    pub fn may_begin_epoch(&self, answers: Answers<'_>) -> bool {
        let Answers { candidate, position, damaged_through, former, answered, ahead, recovering } = answers;
        let suffices = |answered: &BTreeSet<ServerId>| {
            let (complete, newest) = (answered - recovering, self.newest());
            let was_never_active = position.current <= Zxid(newest.version).epoch()
                && self.committed.participants().all(|member| complete.contains(&member.id));
            answered.contains(&candidate)
                && self.contains_quorum(answered)
                && position.end() >= damaged_through
                && self.committed.suffices(answered, &complete)
                && (was_never_active || newest.suffices(answered, &complete))
        };
        let complete = answered - recovering;
        let may_overrule = complete.contains(&candidate)
            && self.committed.contains_quorum(complete.iter().copied())
            && (self.iter().all(|each| each.meets_every_quorum(&complete)) || self.lacks_proposal(position));
        // What a server that is ahead has beyond the candidate may have been committed by the former voters.
        former.is_none_or(|former| former.are_heard(answered, &complete))
            && (suffices(answered) || may_overrule && suffices(&(answered | ahead)))
    }

    /// Whether the proposed reconfiguration is missing from the log of a candidate at `position`. The proposal counts
    /// only if it was made in the epoch of that candidate's history (currentEpoch).
    ///
    /// If the candidate lacks such a proposal, the servers that the reconfiguration adds may be ahead of it. The
    /// candidate may truncate their histories only if the servers that are not ahead form a quorum of the committed
    /// configuration. The caller must check this.
    ///
    /// With such a quorum, truncation is safe. No server in the quorum has acknowledged the reconfiguration, and none
    /// has accepted the history of a later leader. So the reconfiguration never took effect, and the servers that it
    /// adds cannot have committed anything on their own.
    fn lacks_proposal(&self, position: StateSummary) -> bool {
        let Some(proposal) = self.proposed().map(|proposed| Zxid(proposed.version)) else { return false };
        proposal.counter() > 0 && position.current == proposal.epoch() && position.last < proposal
    }
}
