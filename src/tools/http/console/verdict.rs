//! Summarizes the ensemble's health in one sentence, and gives advice for each problem.

use serde_json::{Value, json};
use zoo_core::ids::ServerId;
use zoo_core::quorum::{Membership, Quorums};
use zoo_runtime::admin::diagnosis::Explanation;
use zoo_runtime::server::diagnosis::is_ordinary_election;

use super::ensemble::MemberState;
use super::report::{Role, Space};

/// A member is reported as lagging if it is more than this many transactions behind the leader. The limit is high
/// because a busy ensemble normally has thousands of proposals in flight.
const LAG_MAX: u64 = 50_000;

/// How urgent the state is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    Healthy,
    /// No problem is known, but the role of a member is unknown.
    Uncertain,
    Degraded,
    /// Clients cannot write.
    Critical,
}

/// A summary of the ensemble's health, with advice for each problem.
#[derive(Debug)]
pub(super) struct Verdict {
    pub(super) level: Level,
    pub(super) title: &'static str,
    pub(super) headline: String,
    /// What the state means for clients.
    pub(super) detail: String,
    /// What to do, most urgent first.
    pub(super) advice: Vec<String>,
}

impl Verdict {
    /// Assesses the ensemble from the states of its members. `membership` is `None` for a standalone server.
    pub(super) fn of(members: &[MemberState], membership: Option<&Membership>) -> Self {
        let has_leader = members.iter().any(|member| member.report.role.is_in_service());
        let detail = match membership {
            None => "It has no replicas, so clients depend on this one machine.".to_owned(),
            Some(membership) if has_leader => tolerance(members, membership),
            Some(membership) => return Self::without_leader(members, membership),
        };
        let mut problems: Vec<_> = members.iter().filter_map(role_problem).collect();
        if membership.is_some() && members.iter().any(|member| member.report.role == Role::Standalone) {
            let names = names(members.iter().filter(|member| member.report.role == Role::Standalone), "and");
            problems.push((format!("{names} reports that it is standalone"), format!("Check the zoo.cfg of {names}.")));
        }
        problems.extend(members.iter().flat_map(other_problems));
        let unknown = || members.iter().filter(|member| member.report.role == Role::Unknown);
        let (level, title, headline, advice) = match &problems[..] {
            [] if membership.is_none() => (Level::Healthy, "Healthy", "this server is serving clients".into(), vec![]),
            [] if unknown().count() == 0 => (Level::Healthy, "Healthy", all_serving(members.len()), vec![]),
            [] => {
                let advice =
                    "Open the leader's console, or set admin.console.members to tell this server where to ask.";
                let headline =
                    format!("the ensemble has a leader, but the role of {} is unknown", names(unknown(), "and"));
                (Level::Uncertain, "Serving", headline, vec![advice.to_owned()])
            }
            [(only, advice)] => (Level::Degraded, "Degraded", only.clone(), vec![advice.clone()]),
            [(first, _), rest @ ..] => {
                let more =
                    if let [(second, _)] = rest { second.clone() } else { format!("{} more problems", rest.len()) };
                let advice = problems.iter().map(|(problem, advice)| format!("{}. {advice}", capitalized(problem)));
                let separator = if rest.len() == 1 { ", and" } else { ", with" };
                (Level::Degraded, "Degraded", format!("{first}{separator} {more}"), advice.collect())
            }
        };
        Self { level, title, headline: format!("{}.", capitalized(&headline)), detail, advice }
    }

    fn without_leader(members: &[MemberState], membership: &Membership) -> Self {
        let voters = || members.iter().filter(|member| member.is_voter);
        let has_quorum = |counts: fn(&MemberState) -> bool| {
            membership.contains_quorum(voters().filter(|member| counts(member)).map(|member| ServerId(member.id)))
        };
        let detail = if members.iter().any(|member| member.report.role == Role::ReadOnly) {
            "No client can write. Read-only clients can still read, but the data may be outdated."
        } else {
            "Clients can neither read nor write here until a leader is elected."
        };
        let is_election = members.iter().all(|member| explanation(member).is_none() || is_ordinary(member));
        let (title, headline, mut advice) = if has_quorum(|member| member.is_running) && !is_election {
            ("No leader", "Enough servers are running, but some of them wait.".into(), Vec::new())
        } else if has_quorum(|member| member.is_running) {
            let advice = "An election takes seconds. If this lasts, check the logs, and that the servers can reach \
                          each other's quorum and election ports.";
            ("No leader", "Enough servers are running, and an election is in progress.".into(), vec![advice.into()])
        } else {
            let (running, all) = (voters().filter(|member| member.is_running).count(), voters().count());
            let verb = if running == 1 { "is" } else { "are" };
            let missing = |conjunction| names(voters().filter(|member| !member.is_running), conjunction);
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
            ];
            ("No quorum", format!("Only {running} of {all} voting servers {verb} reachable{needed}."), advice)
        };
        let waits = members.iter().filter(|member| !is_ordinary(member)).filter_map(wait_problem);
        advice.extend(waits.map(|(problem, remedy)| format!("{}. {remedy}", capitalized(&problem))));
        Self { level: Level::Critical, title, headline, detail: detail.to_owned(), advice }
    }

    pub(super) fn to_json(&self) -> Value {
        let level = match self.level {
            Level::Healthy => "healthy",
            Level::Uncertain => "uncertain",
            Level::Degraded => "degraded",
            Level::Critical => "critical",
        };
        let Self { title, headline, detail, advice, .. } = self;
        json!({ "level": level, "title": title, "headline": headline, "detail": detail, "advice": advice })
    }
}

