//! Tests each rule of the leader with scripted learner packets. A test's name begins with its ZooKeeper issue, if any.

use bytes::Bytes;

use std::sync::Arc;

use super::*;
use crate::quorum::{Configurations, Membership};
use crate::wire::acl::Id;
use crate::wire::capabilities::Capabilities;
use crate::wire::op::OpCode;
use crate::wire::quorum::{LeaderInfo, LearnerInfo};
use crate::wire::session_key::KeyUse;
use crate::wire::trust::Trust;
use crate::zab::tests::{packets_of, record};
use crate::zab::{HistoryOptions, Proposals, QueueLimits, Settings};

const NOW: Instant = Instant(1_000_000);
const EPOCH: Epoch = Epoch(5);
const START: Zxid = Zxid::new(EPOCH, 0);
const A: LinkId = LinkId(1);
const B: LinkId = LinkId(2);
const C: LinkId = LinkId(3);

const fn zxid(epoch: u32, counter: u32) -> Zxid {
    Zxid::new(Epoch(epoch), counter)
}

/// The usual options, with a proposed configuration.
fn proposing(proposed: Option<Arc<Membership>>) -> Options {
    let mut options = options();
    options.configurations = Configurations::new(options.configurations.committed().clone(), proposed);
    options
}

fn options() -> Options {
    let text = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2:observer";
    Options::new(ServerId(1), Settings::default(), Arc::new(Membership::parse_text(text).unwrap()))
}

/// The leader's history: the transactions 1 to 7 of epoch 4.
fn history() -> History {
    History::recovered(HistoryOptions::default(), zxid(4, 0), (1..=7).map(|n| (zxid(4, n), record((zxid(4, n), 1)))))
}

fn packet(kind: PacketType, zxid: Zxid) -> QuorumPacket {
    QuorumPacket::new(kind, zxid)
}

/// The first packet of an Apache learner.
fn info(kind: PacketType, server: i64, accepted: u32) -> QuorumPacket {
    QuorumPacket::with_data(kind, zxid(accepted, 0), LearnerInfo::apache(ServerId(server), 0).to_bytes())
}

/// The LEADERINFO of the leader that `new` returns.
fn leader_info() -> Bytes {
    let (position, mut lineage) = (StateSummary { current: Epoch(4), last: zxid(4, 7) }, Vec::new());
    Lineage::default().continued(position, EPOCH, options().epoch_id).encode(&mut lineage);
    LeaderInfo::new(Capabilities::own(KeyUse::Unable), lineage).to_bytes()
}

fn our_info(server: i64, key: KeyUse) -> LearnerInfo {
    LearnerInfo { capabilities: Capabilities::own(key), ..LearnerInfo::apache(ServerId(server), 0) }
}

fn follower_info(server: i64, accepted: u32) -> QuorumPacket {
    info(PacketType::FOLLOWERINFO, server, accepted)
}

/// The first packet of one of our members, which also reports its history.
fn info_with_history(kind: PacketType, server: i64, accepted: u32, current: u32, last: Zxid) -> QuorumPacket {
    let info = LearnerInfo {
        summary: Some(StateSummary { current: Epoch(current), last }),
        ..our_info(server, KeyUse::Unable)
    };
    QuorumPacket::with_data(kind, zxid(accepted, 0), info.to_bytes())
}

/// The first packet of a member that has promised `accepted` to a failed leader, and has no newer history.
fn promised(kind: PacketType, server: i64, accepted: u32) -> QuorumPacket {
    info_with_history(kind, server, accepted, 4, zxid(4, 9))
}

fn ack_epoch(current: i32, last: Zxid) -> QuorumPacket {
    QuorumPacket::with_data(PacketType::ACKEPOCH, last, Bytes::copy_from_slice(&current.to_be_bytes()))
}

fn ack(zxid: Zxid) -> QuorumPacket {
    packet(PacketType::ACK, zxid)
}

/// The leader's actions, with one for each packet.
fn actions(leader: &mut Leader) -> Vec<LeaderAction> {
    leader.check_invariants();
    let mut actions: Vec<_> = std::iter::from_fn(|| leader.poll()).collect();
    leader.advance_ending(leader.now, Outstanding::Nothing);
    actions.extend(std::iter::from_fn(|| leader.poll()));
    let singly = |action| match action {
        LeaderAction::SendRun { link, run } => packets_of(&run).into_iter().map(|packet| sent(link, packet)).collect(),
        action => vec![action],
    };
    actions.into_iter().flat_map(singly).collect()
}

/// Feeds a packet to the leader and returns the resulting actions.
fn feed(leader: &mut Leader, link: LinkId, packet: QuorumPacket) -> Vec<LeaderAction> {
    leader.packet(NOW, link, packet, &history());
    actions(leader)
}

/// Closes the link of an Apache learner that serves. It may go on serving, so its sessions are held.
fn lose_apache(leader: &mut Leader, link: LinkId) {
    leader.link_closed(link);
    assert!(
        matches!(leader.poll(), Some(LeaderAction::Lapsed(Grant { link: lost, is_apache: true, .. })) if lost == link)
    );
}

fn sent(link: LinkId, packet: QuorumPacket) -> LeaderAction {
    LeaderAction::Send { link, packet }
}

fn kinds(actions: &[LeaderAction], to: LinkId) -> Vec<PacketType> {
    let kind = |action: &LeaderAction| match action {
        LeaderAction::Send { link, packet } if *link == to => Some(packet.kind),
        _ => None,
    };
    actions.iter().filter_map(kind).collect()
}

fn is_closed(actions: &[LeaderAction], link: LinkId, words: &str) -> bool {
    let is_it = |action: &LeaderAction| matches!(action, LeaderAction::Close { link: other, why } if *other == link && why.contains(words));
    actions.iter().any(is_it)
}

fn steps_down(actions: &[LeaderAction], words: &str) -> bool {
    matches!(actions.last(), Some(LeaderAction::StepDown { why }) if why.contains(words))
}

/// A new leader with current epoch 4. Its log ends at the zxid with epoch 4 and counter 7.
fn new() -> Leader {
    Leader::new(options(), NOW, Epoch(4), Epoch(4), zxid(4, 7))
}

/// Returns a leader that has chosen its epoch, after server 2 identified itself on link A.
fn decided() -> Leader {
    let mut leader = new();
    leader.link_opened(NOW, A);
    let save = LeaderAction::SaveEpochs { accepted: Some(EPOCH), current: None };
    assert_eq!(feed(&mut leader, A, follower_info(2, 4)), [save]);
    leader
}

fn after_leader_info() -> Leader {
    let mut leader = decided();
    leader.epochs_saved(NOW, EPOCH, Epoch(4));
    assert_eq!(kinds(&actions(&mut leader), A), [PacketType::LEADERINFO]);
    leader
}

/// A leader that has sent its history and NEWLEADER to server 2, which was already up to date.
fn synchronizing() -> Leader {
    let mut leader = after_leader_info();
    let caused = feed(&mut leader, A, ack_epoch(4, zxid(4, 7)));
    assert_eq!(caused[0], LeaderAction::SaveEpochs { accepted: None, current: Some(EPOCH) });
    assert_eq!(kinds(&caused, A), [PacketType::DIFF, PacketType::NEWLEADER]);
    leader
}

fn established() -> Leader {
    let mut leader = synchronizing();
    leader.epochs_saved(NOW, EPOCH, EPOCH);
    let up_to_date = sent(A, packet(PacketType::UPTODATE, Zxid(-1)));
    let ping = sent(A, packet(PacketType::PING, START));
    assert_eq!(feed(&mut leader, A, ack(START)), [LeaderAction::Established { epoch: EPOCH }, up_to_date, ping]);
    assert!(leader.serves_until() < NOW, "the ACK may have waited while others elected a new leader");
    assert_eq!(feed(&mut leader, A, packet(PacketType::PING, START)), []);
    assert_eq!(feed(&mut leader, A, ack(START)), [], "the ACK of UPTODATE has no effect");
    leader
}

/// Runs the whole handshake and synchronization for another learner.
fn join(leader: &mut Leader, link: LinkId, greeting: QuorumPacket, last: Zxid, history: &History) -> Vec<LeaderAction> {
    leader.link_opened(NOW, link);
    leader.packet(NOW, link, greeting, history);
    leader.packet(NOW, link, ack_epoch(4, last), history);
    let caused = actions(leader);
    // Acknowledge NEWLEADER and then UPTODATE.
    for _ in 0..2 {
        leader.packet(NOW, link, ack(START), history);
        actions(leader);
    }
    caused
}

fn propose(leader: &mut Leader, counter: u32) -> Zxid {
    let zxid = zxid(5, counter);
    leader.propose(NOW, Proposals::one(zxid, &record((zxid, 1))), true);
    zxid
}

