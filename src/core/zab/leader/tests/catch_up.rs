//! Tests how a learner catches up while clients keep writing. The leader must send the history only as fast as the
//! learner's connection accepts it.

use super::*;
use crate::lineage::Lineage;
use crate::zab::INSTALLING;
use crate::zab::leader::catch_up::UNRECEIVED_BYTES_MAX;

/// Creates a history that keeps only three records in memory, and that is sent to a learner one record at a time.
fn short_history() -> History {
    let options = HistoryOptions { count_max: 3, count_min: 1, piece_bytes: 1, ..HistoryOptions::default() };
    History::recovered(options, zxid(4, 0), (1..=7).map(|n| (zxid(4, n), record((zxid(4, n), 1)))))
}

/// Commits one more record.
fn commit(leader: &mut Leader, history: &mut History, counter: u32) {
    let zxid = propose(leader, counter);
    leader.durable(zxid);
    leader.packet(NOW, A, ack(zxid), history);
    let caused = actions(leader);
    assert!(caused.contains(&LeaderAction::Commit { through: zxid }), "{caused:?}");
    assert_eq!(kinds(&caused, B), [], "no live traffic while it catches up");
    history.push(Proposals::one(zxid, &record((zxid, 1))));
}

/// Returns an established leader that is sending a snapshot at zxid (4,7) to the learner on link B.
fn sending_snapshot() -> (Leader, History) {
    let (mut leader, history) = (established(), short_history());
    leader.link_opened(NOW, B);
    leader.packet(NOW, B, follower_info(3, 3), &history);
    leader.packet(NOW, B, ack_epoch(3, zxid(3, 1)), &history);
    let caused = actions(&mut leader);
    let expected = [
        LeaderAction::SendSnapshot { link: B, zxid: zxid(4, 7), format: SnapFormat::Apache },
        LeaderAction::ReportWhenSent { link: B },
    ];
    assert_eq!(caused[caused.len() - 2..], expected);
    (leader, history)
}

#[test]
fn commits_during_catch_up_are_sent_from_the_log_then_from_memory_then_live() {
    let (mut leader, mut history) = sending_snapshot();
    assert_eq!(leader.log_needed(), Some(zxid(4, 7)));
    (1..=5).for_each(|counter| commit(&mut leader, &mut history, counter));
    leader.on_sent(NOW, B, &history);
    let log = LeaderAction::SendLog { link: B, after: zxid(4, 7), through: zxid(5, 5) };
    assert_eq!(actions(&mut leader), [log, LeaderAction::ReportWhenSent { link: B }]);
    assert_eq!(leader.log_needed(), Some(zxid(4, 7)), "the log is still needed after this zxid");

    (6..=7).for_each(|counter| commit(&mut leader, &mut history, counter));
    leader.on_sent(NOW, B, &history);
    let caused = actions(&mut leader);
    assert_eq!(kinds(&caused, B), [PacketType::PROPOSAL, PacketType::COMMIT], "a piece");
    assert_eq!(leader.log_needed(), Some(zxid(5, 5)));
    assert_eq!(caused.last(), Some(&LeaderAction::ReportWhenSent { link: B }));

    let proposed = propose(&mut leader, 8);
    assert_eq!(kinds(&actions(&mut leader), B), []);
    leader.on_sent(NOW, B, &history);
    let caused = actions(&mut leader);
    let rest = [PacketType::PROPOSAL, PacketType::COMMIT, PacketType::NEWLEADER, PacketType::PROPOSAL];
    assert_eq!(kinds(&caused, B), rest, "the last piece, then uncommitted proposals");
    assert!(matches!(caused.last(), Some(LeaderAction::Send { packet, .. }) if packet.zxid == proposed));
    assert_eq!(leader.log_needed(), None);
    propose(&mut leader, 9);
    assert_eq!(kinds(&actions(&mut leader), B), [PacketType::PROPOSAL], "live");
}

/// With a quorum of followers, the leader can commit a record that is not yet durable in its own log. The leader must
/// not read such a record from its log to send it to a learner.
#[test]
fn only_durable_records_are_read_from_the_log() {
    let (mut leader, mut history) = sending_snapshot();
    // Commit five proposals directly, as if the followers had acknowledged them. None of them is durable on the leader
    // yet.
    let zxids: Vec<_> = (1..=5).map(|counter| propose(&mut leader, counter)).collect();
    for zxid in &zxids {
        history.push(Proposals::one(*zxid, &record((*zxid, 1))));
    }
    leader.committed = zxids[4];
    leader.outstanding.truncate(Zxid::ZERO);
    leader.batch_ends.clear();
    actions(&mut leader);
    leader.on_sent(NOW, B, &history);
    assert_eq!(actions(&mut leader), [], "no record is durable on the leader yet");
    leader.resume_catch_ups(&history);
    assert_eq!(actions(&mut leader), []);
    leader.durable(zxids[1]);
    leader.resume_catch_ups(&history);
    let log = LeaderAction::SendLog { link: B, after: zxid(4, 7), through: zxids[1] };
    assert_eq!(actions(&mut leader), [log, LeaderAction::ReportWhenSent { link: B }]);
}

