//! Explains why a member does not serve, and what the operator can do. The health checks, `mntr`, the metrics, the
//! console and `zoo-server status` all show these texts.

use serde_json::{Value, json};
use zoo_core::ids::ServerId;
use zoo_core::quorum::MEMBERS_MAX;
use zoo_core::replica::message::{EnsembleReport, HistoryReport, ServingState};
use zoo_core::wire::trust::Trust;

use super::srvr::field;

/// A text from another server is cut to this many characters. Ours are shorter, unless they list dozens of voters.
const TEXT_CHARS_MAX: usize = 500;

/// How far a member's history is trusted, and what the member waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// The member's trust state.
    pub trust: Trust,
    /// The voters whose votes are missing or do not count.
    pub waits_for: Vec<ServerId>,
    /// `None` if the member has a leader and is up to date.
    pub explanation: Option<Explanation>,
}

/// Why a member does not serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// A clause in lower case.
    pub reason: String,
    /// What to do, in whole sentences.
    pub remedy: String,
}

impl Explanation {
    /// Whether the member only waits for votes or for a synchronization, which need no decision from the operator.
    pub fn is_ordinary_election(&self) -> bool {
        [START_VOTERS, AWAIT_LEADER].contains(&self.remedy.as_str())
    }
}

impl Diagnosis {
    /// The diagnosis of the member that has made this report.
    pub fn of(report: &EnsembleReport) -> Self {
        let history = &report.history;
        match report.serving_state {
            ServingState::Looking | ServingState::ReadOnly => Self::of_waiting(history, report.leader),
            _ => Self { trust: history.trust, ..Self::default() },
        }
    }

    fn of_waiting(history: &HistoryReport, leader: Option<ServerId>) -> Self {
        // No vote helps a diverged member. It waits for the operator.
        let waits_for = if history.trust == Trust::Diverged { Vec::new() } else { history.waits_for.clone() };
        Self { trust: history.trust, explanation: Some(explain(history, leader, &waits_for)), waits_for }
    }

    /// Sets the keys `trust`, `waits_for` and `remedy` of a JSON object, and `reason` if there is an explanation.
    pub fn add_to_json(diagnosis: Option<&Self>, object: &mut Value) {
        let explanation = diagnosis.and_then(|diagnosis| diagnosis.explanation.as_ref());
        object["trust"] = json!(diagnosis.map(|diagnosis| diagnosis.trust.name()));
        object["waits_for"] = diagnosis.iter().flat_map(|diagnosis| &diagnosis.waits_for).map(|id| id.0).collect();
        object["remedy"] = json!(explanation.map(|explanation| &explanation.remedy));
        if let Some(explanation) = explanation {
            object["reason"] = json!(explanation.reason);
        }
    }

    /// The reverse of [`Self::add_to_json`].
    pub fn from_json(object: &Value) -> Option<Self> {
        let waits_for = object["waits_for"].as_array().into_iter().flatten().filter_map(Value::as_i64);
        Self::parse(object["trust"].as_str()?, waits_for, object["reason"].as_str().zip(object["remedy"].as_str()))
    }

    /// The lines for `mntr`.
    pub(super) fn to_mntr(&self) -> String {
        let mut text = format!("zk_trust_state\t{}\n", self.trust.name());
        if !self.waits_for.is_empty() {
            let ids: Vec<_> = self.waits_for.iter().map(|id| id.0.to_string()).collect();
            text += &format!("zk_waits_for\t{}\n", ids.join(","));
        }
        if let Some(Explanation { reason, remedy }) = &self.explanation {
            text += &format!("zk_wait_reason\t{reason}\nzk_wait_remedy\t{remedy}\n");
        }
        text
    }

    /// Finds the diagnosis in a response to `mntr`.
    pub fn from_mntr(text: &str) -> Option<Self> {
        let waits_for = field(text, "zk_waits_for\t").unwrap_or_default().split(',').filter_map(|id| id.parse().ok());
        let texts = field(text, "zk_wait_reason\t").zip(field(text, "zk_wait_remedy\t"));
        Self::parse(field(text, "zk_trust_state\t")?, waits_for, texts)
    }

