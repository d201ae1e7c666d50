//! Tests how the leader handles a reconfiguration: which quorums it needs, and what happens when a learner joins or the
//! leader is removed.

use std::collections::BTreeSet;

use super::*;

/// Like [`options`], with reconfiguration enabled.
fn changing(last_seen: Option<&str>) -> Options {
    let last_seen = last_seen.map(|text| Arc::new(Membership::parse_text(text).unwrap()));
    Options { reconfig_enabled: true, ..proposing(last_seen) }
}

fn membership(text: &str, version: Zxid) -> Arc<Membership> {
    Arc::new(Membership { version: version.0, ..Membership::parse_text(text).unwrap() })
}

/// An established leader with server 2 on link A, server 3 on B and observer 4 on C.
fn leading() -> Leader {
    let mut leader = Leader::new(changing(None), NOW, Epoch(4), Epoch(4), zxid(4, 7));
    leader.link_opened(NOW, A);
    feed(&mut leader, A, follower_info(2, 4));
    leader.epochs_saved(NOW, EPOCH, Epoch(4));
    feed(&mut leader, A, ack_epoch(4, zxid(4, 7)));
    leader.epochs_saved(NOW, EPOCH, EPOCH);
    feed(&mut leader, A, ack(START));
    assert_eq!(leader.phase(), LeaderPhase::Established);
    feed(&mut leader, A, packet(PacketType::PING, START));
    feed(&mut leader, A, ack(START));
    join(&mut leader, B, follower_info(3, 4), zxid(4, 7), &history());
    join(&mut leader, C, info(PacketType::OBSERVERINFO, 4, 4), zxid(4, 7), &history());
    leader
}

/// Proposes the configuration `text` as the transaction with zxid (5, `counter`).
fn reconfigure(leader: &mut Leader, text: &str, counter: u32) -> Arc<Membership> {
    let made = membership(text, zxid(5, counter));
    leader.reconfigure(zxid(5, counter), made.clone());
    propose(leader, counter);
    actions(leader);
    made
}

fn activate(membership: &Arc<Membership>, designated: i64) -> LeaderAction {
    LeaderAction::Activate { membership: membership.clone(), designated: ServerId(designated) }
}

fn committed(counter: u32) -> LeaderAction {
    LeaderAction::Commit { through: zxid(5, counter) }
}

fn all_acknowledge(leader: &mut Leader, links: &[LinkId], counter: u32) -> Vec<LeaderAction> {
    leader.durable(zxid(5, counter));
    for link in links {
        leader.packet(NOW, *link, ack(zxid(5, counter)), &history());
    }
    actions(leader)
}

#[test]
fn zk1783_the_first_configuration_gets_the_epochs_version_when_it_is_established() {
    let mut leader = Leader::new(changing(None), NOW, Epoch(4), Epoch(4), zxid(4, 7));
    leader.link_opened(NOW, A);
    feed(&mut leader, A, follower_info(2, 4));
    leader.epochs_saved(NOW, EPOCH, Epoch(4));
    let caused = feed(&mut leader, A, ack_epoch(4, zxid(4, 7)));
    let Some(LeaderAction::Send { packet: new_leader, .. }) = caused.last() else { panic!("{caused:?}") };
    assert!(new_leader.data.as_ref().unwrap().ends_with(b"\nversion=500000000"));
    leader.epochs_saved(NOW, EPOCH, EPOCH);
    let established = membership("server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2:observer", START);
    assert_eq!(
        feed(&mut leader, A, ack(START)),
        [
            activate(&established, 1),
            LeaderAction::Established { epoch: EPOCH },
            sent(A, packet(PacketType::UPTODATE, Zxid(-1))),
            sent(A, packet(PacketType::PING, START)),
        ]
    );
    assert_eq!(leader.membership(), &established);
}

