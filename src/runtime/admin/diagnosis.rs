//! A member's trust state and the reason why it waits, as JSON and as lines of `mntr`. `monitor::diagnosis` has the texts.

use serde::{Deserialize, Serialize};
use zoo_core::ids::ServerId;
use zoo_core::quorum::MEMBERS_MAX;
use zoo_core::wire::trust::Trust;

use super::wire;

/// How far a member's history is trusted, and what the member waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// The member's trust state.
    pub trust: Trust,
    /// The voters whose votes are missing or do not count.
    #[serde(deserialize_with = "wire::list::<_, _, MEMBERS_MAX>")]
    pub waits_for: Vec<ServerId>,
    /// `None` if the member has a leader and is up to date.
    #[serde(flatten)]
    pub explanation: Option<Explanation>,
}

/// Why a member does not serve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// What ends the wait.
    pub wait: Wait,
    /// Why it waits.
    #[serde(default, rename = "wait_cause")]
    pub cause: Cause,
    /// A clause in lower case.
    #[serde(deserialize_with = "wire::text")]
    pub reason: String,
    /// What to do, in whole sentences.
    #[serde(deserialize_with = "wire::text")]
    pub remedy: String,
}

/// Why a member does not serve. Programs decide by this, because the texts can change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Too few votes count.
    NoLeader,
    /// The member has no data or may have lost writes, so its own vote does not count.
    VoteIgnored,
    /// A leader was elected, but its quorum port has not answered. On that leader: no member has connected.
    NoLink,
    /// No voter lists this server, so the leader gives it no data.
    Unlisted,
    /// The member takes the leader's history, or gives its own.
    Synchronizing,
    /// The leader lacks committed writes of this member.
    Diverged,
    /// A candidate lacks committed writes of this member.
    Declined,
    /// The member has set damaged files aside, or has lost its log.
    DamagedFiles,
    /// The member has no data, although it should have some.
    AwaitsData,
    /// The member list was edited, and the voters that have answered may lack writes of the former ones.
    EditedList,
    /// The member's tree differs from the leader's.
    WrongTree,
    /// The member was restored, and has met no leader with the same data.
    Restored,
    /// The member runs another release, which sends another cause or none.
    #[default]
    #[serde(other)]
    Unknown,
}

/// What a member that does not serve waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Wait {
    /// Only for votes or for a synchronization. The wait ends by itself when enough voters run.
    Election,
    /// The operator may have to decide which data is right.
    #[serde(other)]
    Decision,
}

impl Wait {
    const fn name(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::Decision => "decision",
        }
    }
}

/// The value of `zk_trust_code`. It is stable, so scripts can rely on it.
const fn code(trust: Trust) -> u8 {
    match trust {
        Trust::Complete => 0,
        Trust::Empty => 1,
        Trust::Recovering => 2,
        Trust::Diverged => 3,
    }
}

impl Diagnosis {
    /// The lines for `mntr`.
    pub(super) fn to_mntr(&self) -> String {
        let mut text = format!("zk_trust_code\t{}\nzk_trust_state\t{}\n", code(self.trust), self.trust.name());
        if !self.waits_for.is_empty() {
            let ids: Vec<_> = self.waits_for.iter().map(|id| id.0.to_string()).collect();
            text += &format!("zk_waits_for\t{}\n", ids.join(","));
        }
        if let Some(Explanation { wait, reason, remedy, .. }) = &self.explanation {
            text += &format!("zk_wait_kind\t{}\nzk_wait_reason\t{reason}\nzk_wait_remedy\t{remedy}\n", wait.name());
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::admin::srvr::TEXT_CHARS_MAX;

    #[test]
    fn json_keeps_every_field() {
        let explanation = Some(Explanation {
            wait: Wait::Election,
            cause: Cause::NoLink,
            reason: "it is odd".to_owned(),
            remedy: "Mend it.".to_owned(),
        });
        let waiting = Diagnosis { trust: Trust::Empty, waits_for: vec![ServerId(2), ServerId(3)], explanation };
        for diagnosis in [waiting, Diagnosis::default()] {
            assert_eq!(from_value::<Diagnosis>(json!(diagnosis)).unwrap(), diagnosis);
        }
    }

    #[test]
    fn another_servers_diagnosis_is_bounded() {
        let long = "x".repeat(10_000);
        let object =
            json!({ "trust": "empty", "waits_for": vec![1; 10_000], "wait": "new", "reason": long, "remedy": long });
        let Diagnosis { waits_for, explanation, .. } = from_value(object).unwrap();
        assert_eq!((waits_for.len(), explanation.unwrap().remedy.len()), (MEMBERS_MAX, TEXT_CHARS_MAX));
        assert!(from_value::<Diagnosis>(json!({ "trust": "blind", "waits_for": [] })).is_err());
    }
}