    /// The values come from another machine, so their size is limited.
    fn parse(trust: &str, waits_for: impl Iterator<Item = i64>, texts: Option<(&str, &str)>) -> Option<Self> {
        let short = |text: &str| text.chars().take(TEXT_CHARS_MAX).collect();
        Some(Self {
            trust: Trust::ALL.into_iter().find(|known| known.name() == trust)?,
            waits_for: waits_for.take(MEMBERS_MAX).map(ServerId).collect(),
            explanation: texts.map(|(reason, remedy)| Explanation { reason: short(reason), remedy: short(remedy) }),
        })
    }
}

const DISCARD_OR_KEEP: &str = "If the ensemble has the right data, stop this member, run `zoo-server discard ZOO_CFG`, \
    and start it. To keep this member's data instead, see \"Resolve a diverged member\" in the operating guide.";

const RESTORE_OR_UNDO: &str = "Restore the same file on every other member, and start those that are down. To undo \
    the restore, stop this member, run `zoo-server discard ZOO_CFG`, and start it.";

const AWAIT_SNAPSHOT: &str = "Wait until a leader has sent a snapshot, and start the voters that are down. Then keep \
    the files `*.replaced` in zoo-1, and report a bug.";

const CHOOSE_A_SIDE: &str = "Start the voters that are down. If the others are being restored, restore the same file \
    here. If no leader is elected, decide which members have the right data, and run `zoo-server discard ZOO_CFG` on \
    the others.";

const AWAIT_LEADER: &str = "Wait. If this lasts, ask the other members for their status. They may be down, or may have \
    declined the elected server.";

const START_OR_INITIALIZE: &str = "Start the voters that are down, because one of them may have the only copy of a \
    write. If they are lost for good, create the file `initialize` in this member's dataDir and restart it. That can \
    lose acknowledged writes.";

const START_VOTERS: &str = "Start the voters that are down. If they run, check the network between the election and \
    quorum ports, and ask them for their status.";

/// Explains the state of a member that does not serve. `leader` is the server that it has elected, if any.
fn explain(history: &HistoryReport, leader: Option<ServerId>, waits_for: &[ServerId]) -> Explanation {
    let lacks = |name: &str| format!("{name} lacks some of its committed writes");
    let declined = history.declined.map(|id| servers(&[id]));
    // An earlier refusal says nothing about the leader that the member is joining now.
    let elected = leader.filter(|_| leader != history.declined).map(|id| servers(&[id]));
    let (cause, remedy) = match (history.trust, elected, &declined) {
        (Trust::Diverged, ..) if history.is_newly_restored => {
            ("has diverged: it was restored from a snapshot, and the leader was not".to_owned(), RESTORE_OR_UNDO)
        }
        (Trust::Diverged, ..) => {
            (format!("has diverged: {}", lacks(declined.as_deref().unwrap_or("the leader"))), DISCARD_OR_KEEP)
        }
        _ if history.has_wrong_tree => {
            ("has a tree that differs from the leader's, and needs a snapshot".to_owned(), AWAIT_SNAPSHOT)
        }
        (Trust::Complete, Some(name), _) => (format!("has elected {name}, and is synchronizing"), AWAIT_LEADER),
        (Trust::Empty, Some(name), _) => (format!("has no data yet, and is synchronizing with {name}"), AWAIT_LEADER),
        (Trust::Recovering, Some(name), _) => {
            (format!("may lack writes, and is synchronizing with {name}"), AWAIT_LEADER)
        }
        _ if history.is_newly_restored => {
            ("was restored from a snapshot, and has met no leader with the same data".to_owned(), RESTORE_OR_UNDO)
        }
        (_, None, Some(name)) => (format!("has declined a candidate: {}", lacks(name)), CHOOSE_A_SIDE),
        (Trust::Empty, None, None) => ("has no data, so its vote does not count yet".to_owned(), START_OR_INITIALIZE),
        (Trust::Recovering, None, None) => {
            ("may have lost writes, so its vote does not count yet".to_owned(), START_OR_INITIALIZE)
        }
        (Trust::Complete, None, None) => ("has no leader".to_owned(), START_VOTERS),
    };
    let reason = match waits_for {
        [] => format!("the member {cause}"),
        voters => format!("the member {cause}; it waits for {}", servers(voters)),
    };
    Explanation { reason, remedy: remedy.to_owned() }
}