#[test]
fn a_pending_configuration_requires_quorums_of_both_configurations() {
    let text = "server.1=a:1:2\nserver.3=c:1:2\nserver.5=e:1:2\nversion=400000006";
    let mut leader = Leader::new(changing(Some(text)), NOW, Epoch(4), Epoch(4), zxid(4, 7));
    leader.link_opened(NOW, A);
    assert_eq!(feed(&mut leader, A, follower_info(2, 4)), [], "1 and 2 are no quorum of 1, 3, 5");
    leader.link_opened(NOW, B);
    assert_eq!(feed(&mut leader, B, follower_info(3, 4)).len(), 1);
}

#[test]
fn an_observer_with_a_pending_promotion_counts_towards_establishing_the_leader() {
    let text = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2\nversion=400000006";
    let mut leader = Leader::new(changing(Some(text)), NOW, Epoch(4), Epoch(4), zxid(4, 7));
    let learners = [(A, follower_info(2, 4)), (C, info(PacketType::OBSERVERINFO, 4, 4))];
    for (link, greeting) in learners {
        assert_eq!(leader.phase(), LeaderPhase::CollectingEpochs, "three of four are needed");
        leader.link_opened(NOW, link);
        feed(&mut leader, link, greeting);
    }
    leader.epochs_saved(NOW, EPOCH, Epoch(4));
    for link in [A, C] {
        feed(&mut leader, link, ack_epoch(4, zxid(4, 7)));
    }
    leader.epochs_saved(NOW, EPOCH, EPOCH);
    assert_eq!(kinds(&feed(&mut leader, A, ack(START)), C), [PacketType::DIFF, PacketType::NEWLEADER]);
    assert_eq!(leader.phase(), LeaderPhase::Synchronizing);
    let caused = feed(&mut leader, C, ack(START));
    assert_eq!(caused[0], activate(&Arc::new(Membership::parse_text(text).unwrap()), 1));
    assert_eq!(leader.phase(), LeaderPhase::Established);
    // The leader gives the observer time to reconnect as a follower.
    leader.tick(NOW + Duration::from_secs(1));
    leader.tick(NOW + Duration::from_secs(2));
    assert_eq!(leader.phase(), LeaderPhase::Established);
}

/// A voter that connects as an observer does not count towards the quorum that chooses the epoch.
#[test]
fn a_voter_that_connects_as_an_observer_does_not_count() {
    let mut leader = Leader::new(changing(None), NOW, Epoch(4), Epoch(4), zxid(4, 7));
    leader.link_opened(NOW, A);
    feed(&mut leader, A, info(PacketType::OBSERVERINFO, 2, 4));
    assert_eq!(leader.phase(), LeaderPhase::CollectingEpochs);
}

/// A configuration's version is a zxid, so it contains an epoch. The leader must choose a higher epoch than that one.
///
/// This matters when an operator wipes the data but keeps the configuration files. The version in those files still has
/// the high epoch from before the wipe. If the leader chose a lower epoch, every new configuration would look older
/// than the existing one and be ignored.
#[test]
fn the_new_epoch_exceeds_the_epoch_of_the_newest_configuration() {
    for (version, epoch) in [("900000003", 10), ("300000003", 5), ("7ffffffd00000000", 5), ("-5", 5)] {
        let text = format!("server.1=a:1:2\nserver.2=b:1:2\nversion={version}");
        let membership = Arc::new(Membership::parse_text(&text).unwrap());
        let leader = Leader::new(
            Options { configurations: Configurations::new(membership, None), ..changing(None) },
            NOW,
            Epoch(4),
            Epoch(4),
            zxid(4, 7),
        );
        assert_eq!(leader.epoch(), Epoch(epoch), "{version}");
    }
}

