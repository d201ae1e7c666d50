//! Tests each rule of the learner with scripted leader packets. A test's name begins with its ZooKeeper issue, if any.

use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::quorum::Membership;
use crate::wire::op::OpCode;
use crate::wire::quorum::{LeaderInfo, StateSummary, revalidate_to_bytes, revalidated_to_bytes};
use crate::wire::trust::Trust;
use crate::zab::Settings;
use crate::zab::tests::{packets_of, record};

const NOW: Instant = Instant(1_000_000);
const EPOCH: Epoch = Epoch(5);
const START: Zxid = Zxid::new(EPOCH, 0);

const fn zxid(epoch: u32, counter: u32) -> Zxid {
    Zxid::new(Epoch(epoch), counter)
}

fn options() -> Options {
    let text = "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2:observer";
    Options::new(ServerId(2), Settings::default(), Arc::new(Membership::parse_text(text).unwrap()))
}

fn packet(kind: PacketType, zxid: Zxid) -> QuorumPacket {
    QuorumPacket::new(kind, zxid)
}

fn with_record(kind: PacketType, zxid: Zxid) -> QuorumPacket {
    QuorumPacket::with_data(kind, zxid, record((zxid, 1)))
}

fn proposal(zxid: Zxid) -> QuorumPacket {
    with_record(PacketType::PROPOSAL, zxid)
}

fn commit(zxid: Zxid) -> QuorumPacket {
    packet(PacketType::COMMIT, zxid)
}

/// The lineage of a history without ids that ends at `end`, and of one more epoch after it.
fn lineage(end: Zxid, epoch: u32, id: u64) -> Lineage {
    Lineage::default().continued(StateSummary { current: end.epoch(), last: end }, Epoch(epoch), id)
}

/// The LEADERINFO of one of our leaders, or of Apache's if there is no lineage.
fn info_of(epoch: u32, lineage: Option<&Lineage>) -> QuorumPacket {
    let Some(lineage) = lineage else { return leader_info(zxid(epoch, 0)) };
    let mut bytes = Vec::new();
    lineage.encode(&mut bytes);
    let info = LeaderInfo::new(Capabilities::own(KeyUse::Unable), bytes);
    QuorumPacket::with_data(PacketType::LEADERINFO, zxid(epoch, 0), info.to_bytes())
}

fn leader_info(zxid: Zxid) -> QuorumPacket {
    QuorumPacket::with_data(PacketType::LEADERINFO, zxid, Bytes::from_static(&[0, 1, 0, 0]))
}

/// A record padded to `len` bytes.
fn long_record(zxid: Zxid, len: usize) -> Bytes {
    // In a debug build, `resize` would write each byte on its own.
    let (start, mut data) = (record((zxid, 1)), vec![0; len]);
    data[..start.len()].copy_from_slice(&start);
    data.into()
}

/// The learner's actions, with one for each packet and for each appended record.
fn actions(learner: &mut Learner) -> Vec<LearnerAction> {
    learner.check_invariants();
    let singly = |action| match action {
        LearnerAction::SendRun(run) => packets_of(&run).into_iter().map(LearnerAction::Send).collect(),
        LearnerAction::Append(run) => {
            run.records().map(|(zxid, record)| LearnerAction::Append(Proposals::one(zxid, record))).collect()
        }
        action => vec![action],
    };
    std::iter::from_fn(|| learner.poll()).flat_map(singly).collect()
}

fn append(zxid: Zxid) -> LearnerAction {
    LearnerAction::Append(Proposals::one(zxid, &record((zxid, 1))))
}

const fn ack(zxid: Zxid) -> LearnerAction {
    LearnerAction::Send(QuorumPacket::new(PacketType::ACK, zxid))
}

const SAVE_CURRENT: LearnerAction = LearnerAction::SaveEpochs { accepted: None, current: Some(EPOCH) };

/// Feeds packets to the learner and returns the resulting actions.
fn feed(learner: &mut Learner, packets: impl IntoIterator<Item = QuorumPacket>) -> Vec<LearnerAction> {
    for packet in packets {
        learner.packet(NOW, packet);
    }
    actions(learner)
}

fn is_abandoned(actions: &[LearnerAction], words: &str) -> bool {
    matches!(actions.last(), Some(LearnerAction::Abandon { why, .. }) if why.contains(words))
}

/// Returns a learner that has registered with the leader of epoch 5. Its log ends at zxid (4,7), and its current epoch
/// is 4.
fn registered(observer: bool) -> Learner {
    let mut learner = Learner::new(options(), NOW, observer, ServerId(1), Epoch(4), Epoch(4), zxid(4, 7));
    learner.connected(NOW);
    learner.packet(NOW, leader_info(START));
    learner.epochs_saved(NOW, EPOCH, Epoch(4));
    actions(&mut learner);
    learner
}

fn in_diff(observer: bool) -> Learner {
    let mut learner = registered(observer);
    assert_eq!(
        feed(&mut learner, [packet(PacketType::DIFF, zxid(4, 9))]),
        [LearnerAction::Commit(zxid(4, 7))],
        "DIFF commits the learner's existing log"
    );
    learner
}

fn new_leader() -> QuorumPacket {
    packet(PacketType::NEWLEADER, START)
}

fn up_to_date() -> QuorumPacket {
    packet(PacketType::UPTODATE, Zxid(-1))
}

fn following(observer: bool) -> Learner {
    let mut learner = in_diff(observer);
    learner.packet(NOW, new_leader());
    learner.epochs_saved(NOW, EPOCH, EPOCH);
    learner.packet(NOW, up_to_date());
    assert_eq!(learner.phase(), LearnerPhase::Following);
    actions(&mut learner);
    learner
}

#[test]
fn a_diverged_member_joins_only_a_leader_that_provably_has_its_history_and_never_counts() {
    let own = lineage(zxid(3, 1), 4, 40);
    let next = own.continued(StateSummary { current: Epoch(4), last: zxid(4, 7) }, EPOCH, 50);
    for (leaders, joins) in [(Some(&next), true), (Some(&lineage(zxid(4, 7), 5, 50)), false), (None, false)] {
        let options = Options { lineage: own.clone(), trust: Trust::Diverged, ..options() };
        let mut learner = Learner::new(options, NOW, false, ServerId(1), Epoch(4), Epoch(4), zxid(4, 7));
        learner.connected(NOW);
        assert_eq!(is_abandoned(&feed(&mut learner, [info_of(5, leaders)]), "does not contain"), !joins);
        learner.epochs_saved(NOW, EPOCH, Epoch(4));
        let uncounted = QuorumPacket::with_data(PacketType::ACKEPOCH, zxid(4, 7), Bytes::from_static(&[0xff; 4]));
        assert_eq!(actions(&mut learner) == [LearnerAction::Send(uncounted)], joins);
    }
}