/// ZOOKEEPER-1291: the leader saves the epoch before it proposes it.
#[test]
fn zk1319_zk1291_the_epoch_is_saved_before_it_is_proposed() {
    let mut leader = decided();
    leader.link_opened(NOW, B);
    assert_eq!(feed(&mut leader, B, follower_info(3, 4)), [], "the epoch is not saved yet");
    // The leader waits until the new epoch is saved. It ignores an `epochs_saved` call that reports only the old
    // epochs.
    leader.epochs_saved(NOW, Epoch(4), Epoch(4));
    assert_eq!(actions(&mut leader), []);
    leader.epochs_saved(NOW, EPOCH, Epoch(4));
    let announcement = QuorumPacket::with_data(PacketType::LEADERINFO, START, leader_info());
    assert_eq!(actions(&mut leader), [sent(A, announcement.clone()), sent(B, announcement)]);
}

/// ZOOKEEPER-1343: the new epoch must exceed the learners' accepted epochs, even if the leader's own accepted epoch is
/// lower.
#[test]
fn zk1343_the_epoch_is_above_all_that_a_quorum_has_accepted() {
    let mut leader = new();
    leader.link_opened(NOW, A);
    leader.link_opened(NOW, B);
    // The leader accepts an observer, but does not count it towards the quorum.
    assert_eq!(feed(&mut leader, B, info(PacketType::OBSERVERINFO, 4, 8)), []);
    let save = LeaderAction::SaveEpochs { accepted: Some(Epoch(9)), current: None };
    assert_eq!(feed(&mut leader, A, follower_info(2, 6)), [save]);
}

#[test]
fn an_invalid_first_packet_closes_the_link() {
    let data =
        |bytes: &[u8]| QuorumPacket::with_data(PacketType::FOLLOWERINFO, zxid(4, 0), Bytes::copy_from_slice(bytes));
    let later =
        QuorumPacket::with_data(PacketType::FOLLOWERINFO, zxid(4, 0), LearnerInfo::apache(ServerId(2), 1).to_bytes());
    for (packet, words) in [
        (ack(zxid(5, 1)), "the first packet is ACK"),
        (data(&[]), "sent no server id"),
        (data(&[0, 0, 0, 0, 0, 0, 0, 2]), "before ZAB 1.0"),
        (later, "later configuration"),
        (follower_info(1, 4), "same myid"),
        (follower_info(2, EPOCH_NEVER), "reports the invalid epoch"),
        (packet(PacketType::FOLLOWERINFO, Zxid(-1)), "sent no server id"),
    ] {
        let mut leader = new();
        leader.link_opened(NOW, A);
        let caused = feed(&mut leader, A, packet);
        assert!(is_closed(&caused, A, words), "{words}: {caused:?}");
    }
}

const EPOCH_NEVER: u32 = 0x7fff_ffff;

#[test]
fn a_follower_that_is_ahead_of_the_leader_is_refused() {
    for (current, last) in [(4, zxid(4, 8)), (5, zxid(4, 7)), (5, zxid(4, 1))] {
        let mut leader = after_leader_info();
        let caused = feed(&mut leader, A, ack_epoch(current, last));
        assert!(is_closed(&caused, A, "is ahead of the leader"), "{current} {last}: {caused:?}");
        assert_eq!(leader.phase(), LeaderPhase::CollectingAcks);
    }
    // An ACKEPOCH with -1 means that the learner had already accepted this epoch. The leader then neither compares
    // histories nor counts the learner toward the quorum.
    let mut leader = after_leader_info();
    assert_eq!(feed(&mut leader, A, ack_epoch(-1, zxid(4, 9))), []);
    assert_eq!(leader.phase(), LeaderPhase::CollectingAcks);
}

/// Regression test for simulator seed 1250. Server 4 has a longer log than the leader. The leader needs server 4 for a
/// quorum, so it must truncate that log.
///
/// A reconfiguration adds server 4. It is not committed yet, but server 4 has logged it. Only three of the four servers
/// are up, so a quorum of the new configuration must include server 4.
///
/// Server 4 has the longest log, but it cannot become the leader. The other servers do not count it as a voter in
/// elections yet.
#[test]
fn a_leader_truncates_records_that_no_quorum_can_have_acknowledged() {
    let text = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2\nversion=400000007";
    let grown = proposing(Some(Arc::new(Membership::parse_text(text).unwrap())));
    for (trust, of_2, wins) in [(Trust::Complete, 7, true), (Trust::Complete, 8, false), (Trust::Recovering, 7, false)]
    {
        let options = Options { trust, ..grown.clone() };
        let mut leader = Leader::new(options, NOW, Epoch(4), Epoch(4), zxid(4, 7));
        for (link, greeting) in [(A, follower_info(2, 4)), (B, info(PacketType::OBSERVERINFO, 4, 4))] {
            leader.link_opened(NOW, link);
            feed(&mut leader, link, greeting);
        }
        leader.epochs_saved(NOW, EPOCH, Epoch(4));
        actions(&mut leader);
        let caused = feed(&mut leader, B, ack_epoch(4, zxid(4, 9)));
        let is_rejected = is_closed(&caused, B, "is ahead of the leader") || trust == Trust::Recovering;
        assert!(is_rejected, "servers 2 and 3 may have these records too");
        let caused = feed(&mut leader, A, ack_epoch(4, zxid(4, of_2)));
        assert_eq!(leader.phase() == LeaderPhase::SavingCurrent, wins, "{trust:?} {of_2}: {caused:?}");
        if wins {
            leader.link_opened(NOW, C);
            feed(&mut leader, C, info(PacketType::OBSERVERINFO, 4, 5));
            feed(&mut leader, C, ack_epoch(-1, zxid(4, 9)));
            leader.epochs_saved(NOW, EPOCH, EPOCH);
            let caused = feed(&mut leader, A, ack(START));
            assert_eq!(caused[0], sent(C, packet(PacketType::TRUNC, zxid(4, 7))));
        }
    }
}

/// The members of a proposed configuration may have committed records without this leader. The leader must not truncate
/// such records (seed 6450 of the simulator). In this test, servers 4 to 6 form a quorum of the proposed configuration.
/// Their logs are longer than the leader's.
///
/// The leader may truncate the extra records of these servers only if the records cannot have been committed. A commit
/// was possible only if a quorum of the old configuration acknowledged either the reconfiguration or a later leader.
/// The leader must rule out both cases.
#[test]
fn a_leader_overrules_new_members_only_if_the_old_quorum_lacks_the_proposal() {
    let text = "server.1=a:1:2\nserver.4=d:1:2\nserver.5=e:1:2\nserver.6=f:1:2\nversion=";
    for (version, of_2, wins) in
        [("400000008", 7, true), ("400000008", 8, false), ("400000007", 7, false), ("300000008", 7, false)]
    {
        let last_seen = Some(Arc::new(Membership::parse_text(&format!("{text}{version}")).unwrap()));
        let options = proposing(last_seen);
        let mut leader = Leader::new(options, NOW, Epoch(4), Epoch(4), zxid(4, 7));
        let learners = [(A, 2, of_2), (B, 4, 9), (C, 5, 9)];
        for (link, server, _) in learners {
            leader.link_opened(NOW, link);
            feed(&mut leader, link, follower_info(server, 4));
        }
        leader.epochs_saved(NOW, EPOCH, Epoch(4));
        for (link, _, last) in learners {
            feed(&mut leader, link, ack_epoch(4, zxid(4, last)));
        }
        assert_eq!(leader.phase() == LeaderPhase::SavingCurrent, wins, "{version} {of_2}");
    }
}

/// Two of four voters are not enough to truncate a third voter's log, so the leader must keep waiting.
///
/// Server 3 has records that server 1 (the leader) and server 2 lack. The current configuration cannot have committed
/// these records, because each of its quorums includes server 1 or 2. But servers 1 and 2 alone are not a quorum, so
/// both may have missed a reconfiguration. The newer configuration could have committed the records without either
/// server.
#[test]
fn half_of_the_voters_do_not_overrule_one_with_a_longer_history() {
    let text = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2\nversion=400000007";
    let options = Options {
        configurations: Configurations::new(Arc::new(Membership::parse_text(text).unwrap()), None),
        ..options()
    };
    let mut leader = Leader::new(options, NOW, Epoch(4), Epoch(4), zxid(4, 7));
    for (link, server) in [(A, 2), (B, 3)] {
        leader.link_opened(NOW, link);
        feed(&mut leader, link, follower_info(server, 4));
    }
    leader.epochs_saved(NOW, EPOCH, Epoch(4));
    actions(&mut leader);
    assert_eq!(feed(&mut leader, A, ack_epoch(4, zxid(4, 7))), []);
    assert!(is_closed(&feed(&mut leader, B, ack_epoch(4, zxid(4, 9))), B, "is ahead of the leader"));
    assert_eq!(leader.phase(), LeaderPhase::CollectingAcks);
}

