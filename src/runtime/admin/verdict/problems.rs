//! Finds the problems of each server, and those of the ensemble as a whole.

use zoo_core::replica::message::ServingState;

use super::server::{Finding, Port, Server, listed, names};
use super::{Ensemble, sentence};
use crate::admin::diagnosis::Wait;
use crate::admin::health::{Health, Level, State, Warning};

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
    /// All problems of an ensemble that accepts writes, most urgent first.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let mut problems: Vec<_> =
            self.servers.iter().filter_map(|server| self.of_finding(server)).chain(self.conflict()).collect();
        // With the membership, these problems already name every voter that is missing.
        if let Some((synced, voters)) = self.synced_voters().zip(self.voters())
            && synced < voters
            && (self.membership.is_none() || problems.is_empty())
        {
            let reason = format!("only {synced} of {voters} voters are in the quorum");
            problems.insert(0, Problem::new(reason, "Do not restart other members until all voters are back."));
        }
        let lagging = self.servers.iter().filter(|server| server.lags() && server.level() == Some(Level::Degraded));
        let lags: Vec<_> = lagging
            .map(|server| {
                Problem::new(format!("{} lags behind the leader", server.name), Warning::FollowerLagging.remedy())
            })
            .collect();
        problems.extend(self.warnings(|warning| warning != Warning::FollowerLagging || lags.is_empty()));
        problems.extend(lags);
        problems
    }

    /// Servers share their store and their tree, so a warning of several servers is one problem.
    fn warnings(&self, is_wanted: impl Fn(Warning) -> bool) -> Vec<Problem> {
        let mut found: Vec<((&str, &str), Vec<&str>)> = Vec::new();
        for (name, health) in self.servers.iter().filter_map(|server| Some((&*server.name, server.health()?))) {
            for &warning in health.warnings.iter().filter(|warning| is_wanted(**warning)) {
                let texts = (health.reason_for(warning), warning.remedy());
                match found.iter_mut().find(|(known, _)| *known == texts) {
                    Some((_, names)) => names.push(name),
                    None => found.push((texts, vec![name])),
                }
            }
        }
        let problems = found.into_iter().map(|((reason, remedy), names)| {
            let verb = if names.len() == 1 { "reports" } else { "report" };
            Problem::new(format!("{} {verb} that {reason}", listed(names.into_iter(), "and")), remedy)
        });
        problems.collect()
    }

    /// Reports a conflict if several servers accept writes independently: two leaders, or a standalone server listed
    /// together with other working servers.
    fn conflict(&self) -> Option<Problem> {
        let with_role = |role| self.working().filter(move |server| server.role() == Some(role));
        // The user may have listed both the client port and the admin port of one server. Count each kind of port
        // separately, so that such a server does not look like two. With the membership, no server is listed twice.
        let is_repeated = |role| {
            let count = |port| {
                let has_port = |server: &&Server| matches!(server.finding, Finding::Reported(own, _) if own == port);
                with_role(role).filter(has_port).count()
            };
            let (client, admin) = (count(Port::Client), count(Port::Admin));
            (if self.membership.is_some() { client + admin } else { client.max(admin) }) > 1
        };
        let standalone = with_role(ServingState::Standalone).count();
        let reports = || self.servers.iter().filter_map(Server::health);
        let twin = reports()
            .find(|one| reports().any(|other| one.id == other.id && one.role.is_some() && other.role.is_none()));
        if let Some(id) = twin.and_then(|health| health.id) {
            Some(Problem::new(format!("two servers have the id {}", id.0), "Check the file myid of each."))
        } else if self.membership.is_some() && standalone > 0 {
            let names = names(with_role(ServingState::Standalone), "and");
            Some(Problem::new(
                format!("{names} reports that it is standalone"),
                format!("Check the zoo.cfg of {names}."),
            ))
        } else if is_repeated(ServingState::Standalone) || (1..self.working().count()).contains(&standalone) {
            let reason = "these servers are not one ensemble, because at least one is standalone";
            Some(Problem::new(reason, "Check the addresses, and the zoo.cfg of each server."))
        } else {
            let remedy = "If this lasts, check that all servers have the same member list.";
            is_repeated(ServingState::Leading).then(|| Problem::new("more than one server claims to lead", remedy))
        }
    }

    /// The server's own account of a problem that no election will solve: a fault, or a wait for the operator.
    pub(super) fn needing_operator(&self, server: &Server) -> Option<Problem> {
        let health = server.health()?;
        let needs_decision = health.explanation().is_some_and(|explanation| explanation.wait == Wait::Decision);
        let remedy = self.remedy(server).filter(|_| needs_decision || health.state.is_fault())?;
        Some(match health.state {
            State::Diverged => Problem::new(format!("{} has diverged", server.name), remedy),
            _ => Problem::new(format!("{} reports that {}", server.name, health.reason()), remedy),
        })
    }

    /// Why the server does not accept writes.
    fn of_finding(&self, server: &Server) -> Option<Problem> {
        let Server { name, host, .. } = server;
        let of_state = |health: &Health| match health.state {
            state if state.accepts_writes() => None,
            State::Starting => {
                Some(("is still starting", "Its log shows the progress, or what it waits for.".to_owned()))
            }
            State::Stopping => Some(("is shutting down", format!("Start {name} again."))),
            State::Synchronizing => Some((
                "is joining the leader",
                "Wait. If this lasts, check its disk, initLimit and the network to the leader's quorum port."
                    .to_owned(),
            )),
            _ => Some((
                "is not connected to the leader",
                format!("Check the log of {name}, and that it can reach the leader."),
            )),
        };
        if let Some(problem) = self.needing_operator(server) {
            return Some(problem);
        }
        let (problem, remedy) = match &server.finding {
            Finding::Reported(_, health) => of_state(health)?,
            Finding::Inferred(state) => of_state(&Health::new(*state))?,
            Finding::Silent => ("does not respond", format!("Check whether {name} on {host} is paused or overloaded.")),
            Finding::Down => ("is down", format!("Start {name} on {host}. If it is running, check the network to it.")),
            Finding::Unreachable => {
                ("is unreachable", "Start the server. If it is running, check the network to it.".into())
            }
            Finding::Unknown => return None,
        };
        Some(Problem::new(format!("{name} {problem}"), remedy))
    }
}
