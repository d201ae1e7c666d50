use zoo_core::ids::ServerId;
use zoo_core::replica::message::ServingState::{self, Following, Leading, Standalone};
use zoo_core::replica::message::{EnsembleReport, HistoryReport};
use zoo_core::wire::trust::Trust;

use super::Miss::{NoPort, Refused, Silent};
use super::*;
use crate::admin::diagnosis::{Cause, Diagnosis, Explanation, Wait};
use crate::admin::health::{Health, LAG_MAX, State, Warning};

fn reported(health: Health) -> Answer {
    Ok(Box::new(Report { port: Port::Admin, health, details: Details::default() }))
}

fn with(role: ServingState, state: State) -> Health {
    Health { role: Some(role), voters: (role != Standalone).then_some(3), ..Health::new(state) }
}

fn serving(role: ServingState) -> Answer {
    reported(with(role, State::Serving))
}

fn leader(synced: u64) -> Answer {
    reported(Health { synced_voters: Some(synced), ..with(Leading, State::Serving) })
}

fn looking() -> Answer {
    reported(Health::new(State::Electing))
}

/// Members that the caller has found, with ids from 1.
fn seen(answers: &[Answer]) -> Vec<Seen> {
    let seen = |(id, answer): (i64, &Answer)| Seen {
        name: format!("server {id}"),
        id: Some(ServerId(id)),
        is_named: false,
        answer: answer.clone(),
        is_in_contact: false,
        lag: None,
    };
    (1..).zip(answers).map(seen).collect()
}

/// Addresses that the operator has named, and that have only the ids that they tell.
fn named(answers: &[Answer]) -> Vec<Seen> {
    let name = |seen: Seen| Seen { is_named: true, id: seen.report().and_then(|it| it.health.id), ..seen };
    seen(answers).into_iter().map(name).collect()
}

fn membership(count: usize) -> Membership {
    let lines: Vec<_> = (1..=count).map(|id| format!("server.{id}=zk{id}:2888:3888")).collect();
    Membership::parse_text(&lines.join("\n")).unwrap()
}

fn of_members(answers: &[Answer]) -> Verdict {
    judge(Scope::Ensemble(Some(&membership(answers.len()))), &seen(answers))
}

fn text(verdict: &Verdict) -> String {
    format!("{}: {}", if verdict.is_certain { verdict.level.name() } else { "unknown" }, verdict.reasons.join("; "))
}

/// The verdict if nobody has given a list of members.
fn of_addresses(answers: &[Answer]) -> String {
    text(&judge(Scope::Ensemble(None), &named(answers)))
}

/// Member `id` of three without a leader, with the diagnosis that a real server gives.
fn waiting(id: i64, leader: Option<i64>, history: HistoryReport) -> Health {
    let others = (1..=3).filter(|other| *other != id && leader.is_none()).map(ServerId);
    let state = match (history.trust, leader) {
        (Trust::Diverged, _) => State::Diverged,
        (_, Some(_)) => State::Synchronizing,
        (_, None) => State::Electing,
    };
    let report = EnsembleReport {
        serving_state: ServingState::Looking,
        voters: 3,
        leader: leader.map(ServerId),
        epoch: zoo_core::ids::Epoch(1),
        election_ms: None,
        elections: 1,
        outstanding_proposals: 0,
        commits: 0,
        contacts: Vec::new(),
        learners: Vec::new(),
        pending_syncs: 0,
        digest_mismatches: 0,
        history: HistoryReport { waits_for: others.collect(), ..history },
    };
    let diagnosis = Some(crate::monitor::diagnosis::diagnose(&report));
    Health { id: Some(ServerId(id)), leader: report.leader, voters: Some(3), diagnosis, ..Health::new(state) }
}

fn trusted(trust: Trust) -> HistoryReport {
    HistoryReport { trust, ..HistoryReport::default() }
}