#[test]
fn a_candidate_gives_up_if_too_few_learners_are_left_to_accept_it() {
    for (leaving, gives_up) in [(&[A][..], false), (&[A, B], true)] {
        let mut leader = decided();
        leader.options.epoch_timeout_ms = 4000;
        leader.link_opened(NOW, B);
        feed(&mut leader, B, follower_info(3, 4));
        leaving.iter().for_each(|link| leader.link_closed(*link));
        leader.epochs_saved(NOW, EPOCH, Epoch(4));
        leader.tick(NOW + Duration::from_secs(4));
        assert_eq!(steps_down(&actions(&mut leader), "to accept the epoch"), gives_up);
    }
}

#[test]
fn a_candidate_waits_only_briefly_for_learners_that_leave_during_the_synchronization() {
    for (is_saved, returns) in [(false, false), (true, false), (false, true), (true, true)] {
        let (mut leader, at) = (synchronizing(), |seconds| NOW + Duration::from_secs(seconds));
        leader.options.epoch_timeout_ms = 4000;
        if is_saved {
            leader.epochs_saved(NOW, EPOCH, EPOCH);
        }
        leader.tick(at(5));
        leader.link_closed(A);
        assert_eq!(leader.timer(), Some(at(9)));
        if returns {
            leader.link_opened(at(8), B);
            leader.packet(at(8), B, follower_info(2, 5), &history());
        }
        leader.tick(at(9));
        assert_eq!(steps_down(&actions(&mut leader), "to synchronize"), !returns);
    }
}

#[test]
fn an_empty_candidate_accepts_no_epoch_once_it_has_seen_a_history() {
    let mut leader = Leader::new(Options { trust: Trust::Empty, ..options() }, NOW, Epoch(0), Epoch(0), Zxid::ZERO);
    leader.link_opened(NOW, A);
    let caused = feed(&mut leader, A, info_with_history(PacketType::FOLLOWERINFO, 2, 1, 1, Zxid::ZERO));
    assert!(caused.len() == 1 && steps_down(&caused, "is empty"), "{caused:?}");
}

/// Whether a leader with these options passes discovery. Each learner is a server id and its trust state.
fn passes_discovery(options: Options, learners: &[(u32, Trust)]) -> bool {
    let mut leader = Leader::new(options, NOW, Epoch(4), Epoch(4), zxid(4, 7));
    for &(server, trust) in learners {
        let info = LearnerInfo { trust, ..our_info(server.into(), KeyUse::Unable) }.to_bytes();
        leader.link_opened(NOW, LinkId(server));
        feed(&mut leader, LinkId(server), QuorumPacket::with_data(PacketType::FOLLOWERINFO, zxid(0, 0), info));
    }
    leader.epochs_saved(NOW, EPOCH, Epoch(4));
    for &(server, _) in learners {
        feed(&mut leader, LinkId(server), ack_epoch(0, Zxid::ZERO));
    }
    leader.phase() == LeaderPhase::SavingCurrent
}

fn voters(ids: &[i64], version: &str) -> Arc<Membership> {
    let lines: String = ids.iter().map(|id| format!("server.{id}=h{id}:1:2\n")).collect();
    Arc::new(Membership::parse_text(&format!("{lines}version={version}")).unwrap())
}

#[test]
fn zk2325_only_members_that_suffice_begin_an_epoch() {
    use Trust::{Complete, Diverged, Empty, Recovering};
    for (count, trust, learners, passes) in [
        (3, Complete, &[(2, Complete)][..], true),
        (3, Complete, &[(2, Recovering)], false),
        (3, Complete, &[(2, Empty)], false),
        (3, Recovering, &[(2, Complete)], false),
        (3, Recovering, &[(2, Recovering), (3, Empty)], true),
        (3, Complete, &[(2, Recovering), (3, Diverged)], false),
        (4, Complete, &[(2, Complete), (3, Empty)], true),
        (4, Complete, &[(2, Recovering), (3, Empty)], false),
        (5, Complete, &[(2, Complete), (3, Empty), (4, Empty)], false),
    ] {
        let options = Options {
            trust,
            configurations: Configurations::new(voters(&[1, 2, 3, 4, 5][..count], "0"), None),
            ..options()
        };
        assert_eq!(passes_discovery(options, learners), passes, "{count} voters, {trust:?}, {learners:?}");
    }
}

#[test]
fn empty_new_voters_complete_a_reconfiguration_that_cannot_have_been_active() {
    use Trust::{Complete, Empty};
    for (version, learners, passes, case) in [
        ("400000007", &[(2, Complete), (3, Complete), (4, Empty)][..], true, "all old voters"),
        ("400000007", &[(2, Complete), (3, Complete)], false, "no quorum of the new voters"),
        ("300000007", &[(2, Complete), (3, Complete), (4, Empty)], false, "a later leader may have activated it"),
        ("400000007", &[(3, Complete), (4, Empty)], false, "server 2 may have activated it"),
        ("400000007", &[(3, Complete), (4, Empty), (5, Empty)], true, "all new voters"),
    ] {
        let options = proposing(Some(voters(&[3, 4, 5], version)));
        assert_eq!(passes_discovery(options, learners), passes, "{case}");
    }
}

#[test]
fn a_longer_log_is_truncated_once_a_quorum_has_accepted_the_epoch() {
    let mut leader = synchronizing();
    leader.link_opened(NOW, B);
    feed(&mut leader, B, follower_info(3, 4));
    let caused = feed(&mut leader, B, ack_epoch(4, zxid(4, 9)));
    assert_eq!(caused[0], sent(B, packet(PacketType::TRUNC, zxid(4, 7))));
}

/// ZOOKEEPER-335, ZOOKEEPER-1081: the leader counts itself in the quorum for NEWLEADER only after it has saved the new
/// epoch as its currentEpoch.
#[test]
fn zk4643_zk335_zk1081_the_leaders_own_vote_waits_for_its_current_epoch() {
    let mut leader = synchronizing();
    assert_eq!(feed(&mut leader, A, ack(START)), [], "a quorum of followers is not enough");
    assert_eq!(leader.phase(), LeaderPhase::SavingCurrent);
    leader.epochs_saved(NOW, EPOCH, EPOCH);
    assert_eq!(actions(&mut leader)[0], LeaderAction::Established { epoch: EPOCH });
}

#[test]
fn zk4685_an_early_proposal_ack_is_not_mistaken_for_the_new_leader_ack() {
    let mut leader = established();
    let first = propose(&mut leader, 1);
    leader.link_opened(NOW, B);
    feed(&mut leader, B, follower_info(3, 4));
    feed(&mut leader, B, ack_epoch(4, zxid(4, 7)));
    leader.durable(first);
    actions(&mut leader);
    assert_eq!(feed(&mut leader, B, ack(first)), [], "the follower has not acknowledged NEWLEADER yet");
    leader.durable(first);
    assert_eq!(actions(&mut leader), [], "a recount also ignores the early ACK");
    let caused = feed(&mut leader, B, ack(START));
    assert_eq!(kinds(&caused, B), [PacketType::UPTODATE, PacketType::COMMIT]);
    assert_eq!(caused.last(), Some(&LeaderAction::Commit { through: first }), "the early ACK counts now");

    let mut leader = synchronizing();
    assert!(is_closed(&feed(&mut leader, A, ack(zxid(4, 0))), A, "instead of NEWLEADER's"));
    let mut leader = synchronizing();
    assert!(is_closed(&feed(&mut leader, A, packet(PacketType::REQUEST, START)), A, "instead of the ACK of NEWLEADER"));
}