#[test]
fn a_candidate_that_does_not_list_the_learners_epoch_is_the_last_choice() {
    let (own, leaders) = (lineage(zxid(3, 1), 4, 40), lineage(zxid(4, 9), 5, 50));
    for (reported_epoch, follows_unlisted, joins) in
        [(Epoch(0), false, false), (Epoch(0), true, true), (EPOCH, false, true)]
    {
        let options = Options { lineage: own.clone(), reported_epoch, follows_unlisted, ..options() };
        let mut learner = Learner::new(options, NOW, false, ServerId(1), Epoch(4), Epoch(4), zxid(4, 7));
        learner.connected(NOW);
        actions(&mut learner);
        assert_eq!(is_abandoned(&feed(&mut learner, [info_of(5, Some(&leaders))]), "another ensemble"), !joins);
        if joins {
            learner.epochs_saved(NOW, EPOCH, Epoch(4));
            actions(&mut learner);
            assert!(is_abandoned(&feed(&mut learner, [packet(PacketType::DIFF, zxid(4, 9))]), "unverified"));
        }
    }
}

/// The save may fail. The log would then have records that the saved lineage describes wrongly.
#[test]
fn the_log_changes_only_after_the_lineage_is_saved() {
    let own = lineage(zxid(3, 1), 4, 40);
    let leaders = own.continued(StateSummary { current: Epoch(4), last: zxid(4, 8) }, EPOCH, 50);
    for (kind, at, change) in [
        (PacketType::DIFF, zxid(4, 8), append(zxid(4, 8))),
        (PacketType::TRUNC, zxid(4, 6), LearnerAction::Truncate { to: zxid(4, 6) }),
        (PacketType::SNAP, zxid(4, 7), LearnerAction::InstallSnapshot { zxid: zxid(4, 7) }),
    ] {
        let options = Options { lineage: own.clone(), ..options() };
        let mut learner = Learner::new(options, NOW, false, ServerId(1), EPOCH, Epoch(4), zxid(4, 7));
        learner.connected(NOW);
        learner.packet(NOW, info_of(5, Some(&leaders)));
        learner.packet(NOW, packet(kind, at));
        learner.snapshot_received(NOW);
        let before = feed(&mut learner, [proposal(zxid(4, 8)), commit(zxid(4, 8))]);
        assert!(before.contains(&LearnerAction::SaveEpochs { accepted: None, current: None }), "{kind:?}");
        assert!(!before.contains(&change), "{kind:?}");
        learner.epochs_saved(NOW, EPOCH, Epoch(4));
        assert_eq!(actions(&mut learner).first(), Some(&change));
    }
}

/// An Apache leader sends no lineage, but its snapshot makes the member save that it is recovering.
#[test]
fn an_empty_learner_installs_a_snapshot_only_after_its_pending_saves() {
    let options = Options { trust: Trust::Empty, ..options() };
    let mut learner = Learner::new(options, NOW, false, ServerId(1), EPOCH, Epoch(0), Zxid::ZERO);
    learner.connected(NOW);
    feed(&mut learner, [leader_info(START), packet(PacketType::SNAP, zxid(4, 7))]);
    learner.snapshot_received(NOW);
    assert_eq!(actions(&mut learner), [LearnerAction::SaveEpochs { accepted: None, current: None }]);
    learner.epochs_saved(NOW, EPOCH, Epoch(0));
    assert_eq!(actions(&mut learner), [LearnerAction::InstallSnapshot { zxid: zxid(4, 7) }]);
}

#[test]
fn registration_carries_the_server_id_the_epochs_and_the_last_zxid() {
    for (observer, kind) in [(false, PacketType::FOLLOWERINFO), (true, PacketType::OBSERVERINFO)] {
        let mut learner = Learner::new(options(), NOW, observer, ServerId(1), Epoch(4), Epoch(3), zxid(3, 9));
        learner.connected(NOW);
        let info = QuorumPacket::with_data(
            kind,
            zxid(4, 0),
            Bytes::from_static(
                b"\0\0\0\0\0\0\0\x02\0\x01\0\0\0\0\0\0\0\0\0\0zooc\0\0\x03\xa7\
                  \0\0\0\0\0\0\0\x03\0\0\0\x03\0\0\0\x09\0\0\x07\xd0\0\0\0\0",
            ),
        );
        assert_eq!(actions(&mut learner), [LearnerAction::Send(info)]);
    }
}

#[test]
fn zk1319_the_accepted_epoch_is_saved_before_it_is_acknowledged() {
    let mut learner = Learner::new(options(), NOW, false, ServerId(1), Epoch(4), Epoch(3), zxid(3, 9));
    learner.connected(NOW);
    actions(&mut learner);
    let save = LearnerAction::SaveEpochs { accepted: Some(EPOCH), current: None };
    assert_eq!(feed(&mut learner, [leader_info(START)]), [save]);
    // The learner waits until the new epoch is saved. It ignores an `epochs_saved` call that reports only the old
    // epochs.
    learner.epochs_saved(NOW, Epoch(4), Epoch(3));
    assert_eq!(actions(&mut learner), []);
    learner.epochs_saved(NOW, EPOCH, Epoch(3));
    let reply = QuorumPacket::with_data(PacketType::ACKEPOCH, zxid(3, 9), Bytes::from_static(&[0, 0, 0, 3]));
    assert_eq!(actions(&mut learner), [LearnerAction::Send(reply)]);
}

#[test]
fn an_epoch_that_was_accepted_before_is_not_counted_and_an_older_one_is_refused() {
    let mut learner = Learner::new(options(), NOW, false, ServerId(1), EPOCH, Epoch(3), zxid(3, 9));
    learner.connected(NOW);
    actions(&mut learner);
    let reply = QuorumPacket::with_data(PacketType::ACKEPOCH, zxid(3, 9), Bytes::from_static(&[0xff; 4]));
    assert_eq!(feed(&mut learner, [leader_info(START)]), [LearnerAction::Send(reply)]);

    let mut learner = Learner::new(options(), NOW, false, ServerId(1), Epoch(6), Epoch(3), zxid(3, 9));
    learner.connected(NOW);
    assert!(is_abandoned(&feed(&mut learner, [leader_info(START)]), "below the accepted"));
}

