//! Tests each election rule on one server, with scripted notifications from its peers.

use super::*;

const MS: u64 = 1000;

fn at(ms: u64) -> Instant {
    Instant(ms * MS)
}

fn members(text: &str) -> Arc<Membership> {
    Arc::new(Membership::parse_text(text).unwrap())
}

/// Builds a configuration with `voters` participants, whose ids start at 1. The observers get the next ids.
fn plain(voters: i64, observers: i64) -> Arc<Membership> {
    let line = |id: i64| {
        let role = if id > voters { "observer" } else { "participant" };
        format!("server.{id}=h{id}:2888:3888:{role}\n")
    };
    members(&(1..=voters + observers).map(line).collect::<String>())
}

fn options(my_id: i64, membership: Arc<Membership>) -> Options {
    Options { decide_early: false, ..Options::new(ServerId(my_id), membership) }
}

/// The election state of server `my_id`, in an ensemble of three voters and one observer. The server has just started
/// an election with zxid 5 of epoch 1.
fn looking(my_id: i64) -> Election {
    started(options(my_id, plain(3, 1)))
}

fn started(options: Options) -> Election {
    let mut election = Election::new(options);
    election.start(at(0), Zxid::new(Epoch(1), 5), Epoch(1));
    election
}

/// Builds a notification that votes for `leader` in the election round `round`. The vote's zxid has epoch 1 and this
/// `counter`.
fn notification_of(state: ServerState, leader: i64, counter: u32, round: i64) -> Notification {
    Notification {
        state,
        leader: ServerId(leader),
        zxid: Zxid::new(Epoch(1), counter),
        election_epoch: round,
        peer_epoch: 1,
        version: 2,
        config: None,
    }
}

fn actions(election: &mut Election) -> Vec<ElectionAction> {
    election.check_invariants();
    std::iter::from_fn(|| election.poll()).collect()
}

/// Returns the notifications that the election has sent, each as (recipient, state, leader, round).
fn sent(election: &mut Election) -> Vec<(i64, ServerState, i64, i64)> {
    actions(election)
        .into_iter()
        .filter_map(|action| match action {
            ElectionAction::Send { to, notification: it } => Some((to.0, it.state, it.leader.0, it.election_epoch)),
            _ => None,
        })
        .collect()
}

fn outcome(election: &mut Election) -> Option<(i64, ServerState)> {
    election.try_decide_early();
    actions(election).into_iter().find_map(|action| match action {
        ElectionAction::Elected(outcome) => Some((outcome.leader.0, outcome.role)),
        _ => None,
    })
}

use ServerState::{Following, Leading, Looking, Observing};

#[test]
fn a_server_starts_by_sending_its_own_vote_to_all_voters() {
    let mut election = Election::new(options(1, plain(3, 1)));
    assert_eq!((election.timer(), election.poll()), (None, None));
    election.handle(at(0), ServerId(2), &notification_of(Looking, 2, 5, 1));
    assert_eq!(election.poll(), None, "an election sends nothing before it starts");

    election.start(at(0), Zxid::new(Epoch(1), 5), Epoch(1));
    let emitted = actions(&mut election);
    let expected = |to| ElectionAction::Send {
        to: ServerId(to),
        notification: Notification { config: Some(plain(3, 1).to_text()), ..notification_of(Looking, 1, 5, 1) },
    };
    assert_eq!(emitted, [expected(2), expected(3)]);
    assert_eq!(election.timer(), Some(at(200)));
}

#[test]
fn a_better_vote_is_adopted_and_broadcast_and_a_worse_one_is_not() {
    let mut election = looking(2);
    sent(&mut election);
    election.handle(at(1), ServerId(1), &notification_of(Looking, 1, 5, 1));
    assert_eq!(sent(&mut election), [(1, Looking, 2, 1)], "server 1 may have missed the first vote");
    election.handle(at(1), ServerId(1), &notification_of(Looking, 1, 5, 1));
    assert_eq!(sent(&mut election), [], "the vote is resent only once");
    election.handle(at(1), ServerId(3), &notification_of(Looking, 3, 5, 1));
    assert_eq!(sent(&mut election), [(1, Looking, 3, 1), (3, Looking, 3, 1)]);
    election.handle(at(2), ServerId(1), &notification_of(Looking, 1, 6, 1));
    assert_eq!(sent(&mut election), [(1, Looking, 1, 1), (3, Looking, 1, 1)]);
}

#[test]
fn a_quorum_decides_after_finalize_wait() {
    let mut election = looking(2);
    election.handle(at(10), ServerId(1), &notification_of(Looking, 2, 5, 1));
    assert_eq!(election.timer(), Some(at(210)));
    election.tick(at(209));
    assert_eq!(outcome(&mut election), None);
    election.tick(at(210));
    assert_eq!(outcome(&mut election), Some((2, Leading)));
    assert_eq!((election.state(), election.timer()), (Leading, None));
}

/// A better vote that arrives during `finalizeWait` cancels the pending decision.
#[test]
fn a_better_vote_during_finalize_wait_cancels_the_decision() {
    let mut election = looking(2);
    election.handle(at(10), ServerId(1), &notification_of(Looking, 2, 5, 1));
    election.handle(at(209), ServerId(3), &notification_of(Looking, 3, 5, 1));
    election.tick(at(210));
    assert_eq!(outcome(&mut election), None, "candidate 3 restarts finalizeWait");
    assert_eq!(election.timer(), Some(at(409)));
    election.tick(at(409));
    assert_eq!(outcome(&mut election), Some((3, Following)));
}

#[test]
fn a_worse_vote_of_a_later_round_is_answered_only_after_finalize_wait() {
    let mut election = looking(2);
    election.handle(at(10), ServerId(1), &notification_of(Looking, 2, 5, 1));
    sent(&mut election);
    election.handle(at(100), ServerId(3), &notification_of(Looking, 3, 4, 2));
    assert_eq!((election.round, sent(&mut election)), (1, vec![]));
    election.tick(at(210));
    assert_eq!(sent(&mut election), [(1, Leading, 2, 1), (3, Leading, 2, 1)]);
}

/// When an election ends, the server must send the outcome to all voters. The reason is that it resends its last
/// message whenever a peer reconnects. If that message were an old vote, it could name a candidate that is not the
/// leader. A peer that has lost its data could then vote for that candidate.
#[test]
fn the_outcome_is_sent_to_all_voters() {
    let mut election = started(Options::new(ServerId(3), plain(3, 0)));
    assert_eq!(sent(&mut election), [(1, Looking, 3, 1), (2, Looking, 3, 1)]);
    election.handle(at(1), ServerId(1), &notification_of(Following, 2, 0, 1));
    election.handle(at(2), ServerId(2), &notification_of(Leading, 2, 0, 1));
    assert_eq!(outcome(&mut election), Some((2, Following)));
    let mut election = started(Options::new(ServerId(3), plain(3, 0)));
    election.handle(at(1), ServerId(1), &notification_of(Following, 2, 0, 1));
    election.handle(at(2), ServerId(2), &notification_of(Leading, 2, 0, 1));
    assert_eq!(sent(&mut election), [(1, Following, 2, 1), (2, Following, 2, 1)]);
}