/// ZOOKEEPER-4394: the leader sends uncommitted proposals after NEWLEADER. Before version 3.9.3, Apache's learners
/// forget the proposals that arrive before NEWLEADER.
#[test]
fn zk3104_zk4394_history_is_sent_before_new_leader_and_live_traffic_after_it() {
    let mut leader = established();
    let first = propose(&mut leader, 1);
    actions(&mut leader);
    leader.link_opened(NOW, B);
    feed(&mut leader, B, follower_info(3, 4));
    let caused = feed(&mut leader, B, ack_epoch(4, zxid(4, 5)));
    let wanted = [
        PacketType::DIFF,
        PacketType::PROPOSAL,
        PacketType::COMMIT,
        PacketType::PROPOSAL,
        PacketType::COMMIT,
        PacketType::NEWLEADER,
        PacketType::PROPOSAL,
    ];
    assert_eq!(kinds(&caused, B), wanted, "PROPOSAL and COMMIT pairs, then uncommitted proposals");
    propose(&mut leader, 2);
    leader.durable(first);
    assert_eq!(kinds(&actions(&mut leader), B), [PacketType::PROPOSAL]);
    // Commits may come before UPTODATE.
    assert_eq!(kinds(&feed(&mut leader, A, ack(first)), B), [PacketType::COMMIT]);

    // A snapshot's body is sent directly after SNAP, before any other packet.
    leader.link_opened(NOW, C);
    let history = {
        let mut history = history();
        history.push(Proposals::one(first, &record((first, 1))));
        history
    };
    leader.packet(NOW, C, info(PacketType::OBSERVERINFO, 4, 4), &history);
    leader.packet(NOW, C, ack_epoch(3, zxid(3, 1)), &history);
    let caused = actions(&mut leader);
    let caused: Vec<_> = caused.into_iter().filter(|action| *action != LeaderAction::SyncDone).collect();
    assert_eq!(kinds(&caused, C), [PacketType::LEADERINFO, PacketType::SNAP]);
    assert_eq!(caused[2], LeaderAction::SendSnapshot { link: C, zxid: first, format: SnapFormat::Apache });
    assert_eq!(caused[3], LeaderAction::ReportWhenSent { link: C });
    leader.on_sent(NOW, C, &history);
    assert_eq!(kinds(&actions(&mut leader), C), [PacketType::NEWLEADER], "nothing uncommitted for an observer");
}

#[test]
#[should_panic = "server 2 is in Serving while the leader is in CollectingAcks"]
fn a_learner_that_is_further_than_its_leader_breaks_an_invariant() {
    let mut leader = after_leader_info();
    leader.links.get_mut(&A).unwrap().stage = Handshake::Serving;
    leader.check_invariants();
}

#[test]
fn new_leader_carries_the_configuration() {
    let mut leader = after_leader_info();
    let caused = feed(&mut leader, A, ack_epoch(4, zxid(4, 7)));
    let Some(LeaderAction::Send { packet, .. }) = caused.last() else { panic!("{caused:?}") };
    let text = String::from_utf8(packet.data.as_ref().unwrap().to_vec()).unwrap();
    assert!(text.starts_with("server.1=a:1:2:participant\n") && text.ends_with("\nversion=0"), "{text}");
}

#[test]
fn a_proposal_is_committed_when_a_quorum_has_it_and_all_before_it() {
    let mut leader = established();
    let (first, second) = (propose(&mut leader, 1), propose(&mut leader, 2));
    actions(&mut leader);
    assert_eq!(feed(&mut leader, A, ack(first)), [], "the proposal is not durable on the leader yet");
    leader.durable(second);
    assert_eq!(
        actions(&mut leader),
        [sent(A, packet(PacketType::COMMIT, first)), LeaderAction::Commit { through: first }]
    );
    // The leader ignores an ACK for a zxid that is already committed or was never proposed. It also ignores the ACK
    // that answers UPTODATE, which carries the zxid `START`.
    for zxid in [START, first, zxid(5, 3), zxid(9, 1), zxid(4, 7)] {
        assert_eq!(feed(&mut leader, A, ack(zxid)), [], "{zxid}");
    }
    assert_eq!(
        feed(&mut leader, A, ack(second)),
        [sent(A, packet(PacketType::COMMIT, second)), LeaderAction::Commit { through: second }]
    );
}

#[test]
fn followers_alone_may_be_a_quorum_and_acks_are_cumulative() {
    let mut leader = established();
    join(&mut leader, B, follower_info(3, 4), zxid(4, 7), &history());
    let _ = (propose(&mut leader, 1), propose(&mut leader, 2));
    let third = propose(&mut leader, 3);
    actions(&mut leader);
    assert_eq!(feed(&mut leader, A, ack(third)), []);
    let caused = feed(&mut leader, B, ack(third));
    assert_eq!(kinds(&caused, A), [PacketType::COMMIT; 3]);
    assert_eq!(caused.last(), Some(&LeaderAction::Commit { through: third }));
}

#[test]
fn observers_and_non_members_receive_commits_but_do_not_vote() {
    let mut leader = established();
    join(&mut leader, B, info(PacketType::OBSERVERINFO, 4, 4), zxid(4, 7), &history());
    // A follower that is not in the configuration gets proposals; its acks do not count.
    join(&mut leader, C, follower_info(9, 4), zxid(4, 7), &history());
    let first = propose(&mut leader, 1);
    let caused = actions(&mut leader);
    assert_eq!((kinds(&caused, B), kinds(&caused, C)), (vec![], vec![PacketType::PROPOSAL]));
    leader.durable(first);
    assert_eq!(feed(&mut leader, B, ack(first)), []);
    assert_eq!(feed(&mut leader, C, ack(first)), []);
    let caused = feed(&mut leader, A, ack(first));
    assert_eq!((kinds(&caused, B), kinds(&caused, C)), (vec![PacketType::INFORM], vec![PacketType::COMMIT]));
}

#[test]
fn an_ack_counts_only_on_the_link_on_which_it_came() {
    let mut leader = established();
    let first = propose(&mut leader, 1);
    actions(&mut leader);
    feed(&mut leader, A, ack(first));
    // The learner reconnects on link B. It must truncate the proposal `first` from its log, and then receives it again.
    let caused = join(&mut leader, B, follower_info(2, 5), first, &history());
    assert!(is_closed(&caused, A, "reconnected"));
    assert_eq!(
        kinds(&caused, B),
        [PacketType::LEADERINFO, PacketType::TRUNC, PacketType::NEWLEADER, PacketType::PROPOSAL]
    );
    leader.durable(first);
    assert_eq!(actions(&mut leader), [], "the old ack is void");
    assert_eq!(feed(&mut leader, B, ack(first)).last(), Some(&LeaderAction::Commit { through: first }));
}

#[test]
fn a_batch_is_committed_as_a_whole_and_a_sync_is_answered_at_its_place() {
    let (mut leader, mut writer) = (established(), crate::zab::ProposalWriter::default());
    (1..=4).for_each(|counter| writer.push(zxid(5, counter), &record((zxid(5, counter), 1))));
    leader.sync_request(Some(A), zxid(5, 2));
    writer.take().for_each(|proposals| leader.propose(NOW, proposals, true));
    leader.durable(zxid(5, 4));
    assert_eq!(kinds(&actions(&mut leader), A)[1..], [PacketType::PROPOSAL; 4]);
    assert_eq!(feed(&mut leader, A, ack(zxid(5, 3))), []);
    let (commit, sync) = (PacketType::COMMIT, PacketType::SYNC);
    assert_eq!(kinds(&feed(&mut leader, A, ack(zxid(5, 4))), A), [commit, commit, sync, commit, commit]);
}

/// The leader steps down before the zxid counter overflows (ZOOKEEPER-1277). ZOOKEEPER-2789 suggested another solution
/// to the overflow: giving the counter more bits.
#[test]
fn zk1277_zk2789_the_leader_steps_down_before_the_counter_overflows() {
    let mut leader = established();
    leader.last_proposed = zxid(5, u32::MAX - 2);
    leader.committed = leader.last_proposed;
    leader.propose(NOW, Proposals::one(zxid(5, u32::MAX - 1), &[]), true);
    assert_eq!(kinds(&actions(&mut leader), A), [PacketType::PROPOSAL]);
    leader.propose(NOW, Proposals::one(zxid(5, u32::MAX), &[]), true);
    let caused = actions(&mut leader);
    assert!(matches!(caused[..], [LeaderAction::StepDown { .. }]), "{caused:?}");
    leader.propose(NOW, Proposals::one(zxid(6, 1), &[]), true);
    assert_eq!((actions(&mut leader), leader.timer()), (vec![], None), "no further actions or timers");
}

#[test]
#[should_panic(expected = "does not follow")]
fn proposing_out_of_order_panics() {
    let mut leader = established();
    propose(&mut leader, 2);
}

#[test]
fn zk3109_waiting_for_an_epoch_is_bounded() {
    let mut leader = new();
    leader.tick(NOW + Duration::from_millis(19_999));
    assert_eq!(actions(&mut leader), []);
    leader.tick(NOW + Duration::from_millis(20_000));
    assert!(steps_down(&actions(&mut leader), "for an epoch from a quorum"));

    let mut leader = Leader::new(Options { epoch_timeout_ms: 3000, ..options() }, NOW, Epoch(4), Epoch(4), zxid(4, 7));
    leader.tick(NOW + Duration::from_millis(3000));
    assert!(steps_down(&actions(&mut leader), "for an epoch from a quorum"));
}

