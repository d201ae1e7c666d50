//! Explains why a member does not serve, and what the operator can do. The health checks, `mntr`, the metrics, the
//! console and `zoo-server status` show these texts. They have only this member's view, so `admin::verdict` may replace a remedy.

use zoo_core::ids::ServerId;
use zoo_core::replica::message::{EnsembleReport, HistoryReport, ServingState};
use zoo_core::wire::trust::Trust;

use crate::admin::diagnosis::Wait::{Decision, Election};
use crate::admin::diagnosis::{Cause, Diagnosis, Explanation};
use crate::admin::verdict::{Conjunction, names};

const START_OR_INITIALIZE: &str = "Start the voters that are down, because one of them may have the only copy of a \
    write. If they run, this member is cut off from them, so check the network. If they are lost for good, create the file \
    `initialize` in this member's dataDir and restart it. That can lose acknowledged writes.";

const OPEN_QUORUM_PORT: &str = "If this lasts, check the network to the quorum port of the elected server, and the \
    members' settings for TLS and SASL. That server's log says whether it rejects a member.";

const ADD_OR_STOP: &str = "To add this server, run `reconfig -add`, or restart a voter with this server's line in its \
    zoo.cfg. If it was removed, stop it.";

const DISCARD_OR_KEEP: &str = "If the ensemble has the right data, stop this member, run `zoo-server discard ZOO_CFG`, \
    and start it. That sets its files aside, and deletes nothing. To keep this member's data instead, see \"Resolve a diverged member\" in the guide.";

const RESTORE_OR_UNDO: &str = "Restore the same file or archive on every other member, and start those that are down. \
    After `zoo-server recover --accept`, run the printed command with --join there instead. If the others already \
    serve the right data, stop this member, run `zoo-server discard ZOO_CFG`, and start it.";

const AWAIT_SNAPSHOT: &str = "Wait until a leader has sent a snapshot. If voters are down, start them. Then keep \
    the files `*.replaced` in zoo-1, and report a bug.";

const CHOOSE_A_SIDE: &str = "If voters are down, start them. If the others are being restored, restore the same file \
    here. If no leader is elected, decide which members have the right data, and run `zoo-server discard ZOO_CFG` on \
    those with the wrong data.";

const AWAIT_LEADER: &str = "Wait. If this lasts, ask the other members for their status. They may be down, or may have \
    declined the elected server. If they serve, the leader's log says why it rejects this member.";

const START_OR_REPAIR: &str = "If voters are down, start them. If no leader is elected although they run, the damaged \
    files may have the only copy of a write. Then stop this member, and run `zoo-server repair ZOO_CFG --from COPY`. \
    If the log is lost, mount dataLogDir, or restore a backup. To give up those writes, create the file `initialize` in \
    the dataDir of a quorum of the members, and restart them.";

const START_OR_RESTORE: &str = "If a voter with data is down, start it. If none has data, stop all members, and run `zoo-server \
    discard ZOO_CFG` and `zoo-server backup restore` on each. To begin with an empty tree instead, create the file \
    `initialize` in the dataDir of each member, and restart them.";

const START_OR_RECOVER: &str = "Start the listed members that are down. If too few of the former voters are listed, put the \
    old list back, and change it with `reconfig` or one voter at a time. If you know that these members have every write, \
    create the file `initialize` in each dataDir, and restart them. If the others are lost for good, see `zoo-server recover \
    --help`, which can lose writes.";

const START_VOTERS: &str = "Start the voters that are down. If they run, ask them for their status, because their \
    votes may not count. Then check the network between the election and quorum ports, and compare the member lists. \
    Only if a quorum is lost for good, see `zoo-server recover --help`, which can lose writes.";

/// The diagnosis of the member that has made this report.
pub(crate) fn diagnose(report: &EnsembleReport) -> Diagnosis {
    match report.serving_state {
        ServingState::Looking | ServingState::ReadOnly => of_waiting(&report.history, report.leader),
        _ => Diagnosis { trust: report.history.trust, ..Diagnosis::default() },
    }
}

fn of_waiting(history: &HistoryReport, leader: Option<ServerId>) -> Diagnosis {
    // No vote helps a diverged member. It waits for the operator.
    let waits_for = if history.trust == Trust::Diverged { Vec::new() } else { history.waits_for.clone() };
    Diagnosis { trust: history.trust, explanation: Some(explain(history, leader, &waits_for)), waits_for }
}

