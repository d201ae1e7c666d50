//! Judges an ensemble by the answers of its servers, for `zoo-server status` and the web console.
//!
//! [`judge`] is a pure function, and does not know who calls it.
//!
//! | file | purpose |
//! |---|---|
//! | `seen` | the facts: what each address has answered |
//! | `standing`, `server` | what each answer means: whether the server is up, down or unknown |
//! | `outage`, `problems` | why clients cannot write; what else needs an operator |
//! | `remedy` | what to do about one server |
//! | `stop` | whether the ensemble goes on without one member |

mod outage;
mod problems;
mod remedy;
mod seen;
mod server;
mod standing;
mod stop;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use zoo_core::quorum::{Membership, Quorums};
use zoo_core::replica::message::ServingState;

use self::problems::Problem;
pub use self::seen::{Answer, Details, Learner, LearnerRole, Miss, Port, Report, Seen};
pub(crate) use self::server::{Conjunction, names};
use self::server::{Server, listed};
pub use self::standing::{Scope, Standing};
use self::standing::{Witnesses, serves_writes};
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
    /// The most urgent reasons, as one sentence.
    pub headline: String,
    /// What the state means for clients.
    pub detail: String,
    /// What to do, most urgent first.
    pub advice: Vec<String>,
    /// One for each of the servers that were seen, in their order.
    pub servers: Vec<Finding>,
    /// The number of voters, if it is known.
    pub voters: Option<u64>,
}

/// The verdict on one server.
#[derive(Clone, Debug)]
pub struct Finding {
    /// Whether it is up, down or unknown.
    pub standing: Standing,
    /// Its own level. `None` if it may be healthy, but was not asked.
    pub level: Option<Level>,
    /// Why it has no report that counts, as a clause in lower case.
    pub note: Option<String>,
    /// What to do about its state. Each warning has its own remedy.
    pub remedy: Option<String>,
}

/// Judges what a caller has seen.
pub fn judge(scope: Scope<'_>, seen: &[Seen]) -> Verdict {
    let ensemble = Ensemble::of(scope, seen);
    ensemble.outage().unwrap_or_else(|| match ensemble.problems() {
        problems if problems.is_empty() && ensemble.missing_voters().is_none() => ensemble.healthy(),
        problems => ensemble.unconfirmed().unwrap_or_else(|| ensemble.degraded(problems)),
    })
}

/// The servers with their standings.
struct Ensemble<'a> {
    scope: Scope<'a>,
    servers: Vec<Server<'a>>,
}

