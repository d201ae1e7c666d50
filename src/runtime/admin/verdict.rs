//! Judges an ensemble by the health of its servers, for `zoo-server status` and the web console.
//!
//! The two callers know different things. The console has the configuration and evidence about every member, while
//! `status` has only the responses of the addresses that it was given or has found. More knowledge makes the wording more precise.
//! The rules for the level are the same.

mod outage;
mod problems;
mod server;
mod stop;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use zoo_core::quorum::{Membership, Quorums};
use zoo_core::replica::message::ServingState;

use self::problems::Problem;
use self::server::names;
pub use self::server::{Finding, Port, Server};
pub use self::stop::CanStop;
use super::health::Level;

/// A summary of the ensemble's health, with advice for each problem.
#[derive(Debug)]
pub struct Verdict {
    /// Whether clients can write, and whether anything needs an operator.
    pub level: Level,
    /// False if nothing is known to be wrong, but a member may be down. Such a verdict must not count as healthy.
    pub is_certain: bool,
    /// One or two words, such as "No quorum".
    pub title: &'static str,
    /// Why the ensemble has this level. Each reason is a clause in lower case. There is at least one.
    pub reasons: Vec<String>,
    /// What the state means for clients.
    pub detail: String,
    /// What to do, most urgent first.
    pub advice: Vec<String>,
    /// The number of voters, if a server has reported it.
    pub voters: Option<u64>,
}

impl Verdict {
    /// Judges these servers. If the caller knows the ensemble's `membership`, `servers` must include every member.
    pub fn of(servers: &[Server], membership: Option<&Membership>) -> Self {
        let ensemble = Ensemble { servers, membership };
        ensemble.outage().unwrap_or_else(|| match ensemble.problems() {
            problems if problems.is_empty() => ensemble.healthy(),
            problems => ensemble.verdict(Level::Degraded, "Degraded", problems, &ensemble.tolerance()),
        })
    }

    /// The most urgent reasons, as one sentence.
    pub fn headline(&self) -> String {
        let text = match &self.reasons[..] {
            [first, second] => format!("{first}, and {second}"),
            [first, rest @ ..] if !rest.is_empty() => format!("{first}, with {} more problems", rest.len()),
            only => only.concat(),
        };
        sentence(&text)
    }
}

/// What the caller knows about the ensemble.
struct Ensemble<'a> {
    servers: &'a [Server],
    membership: Option<&'a Membership>,
}