/// Sends a progress ping from the learner on link B, and returns the resulting actions.
fn keepalive(leader: &mut Leader, now: Instant, zxid: Zxid, history: &History) -> Vec<LeaderAction> {
    leader.packet(now, B, packet(PacketType::PING, zxid), history);
    actions(leader)
}

/// A snapshot that the leader has written to the socket may still be in the kernel's buffers. A finished write
/// therefore does not show that the learner is ready. The leader must send nothing more until the learner has installed
/// the snapshot, or new proposals would pile up in memory.
#[test]
fn nothing_is_sent_while_a_learner_installs_its_state() {
    let (mut leader, mut history) = sending_snapshot();
    assert_eq!(keepalive(&mut leader, NOW, INSTALLING, &history), []);
    leader.on_sent(NOW, B, &history);
    (1..=5).for_each(|counter| commit(&mut leader, &mut history, counter));
    leader.resume_catch_ups(&history);
    assert_eq!(keepalive(&mut leader, NOW, INSTALLING, &history), []);
    assert_eq!(leader.log_needed(), Some(zxid(4, 7)));
    let log = LeaderAction::SendLog { link: B, after: zxid(4, 7), through: zxid(5, 5) };
    assert_eq!(keepalive(&mut leader, NOW, zxid(4, 7), &history), [log, LeaderAction::ReportWhenSent { link: B }]);
    assert_eq!(keepalive(&mut leader, NOW, zxid(4, 7), &history), [], "the log is already being sent");
}

#[test]
fn a_small_snapshot_may_be_installed_before_it_is_reported_as_sent() {
    let (mut leader, history) = sending_snapshot();
    assert_eq!(keepalive(&mut leader, NOW, INSTALLING, &history), []);
    assert_eq!(keepalive(&mut leader, NOW, zxid(4, 7), &history), []);
    leader.on_sent(NOW, B, &history);
    assert_eq!(kinds(&actions(&mut leader), B), [PacketType::NEWLEADER]);
}

#[test]
fn a_learner_does_not_time_out_while_it_installs_a_snapshot() {
    let (mut leader, history) = sending_snapshot();
    leader.next_half_tick = None;
    keepalive(&mut leader, NOW, INSTALLING, &history);
    leader.on_sent(NOW, B, &history);
    let step = Duration::from_secs(15);
    for number in 1..5 {
        keepalive(&mut leader, NOW + step * number, INSTALLING, &history);
        leader.tick(NOW + step * number + Duration::from_secs(14));
        assert!(!is_closed(&actions(&mut leader), B, ""));
    }
    assert_eq!(kinds(&keepalive(&mut leader, NOW + step * 5, zxid(4, 7), &history), B), [PacketType::NEWLEADER]);
    keepalive(&mut leader, NOW + step * 6, zxid(4, 7), &history);
    leader.tick(NOW + step * 7);
    assert!(!is_closed(&actions(&mut leader), B, ""), "also after NEWLEADER");
    // Pings stop extending the deadline once too much traffic is queued for the learner.
    leader.proposed_bytes += UNRECEIVED_BYTES_MAX;
    keepalive(&mut leader, NOW + step * 7, zxid(4, 7), &history);
    leader.tick(NOW + step * 8);
    assert!(is_closed(&actions(&mut leader), B, "while it saved the history"));
}

/// A learner that sends pings but never reads its snapshot must time out. Otherwise any peer that reaches the quorum
/// port could request a snapshot and keep the link open forever.
#[test]
fn a_learner_that_reads_nothing_times_out_despite_its_pings() {
    let (mut leader, history) = sending_snapshot();
    leader.next_half_tick = None;
    for second in 1..20 {
        assert_eq!(keepalive(&mut leader, NOW + Duration::from_secs(second), INSTALLING, &history), []);
    }
    leader.tick(NOW + Duration::from_secs(20));
    assert!(is_closed(&actions(&mut leader), B, "while it received the history"));
}

#[test]
fn a_catching_up_learner_may_only_send_pings() {
    let (mut leader, history) = sending_snapshot();
    leader.packet(NOW, B, ack(START), &history);
    assert!(is_closed(&actions(&mut leader), B, "unexpected packet"));
    assert_eq!(leader.log_needed(), None);
}