/// Every kind of answer that member `id` of three can give.
fn all_answers(id: i64) -> Vec<Answer> {
    let (next, complete) = (id % 3 + 1, || trusted(Trust::Complete));
    let member =
        |role, state, leader| Health { id: Some(ServerId(id)), leader: Some(ServerId(leader)), ..with(role, state) };
    let healths = [
        Health { synced_voters: Some(3), ..member(Leading, State::Serving, id) },
        Health { synced_voters: Some(2), ..member(Leading, State::Serving, id) },
        Health { synced_voters: Some(1), ..member(Leading, State::Serving, id) },
        member(Leading, State::DiskHanging, id),
        member(Leading, State::LeaseOverdue, id),
        member(Following, State::Serving, next),
        member(Following, State::Serving, next % 3 + 1),
        member(Following, State::DiskFull, next),
        member(Following, State::LeaseOverdue, next),
        Health { warnings: vec![Warning::ConnectionsFull], ..member(Following, State::Serving, next) },
        waiting(id, None, complete()),
        waiting(id, None, trusted(Trust::Empty)),
        waiting(id, None, trusted(Trust::Diverged)),
        waiting(id, None, HistoryReport { has_damaged_files: true, ..trusted(Trust::Recovering) }),
        waiting(id, None, HistoryReport { awaits_data: true, ..trusted(Trust::Empty) }),
        waiting(id, None, HistoryReport { is_newly_restored: true, ..complete() }),
        waiting(id, None, HistoryReport { declined: Some(ServerId(next)), ..complete() }),
        waiting(id, Some(next), HistoryReport { lacks_link: true, ..complete() }),
        waiting(next, None, complete()),
        Health::new(State::Starting),
        Health::new(State::NotServing),
        with(Standalone, State::Serving),
    ];
    let (no_route, tls) = (Miss::NoRoute("no route".into()), Miss::Tls("bad".into()));
    let misses = [
        Refused,
        Silent,
        no_route,
        Miss::NoName,
        NoPort,
        Miss::Pending,
        Miss::Closed,
        Miss::NeedsTls,
        tls,
        Miss::Stranger,
    ];
    healths.into_iter().map(reported).chain(misses.map(Err)).collect()
}

#[test]
fn all_answers_of_three_members() {
    let (list, [ones, twos, threes]) = (membership(3), [1, 2, 3].map(all_answers));
    let mut levels = BTreeSet::new();
    for one in &ones {
        for two in &twos {
            for three in &threes {
                let answers = [one.clone(), two.clone(), three.clone()];
                let all_named = Vec::from_iter(seen(&answers).into_iter().map(|it| Seen { is_named: true, ..it }));
                for (members, seen) in
                    [(Some(&list), seen(&answers)), (Some(&list), all_named), (None, named(&answers))]
                {
                    let verdict = judge(Scope::Ensemble(members), &seen);
                    check(&verdict, &seen, members);
                    levels.insert((verdict.level as u8, verdict.is_certain));
                }
            }
        }
    }
    assert_eq!(levels.len(), 5, "only `degraded` is always certain");
}