impl Ensemble<'_> {
    /// The servers that report that they accept writes.
    fn working(&self) -> impl Iterator<Item = &Server> {
        self.servers.iter().filter(|server| server.health().is_some_and(|health| health.state.accepts_writes()))
    }

    fn leader(&self) -> Option<&Server> {
        self.working().find(|server| server.role() == Some(ServingState::Leading))
    }

    fn voters(&self) -> Option<u64> {
        // Prefer the leader's number of voters, because a server outside the quorum may have an old configuration.
        self.leader().into_iter().chain(self.working()).chain(self.servers).find_map(|server| server.health()?.voters)
    }

    /// The number of voters that are in sync with the leader, if the leader has reported it.
    fn synced_voters(&self) -> Option<u64> {
        self.leader()?.health()?.synced_voters
    }

    /// Whether the leader has reported that all voters are in sync with it.
    fn has_all_voters(&self) -> bool {
        self.synced_voters().zip(self.voters()).is_some_and(|(synced, voters)| synced >= voters)
    }

    fn is_standalone(&self) -> bool {
        self.membership.is_none() && self.working().all(|server| server.role() == Some(ServingState::Standalone))
    }

    fn verdict(&self, level: Level, title: &'static str, problems: Vec<Problem>, detail: &str) -> Verdict {
        let advice = match &problems[..] {
            [only] => vec![only.remedy.clone()],
            all => all.iter().map(Problem::advice).collect(),
        };
        let reasons = problems.into_iter().map(|problem| problem.reason).collect();
        Verdict { level, is_certain: true, title, reasons, detail: detail.to_owned(), advice, voters: self.voters() }
    }

    fn healthy(&self) -> Verdict {
        let (detail, voters, doubt) = (self.tolerance(), self.voters(), self.doubt());
        let (is_certain, title) = (doubt.is_none(), if doubt.is_none() { "Healthy" } else { "Serving" });
        let advice = doubt.iter().map(|_| match self.membership {
            Some(_) => "Open the leader's console, or set admin.console.members to tell this server where to ask.",
            None => "Name all members with --server, or add --alone to judge only the servers that you name.",
        });
        let advice = advice.map(str::to_owned).collect();
        let reasons = vec![doubt.unwrap_or_else(|| self.all_serving())];
        Verdict { level: Level::Healthy, is_certain, title, reasons, detail, advice, voters }
    }

    /// Why a member may be down, although all that were asked are healthy.
    fn doubt(&self) -> Option<String> {
        let is_unknown = |own: &&Server| own.finding == Finding::Unknown && !(own.is_voter && self.has_all_voters());
        if self.servers.iter().any(|server| is_unknown(&server)) {
            let unknown = names(self.servers.iter().filter(is_unknown), "and");
            return Some(format!("the ensemble has a leader, but the role of {unknown} is unknown"));
        }
        let votes = |server: &&Server| matches!(server.role(), Some(ServingState::Leading | ServingState::Following));
        let asked =
            self.working().filter(votes).filter_map(|server| server.health()?.id).collect::<BTreeSet<_>>().len();
        match self.voters() {
            _ if self.membership.is_some() || self.is_standalone() || self.has_all_voters() => None,
            Some(voters) if asked as u64 >= voters => None,
            Some(voters) => {
                Some(format!("the ensemble has a quorum, but only {asked} of its {voters} voters were asked"))
            }
            None => Some("the ensemble has a quorum, but its other members could not be found".to_owned()),
        }
    }

    fn all_serving(&self) -> String {
        match (self.membership.map(|_| self.servers.len()), self.voters()) {
            (None, Some(voters)) if !self.is_standalone() => format!("{voters} of {voters} voters are in the quorum"),
            (None, _) => "ready".to_owned(),
            (Some(1), _) => "the only server is in service".to_owned(),
            (Some(2), _) => "both servers are in service".to_owned(),
            (Some(count), _) => format!("all {count} servers are in service"),
        }
    }

    /// A message that says whether clients can read and write, and how many more servers may fail before the quorum is
    /// lost.
    fn tolerance(&self) -> String {
        if self.is_standalone() {
            return "It has no replicas, so clients depend on this one machine.".to_owned();
        }
        let voters = || self.servers.iter().filter(|server| server.is_voter);
        let Some(membership) = self.membership.filter(|_| voters().all(|server| server.finding != Finding::Unknown))
        else {
            return "Clients can read and write.".to_owned();
        };
        let in_service = voters().filter(|server| server.level().is_some_and(|level| level != Level::Unavailable));
        let serving: Vec<_> = in_service.filter_map(|server| server.id).collect();
        let survives = |lost| membership.contains_quorum(serving.iter().copied().filter(|id| id != lost));
        if !membership.contains_quorum(serving.iter().copied()) {
            return "Too few servers are known to be in service. Writes may be waiting.".to_owned();
        }
        if !serving.iter().all(survives) {
            return "Clients can read and write, but one more failure can stop the ensemble.".to_owned();
        }
        let spare =
            if membership.quorums == Quorums::Majority { serving.len() - (voters().count() / 2 + 1) } else { 1 };
        let servers = if spare == 1 { "any one server".to_owned() } else { format!("any {spare} servers") };
        format!("Clients can read and write. The ensemble survives the failure of {servers}.")
    }
}

/// Turns a clause into a sentence.
fn sentence(clause: &str) -> String {
    let mut letters = clause.chars();
    letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).chain(['.']).collect()
}
