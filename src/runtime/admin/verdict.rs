//! Judges an ensemble by the health of its servers, for `zoo-server status` and the web console.
//!
//! The two callers know different things. The console has the configuration and evidence about every member, while
//! `status` has only the responses of the addresses that it was given or has found. More knowledge makes the wording more precise.
//! The rules for the level are the same.

mod outage;
mod problems;
mod remedy;
mod server;
mod stop;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use zoo_core::quorum::{Membership, Quorums};
use zoo_core::replica::message::ServingState;

use self::problems::Problem;
pub use self::server::{Finding, Port, Server};
use self::server::{listed, names};
pub use self::stop::CanStop;
use super::health::Level;

/// A summary of the ensemble's health, with advice for each problem.
#[derive(Debug)]
pub struct Verdict {
    /// Whether clients can write, and whether anything needs an operator.
    pub level: Level,
    /// False if the members that could not be asked may be down beside healthy ones, or may serve beside failed ones.
    /// Such a verdict counts neither as healthy nor as an outage.
    pub is_certain: bool,
    /// One or two words, such as "No quorum".
    pub title: &'static str,
    /// Why the ensemble has this level. Each reason is a clause in lower case. There is at least one.
    pub reasons: Vec<String>,
    /// What the state means for clients.
    pub detail: String,
    /// What to do, most urgent first.
    pub advice: Vec<String>,
    /// For each server in turn, what to do about its state. Each warning has its own remedy.
    pub remedies: Vec<Option<String>>,
    /// The number of voters, if a server has reported it.
    pub voters: Option<u64>,
}

impl Verdict {
    /// Judges these servers. If the caller knows the ensemble's `membership`, `servers` must include every member.
    pub fn of(servers: &[Server], membership: Option<&Membership>) -> Self {
        Ensemble { servers, membership, is_alone: false }.judge()
    }

    /// Judges only these servers, whatever the other members do.
    pub fn of_only(servers: &[Server]) -> Self {
        Ensemble { servers, membership: None, is_alone: true }.judge()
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
    /// Whether the caller has no interest in other members.
    is_alone: bool,
}

impl Ensemble<'_> {
    fn judge(&self) -> Verdict {
        self.outage().unwrap_or_else(|| match self.problems() {
            problems if problems.is_empty() => self.healthy(),
            problems => self.verdict(Level::Degraded, "Degraded", problems, &self.tolerance()),
        })
    }

    /// A certain verdict without advice.
    fn stating(&self, level: Level, title: &'static str, reasons: Vec<String>, detail: &str) -> Verdict {
        let remedies = self.servers.iter().map(|server| self.remedy(server).map(str::to_owned)).collect();
        let detail = detail.to_owned();
        Verdict { level, is_certain: true, title, reasons, detail, advice: Vec::new(), remedies, voters: self.voters() }
    }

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
        Verdict { advice, ..self.stating(level, title, reasons, detail) }
    }

    fn healthy(&self) -> Verdict {
        match self.doubt() {
            Some(doubt) => self.uncertain(self.stating(Level::Healthy, "Serving", vec![doubt], &self.tolerance())),
            None => self.stating(Level::Healthy, "Healthy", vec![self.all_serving()], &self.tolerance()),
        }
    }

    fn uncertain(&self, verdict: Verdict) -> Verdict {
        let advice = match self.membership {
            Some(_) => "Open the leader's console, or set admin.console.members to tell this server where to ask.",
            None => {
                "The NOTE says why a server could not be asked. If a member is missing or has a wrong address, name all members \
                 with --server. To judge only the servers that you name, add --alone."
            }
        };
        Verdict { is_certain: false, advice: vec![advice.to_owned()], ..verdict }
    }

    /// Why a member may be down or have a warning, although all that were asked are healthy.
    fn doubt(&self) -> Option<String> {
        // The console shows what it has inferred about a member, and from whom.
        let is_vouched = |server: &Server| self.membership.is_some() && server.is_voter && self.has_all_voters();
        let unknown = || self.servers.iter().filter(|server| server.finding == Finding::Unknown && !is_vouched(server));
        if unknown().next().is_some() {
            return Some(match self.membership {
                Some(_) => format!("the ensemble has a leader, but the role of {} is unknown", names(unknown(), "and")),
                None => format!(
                    "clients can write, but {} could not be asked",
                    listed(unknown().map(|it| &*it.name), "and")
                ),
            });
        }
        let votes = |server: &&Server| matches!(server.role(), Some(ServingState::Leading | ServingState::Following));
        let asked =
            self.working().filter(votes).filter_map(|server| server.health()?.id).collect::<BTreeSet<_>>().len();
        match self.voters() {
            _ if self.membership.is_some() || self.is_standalone() || self.is_alone => None,
            Some(voters) if asked as u64 >= voters => None,
            Some(voters) => {
                Some(format!("the ensemble has a quorum, but only {asked} of its {voters} voters were asked"))
            }
            None => Some("the ensemble has a quorum, but its other members could not be found".to_owned()),
        }
    }

    fn all_serving(&self) -> String {
        match (self.membership.map(|_| self.servers.len()), self.voters()) {
            (None, _) if self.is_standalone() => "ready".to_owned(),
            (None, Some(voters)) if !self.is_alone => format!("{voters} of {voters} voters are in the quorum"),
            (None, _) => "the named servers are in service; others were not asked".to_owned(),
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