/// What holds for every verdict on three members.
fn check(verdict: &Verdict, seen: &[Seen], members: Option<&Membership>) {
    let own = || {
        seen.iter().filter_map(|it| Some(&it.report()?.health).filter(|own| own.id.is_none_or(|id| Some(id) == it.id)))
    };
    let has_role = |health: &&Health| matches!(health.role, Some(Leading | Following));
    let is = |level| verdict.level == level && verdict.is_certain;
    let unproved = seen.iter().filter(|it| it.answer.as_ref().is_err_and(|miss| *miss != Refused)).count();
    let leader_has_fault = own().any(|it| it.role == Some(Leading) && it.state == State::DiskHanging);
    // Two members that gave no sign may be a quorum.
    assert!(!is(Level::Unavailable) || unproved < 2 || leader_has_fault, "silence is no outage: {seen:?} {verdict:?}");
    let is_deserted = |health: &Health| members.is_some() && health.synced_voters == Some(1);
    let works = own().filter(has_role).any(|health| health.state.accepts_writes() && !is_deserted(health));
    assert!(!is(Level::Unavailable) || !works || leader_has_fault, "a member serves: {seen:?} {verdict:?}");
    let is_standalone = members.is_none() && own().any(|health| health.role == Some(Standalone));
    assert!(verdict.level == Level::Unavailable || works || is_standalone, "none serves: {seen:?} {verdict:?}");
    let is_out = |(it, server): &(&Seen, &Finding)| match server.standing {
        Standing::Reporting => {
            it.report().is_some_and(|it| it.health.role.is_none() || it.health.state == State::LeaseOverdue)
        }
        standing => standing == Standing::Down,
    };
    let out =
        BTreeSet::from_iter(seen.iter().zip(&verdict.servers).filter(is_out).map(|(it, _)| it.id.ok_or(&it.name)));
    assert!(!is(Level::Degraded) || out.len() < 2 || is_standalone, "no quorum is left: {seen:?} {verdict:?}");
    let writers = || own().filter(has_role).filter(|it| it.state.accepts_writes());
    let is_confirmed = writers().count() >= 2 && writers().any(|it| it.role == Some(Leading));
    let may_be_frozen = seen.iter().any(|it| it.answer.as_ref().is_err_and(Miss::is_silence));
    assert!(!is(Level::Degraded) || !may_be_frozen || is_confirmed || is_standalone, "frozen: {seen:?} {verdict:?}");
    let has_all = BTreeSet::from_iter(own().filter_map(|it| it.id)).len() == 3;
    let leads = own().any(|it| it.role == Some(Leading) && it.state != State::LeaseOverdue);
    assert!(verdict.level == Level::Unavailable || !has_all || leads, "nobody leads: {seen:?} {verdict:?}");
    let sound = own().filter(has_role).filter(|it| it.state.accepts_writes() && it.warnings.is_empty()).count();
    assert!(!is(Level::Healthy) || sound == 3, "healthy means checked: {seen:?} {verdict:?}");
    if own().filter(has_role).any(|health| health.state != State::LeaseOverdue && !is_deserted(health)) {
        let remedies = verdict.servers.iter().filter_map(|server| server.remedy.as_ref());
        // `discard` deletes nothing, and is the only way back for a diverged member.
        for advice in remedies.chain(&verdict.advice).filter(|it| !it.contains("deletes nothing")) {
            let is_harmful = |word: &&str| advice.to_lowercase().contains(*word);
            let word = ["recover", "initialize", "discard", "restore ", "repair"].into_iter().find(is_harmful);
            assert_eq!(word, None, "beside a quorum: {seen:?} {verdict:?}");
        }
    }
    for id in (1..=3).map(ServerId) {
        let fit = seen.iter().filter(|it| it.id != Some(id)).filter(|it| match &it.answer {
            Ok(report) => report.health.state.accepts_writes() || report.health.id != it.id,
            Err(miss) => *miss != Refused && !miss.is_silence(),
        });
        let can_stop = members.is_some_and(|all| matches!(CanStop::of(seen, all, id), CanStop::Yes(_)));
        assert!(!can_stop || fit.count() == 2, "{id:?} must not stop: {seen:?}");
    }
}

#[test]
fn a_verdict_claims_only_what_is_known() {
    let follower = || serving(Following);
    assert_eq!(
        of_addresses(&[leader(3), Err(NoPort)]),
        "unknown: the servers that answered are in service, but server 2 could not be asked"
    );
    assert!(of_addresses(&[leader(3)]).starts_with("unknown: "), "the others may have warnings");
    assert_eq!(of_addresses(&[leader(2)]), "degraded: only 2 of 3 voters are in the quorum");
    assert_eq!(
        of_addresses(&vec![reported(Health { id: Some(ServerId(1)), ..with(Following, State::Serving) }); 3]),
        "unknown: the ensemble has a quorum, but only 1 of its 3 voters were asked"
    );
    assert_eq!(of_addresses(&[leader(3), Err(Silent), follower()]), "degraded: server 2 is unreachable");
    assert_eq!(
        of_addresses(&[reported(Health { voters: Some(5), ..Health::new(State::Electing) }), Err(Refused)]),
        "unknown: no server that answered accepts writes, but the others could not be asked"
    );
    assert_eq!(of_members(&[leader(2), follower(), follower()]).level, Level::Degraded);
    let down = of_members(&[leader(2), follower(), Err(Refused)]);
    assert_eq!(text(&down), "degraded: only 2 of 3 voters are in the quorum; server 3 is unreachable");
    assert_eq!(down.headline, "Server 3 is unreachable.");
    assert_eq!(of_members(&[leader(1), Err(Refused), Err(Refused)]).level, Level::Unavailable, "as Apache's leader");
    assert_eq!(text(&judge(Scope::Alone, &named(&[Err(Silent)]))), "unavailable: no server responds");
}