#[test]
fn finalize_wait_is_skipped_once_every_reachable_voter_has_voted() {
    let early = || started(Options::new(ServerId(2), plain(3, 0)));
    // The election waits for server 3's vote until server 3 is reported as unreachable.
    let mut election = early();
    election.handle(at(10), ServerId(1), &notification_of(Looking, 2, 5, 1));
    assert_eq!(outcome(&mut election), None);
    election.disconnected(at(11), ServerId(3));
    assert_eq!(outcome(&mut election), Some((2, Leading)));

    let mut election = early();
    election.disconnected(at(0), ServerId(3));
    election.connected(at(1), ServerId(3));
    election.handle(at(10), ServerId(1), &notification_of(Looking, 2, 5, 1));
    assert_eq!(outcome(&mut election), None, "3 is back");
    election.handle(at(11), ServerId(3), &notification_of(Looking, 2, 5, 1));
    assert_eq!(outcome(&mut election), Some((2, Leading)));

    let mut election = early();
    election.handle(at(10), ServerId(1), &notification_of(Looking, 2, 5, 1));
    election.disconnected(at(11), ServerId(3));
    election.connected(at(11), ServerId(3));
    assert_eq!(outcome(&mut election), None, "3 was away for a moment only");

    // Votes of several rounds arrive at once. The server handles all of them before it decides.
    let mut election = early();
    election.disconnected(at(0), ServerId(3));
    election.handle(at(10), ServerId(1), &notification_of(Looking, 2, 5, 1));
    election.handle(at(10), ServerId(1), &notification_of(Looking, 1, 6, 2));
    assert_eq!(outcome(&mut election), Some((1, Following)), "in the second round");

    // If the candidate itself is unreachable, the election does not end early. It waits the full 200 ms for a better
    // vote.
    let mut election = early();
    election.handle(at(10), ServerId(3), &notification_of(Looking, 3, 5, 1));
    election.disconnected(at(11), ServerId(3));
    election.handle(at(12), ServerId(1), &notification_of(Looking, 3, 5, 1));
    assert_eq!((outcome(&mut election), election.timer()), (None, Some(at(210))));
}

#[test]
fn a_server_joins_a_later_round_and_reconsiders_its_own_vote() {
    let mut election = started(options(2, plain(5, 0)));
    election.handle(at(1), ServerId(3), &notification_of(Looking, 3, 5, 1));
    sent(&mut election);
    // Server 1 sends a vote for itself in round 7. This server (server 2) joins that round and drops its vote for
    // server 3. Server 2 is a better candidate than server 1, so server 2 votes for itself.
    election.handle(at(2), ServerId(1), &notification_of(Looking, 1, 5, 7));
    assert_eq!(election.round, 7);
    assert_eq!(sent(&mut election), [1, 3, 4, 5].map(|to| (to, Looking, 2, 7)));
    assert_eq!(election.votes.keys().map(|id| id.0).collect::<Vec<_>>(), [1, 2]);
    election.handle(at(3), ServerId(1), &notification_of(Looking, 3, 9, 8));
    assert_eq!(sent(&mut election), [1, 3, 4, 5].map(|to| (to, Looking, 3, 8)));
}

/// A voter that chooses another leader during `finalizeWait` no longer counts towards the quorum.
#[test]
fn a_quorum_lost_during_finalize_wait_elects_no_leader() {
    let mut election = started(options(3, plain(5, 0)));
    for from in [1, 2] {
        election.handle(at(1), ServerId(from), &notification_of(Looking, 3, 5, 1));
    }
    assert_eq!(election.timer(), Some(at(201)));
    election.handle(at(2), ServerId(1), &notification_of(Following, 4, 5, 1));
    assert_eq!(election.timer(), Some(at(200)), "only the resend timer is left");
    election.tick(at(201));
    assert_eq!(outcome(&mut election), None);
}

#[test]
fn a_vote_of_an_earlier_round_is_answered_but_not_counted() {
    let mut election = looking(2);
    election.handle(at(1), ServerId(1), &notification_of(Looking, 1, 5, 7));
    sent(&mut election);
    election.handle(at(2), ServerId(3), &notification_of(Looking, 3, 9, 6));
    assert_eq!(sent(&mut election), [(3, Looking, 2, 7)]);
    assert!(!election.votes.contains_key(&ServerId(3)));
}

/// Two looking servers must not answer each other forever, even if they stay in different election rounds. A voter
/// answers every looking non-voter, but never moves to the non-voter's round. If the non-voter is in a later round, it
/// answers the voter's outdated vote. Each answer could then provoke another.
#[test]
fn two_looking_servers_do_not_answer_each_other_forever() {
    let four = plain(4, 0);
    // The test has two cases. In the first, server 4 is an observer. In the second, it is joining, and only its own
    // configuration lists it as a voter.
    for (id, own) in [(4, plain(3, 1)), (4, four)] {
        let mut servers = [looking(1), started(options(id, own))];
        servers[1].start(at(1), Zxid::new(Epoch(1), 5), Epoch(1));
        let mut answers = 0;
        loop {
            let [voter, other] = &mut servers;
            let (from_voter, from_other) = (actions(voter), actions(other));
            let before = answers;
            for action in from_voter {
                if let ElectionAction::Send { to, notification } = action
                    && to == ServerId(id)
                {
                    other.handle(at(2), ServerId(1), &notification);
                    answers += 1;
                }
            }
            for action in from_other {
                if let ElectionAction::Send { to: ServerId(1), notification } = action {
                    voter.handle(at(2), ServerId(id), &notification);
                    answers += 1;
                }
            }
            assert!(answers < 8, "they answer each other without end");
            if answers == before {
                break;
            }
        }
        assert!(answers >= 2, "the voter answers");
    }
}

#[test]
fn a_lagging_peer_is_answered_again_after_a_new_round_or_reconnect() {
    let mut election = looking(2);
    election.start(at(1), Zxid::new(Epoch(1), 5), Epoch(1));
    election.start(at(2), Zxid::new(Epoch(1), 5), Epoch(1));
    let mut send = |round| {
        sent(&mut election);
        election.handle(at(3), ServerId(1), &notification_of(Looking, 1, 5, round));
        sent(&mut election).len()
    };
    assert_eq!([send(1), send(1), send(2)], [1, 0, 1], "a peer is answered once per round");
    sent(&mut election);
    election.disconnected(at(4), ServerId(1));
    election.connected(at(4), ServerId(1));
    sent(&mut election);
    election.handle(at(5), ServerId(1), &notification_of(Looking, 1, 5, 2));
    assert_eq!(sent(&mut election), [(1, Looking, 2, 3)], "the peer may have restarted");
}

#[test]
fn abstaining_cancels_a_pending_decision() {
    let mut election = started(Options { decide_early: true, ..options(1, plain(1, 0)) });
    election.withdraw();
    assert!(!election.try_decide_early());
    assert_eq!((election.timer(), election.poll()), (None, None));
}

#[test]
fn a_server_that_lost_its_data_counts_no_votes_and_its_vote_is_ignored_2325() {
    let mut election = Election::new(options(2, plain(3, 0)));
    election.start(at(0), Zxid(-1), Epoch(0));
    for from in [1, 3] {
        election.handle(at(1), ServerId(from), &notification_of(Looking, 3, 5, 1));
    }
    assert!(election.votes.is_empty());
    assert_eq!(election.timer(), Some(at(200)), "no quorum, so only the resend timer is set");
    // The server may still join a leader that the others follow.
    election.handle(at(2), ServerId(1), &notification_of(Following, 3, 5, 1));
    election.handle(at(2), ServerId(3), &notification_of(Leading, 3, 5, 1));
    assert_eq!(outcome(&mut election), Some((3, Following)));

    let mut election = looking(2);
    let lost = Notification { zxid: Zxid(-1), peer_epoch: 9, ..notification_of(Looking, 3, 0, 5) };
    election.handle(at(1), ServerId(3), &lost);
    assert_eq!((election.round, election.vote().leader), (1, ServerId(2)));
}