/// Returns a leader whose ring starts after (5,2), and whose lineage has an id for epoch 4.
fn far_ahead() -> (Leader, History) {
    let (mut leader, mut history) = (established(), short_history());
    let start = StateSummary { current: Epoch(3), last: zxid(3, 9) };
    leader.options.lineage = Lineage::default().continued(start, Epoch(4), 44);
    (1..=5).for_each(|counter| commit(&mut leader, &mut history, counter));
    (leader, history)
}

/// Connects server 3 with this last zxid, and returns what follows its ACKEPOCH.
fn connect(leader: &mut Leader, history: &History, is_ours: bool, last: Zxid) -> Vec<LeaderAction> {
    let ours = info_with_history(PacketType::FOLLOWERINFO, 3, 4, 4, last);
    let apaches = QuorumPacket { data: Some(LearnerInfo::apache(ServerId(3), 0).to_bytes()), ..ours.clone() };
    leader.link_closed(B);
    leader.link_opened(NOW, B);
    leader.packet(NOW, B, if is_ours { ours } else { apaches }, history);
    actions(leader);
    leader.packet(NOW, B, ack_epoch(4, last), history);
    actions(leader)
}

#[test]
fn a_diff_from_the_log_needs_the_proof_of_the_lineage() {
    for (is_ours, last, is_proven, why) in [
        (true, zxid(5, 1), true, "the leader's own epoch"),
        (true, zxid(4, 3), true, "an earlier epoch with an id"),
        (true, zxid(4, 8), false, "a record that the leader lacks"),
        (true, zxid(3, 2), false, "an epoch without an id"),
        (false, zxid(5, 1), true, "Apache in the leader's own epoch"),
        (false, zxid(4, 3), false, "Apache compares no ids"),
    ] {
        let (mut leader, history) = far_ahead();
        let caused = connect(&mut leader, &history, is_ours, last);
        if is_proven {
            assert_eq!(caused, [LeaderAction::MeasureLog { after: last }], "{why}");
            assert_eq!(leader.log_needed(), Some(last), "{why}");
        } else {
            assert_eq!(kinds(&caused, B), [PacketType::SNAP], "{why}");
        }
    }
}

#[test]
fn a_diff_from_the_log_must_be_shorter_than_a_snapshot() {
    let (diff, snap) = (PacketType::DIFF, PacketType::SNAP);
    for (is_ours, log_bytes, wanted) in [
        (true, Some(900), diff),
        (true, Some(901), snap),
        (true, None, snap),
        (false, Some(300), diff),
        (false, Some(301), snap),
    ] {
        let (mut leader, history) = far_ahead();
        connect(&mut leader, &history, is_ours, zxid(5, 1));
        leader.log_measured(zxid(4, 1), Some(0), 900, &history);
        assert_eq!(actions(&mut leader), [], "the answer for another learner");
        leader.log_measured(zxid(5, 1), log_bytes, 900, &history);
        let caused = actions(&mut leader);
        assert_eq!(kinds(&caused, B), [wanted], "{log_bytes:?}");
        let log = LeaderAction::SendLog { link: B, after: zxid(5, 1), through: zxid(5, 5) };
        assert_eq!(caused.contains(&log), wanted == diff);
    }
}

#[test]
fn a_learner_whose_diff_from_the_log_has_failed_gets_one_snapshot() {
    let (mut leader, history) = far_ahead();
    connect(&mut leader, &history, true, zxid(4, 3));
    leader.log_measured(zxid(4, 3), Some(1), 900, &history);
    assert_eq!(kinds(&connect(&mut leader, &history, true, zxid(4, 5)), B), [PacketType::SNAP]);
    leader.on_sent(NOW, B, &history);
    leader.packet(NOW, B, ack(START), &history);
    assert!(kinds(&actions(&mut leader), B).contains(&PacketType::UPTODATE));
    assert_eq!(connect(&mut leader, &history, true, zxid(5, 1)), [LeaderAction::MeasureLog { after: zxid(5, 1) }]);
}

#[test]
fn a_learner_gets_a_snapshot_if_the_log_does_not_answer() {
    let (mut leader, history) = far_ahead();
    connect(&mut leader, &history, true, zxid(5, 1));
    leader.resume_catch_ups(&history);
    assert_eq!(actions(&mut leader), []);
    leader.tick(NOW + leader.options.settings.half_tick());
    leader.resume_catch_ups(&history);
    assert_eq!(kinds(&actions(&mut leader), B), [PacketType::SNAP]);
}