#[test]
fn a_member_that_has_not_noticed_the_loss_of_its_quorum_proves_no_service() {
    let of_named = |answers: &[Answer]| {
        let seen = Vec::from_iter(seen(answers).into_iter().map(|it| Seen { is_named: true, ..it }));
        text(&judge(Scope::Ensemble(Some(&membership(3))), &seen))
    };
    let doubt = "unknown: server 1 still serves, but too few voters are known to be with it";
    for last in [serving(Following), leader(3)] {
        for other in [Err(Silent), Err(Refused), looking(), reported(with(Following, State::LeaseOverdue))] {
            let answers = [last.clone(), other.clone(), other];
            assert_eq!([of_named(&answers), of_addresses(&answers)], [doubt, doubt]);
        }
    }
    for former_leader in [Err(Refused), looking(), reported(with(Leading, State::LeaseOverdue))] {
        assert_eq!(
            of_named(&[serving(Following), serving(Following), former_leader]),
            "unknown: server 1 and server 2 still serve, but no voter leads a quorum"
        );
    }
    let apache = reported(Health { voters: None, ..with(Following, State::LeaseOverdue) });
    assert!(of_addresses(&[apache]).starts_with("unknown: "), "it alone may be cut off");
    let diagnosis = Some(Diagnosis { trust: Trust::Complete, waits_for: Vec::new(), explanation: None });
    let ours = reported(Health { synced_voters: Some(1), diagnosis, ..with(Leading, State::Serving) });
    for deserted in [ours, leader(1)] {
        let refused = of_named(&[deserted.clone(), Err(Refused), Err(Refused)]);
        assert_eq!(refused, "unavailable: only 1 of 3 voting servers is reachable, and 2 are needed");
        assert!(of_named(&[deserted.clone(), Err(Silent), Err(Silent)]).starts_with("unknown: "));
        assert_eq!(of_addresses(&[deserted]), doubt);
    }
    let beside_observers = of_addresses(&[leader(2), serving(Following), Err(Refused), Err(Refused)]);
    assert!(beside_observers.starts_with("degraded: "), "{beside_observers}");
}

#[test]
fn writes_may_wait_for_a_silent_member() {
    let (follower, overdue) = (|| serving(Following), reported(with(Following, State::LeaseOverdue)));
    let doubt = "unknown: server 1 does not answer, and writes may be waiting for it";
    assert!(!of_members(&[Err(Silent), follower(), overdue]).is_certain);
    assert_eq!(text(&of_members(&[Err(Silent), leader(2), Err(Refused)])), doubt);
    assert_eq!(of_addresses(&[Err(Silent), follower(), follower()]), doubt);
    assert_eq!(of_addresses(&[Err(Silent), leader(3)]), doubt);
    assert_eq!(of_members(&[Err(Silent), leader(2), follower()]).level, Level::Degraded);
}

#[test]
fn a_member_is_down_only_with_proof() {
    let third = |answers: [Answer; 3]| of_members(&answers).servers[2].standing;
    let follower = || serving(Following);
    assert_eq!(third([leader(2), follower(), Err(Silent)]), Standing::Down);
    assert_eq!(third([leader(3), follower(), Err(Silent)]), Standing::Vouched(Following));
    assert_eq!(third([leader(3), follower(), Err(Refused)]), Standing::Down);
    assert_eq!(third([looking(), looking(), Err(Silent)]), Standing::Unknown);
    assert_eq!(third([leader(2), Err(Refused), Err(Refused)]), Standing::Unknown, "one of them follows");
    let listing = |role: Option<LearnerRole>| {
        let learners = Some(Vec::from_iter(role.map(|role| Learner { id: ServerId(3), role, lag: None })));
        leader(2).map(|report| Box::new(Report { details: Details { learners, ..Details::default() }, ..*report }))
    };
    assert_eq!(third([listing(None), follower(), Err(NoPort)]), Standing::Disconnected);
    assert_eq!(third([listing(Some(LearnerRole::Syncing)), follower(), Err(Refused)]), Standing::Joining);
    let mut in_contact = seen(&[looking(), Err(Refused), Err(Refused)]);
    in_contact[2].is_in_contact = true;
    assert_eq!(judge(Scope::Ensemble(Some(&membership(3))), &in_contact).title, "No leader");
}