#[test]
fn a_candidate_or_sender_that_may_not_vote_does_not_count() {
    let mut election = looking(2);
    sent(&mut election);
    // Server 4 is an observer and server 9 is unknown. This server answers both with its vote.
    for from in [4, 9] {
        let observer =
            Notification { leader: ServerId(i64::MIN), zxid: Zxid(i64::MIN), ..notification_of(Looking, 0, 0, 50) };
        election.handle(at(1), ServerId(from), &observer);
        assert_eq!(sent(&mut election), [(from, Looking, 2, 1)]);
        election.handle(at(1), ServerId(from), &notification_of(Leading, 4, 5, 1));
        assert_eq!(sent(&mut election), [], "only looking peers are answered");
    }
    election.handle(at(1), ServerId(3), &notification_of(Looking, 4, 900, 50));
    assert_eq!((election.round, election.vote().leader), (1, ServerId(2)));
    election.handle(at(1), ServerId(2), &notification_of(Looking, 3, 900, 50));
    assert_eq!(election.round, 1, "a server ignores notifications with its own id");
    election.handle(at(1), ServerId(3), &notification_of(Observing, 3, 900, 50));
    assert_eq!(election.round, 1);
}

#[test]
fn weight_0_cannot_be_elected() {
    let text = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\ngroup.1=1:2:3\nweight.3=0";
    let mut election = started(options(2, members(text)));
    election.handle(at(1), ServerId(3), &notification_of(Looking, 3, 900, 1));
    assert_eq!(election.vote().leader, ServerId(2));
    // Server 3's vote adds no weight. Servers 2 and 3 together hold only half of the weight, which is not a quorum.
    election.handle(at(1), ServerId(3), &notification_of(Looking, 2, 5, 1));
    assert_eq!(election.timer(), Some(at(200)));
    election.handle(at(1), ServerId(1), &notification_of(Looking, 2, 5, 1));
    assert_eq!(election.timer(), Some(at(201)));
    election.tick(at(201));
    assert_eq!(outcome(&mut election), Some((2, Leading)));
}

#[test]
fn an_observer_votes_for_nobody_and_follows_the_quorum() {
    let mut election = looking(4);
    let first = actions(&mut election);
    let ElectionAction::Send { notification, .. } = &first[0] else { panic!("{first:?}") };
    assert_eq!(first.len(), 3);
    assert_eq!((notification.leader.0, notification.zxid.0, notification.peer_epoch), (i64::MIN, i64::MIN, i64::MIN));
    election.handle(at(1), ServerId(1), &notification_of(Following, 3, 5, 6));
    election.handle(at(1), ServerId(3), &notification_of(Leading, 3, 5, 6));
    assert_eq!(outcome(&mut election), Some((3, Observing)));
    assert_eq!((election.state(), election.round), (Observing, 6));
    // The observer also accepts a leader chosen by a quorum of looking servers. Its own vote does not count.
    let mut election = looking(4);
    for (from, ms) in [(1, 1), (2, 2)] {
        election.handle(at(ms), ServerId(from), &notification_of(Looking, 2, 5, 1));
    }
    election.tick(at(202));
    assert_eq!(outcome(&mut election), Some((2, Observing)));
}

#[test]
fn only_a_voter_knows_that_no_quorum_can_be_reached() {
    for (my_id, can_reach) in [(1, false), (4, true)] {
        let mut election = looking(my_id);
        [2, 3].into_iter().for_each(|peer| election.disconnected(at(1), ServerId(peer)));
        assert_eq!(election.can_reach_quorum(), can_reach);
    }
}

#[test]
fn a_server_that_has_decided_answers_looking_peers() {
    for (my_id, role) in [(3, Leading), (2, Following), (4, Observing)] {
        let mut election = looking(my_id);
        for from in [1, 2, 3].into_iter().filter(|id| *id != my_id) {
            election.handle(at(1), ServerId(from), &notification_of(Looking, 3, 5, 1));
        }
        election.tick(at(300));
        assert_eq!(outcome(&mut election), Some((3, role)));
        election.handle(at(400), ServerId(1), &notification_of(Looking, 1, 900, 44));
        assert_eq!(sent(&mut election), [(1, role, 3, 1)]);
        election.handle(at(400), ServerId(9), &notification_of(Looking, 1, 900, 44));
        assert_eq!(sent(&mut election), [(9, role, 3, 1)]);
        election.handle(at(401), ServerId(1), &notification_of(Following, 1, 900, 44));
        assert_eq!((sent(&mut election), election.round), (vec![], 1));
    }
}

#[test]
fn joining_needs_a_quorum_and_the_leaders_own_confirmation() {
    // There are 5 voters. Server 1 is looking in round 1, and the others chose their leader in round 9.
    let mut election = started(options(1, plain(5, 0)));
    for from in [2, 3, 4] {
        election.handle(at(1), ServerId(from), &notification_of(Following, 5, 9, 9));
        assert_eq!(outcome(&mut election), None, "server 5 has not confirmed that it leads");
    }
    election.handle(at(1), ServerId(5), &notification_of(Following, 5, 9, 9));
    assert_eq!(outcome(&mut election), None, "5 follows");
    election.handle(at(1), ServerId(5), &notification_of(Leading, 5, 9, 9));
    assert_eq!(outcome(&mut election), Some((5, Following)));
    assert_eq!(election.round, 9);

    // The leader's own claim is not enough without a quorum.
    let mut election = started(options(1, plain(5, 0)));
    election.handle(at(1), ServerId(5), &notification_of(Leading, 5, 9, 9));
    election.handle(at(1), ServerId(4), &notification_of(Following, 5, 9, 9));
    assert_eq!(outcome(&mut election), None);
}

/// Votes of the same round count together, whether their senders are still looking for a leader or have decided.
#[test]
fn looking_and_decided_votes_of_the_same_round_count_together() {
    let mut election = started(options(1, plain(5, 0)));
    election.handle(at(1), ServerId(2), &notification_of(Looking, 5, 9, 1));
    election.handle(at(1), ServerId(5), &notification_of(Leading, 5, 9, 1));
    // Servers 2 and 5 vote for server 5, and this server (id 1) has adopted that vote. Three of five votes are a
    // quorum, so server 5 leads.
    assert_eq!(outcome(&mut election), Some((5, Following)));
}

/// A server that starts late must recognize an existing quorum, even if the votes of its members differ. Followers may
/// have joined their leader in different rounds and with different zxids. They still count as one quorum, because they
/// all report the leader's established epoch (ZOOKEEPER-1732, ZOOKEEPER-1805, ZOOKEEPER-1818).
#[test]
fn a_latecomer_joins_followers_of_different_rounds_1732_1805_1818() {
    let established = |state, zxid, round| Notification { peer_epoch: 7, ..notification_of(state, 3, zxid, round) };
    let mut election = looking(1);
    election.handle(at(1), ServerId(3), &established(Leading, 9, 4));
    election.handle(at(1), ServerId(2), &established(Following, 5, 6));
    assert_eq!(outcome(&mut election), Some((3, Following)));

    // This time server 2 still reports an old epoch, because it has not updated its vote. So it does not count towards
    // the quorum.
    let mut election = looking(1);
    election.handle(at(1), ServerId(3), &established(Leading, 9, 4));
    election.handle(at(1), ServerId(2), &notification_of(Following, 3, 5, 6));
    assert_eq!(outcome(&mut election), None);

    // An old release sends notifications without a format version. The election ignores the epoch in such a
    // notification, so the vote of server 2 now counts.
    let old = Notification { version: 0, ..notification_of(Following, 3, 5, 6) };
    election.handle(at(2), ServerId(2), &old);
    assert_eq!(outcome(&mut election), Some((3, Following)));
}