#[test]
fn zk1324_a_new_leader_completes_its_predecessors_reconfiguration() {
    let text = "server.1=a:1:2\nserver.2=b:1:2\nserver.5=e:1:2\nversion=400000006";
    let mut leader = Leader::new(changing(Some(text)), NOW, Epoch(4), Epoch(4), zxid(4, 7));
    leader.link_opened(NOW, A);
    feed(&mut leader, A, follower_info(2, 4));
    leader.epochs_saved(NOW, EPOCH, Epoch(4));
    let caused = feed(&mut leader, A, ack_epoch(4, zxid(4, 7)));
    let Some(LeaderAction::Send { packet: new_leader, .. }) = caused.last() else { panic!("{caused:?}") };
    assert!(new_leader.data.as_ref().unwrap().ends_with(b"\nversion=400000006"));
    leader.epochs_saved(NOW, EPOCH, EPOCH);
    let caused = feed(&mut leader, A, ack(START));
    assert_eq!(caused[0], activate(&Arc::new(Membership::parse_text(text).unwrap()), 1));
    assert_eq!(caused[1], LeaderAction::Established { epoch: EPOCH });
}

#[test]
fn a_new_leader_that_its_predecessor_removed_hands_over_at_once() {
    let text = "server.2=b:1:2\nserver.3=c:1:2\nversion=400000006";
    let mut leader = Leader::new(changing(Some(text)), NOW, Epoch(4), Epoch(4), zxid(4, 7));
    for (link, server) in [(A, 2), (B, 3)] {
        leader.link_opened(NOW, link);
        feed(&mut leader, link, follower_info(server, 4));
    }
    leader.epochs_saved(NOW, EPOCH, Epoch(4));
    for link in [A, B] {
        feed(&mut leader, link, ack_epoch(4, zxid(4, 7)));
    }
    leader.epochs_saved(NOW, EPOCH, EPOCH);
    assert_eq!(feed(&mut leader, A, ack(START)), [], "2 alone is no quorum of 2 and 3");
    let caused = feed(&mut leader, B, ack(START));
    assert_eq!(caused[0], activate(&Arc::new(Membership::parse_text(text).unwrap()), 2));
    let is_established = caused.iter().any(|action| matches!(action, LeaderAction::Established { .. }));
    assert!(!is_established, "a removed leader must not serve clients: {caused:?}");
    assert_eq!(kinds(&caused, A), [PacketType::UPTODATE], "UPTODATE activates the new configuration");
    lose_apache(&mut leader, A);
    assert_eq!(actions(&mut leader), []);
    leader.link_closed(B);
    assert!(steps_down(&actions(&mut leader), "another server leads"));
}

#[test]
fn a_reconfiguration_needs_both_quorums_and_earlier_proposals_only_the_old_one() {
    let mut leader = leading();
    propose(&mut leader, 1);
    let made = reconfigure(&mut leader, "server.1=a:1:2\nserver.4=d:1:2\nserver.5=e:1:2", 2);
    propose(&mut leader, 3);
    actions(&mut leader);
    // Servers 1, 2 and 3 acknowledge all three proposals. They are a quorum of the old configuration, but not of the
    // new one. Proposals 2 and 3 need both quorums, so only proposal 1 commits.
    let caused = all_acknowledge(&mut leader, &[A, B], 3);
    assert_eq!(caused.last(), Some(&committed(1)));
    assert_eq!(kinds(&caused, A), [PacketType::COMMIT]);
    // Server 5 joins. It has no vote in the old configuration, but has one in the new configuration.
    let d = LinkId(4);
    let mut history = history();
    history.epoch_started(EPOCH);
    history.push(Proposals::one(zxid(5, 1), &record((zxid(5, 1), 1))));
    join(&mut leader, d, follower_info(5, 4), zxid(4, 7), &history);
    let caused = all_acknowledge(&mut leader, &[d], 3);
    let to_1 = Bytes::from_static(&[0, 0, 0, 0, 0, 0, 0, 1]);
    let activates = QuorumPacket::with_data(PacketType::COMMITANDACTIVATE, zxid(5, 2), to_1.clone());
    assert!(caused.contains(&sent(A, activates.clone())) && caused.contains(&sent(d, activates)));
    let data = Bytes::from([&to_1[..], &record((zxid(5, 2), 1))].concat());
    assert!(caused.contains(&sent(C, QuorumPacket::with_data(PacketType::INFORMANDACTIVATE, zxid(5, 2), data))));
    // The reconfiguration commits first. The later proposals then commit with a quorum of the new configuration.
    let order: Vec<_> = caused.iter().filter(|action| !matches!(action, LeaderAction::Send { .. })).cloned().collect();
    assert_eq!(order, [committed(2), activate(&made, 1), committed(3)]);
    assert_eq!(leader.membership(), &made);
    // From now on the ACKs of servers 2 and 3 do not count.
    propose(&mut leader, 4);
    actions(&mut leader);
    assert_eq!(all_acknowledge(&mut leader, &[A, B], 4), []);
    assert_eq!(all_acknowledge(&mut leader, &[d], 4).last(), Some(&committed(4)));
}