#[test]
fn independent_servers_are_not_healthy() {
    let with_id = |health| reported(Health { id: Some(ServerId(2)), ..health });
    let twins = [with_id(with(Leading, State::Serving)), with_id(Health::new(State::Electing))];
    assert!(of_addresses(&twins).ends_with("; two servers have the id 2"));
    assert_eq!(of_addresses(&[serving(Leading), serving(Leading)]), "degraded: more than one server claims to lead");
    for other in [Standalone, Following] {
        assert!(of_addresses(&[serving(Standalone), serving(other)]).starts_with("degraded: these servers are not"));
    }
    let same_server = serving(Standalone).map(|report| Box::new(Report { port: Port::Client, ..*report }));
    assert_eq!(of_addresses(&[serving(Standalone), same_server]), "healthy: ready");
}

#[test]
fn another_server_in_a_members_place_is_named() {
    let second = |state| reported(Health { id: Some(ServerId(2)), ..state });
    let follower = || second(with(Following, State::Serving));
    let wrong_id = of_members(&[leader(2), follower(), second(Health::new(State::Starting))]);
    assert_eq!(wrong_id.headline, "The server at the address of server 3 has the id 2.");
    assert!(wrong_id.advice[0].contains("write 3 into its file myid"), "{wrong_id:?}");
    let carries_quorum = of_members(&[leader(2), Err(Refused), follower()]);
    assert!(carries_quorum.advice.concat().contains("writes may stop"), "{carries_quorum:?}");
    let standalone = of_members(&[leader(2), follower(), serving(Standalone)]);
    assert_eq!(standalone.headline, "The server at the address of server 3 is standalone.");
    assert!(standalone.advice[0].contains("stop it now"), "{standalone:?}");
    // The address of server 3 was a guess, and may lead to server 2.
    assert_eq!(of_members(&[leader(2), follower(), follower()]).servers[2].standing, Standing::Unknown);
    assert_eq!(judge(Scope::Ensemble(None), &named(&[serving(Standalone)])).servers[0].remedy, None);
}

#[test]
fn the_verdict_names_the_cause() {
    let (follower, down) = (|| serving(Following), || Err(Refused));
    let five = |fourth, fifth| {
        let leader = reported(Health { voters: Some(5), ..with(Leading, State::Serving) });
        vec![leader, follower(), follower(), fourth, fifth]
    };
    let syncing = reported(Health::new(State::Synchronizing));
    for (answers, level, headline, detail) in [
        (five(follower(), follower()), Level::Healthy, "5 of 5 voters", "any 2 servers"),
        (five(follower(), down()), Level::Degraded, "Server 5 is unreachable.", "any one server"),
        (five(syncing, down()), Level::Degraded, "leader, and server 5 is unreachable", "one more failure"),
        (vec![serving(Leading), follower(), Err(NoPort)], Level::Healthy, "3 could not be asked", "read and write."),
        (vec![looking(), looking(), down()], Level::Unavailable, "they have no leader", "neither"),
        (vec![looking(), looking(), down(), down(), down()], Level::Unavailable, "2 of 5 voting servers", "neither"),
    ] {
        let verdict = of_members(&answers);
        assert!(verdict.level == level && verdict.headline.contains(headline), "{verdict:?}");
        assert!(verdict.detail.contains(detail), "{verdict:?}");
    }
}

