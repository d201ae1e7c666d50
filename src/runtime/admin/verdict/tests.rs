use zoo_core::ids::ServerId;
use zoo_core::replica::message::ServingState;
use zoo_core::wire::trust::Trust;

use super::*;
use crate::admin::diagnosis::{Diagnosis, Explanation, START_OR_INITIALIZE, Wait};
use crate::admin::health::{Health, LAG_MAX, State, Warning};

fn reported(health: Health) -> Finding {
    Finding::Reported(Port::Admin, Box::new(health))
}

fn with(role: ServingState, state: State) -> Health {
    Health { role: Some(role), voters: Some(3), ..Health::new(state) }
}

fn serving(role: ServingState) -> Finding {
    reported(with(role, State::Serving))
}

fn servers(findings: &[Finding]) -> Vec<Server> {
    let server = |(id, finding): (i64, &Finding)| Server {
        name: format!("server {id}"),
        id: Some(ServerId(id)),
        is_voter: true,
        is_running: *finding != Finding::Down,
        finding: finding.clone(),
        ..Server::default()
    };
    (1..).zip(findings).map(server).collect()
}

fn membership(count: usize) -> Membership {
    let lines: Vec<_> = (1..=count).map(|id| format!("server.{id}=zk{id}:2888:3888")).collect();
    Membership::parse_text(&lines.join("\n")).unwrap()
}

/// The verdict of the console, which knows the membership. Checks that `status` would give the same level.
fn of_members(findings: &[Finding]) -> Verdict {
    let verdict = Verdict::of(&servers(findings), Some(&membership(findings.len())));
    assert_eq!(verdict.level, Verdict::of(&servers(findings), None).level, "{findings:?}");
    verdict
}

/// The verdict of `status`.
fn of_addresses(findings: &[Finding]) -> String {
    let verdict = Verdict::of(&servers(findings), None);
    format!("{}: {}", if verdict.is_certain { verdict.level.name() } else { "unknown" }, verdict.reasons.join("; "))
}

#[test]
fn a_verdict_claims_only_what_is_known() {
    let leader =
        |synced| reported(Health { synced_voters: Some(synced), ..with(ServingState::Leading, State::Serving) });
    assert_eq!(
        of_addresses(&[leader(3), Finding::Unknown]),
        "unknown: clients can write, but server 2 could not be asked"
    );
    assert!(of_addresses(&[leader(3)]).starts_with("unknown: "), "the others may have warnings");
    assert_eq!(of_addresses(&[leader(2)]), "degraded: only 2 of 3 voters are in the quorum");
    assert_eq!(
        of_addresses(&vec![
            reported(Health { id: Some(ServerId(1)), ..with(ServingState::Following, State::Serving) });
            3
        ]),
        "unknown: the ensemble has a quorum, but only 1 of its 3 voters were asked"
    );
    assert_eq!(of_addresses(&[leader(3), Finding::Unreachable]), "degraded: server 2 is unreachable");
    assert_eq!(
        of_addresses(&[reported(Health { voters: Some(5), ..Health::new(State::Electing) }), Finding::Unreachable]),
        "unknown: no server that answered accepts writes, but the others could not be asked"
    );
    let follower = || serving(ServingState::Following);
    assert_eq!(of_members(&[leader(2), follower(), follower()]).level, Level::Degraded);
    assert_eq!(of_members(&[leader(2), follower(), Finding::Down]).headline(), "Server 3 is down.");
}

#[test]
fn independent_servers_are_not_healthy() {
    let with_id = |health| reported(Health { id: Some(ServerId(2)), ..health });
    let twins = [with_id(with(ServingState::Leading, State::Serving)), with_id(Health::new(State::Electing))];
    assert!(of_addresses(&twins).ends_with("; two servers have the id 2"));
    let (leader, standalone) = (|| serving(ServingState::Leading), || serving(ServingState::Standalone));
    assert_eq!(of_addresses(&[leader(), leader()]), "degraded: more than one server claims to lead");
    for other in [ServingState::Standalone, ServingState::Following] {
        assert!(of_addresses(&[standalone(), serving(other)]).starts_with("degraded: these servers are not"));
    }
    assert_eq!(of_members(&[leader(), standalone()]).headline(), "Server 2 reports that it is standalone.");
    let same_server = Finding::Reported(Port::Client, Box::new(with(ServingState::Standalone, State::Serving)));
    assert_eq!(of_addresses(&[standalone(), same_server]), "healthy: ready");
}