#[test]
fn every_wait_for_a_quorum_is_bounded() {
    let late = NOW + Duration::from_secs(20);
    for (mut leader, words) in [(after_leader_info(), "to accept the epoch"), (synchronizing(), "to synchronize")] {
        assert_eq!(leader.timer(), Some(late));
        leader.tick(late);
        assert!(steps_down(&actions(&mut leader), words));
    }
    // A learner that connects but sends nothing also times out.
    let mut leader = established();
    leader.link_opened(NOW, B);
    leader.next_half_tick = None;
    leader.sync_progress(NOW, B);
    leader.tick(late);
    assert!(is_closed(&actions(&mut leader), B, "before its first packet"));
}

/// A new leader steps down after `epoch_timeout_ms` if no voter connects, because the votes that elected it may be
/// stale. Apache's leader waits for the whole initLimit instead. The replica doubles `epoch_timeout_ms` after each
/// failed attempt to lead.
#[test]
fn a_leader_steps_down_early_if_no_voter_connects() {
    let epoch_deadline = |epoch_timeout_ms| {
        let options = Options { epoch_timeout_ms, ..options() };
        Leader::new(options, NOW, Epoch(4), Epoch(4), zxid(4, 7))
    };
    let soon = NOW + Duration::from_secs(4);
    let mut leader = epoch_deadline(4000);
    assert_eq!(leader.timer(), Some(soon));
    leader.tick(soon);
    assert!(steps_down(&actions(&mut leader), "for an epoch from a quorum"));
    assert_eq!(epoch_deadline(1 << 60).timer(), Some(NOW + Duration::from_secs(20)), "never longer than initLimit");
    // Once a quorum has connected, the short timeout no longer applies, because the remaining steps may wait for slow
    // disks or learners.
    let mut leader = epoch_deadline(4000);
    leader.link_opened(NOW, A);
    feed(&mut leader, A, follower_info(2, 4));
    leader.tick(soon);
    leader.epochs_saved(soon, EPOCH, Epoch(4));
    leader.tick(soon + Duration::from_secs(4));
    assert_eq!(leader.phase(), LeaderPhase::CollectingAcks);
}

#[test]
fn snapshot_progress_extends_the_learners_deadline() {
    let mut leader = established();
    leader.next_half_tick = None;
    leader.link_opened(NOW, B);
    feed(&mut leader, B, follower_info(3, 3));
    feed(&mut leader, B, ack_epoch(3, zxid(3, 1)));
    let step = Duration::from_secs(15);
    leader.sync_progress(NOW + step, B);
    leader.tick(NOW + step + step);
    assert!(!is_closed(&actions(&mut leader), B, ""));
    leader.tick(NOW + step + step + step);
    assert!(is_closed(&actions(&mut leader), B, "while it received the history"));
}

#[test]
fn snapshot_progress_of_a_voter_extends_the_quorums_sync_deadline() {
    for (server, is_voter) in [(2, true), (4, false)] {
        let mut leader = after_leader_info();
        // A quorum has accepted the epoch, but has not received the history yet.
        feed(&mut leader, A, ack_epoch(4, zxid(4, 7)));
        leader.link_opened(NOW, B);
        let kind = if server == 4 { PacketType::OBSERVERINFO } else { PacketType::FOLLOWERINFO };
        feed(&mut leader, B, info(kind, server, 3));
        feed(&mut leader, B, ack_epoch(3, zxid(3, 1)));
        let step = Duration::from_secs(15);
        leader.sync_progress(NOW + step, B);
        leader.tick(NOW + step + Duration::from_secs(5));
        assert_eq!(steps_down(&actions(&mut leader), "to synchronize"), !is_voter, "server {server}");
        leader.tick(NOW + step + Duration::from_secs(20));
        assert_eq!(leader.phase(), LeaderPhase::Dead);
    }
}

/// A leader must step down if a member has already accepted a higher epoch, because that member cannot join it. Here,
/// the member accepted the epoch from another leader, which then failed. The current leader steps down after initLimit,
/// so that the next leader can choose a still higher epoch. Seed 17375 of the simulator found this case.
#[test]
fn a_leader_steps_down_for_a_member_that_has_promised_a_later_epoch() {
    let init = Duration::from_secs(20);
    for (server, kind) in [(3, PacketType::FOLLOWERINFO), (4, PacketType::OBSERVERINFO)] {
        let mut leader = established();
        leader.link_opened(NOW, B);
        assert_eq!(feed(&mut leader, B, promised(kind, server, 7)), [], "a new leader does not step down at once");
        assert_eq!(leader.higher_accepted_epoch(), Some(Epoch(7)));
        let mut now = NOW;
        while now + Duration::from_secs(5) < NOW + init {
            now = now + Duration::from_secs(5);
            leader.packet(now, A, packet(PacketType::PING, Zxid(-1)), &history());
            leader.tick(now);
            assert!(!steps_down(&actions(&mut leader), ""), "at {now:?}");
        }
        leader.tick(NOW + init);
        assert!(steps_down(&actions(&mut leader), "has promised epoch 0x7 to another leader"), "server {server}");
        // The next term uses epoch 8, which is higher than the epoch that the member promised to another leader.
        let accepted = leader.higher_accepted_epoch().unwrap();
        let mut next = Leader::new(options(), NOW, accepted, EPOCH, zxid(5, 1));
        next.link_opened(NOW, A);
        let save = LeaderAction::SaveEpochs { accepted: Some(Epoch(8)), current: None };
        assert_eq!(feed(&mut next, A, follower_info(2, 5)), [save]);
    }
    // Server 3 reports that it has promised a newer epoch to another leader, and then disconnects. `initLimit` passes,
    // but this leader does not step down while server 3 is away. It steps down only when server 3 reconnects.
    let mut leader = established();
    leader.link_opened(NOW, B);
    feed(&mut leader, B, promised(PacketType::FOLLOWERINFO, 3, 7));
    leader.link_closed(B);
    leader.packet(NOW + init, A, packet(PacketType::PING, Zxid(-1)), &history());
    leader.tick(NOW + init);
    assert!(!steps_down(&actions(&mut leader), ""));
    leader.link_opened(NOW + init, C);
    leader.packet(NOW + init, C, info_with_history(PacketType::FOLLOWERINFO, 3, 7, EPOCH.0, START), &history());
    assert!(steps_down(&actions(&mut leader), "server 3 has promised epoch 0x7"));
}

#[test]
fn a_leader_does_not_step_down_for_a_member_whose_history_may_be_beyond_its_own() {
    let late = NOW + Duration::from_secs(60);
    for (server, kind) in [(3, PacketType::FOLLOWERINFO), (4, PacketType::OBSERVERINFO)] {
        for (greeting, case) in [
            (info_with_history(kind, server, 7, 7, zxid(7, 1)), "a later epoch"),
            (info_with_history(kind, server, 7, 6, zxid(4, 1)), "a later epoch without writes"),
            (info_with_history(kind, server, 7, 5, zxid(5, 1)), "a later zxid"),
            (info(kind, server, 7), "an Apache server"),
        ] {
            let mut leader = established();
            leader.link_opened(late, B);
            leader.packet(late, B, greeting, &history());
            assert_eq!(kinds(&actions(&mut leader), B), [PacketType::LEADERINFO], "server {server}: {case}");
            assert_eq!((leader.phase(), leader.higher_accepted_epoch()), (LeaderPhase::Established, None));
        }
    }
}

#[test]
fn a_leader_does_not_step_down_for_a_non_member_or_an_implausible_epoch() {
    let late = NOW + Duration::from_secs(60);
    let mut leader = established();
    leader.link_opened(late, B);
    leader.packet(late, B, promised(PacketType::FOLLOWERINFO, 9, 7), &history());
    assert_eq!(kinds(&actions(&mut leader), B), [PacketType::LEADERINFO], "a non-member just gets LEADERINFO");
    leader.link_opened(late, C);
    leader.packet(late, C, promised(PacketType::FOLLOWERINFO, 3, EPOCH.0 + Epoch::LEAP_MAX + 1), &history());
    assert!(is_closed(&actions(&mut leader), C, "is its data from another ensemble?"));
    assert_eq!((leader.phase(), leader.higher_accepted_epoch()), (LeaderPhase::Established, None));
}