#[test]
fn an_empty_learner_sees_in_the_lineage_whether_the_ensemble_has_a_history() {
    let first = lineage(Zxid::ZERO, 1, 10);
    let written = first.up_to(StateSummary { current: Epoch(1), last: zxid(1, 1) });
    for (leaders, expected) in [(first, Trust::Empty), (written, Trust::Recovering)] {
        let options = Options { trust: Trust::Empty, ..options() };
        let mut learner = Learner::new(options, NOW, false, ServerId(1), Epoch(0), Epoch(0), Zxid::ZERO);
        learner.connected(NOW);
        learner.packet(NOW, info_of(1, Some(&leaders)));
        assert_eq!(learner.trust(), expected);
    }
}

#[test]
#[should_panic = "is acknowledged with the current Epoch(4)"]
fn following_without_the_current_epoch_breaks_an_invariant() {
    let mut learner = following(false);
    learner.current = Epoch(4);
    learner.check_invariants();
}

#[test]
fn a_leader_before_zab_1_0_is_refused_clearly() {
    let mut learner = Learner::new(options(), NOW, false, ServerId(1), Epoch(4), Epoch(3), zxid(3, 9));
    learner.connected(NOW);
    assert!(is_abandoned(&feed(&mut learner, [new_leader()]), "before ZAB 1.0"));
}

#[test]
fn zk4646_zk3911_zk3023_new_leader_is_acknowledged_after_the_history_is_durable() {
    let mut learner = in_diff(false);
    let records = [proposal(zxid(4, 8)), commit(zxid(4, 8)), proposal(zxid(4, 9)), commit(zxid(4, 9)), new_leader()];
    let commits = |counter| LearnerAction::Commit(zxid(4, counter));
    assert_eq!(
        feed(&mut learner, records),
        [append(zxid(4, 8)), append(zxid(4, 9)), commits(9)],
        "appended records are not durable yet"
    );
    learner.durable(zxid(4, 8));
    assert_eq!(actions(&mut learner), [], "only one of two records is durable");
    learner.durable(zxid(4, 9));
    assert_eq!(actions(&mut learner), [SAVE_CURRENT]);
    learner.epochs_saved(NOW, EPOCH, EPOCH);
    assert_eq!(actions(&mut learner), [ack(START)]);
}

/// ZOOKEEPER-1282: currentEpoch is saved at NEWLEADER, not at UPTODATE.
#[test]
fn zk4643_zk4785_zk1282_current_epoch_is_saved_after_the_history_and_before_the_ack() {
    let mut learner = in_diff(false);
    feed(&mut learner, [proposal(zxid(4, 8)), commit(zxid(4, 8)), new_leader()]);
    // The learner has not asked to save currentEpoch yet, so it must ignore this `epochs_saved` call.
    learner.epochs_saved(NOW, EPOCH, EPOCH);
    assert_eq!(actions(&mut learner), []);
    learner.durable(zxid(4, 8));
    assert_eq!(actions(&mut learner), [SAVE_CURRENT]);
    learner.epochs_saved(NOW, EPOCH, Epoch(4));
    assert_eq!(actions(&mut learner), [], "the saved currentEpoch is still the old one");
    learner.epochs_saved(NOW, EPOCH, EPOCH);
    assert_eq!(actions(&mut learner), [ack(START)]);
}

#[test]
fn zk4685_no_proposal_is_acknowledged_before_new_leader() {
    let mut learner = in_diff(false);
    feed(&mut learner, [proposal(zxid(4, 8)), commit(zxid(4, 8)), proposal(zxid(5, 1)), new_leader()]);
    learner.durable(zxid(4, 8));
    learner.epochs_saved(NOW, EPOCH, EPOCH);
    assert_eq!(actions(&mut learner), [SAVE_CURRENT, ack(START)]);
    // The ACK of UPTODATE, like that of NEWLEADER, is sent before any ACK of a proposal.
    let serving = LearnerAction::Serving { epoch: EPOCH };
    assert_eq!(feed(&mut learner, [up_to_date()]), [ack(START), append(zxid(5, 1)), serving]);
    learner.durable(zxid(5, 1));
    assert_eq!(actions(&mut learner), [ack(zxid(5, 1))], "records of the history are not acknowledged one by one");
}

#[test]
fn zk4394_uncommitted_proposals_wait_and_commits_between_new_leader_and_up_to_date_find_them() {
    let mut learner = in_diff(false);
    let caused = feed(&mut learner, [proposal(zxid(5, 1)), proposal(zxid(5, 2)), new_leader()]);
    assert_eq!(caused, [SAVE_CURRENT], "uncommitted proposals are not logged yet");
    learner.epochs_saved(NOW, EPOCH, EPOCH);
    actions(&mut learner);
    assert_eq!(
        feed(&mut learner, [commit(zxid(5, 1)), proposal(zxid(5, 3))]),
        [append(zxid(5, 1)), LearnerAction::Commit(zxid(5, 1))]
    );
    assert_eq!(
        feed(&mut learner, [up_to_date()]),
        [ack(START), append(zxid(5, 2)), append(zxid(5, 3)), LearnerAction::Serving { epoch: EPOCH }]
    );
    assert_eq!(feed(&mut learner, [commit(zxid(5, 2))]), [LearnerAction::Commit(zxid(5, 2))]);
    learner.durable(zxid(5, 3));
    assert_eq!(actions(&mut learner), [ack(zxid(5, 1)), ack(zxid(5, 2)), ack(zxid(5, 3))]);
}

/// The learner must log the commits that arrive between NEWLEADER and UPTODATE, instead of keeping them in memory.
/// Clients keep writing while the learner receives and installs a snapshot. All those writes can arrive before
/// UPTODATE, and their total size has no limit.
#[test]
fn commits_before_up_to_date_are_logged_at_once_and_acknowledged_after_it() {
    let mut learner = in_diff(false);
    feed(&mut learner, [new_leader()]);
    learner.epochs_saved(NOW, EPOCH, EPOCH);
    actions(&mut learner);
    for counter in 1..=9 {
        let data = long_record(zxid(5, counter), QueueLimits::MAX.waiting / 4);
        learner.packet(NOW, QuorumPacket::with_data(PacketType::PROPOSAL, zxid(5, counter), data));
        assert_eq!(feed(&mut learner, [commit(zxid(5, counter))]).len(), 2, "appended and committed");
        learner.durable(zxid(5, counter));
        assert_eq!(actions(&mut learner), [], "Apache's leader expects these ACKs after UPTODATE");
    }
    let reported = feed(&mut learner, [up_to_date()]);
    let acks = (1..=9).map(|counter| ack(zxid(5, counter)));
    let serving = LearnerAction::Serving { epoch: EPOCH };
    assert_eq!(reported, [ack(START)].into_iter().chain(acks).chain([serving]).collect::<Vec<_>>());
}