/// Names servers in a sentence: "server 2", or "servers 2, 3 and 5".
fn servers(ids: &[ServerId]) -> String {
    let ids: Vec<_> = ids.iter().map(|id| id.0.to_string()).collect();
    match &ids[..] {
        [rest @ .., last] if !rest.is_empty() => format!("servers {} and {last}", rest.join(", ")),
        _ => format!("server {}", ids.concat()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(trust: Trust, waits_for: &[i64]) -> HistoryReport {
        HistoryReport { trust, waits_for: waits_for.iter().copied().map(ServerId).collect(), ..Default::default() }
    }

    #[test]
    fn each_cause_has_its_reason_and_its_remedy() {
        use Trust::{Complete, Diverged, Empty, Recovering};
        let (two, three) = (Some(ServerId(2)), Some(ServerId(3)));
        let declined = |trust| HistoryReport { declined: two, ..history(trust, &[]) };
        let restored = |trust| HistoryReport { is_newly_restored: true, ..declined(trust) };
        let wrong_tree = HistoryReport { has_wrong_tree: true, ..history(Complete, &[]) };
        for (history, leader, reason, remedy) in [
            (history(Complete, &[2, 3, 5]), None, "has no leader; it waits for servers 2, 3 and 5", START_VOTERS),
            (history(Empty, &[2, 3]), None, "no data, so its vote does not count yet; it waits", START_OR_INITIALIZE),
            (history(Recovering, &[3]), None, "count yet; it waits for server 3", START_OR_INITIALIZE),
            (history(Empty, &[]), two, "no data yet, and is synchronizing", AWAIT_LEADER),
            (declined(Recovering), three, "may lack writes, and is synchronizing", AWAIT_LEADER),
            (declined(Complete), None, "declined a candidate: server 2 lacks", CHOOSE_A_SIDE),
            (declined(Complete), two, "declined a candidate: server 2 lacks", CHOOSE_A_SIDE),
            (declined(Diverged), three, "has diverged: server 2 lacks", DISCARD_OR_KEEP),
            (history(Diverged, &[]), None, "has diverged: the leader lacks", DISCARD_OR_KEEP),
            (restored(Complete), None, "was restored from a snapshot, and has met no leader", RESTORE_OR_UNDO),
            (restored(Diverged), None, "has diverged: it was restored", RESTORE_OR_UNDO),
            (restored(Complete), three, "has elected server 3, and is synchronizing", AWAIT_LEADER),
            (wrong_tree, two, "differs from the leader's", AWAIT_SNAPSHOT),
        ] {
            let diagnosis = Diagnosis::of_waiting(&history, leader);
            let explanation = diagnosis.explanation.clone().unwrap();
            assert!(
                explanation.reason.contains(reason) && explanation.remedy == remedy,
                "{history:?}: {explanation:?}"
            );
            let diagnosis = Some(diagnosis);
            let mut object = json!({});
            Diagnosis::add_to_json(diagnosis.as_ref(), &mut object);
            assert_eq!(Diagnosis::from_json(&object), diagnosis);
            assert_eq!(Diagnosis::from_mntr(&diagnosis.as_ref().unwrap().to_mntr()), diagnosis);
        }
        assert_eq!(Diagnosis::of_waiting(&history(Diverged, &[2]), None).waits_for, []);
    }

    #[test]
    fn another_servers_diagnosis_is_bounded() {
        let long = "x".repeat(10_000);
        let object = json!({ "trust": "empty", "waits_for": vec![1; 10_000], "reason": long, "remedy": long });
        let Diagnosis { waits_for, explanation, .. } = Diagnosis::from_json(&object).unwrap();
        assert_eq!((waits_for.len(), explanation.unwrap().remedy.len()), (MEMBERS_MAX, TEXT_CHARS_MAX));
        assert_eq!(Diagnosis::from_json(&json!({ "trust": "blind" })), None);
    }

    #[test]
    fn the_operating_guide_has_the_section_that_a_remedy_names() {
        let section = DISCARD_OR_KEEP.split('"').nth(1).unwrap();
        assert!(include_str!("../../guide/operating.md").contains(&format!("### {section}\n")));
    }
}