/// Regression test for simulator seed 1319. A learner joined while a reconfiguration was uncommitted. The learner
/// activated the new configuration too early, before a quorum of the old configuration had acknowledged the change.
#[test]
fn a_learner_joining_mid_reconfiguration_gets_the_active_configuration_then_the_proposals() {
    let mut leader = leading();
    propose(&mut leader, 1);
    reconfigure(&mut leader, "server.1=a:1:2\nserver.4=d:1:2\nserver.5=e:1:2", 2);
    propose(&mut leader, 3);
    actions(&mut leader);
    let mut history = history();
    history.epoch_started(EPOCH);
    let new_leader = |leader: &mut Leader, link: LinkId, greeting: QuorumPacket| {
        leader.link_opened(NOW, link);
        feed(leader, link, greeting);
        leader.packet(NOW, link, ack_epoch(4, zxid(4, 7)), &history);
        let caused = actions(leader);
        let text = caused.iter().find_map(|action| match action {
            LeaderAction::Send { packet, .. } if packet.kind == PacketType::NEWLEADER => packet.data.clone(),
            _ => None,
        });
        (kinds(&caused, link), text.expect("NEWLEADER is sent"))
    };
    let (order, text) = new_leader(&mut leader, LinkId(4), follower_info(5, 4));
    let proposal = PacketType::PROPOSAL;
    assert_eq!(order, [PacketType::DIFF, PacketType::NEWLEADER, proposal, proposal], "the third one is deferred");
    assert_eq!(text, leader.membership().to_text());
    let (order, text) = new_leader(&mut leader, LinkId(5), info(PacketType::OBSERVERINFO, 6, 4));
    assert_eq!(order, [PacketType::DIFF, PacketType::NEWLEADER]);
    assert_eq!(text, leader.membership().to_text());
}

#[test]
fn after_a_reconfiguration_the_new_quorum_is_enough() {
    let mut leader = leading();
    reconfigure(&mut leader, "server.1=a:1:2\nserver.2=b:1:2", 1);
    all_acknowledge(&mut leader, &[A], 1);
    propose(&mut leader, 2);
    actions(&mut leader);
    assert_eq!(all_acknowledge(&mut leader, &[B], 2), [], "3 has no vote any more");
    assert_eq!(all_acknowledge(&mut leader, &[A], 2).last(), Some(&committed(2)));
}

/// A `reconfig` must not succeed until a quorum has saved the new configuration. The reason is that success is a
/// promise to the client: the new members can now start without the old ones.
#[test]
fn a_reconfiguration_is_saved_when_a_quorum_has_answered_a_later_ping() {
    let mut leader = leading();
    let pong = |leader: &mut Leader, link: LinkId| feed(leader, link, packet(PacketType::PING, START));
    // This tick sends a ping before the new configuration is activated. An answer to that ping must not count
    // as proof that the configuration is saved.
    leader.tick(leader.timer().unwrap());
    reconfigure(&mut leader, "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2", 1);
    let caused = all_acknowledge(&mut leader, &[A], 1);
    assert_eq!(kinds(&caused, A), [PacketType::COMMITANDACTIVATE, PacketType::PING]);
    assert_eq!(pong(&mut leader, A), []);
    assert_eq!(pong(&mut leader, C), [], "an observer");
    assert!(!leader.is_configuration_saved());
    pong(&mut leader, A);
    assert!(leader.is_configuration_saved());
}

