//! Tests how a learner catches up while clients keep writing. The leader must send the history only as fast as the
//! learner's connection accepts it.

use super::*;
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
    history.push(zxid, record((zxid, 1)));
}

/// Returns an established leader that is sending a snapshot at zxid (4,7) to the learner on link B.
fn sending_snapshot() -> (Leader, History) {
    let (mut leader, history) = (established(), short_history());
    leader.link_opened(NOW, B);
    leader.packet(NOW, B, follower_info(3, 3), &history);
    leader.packet(NOW, B, ack_epoch(3, zxid(3, 1)), &history);
    let caused = actions(&mut leader);
    let expected = [LeaderAction::SendSnapshot { link: B, zxid: zxid(4, 7) }, LeaderAction::ReportWhenSent { link: B }];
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
        history.push(*zxid, record((*zxid, 1)));
    }
    (leader.committed, leader.outstanding_bytes) = (zxids[4], 0);
    leader.outstanding.clear();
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
    assert!(is_closed(&actions(&mut leader), B, "AwaitNewLeaderAck"));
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
    assert!(is_closed(&actions(&mut leader), B, "CatchingUp"));
}

#[test]
fn a_catching_up_learner_may_only_send_pings() {
    let (mut leader, history) = sending_snapshot();
    leader.packet(NOW, B, ack(START), &history);
    assert!(is_closed(&actions(&mut leader), B, "unexpected packet"));
    assert_eq!(leader.log_needed(), None);
}