#[test]
fn the_remedy_names_the_port_that_a_member_needs() {
    let third = |health| of_members(&[leader(2), serving(Following), reported(health)]);
    let unlinked = third(waiting(3, Some(1), HistoryReport { lacks_link: true, ..trusted(Trust::Complete) }));
    assert_eq!(unlinked.headline, "Server 3 gets no answer from the leader's quorum port.");
    assert!(unlinked.advice[0].contains("quorum port of server 1, zk1:2888"), "{unlinked:?}");
    let unheard = third(waiting(3, None, trusted(Trust::Complete)));
    assert!(unheard.advice[0].contains("election ports zk1:3888, zk2:3888 and zk3:3888"), "{unheard:?}");
    let mut has_all_votes = waiting(3, None, trusted(Trust::Complete));
    has_all_votes.diagnosis.as_mut().unwrap().waits_for.clear();
    assert!(third(has_all_votes).advice[0].contains("quorum ports zk1:2888, zk2:2888 and zk3:2888"));
}

#[test]
fn a_fault_stops_the_ensemble_if_all_writes_pass_through_that_server() {
    let follower = || serving(Following);
    for state in State::ALL.into_iter().filter(|state| state.is_fault()) {
        let faulty = |role| reported(Health { id: Some(ServerId(1)), ..with(role, state) });
        let check = |verdict: Verdict, level| {
            assert!(verdict.level == level && verdict.reasons[0].contains(state.reason()), "{verdict:?}");
            assert!(verdict.advice[0].contains(state.remedy().unwrap()), "{verdict:?}");
        };
        check(judge(Scope::Ensemble(None), &named(&[faulty(Standalone)])), Level::Unavailable);
        check(of_members(&[faulty(Leading), Err(Refused), Err(Refused)]), Level::Unavailable);
        check(of_members(&[faulty(Following), serving(Leading), follower()]), Level::Degraded);

        if state != State::LeaseOverdue {
            check(of_members(&[faulty(Leading), follower(), follower()]), Level::Unavailable);
        }
        check(of_members(&[faulty(Leading), serving(Leading), follower()]), Level::Degraded);
        let of_other = reported(Health { leader: Some(ServerId(3)), ..with(Following, State::Serving) });
        check(of_members(&[faulty(Leading), of_other, Err(NoPort)]), Level::Degraded);
    }
}

#[test]
fn every_warning_degrades_the_ensemble() {
    let leader = |warning| reported(Health { warnings: vec![warning], ..with(Leading, State::Serving) });
    for warning in Warning::ALL {
        let verdict = of_members(&[leader(warning), serving(Following), serving(Following)]);
        assert_eq!(verdict.level, Level::Degraded);
        let is_of_tree = matches!(warning, Warning::SequenceHigh | Warning::ListLong | Warning::ValueLarge);
        let source = if is_of_tree { "" } else { "server 1 reports that " };
        assert_eq!(verdict.reasons, [format!("{source}{}", warning.reason())]);
        assert_eq!(verdict.advice, [warning.remedy()]);
    }
    let full = |role| reported(Health { warnings: vec![Warning::ConnectionsFull], ..with(role, State::Serving) });
    let shared = of_members(&[full(Leading), serving(Following), full(Following)]);
    assert!(shared.reasons[0].starts_with("each of server 1 and server 3 reports that it has"), "{shared:?}");
    let mut seen = seen(&[leader(Warning::FollowerLagging), serving(Following)]);
    seen[1].lag = Some(LAG_MAX + 1);
    assert_eq!(judge(Scope::Ensemble(Some(&membership(2))), &seen).reasons, ["server 2 lags behind the leader"]);
}

#[test]
fn the_verdict_repeats_why_a_member_waits_unless_an_election_ends_the_wait() {
    let waiting = |wait| {
        let (cause, reason, remedy) = (Cause::Unknown, "it is odd".to_owned(), "Mend it.".to_owned());
        let explanation = Some(Explanation { wait, cause, reason, remedy });
        let diagnosis = Some(Diagnosis { trust: Trust::Recovering, waits_for: Vec::new(), explanation });
        reported(Health { diagnosis, ..Health::new(State::Electing) })
    };
    for second in [looking(), Err(Refused)] {
        let text = |wait| {
            let verdict = of_members(&[waiting(wait), second.clone(), Err(Refused)]);
            format!("{} {}", verdict.headline, verdict.advice.join(" "))
        };
        let decision = text(Wait::Decision);
        assert!(decision.contains("Server 1 reports that it is odd. Mend it."), "{decision}");
        assert!(!decision.contains("election"), "no election will help: {decision}");
        assert!(!text(Wait::Election).contains("odd"));
    }
}