/// ZOOKEEPER-1732: once the leader is established, it and its followers report the leader's epoch in their votes.
#[test]
fn the_established_epoch_is_reported_1732() {
    let mut election = looking(3);
    election.established(Epoch(2));
    election.handle(at(1), ServerId(1), &notification_of(Looking, 3, 5, 1));
    election.tick(at(201));
    assert_eq!(election.vote().peer_epoch, 1);
    actions(&mut election);
    election.established(Epoch(2));
    assert_eq!(election.vote().peer_epoch, 2);
    // Every voter gets the epoch at once, because a peer that reconnects first receives the last message again.
    let epochs = actions(&mut election).into_iter().filter_map(|action| match action {
        ElectionAction::Send { to, notification } => Some((to.0, notification.peer_epoch)),
        _ => None,
    });
    assert_eq!(epochs.collect::<Vec<_>>(), [(1, 2), (2, 2)]);
    election.handle(at(400), ServerId(2), &notification_of(Looking, 2, 5, 3));
    let emitted = actions(&mut election);
    assert!(
        emitted
            .iter()
            .any(|it| matches!(it, ElectionAction::Send { notification, .. } if notification.peer_epoch == 2)),
        "{emitted:?}"
    );
    // A new election starts a new round with the values from disk.
    election.start(at(500), Zxid::new(Epoch(2), 1), Epoch(2));
    assert_eq!((election.round, election.vote().peer_epoch, election.state()), (2, 2, Looking));
}

/// A newly promoted voter has missed the notification that announced the established epoch.
#[test]
fn a_new_voter_is_told_the_established_epoch() {
    let mut election = looking(3);
    election.handle(at(1), ServerId(1), &notification_of(Looking, 3, 5, 1));
    election.tick(at(201));
    election.established(Epoch(2));
    actions(&mut election);
    let promoted = Arc::new(Membership { version: Zxid::new(Epoch(2), 1).0, ..Membership::clone(&plain(4, 0)) });
    election.set_membership(at(300), Configurations::new(plain(3, 1), Some(promoted.clone())));
    let is_news = |action: &ElectionAction| matches!(action, ElectionAction::Send { to: ServerId(4), notification } if notification.peer_epoch == 2);
    assert!(actions(&mut election).iter().any(is_news));
    election.set_membership(at(400), Configurations::new(promoted, None));
    assert_eq!(sent(&mut election), [], "the commit adds no voter");
}

#[test]
fn the_votes_of_proposed_voters_end_with_the_proposal() {
    let of_version =
        |voters, version| Arc::new(Membership { version, ..Membership::clone(&plain(voters, 5 - voters)) });
    let mut election = Election::new(options(4, of_version(3, 1)));
    election.set_membership(at(0), Configurations::new(of_version(3, 1), Some(of_version(5, 2))));
    election.start(at(0), Zxid::new(Epoch(1), 5), Epoch(1));
    election.handle(at(1), ServerId(5), &notification_of(Looking, 1, 5, 1));
    assert_eq!(election.votes.len(), 2);
    election.set_membership(at(2), Configurations::new(of_version(3, 3), None));
    assert!(election.votes.is_empty());
}

#[test]
fn a_server_leads_if_its_peers_follow_it_in_its_current_round() {
    let mut election = looking(3);
    for from in [1, 2] {
        election.handle(at(1), ServerId(from), &notification_of(Following, 3, 5, 9));
    }
    assert_eq!(outcome(&mut election), None, "the peers follow this server in a different round");
    for from in [1, 2] {
        election.handle(at(1), ServerId(from), &notification_of(Following, 3, 5, 1));
    }
    assert_eq!(outcome(&mut election), Some((3, Leading)));
}

#[test]
fn a_vote_is_resent_with_exponential_backoff() {
    let mut election = looking(2);
    sent(&mut election);
    let mut now = 0;
    let mut waits = Vec::new();
    for _ in 0..11 {
        let Some(next) = election.timer() else { panic!("a looking server must have a timer") };
        waits.push(next.as_millis() - now);
        now = next.as_millis();
        election.tick(next);
        assert_eq!(sent(&mut election).len(), 2);
    }
    assert_eq!(waits, [200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 51_200, 60_000, 60_000]);
    // A new election resets the resend backoff.
    election.start(at(now), Zxid(5), Epoch(1));
    assert_eq!(election.timer(), Some(at(now + 200)));
}

#[test]
fn an_observer_keeps_asking_while_the_voters_are_looking() {
    let mut election = looking(4);
    for _ in 0..12 {
        let now = election.timer().unwrap();
        election.tick(now);
        assert_eq!(sent(&mut election).len(), 3);
        election.handle(now, ServerId(1), &notification_of(Looking, 1, 5, 0));
        assert!(election.timer().unwrap() <= now + RESEND_DELAY_MAX);
    }
}

/// A server must resend its vote soon after a peer reports that there is a leader. During a long election, the interval
/// between resends grows to a minute. With that interval, the server would keep waiting although a leader already
/// exists. A mixed-ensemble test found this delay in an observer.
#[test]
fn a_server_resends_its_vote_soon_after_a_peer_reports_a_leader() {
    let mut election = looking(1);
    while election.timer() < Some(at(100_000)) {
        let due = election.timer().unwrap();
        election.tick(due);
    }
    let now = at(52_000);
    election.handle(now, ServerId(2), &notification_of(Following, 3, 5, 7));
    assert_eq!(outcome(&mut election), None, "one follower is not a quorum");
    assert_eq!(election.timer(), Some(at(53_000)));
}

#[test]
fn the_newest_message_to_a_peer_replaces_the_queued_one() {
    let mut election = looking(1);
    election.handle(at(1), ServerId(2), &notification_of(Looking, 2, 5, 1));
    election.handle(at(1), ServerId(3), &notification_of(Looking, 3, 5, 1));
    assert_eq!(sent(&mut election), [(2, Looking, 3, 1), (3, Looking, 3, 1)]);
    for unknown in 0..2 * SENDS_MAX as i64 {
        election.handle(at(2), ServerId(1000 + unknown), &notification_of(Looking, 3, 5, 1));
    }
    assert_eq!(sent(&mut election).len(), SENDS_MAX);
}

#[test]
fn the_vote_is_resent_when_a_voter_reconnects() {
    let mut election = looking(1);
    sent(&mut election);
    election.connected(at(1), ServerId(3));
    assert_eq!(sent(&mut election), [(3, Looking, 1, 1)]);
    election.connected(at(1), ServerId(4));
    assert_eq!(sent(&mut election), []);
}

#[test]
fn a_single_voter_elects_itself() {
    let mut election = started(options(1, plain(1, 0)));
    assert_eq!(election.timer(), Some(at(200)));
    election.tick(at(200));
    assert_eq!(outcome(&mut election), Some((1, Leading)));
    let mut election = started(Options::new(ServerId(1), plain(1, 0)));
    assert_eq!(outcome(&mut election), Some((1, Leading)));
}

#[test]
fn zk3829_zk2212_a_newer_configuration_is_adopted_only_while_looking_and_only_with_reconfig() {
    let newer = |text: &str| Notification { config: Some(text.to_owned()), ..notification_of(Looking, 3, 9, 4) };
    let four = "server.1=h1:2888:3888\nserver.2=h2:2888:3888\nserver.3=h3:2888:3888\nserver.5=h5:2888:3888\nversion=9";
    let seen = |election: &mut Election| {
        actions(election).into_iter().any(|it| matches!(it, ElectionAction::MembershipSeen(_)))
    };

    // ZOOKEEPER-3829: a vote carries a newer configuration while reconfig is disabled. The server ignores that
    // configuration, but still counts the vote.
    let mut election = looking(1);
    election.handle(at(1), ServerId(3), &newer(four));
    assert!(!seen(&mut election));
    assert_eq!((election.round, election.membership().version), (4, 0));

    let with_reconfig = || started(Options { reconfig_enabled: true, ..options(1, plain(3, 1)) });
    let mut election = with_reconfig();
    sent(&mut election);
    election.handle(at(1), ServerId(3), &newer(four));
    let emitted = actions(&mut election);
    assert_eq!(emitted[0], ElectionAction::MembershipSeen(members(four)));
    // A new round starts among the new members. The vote that carried the configuration is dropped.
    assert_eq!((emitted.len(), election.round, election.membership().version), (4, 2, 9));
    election.handle(at(2), ServerId(5), &notification_of(Looking, 5, 9, 2));
    assert_eq!(election.vote().leader, ServerId(5));

    // If a vote carries a newer configuration with the same members, no new round starts, and the vote counts.
    let mut election = with_reconfig();
    let same = Membership { version: 9, ..(*plain(3, 1)).clone() };
    election.handle(at(1), ServerId(3), &newer(&same.to_text()));
    assert!(seen(&mut election));
    assert_eq!((election.round, election.membership().version), (4, 9));

    // An older or invalid configuration changes nothing.
    let mut election = with_reconfig();
    for text in [four.replace("version=9", "version=0"), "x".to_owned(), four.replace(":2888:", ":x:")] {
        election.handle(at(1), ServerId(3), &newer(&text));
        assert_eq!((seen(&mut election), election.round, election.membership().version), (false, 4, 0));
    }

    let mut election = with_reconfig();
    election.handle(at(1), ServerId(2), &notification_of(Looking, 1, 5, 1));
    election.tick(at(201));
    actions(&mut election);
    election.handle(at(300), ServerId(3), &newer(four));
    assert!(!seen(&mut election), "a server that has decided ignores configurations in votes");
}

