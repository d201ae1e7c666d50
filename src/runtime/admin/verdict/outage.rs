//! Decides whether clients cannot write at all, and explains why.

use std::collections::BTreeSet;

use zoo_core::quorum::{Membership, Quorums};
use zoo_core::replica::message::ServingState;

use super::server::Conjunction::{And, Or};
use super::server::{Server, listed, names};
use super::standing::{Standing, has_lost_followers};
use super::{Ensemble, Miss, Verdict};
use crate::admin::health::{Level, State};

impl Ensemble<'_> {
    /// The verdict unless clients are known to be able to write.
    pub(super) fn outage(&self) -> Option<Verdict> {
        // A member works only while its leader has a quorum. So one working member means that the ensemble is
        // available, unless the leader itself blocks the writes, or the other answers leave no quorum.
        let works = self.working().filter_map(Server::health).any(|health| !has_lost_followers(self.scope, health));
        if works && !self.servers.iter().any(|server| self.blocks_writes(server)) {
            let working = Vec::from_iter(self.working().map(Server::name));
            let (verb, them) = if working.len() == 1 { ("serves", "it") } else { ("serve", "them") };
            let doubt = if self.is_quorum_in_doubt() {
                format!("too few voters are known to be with {them}")
            } else if self.lacks_leader() {
                "no voter leads a quorum".to_owned()
            } else {
                return None;
            };
            return Some(self.unknown(format!("{} still {verb}, but {doubt}", listed(working, And))));
        }
        if self.may_serve_elsewhere() {
            let reason = match self.servers.iter().find_map(Server::health) {
                Some(_) => "no server that answered accepts writes, but the others could not be asked",
                None => "no server could be asked",
            };
            return Some(self.unknown(reason.into()));
        }
        let has_role_and_fault = |server: &Server<'_>| {
            server.health().is_some_and(|health| health.role.is_some() && health.state.is_fault())
        };
        // Apache's server does not tell its id while it has no leader, so it may be any of the members.
        let are_identified = self.servers.iter().all(|server| server.health().is_none() || server.id().is_some());
        Some(match self.members() {
            _ if self.servers.iter().any(has_role_and_fault) => self.without_writes(),
            Some(membership) if are_identified => self.without_leader(membership),
            _ => self.without_service(),
        })
    }

    /// Whether the voters that were not asked are enough for a quorum.
    pub(super) fn may_serve_elsewhere(&self) -> bool {
        // The member may run at another address than the server that is in its place.
        let may_serve = |server: &Server<'_>| server.is_unasked() || server.standing == Standing::Misplaced;
        let is_only = |server: &Server<'_>| self.members().is_none() && server.role() == Some(ServingState::Standalone);
        if self.servers.iter().any(|server| is_only(server) || self.blocks_writes(server)) {
            return false;
        }
        if self.is_alone() {
            return self.servers.iter().all(may_serve);
        }
        self.may_have_quorum(may_serve)
    }

    /// Whether the answers contradict the working members. Either those have not noticed yet that their quorum is gone, or
    /// the caller does not reach the others.
    fn is_quorum_in_doubt(&self) -> bool {
        let has_answered = self.are_quorum(self.servers.iter().filter(|server| server.is_in_quorum()));
        // Without the list, a leader's low count is only a doubt, because the voters may have weights.
        let is_deserted =
            self.members().is_none() && self.synced_voters().is_some_and(|(synced, all)| synced <= all / 2);
        let may_be_in = |server: &Server<'_>| match server.standing {
            Standing::Reporting => server.is_in_quorum(),
            Standing::Down | Standing::Disconnected | Standing::Joining => false,
            Standing::Vouched(_) | Standing::Misplaced | Standing::Unknown => true,
        };
        !(self.is_alone() || self.is_standalone() || has_answered) && (is_deserted || !self.may_have_quorum(may_be_in))
    }

    /// Whether every voter is known not to be a working leader. Its followers have then not noticed that yet.
    fn lacks_leader(&self) -> bool {
        let may_lead = |server: &Server<'_>| match server.standing {
            Standing::Reporting => server.role() == Some(ServingState::Leading) && server.is_in_quorum(),
            Standing::Down => server.seen.answer.as_ref().is_err_and(|miss| *miss != Miss::Refused),
            Standing::Disconnected | Standing::Joining => false,
            Standing::Vouched(_) | Standing::Misplaced | Standing::Unknown => true,
        };
        let known: BTreeSet<_> = self.servers.iter().filter(|it| self.may_vote(it)).map(Server::identity).collect();
        self.voters().is_some_and(|voters| known.len() as u64 >= voters)
            && !(self.is_alone() || self.servers.iter().any(may_lead))
    }

    /// The verdict if writes may depend on a silent server. It may be frozen, which the others notice only after a timeout.
    pub(super) fn unconfirmed(&self) -> Option<Verdict> {
        let is_silent = |it: &&Server<'_>| it.seen.answer.as_ref().is_err_and(Miss::is_silence) && self.may_vote(it);
        let silent = Vec::from_iter(self.servers.iter().filter(is_silent).map(Server::name));
        let is_confirmed = self.leader().is_some() && self.are_quorum(self.working());
        (!(silent.is_empty() || is_confirmed || self.is_alone() || self.is_standalone())).then(|| {
            let (verb, them) = if silent.len() == 1 { ("does", "it") } else { ("do", "them") };
            self.unknown(format!("{} {verb} not answer, and writes may be waiting for {them}", listed(silent, And)))
        })
    }

    /// Whether those of the `servers` that lead or follow are a quorum.
    fn are_quorum<'s>(&self, servers: impl Iterator<Item = &'s Server<'s>>) -> bool {
        let votes = |it: &&Server<'_>| matches!(it.role(), Some(ServingState::Leading | ServingState::Following));
        let voting = BTreeSet::from_iter(servers.filter(votes).map(Server::identity));
        match self.members() {
            Some(all) => all.contains_quorum(voting.into_iter().flatten()),
            None => self.voters().is_some_and(|voters| voting.len() as u64 > voters / 2),
        }
    }

    fn may_vote(&self, server: &Server<'_>) -> bool {
        self.members().is_none() || server.is_voter || server.id().is_none() && server.role().is_none()
    }

    /// Whether the voters that `may_serve`, and those that nobody has found, are enough for a quorum.
    fn may_have_quorum(&self, may_serve: impl Fn(&Server<'_>) -> bool) -> bool {
        let out = self.servers.iter().filter(|server| self.may_vote(server) && !may_serve(server));
        // A named address that has told no id is taken for another voter's.
        let out: BTreeSet<_> = out.map(Server::identity).collect();
        if let Some(all) = self.members().filter(|_| out.iter().all(Result::is_ok)) {
            return all.contains_quorum(all.participants().map(|it| it.id).filter(|id| !out.contains(&Ok(*id))));
        }
        // Apache's server does not tell its voters while it is outside a quorum, nor does a silent one. Most ensembles have
        // three or more.
        let is_leaderless = self
            .servers
            .iter()
            .filter_map(Server::health)
            .any(|it| matches!(it.state, State::NotServing | State::ReadOnly | State::LeaseOverdue));
        let assumed = self.servers.len().max(if is_leaderless || self.servers.iter().any(may_serve) { 3 } else { 1 });
        let voters = self.voters().map_or(assumed, |voters| voters as usize);
        voters.saturating_sub(out.len()) > voters / 2
    }

    /// Whether `server` is the leader of all working members, and has a fault. They cannot know that, and look healthy.
    fn blocks_writes(&self, server: &Server<'_>) -> bool {
        let Some(health) = server.health() else { return false };
        let follows_it = |other: &Server<'_>| {
            let leader = other.health().and_then(|health| health.leader);
            matches!(other.role(), Some(ServingState::Following | ServingState::Observing))
                && leader.zip(server.id()).is_none_or(|(leader, id)| leader == id)
        };
        // A leader whose lease is overdue has no working follower. So the working members have elected another one.
        let is_faulty = health.state.is_fault() && health.state != State::LeaseOverdue;
        health.role == Some(ServingState::Leading) && is_faulty && self.working().all(follows_it)
    }

    fn without_writes(&self) -> Verdict {
        let mut servers: Vec<_> = self.servers.iter().collect();
        servers.sort_by_key(|server| server.role() != Some(ServingState::Leading));
        let problems = servers.into_iter().filter_map(|server| self.needing_operator(server)).collect();
        self.with_problems(Level::Unavailable, "No writes", problems, "Writes wait or fail.")
    }

    /// Describes the outage when none of the servers is working, and it is unknown which members they are.
    fn without_service(&self) -> Verdict {
        let (reports, asked) = (self.servers.iter().filter_map(Server::health).collect::<Vec<_>>(), self.servers.len());
        let reason = match &reports[..] {
            [] => "no server responds".to_owned(),
            [health] if asked == 1 => health.reason().to_owned(),
            _ if self.is_alone() => "none of the named servers serves all clients".to_owned(),
            _ => format!("no quorum; {} of {asked} servers responded, and none serves all clients", reports.len()),
        };
        self.unavailable("Unavailable", reason, "Clients cannot write here.", Vec::new())
    }

    fn without_leader(&self, membership: &Membership) -> Verdict {
        let runs = |server: &&Server<'_>| {
            server.is_voter && (server.health().is_some() || server.seen.is_in_contact && server.is_unasked())
        };
        let running: BTreeSet<_> = self.servers.iter().filter(runs).filter_map(Server::id).collect();
        let detail = if self.servers.iter().filter_map(Server::health).any(|health| health.state == State::ReadOnly) {
            "No client can write. Read-only clients can still read, but the data may be outdated."
        } else {
            "Clients can neither connect nor write here until a leader is elected."
        };
        let is_election = self.servers.iter().all(|server| self.needing_operator(server).is_none());
        if membership.contains_quorum(running.iter().copied()) {
            if !is_election {
                let reason = "enough servers are running, but some of them wait";
                return self.unavailable("No leader", reason.into(), detail, Vec::new());
            }
            let remedies: BTreeSet<_> = self.servers.iter().filter_map(|server| self.remedy(server)).collect();
            let reason = "enough servers are running, but they have no leader";
            return self.unavailable("No leader", reason.into(), detail, Vec::from_iter(remedies));
        }
        let all = membership.participants().count();
        let verb = if running.len() == 1 { "is" } else { "are" };
        let missing = || membership.participants().map(|member| member.id).filter(|id| !running.contains(id));
        let needed = (membership.quorums == Quorums::Majority).then_some(all / 2 + 1);
        let goal = match needed.map(|needed| needed - running.len()) {
            Some(1) => names(missing(), Or),
            Some(count) => format!("{count} of {}", names(missing(), And)),
            None => names(missing(), And),
        };
        let needed = needed.map(|needed| format!(", and {needed} are needed")).unwrap_or_default();
        let advice = vec![
            format!("Start {goal}.{}", if is_election { " The election then completes by itself." } else { "" }),
            "If they are running, this server is cut off from them. Check the network and their consoles.".into(),
            "Do not delete any data directory. It may hold the only copy of recent writes.".into(),
            "If they are lost for good, see \"Recover from a lost quorum\" in the guide.".into(),
        ];
        let reason = format!("only {} of {all} voting servers {verb} reachable{needed}", running.len());
        self.unavailable("No quorum", reason, detail, advice)
    }

    fn unknown(&self, reason: String) -> Verdict {
        Verdict { is_certain: false, ..self.unavailable("Unknown", reason, "", Vec::new()) }
    }

    /// A verdict with one reason. The problems that need an operator follow the general `advice`.
    fn unavailable(&self, title: &'static str, reason: String, detail: &str, mut advice: Vec<String>) -> Verdict {
        let problems = self.servers.iter().filter_map(|server| self.needing_operator(server));
        advice.extend(problems.map(|problem| problem.advice()));
        Verdict { advice, ..self.stating(Level::Unavailable, title, vec![reason], detail) }
    }
}