#[test]
fn a_members_own_remedy_is_given_only_if_the_others_confirm_its_view() {
    let leader = |state| reported(with(Leading, state));
    let electing = |id| reported(waiting(id, None, trusted(Trust::Complete)));
    for first in [Trust::Complete, Trust::Empty].map(|trust| waiting(1, None, trusted(trust))) {
        for ([second, third], expected, is_certain) in [
            ([leader(State::Serving), serving(Following)], "The other members have a leader", true),
            ([leader(State::MemoryFull), Err(NoPort)], "The other members have a leader", true),
            ([Err(NoPort), Err(Silent)], "Change nothing", false),
            ([electing(2), electing(3)], "Enough voters are running", true),
            ([Err(Refused), Err(Refused)], first.remedy().unwrap(), true),
            ([leader(State::LeaseOverdue), Err(Refused)], first.remedy().unwrap(), true),
        ] {
            let verdict = of_members(&[reported(first.clone()), second, third]);
            let remedy = verdict.servers[0].remedy.as_ref().unwrap();
            assert!(remedy.starts_with(expected) && verdict.is_certain == is_certain, "{verdict:?}");
        }
        let full = reported(Health { warnings: vec![Warning::DiskFull], ..first });
        let verdict = of_members(&[full, leader(State::Serving), serving(Following)]);
        assert!(verdict.servers.iter().all(|server| server.remedy.is_none()), "{verdict:?}");
    }
}

#[test]
fn the_vote_of_apaches_server_counts_for_the_remedy() {
    let ours = reported(waiting(1, None, trusted(Trust::Complete)));
    let verdict = of_members(&[ours, reported(Health::new(State::NotServing)), Err(Refused)]);
    assert!(verdict.servers[0].remedy.as_ref().unwrap().starts_with("Enough voters are running"), "{verdict:?}");
}

#[test]
fn the_guide_has_the_page_that_the_advice_names() {
    let verdict = of_members(&[looking(), Err(Refused), Err(Refused)]);
    let title = verdict.advice.last().unwrap().split('"').nth(1).unwrap();
    assert!(include_str!("../../../guide/operate/lost-quorum.md").starts_with(&format!("# {title}\n")));
}

#[test]
fn a_member_can_stop_only_if_a_quorum_is_known_to_remain() {
    let warning = |warning| reported(Health { warnings: vec![warning], ..with(Following, State::Serving) });
    let follower = || serving(Following);
    for (answers, expected) in [
        (vec![serving(Leading), follower(), follower()], "yyy"),
        (vec![leader(3), follower(), Err(Refused)], "nny"),
        (vec![leader(3), follower(), Err(Silent)], "??y"),
        (vec![serving(Leading), follower(), Err(NoPort)], "??y"),
        (vec![leader(3), Err(NoPort), Err(NoPort)], "yyy"),
        (vec![serving(Leading), warning(Warning::ListLong), warning(Warning::DiskFull)], "nny"),
        (vec![serving(Leading), follower(), follower(), follower(), Err(Refused)], "yyyyy"),
        (vec![serving(Leading), follower(), warning(Warning::DataDamaged)], "yyn"),
        (vec![leader(2), follower(), serving(Standalone)], "nny"),
        (vec![serving(Leading), follower()], "nn"),
    ] {
        let answer = |id| match CanStop::of(&seen(&answers), &membership(answers.len()), ServerId(id)) {
            CanStop::Yes(_) => 'y',
            CanStop::No(_) => 'n',
            CanStop::Unknown(_) => '?',
        };
        assert_eq!((1..=answers.len() as i64).map(answer).collect::<String>(), expected, "{answers:?}");
    }
    let with_silent_address = [seen(&[leader(3), follower(), Err(NoPort)]), named(&[Err(Silent)])].concat();
    assert!(matches!(CanStop::of(&with_silent_address, &membership(3), ServerId(2)), CanStop::Unknown(_)));
}