/// A server must not adopt an implausibly high configuration version from a vote. Versions are zxids, and each new
/// configuration needs a higher one. If a server adopted the highest possible version, no leader could ever create
/// another configuration.
#[test]
fn a_configuration_with_an_implausible_version_is_not_adopted_from_a_vote() {
    let version = |epoch: u32| Zxid::new(Epoch(epoch), 1).0;
    let takes = |own: u32, version: i64| {
        let mut election = Election::new(Options { reconfig_enabled: true, ..options(1, plain(3, 1)) });
        election.start(at(0), Zxid::new(Epoch(own), 5), Epoch(own));
        let config = Some(Membership { version, ..(*plain(3, 1)).clone() }.to_text());
        election.handle(at(1), ServerId(3), &Notification { config, ..notification_of(Looking, 3, 9, 4) });
        election.membership().version == version
    };
    assert!(takes(1, version(1 + Epoch::LEAP_MAX)));
    assert!(!takes(1, version(2 + Epoch::LEAP_MAX)) && !takes(1, i64::MAX));
    assert!(takes(0, version(2 + Epoch::LEAP_MAX)), "a new server may join any ensemble");
}

#[test]
fn a_reconfiguration_of_an_abandoned_timeline_is_not_adopted_from_a_vote() {
    let (first, reconfigured) = (Zxid::new(Epoch(1), 0).0, Zxid::new(Epoch(2), 7).0);
    let of_version = |version| Membership { version, ..(*plain(3, 1)).clone() };
    for (last, own, proposed, state, is_adopted, case) in [
        (3, first, None, Looking, false, "its history lacks the reconfiguration"),
        (2, first, None, Looking, true, "epoch 3 may have failed, and a later leader may complete the proposal"),
        (3, first, Some(reconfigured), Looking, true, "it has missed only the activation"),
        (3, 0, None, Looking, true, "its list is hand-written"),
        (3, first, None, Following, true, "the sender has a leader"),
    ] {
        let mut election = Election::new(Options { reconfig_enabled: true, ..options(1, plain(3, 1)) });
        election.set_membership(
            at(0),
            Configurations::new(of_version(own).into(), proposed.map(|version| of_version(version).into())),
        );
        election.start(at(0), Zxid::new(Epoch(last), 5), Epoch(3));
        let config = Some(of_version(reconfigured).to_text());
        election.handle(at(1), ServerId(3), &Notification { config, ..notification_of(state, 3, 9, 4) });
        assert_eq!(election.membership().version == reconfigured, is_adopted, "{case}");
    }
}

/// If a quorum reports the leader's epoch, the outcome of the election includes that epoch. After a long absence, a
/// member's epoch may be far below the leader's. The member accepts such a jump only if a quorum has reported the
/// leader's epoch.
#[test]
fn the_leaders_epoch_is_known_if_a_quorum_reports_it() {
    let reported = |votes: &[(i64, ServerState, i64, i32)]| {
        let mut election = started(options(1, plain(3, 0)));
        for (from, state, peer_epoch, version) in votes {
            let vote = Notification { peer_epoch: *peer_epoch, version: *version, ..notification_of(*state, 3, 9, 1) };
            election.handle(at(1), ServerId(*from), &vote);
        }
        election.tick(at(500));
        let elected = actions(&mut election).into_iter().find_map(|action| match action {
            ElectionAction::Elected(outcome) => Some(outcome.reported_epoch),
            _ => None,
        });
        elected.expect("a leader is elected")
    };
    assert_eq!(reported(&[(2, Following, 70_000, 2), (3, Leading, 70_000, 2)]), Epoch(70_000));
    assert_eq!(reported(&[(2, Following, 7, 2), (3, Leading, 70_000, 0)]), Epoch(7), "the lowest counts");
    assert_eq!(reported(&[(2, Looking, 70_000, 2), (3, Looking, 70_000, 2)]), Epoch(0), "a candidate has no epoch yet");
}

#[test]
fn an_election_needs_both_quorums_until_the_proposed_configuration_commits() {
    let next = members("server.1=h1:2888:3888\nserver.4=h4:2888:3888\nserver.5=h5:2888:3888\nversion=9");
    let mut election = started(options(1, plain(3, 0)));
    election.set_membership(at(0), Configurations::new(plain(3, 0), Some(Arc::clone(&next))));
    assert_eq!(election.round, 1, "the members that count are the same");
    election.handle(at(1), ServerId(2), &notification_of(Looking, 1, 5, 1));
    assert_eq!(election.timer(), Some(at(200)), "no quorum of the next configuration");
    election.handle(at(2), ServerId(4), &notification_of(Looking, 1, 5, 1));
    assert_eq!(election.timer(), Some(at(202)));
    election.tick(at(202));
    assert_eq!(outcome(&mut election), Some((1, Leading)));

    // Once the configuration is committed, the old members no longer count.
    let mut election = started(options(1, plain(3, 0)));
    election.set_membership(at(1), Configurations::new(next, None));
    assert_eq!(election.round, 2);
    election.handle(at(2), ServerId(2), &notification_of(Looking, 1, 5, 2));
    assert!(!election.votes.contains_key(&ServerId(2)));
}

#[test]
fn no_round_number_is_too_large() {
    let mut election = looking(1);
    election.handle(at(1), ServerId(3), &notification_of(Looking, 3, 5, i64::MAX));
    assert_eq!(election.round, i64::MAX);
    election.start(at(2), Zxid(1), Epoch(1));
    election.handle(at(3), ServerId(3), &notification_of(Looking, 3, 5, i64::MAX));
    assert_eq!(election.round, i64::MAX);
}

#[test]
fn a_designated_leader_needs_no_election_unless_it_fails() {
    for (my_id, leader, role) in [(1, 3, Following), (3, 3, Leading), (4, 3, Observing)] {
        let mut election = looking(my_id);
        election.poll();
        actions(&mut election);
        election.designate(ServerId(leader), Zxid::new(Epoch(1), 9), Epoch(1));
        let outcome = actions(&mut election).into_iter().find_map(|action| match action {
            ElectionAction::Elected(outcome) => Some(outcome),
            _ => None,
        });
        let outcome = outcome.expect("the election is decided");
        assert_eq!((outcome.leader, outcome.role, outcome.vote.zxid), (ServerId(leader), role, Zxid::new(Epoch(1), 9)));
        // The reply to a looking peer carries this server's new role and the leader's established epoch.
        election.established(Epoch(2));
        actions(&mut election);
        let other = if my_id == 1 { 2 } else { 1 };
        election.handle(at(0), ServerId(other), &notification_of(Looking, other, 5, 1));
        assert_eq!(sent(&mut election), [(other, role, leader, 1)]);
        assert_eq!(election.vote().peer_epoch, 2);
        // If the designated leader fails to establish its epoch, a normal election begins.
        election.start(at(0), Zxid::new(Epoch(1), 9), Epoch(1));
        assert_eq!((election.state(), election.round), (Looking, 2));
    }
}