#[test]
fn a_removed_leader_designates_the_most_current_follower_and_waits_for_learners_to_leave() {
    let mut leader = leading();
    let made = reconfigure(&mut leader, "server.2=b:1:2\nserver.3=c:1:2", 1);
    propose(&mut leader, 2);
    actions(&mut leader);
    leader.packet(NOW, B, ack(zxid(5, 2)), &history());
    leader.durable(zxid(5, 2));
    leader.packet(NOW, A, ack(zxid(5, 1)), &history());
    let caused = actions(&mut leader);
    let others: Vec<_> = caused.iter().filter(|action| !matches!(action, LeaderAction::Send { .. })).cloned().collect();
    assert_eq!(others, [committed(1), activate(&made, 3)], "3 has acknowledged more than 2");
    // The leader commits nothing more, regardless of ACKs.
    leader.packet(NOW, A, ack(zxid(5, 2)), &history());
    assert_eq!(actions(&mut leader), []);
    lose_apache(&mut leader, A);
    assert_eq!(actions(&mut leader), []);
    assert!(!leader.is_configuration_saved());
    // Each learner saves the configuration before it disconnects, so a closed link counts as a confirmation.
    lose_apache(&mut leader, B);
    assert_eq!(actions(&mut leader), []);
    assert!(leader.is_configuration_saved());
    leader.link_closed(C);
    assert!(steps_down(&actions(&mut leader), "another server leads"));
}

/// The handover ends with the last learner's link. The leader may close that link while it handles another one.
#[test]
fn a_removed_leader_steps_down_when_a_new_link_displaces_its_last_learner() {
    let reconnect: fn(&mut Leader) = |leader| {
        leader.link_opened(NOW, LinkId(10));
        leader.packet(NOW, LinkId(10), info(PacketType::OBSERVERINFO, 4, 5), &history());
    };
    let crowd_out: fn(&mut Leader) = |leader| {
        for id in 10..10 + admission::NON_MEMBERS_MAX as u32 {
            leader.link_opened(NOW, LinkId(id));
            leader.packet(NOW, LinkId(id), follower_info(id.into(), 5), &history());
        }
    };
    for displace in [reconnect, crowd_out] {
        let mut leader = leading();
        reconfigure(&mut leader, "server.2=b:1:2\nserver.3=c:1:2", 1);
        all_acknowledge(&mut leader, &[A, B], 1);
        lose_apache(&mut leader, A);
        lose_apache(&mut leader, B);
        assert_eq!(actions(&mut leader), []);
        assert!(leader.is_configuration_saved());
        displace(&mut leader);
        assert!(steps_down(&actions(&mut leader), "another server leads"));
    }
}

#[test]
fn a_removed_leader_confirms_the_handover_once_a_quorum_has_saved_it() {
    let report = packet(PacketType::SYNC, zxid(5, 1));
    let mut leader = leading();
    for link in [A, C] {
        leader.links.get_mut(&link).unwrap().reports_saved = true;
    }
    assert_eq!(feed(&mut leader, A, report.clone()), [], "there is no handover");
    reconfigure(&mut leader, "server.2=b:1:2\nserver.3=c:1:2", 1);
    all_acknowledge(&mut leader, &[A, B], 1);
    assert_eq!(feed(&mut leader, A, report.clone()), [], "only server 2 has saved the configuration");
    lose_apache(&mut leader, B);
    // The observer gets the confirmation although it has not asked yet.
    assert_eq!(actions(&mut leader), [sent(A, report.clone()), sent(C, report.clone())]);
    assert!(leader.is_configuration_saved());
    assert_eq!(feed(&mut leader, C, report.clone()), [sent(C, report)]);
}

