//! Decides whether clients cannot write at all, and explains why.

use std::collections::BTreeSet;

use zoo_core::quorum::{Membership, Quorums};
use zoo_core::replica::message::ServingState;

use super::server::{Finding, Server, names};
use super::{Ensemble, Verdict};
use crate::admin::health::{Level, State};

impl Ensemble<'_> {
    /// The verdict if no client can write.
    pub(super) fn outage(&self) -> Option<Verdict> {
        // A member works only while its leader has a quorum. So one working member means that the ensemble is
        // available, unless the leader itself blocks the writes.
        if self.working().next().is_some() && !self.servers.iter().any(|server| self.blocks_writes(server)) {
            return None;
        }
        if self.may_serve_elsewhere() {
            let reason = match self.servers.iter().filter_map(Server::health).next() {
                Some(_) => "no server that answered accepts writes, but the others could not be asked",
                None => "no server could be asked",
            };
            return Some(self.uncertain(self.stating(Level::Unavailable, "Unknown", vec![reason.to_owned()], "")));
        }
        let has_role_and_fault =
            |server: &Server| server.health().is_some_and(|health| health.role.is_some() && health.state.is_fault());
        Some(match self.membership {
            _ if self.servers.iter().any(has_role_and_fault) => self.without_writes(),
            Some(membership) => self.without_leader(membership),
            None => self.without_service(),
        })
    }

    /// Whether the voters that were not asked are enough for a quorum. The console has evidence about all of them.
    pub(super) fn may_serve_elsewhere(&self) -> bool {
        let is_unknown = |server: &Server| server.finding == Finding::Unknown;
        let decides = |server: &Server| server.role() == Some(ServingState::Standalone) || self.blocks_writes(server);
        if self.membership.is_some() || self.servers.iter().any(decides) {
            return false;
        }
        if self.is_alone {
            return self.servers.iter().all(is_unknown);
        }
        let are_voters_known = self.servers.iter().any(|server| server.is_voter);
        let out =
            self.servers.iter().filter(|it| !is_unknown(it) && (it.is_voter || it.id.is_none() || !are_voters_known));
        // Two addresses may belong to one member.
        let out: BTreeSet<_> = out.map(|server| server.id.ok_or(&server.name)).collect();
        // Apache's server does not tell its voters while it has no leader, nor does a silent one. Most ensembles have three
        // or more.
        let is_leaderless = self
            .servers
            .iter()
            .filter_map(Server::health)
            .any(|it| matches!(it.state, State::NotServing | State::ReadOnly));
        let assumed = self.servers.len().max(if is_leaderless || self.servers.iter().any(is_unknown) { 3 } else { 1 });
        let voters = self.voters().map_or(assumed, |voters| voters as usize);
        voters.saturating_sub(out.len()) > voters / 2
    }

    /// Whether `server` is the leader of all working members, and has a fault. They cannot know that, and look healthy.
    fn blocks_writes(&self, server: &Server) -> bool {
        let Some(health) = server.health() else { return false };
        let follows_it = |other: &Server| {
            let leader = other.health().and_then(|health| health.leader);
            matches!(other.role(), Some(ServingState::Following | ServingState::Observing))
                && leader.zip(health.id).is_none_or(|(leader, id)| leader == id)
        };
        // A leader whose lease is overdue has no working follower. So the working members have elected another one.
        let is_faulty = health.state.is_fault() && health.state != State::LeaseOverdue;
        health.role == Some(ServingState::Leading) && is_faulty && self.working().all(follows_it)
    }

    fn without_writes(&self) -> Verdict {
        let mut servers: Vec<_> = self.servers.iter().collect();
        servers.sort_by_key(|server| server.role() != Some(ServingState::Leading));
        let problems = servers.into_iter().filter_map(|server| self.needing_operator(server)).collect();
        self.verdict(Level::Unavailable, "No writes", problems, "Writes wait or fail.")
    }

    /// Describes the outage when none of the servers is working, and the membership is unknown.
    fn without_service(&self) -> Verdict {
        let (reports, asked) = (self.servers.iter().filter_map(Server::health).collect::<Vec<_>>(), self.servers.len());
        let reason = match &reports[..] {
            [] => "no server responds".to_owned(),
            [health] if asked == 1 => health.reason().to_owned(),
            _ if self.is_alone => "none of the named servers serves all clients".to_owned(),
            _ => format!("no quorum; {} of {asked} servers responded, and none serves all clients", reports.len()),
        };
        self.unavailable("Unavailable", reason, "Clients cannot write here.", Vec::new())
    }

    fn without_leader(&self, membership: &Membership) -> Verdict {
        let voters = || self.servers.iter().filter(|server| server.is_voter);
        let running = || voters().filter(|server| server.is_running);
        let has_quorum = membership.contains_quorum(running().filter_map(|server| server.id));
        let detail = if self.servers.iter().filter_map(Server::health).any(|health| health.state == State::ReadOnly) {
            "No client can write. Read-only clients can still read, but the data may be outdated."
        } else {
            "Clients can neither connect nor write here until a leader is elected."
        };
        let is_election = self.servers.iter().all(|server| self.needing_operator(server).is_none());
        if has_quorum && is_election {
            let advice = "An election takes seconds. If this lasts, check the logs, and that the servers can reach \
                          each other's quorum and election ports.";
            let reason = "enough servers are running, and an election is in progress";
            return self.unavailable("No leader", reason.into(), detail, vec![advice.into()]);
        }
        if has_quorum {
            let reason = "enough servers are running, but some of them wait";
            return self.unavailable("No leader", reason.into(), detail, Vec::new());
        }
        let (running, all) = (running().count(), voters().count());
        let verb = if running == 1 { "is" } else { "are" };
        let missing = |conjunction| names(voters().filter(|server| !server.is_running), conjunction);
        let needed = (membership.quorums == Quorums::Majority).then_some(all / 2 + 1);
        let goal = match needed.map(|needed| needed - running) {
            Some(1) => missing("or"),
            Some(count) => format!("{count} of {}", missing("and")),
            None => missing("and"),
        };
        let needed = needed.map(|needed| format!(", and {needed} are needed")).unwrap_or_default();
        let advice = vec![
            format!("Start {goal}.{}", if is_election { " The election then completes by itself." } else { "" }),
            "If they are running, this server is cut off from them. Check the network and their consoles.".into(),
            "Do not delete any data directory. It may hold the only copy of recent writes.".into(),
            "If they are lost for good, see \"Recover from a lost quorum\" in the guide.".into(),
        ];
        let reason = format!("only {running} of {all} voting servers {verb} reachable{needed}");
        self.unavailable("No quorum", reason, detail, advice)
    }

    /// A verdict with one reason. The servers' own accounts follow the general `advice`.
    fn unavailable(&self, title: &'static str, reason: String, detail: &str, mut advice: Vec<String>) -> Verdict {
        advice.extend(
            self.servers.iter().filter_map(|server| self.needing_operator(server)).map(|problem| problem.advice()),
        );
        Verdict { advice, ..self.stating(Level::Unavailable, title, vec![reason], detail) }
    }
}