#[test]
fn the_verdict_names_the_cause() {
    use Finding::{Down, Unknown};
    let (leader, follower) = (|| serving(ServingState::Leading), || serving(ServingState::Following));
    let (looking, syncing) = (|| reported(Health::new(State::Electing)), Finding::Inferred(State::Synchronizing));
    let five = |fourth, fifth| vec![leader(), follower(), follower(), fourth, fifth];
    for (findings, level, headline, detail) in [
        (five(follower(), follower()), Level::Healthy, "All 5 servers are", "any 2 servers"),
        (five(follower(), Down), Level::Degraded, "Server 5 is down.", "any one server"),
        (five(syncing, Down), Level::Degraded, "leader, and server 5 is down", "one more failure"),
        (vec![leader(), follower(), Unknown], Level::Healthy, "the role of server 3 is unknown", "read and write."),
        (vec![looking(), looking(), Down], Level::Unavailable, "an election is in progress", "neither"),
        (
            vec![looking(), looking(), Down, Down, Down],
            Level::Unavailable,
            "2 of 5 voting servers are reachable, and 3",
            "neither",
        ),
    ] {
        let verdict = of_members(&findings);
        assert!(verdict.level == level && verdict.headline().contains(headline), "{verdict:?}");
        assert!(verdict.detail.contains(detail), "{verdict:?}");
    }
}

#[test]
fn a_fault_stops_the_ensemble_if_all_writes_pass_through_that_server() {
    let (follower, inferred) = (|| serving(ServingState::Following), || Finding::Inferred(State::Serving));
    for state in State::ALL.into_iter().filter(|state| state.is_fault()) {
        let faulty = |role| reported(Health { id: Some(ServerId(1)), ..with(role, state) });
        let check = |verdict: Verdict, level| {
            assert!(verdict.level == level && verdict.reasons[0].contains(state.reason()), "{verdict:?}");
            assert!(verdict.advice[0].contains(state.remedy().unwrap()), "{verdict:?}");
        };
        check(Verdict::of(&servers(&[faulty(ServingState::Standalone)]), None), Level::Unavailable);
        check(of_members(&[faulty(ServingState::Leading), inferred(), inferred()]), Level::Unavailable);
        check(
            of_members(&[faulty(ServingState::Following), serving(ServingState::Leading), follower()]),
            Level::Degraded,
        );

        let level = if state == State::LeaseOverdue { Level::Degraded } else { Level::Unavailable };
        check(of_members(&[faulty(ServingState::Leading), follower(), follower()]), level);
        check(
            of_members(&[faulty(ServingState::Leading), serving(ServingState::Leading), follower()]),
            Level::Degraded,
        );
        let of_other = reported(Health { leader: Some(ServerId(3)), ..with(ServingState::Following, State::Serving) });
        check(of_members(&[faulty(ServingState::Leading), of_other, inferred()]), Level::Degraded);
    }
}

#[test]
fn every_warning_degrades_the_ensemble() {
    let leader = |warning| reported(Health { warnings: vec![warning], ..with(ServingState::Leading, State::Serving) });
    for warning in Warning::ALL {
        let verdict =
            of_members(&[leader(warning), serving(ServingState::Following), serving(ServingState::Following)]);
        assert_eq!(verdict.level, Level::Degraded);
        assert_eq!(verdict.reasons, [format!("server 1 reports that {}", warning.reason())]);
        assert_eq!(verdict.advice, [warning.remedy()]);
    }
    let mut servers = servers(&[leader(Warning::FollowerLagging), serving(ServingState::Following)]);
    servers[1].lag = Some(LAG_MAX + 1);
    assert_eq!(Verdict::of(&servers, Some(&membership(2))).reasons, ["server 2 lags behind the leader"]);
}

#[test]
fn the_verdict_repeats_why_a_member_waits_unless_an_election_ends_the_wait() {
    let waiting = |wait| {
        let explanation = Some(Explanation { wait, reason: "it is odd".to_owned(), remedy: "Mend it.".to_owned() });
        let diagnosis = Some(Diagnosis { trust: Trust::Recovering, waits_for: Vec::new(), explanation });
        reported(Health { diagnosis, ..Health::new(State::Electing) })
    };
    let looking = reported(Health::new(State::Electing));
    for [second, third] in [[looking, Finding::Down], [Finding::Down, Finding::Down]] {
        let text = |wait| {
            let verdict = of_members(&[waiting(wait), second.clone(), third.clone()]);
            format!("{} {}", verdict.headline(), verdict.advice.join(" "))
        };
        let decision = text(Wait::Decision);
        assert!(decision.contains("Server 1 reports that it is odd. Mend it."), "{decision}");
        assert!(!decision.contains("election"), "no election will help: {decision}");
        assert!(!text(Wait::Election).contains("odd"));
    }
}