/// An Apache follower disconnects as soon as it has saved a configuration that gives the leader a new address.
#[test]
fn a_disconnect_counts_as_saved_only_if_the_configuration_ends_the_term() {
    for (host, ends_term) in [("a", false), ("moved", true)] {
        let mut leader = leading();
        reconfigure(&mut leader, &format!("server.1={host}:1:2\nserver.2=b:1:2"), 1);
        all_acknowledge(&mut leader, &[A, B], 1);
        leader.link_closed(A);
        actions(&mut leader);
        assert_eq!(leader.is_configuration_saved(), ends_term);
    }
}

/// Seed 724560 of the simulator: a learner may disconnect because it has failed to save the configuration.
#[test]
fn the_disconnect_of_a_learner_that_reports_its_saves_proves_nothing() {
    let mut leader = leading();
    leader.links.values_mut().for_each(|link| link.reports_saved = true);
    reconfigure(&mut leader, "server.2=b:1:2\nserver.3=c:1:2", 1);
    all_acknowledge(&mut leader, &[A, B], 1);
    feed(&mut leader, A, packet(PacketType::SYNC, zxid(5, 1)));
    leader.link_closed(B);
    let caused = actions(&mut leader);
    assert!(steps_down(&caused, "another server leads") && !leader.is_configuration_saved(), "{caused:?}");
    assert_eq!(kinds(&caused, A), []);
}

#[test]
fn a_leader_without_reconfig_enabled_accepts_a_version_unless_a_reconfiguration_made_it() {
    for (version, is_accepted) in [(zxid(1, 0), true), (zxid(1, 1), false)] {
        let mut leader = new();
        leader.link_opened(NOW, A);
        let info = LearnerInfo::apache(ServerId(2), version.0).to_bytes();
        let caused = feed(&mut leader, A, QuorumPacket::with_data(PacketType::FOLLOWERINFO, zxid(4, 0), info));
        assert_eq!(is_closed(&caused, A, "later configuration"), !is_accepted, "{version}");
    }
}

#[test]
fn a_learner_with_a_later_configuration_sees_the_lineage_before_it_is_rejected() {
    let (mut leader, link) = (leading(), LinkId(99));
    leader.link_opened(NOW, link);
    let summary = Some(StateSummary { current: Epoch(4), last: zxid(4, 7) });
    let capabilities = Capabilities::own(KeyUse::Unable);
    let info = LearnerInfo { summary, capabilities, ..LearnerInfo::apache(ServerId(3), zxid(9, 1).0) }.to_bytes();
    let caused = feed(&mut leader, link, QuorumPacket::with_data(PacketType::FOLLOWERINFO, zxid(4, 0), info));
    assert_eq!(kinds(&caused, link), [PacketType::LEADERINFO]);
    assert!(is_closed(&feed(&mut leader, link, ack_epoch(4, zxid(4, 7))), link, "later configuration"));
}

#[test]
fn a_removed_leader_steps_down_even_if_learners_stay_connected() {
    let mut leader = leading();
    reconfigure(&mut leader, "server.2=b:1:2\nserver.3=c:1:2", 1);
    all_acknowledge(&mut leader, &[A, B], 1);
    let mut now = NOW;
    for _ in 0..100 {
        now = leader.timer().map_or(now, |timer| now.max(timer));
        leader.tick(now);
        actions(&mut leader);
        if leader.phase() == LeaderPhase::Dead {
            break;
        }
    }
    assert_eq!(leader.phase(), LeaderPhase::Dead);
    let limit = Duration::from_millis(2000 * 7);
    assert!(now.since(NOW) <= limit, "expected a step-down soon after syncLimit, took {:?}", now.since(NOW));
}