impl<'a> Ensemble<'a> {
    fn of(scope: Scope<'a>, seen: &'a [Seen]) -> Self {
        let witnesses = Witnesses { scope, seen };
        let server = |seen: &'a Seen| {
            let standing = witnesses.standing(seen);
            let is_voter = scope.members().zip(seen.id).is_some_and(|(all, id)| all.is_participant(id));
            Server { seen, standing, note: witnesses.note(seen, standing), is_voter }
        };
        Self { scope, servers: seen.iter().map(server).collect() }
    }

    const fn members(&self) -> Option<&'a Membership> {
        self.scope.members()
    }

    const fn is_alone(&self) -> bool {
        matches!(self.scope, Scope::Alone)
    }

    /// A certain verdict without advice.
    fn stating(&self, level: Level, title: &'static str, reasons: Vec<String>, detail: &str) -> Verdict {
        let finding = |server: &Server<'_>| Finding {
            standing: server.standing,
            level: server.level(),
            note: server.note.clone(),
            remedy: self.remedy(server),
        };
        let headline = sentence(&match &reasons[..] {
            [first, second] => format!("{first}, and {second}"),
            [first, rest @ ..] if !rest.is_empty() => format!("{first}, with {} more problems", rest.len()),
            only => only.concat(),
        });
        let (detail, servers, voters) = (detail.to_owned(), self.servers.iter().map(finding).collect(), self.voters());
        Verdict { level, is_certain: true, title, reasons, headline, detail, advice: Vec::new(), servers, voters }
    }

    /// The servers that report that they accept writes.
    fn working(&self) -> impl Iterator<Item = &Server<'a>> {
        self.servers.iter().filter(|server| server.health().is_some_and(|health| serves_writes(self.scope, health)))
    }

    fn leader(&self) -> Option<&Server<'a>> {
        self.working().find(|server| server.role() == Some(ServingState::Leading))
    }

    fn voters(&self) -> Option<u64> {
        // Prefer the leader's number of voters, because a server outside the quorum may have an old configuration.
        let of_working = self.leader().into_iter().chain(self.working()).find_map(|server| server.health()?.voters);
        let listed = self.members().map(|all| all.participants().count() as u64);
        of_working.or(listed).or_else(|| self.servers.iter().find_map(|server| server.health()?.voters))
    }

    /// How many voters the leader has reported to be in sync with it, and how many there are.
    fn synced_voters(&self) -> Option<(u64, u64)> {
        self.leader()?.health()?.synced_voters.zip(self.voters())
    }

    fn is_standalone(&self) -> bool {
        self.members().is_none() && self.working().all(|server| server.role() == Some(ServingState::Standalone))
    }

    fn with_problems(&self, level: Level, title: &'static str, problems: Vec<Problem>, detail: &str) -> Verdict {
        let advice = match &problems[..] {
            [only] => vec![only.remedy.clone()],
            all => all.iter().map(Problem::advice).collect(),
        };
        let reasons = problems.into_iter().map(|problem| problem.reason).collect();
        Verdict { advice, ..self.stating(level, title, reasons, detail) }
    }

    /// The leader's count is the first reason. The headline prefers the problems, which name the missing voters.
    fn degraded(&self, mut problems: Vec<Problem>) -> Verdict {
        let mut count = self.missing_voters();
        problems.extend(count.take_if(|_| problems.is_empty()));
        let mut verdict = self.with_problems(Level::Degraded, "Degraded", problems, &self.tolerance());
        if let Some(count) = count {
            verdict.reasons.insert(0, count.reason);
        }
        verdict
    }

    fn healthy(&self) -> Verdict {
        match self.doubt() {
            Some(doubt) => {
                Verdict { is_certain: false, ..self.stating(Level::Healthy, "Serving", vec![doubt], &self.tolerance()) }
            }
            None => self.stating(Level::Healthy, "Healthy", vec![self.all_serving()], &self.tolerance()),
        }
    }

    /// Why a member may be down or have a warning, although all that were asked are healthy.
    fn doubt(&self) -> Option<String> {
        let unasked = Vec::from_iter(self.servers.iter().filter(|server| server.is_unasked()).map(Server::name));
        if !unasked.is_empty() {
            let unasked = listed(unasked, Conjunction::And);
            return Some(format!("the servers that answered are in service, but {unasked} could not be asked"));
        }
        let votes =
            |server: &&Server<'_>| matches!(server.role(), Some(ServingState::Leading | ServingState::Following));
        let asked = self.working().filter(votes).filter_map(Server::id).collect::<BTreeSet<_>>().len();
        match self.voters() {
            _ if self.is_standalone() || self.is_alone() => None,
            Some(voters) if asked as u64 >= voters => None,
            Some(voters) => {
                Some(format!("the ensemble has a quorum, but only {asked} of its {voters} voters were asked"))
            }
            None => Some("the ensemble has a quorum, but its other members could not be found".to_owned()),
        }
    }

    fn all_serving(&self) -> String {
        match self.voters() {
            _ if self.is_standalone() => "ready".to_owned(),
            Some(voters) if !self.is_alone() => format!("{voters} of {voters} voters are in the quorum"),
            _ => "the named servers are in service; others were not asked".to_owned(),
        }
    }

    /// A message that says whether clients can read and write, and how many more servers may fail before the quorum is
    /// lost.
    fn tolerance(&self) -> String {
        if self.is_standalone() {
            return "It has no replicas, so clients depend on this one machine.".to_owned();
        }
        let voters = || self.servers.iter().filter(|server| server.is_voter);
        let Some(membership) = self.members().filter(|_| voters().all(|server| server.standing != Standing::Unknown))
        else {
            return "Clients can read and write.".to_owned();
        };
        let in_service = voters().filter(|server| server.level() != Some(Level::Unavailable));
        let serving: BTreeSet<_> = in_service.filter_map(Server::id).collect();
        let survives = |lost| membership.contains_quorum(serving.iter().copied().filter(|id| id != lost));
        if !membership.contains_quorum(serving.iter().copied()) {
            return "Too few servers are known to be in service. Writes may be waiting.".to_owned();
        }
        if !serving.iter().all(survives) {
            return "Clients can read and write, but one more failure can stop the ensemble.".to_owned();
        }
        let needed = membership.participants().count() / 2 + 1;
        let spare = if membership.quorums == Quorums::Majority { serving.len() - needed } else { 1 };
        let servers = if spare == 1 { "any one server".to_owned() } else { format!("any {spare} servers") };
        format!("Clients can read and write. The ensemble survives the failure of {servers}.")
    }
}

/// Turns a clause into a sentence.
pub fn sentence(clause: &str) -> String {
    let mut letters = clause.chars();
    letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).chain(['.']).collect()
}
