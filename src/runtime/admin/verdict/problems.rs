//! Finds the problems of each server, and those of the ensemble as a whole.

use std::collections::BTreeSet;

use zoo_core::replica::message::ServingState;

use super::seen::Port;
use super::server::Conjunction::And;
use super::server::{Server, listed};
use super::standing::Standing;
use super::{Ensemble, sentence};
use crate::admin::diagnosis::{Cause, Wait};
use crate::admin::health::{Level, State, Warning};

pub(super) struct Problem {
    /// A clause in lower case.
    pub(super) reason: String,
    /// What to do, in whole sentences.
    pub(super) remedy: String,
}

impl Problem {
    fn new(reason: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { reason: reason.into(), remedy: remedy.into() }
    }

    /// The problem and its remedy, in whole sentences.
    pub(super) fn advice(&self) -> String {
        format!("{} {}", sentence(&self.reason), self.remedy)
    }
}

impl Ensemble<'_> {
    /// The problems of the servers of an ensemble that accepts writes, most urgent first.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let mut problems: Vec<_> =
            self.servers.iter().filter_map(|server| self.out_of_service(server)).chain(self.conflict()).collect();
        let lagging = self.servers.iter().filter(|server| server.lags() && server.level() == Some(Level::Degraded));
        let lags: Vec<_> = lagging
            .map(|server| {
                Problem::new(format!("{} lags behind the leader", server.name()), Warning::FollowerLagging.remedy())
            })
            .collect();
        problems.extend(self.warnings(|warning| warning != Warning::FollowerLagging || lags.is_empty()));
        problems.extend(lags);
        problems
    }

    /// The leader's word that it lacks voters.
    pub(super) fn missing_voters(&self) -> Option<Problem> {
        let (synced, voters) = self.synced_voters().filter(|(synced, voters)| synced < voters)?;
        let reason = format!("only {synced} of {voters} voters are in the quorum");
        Some(Problem::new(reason, "Do not restart other members until all voters are back."))
    }

    /// Servers share their store and their tree, so a warning of several servers is one problem.
    fn warnings(&self, is_wanted: impl Fn(Warning) -> bool) -> Vec<Problem> {
        let mut found: Vec<((Warning, &str), Vec<&str>)> = Vec::new();
        for (name, health) in self.servers.iter().filter_map(|server| Some((server.name(), server.health()?))) {
            for &warning in health.warnings.iter().filter(|warning| is_wanted(**warning)) {
                let problem = (warning, health.reason_for(warning));
                match found.iter_mut().find(|(known, _)| *known == problem) {
                    Some((_, names)) => names.push(name),
                    None => found.push((problem, vec![name])),
                }
            }
        }
        let problems = found.into_iter().map(|((warning, reason), names)| {
            if matches!(warning, Warning::SequenceHigh | Warning::ListLong | Warning::ValueLarge) {
                // It is about the tree, and not about a server.
                return Problem::new(reason, warning.remedy());
            }
            let each = if names.len() == 1 { "" } else { "each of " };
            Problem::new(format!("{each}{} reports that {reason}", listed(names, And)), warning.remedy())
        });
        problems.collect()
    }

    /// Reports two servers with one id, or servers that accept writes independently: two leaders, or a standalone server
    /// beside others.
    fn conflict(&self) -> Option<Problem> {
        let with_role = |role| self.servers.iter().filter(move |server| server.role() == Some(role));
        let reports = || self.servers.iter().filter_map(Server::health);
        let twin = reports()
            .find(|one| reports().any(|other| one.id == other.id && one.role.is_some() && other.role.is_none()));
        let standalone: Vec<_> = with_role(ServingState::Standalone).collect();
        let leaders = self.working().filter(|server| server.role() == Some(ServingState::Leading));
        if let Some(id) = twin.and_then(|health| health.id) {
            Some(Problem::new(format!("two servers have the id {}", id.0), "Check the file myid of each."))
        } else if are_several(&standalone)
            || !standalone.is_empty() && self.working().any(|it| it.role() != Some(ServingState::Standalone))
        {
            let reason = "these servers are not one ensemble, because at least one is standalone";
            Some(Problem::new(reason, "Check the addresses, and the zoo.cfg of each server."))
        } else {
            let remedy = "If this lasts, check that all servers have the same member list.";
            let leaders: Vec<_> = leaders.filter(|server| !self.is_behind_balancer(server)).collect();
            are_several(&leaders).then(|| Problem::new("more than one server claims to lead", remedy))
        }
    }

    /// Whether a load balancer has passed `srvr` to the leader, and the question for the id to a member that follows it.
    fn is_behind_balancer(&self, server: &Server<'_>) -> bool {
        let epoch = |server: &Server<'_>| Some(server.health()?.zxid?.epoch());
        let is_found_leader = |it: &&Server<'_>| !it.seen.is_named && it.role() == Some(ServingState::Leading);
        let is_client_port = server.seen.report().is_some_and(|report| report.port == Port::Client);
        let mut found = self.working().filter(is_found_leader).filter_map(epoch);
        server.seen.is_named && is_client_port && found.any(|other| Some(other) == epoch(server))
    }

    /// A problem that no election will solve: a fault, a wait for the operator, or the wrong server at an address.
    pub(super) fn needing_operator(&self, server: &Server<'_>) -> Option<Problem> {
        let (name, remedy) = (server.name(), self.remedy(server)?);
        if server.standing == Standing::Misplaced {
            let what = match server.seen.report()?.health.id {
                Some(id) => format!("has the id {}", id.0),
                None => "is standalone".to_owned(),
            };
            return Some(Problem::new(
                format!("the server at the address of server {} {what}", server.id()?.0),
                remedy,
            ));
        }
        let health = server.health()?;
        let needs_decision = health.explanation().is_some_and(|explanation| explanation.wait == Wait::Decision);
        match health.state {
            State::Diverged => Some(Problem::new(format!("{name} has diverged"), remedy)),
            state if needs_decision || state.is_fault() => {
                Some(Problem::new(format!("{name} reports that {}", health.reason()), remedy))
            }
            _ => None,
        }
    }

    /// Why the server does not accept writes.
    fn out_of_service(&self, server: &Server<'_>) -> Option<Problem> {
        const JOINS: &str = "is joining the leader";
        const IS_OUTSIDE: &str = "is not connected to the leader";
        if let Some(problem) = self.needing_operator(server) {
            return Some(problem);
        }
        let problem = match (server.standing, server.health()) {
            (_, Some(health)) => match (health.state, health.explanation().map(|it| it.cause)) {
                (state, _) if state.accepts_writes() => return None,
                (State::Starting, _) => "is still starting",
                (State::Stopping, _) => "is shutting down",
                (_, Some(Cause::NoLink)) => "gets no answer from the leader's quorum port",
                (State::Synchronizing, _) => JOINS,
                _ => IS_OUTSIDE,
            },
            (Standing::Down, _) => "is unreachable",
            (Standing::Joining, _) => JOINS,
            (Standing::Disconnected, _) => IS_OUTSIDE,
            _ => return None,
        };
        let remedy = self.remedy(server).unwrap_or_else(|| "Its log says what it does, or what it waits for.".into());
        Some(Problem::new(format!("{} {problem}", server.name()), remedy))
    }
}

/// Whether these are several servers. The operator may have named the client port and the admin port of one.
fn are_several(servers: &[&Server<'_>]) -> bool {
    let count = |port| servers.iter().filter_map(|it| it.seen.report()).filter(|report| report.port == port).count();
    let ids: BTreeSet<_> = servers.iter().filter_map(|server| server.id()).collect();
    count(Port::Client).max(count(Port::Admin)).max(ids.len()) > 1
}