/// The leader must recognize its own entry in a new configuration, or it never commits again (Strimzi issue 8675). It
/// therefore compares host names as text, so that the result does not depend on name resolution.
#[test]
fn strimzi8675_a_leader_keeps_leading_if_it_stays_a_voter_at_the_same_quorum_address() {
    for (text, designated) in [
        ("server.1=a:1:2\nserver.2=b:1:2", 1),
        // The leader keeps leading if only its election and client addresses change, because learners connect to its
        // quorum address.
        ("server.1=a:1:9;2181\nserver.2=b:1:2", 1),
        ("server.1=a:7:2\nserver.2=b:1:2\nserver.3=c:1:2", 2),
        // Server 2 would have no quorum without the leader, which may be ahead of it.
        ("server.1=a:7:2\nserver.2=b:1:2", 1),
        ("server.1=a:1:2:observer\nserver.2=b:1:2\nserver.3=c:1:2", 2),
        // A server of weight 0 never leads.
        ("server.2=b:1:2\nserver.3=c:1:2\ngroup.1=2:3\nweight.2=0", 3),
        // No other server can lead, so the leader stays and moves to its new address.
        ("server.1=a:7:2", 1),
    ] {
        let mut leader = leading();
        let made = reconfigure(&mut leader, text, 1);
        let caused = all_acknowledge(&mut leader, &[A, B], 1);
        assert!(caused.contains(&activate(&made, designated)), "{text}: {caused:?}");
    }
}

#[test]
fn a_leader_without_a_quorum_of_both_configurations_steps_down() {
    let mut leader = leading();
    reconfigure(&mut leader, "server.1=a:1:2\nserver.4=d:1:2\nserver.5=e:1:2\nserver.6=f:1:2\nserver.7=g:1:2", 1);
    let mut now = NOW;
    let mut caused = Vec::new();
    for _ in 0..100 {
        now = leader.timer().map_or(now, |timer| now.max(timer));
        leader.tick(now);
        caused = actions(&mut leader);
        if leader.phase() == LeaderPhase::Dead {
            break;
        }
        for link in [A, B, C] {
            leader.packet(now, link, packet(PacketType::PING, START), &history());
        }
    }
    assert!(steps_down(&caused, "not enough followers"), "{caused:?}");
}

#[test]
fn only_connected_up_to_date_followers_count_as_synced() {
    let mut leader = leading();
    let synced: BTreeSet<_> = leader.synced().collect();
    assert_eq!(synced, BTreeSet::from([1, 2, 3].map(ServerId)), "an observer acknowledges nothing");
    // Server 9 follows without a vote. It still counts as synced, because a reconfiguration could make it a voter.
    join(&mut leader, LinkId(4), follower_info(9, 4), zxid(4, 7), &history());
    assert!(leader.synced().any(|server| server == ServerId(9)));
    leader.link_closed(A);
    assert!(!leader.synced().any(|server| server == ServerId(2)));
    // Server 2 returns with an empty disk, so it may have lost acknowledged writes. It counts as synced only after it
    // has acknowledged UPTODATE, which confirms that its history is complete.
    leader.link_opened(NOW, A);
    for packet in [follower_info(2, 4), ack_epoch(-1, zxid(4, 7)), ack(START)] {
        feed(&mut leader, A, packet);
    }
    assert!(!leader.synced().any(|server| server == ServerId(2)));
    feed(&mut leader, A, ack(START));
    assert!(leader.synced().any(|server| server == ServerId(2)));
}

#[test]
#[should_panic(expected = "while another is under way")]
fn a_second_concurrent_reconfiguration_panics() {
    let mut leader = leading();
    reconfigure(&mut leader, "server.1=a:1:2\nserver.5=e:1:2", 1);
    reconfigure(&mut leader, "server.1=a:1:2", 2);
}

/// A server that has received NEWLEADER must also learn of a reconfiguration that commits before it acknowledges.
#[test]
fn a_joining_server_that_has_not_acknowledged_new_leader_activates_a_reconfiguration() {
    let mut leader = leading();
    let d = LinkId(4);
    leader.link_opened(NOW, d);
    feed(&mut leader, d, follower_info(9, 4));
    let caused = feed(&mut leader, d, ack_epoch(4, zxid(4, 7)));
    assert_eq!(kinds(&caused, d), [PacketType::DIFF, PacketType::NEWLEADER]);
    reconfigure(&mut leader, "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2", 1);
    let caused = all_acknowledge(&mut leader, &[A, B], 1);
    assert_eq!(kinds(&caused, d), [PacketType::COMMITANDACTIVATE]);
}

