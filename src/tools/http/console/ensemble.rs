//! Collects what this server has seen of each member, and formats the verdict on it for the page.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use zoo_core::ids::{ServerId, Zxid};
use zoo_core::quorum::{HostPort, Member, Membership};
use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::health::{Health, Level, State};
use zoo_runtime::admin::verdict::{Finding, Miss, Port, Report, Scope, Seen, Standing, judge, sentence};
use zoo_runtime::admin::wire;

use crate::http::console_state::peers::Probed;

/// What this server knows about the ensemble.
pub(super) struct Evidence<'a> {
    pub(super) membership: &'a Membership,
    pub(super) own_id: ServerId,
    pub(super) own: &'a Report,
    /// The servers with an open election connection to this one.
    pub(super) contacts: &'a [ServerId],
    pub(super) probed: &'a BTreeMap<ServerId, Probed>,
}

/// One member as the page shows it.
pub(super) struct MemberState {
    seen: Seen,
    host: String,
    is_self: bool,
    /// Where it was asked.
    address: Option<HostPort>,
}

impl MemberState {
    /// This server.
    pub(super) fn own(host: String, report: Report) -> Self {
        let (name, id, answer) = ("this server".to_owned(), report.health.id, Ok(Box::new(report)));
        let seen = Seen { name, id, is_named: true, answer, is_in_contact: true, lag: None };
        Self { seen, host, is_self: true, address: None }
    }

    fn to_json(&self, finding: &Finding, membership: Option<&Membership>) -> Value {
        let own = self.seen.report().filter(|_| finding.standing == Standing::Reporting);
        let role = match finding.standing {
            Standing::Vouched(role) => role.name(),
            Standing::Joining => "syncing",
            Standing::Disconnected | Standing::Misplaced => "disconnected",
            Standing::Down if self.seen.answer.as_ref().is_err_and(Miss::is_silence) => "unresponsive",
            Standing::Down => "down",
            Standing::Reporting | Standing::Unknown => "unknown",
        };
        let at = |port| self.address.as_ref().filter(|_| own.is_some_and(|report| report.port == port));
        json!({
            // Send the id as a string, because it can be too large for a JavaScript number.
            "id": self.seen.id.unwrap_or_default().0.to_string(),
            "host": self.host,
            "isSelf": self.is_self,
            "isVoter": membership.zip(self.seen.id).is_some_and(|(all, id)| all.is_participant(id)),
            "level": style(finding.level),
            "report": own.map_or_else(|| json!({ "role": role }), report_json),
            "lag": self.seen.lag,
            "source": match at(Port::Client) {
                Some(address) => format!("Reported by its client port {address}."),
                None => self.source(finding, membership),
            },
            "console": at(Port::Admin).map(|address| format!("http://{address}/")),
        })
    }

    /// Tells the viewer how the console has learned about a member that gave no report.
    fn source(&self, finding: &Finding, membership: Option<&Membership>) -> String {
        let is_listed = membership.zip(self.seen.id).is_none_or(|(all, id)| all.members.contains_key(&id));
        let Some(note) = &finding.note else {
            return if is_listed { "" } else { "This server is not in the configuration." }.to_owned();
        };
        let place = self.address.as_ref().map(|address| format!("asked at {address}: ")).unwrap_or_default();
        let word = match finding.standing {
            Standing::Vouched(_) | Standing::Joining => " The other members tell its role.",
            Standing::Disconnected => " The leader has no connection to it.",
            _ if self.seen.is_in_contact => " It has an election connection to this server.",
            _ => "",
        };
        sentence(&format!("{place}{note}")) + word
    }
}