#[test]
fn both_configurations_decide_while_one_is_proposed() {
    let mut election = looking(1);
    let next = members("server.1=h1:2888:3888\nserver.4=h4:2888:3888\nserver.5=h5:2888:3888\nversion=100000005");
    election.set_membership(at(0), Configurations::new(plain(3, 1), Some(next)));
    actions(&mut election);
    // Servers 3 and 1 are a quorum of the committed configuration, but not of the proposed one.
    election.handle(at(1), ServerId(3), &notification_of(Looking, 3, 5, 1));
    let is_decided =
        |election: &mut Election| actions(election).iter().any(|one| matches!(one, ElectionAction::Elected(_)));
    election.tick(at(300));
    assert!(!is_decided(&mut election));
    election.handle(at(301), ServerId(4), &notification_of(Looking, 3, 5, 1));
    election.tick(at(301));
    election.tick(at(600));
    assert!(is_decided(&mut election));
}

/// The leader cannot complete its quorum of the proposed configuration without this server (seed 332 of the simulator).
#[test]
fn a_quorum_of_one_configuration_is_enough_to_join_a_leader() {
    let mut election = looking(1);
    let next = members("server.1=h1:2888:3888\nserver.3=h3:2888:3888\nversion=100000005");
    election.set_membership(at(0), Configurations::new(plain(3, 1), Some(next)));
    election.handle(at(1), ServerId(2), &notification_of(Following, 3, 5, 7));
    election.handle(at(2), ServerId(3), &notification_of(Leading, 3, 5, 7));
    assert_eq!(outcome(&mut election), Some((3, Following)));
}

#[test]
#[should_panic = "round 1 counts"]
fn a_vote_of_another_round_breaks_an_invariant() {
    let mut election = looking(1);
    election.votes.insert(ServerId(2), Vote::of(&notification_of(Looking, 1, 5, 0)));
    election.check_invariants();
}

/// Starts the election on server `my_id`, in an ensemble that is growing from one member to two.
///
/// The two servers depend on each other. Server 1 needs server 2's vote for a quorum of the proposed configuration.
/// Server 2 is not a voter in the committed configuration, so it has no candidate until it receives server 1's vote.
fn growing(my_id: i64) -> Election {
    let (one, two) =
        ("server.1=h1:2888:3888\nversion=100000000", "server.1=h1:2888:3888\nserver.2=h2:2888:3888\nversion=100000002");
    let mut election = Election::new(options(my_id, members(one)));
    election.set_membership(at(0), Configurations::new(members(one), Some(members(two))));
    election.start(at(0), Zxid::new(Epoch(1), 5), Epoch(1));
    actions(&mut election);
    election
}

#[test]
fn joins_the_later_round_of_a_voter_without_a_candidate() {
    let mut election = growing(1);
    election.handle(at(1), ServerId(2), &notification_of(Looking, i64::MIN, 5, 7));
    assert_eq!(sent(&mut election), [(2, Looking, 1, 7)]);
    election.handle(at(2), ServerId(2), &notification_of(Looking, 1, 5, 7));
    election.tick(at(300));
    assert_eq!(outcome(&mut election), Some((1, Leading)));
}

/// A proposed configuration makes an observer a voter, but the observer does not know that yet. The server that
/// proposed the configuration must still count the observer's vote. Otherwise that server could not reach a quorum
/// (seed 947 of the simulator).
#[test]
fn an_observer_counts_if_the_proposed_configuration_gives_it_a_vote() {
    let mut observer = started(Options::new(ServerId(2), plain(1, 1)));
    actions(&mut observer);
    observer.handle(at(1), ServerId(1), &notification_of(Looking, 1, 5, 1));
    assert!(observer.try_decide_early());
    assert_eq!(sent(&mut observer), [(1, Observing, 1, 1)], "the observer sends its outcome instead of a vote");

    let mut election = Election::new(options(1, plain(1, 1)));
    election.set_membership(
        at(0),
        Configurations::new(plain(1, 1), Some(members("server.1=h1:1:2\nserver.2=h2:1:2\nversion=9"))),
    );
    election.start(at(0), Zxid::new(Epoch(1), 5), Epoch(1));
    election.handle(at(1), ServerId(2), &notification_of(Observing, 1, 5, 0));
    election.tick(at(201));
    assert_eq!(outcome(&mut election), None, "the observer's vote is from an earlier round");
    election.handle(at(202), ServerId(2), &notification_of(Observing, 1, 5, 1));
    election.tick(at(402));
    assert_eq!(outcome(&mut election), Some((1, Leading)));
}

/// A joining server must adopt the first candidate that it hears of, even one from an earlier election round. Otherwise
/// its votes name no candidate, and Apache servers drop such votes. An Apache server in the earlier round would then
/// never learn that a later round has begun.
#[test]
fn a_joining_server_adopts_the_first_candidate_even_of_an_earlier_round() {
    let mut election = growing(2);
    election.start(at(1), Zxid::new(Epoch(1), 5), Epoch(1));
    actions(&mut election);
    election.handle(at(2), ServerId(1), &notification_of(Looking, 1, 5, 1));
    assert_eq!(sent(&mut election), [(1, Looking, 1, 2)]);
}

/// A server that is joining the ensemble can have the longest history. Here the old leader proposed the reconfiguration
/// that adds the joining server, and the joining server logged it. The leader then crashed before it wrote the proposal
/// to its own log.
#[test]
fn a_joining_server_is_a_candidate_only_if_its_history_is_longer() {
    let mut election = growing(2);
    assert_eq!(election.vote().leader, ServerId(i64::MIN));
    election.handle(at(1), ServerId(1), &notification_of(Looking, 1, 4, 1));
    assert_eq!(sent(&mut election), [(1, Looking, 1, 1)], "server 1 may win without a new candidate");
    election.start(at(2), Zxid::new(Epoch(1), 5), Epoch(1));
    actions(&mut election);
    election.handle(at(3), ServerId(1), &notification_of(Looking, 1, 4, 2));
    assert_eq!(sent(&mut election), [(1, Looking, 2, 2)]);
    election.handle(at(4), ServerId(1), &notification_of(Looking, 2, 5, 2));
    election.tick(at(300));
    assert_eq!(outcome(&mut election), Some((2, Leading)));
}

/// A server must not wait forever for a candidate that cannot win. Here, server 1 votes for server 4, which is a voter
/// only in the proposed configuration. Voters that have not seen that configuration ignore server 4, so it may never
/// get a quorum. After a timeout, server 1 therefore starts a new round and votes for itself.
#[test]
fn a_candidate_of_the_proposed_configuration_is_given_up_without_a_quorum() {
    let mut election = looking(1);
    election.set_membership(
        at(0),
        Configurations::new(plain(3, 0), Some(members("server.1=h1:1:2\nserver.4=h4:1:2\nversion=300000000"))),
    );
    election.handle(at(1), ServerId(4), &notification_of(Looking, 4, 6, 2));
    assert_eq!((election.vote().leader, election.round), (ServerId(4), 2));
    election.tick(at(300));
    assert_eq!((election.vote().leader, election.round), (ServerId(1), 3));
}

/// The election state of a server that has no data and has just started. It listens to its peers before it votes.
fn empty(my_id: i64, voters: i64, knows_of_data: bool) -> Election {
    let mut election = Election::new(options(my_id, plain(voters, 0)));
    election.listen(at(0), Zxid::ZERO, [Epoch(0); 2], if knows_of_data { Trust::Recovering } else { Trust::Empty });
    election
}

