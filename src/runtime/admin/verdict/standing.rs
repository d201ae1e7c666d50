//! Decides what the answer of one server means, given what the others say. No other code interprets a missing answer.

use zoo_core::ids::ServerId;
use zoo_core::quorum::{Membership, Quorums};
use zoo_core::replica::message::ServingState;

use super::seen::{Learner, LearnerRole, Miss, Port, Report, Seen};
use crate::admin::health::{Health, State};

/// Which question the verdict answers.
#[derive(Clone, Copy, Debug)]
pub enum Scope<'a> {
    /// Does the ensemble work? If anybody has given its list of members, then each member must be among the servers.
    Ensemble(Option<&'a Membership>),
    /// Do these servers work, whatever the other members do?
    Alone,
}

impl<'a> Scope<'a> {
    pub(super) const fn members(self) -> Option<&'a Membership> {
        match self {
            Self::Ensemble(members) => members,
            Self::Alone => None,
        }
    }
}

/// What is known about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It has given a report.
    Reporting,
    /// It refuses connections, or is silent while others serve.
    Down,
    /// It gave no report, and the leader has no connection to it.
    Disconnected,
    /// It gave no report, and the leader is bringing it up to date.
    Joining,
    /// It gave no report, but the others say that it has this role. Only the server itself knows its faults.
    Vouched(ServingState),
    /// A standalone server, or one with another id, answers in the place of this member.
    Misplaced,
    /// It may be healthy, or down.
    Unknown,
}

/// All answers.
pub(super) struct Witnesses<'a> {
    pub(super) scope: Scope<'a>,
    pub(super) seen: &'a [Seen],
}