#[test]
fn packets_are_queued_during_disk_writes() {
    let mut learner = in_diff(false);
    feed(&mut learner, [proposal(zxid(4, 8)), commit(zxid(4, 8)), new_leader()]);
    assert_eq!(feed(&mut learner, [proposal(zxid(5, 1)), commit(zxid(5, 1)), proposal(zxid(5, 2))]), []);
    learner.durable(zxid(4, 8));
    learner.epochs_saved(NOW, EPOCH, EPOCH);
    let logged = [append(zxid(5, 1)), LearnerAction::Commit(zxid(5, 1))];
    assert_eq!(actions(&mut learner), [&[SAVE_CURRENT, ack(START)][..], &logged].concat());
    let caused = feed(&mut learner, [up_to_date()]);
    assert_eq!(caused, [ack(START), append(zxid(5, 2)), LearnerAction::Serving { epoch: EPOCH }]);
}

#[test]
fn zk4925_a_gap_in_a_synchronization_is_refused_and_asks_for_a_snapshot() {
    for (packets, why) in [
        (vec![proposal(zxid(4, 9))], "the first after the log"),
        (vec![proposal(zxid(4, 8)), proposal(zxid(4, 10))], "a later one"),
        (vec![proposal(zxid(4, 8)), proposal(zxid(5, 2))], "a new epoch that does not begin with 1"),
        (vec![proposal(zxid(5, 1)), proposal(zxid(4, 8))], "an older epoch"),
    ] {
        let mut learner = in_diff(false);
        let caused = feed(&mut learner, packets);
        assert!(matches!(caused.last(), Some(LearnerAction::Abandon { want_snapshot: true, .. })), "{why}: {caused:?}");
    }
    let mut learner = in_diff(false);
    let caused = feed(&mut learner, [proposal(zxid(4, 8)), proposal(zxid(5, 1))]);
    assert_eq!(caused, [], "a higher epoch may begin");
}

#[test]
fn zk4925_a_learner_that_wants_a_snapshot_hides_its_history_and_does_not_count() {
    let options = Options { want_snapshot: true, ..options() };
    let mut learner = Learner::new(options, NOW, false, ServerId(1), Epoch(4), Epoch(4), zxid(4, 7));
    learner.connected(NOW);
    learner.packet(NOW, leader_info(START));
    actions(&mut learner);
    learner.epochs_saved(NOW, EPOCH, Epoch(4));
    let reply = QuorumPacket::with_data(PacketType::ACKEPOCH, Zxid(-1), Bytes::from_static(&[0xff; 4]));
    assert_eq!(actions(&mut learner), [LearnerAction::Send(reply)]);
    let caused = feed(&mut learner, [packet(PacketType::DIFF, zxid(4, 9))]);
    assert!(is_abandoned(&caused, "after requesting a snapshot"), "{caused:?}");
}

#[test]
fn zk1208_a_gap_while_following_reconnects() {
    let mut learner = following(false);
    assert_eq!(feed(&mut learner, [proposal(zxid(5, 1))]), [append(zxid(5, 1))]);
    let caused = feed(&mut learner, [proposal(zxid(5, 3))]);
    assert!(matches!(caused[..], [LearnerAction::Abandon { want_snapshot: false, .. }]), "{caused:?}");
}

#[test]
fn a_commit_out_of_order_is_refused() {
    let mut learner = following(false);
    feed(&mut learner, [proposal(zxid(5, 1)), proposal(zxid(5, 2))]);
    assert!(is_abandoned(&feed(&mut learner, [commit(zxid(5, 2))]), "COMMIT of 0x500000002"));

    let mut learner = following(false);
    assert!(is_abandoned(&feed(&mut learner, [commit(zxid(5, 1))]), "COMMIT of 0x500000001"), "never proposed");

    let mut learner = following(false);
    let caused = feed(&mut learner, [proposal(zxid(5, 1)), commit(zxid(5, 1)), commit(zxid(5, 1))]);
    assert_eq!(caused, [append(zxid(5, 1)), LearnerAction::Commit(zxid(5, 1))], "a duplicate COMMIT is ignored");

    let mut learner = in_diff(false);
    assert!(is_abandoned(&feed(&mut learner, [proposal(zxid(4, 8)), commit(zxid(4, 9))]), "COMMIT of 0x400000009"));
}

#[test]
fn a_record_must_match_the_packets_zxid() {
    let mut learner = in_diff(false);
    let lie = QuorumPacket::with_data(PacketType::PROPOSAL, zxid(4, 8), record((zxid(4, 9), 1)));
    assert!(is_abandoned(&feed(&mut learner, [lie]), "contains transaction"));
    let mut learner = in_diff(false);
    assert!(is_abandoned(&feed(&mut learner, [packet(PacketType::PROPOSAL, zxid(4, 8))]), "no transaction"));
}

#[test]
fn zk5094_a_truncation_is_durable_before_anything_follows() {
    let mut learner = registered(false);
    let cut = LearnerAction::Truncate { to: zxid(4, 5) };
    assert_eq!(feed(&mut learner, [packet(PacketType::TRUNC, zxid(4, 5))]), [cut]);
    let more = [proposal(zxid(5, 1)), commit(zxid(5, 1)), new_leader()];
    assert_eq!(feed(&mut learner, more), [], "the truncation is not durable yet");
    assert_eq!(learner.timer(), None, "the leader must not time out during local disk I/O");
    learner.truncated(NOW, zxid(4, 5));
    let expected = [LearnerAction::Commit(zxid(4, 5)), append(zxid(5, 1)), LearnerAction::Commit(zxid(5, 1))];
    assert_eq!(actions(&mut learner), expected);
    learner.durable(zxid(5, 1));
    assert_eq!(actions(&mut learner), [SAVE_CURRENT]);
}