fn all_serving(count: usize) -> String {
    match count {
        1 => "the only server is in service".to_owned(),
        2 => "both servers are in service".to_owned(),
        _ => format!("all {count} servers are in service"),
    }
}

/// A message that says whether clients can read and write, and how many more servers may fail before the quorum is
/// lost.
fn tolerance(members: &[MemberState], membership: &Membership) -> String {
    let voters = || members.iter().filter(|member| member.is_voter);
    if members.iter().any(|member| !member.report.warnings.is_empty()) {
        return "The ensemble has a leader, but requests may wait or fail.".to_owned();
    }
    if voters().any(|member| member.report.role == Role::Unknown) {
        return "Clients can read and write.".to_owned();
    }
    let serving: Vec<_> =
        voters().filter(|member| member.report.role.is_in_service()).map(|member| ServerId(member.id)).collect();
    let survives = |lost: &ServerId| membership.contains_quorum(serving.iter().copied().filter(|id| id != lost));
    if !membership.contains_quorum(serving.iter().copied()) {
        return "Too few servers are known to be in service. Writes may be waiting.".to_owned();
    }
    if !serving.iter().all(survives) {
        return "Clients can read and write, but one more failure can stop the ensemble.".to_owned();
    }
    let spare = if membership.quorums == Quorums::Majority { serving.len() - (voters().count() / 2 + 1) } else { 1 };
    let servers = if spare == 1 { "any one server".to_owned() } else { format!("any {spare} servers") };
    format!("Clients can read and write. The ensemble survives the failure of {servers}.")
}

/// A problem and its remedy.
type Problem = (String, String);

fn name(member: &MemberState) -> String {
    if member.is_self { "this server".to_owned() } else { format!("server {}", member.id) }
}

fn explanation(member: &MemberState) -> Option<&Explanation> {
    member.report.diagnosis.as_ref()?.explanation.as_ref()
}

/// Whether the member is in an ordinary election. The verdict explains that better, because it sees who runs.
fn is_ordinary(member: &MemberState) -> bool {
    explanation(member).is_some_and(is_ordinary_election)
}

/// The member's own explanation of why it does not serve.
fn wait_problem(member: &MemberState) -> Option<Problem> {
    let Explanation { reason, remedy } = explanation(member).filter(|_| !member.report.role.is_in_service())?;
    Some((format!("{} reports that {reason}", name(member)), remedy.clone()))
}

fn role_problem(member: &MemberState) -> Option<Problem> {
    if let Some(problem) = wait_problem(member).filter(|_| !is_ordinary(member)) {
        return Some(problem);
    }
    let (name, host) = (name(member), &member.host);
    let (problem, advice) = match member.report.role {
        Role::Down => ("is down", format!("Start {name} on {host}. If it is running, check the network to it.")),
        Role::Unresponsive => ("does not respond", format!("Check whether {name} on {host} is paused or overloaded.")),
        Role::Looking | Role::ReadOnly | Role::Disconnected => {
            ("is not connected to the leader", format!("Check the log of {name}, and that it can reach the leader."))
        }
        Role::Syncing => {
            ("is catching up with the leader", "Wait. If this lasts, check its disk and initLimit.".into())
        }
        Role::Standalone | Role::Leader | Role::Follower | Role::Observer | Role::Unknown => return None,
    };
    Some((format!("{name} {problem}"), advice))
}

fn other_problems(member: &MemberState) -> Vec<Problem> {
    let (name, report) = (name(member), &member.report);
    let checks = [
        (
            report.disk.is_some_and(Space::is_low),
            format!("the disk of {name} is nearly full"),
            "Free some space or enlarge the disk. A server with a full disk refuses writes.",
        ),
        (
            report.is_disk_slow,
            format!("the disk of {name} was slow in the last five minutes"),
            "Check whether other programs use the disk. Every write waits for the log.",
        ),
        (
            report.role.is_in_service() && member.lag.is_some_and(|lag| lag > LAG_MAX),
            format!("{name} lags behind the leader"),
            "Check its disk, CPU and network. Its clients read old data.",
        ),
    ];
    let warning = |text: &String| (format!("{name} reports that {text}"), format!("See the log of {name}."));
    let mut problems: Vec<_> = report.warnings.iter().map(warning).collect();
    let found = checks.into_iter().filter(|(applies, ..)| *applies);
    problems.extend(found.map(|(_, problem, advice)| (problem, advice.to_owned())));
    problems
}

/// Lists members for use in a sentence, such as "servers 2, 3 and 5" or "server 2 or 3".
fn names<'a>(members: impl Iterator<Item = &'a MemberState>, conjunction: &str) -> String {
    let ids: Vec<_> = members.map(|member| member.id.to_string()).collect();
    let noun = if conjunction == "or" { "server" } else { "servers" };
    match &ids[..] {
        [only] => format!("server {only}"),
        [rest @ .., last] => format!("{noun} {} {conjunction} {last}", rest.join(", ")),
        [] => String::new(),
    }
}

fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect()
}
