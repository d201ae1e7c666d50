//! Judges an ensemble by the answers of its servers.

use zoo_runtime::admin::health::{Health, Role, State};

use super::ask::{Answer, Port};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    Healthy,
    /// Clients are served, but something needs attention.
    Degraded,
    /// None of the servers serves clients.
    Unavailable,
}

impl Level {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

#[derive(Debug)]
pub(super) struct Verdict {
    pub(super) level: Level,
    /// One sentence that explains the level.
    pub(super) reason: String,
    /// The number of voters, if a server has reported it.
    pub(super) voters: Option<u64>,
}

impl Verdict {
    pub(super) fn of(answers: &[Answer]) -> Self {
        let all = || answers.iter().filter_map(Answer::health);
        let working = || all().filter(|health| works(health));
        let leader = working().find(|health| health.role == Some(Role::Leader));
        // Prefer the leader's number of voters, because a server outside the quorum may have an old configuration.
        let voters = leader.into_iter().chain(working()).chain(all()).find_map(|health| health.voters);
        // A member serves only while its leader has a quorum. So one working member means the ensemble is available.
        if working().next().is_none() {
            return Self { level: Level::Unavailable, reason: outage(answers, voters), voters };
        }
        let mut problems: Vec<_> = answers.iter().filter_map(problem).chain(conflict(answers)).collect();
        let synced = leader.and_then(|leader| leader.synced_voters).zip(voters);
        if let Some((synced, voters)) = synced.filter(|(synced, voters)| synced < voters) {
            problems.insert(0, format!("only {synced} of {voters} voters are in the quorum"));
        }
        if !problems.is_empty() {
            return Self { level: Level::Degraded, reason: problems.join("; "), voters };
        }
        let asked = working().filter(|health| matches!(health.role, Some(Role::Leader | Role::Follower))).count();
        let reason = match voters {
            _ if all().all(|health| health.role == Some(Role::Standalone)) => "the server serves clients".to_owned(),
            Some(voters) if synced.is_some() || asked as u64 >= voters => {
                format!("{voters} of {voters} voters are in the quorum")
            }
            Some(voters) => format!("the ensemble has a quorum; only {asked} of its {voters} voters were asked"),
            None => "the ensemble has a quorum; ask the admin ports to learn the number of voters".to_owned(),
        };
        Self { level: Level::Healthy, reason, voters }
    }
}

/// Whether the server is working: it serves clients, or it is a leader with `leaderServes=no`.
const fn works(health: &Health) -> bool {
    matches!(health.state, State::Serving | State::LeaderOnly)
}

/// Describes the outage when none of the servers is working.
fn outage(answers: &[Answer], voters: Option<u64>) -> String {
    let responding = answers.iter().filter_map(Answer::health).count();
    match (answers, voters) {
        _ if responding == 0 => "no server responds".to_owned(),
        ([Answer { report: Ok((_, health)), .. }], _) => health.reason().to_owned(),
        (_, Some(voters)) if (answers.len() as u64) < voters => {
            format!("none of these servers is in a quorum; the ensemble has {voters} voters")
        }
        _ => format!("no quorum; {responding} of {} servers responded, and none serves all clients", answers.len()),
    }
}

fn problem(answer: &Answer) -> Option<String> {
    let address = &answer.address;
    match answer.health() {
        None => Some(format!("{address} is unreachable")),
        Some(health) if health.state == State::Diverged => Some(format!("{address} has diverged")),
        Some(health) if !works(health) => Some(format!("{address} is not ready")),
        Some(health) => health.warnings.first().map(|warning| format!("{address} reports that {warning}")),
    }
}

/// Reports a conflict if several servers accept writes independently: two leaders, or a standalone server listed
/// together with other working servers.
fn conflict(answers: &[Answer]) -> Option<String> {
    let working =
        || answers.iter().filter_map(|answer| answer.report.as_ref().ok()).filter(|(_, health)| works(health));
    let count = |port: Option<Port>, role: Role| {
        working().filter(|(own, health)| port.is_none_or(|port| port == *own) && health.role == Some(role)).count()
    };
    // The user may have listed both the client port and the admin port of one server. Count each kind of port
    // separately, so that such a server does not look like two.
    let is_repeated = |role| [Port::Client, Port::Admin].into_iter().any(|port| count(Some(port), role) > 1);
    let standalone = count(None, Role::Standalone);
    if is_repeated(Role::Standalone) || (1..working().count()).contains(&standalone) {
        Some("these servers are not one ensemble, because at least one is standalone".to_owned())
    } else {
        is_repeated(Role::Leader).then(|| "more than one server claims to lead".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use zoo_runtime::client::HostPort;

    use super::*;

    fn serving(role: Role) -> Option<Health> {
        Some(Health { role: Some(role), voters: Some(3), ..Health::new(State::Serving) })
    }

    fn verdict_text(servers: &[Option<Health>]) -> String {
        let answer = |(port, health): (u16, &Option<Health>)| Answer {
            address: HostPort { host: "h".to_owned(), port },
            report: health.clone().map(|health| (Port::Admin, health)).ok_or_else(String::new),
        };
        let verdict = Verdict::of(&(1..).zip(servers).map(answer).collect::<Vec<_>>());
        format!("{}: {}", verdict.level.name(), verdict.reason)
    }

    #[test]
    fn a_verdict_claims_only_what_is_known() {
        let leader = |synced| serving(Role::Leader).map(|health| Health { synced_voters: Some(synced), ..health });
        assert_eq!(verdict_text(&[leader(3)]), "healthy: 3 of 3 voters are in the quorum");
        assert_eq!(verdict_text(&[leader(2)]), "degraded: only 2 of 3 voters are in the quorum");
        assert_eq!(
            verdict_text(&[serving(Role::Follower), serving(Role::Observer)]),
            "healthy: the ensemble has a quorum; only 1 of its 3 voters were asked"
        );
        assert_eq!(verdict_text(&[leader(3), None]), "degraded: h:2 is unreachable");
        let electing = Some(Health { voters: Some(5), ..Health::new(State::Electing) });
        assert_eq!(
            verdict_text(&[electing, None]),
            "unavailable: none of these servers is in a quorum; the ensemble has 5 voters"
        );
    }

    #[test]
    fn independent_servers_are_not_healthy() {
        assert_eq!(
            verdict_text(&[serving(Role::Leader), serving(Role::Leader)]),
            "degraded: more than one server claims to lead"
        );
        for other in [Role::Standalone, Role::Follower] {
            assert!(
                verdict_text(&[serving(Role::Standalone), serving(other)])
                    .starts_with("degraded: these servers are not")
            );
        }
    }
}