#[test]
fn a_history_that_the_ids_do_not_prove_is_not_truncated_lightly() {
    let own = lineage(zxid(3, 1), 4, 40);
    let next = own.continued(StateSummary { current: Epoch(4), last: zxid(4, 5) }, EPOCH, 50);
    let (none, diff, trunc, snap) = (Lineage::default(), PacketType::DIFF, PacketType::TRUNC, PacketType::SNAP);
    // The last column is `Some` if the learner leaves, and tells whether it then asks for a snapshot.
    for (lineage, leaders, epoch, kind, to, expected) in [
        (&own, Some(&next), 5, trunc, zxid(4, 5), None),
        (&none, Some(&next), 5, trunc, zxid(4, 5), Some(true)),
        (&none, Some(&next), 5, diff, zxid(4, 9), Some(true)),
        (&own, None, 5, trunc, zxid(4, 5), None),
        (&own, None, 4, trunc, zxid(4, 5), Some(true)),
        (&own, None, 5, trunc, zxid(4, 2), Some(false)),
        (&own, None, 5, snap, zxid(4, 2), Some(false)),
    ] {
        let options = Options { lineage: lineage.clone(), committed: zxid(4, 3), ..options() };
        let mut learner = Learner::new(options, NOW, false, ServerId(1), Epoch(4), Epoch(4), zxid(4, 7));
        learner.connected(NOW);
        learner.packet(NOW, info_of(epoch, leaders));
        learner.epochs_saved(NOW, Epoch(epoch), Epoch(4));
        actions(&mut learner);
        let left = match feed(&mut learner, [packet(kind, to)])[..] {
            [LearnerAction::Abandon { want_snapshot, .. }] => Some(want_snapshot),
            _ => None,
        };
        assert_eq!(left, expected, "{lineage:?} {leaders:?} {epoch} {kind:?} {to}");
        assert_eq!(learner.relation() == Some(Relation::Diverged), expected == Some(false));
    }
}

#[test]
fn zk1154_zk3701_a_truncation_that_ends_at_the_wrong_zxid_forces_a_snapshot() {
    for last in [zxid(4, 4), zxid(4, 6), zxid(4, 7)] {
        let mut learner = registered(false);
        feed(&mut learner, [packet(PacketType::TRUNC, zxid(4, 5))]);
        learner.truncated(NOW, last);
        let caused = actions(&mut learner);
        assert!(matches!(caused[..], [LearnerAction::Abandon { want_snapshot: true, .. }]), "{last}: {caused:?}");
    }
    // TRUNC names the zxid (4, 0), but a zxid with counter 0 has no log record. The truncated log therefore ends
    // earlier, here at (3, 9), and the learner must accept that.
    let mut learner = registered(false);
    feed(&mut learner, [packet(PacketType::TRUNC, zxid(4, 0))]);
    learner.truncated(NOW, zxid(3, 9));
    assert_eq!(feed(&mut learner, [proposal(zxid(5, 1))]), [LearnerAction::Commit(zxid(4, 0))]);
    // The log cannot be truncated to a zxid beyond its end.
    let mut learner = registered(false);
    assert!(is_abandoned(&feed(&mut learner, [packet(PacketType::TRUNC, zxid(4, 8))]), "while the log ends"));
}

#[test]
fn zk3642_zk2872_a_snapshot_is_installed_before_later_records_and_only_if_complete() {
    let mut learner = registered(false);
    let caused = feed(&mut learner, [packet(PacketType::SNAP, zxid(4, 20))]);
    assert_eq!(caused, [LearnerAction::ReceiveSnapshot { zxid: zxid(4, 20), format: SnapFormat::Apache }]);
    // The connection closes during the snapshot transfer. The learner abandons the leader, and changes nothing on its
    // disk.
    learner.closed();
    assert!(is_abandoned(&actions(&mut learner), "closed"));

    let mut learner = registered(false);
    feed(&mut learner, [packet(PacketType::SNAP, zxid(4, 20))]);
    learner.snapshot_received(NOW);
    assert_eq!(actions(&mut learner), [LearnerAction::InstallSnapshot { zxid: zxid(4, 20) }]);
    // After a snapshot, an Apache leader may send transactions that the snapshot already contains.
    let more = [proposal(zxid(4, 20)), commit(zxid(4, 20)), proposal(zxid(4, 21)), commit(zxid(4, 21)), new_leader()];
    assert_eq!(feed(&mut learner, more), []);
    learner.snapshot_installed(NOW, zxid(4, 20));
    assert_eq!(actions(&mut learner), [append(zxid(4, 21)), LearnerAction::Commit(zxid(4, 21))]);
    learner.durable(zxid(4, 21));
    assert_eq!(actions(&mut learner), [SAVE_CURRENT]);
}

#[test]
fn progress_pings_are_sent_during_installation_if_the_leader_supports_them() {
    let half_tick = Duration::from_secs(1);
    for accepts in [true, false] {
        let mut learner = Learner::new(options(), NOW, false, ServerId(1), EPOCH, Epoch(4), zxid(4, 7));
        learner.connected(NOW);
        let info = info_of(5, Some(&lineage(zxid(4, 7), 5, 50))).data.unwrap();
        let info = if accepts { info } else { info.slice(..4) };
        learner.packet(NOW, QuorumPacket::with_data(PacketType::LEADERINFO, START, info));
        learner.epochs_saved(NOW, EPOCH, Epoch(4));
        let caused = actions(&mut learner);
        assert!(matches!(caused.last(), Some(LearnerAction::Send(_))), "{caused:?}");
        let keepalive = |zxid| LearnerAction::Send(packet(PacketType::PING, zxid));
        let caused = feed(&mut learner, [packet(PacketType::SNAP, zxid(4, 20))]);
        assert_eq!(caused.contains(&keepalive(INSTALLING)), accepts, "{caused:?}");
        learner.snapshot_received(NOW);
        actions(&mut learner);
        assert_eq!(learner.timer(), accepts.then_some(NOW + half_tick));
        for number in 1..100 {
            learner.tick(NOW + half_tick * number);
            let keepalives = actions(&mut learner);
            assert_eq!(keepalives.len(), usize::from(accepts));
            assert!(keepalives.iter().all(|action| *action == keepalive(INSTALLING)), "{keepalives:?}");
        }
        // While the learner installs a snapshot, it reads more slowly as soon as its queue exceeds
        // `INSTALLING_BYTES_MAX`. This limit does not apply with an Apache leader (`accepts` is false), because Apache
        // would have to keep the unsent records in memory.
        let data = long_record(zxid(4, 21), INSTALLING_BYTES_MAX);
        learner.packet(NOW, QuorumPacket::with_data(PacketType::PROPOSAL, zxid(4, 21), data));
        assert_eq!(learner.is_full(), accepts);
        learner.snapshot_installed(NOW, zxid(4, 20));
        assert_eq!(actions(&mut learner).contains(&keepalive(zxid(4, 20))), accepts);
    }
}