/// A connecting member may raise the leader's new epoch only by a bounded amount, and a non-member may not raise it at
/// all. Otherwise any peer that reaches the quorum port could use up all epoch numbers.
#[test]
fn a_member_raises_the_epoch_by_a_bounded_amount_and_a_non_member_not_at_all() {
    let mut leader = Leader::new(options(), NOW, Epoch(4), Epoch(4), zxid(4, 7));
    let unknown = packet(PacketType::OBSERVERINFO, zxid(70, 0));
    let unknown = QuorumPacket { data: Some(LearnerInfo::apache(ServerId(9), 0).to_bytes()), ..unknown };
    for (link, packet) in [(A, unknown), (B, info(PacketType::OBSERVERINFO, 4, EPOCH.0 + Epoch::LEAP_MAX + 1))] {
        leader.link_opened(NOW, link);
        leader.packet(NOW, link, packet, &history());
        assert_eq!(leader.epoch(), EPOCH);
    }
    assert!(is_closed(&actions(&mut leader), B, "is its data from another ensemble?"));
    leader.link_opened(NOW, B);
    leader.packet(NOW, B, info(PacketType::OBSERVERINFO, 4, EPOCH.0 + 9), &history());
    assert_eq!(leader.epoch(), Epoch(EPOCH.0 + 10), "an observer of the ensemble can follow");
    leader.link_opened(NOW, C);
    leader.packet(NOW, C, follower_info(2, EPOCH.0 + Epoch::LEAP_MAX + 1), &history());
    assert!(
        is_closed(&actions(&mut leader), C, "is its data from another ensemble?"),
        "anybody can claim to be a voter"
    );
    assert_eq!(leader.epoch(), Epoch(EPOCH.0 + 10));
    leader.link_opened(NOW, C);
    leader.packet(NOW, C, follower_info(2, EPOCH.0 + Epoch::LEAP_MAX), &history());
    assert_eq!(
        leader.epoch(),
        Epoch(EPOCH.0 + Epoch::LEAP_MAX + 1),
        "a voter that has promised a later epoch can follow"
    );
}

#[test]
fn learners_are_pinged_each_half_tick_and_a_quorum_has_to_answer() {
    let mut leader = established();
    let half = Duration::from_secs(1);
    let mut now = NOW;
    for _ in 0..40 {
        now = now + half;
        leader.tick(now);
        let pings = actions(&mut leader);
        assert_eq!(pings, [sent(A, packet(PacketType::PING, START))]);
        leader.packet(now, A, packet(PacketType::PING, START), &history());
    }
    // The learner stays silent. syncLimit is 5 ticks.
    let mut ticks = 0;
    let why = loop {
        now = now + half;
        leader.tick(now);
        ticks += 1;
        if let Some(LeaderAction::StepDown { why }) = actions(&mut leader).pop() {
            break why;
        }
    };
    assert!(why.ends_with("in contact are 1"), "{why}");
    assert!((9..=12).contains(&ticks), "after {ticks} half ticks");
}

#[test]
fn a_leader_whose_followers_left_steps_down_within_a_tick() {
    // Simulate a leader that was paused with SIGSTOP for longer than `syncLimit`. When it resumes, its followers have
    // closed their connections.
    let mut leader = established();
    leader.link_closed(A);
    let mut now = NOW + Duration::from_secs(600);
    leader.tick(now);
    now = now + Duration::from_secs(1);
    leader.tick(now);
    assert!(steps_down(&actions(&mut leader), "not enough followers"));
}

#[test]
fn a_follower_that_does_not_acknowledge_is_closed_after_sync_limit() {
    let mut leader = established();
    join(&mut leader, B, follower_info(3, 4), zxid(4, 7), &history());
    let first = propose(&mut leader, 1);
    feed(&mut leader, A, ack(first));
    let late = NOW + Duration::from_secs(10);
    // Both learners still answer pings, but only the one on link A has acknowledged the proposal.
    leader.packet(late, A, packet(PacketType::PING, START), &history());
    leader.packet(late, B, packet(PacketType::PING, START), &history());
    leader.tick(late);
    let caused = actions(&mut leader);
    assert!(is_closed(&caused, B, "not acknowledged within syncLimit") && !is_closed(&caused, A, ""), "{caused:?}");
}

#[test]
fn the_leader_handles_forwarded_requests_touches_and_revalidations() {
    let mut leader = established();
    let identities = Identities::from([Id::new("ip", "127.0.0.1")]);
    let request =
        ForwardedRequest { session: SessionId(9), cxid: 4, op: OpCode::CREATE, body: Bytes::from_static(b"body") };
    let mut up = QuorumPacket::with_data(PacketType::REQUEST, Zxid(-1), request.to_bytes());
    up.authinfo = Some(identities.clone());
    assert_eq!(feed(&mut leader, A, up), [LeaderAction::Request { link: A, request, identities }]);

    let touches = Bytes::from_static(b"\0\0\0\0\0\0\0\x09\0\0\x0f\xa0");
    let pong = QuorumPacket::with_data(PacketType::PING, START, touches.clone());
    let touch = LeaderAction::Touch { link: A, sessions: vec![(SessionId(9), 4000)] };
    assert_eq!(feed(&mut leader, A, pong), [touch]);

    let revalidation = QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), touches);
    let revalidate = LeaderAction::Revalidate { link: A, session: SessionId(9), timeout_ms: 4000, password: None };
    assert_eq!(feed(&mut leader, A, revalidation), [revalidate]);
    leader.revalidated(A, SessionId(9), true);
    let answer = Bytes::from_static(b"\0\0\0\0\0\0\0\x09\x01");
    let answer = QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), answer);
    assert_eq!(actions(&mut leader), [sent(A, answer)]);

    let broken = QuorumPacket::with_data(PacketType::REQUEST, Zxid(-1), Bytes::from_static(b"short"));
    assert!(is_closed(&feed(&mut leader, A, broken), A, "REQUEST"));
}

/// Passes a `sync` request to the leader, as if the learner on `link` had forwarded it for a client. The request waits
/// for all proposals made so far.
fn ask_sync(leader: &mut Leader, link: LinkId) -> Vec<LeaderAction> {
    leader.sync_request(Some(link), leader.last_proposed());
    actions(leader)
}

#[test]
fn a_sync_is_answered_before_a_later_write_is_committed_and_never_before_an_earlier_one() {
    let mut leader = established();
    let (before, after) = (propose(&mut leader, 1), zxid(5, 2));
    // The sync waits for a transaction that is created but not yet proposed.
    leader.sync_request(Some(A), after);
    leader.propose(NOW, Proposals::one(after, &[]), true);
    let later = zxid(5, 3);
    leader.propose(NOW, Proposals::one(later, &[]), true);
    leader.durable(later);
    actions(&mut leader);
    // The leader may answer the sync only after a quorum has confirmed that it still leads. No learner has answered a
    // ping here. Instead, the learner on link `A` acknowledges a proposal made after the sync request. That ACK also
    // counts as confirmation.
    let caused = feed(&mut leader, A, ack(later));
    let to_a = |kind, zxid| sent(A, packet(kind, zxid));
    assert_eq!(
        caused,
        [
            to_a(PacketType::COMMIT, before),
            to_a(PacketType::COMMIT, after),
            to_a(PacketType::SYNC, Zxid::ZERO),
            to_a(PacketType::COMMIT, later),
            LeaderAction::Commit { through: later }
        ]
    );
}

#[test]
fn a_sync_waits_for_earlier_proposals_and_for_a_quorum_to_confirm_the_leader() {
    let ping = |zxid| sent(A, packet(PacketType::PING, zxid));
    let done = sent(A, packet(PacketType::SYNC, Zxid::ZERO));
    let mut leader = established();
    assert_eq!(ask_sync(&mut leader, A), [ping(START)], "the leader must confirm its quorum first");
    assert_eq!(feed(&mut leader, A, packet(PacketType::PING, START)), std::slice::from_ref(&done));

    let first = propose(&mut leader, 1);
    leader.durable(first);
    actions(&mut leader);
    ask_sync(&mut leader, A);
    leader.sync_request(None, first);
    assert_eq!(feed(&mut leader, A, packet(PacketType::PING, START)), [ping(first)], "a ping for the second sync");
    assert_eq!(feed(&mut leader, A, packet(PacketType::PING, START)), []);
    let commit = sent(A, packet(PacketType::COMMIT, first));
    let committed = LeaderAction::Commit { through: first };
    assert_eq!(feed(&mut leader, A, ack(first)), [commit, committed, done, LeaderAction::SyncDone]);
}

#[test]
fn a_sync_of_a_learner_that_left_is_forgotten() {
    let mut leader = established();
    join(&mut leader, B, follower_info(3, 4), zxid(4, 7), &history());
    ask_sync(&mut leader, B);
    lose_apache(&mut leader, B);
    assert_eq!(feed(&mut leader, A, packet(PacketType::PING, START)), []);
    assert!(leader.syncs.is_empty());
}