/// Seed 489250 of the simulator: a new voter must not log more than the reconfiguration until that has committed.
#[test]
fn proposals_after_a_reconfiguration_are_sent_only_when_it_commits() {
    let stays = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2";
    let leaves = "server.2=b:1:2\nserver.3=c:1:2";
    for (text, expected) in [
        (stays, &[PacketType::COMMITANDACTIVATE, PacketType::PING, PacketType::PROPOSAL][..]),
        (leaves, &[PacketType::COMMITANDACTIVATE]),
    ] {
        let mut leader = leading();
        reconfigure(&mut leader, text, 1);
        propose(&mut leader, 2);
        assert_eq!(actions(&mut leader), []);
        // Server 3 reconnects, and also gets only the reconfiguration.
        let caused = join(&mut leader, LinkId(9), follower_info(3, 4), zxid(4, 7), &history());
        assert_eq!(kinds(&caused, LinkId(9)).iter().filter(|kind| **kind == PacketType::PROPOSAL).count(), 1);

        let caused = all_acknowledge(&mut leader, &[A, LinkId(9)], 1);
        assert_eq!([kinds(&caused, A), kinds(&caused, LinkId(9))], [expected; 2]);
        propose(&mut leader, 3);
        assert_eq!(kinds(&actions(&mut leader), A).len(), usize::from(text == stays), "no gap after a handover");
    }
}

/// Returns a new leader whose predecessor proposed to add server 5. Server 2 on link A is synchronizing. Server 5 on
/// link B has accepted the epoch, and waits.
fn synchronizing_the_old_voter() -> Leader {
    let text = "server.1=a:1:2\nserver.5=e:1:2\nversion=400000006";
    let mut leader = Leader::new(changing(Some(text)), NOW, Epoch(4), Epoch(4), zxid(4, 7));
    for (link, server) in [(A, 2), (B, 5)] {
        leader.link_opened(NOW, link);
        feed(&mut leader, link, follower_info(server, 4));
    }
    leader.epochs_saved(NOW, EPOCH, Epoch(4));
    feed(&mut leader, B, ack_epoch(4, zxid(4, 7)));
    let caused = feed(&mut leader, A, ack_epoch(4, zxid(4, 7)));
    assert_eq!((kinds(&caused, A), kinds(&caused, B)), (vec![PacketType::DIFF, PacketType::NEWLEADER], vec![]));
    leader
}

/// If only the new voter saved the epoch before a crash, it would be ahead of every possible leader.
#[test]
fn a_new_voter_is_synchronized_only_after_a_quorum_of_the_old_voters() {
    let mut leader = synchronizing_the_old_voter();
    assert_eq!(feed(&mut leader, A, ack(START)), [], "the leader has not saved the epoch yet");
    leader.epochs_saved(NOW, EPOCH, EPOCH);
    leader.resume_catch_ups(&history());
    assert_eq!(kinds(&actions(&mut leader), B), [PacketType::DIFF, PacketType::NEWLEADER]);
    feed(&mut leader, B, ack(START));
    assert_eq!(leader.phase(), LeaderPhase::Established);
}

#[test]
fn a_new_voter_gets_a_whole_init_limit_after_the_old_voters() {
    let (mut leader, almost) = (synchronizing_the_old_voter(), Settings::default().ticks(9));
    leader.epochs_saved(NOW, EPOCH, EPOCH);
    leader.packet(NOW + almost, A, ack(START), &history());
    leader.resume_catch_ups(&history());
    assert_eq!(kinds(&actions(&mut leader), B), [PacketType::DIFF, PacketType::NEWLEADER]);
    leader.tick(NOW + almost * 2);
    assert_eq!(actions(&mut leader), []);
    leader.packet(NOW + almost * 2, B, ack(START), &history());
    assert_eq!(leader.phase(), LeaderPhase::Established);
}