#[test]
#[should_panic(expected = "within a snapshot")]
fn reading_a_packet_during_a_snapshot_transfer_panics() {
    let mut learner = registered(false);
    feed(&mut learner, [packet(PacketType::SNAP, zxid(4, 20)), new_leader()]);
}

#[test]
fn new_leader_must_match_the_epoch_and_carries_the_configuration() {
    let mut learner = in_diff(false);
    let caused = feed(&mut learner, [packet(PacketType::NEWLEADER, zxid(6, 0))]);
    assert!(is_abandoned(&caused, "NEWLEADER of 0x600000000"));
    let mut learner = in_diff(false);
    let text = Bytes::from_static(b"version=500000000");
    let caused = feed(&mut learner, [QuorumPacket::with_data(PacketType::NEWLEADER, START, text.clone())]);
    // The learner saves the proposed configuration before it acknowledges NEWLEADER. From then on, a quorum is needed
    // in both the old and the new configuration.
    assert_eq!(caused, [LearnerAction::ConfigurationSeen { text, is_awaited: true }]);
    learner.configuration_saved(NOW);
    assert_eq!(actions(&mut learner), [SAVE_CURRENT]);
}

/// UPTODATE activates the leader's configuration, unless that configuration was proposed in the leader's current epoch.
/// Such a proposal may never commit.
///
/// The test also covers a configuration whose epoch is later than the leader's. That can happen if someone wiped an
/// Apache leader's data but kept its configuration files.
#[test]
fn up_to_date_activates_the_leaders_configuration_unless_its_term_proposed_it() {
    for (version, is_activated) in [("500000000", true), ("500000007", false), ("400000007", true), ("900000007", true)]
    {
        let mut learner = in_diff(false);
        let text = Bytes::from(format!("server.1=a:1:2\nversion={version}"));
        feed(&mut learner, [QuorumPacket::with_data(PacketType::NEWLEADER, START, text)]);
        learner.configuration_saved(NOW);
        learner.epochs_saved(NOW, EPOCH, EPOCH);
        actions(&mut learner);
        let caused = feed(&mut learner, [up_to_date()]);
        let activates = |action: &LearnerAction| matches!(action, LearnerAction::ConfigurationActivated { .. });
        assert_eq!(caused.iter().any(activates), is_activated, "{version}");
    }
}

/// Seed 4006795: a member without a saved epoch took an edited member list for one of a first start.
#[test]
fn a_learner_saves_its_current_epoch_even_if_its_log_has_reached_it() {
    let mut learner = Learner::new(options(), NOW, false, ServerId(1), EPOCH, Epoch(0), zxid(5, 3));
    learner.connected(NOW);
    feed(&mut learner, [leader_info(START), packet(PacketType::DIFF, zxid(5, 3))]);
    assert_eq!(
        feed(&mut learner, [new_leader()]),
        [LearnerAction::SaveEpochs { accepted: None, current: Some(EPOCH) }]
    );
}

#[test]
fn ack_epoch_reports_the_last_records_epoch_if_current_epoch_is_older() {
    // The server stopped after records of epoch 5 became durable, but before it saved currentEpoch.
    let mut learner = Learner::new(options(), NOW, false, ServerId(1), EPOCH, Epoch(3), zxid(5, 2));
    learner.connected(NOW);
    actions(&mut learner);
    learner.packet(NOW, leader_info(zxid(6, 0)));
    learner.epochs_saved(NOW, Epoch(6), Epoch(3));
    let reply = QuorumPacket::with_data(PacketType::ACKEPOCH, zxid(5, 2), Bytes::from_static(&[0, 0, 0, 5]));
    assert_eq!(actions(&mut learner).last(), Some(&LearnerAction::Send(reply)));
}

#[test]
fn an_observer_logs_informs_and_acknowledges_no_proposal() {
    let mut learner = in_diff(true);
    // An old Apache leader may also send uncommitted proposals to an observer. The observer logs only
    // the records that come in an INFORM.
    let caused = feed(
        &mut learner,
        [proposal(zxid(5, 1)), proposal(zxid(5, 2)), with_record(PacketType::INFORM, zxid(5, 1)), new_leader()],
    );
    assert_eq!(caused, [append(zxid(5, 1)), LearnerAction::Commit(zxid(5, 1))]);
    learner.durable(zxid(5, 1));
    learner.epochs_saved(NOW, EPOCH, EPOCH);
    assert_eq!(actions(&mut learner), [SAVE_CURRENT, ack(START)]);
    let serving = LearnerAction::Serving { epoch: EPOCH };
    assert_eq!(feed(&mut learner, [up_to_date()]), [ack(START), serving]);
    let caused =
        feed(&mut learner, [with_record(PacketType::INFORM, zxid(5, 2)), proposal(zxid(5, 3)), commit(zxid(5, 3))]);
    assert_eq!(caused, [append(zxid(5, 2)), LearnerAction::Commit(zxid(5, 2))]);
    learner.durable(zxid(5, 2));
    assert_eq!(actions(&mut learner), []);
}

#[test]
fn pings_are_answered_with_the_touched_sessions_in_order() {
    let mut learner = following(false);
    let pings = [packet(PacketType::PING, zxid(5, 0)), packet(PacketType::PING, zxid(5, 1))];
    assert_eq!(feed(&mut learner, pings), [LearnerAction::TouchesWanted, LearnerAction::TouchesWanted]);
    learner.touches(&[(SessionId(9), 4000)]);
    learner.touches(&[]);
    let data = Bytes::from_static(b"\0\0\0\0\0\0\0\x09\0\0\x0f\xa0");
    assert_eq!(
        actions(&mut learner),
        [
            LearnerAction::Send(QuorumPacket::with_data(PacketType::PING, zxid(5, 0), data)),
            LearnerAction::Send(QuorumPacket::with_data(PacketType::PING, zxid(5, 1), Bytes::new())),
        ]
    );
}