#[test]
fn one_server_alone_is_a_quorum() {
    let text = "server.1=a:1:2\nserver.2=b:1:2:observer";
    let options = Options::new(ServerId(1), Settings::default(), Arc::new(Membership::parse_text(text).unwrap()));
    let mut leader = Leader::new(options, NOW, Epoch(0), Epoch(0), Zxid::ZERO);
    assert_eq!(actions(&mut leader), [LeaderAction::SaveEpochs { accepted: Some(Epoch(1)), current: None }]);
    leader.epochs_saved(NOW, Epoch(1), Epoch(0));
    assert_eq!(actions(&mut leader), [LeaderAction::SaveEpochs { accepted: None, current: Some(Epoch(1)) }]);
    leader.epochs_saved(NOW, Epoch(1), Epoch(1));
    assert_eq!(actions(&mut leader), [LeaderAction::Established { epoch: Epoch(1) }]);
    leader.propose(NOW, Proposals::one(zxid(1, 1), &[]), true);
    leader.sync_request(None, zxid(1, 1));
    assert_eq!(actions(&mut leader), []);
    leader.durable(zxid(1, 1));
    assert_eq!(actions(&mut leader), [LeaderAction::Commit { through: zxid(1, 1) }, LeaderAction::SyncDone]);
}

/// Opens additional links, numbered from `first`, that send no packets.
fn open_silent(leader: &mut Leader, first: u32, count: usize) {
    for link in (first..).take(count) {
        leader.link_opened(NOW, LinkId(link));
    }
}

#[test]
fn the_link_limit_evicts_the_oldest_silent_link_then_the_oldest_non_member_never_a_member() {
    let mut leader = established();
    join(&mut leader, B, follower_info(9, 4), zxid(4, 7), &history());
    open_silent(&mut leader, 10, LINKS_MAX - 2);
    assert_eq!(actions(&mut leader), []);
    join(&mut leader, C, follower_info(3, 4), zxid(4, 7), &history());
    assert!(leader.has_link(A) && leader.has_link(B) && leader.has_link(C) && !leader.has_link(LinkId(10)));
    // Each link that was silent so far now identifies itself as an observer of the ensemble.
    let observers = (1000..1000 + LINKS_MAX as i64).map(ServerId);
    let mut membership = Membership::clone(leader.membership());
    let observer = membership.members[&ServerId(4)].clone();
    membership.members.extend(observers.map(|id| (id, crate::quorum::Member { id, ..observer.clone() })));
    leader.options.configurations.commit(Arc::new(membership));
    for link in 11..10 + LINKS_MAX as u32 - 2 {
        feed(&mut leader, LinkId(link), info(PacketType::OBSERVERINFO, 990 + i64::from(link), 4));
    }
    assert_eq!(leader.learners().count(), LINKS_MAX);
    open_silent(&mut leader, 2000, 1);
    assert!(is_closed(&actions(&mut leader), B, "too many connections"));
    assert!(leader.has_link(A) && leader.has_link(C));
}

#[test]
fn the_number_of_unknown_servers_is_limited() {
    let mut leader = Leader::new(options(), NOW, Epoch(4), Epoch(4), zxid(4, 7));
    for link in 0..100 {
        leader.link_opened(NOW, LinkId(link));
        feed(&mut leader, LinkId(link), info(PacketType::OBSERVERINFO, 1000 + i64::from(link), 4));
    }
    assert_eq!(leader.learners().count(), 32);
    assert!(leader.has_link(LinkId(99)) && !leader.has_link(LinkId(67)), "the newest links stay open");
}

#[test]
fn a_leader_without_space_stays_and_regains_it_by_a_commit() {
    let mut leader = established();
    let big = Bytes::from(vec![0; QueueLimits::MAX.uncommitted / 4]);
    for counter in 1..=9 {
        assert_eq!(leader.has_space(0), counter <= 4);
        leader.propose(NOW, Proposals::one(zxid(5, counter), &big), true);
    }
    leader.durable(zxid(5, 6));
    feed(&mut leader, A, ack(zxid(5, 6)));
    assert!(leader.has_space(0) && leader.phase() == LeaderPhase::Established);
}

#[test]
fn pending_syncs_take_space_and_close_no_link() {
    let mut leader = established();
    (0..=OUTSTANDING_MAX).for_each(|_| leader.sync_request(Some(A), START));
    assert!(!leader.has_space(0) && leader.has_link(A));
    (0..2).for_each(|_| _ = feed(&mut leader, A, packet(PacketType::PING, START)));
    assert_eq!(leader.pending_syncs(), 0);
}

#[test]
fn one_apache_voter_turns_the_failover_off() {
    let mut leader = established();
    let ours = |server| info_with_history(PacketType::FOLLOWERINFO, server, 4, 4, zxid(4, 7));
    join(&mut leader, B, ours(3), zxid(4, 7), &history());
    assert!(!leader.can_fail_over(), "our servers are a quorum, but server 2 could win");
    leader.link_closed(A);
    assert!(!leader.can_fail_over(), "server 2 may return");
    join(&mut leader, C, ours(2), zxid(4, 7), &history());
    join(&mut leader, LinkId(4), info(PacketType::OBSERVERINFO, 4, 4), zxid(4, 7), &history());
    assert!(leader.can_fail_over(), "an observer cannot win");
}

#[test]
fn an_unlisted_server_is_dropped_when_data_becomes_private_and_waits_until_somebody_vouches() {
    let mut leader = established();
    let greeting = promised(PacketType::OBSERVERINFO, 9, 4);
    join(&mut leader, B, greeting.clone(), zxid(4, 7), &history());
    leader.end_public();
    let caused = actions(&mut leader);
    assert!(is_closed(&caused, B, "no voter lists") && !is_closed(&caused, A, ""));

    leader.link_opened(NOW, C);
    assert_eq!(feed(&mut leader, C, greeting), [sent(C, packet(PacketType::UNLISTED, Zxid::ZERO))]);
    leader.set_vouched(NOW, [ServerId(8)].into());
    assert_eq!(actions(&mut leader), []);
    leader.set_vouched(NOW, [ServerId(9)].into());
    assert_eq!(kinds(&actions(&mut leader), C), [PacketType::LEADERINFO]);
}

#[test]
fn sessions_are_held_for_a_learner_that_may_serve_on_the_previous_leaders_lease() {
    let mut leader = established();
    lose_apache(&mut leader, A);
    join(&mut leader, A, promised(PacketType::FOLLOWERINFO, 2, 4), zxid(4, 7), &history());
    assert_eq!(leader.grants().count(), 0);
    let data = crate::wire::quorum::revalidate_to_bytes(SessionId::NONE, 0);
    let request = QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), data);
    leader.packet(NOW + Duration::from_secs(1), A, request, &history());
    assert_eq!(kinds(&actions(&mut leader), A), [PacketType::PING], "the request is not answered yet");
    assert!(matches!(leader.grants().next(), Some(Grant { link: A, granted: NOW, .. })));
    leader.link_closed(A);
    assert!(matches!(actions(&mut leader)[..], [LeaderAction::Lapsed(Grant { link: A, granted: NOW, .. }), ..]));
}

#[test]
fn the_ack_of_a_disconnected_follower_does_not_establish_the_leader() {
    let mut leader = synchronizing();
    feed(&mut leader, A, ack(START));
    leader.link_closed(A);
    leader.epochs_saved(NOW, EPOCH, EPOCH);
    assert_eq!((actions(&mut leader), leader.phase()), (vec![], LeaderPhase::Synchronizing));
    join(&mut leader, B, follower_info(2, 5), zxid(4, 7), &history());
    assert_eq!(leader.phase(), LeaderPhase::Established);
}

mod catch_up;
mod reconfig;
mod throttle;

#[test]
fn the_lease_starts_at_the_send_time_of_pings_that_a_quorum_answered() {
    let (tick, lease) = (Duration::from_secs(2), Duration::from_secs(10));
    let mut leader = established();
    assert_eq!(leader.serves_until(), NOW + lease);
    leader.tick(NOW + tick);
    actions(&mut leader);
    assert_eq!(leader.serves_until(), NOW + lease, "nobody has answered");
    // The answer arrives late, as if the leader's process had been suspended. The lease is still measured from the time
    // when the ping was sent.
    let woken = NOW + tick * 10;
    leader.packet(woken, A, packet(PacketType::PING, START), &history());
    actions(&mut leader);
    assert_eq!(leader.serves_until(), NOW + tick + lease);
    leader.tick(woken);
    assert_eq!(kinds(&actions(&mut leader), A), [PacketType::PING]);
    leader.packet(woken + tick, A, packet(PacketType::PING, START), &history());
    actions(&mut leader);
    assert_eq!(leader.serves_until(), woken + lease);
}