/// The vote of a server without data. If `is_listening` is true, the server is still collecting the others' votes, and
/// its own vote must not count.
fn empty_notification(leader: i64, is_listening: bool) -> Notification {
    let (zxid, election_epoch) = if is_listening { (LOST, 0) } else { (Zxid::ZERO, 1) };
    Notification { zxid, election_epoch, peer_epoch: 0, ..notification_of(Looking, leader, 0, 1) }
}

fn candidate(election: &Election) -> (i64, Zxid) {
    (election.vote().leader.0, election.vote().zxid)
}

#[test]
fn an_empty_server_votes_when_a_quorum_reports_no_data() {
    for is_listening in [true, false] {
        let mut election = empty(1, 5, false);
        assert_eq!(candidate(&election), (1, LOST), "a listening server's vote does not count");
        sent(&mut election);
        election.handle(at(1), ServerId(2), &empty_notification(2, is_listening));
        assert_eq!(candidate(&election), (1, LOST), "two of five are no quorum");
        assert_eq!(sent(&mut election).len(), 1, "the listening server announces itself to the peer");
        election.handle(at(2), ServerId(2), &empty_notification(2, is_listening));
        assert_eq!(sent(&mut election), [], "listening servers must not answer each other forever");
        election.handle(at(3), ServerId(3), &empty_notification(3, is_listening));
        assert_eq!(candidate(&election), (1, LOST), "the others may start later, with data");
        sent(&mut election);
        let mut last = 0;
        while candidate(&election) == (1, LOST) {
            let due = election.timer().expect("a looking server has a timer").0 / MS;
            assert!(due > last && due <= 2003, "{due}");
            election.tick(at(due));
            last = due;
        }
        assert_eq!((last, candidate(&election)), (2003, (1, Zxid::ZERO)));
        assert_eq!(sent(&mut election).len(), 4, "the vote is sent to all voters");
    }
}

/// A server without data must not suspect data loss just because there has already been a leader. That leader may have
/// written nothing.
///
/// In this test, server 2 was the first leader of a new ensemble, and steps down before any write. Server 3 is down.
/// Server 1 has no data, so it collects the other servers' votes before it casts its own.
///
/// Server 1 sees the epoch of server 2 in those votes, but no transactions. It must then vote without waiting for
/// server 3 to return.
#[test]
fn a_leader_that_wrote_nothing_is_not_evidence_of_lost_data() {
    let mut election = Election::new(options(1, plain(3, 0)));
    election.listen(at(0), Zxid::ZERO, [Epoch(0), Epoch(1)], Trust::Empty);
    for (state, peer_epoch) in [(Leading, 0), (Looking, 1)] {
        let vote = Notification { zxid: Zxid::ZERO, election_epoch: 1, peer_epoch, ..notification_of(state, 2, 0, 1) };
        election.handle(at(1), ServerId(2), &vote);
        assert!(!election.is_recovering(), "{state:?}");
    }
    election.tick(at(2001));
    assert_ne!(candidate(&election).1, LOST, "two of three are enough");
    let mut election = empty(1, 3, false);
    election.handle(at(1), ServerId(2), &notification_of(Looking, 2, 5, 1));
    election.disconnected(at(2), ServerId(2));
    election.handle(at(3), ServerId(3), &empty_notification(3, true));
    election.tick(at(9000));
    assert!(election.is_recovering() && candidate(&election).1 == LOST, "a history is not forgotten");
}

#[test]
fn empty_servers_vote_for_a_former_standalone_server_with_data() {
    let mut election = empty(1, 3, false);
    let alone = Notification { zxid: Zxid(0x65), peer_epoch: 0, ..notification_of(Looking, 2, 0, 1) };
    election.handle(at(1), ServerId(2), &alone);
    election.handle(at(1), ServerId(3), &empty_notification(3, true));
    assert_eq!(candidate(&election), (2, Zxid(0x65)), "all have answered, and only server 2 has data");
    election.handle(at(2), ServerId(2), &Notification { election_epoch: election.round, ..alone });
    assert_eq!(candidate(&election), (2, Zxid(0x65)), "server 2 has the best history");
}

#[test]
fn zookeeper_2325_a_wiped_server_elects_no_leader_that_may_lack_its_lost_writes() {
    let mut election = empty(1, 3, false);
    election.handle(at(1), ServerId(2), &notification_of(Looking, 2, 5, 1));
    assert_eq!(candidate(&election), (1, LOST));
    // The answer of server 2 no longer counts after it disconnects.
    election.disconnected(at(2), ServerId(2));
    election.handle(at(3), ServerId(3), &notification_of(Looking, 3, 9, 1));
    assert_eq!(candidate(&election), (1, LOST));
    election.handle(at(4), ServerId(2), &notification_of(Looking, 2, 5, 1));
    assert_eq!(candidate(&election).0, 3, "all have answered, so the best history gets the vote");
    // Even in a later round, the server does not switch its vote to a candidate with a shorter history.
    let round = election.round;
    election.handle(at(5), ServerId(2), &notification_of(Looking, 2, 5, round + 4));
    assert_eq!((candidate(&election).0, election.round), (3, round + 4));
    election.handle(at(6), ServerId(2), &notification_of(Looking, 2, 10, round + 4));
    assert_eq!(candidate(&election).0, 2, "a longer history gets the vote");
}

#[test]
fn a_wiped_server_follows_an_existing_leader() {
    let mut election = empty(1, 3, false);
    election.handle(at(1), ServerId(2), &notification_of(Following, 3, 5, 4));
    assert_eq!(outcome(&mut election), None);
    election.handle(at(2), ServerId(3), &notification_of(Leading, 3, 5, 4));
    assert_eq!(outcome(&mut election), Some((3, Following)));
    election.handle(at(3), ServerId(2), &notification_of(Looking, 2, 5, 5));
    assert_eq!(sent(&mut election), [(2, Following, 3, 4)], "the follower now answers looking peers");
}

#[test]
fn an_empty_server_that_knows_data_existed_waits_for_all_voters() {
    let mut election = empty(1, 3, true);
    election.handle(at(1), ServerId(2), &empty_notification(2, true));
    assert_eq!(candidate(&election), (1, LOST));
    election.handle(at(3), ServerId(3), &empty_notification(3, true));
    assert_eq!(candidate(&election), (1, Zxid::ZERO), "no server has data");
}

#[test]
fn a_wiped_server_answers_a_vote_from_before_it_lost_its_disk() {
    let mut election = empty(1, 3, true);
    election.handle(at(1), ServerId(2), &notification_of(Looking, 1, 9, 1));
    assert_eq!(candidate(&election), (1, LOST));
    election.handle(at(2), ServerId(3), &notification_of(Looking, 1, 9, 1));
    assert_eq!(candidate(&election), (1, Zxid::new(Epoch(1), 9)), "discovery must end this candidacy");
}

#[test]
fn an_empty_single_voter_elects_itself() {
    let mut election = empty(1, 1, false);
    election.tick(at(200));
    assert_eq!(outcome(&mut election), Some((1, Leading)));
}

/// Server 4 lost its disk, including its dynamic configuration file. It restarts from an old zoo.cfg that does not list
/// it as a voter. It then receives a newer configuration in which it is a voter.
#[test]
fn a_wiped_server_that_becomes_a_voter_listens_first() {
    let newer =
        "server.1=h1:1:2\nserver.2=h2:1:2\nserver.3=h3:1:2\nserver.4=h4:1:2\nserver.5=h5:1:2\nversion=200000000";
    let mut election = Election::new(Options { reconfig_enabled: true, ..options(4, plain(3, 1)) });
    election.listen(at(0), Zxid::ZERO, [Epoch(0); 2], Trust::Empty);
    let vote = Notification { config: Some(members(newer).to_text()), ..notification_of(Looking, 1, 5, 1) };
    election.handle(at(1), ServerId(1), &vote);
    let round = election.round;
    election.handle(at(2), ServerId(1), &notification_of(Looking, 1, 5, round));
    election.handle(at(2), ServerId(2), &notification_of(Looking, 1, 5, round));
    election.tick(at(5000));
    assert_eq!(outcome(&mut election), None, "servers 3 and 5 may have longer histories");
    assert!(!election.votes.contains_key(&ServerId(4)));
    election.handle(at(5001), ServerId(3), &notification_of(Looking, 3, 9, round));
    assert_eq!(candidate(&election).0, 3, "three complete voters meet every quorum");
}