/// Explains the state of a member that does not serve. `leader` is the server that it has elected, if any.
fn explain(history: &HistoryReport, leader: Option<ServerId>, waits_for: &[ServerId]) -> Explanation {
    let lacks = |name: &str| format!("{name} lacks some of its committed writes");
    let declined = history.declined.map(|id| servers(&[id]));
    // An earlier refusal says nothing about the leader that the member is joining now.
    let elected = leader.filter(|_| leader != history.declined).map(|id| servers(&[id]));
    let (cause, text) = match (history.trust, elected, &declined) {
        (Trust::Diverged, ..) => {
            (Cause::Diverged, format!("has diverged: {}", lacks(declined.as_deref().unwrap_or("the leader"))))
        }
        _ if history.is_unlisted => (Cause::Unlisted, "is in no voter's list, so it gets no data".to_owned()),
        _ if history.has_damaged_files => (
            Cause::DamagedFiles,
            "has set damaged files aside or has lost its log, and needs a leader that has those writes".to_owned(),
        ),
        _ if history.awaits_data => (
            Cause::AwaitsData,
            "has no data, but its archive may have or its zoo-1 is lost, so it needs a leader with data".to_owned(),
        ),
        _ if !history.former_voters.is_empty() => {
            let former = servers(&history.former_voters);
            (
                Cause::EditedList,
                format!("has an edited member list, and a leader must hear from at least half of {former}"),
            )
        }
        _ if history.has_wrong_tree => {
            (Cause::WrongTree, "has a tree that differs from the leader's, and needs a snapshot".to_owned())
        }
        (_, Some(name), _) if history.lacks_link => {
            (Cause::NoLink, format!("has no connection through the quorum port of {name}, which was elected"))
        }
        (Trust::Complete, Some(name), _) => (Cause::Synchronizing, format!("has elected {name}, and is synchronizing")),
        (Trust::Empty, Some(name), _) => {
            (Cause::Synchronizing, format!("has no data yet, and is synchronizing with {name}"))
        }
        (Trust::Recovering, Some(name), _) => {
            (Cause::Synchronizing, format!("may lack writes, and is synchronizing with {name}"))
        }
        _ if history.is_newly_restored => {
            (Cause::Restored, "was restored from a snapshot, and has met no leader with the same data".to_owned())
        }
        (_, None, Some(name)) => (Cause::Declined, format!("has declined a candidate: {}", lacks(name))),
        (Trust::Empty, None, None) => (Cause::VoteIgnored, "has no data, so its vote does not count yet".to_owned()),
        (Trust::Recovering, None, None) => {
            (Cause::VoteIgnored, "may have lost writes, so its vote does not count yet".to_owned())
        }
        (Trust::Complete, None, None) => (Cause::NoLeader, "has no leader".to_owned()),
    };
    let (wait, remedy) = match cause {
        Cause::NoLeader | Cause::Unknown => (Election, START_VOTERS),
        Cause::NoLink => (Election, OPEN_QUORUM_PORT),
        Cause::Unlisted => (Decision, ADD_OR_STOP),
        Cause::Synchronizing => (Election, AWAIT_LEADER),
        Cause::VoteIgnored => (Decision, START_OR_INITIALIZE),
        Cause::Diverged => (Decision, DISCARD_OR_KEEP),
        Cause::Declined => (Decision, CHOOSE_A_SIDE),
        Cause::DamagedFiles => (Decision, START_OR_REPAIR),
        Cause::AwaitsData => (Decision, START_OR_RESTORE),
        Cause::EditedList => (Decision, START_OR_RECOVER),
        Cause::WrongTree => (Decision, AWAIT_SNAPSHOT),
        Cause::Restored => (Decision, RESTORE_OR_UNDO),
    };
    let reason = match waits_for {
        [] => format!("the member {text}"),
        voters => format!("the member {text}; it waits for {}", servers(voters)),
    };
    Explanation { wait, cause, reason, remedy: remedy.to_owned() }
}

fn servers(ids: &[ServerId]) -> String {
    names(ids.iter().copied(), Conjunction::And)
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
        let damaged = HistoryReport { has_damaged_files: true, ..history(Recovering, &[]) };
        for (history, leader, reason, remedy) in [
            (HistoryReport { lacks_link: true, ..history(Empty, &[]) }, two, "quorum port", OPEN_QUORUM_PORT),
            (
                HistoryReport { is_unlisted: true, lacks_link: true, ..history(Empty, &[]) },
                two,
                "no voter's",
                ADD_OR_STOP,
            ),
            (damaged, two, "has set damaged files aside", START_OR_REPAIR),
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
            (restored(Complete), three, "has elected server 3, and is synchronizing", AWAIT_LEADER),
            (wrong_tree, two, "differs from the leader's", AWAIT_SNAPSHOT),
        ] {
            let explanation = of_waiting(&history, leader).explanation.unwrap();
            assert!(
                explanation.reason.contains(reason) && explanation.remedy == remedy,
                "{history:?}: {explanation:?}"
            );
            assert_eq!(
                explanation.wait == Election,
                [START_VOTERS, AWAIT_LEADER, OPEN_QUORUM_PORT].contains(&remedy),
                "{history:?}"
            );
        }
        assert_eq!(of_waiting(&history(Diverged, &[2]), None).waits_for, []);
    }

    #[test]
    fn the_guide_has_the_section_that_a_remedy_names() {
        let section = DISCARD_OR_KEEP.split('"').nth(1).unwrap();
        assert!(include_str!("../../guide/operate/waiting-member.md").contains(&format!("## {section}\n")));
    }
}