impl Witnesses<'_> {
    pub(super) fn standing(&self, seen: &Seen) -> Standing {
        let has_service = self.working().any(|health| !has_lost_followers(self.scope, health));
        match &seen.answer {
            Ok(report) if is_expected(seen, report) && self.may_lead_unseen(report) => Standing::Unknown,
            Ok(report) if is_expected(seen, report) => Standing::Reporting,
            Ok(report) => match self.by_list(seen).or_else(|| self.by_count(seen)) {
                Some(vouched @ Standing::Vouched(_)) => vouched,
                _ if self.may_be_asked_twice(&report.health) => Standing::Unknown,
                _ => Standing::Misplaced,
            },
            Err(_) if self.other_port(seen).is_some() => Standing::Unknown,
            Err(Miss::Refused) if seen.is_named => Standing::Down,
            Err(miss) if seen.is_named => {
                let counts = has_service || matches!(self.scope, Scope::Alone);
                if counts && (miss.is_silence() || *miss == Miss::NoName) { Standing::Down } else { Standing::Unknown }
            }
            Err(miss) => match (self.by_list(seen), self.by_count(seen)) {
                (Some(listed @ (Standing::Vouched(_) | Standing::Joining)), _) => listed,
                // The leader's count can be a second old, so a refusal outweighs it.
                _ if *miss == Miss::Refused && !seen.is_in_contact && !self.is_cut_off() => Standing::Down,
                (_, Some(vouched)) => vouched,
                _ if miss.is_silence() && has_service && !self.is_cut_off() => Standing::Down,
                (listed, None) => listed.unwrap_or(Standing::Unknown),
            },
        }
    }

    /// Why the server has no report that counts, as a clause in lower case.
    pub(super) fn note(&self, seen: &Seen, standing: Standing) -> Option<String> {
        Some(match &seen.answer {
            Ok(_) if standing == Standing::Reporting => return None,
            Ok(report) if is_expected(seen, report) => "it does not serve, which may be due to leaderServes=no".into(),
            Ok(report) => match report.health.id {
                Some(id) => format!("a server with the id {} answers at this address", id.0),
                None => "a standalone server answers at this address".into(),
            },
            Err(miss) => match self.other_port(seen) {
                Some(other) => format!("{miss}; the member answers at {}", other.name),
                None if miss.is_silence() && standing != Standing::Down => {
                    format!("{miss}; it may be frozen, or cut off from this machine")
                }
                None => miss.to_string(),
            },
        })
    }

    /// The reports of the servers that are what their addresses promise.
    fn reports(&self) -> impl Iterator<Item = (&Seen, &Report)> {
        self.seen.iter().filter_map(|seen| Some((seen, seen.report().filter(|report| is_expected(seen, report))?)))
    }

    fn working(&self) -> impl Iterator<Item = &Health> {
        self.reports().map(|(_, report)| &report.health).filter(|health| serves_writes(self.scope, health))
    }

    fn leaders(&self) -> impl Iterator<Item = &Report> {
        self.reports().map(|(_, report)| report).filter(|report| report.health.role == Some(ServingState::Leading))
    }

    /// What the leader's list of learners says about a member, if the caller has that list.
    fn by_list(&self, seen: &Seen) -> Option<Standing> {
        let working = self.leaders().filter(|leader| leader.health.state != State::LeaseOverdue);
        let learners: &[Learner] = working.filter_map(|leader| leader.details.learners.as_deref()).next()?;
        Some(match learners.iter().find(|learner| Some(learner.id) == seen.id).map(|learner| learner.role) {
            Some(LearnerRole::Follower) => Standing::Vouched(ServingState::Following),
            Some(LearnerRole::Observer) => Standing::Vouched(ServingState::Observing),
            Some(LearnerRole::Syncing) => Standing::Joining,
            None => Standing::Disconnected,
        })
    }

    /// The role of a member that others follow, or of a voter whose leader counts all voters.
    fn by_count(&self, seen: &Seen) -> Option<Standing> {
        let id = seen.id?;
        if self.working().any(|health| health.leader == Some(id)) {
            return Some(Standing::Vouched(ServingState::Leading));
        }
        let has_all = |health: &Health| health.synced_voters.is_some() && health.synced_voters >= health.voters;
        let is_counted = self.scope.members()?.is_participant(id) && self.working().any(has_all);
        is_counted.then_some(Standing::Vouched(ServingState::Following))
    }

    /// A member works only within a quorum. So if no quorum answers, the fault is in the addresses or in the way to them.
    fn is_cut_off(&self) -> bool {
        let answering = self.reports().filter_map(|(seen, _)| seen.id);
        self.working().next().is_some() && self.scope.members().is_some_and(|all| !all.contains_quorum(answering))
    }

    /// With `leaderServes=no`, the client port of Apache's leader says only that it does not serve.
    fn may_lead_unseen(&self, report: &Report) -> bool {
        let lacks_leader = self.working().next().is_some() && self.leaders().next().is_none();
        report.port == Port::Client && report.health.state == State::NotServing && lacks_leader
    }

    /// A guessed address can lead to a server that has also answered at its own.
    fn may_be_asked_twice(&self, health: &Health) -> bool {
        let looks = |it: &Health| (it.id, it.role, it.state);
        self.reports().any(|(_, other)| looks(&other.health) == looks(health))
    }

    /// Where the same member has answered.
    fn other_port(&self, seen: &Seen) -> Option<&Seen> {
        let id: ServerId = seen.id?;
        self.seen.iter().find(|other| other.id == Some(id) && other.answer.is_ok())
    }
}

/// Whether the server accepts writes for the ensemble in question. A standalone server accepts only its own.
pub(super) fn serves_writes(scope: Scope<'_>, health: &Health) -> bool {
    health.state.accepts_writes() && (scope.members().is_none() || health.role != Some(ServingState::Standalone))
}

/// Whether this is a leader that counts too few voters. It claims to serve until its lease ends, and Apache's for some seconds.
pub(super) fn has_lost_followers(scope: Scope<'_>, health: &Health) -> bool {
    let Some(all) = scope.members().filter(|all| all.quorums == Quorums::Majority) else { return false };
    let voters = health.voters.unwrap_or_else(|| all.participants().count() as u64);
    health.synced_voters.is_some_and(|synced| synced <= voters / 2)
}

/// Whether the report comes from the server that the caller has meant.
fn is_expected(seen: &Seen, Report { health, .. }: &Report) -> bool {
    health.id.is_none_or(|id| Some(id) == seen.id) && (seen.is_named || health.role != Some(ServingState::Standalone))
}