/// A newer configuration makes server 3 an observer while it listens.
#[test]
fn a_listening_server_starts_a_new_round_when_it_loses_its_vote() {
    let mut election = Election::new(Options { reconfig_enabled: true, ..options(3, plain(3, 0)) });
    election.listen(at(0), Zxid::ZERO, [Epoch(0); 2], Trust::Empty);
    let round = election.round;
    let config = Some(Membership { version: 9, ..(*plain(2, 1)).clone() }.to_text());
    election.handle(at(2), ServerId(1), &Notification { config, ..notification_of(Looking, 1, 5, 1) });
    assert_eq!((election.round, election.membership().version), (round + 1, 9));
    assert!(election.listening.is_none());
}

#[test]
fn an_empty_server_votes_once_the_complete_voters_meet_every_quorum() {
    let diverged = Notification { leader: NOBODY, zxid: LOST, ..notification_of(Looking, 3, 9, 0) };
    for (third, expected) in [(notification_of(Looking, 3, 9, 1), 3), (empty_notification(3, true), 1), (diverged, 1)] {
        let mut election = empty(1, 4, false);
        election.handle(at(1), ServerId(2), &notification_of(Looking, 2, 5, 1));
        assert_eq!(election.waits_for().collect::<Vec<_>>(), [ServerId(3), ServerId(4)]);
        election.handle(at(2), ServerId(3), &third);
        assert_eq!(candidate(&election).0, expected, "{third:?}");
    }
}

#[test]
fn empty_servers_start_no_new_ensemble_beside_a_diverged_one() {
    let mut election = empty(1, 3, false);
    election.handle(
        at(1),
        ServerId(3),
        &Notification { leader: NOBODY, zxid: LOST, ..notification_of(Looking, 3, 9, 0) },
    );
    election.handle(at(2), ServerId(2), &empty_notification(2, true));
    election.tick(at(9000));
    assert!(election.is_recovering() && candidate(&election).1 == LOST);
}

#[test]
fn an_avoided_candidate_gets_no_vote_until_the_time_is_over() {
    let mut election = Election::new(options(1, plain(3, 0)));
    election.avoid(ServerId(3), Avoidance::Unfit, at(150));
    election.start(at(0), Zxid::new(Epoch(1), 1), Epoch(1));
    election.handle(at(1), ServerId(3), &notification_of(Looking, 3, 9, 1));
    assert_eq!((candidate(&election).0, election.timer()), (1, Some(at(150))));
    election.tick(at(150));
    election.handle(at(151), ServerId(3), &notification_of(Looking, 3, 9, 2));
    assert_eq!((candidate(&election).0, election.round), (3, 2));
}

#[test]
fn a_server_that_has_joined_a_leader_avoids_nobody() {
    let mut election = Election::new(options(1, plain(3, 0)));
    election.avoid(ServerId(3), Avoidance::Unfit, at(20_000));
    election.established(Epoch(1));
    election.start(at(0), Zxid::new(Epoch(1), 1), Epoch(1));
    election.handle(at(1), ServerId(3), &notification_of(Looking, 3, 9, 1));
    assert_eq!(candidate(&election).0, 3);
}

#[test]
fn an_observer_avoids_no_candidate() {
    let mut election = Election::new(options(2, plain(1, 1)));
    election.avoid(ServerId(1), Avoidance::Unfit, at(1000));
    election.start(at(0), Zxid::new(Epoch(1), 1), Epoch(1));
    election.handle(at(1), ServerId(1), &notification_of(Looking, 1, 9, 1));
    election.tick(at(300));
    assert_eq!(outcome(&mut election), Some((1, Observing)));
}

#[test]
fn a_recovering_server_outvotes_an_avoided_candidate_only_with_a_better_history() {
    for (own, votes) in [(10, true), (8, false)] {
        let mut election = Election::new(options(2, plain(3, 0)));
        election.avoid(ServerId(1), Avoidance::Unfit, at(1000));
        election.listen(at(0), Zxid::new(Epoch(1), own), [Epoch(1); 2], Trust::Recovering);
        for from in [1, 3] {
            election.handle(at(1), ServerId(from), &notification_of(Looking, 1, 9, 1));
        }
        assert_eq!(election.vote().zxid, if votes { Zxid::new(Epoch(1), own) } else { LOST });
    }
}

#[test]
fn a_failure_with_one_candidate_extends_the_time_for_the_others() {
    let mut election = Election::new(options(1, plain(3, 0)));
    election.avoid(ServerId(3), Avoidance::Unfit, at(100));
    election.avoid(ServerId(2), Avoidance::Unfit, at(300));
    election.start(at(150), Zxid::new(Epoch(1), 1), Epoch(1));
    election.handle(at(151), ServerId(3), &notification_of(Looking, 3, 9, 1));
    assert_eq!((candidate(&election).0, election.timer()), (1, Some(at(300))));
}

#[test]
fn a_server_learns_that_its_chosen_leader_has_given_up() {
    let mut election = Election::new(options(1, plain(3, 0)));
    election.start(at(0), Zxid::new(Epoch(1), 1), Epoch(1));
    election.handle(at(1), ServerId(3), &notification_of(Looking, 3, 9, 1));
    election.tick(at(300));
    assert_eq!(outcome(&mut election), Some((3, Following)));
    // The sender, its candidate, that candidate's last zxid, and the round.
    let harmless = [(3, 3, 9, 1), (2, 3, 9, 2), (3, 2, 8, 1), (3, 2, 10, 0), (2, 2, 10, 1)].map(|vote| (vote, false));
    for ((from, leader, zxid, round), has_given_up) in
        harmless.into_iter().chain([((3, 3, 9, 2), true), ((3, 2, 10, 1), true)])
    {
        election.handle(at(301), ServerId(from), &notification_of(Looking, leader, zxid, round));
        let actions: Vec<_> = std::iter::from_fn(|| election.poll()).collect();
        assert_eq!(actions.contains(&ElectionAction::LeaderLooking), has_given_up, "{from} {round}");
    }
}

#[test]
fn an_observer_without_data_counts_the_votes_of_others() {
    let mut election = Election::new(options(4, plain(3, 1)));
    election.listen(at(0), Zxid::ZERO, [Epoch(0); 2], Trust::Empty);
    election.handle(at(1), ServerId(1), &notification_of(Looking, 2, 5, 1));
    election.handle(at(1), ServerId(2), &notification_of(Looking, 2, 5, 1));
    election.tick(at(300));
    assert_eq!(outcome(&mut election), Some((2, Observing)));
}

/// A server can have the best history although its data is marked as possibly incomplete. This happens if the server
/// crashed after receiving the leader's state, but before clearing that mark.
#[test]
fn a_server_with_possibly_incomplete_data_votes_for_itself_if_it_has_the_best_history() {
    let mut election = Election::new(options(1, plain(3, 0)));
    election.listen(at(0), Zxid::new(Epoch(1), 9), [Epoch(1); 2], Trust::Recovering);
    election.handle(at(1), ServerId(2), &notification_of(Looking, 2, 5, 1));
    election.handle(at(1), ServerId(3), &notification_of(Looking, 3, 7, 1));
    assert_eq!(candidate(&election), (1, Zxid::new(Epoch(1), 9)));
}