#[test]
fn a_members_own_remedy_is_given_only_if_the_others_confirm_its_view() {
    use Finding::{Unknown, Unreachable};
    let member = |id, health| reported(Health { id: Some(ServerId(id)), voters: Some(3), ..health });
    let waiting = |id, wait, remedy: &str, warnings| {
        let explanation = Some(Explanation { wait, reason: "it is odd".to_owned(), remedy: remedy.to_owned() });
        let waits_for = (1..=3).filter(|other| *other != id).map(ServerId).collect();
        let diagnosis = Some(Diagnosis { trust: Trust::Empty, waits_for, explanation });
        member(id, Health { diagnosis, warnings, ..Health::new(State::Electing) })
    };
    let (leader, follower) = (
        |state| member(2, with(ServingState::Leading, state)),
        member(3, with(ServingState::Following, State::Serving)),
    );
    let electing = |id| waiting(id, Wait::Election, "Run recover.", Vec::new());
    for (wait, own) in [(Wait::Election, "Run recover."), (Wait::Decision, START_OR_INITIALIZE)] {
        for (others, expected, is_certain) in [
            ([leader(State::Serving), follower.clone()], "The other members have a leader", true),
            ([leader(State::MemoryFull), Unknown], "The other members have a leader", true),
            ([Unknown, Unknown], "Change nothing", false),
            ([electing(2), electing(3)], "Enough voters are running", true),
            ([Unreachable, Unreachable], own, true),
            ([leader(State::LeaseOverdue), Unreachable], own, true),
        ] {
            let servers = servers(&[[waiting(1, wait, own, Vec::new())].as_slice(), &others].concat());
            let verdict = Verdict::of(&servers, None);
            assert!(
                verdict.remedies[0].as_ref().unwrap().starts_with(expected) && verdict.is_certain == is_certain,
                "{verdict:?}"
            );
            assert!(expected == own || !format!("{verdict:?}").contains(START_OR_INITIALIZE), "{verdict:?}");
        }
    }
    let full = waiting(1, Wait::Election, "Run recover.", vec![Warning::DiskFull]);
    assert_eq!(Verdict::of(&servers(&[full, leader(State::Serving), follower]), None).remedies, [None, None, None]);
}

#[test]
fn the_guide_has_the_page_that_the_advice_names() {
    let verdict = of_members(&[reported(Health::new(State::Electing)), Finding::Down, Finding::Down]);
    let title = verdict.advice.last().unwrap().split('"').nth(1).unwrap();
    assert!(include_str!("../../../guide/operate/lost-quorum.md").starts_with(&format!("# {title}\n")));
}

#[test]
fn a_member_can_stop_only_if_a_quorum_is_known_to_remain() {
    use Finding::{Unknown, Unreachable};
    let leader = |synced| reported(Health { synced_voters: synced, ..with(ServingState::Leading, State::Serving) });
    let warning =
        |warning| reported(Health { warnings: vec![warning], ..with(ServingState::Following, State::Serving) });
    let follower = || serving(ServingState::Following);
    for (findings, expected) in [
        (vec![leader(None), follower(), follower()], "yyy"),
        (vec![leader(Some(3)), follower(), Unreachable], "nny"),
        (vec![leader(None), follower(), Unknown], "??y"),
        (vec![leader(Some(3)), Unknown, Unknown], "yyy"),
        (vec![leader(None), warning(Warning::ListLong), warning(Warning::DiskFull)], "nny"),
        (vec![leader(None), follower(), follower(), follower(), Unreachable], "yyyyy"),
        (vec![leader(None), follower(), warning(Warning::DataDamaged)], "yyn"),
        (vec![leader(Some(2)), follower(), serving(ServingState::Standalone)], "nny"),
        (vec![leader(None), follower()], "nn"),
    ] {
        let answer = |id| match CanStop::of(&servers(&findings), &membership(findings.len()), ServerId(id)) {
            CanStop::Yes(_) => 'y',
            CanStop::No(_) => 'n',
            CanStop::Unknown(_) => '?',
        };
        assert_eq!((1..=findings.len() as i64).map(answer).collect::<String>(), expected, "{findings:?}");
    }
    let mut with_silent_address = servers(&[leader(Some(3)), follower(), Unknown]);
    with_silent_address.push(Server { finding: Unreachable, ..Server::default() });
    assert!(matches!(CanStop::of(&with_silent_address, &membership(3), ServerId(2)), CanStop::Unknown(_)));
}

#[test]
fn a_standalone_server_beside_members_is_told_to_stop() {
    let standalone = reported(Health { voters: None, ..with(ServingState::Standalone, State::Serving) });
    let findings = [standalone, serving(ServingState::Following), serving(ServingState::Leading)];
    let remedies = Verdict::of(&servers(&findings), None).remedies;
    assert!(matches!(&remedies[..], [Some(own), None, None] if own.contains("stop it now")), "{remedies:?}");
    assert_eq!(Verdict::of(&servers(&findings[..1]), None).remedies, [None]);
}