#[test]
fn syncs_requests_and_revalidations() {
    let mut learner = following(false);
    assert_eq!(feed(&mut learner, [packet(PacketType::SYNC, Zxid::ZERO)]), [], "no sync was requested");
    learner.request(SessionId(9), 4, OpCode::SYNC, b"/", [].into());
    learner.revalidate(SessionId(9), 4000, None);
    let sent = actions(&mut learner);
    let [LearnerAction::Send(request), LearnerAction::Send(revalidate)] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!((request.kind, request.zxid, &request.authinfo), (PacketType::REQUEST, Zxid(-1), &Some([].into())));
    assert_eq!(request.data.as_deref(), Some(&b"\0\0\0\0\0\0\0\x09\0\0\0\x04\0\0\0\x09/"[..]));
    assert_eq!((revalidate.kind, revalidate.zxid), (PacketType::REVALIDATE, Zxid(-1)));
    let answer =
        QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), Bytes::from_static(b"\0\0\0\0\0\0\0\x09\x01"));
    assert_eq!(
        feed(&mut learner, [packet(PacketType::SYNC, Zxid::ZERO), answer]),
        [LearnerAction::SyncDone, LearnerAction::Revalidated { session: SessionId(9), valid: true }]
    );
}

#[test]
fn a_silent_leader_times_out_after_init_limit_or_after_sync_limit_once_following() {
    let (init, sync) = (Duration::from_secs(20), Duration::from_secs(10));
    let mut learner = registered(false);
    assert_eq!(learner.timer(), Some(NOW + init));
    learner.tick(NOW + init - Duration::from_millis(1));
    assert_eq!(actions(&mut learner), []);
    learner.tick(NOW + init);
    assert!(is_abandoned(&actions(&mut learner), "silent too long"));

    let mut learner = following(false);
    learner.tick(NOW + sync - Duration::from_millis(1));
    assert_eq!(actions(&mut learner), [lease_request()]);
    assert_eq!(learner.timer(), Some(NOW + sync));
    learner.packet(NOW + sync, packet(PacketType::PING, zxid(5, 0)));
    learner.tick(NOW + sync);
    assert_eq!(actions(&mut learner), [LearnerAction::TouchesWanted]);
    learner.tick(NOW + sync + sync);
    assert!(is_abandoned(&actions(&mut learner), "silent too long"));
    learner.packet(NOW, packet(PacketType::PING, zxid(5, 0)));
    assert_eq!((actions(&mut learner), learner.timer()), (vec![], None), "no further actions or timers");
}

#[test]
fn packets_in_the_wrong_phase_are_refused() {
    for kind in [PacketType::SNAP, PacketType::DIFF, PacketType::TRUNC, PacketType::NEWLEADER] {
        let mut learner = following(false);
        assert!(is_abandoned(&feed(&mut learner, [packet(kind, START)]), "while following"), "{kind:?}");
    }
    let mut learner = in_diff(false);
    assert!(is_abandoned(&feed(&mut learner, [up_to_date()]), "unexpected packet UPTODATE"));
    let mut learner = registered(false);
    assert!(is_abandoned(&feed(&mut learner, [proposal(zxid(4, 8))]), "instead of DIFF, TRUNC or SNAP"));
    // While the learner waits for its disk, it normally queues incoming packets. An unexpected SNAP is the exception:
    // the learner rejects it at once. SNAP is followed by raw snapshot bytes, which cannot be queued as packets.
    let mut learner = in_diff(false);
    feed(&mut learner, [proposal(zxid(4, 8)), commit(zxid(4, 8)), new_leader()]);
    assert!(is_abandoned(&feed(&mut learner, [packet(PacketType::SNAP, START)]), "unexpected packet SNAP"));
    let mut learner = following(false);
    assert_eq!(feed(&mut learner, [packet(PacketType(77), START)]), [], "unknown packet types are ignored");
}

#[test]
fn queued_packets_and_proposals_are_bounded() {
    for is_disk_at_work in [true, false] {
        let mut learner = in_diff(false);
        feed(&mut learner, [proposal(zxid(4, 8)), commit(zxid(4, 8))]);
        if is_disk_at_work {
            feed(&mut learner, [new_leader()]);
        }
        for counter in 1..=4 {
            let data = long_record(zxid(5, counter), QueueLimits::MAX.waiting / 3 - 1000);
            learner.packet(NOW, QuorumPacket::with_data(PacketType::PROPOSAL, zxid(5, counter), data));
            assert!(learner.is_full() == is_disk_at_work || counter == 4, "back-pressure would block COMMITs");
        }
        assert!(is_abandoned(&actions(&mut learner), "bytes wait"));
    }
}

/// A learner must reject an invalid record before logging it. Otherwise recovery could not read the log, and the server
/// could not start again.
#[test]
fn a_record_that_cannot_be_read_is_not_logged() {
    let unreadable = |zxid: Zxid| {
        let mut bytes = record((zxid, 1)).to_vec();
        // Write an opcode that does not exist.
        bytes[28..32].copy_from_slice(&9999_i32.to_be_bytes());
        QuorumPacket::with_data(PacketType::PROPOSAL, zxid, bytes.into())
    };
    let short = |zxid: Zxid| {
        let record = record((zxid, 1));
        QuorumPacket::with_data(PacketType::PROPOSAL, zxid, record.slice(..record.len() - 1))
    };
    for broken in [unreadable, short] {
        let mut learner = following(false);
        let caused = feed(&mut learner, [broken(zxid(5, 1))]);
        assert!(is_abandoned(&caused, "no transaction") && caused.len() == 1, "{caused:?}");
        let mut learner = in_diff(false);
        let caused = feed(&mut learner, [broken(zxid(4, 8)), commit(zxid(4, 8))]);
        assert!(is_abandoned(&caused, "no transaction") && caused.len() == 1, "{caused:?}");
    }
}

/// A server never returns to an epoch below the one that it has accepted, and no leader may use an epoch above
/// `EPOCH_MAX`. So a learner that accepted an epoch above `EPOCH_MAX` could never follow or lead again.
#[test]
fn an_epoch_above_the_maximum_is_refused() {
    for (epoch, is_good) in [(crate::zab::EPOCH_MAX, true), (Epoch(crate::zab::EPOCH_MAX.0 + 1), false)] {
        let options = Options { reported_epoch: crate::zab::EPOCH_MAX, ..options() };
        let mut learner = Learner::new(options, NOW, false, ServerId(1), Epoch(4), Epoch(4), zxid(4, 7));
        learner.connected(NOW);
        actions(&mut learner);
        let caused = feed(&mut learner, [leader_info(Zxid::new(epoch, 0))]);
        let save = LearnerAction::SaveEpochs { accepted: Some(epoch), current: None };
        assert_eq!(caused == [save], is_good, "{caused:?}");
        assert_eq!(is_abandoned(&caused, "epoch"), !is_good, "{caused:?}");
    }
}