/// The verdict, and the members.
pub(super) fn to_json(members: &[MemberState], membership: Option<&Membership>) -> (Value, Value) {
    let seen = Vec::from_iter(members.iter().map(|member| member.seen.clone()));
    let mut verdict = judge(Scope::Ensemble(membership), &seen);
    if !verdict.is_certain {
        let advice = "Open the other members' consoles, or set admin.console.members to tell this server where to ask.";
        verdict.advice.push(advice.to_owned());
    }
    let summary = json!({
        "level": style(verdict.is_certain.then_some(verdict.level)),
        "title": verdict.title,
        "headline": verdict.headline,
        "detail": verdict.detail,
        "advice": verdict.advice,
    });
    (summary, members.iter().zip(&verdict.servers).map(|(it, finding)| it.to_json(finding, membership)).collect())
}

/// The body of the health probes, with the page's name for the role, and the details.
pub(super) fn report_json(Report { health, details, .. }: &Report) -> Value {
    let mut object = wire::merged(health.to_json(), details);
    object["role"] = json!(match health {
        Health { role: Some(role), .. } => role.name(),
        Health { state: State::Synchronizing, .. } => "syncing",
        Health { state: State::ReadOnly, .. } => ServingState::ReadOnly.name(),
        _ => ServingState::Looking.name(),
    });
    object
}

/// The page's name for the color of a level. `None` stands for a level that is not known for certain.
const fn style(level: Option<Level>) -> &'static str {
    match level {
        Some(Level::Healthy) => "healthy",
        Some(Level::Degraded) => "degraded",
        Some(Level::Unavailable) => "critical",
        None => "uncertain",
    }
}

impl Evidence<'_> {
    /// Every member of the configuration, and this server even if the configuration does not list it.
    pub(super) fn members(&self) -> Vec<MemberState> {
        let mut all: Vec<_> = self.membership.members.values().map(|member| self.state_of(member)).collect();
        if !all.iter().any(|member| member.is_self) {
            all.push(MemberState::own(String::new(), self.own.clone()));
        }
        all
    }

    /// The newest transaction that is known to be committed.
    pub(super) fn committed(&self) -> Zxid {
        let reports = [Some(self.own), self.leader_report()].into_iter().flatten();
        reports.filter_map(|report| report.health.zxid).max().unwrap_or(Zxid::ZERO)
    }

    fn leader_report(&self) -> Option<&Report> {
        let others = self.probed.values().filter_map(|probed| probed.answer.as_deref().ok());
        let leaders = others.chain([self.own]).filter(|report| report.health.role == Some(ServingState::Leading));
        leaders.max_by_key(|report| report.health.zxid)
    }

    fn state_of(&self, member: &Member) -> MemberState {
        let (id, probed) = (member.id, self.probed.get(&member.id));
        let host = member.addresses.first().map(|address| address.quorum.host.clone()).unwrap_or_default();
        let mut state = if id == self.own_id {
            MemberState::own(host, self.own.clone())
        } else {
            let seen = Seen {
                name: format!("server {}", id.0),
                id: Some(id),
                is_named: false,
                answer: probed.map_or(Err(Miss::Pending), |probed| probed.answer.clone()),
                is_in_contact: self.contacts.contains(&id),
                lag: None,
            };
            MemberState { seen, host, is_self: false, address: probed.and_then(|probed| probed.address.clone()) }
        };
        state.seen.lag = self.lag_of(&state.seen, probed.map_or_else(|| self.committed(), |probed| probed.committed));
        state
    }

    /// `committed` was read before the member reported its zxid. A write in between can only raise that zxid, so it cannot
    /// inflate the lag.
    fn lag_of(&self, seen: &Seen, committed: Zxid) -> Option<u64> {
        let mut learners = self.leader_report().into_iter().flat_map(|it| it.details.learners.iter().flatten());
        learners.find(|learner| Some(learner.id) == seen.id).and_then(|learner| learner.lag).or_else(|| {
            let health = &seen.report()?.health;
            health.role.filter(|role| matches!(role, ServingState::Following | ServingState::Observing))?;
            let zxid = health.zxid.filter(|zxid| zxid.epoch() >= committed.epoch() && committed != Zxid::ZERO)?;
            Some(u64::try_from(committed.0.saturating_sub(zxid.0)).unwrap_or(0))
        })
    }
}