/// The mere arrival of a packet must not renew the leader's lease. Old packets can keep arriving from a backlog even
/// after the follower has left and elected another leader.
#[test]
fn a_steady_stream_of_old_packets_does_not_renew_the_lease() {
    let (step, lease) = (Duration::from_millis(500), Duration::from_secs(10));
    let mut leader = established();
    for counter in 1..=16 {
        leader.propose(NOW, Proposals::one(zxid(5, counter), &record((zxid(5, counter), 1))), true);
    }
    leader.durable(zxid(5, 16));
    for counter in 1..=16 {
        let now = NOW + step * counter;
        leader.tick(now);
        leader.packet(now, A, ack(zxid(5, counter)), &history());
        actions(&mut leader);
        assert_eq!((leader.committed(), leader.serves_until()), (zxid(5, counter), NOW + lease));
    }
}

/// When a learner asks for a lease, the leader answers at once if it has recently renewed its own lease. Otherwise the
/// leader first renews its own lease with a ping. It must not wait for anything else, such as a commit, because the
/// learner's clients are blocked meanwhile.
#[test]
fn a_learners_lease_request_waits_only_for_the_leaders_lease() {
    let lease_request = || {
        let data = crate::wire::quorum::revalidate_to_bytes(SessionId::NONE, 0);
        QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), data)
    };
    let mut leader = established();
    leader.propose(NOW, Proposals::one(zxid(5, 1), &record((zxid(5, 1), 1))), true);
    actions(&mut leader);
    let data = revalidated_to_bytes(SessionId::NONE, false);
    let answer = sent(A, QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), data));
    assert_eq!(feed(&mut leader, A, lease_request()), std::slice::from_ref(&answer), "nothing is committed");
    // While the leader's process was suspended, another leader may have been elected. So the leader pings its followers
    // before it answers the lease request.
    let woken = NOW + Duration::from_secs(10);
    leader.packet(woken, A, lease_request(), &history());
    assert_eq!(kinds(&actions(&mut leader), A), [PacketType::PING]);
    leader.packet(woken, A, packet(PacketType::PING, START), &history());
    assert_eq!(actions(&mut leader), std::slice::from_ref(&answer));
    // The leader's own lease is too old, so the leader must send a ping before it grants a lease to a learner. The
    // learner asks twice, but one ping serves both requests.
    let later = woken + Duration::from_millis(600);
    for pings in [vec![PacketType::PING], vec![]] {
        leader.packet(later, A, lease_request(), &history());
        assert_eq!(kinds(&actions(&mut leader), A), pings);
    }
    leader.packet(later, A, packet(PacketType::PING, START), &history());
    assert_eq!(actions(&mut leader), [answer.clone(), answer]);
}

/// When a session moves away from a learner, the leader notifies that learner at once, in a ping. If the learner still
/// reports activity for the session, the next ping repeats the notice. The notice is not repeated if the client returns
/// to that learner before the next ping.
#[test]
fn a_learner_is_notified_of_sessions_that_moved_away() {
    let mut leader = established();
    let (one, two) = (SessionId(1), SessionId(2));
    let ping = |sessions: &[SessionId]| {
        let data = (!sessions.is_empty()).then(|| crate::wire::quorum::moved_to_bytes(sessions));
        sent(A, QuorumPacket { data, ..packet(PacketType::PING, START) })
    };
    leader.notify_moved(A, one);
    assert_eq!(actions(&mut leader), [ping(&[one])]);
    leader.queue_moved_notice(A, one);
    leader.queue_moved_notice(A, two);
    assert_eq!(actions(&mut leader), []);
    leader.revalidated(A, one, true);
    actions(&mut leader);
    leader.ping_all();
    assert_eq!(actions(&mut leader), [ping(&[two])]);
    leader.ping_all();
    assert_eq!(actions(&mut leader), [ping(&[])]);
}

/// Like [`info`], but from a server that supports a session password key.
fn keyed_info(kind: PacketType, server: i64, key: KeyUse) -> QuorumPacket {
    QuorumPacket::with_data(kind, zxid(4, 0), our_info(server, key).to_bytes())
}

fn greets(leader: &mut Leader, link: LinkId, greeting: QuorumPacket) -> Vec<PacketType> {
    leader.link_opened(NOW, link);
    kinds(&feed(leader, link, greeting), link)
}

#[test]
fn the_session_key_is_used_once_every_member_has_connected_and_supports_it() {
    let (follower, observer) = (PacketType::FOLLOWERINFO, PacketType::OBSERVERINFO);
    let mut leader = new();
    greets(&mut leader, A, keyed_info(follower, 2, KeyUse::Unused));
    greets(&mut leader, B, keyed_info(follower, 3, KeyUse::Unused));
    assert_eq!(leader.plan_key(NOW, KeyUse::Unused, false), None, "the observer may be a server of any kind");
    greets(&mut leader, C, keyed_info(observer, 4, KeyUse::Unused));
    assert_eq!(leader.plan_key(NOW, KeyUse::Unused, false), Some(KeyPlan::Use));
    leader.key_proposed(KeyPlan::Use);
    assert_eq!(leader.plan_key(NOW, KeyUse::InUse, true), None);
    greets(&mut leader, LinkId(5), keyed_info(follower, 3, KeyUse::Unused));
    assert_eq!(leader.plan_key(NOW, KeyUse::InUse, true), Some(KeyPlan::Use), "server 3 may lack the key");
    leader.key_proposed(KeyPlan::Use);

    greets(&mut leader, LinkId(6), info(observer, 9, 4));
    assert_eq!(leader.plan_key(NOW, KeyUse::InUse, true), Some(KeyPlan::Withdraw), "non-members have clients");
    leader.key_proposed(KeyPlan::Withdraw);
    assert_eq!(leader.plan_key(NOW, KeyUse::Unused, false), None);
    leader.link_closed(LinkId(6));
    assert_eq!(leader.plan_key(NOW, KeyUse::Unused, false), None, "the non-member may be restarting");
    let later = NOW + options().settings.init_timeout();
    assert_eq!(leader.plan_key(later, KeyUse::Unused, false), Some(KeyPlan::Use));
    assert_eq!(leader.plan_key(later, KeyUse::Unable, true), Some(KeyPlan::Withdraw), "the leader has keys off");
}

#[test]
fn a_waiting_link_does_not_displace_a_newer_link_of_the_same_server() {
    let mut leader = established();
    leader.set_key_in_use(NOW, true);
    assert_eq!(greets(&mut leader, B, follower_info(3, 4)), []);
    assert_eq!(
        greets(&mut leader, C, keyed_info(PacketType::FOLLOWERINFO, 3, KeyUse::InUse)),
        [PacketType::LEADERINFO]
    );
    leader.set_key_in_use(NOW, false);
    leader.tick(NOW + Duration::from_secs(2));
    let closed: Vec<_> = actions(&mut leader)
        .into_iter()
        .filter_map(|action| if let LeaderAction::Close { link, .. } = action { Some(link) } else { None })
        .collect();
    assert_eq!(closed, [B]);
}

#[test]
fn a_server_without_key_support_waits_for_key_withdrawal_and_client_reconnects() {
    let mut leader = established();
    leader.set_key_in_use(NOW, true);
    assert_eq!(greets(&mut leader, B, follower_info(3, 4)), []);
    let observer = keyed_info(PacketType::OBSERVERINFO, 4, KeyUse::Unused);
    assert_eq!(greets(&mut leader, C, observer), [PacketType::LEADERINFO], "others join meanwhile");
    assert_eq!(leader.plan_key(NOW, KeyUse::InUse, true), Some(KeyPlan::Withdraw));
    leader.set_key_in_use(NOW, false);
    leader.tick(NOW);
    assert_eq!(kinds(&actions(&mut leader), B), [], "clients are connecting again");
    leader.tick(NOW + Duration::from_secs(2));
    assert_eq!(kinds(&actions(&mut leader), B), [PacketType::LEADERINFO]);
}

#[test]
fn a_leader_that_needs_a_server_without_key_support_waits_only_a_tick_for_others() {
    for needs_it in [true, false] {
        let mut leader = new();
        leader.set_key_in_use(NOW, true);
        leader.link_opened(NOW, A);
        assert_eq!(feed(&mut leader, A, follower_info(2, 4)), []);
        if !needs_it {
            leader.link_opened(NOW, B);
            assert_ne!(feed(&mut leader, B, keyed_info(PacketType::FOLLOWERINFO, 3, KeyUse::InUse)), []);
        }
        let tick = NOW + Duration::from_secs(2);
        assert!(leader.timer().is_some_and(|at| at <= tick) == needs_it);
        leader.tick(tick);
        let has_epoch = actions(&mut leader).iter().any(|action| matches!(action, LeaderAction::SaveEpochs { .. }));
        assert_eq!(has_epoch, needs_it, "with server 3, the epoch was chosen earlier");
    }
}