/// A learner refuses a leader whose epoch is far above the learner's own, unless a quorum also reports that epoch.
/// Without this check, any peer at the leader's address could announce an epoch near the maximum. Epochs never
/// decrease, so the ensemble would soon run out of them.
#[test]
fn a_large_epoch_increase_is_refused_unless_a_quorum_reports_it() {
    let follows = |accepted: u32, reported_epoch: u32, epoch: u32| {
        let options = Options { reported_epoch: Epoch(reported_epoch), ..options() };
        let accepted = Epoch(accepted);
        let mut learner = Learner::new(options, NOW, false, ServerId(1), accepted, accepted, Zxid::new(accepted, 0));
        learner.connected(NOW);
        actions(&mut learner);
        let caused = feed(&mut learner, [leader_info(zxid(epoch, 0))]);
        assert_eq!(is_abandoned(&caused, "does it belong to another ensemble?"), learner.phase() == LearnerPhase::Dead);
        learner.phase() == LearnerPhase::SavingAccepted
    };
    let late = 4 + Epoch::LEAP_MAX;
    assert!(follows(4, 0, late) && !follows(4, 0, late + 1));
    assert!(follows(4, late, late + 1), "a quorum reports that epoch");
    assert!(follows(0, 0, late + 1), "a new server may join any ensemble");
}

/// A configuration's version never decreases. So if a learner accepted a configuration whose version is far too high,
/// no later leader could replace it.
#[test]
fn a_configuration_that_no_leader_can_replace_is_refused() {
    for (epoch, is_good) in [(EPOCH.0 + Epoch::LEAP_MAX, true), (EPOCH.0 + Epoch::LEAP_MAX + 1, false)] {
        let mut learner = in_diff(false);
        learner.options.reconfig_enabled = true;
        let text = format!("server.1=a:1:2\nserver.2=b:1:2\nversion={:x}", zxid(epoch, 1).0);
        let caused = feed(&mut learner, [QuorumPacket::with_data(PacketType::NEWLEADER, START, text.into())]);
        assert_eq!(is_abandoned(&caused, "far beyond its epoch"), !is_good, "{caused:?}");
    }
}

#[test]
fn a_proposal_of_another_epoch_than_the_leaders_is_refused() {
    let mut learner = following(false);
    assert!(is_abandoned(&feed(&mut learner, [proposal(zxid(4, 8))]), "epoch"), "proposal of an earlier epoch");
    let mut learner = following(false);
    assert!(is_abandoned(&feed(&mut learner, [proposal(zxid(6, 1))]), "epoch"), "proposal of a later epoch");
    let mut learner = following(true);
    assert!(is_abandoned(&feed(&mut learner, [with_record(PacketType::INFORM, zxid(6, 1))]), "epoch"));
    let mut learner = in_diff(false);
    let caused = feed(&mut learner, [proposal(zxid(4, 8)), commit(zxid(4, 8)), proposal(zxid(6, 1))]);
    assert!(is_abandoned(&caused, "epoch"), "no history of epoch 5 has records of epoch 6: {caused:?}");
}

mod reconfig;

fn lease_request() -> LearnerAction {
    let data = revalidate_to_bytes(SessionId::NONE, 0);
    LearnerAction::Send(QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), data))
}

fn answer() -> QuorumPacket {
    let data = revalidated_to_bytes(SessionId::NONE, false);
    QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), data)
}

#[test]
fn the_lease_starts_when_the_answered_request_was_sent() {
    let (tick, lease) = (Duration::from_secs(2), Duration::from_secs(12));
    let mut learner = following(true);
    learner.packet(NOW, answer());
    assert!(learner.serves_until() < NOW, "the learner has not requested a lease yet");
    learner.renew_lease(NOW);
    learner.renew_lease(NOW);
    assert_eq!(actions(&mut learner), [lease_request()]);
    // Simulate a suspended process: the learner reads the leader's answer ten ticks late.
    let woken = NOW + tick * 10;
    learner.renew_lease(woken);
    learner.packet(woken, answer());
    assert_eq!(learner.serves_until(), NOW + lease);
    learner.packet(woken + tick, answer());
    assert_eq!(learner.serves_until(), woken + lease);
}

/// A learner that lags far behind must lose its lease, even though it keeps receiving packets. Each packet has waited
/// in a long backlog, so it does not prove that the leader still leads (seed 125269 of the simulator).
#[test]
fn a_lagging_learner_loses_its_lease() {
    let (step, lease) = (Duration::from_millis(100), Duration::from_secs(12));
    let mut learner = following(false);
    learner.tick(NOW);
    feed(&mut learner, [answer()]);
    for number in 1..=1000 {
        let (now, next) = (NOW + step * number, zxid(5, number));
        for packet in [proposal(next), commit(next), packet(PacketType::PING, next)] {
            learner.packet(now, packet);
        }
        learner.tick(now);
    }
    assert_eq!((learner.phase(), learner.serves_until()), (LearnerPhase::Following, NOW + lease));
    let lease_requests = actions(&mut learner).iter().filter(|action| **action == lease_request()).count();
    assert_eq!(lease_requests, crate::zab::LEASE_REQUESTS_MAX);
}

/// The learner must renew its lease on its own timer, without relying on the leader's pings. The leader in this test
/// sends no pings, like a leader whose `tickTime` is much longer than the learner's. It also takes a whole tick to
/// answer each renewal request.
#[test]
fn the_lease_has_no_gaps_if_answers_take_a_tick() {
    let (step, tick) = (Duration::from_millis(100), Duration::from_secs(2));
    let mut learner = following(false);
    let mut answers = VecDeque::new();
    for now in (0..1200).map(|number| NOW + step * number) {
        assert!(now <= NOW + tick || now <= learner.serves_until(), "at {now:?}");
        if answers.pop_front_if(|due| *due <= now).is_some() {
            learner.packet(now, answer());
        }
        learner.tick(now);
        answers.extend(actions(&mut learner).iter().filter(|action| **action == lease_request()).map(|_| now + tick));
    }
}
