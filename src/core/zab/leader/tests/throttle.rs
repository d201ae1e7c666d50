//! Tests when the leader slows down commits for a learner that is catching up.

use super::*;

const STEP: Duration = Duration::from_millis(1);
const RECORD_BYTES: u64 = 1000;
/// The commit rate in bytes per second when the leader does not slow down commits: one record per `STEP`.
const FULL_RATE: u64 = 1000 * RECORD_BYTES;
const SNAPSHOT_BYTES: u64 = 500 * RECORD_BYTES;
const VOTER: i64 = 3;
const OBSERVER: i64 = 4;

/// A client that writes without a break, and a learner on link B that tries to catch up.
struct Race {
    leader: Leader,
    history: History,
    now: Instant,
    /// The client writes only while fewer than this many of its writes are uncommitted.
    window: usize,
    /// The bytes that are queued for the learner.
    queued: u64,
    /// The commit rate from each [`LeaderAction::Throttled`].
    rates: Vec<u64>,
    is_throttled: bool,
    has_joined: bool,
}

impl Race {
    fn new(server: i64, piece_bytes: usize) -> Self {
        let options = HistoryOptions { count_max: 100, count_min: 1, piece_bytes, ..HistoryOptions::default() };
        let (mut leader, history) = (established(), History::new(options, zxid(4, 7)));
        let kind = if server == OBSERVER { PacketType::OBSERVERINFO } else { PacketType::FOLLOWERINFO };
        leader.link_opened(NOW, B);
        leader.packet(NOW, B, info(kind, server, 0), &history);
        leader.packet(NOW, B, ack_epoch(0, Zxid::ZERO), &history);
        Self {
            leader,
            history,
            now: NOW,
            window: 4,
            queued: 0,
            rates: Vec::new(),
            is_throttled: false,
            has_joined: false,
        }
    }

    /// Runs for `steps`, while the learner receives at `percent` of the full rate. Returns the number of commits.
    fn run(&mut self, steps: u32, percent: u64) -> u32 {
        let before = self.leader.committed().counter();
        for _ in 0..steps {
            self.now = self.now + STEP;
            self.leader.tick(self.now);
            self.write();
            self.perform();
            self.leader.sync_progress(self.now, B);
            self.queued = self.queued.saturating_sub(RECORD_BYTES * percent / 100);
            if self.queued == 0 && !self.has_joined {
                self.leader.on_sent(self.now, B, &self.history);
                self.perform();
            }
        }
        self.leader.committed().counter() - before
    }

    fn write(&mut self) {
        if self.leader.outstanding() < self.window {
            let zxid = zxid(5, self.leader.last_proposed().counter() + 1);
            self.leader.propose(self.now, Proposals::one(zxid, &filler()), true);
            self.leader.durable(zxid);
            self.leader.packet(self.now, A, ack(zxid), &self.history);
            if self.has_joined {
                self.leader.packet(self.now, B, ack(zxid), &self.history);
            }
        }
    }

    fn perform(&mut self) {
        while let Some(action) = self.leader.poll() {
            match action {
                LeaderAction::Commit { through } => {
                    let next = |last: Zxid| if last.epoch() == EPOCH { last.counter() + 1 } else { 1 };
                    for counter in next(self.history.last_record())..=through.counter() {
                        self.history.push(Proposals::one(zxid(5, counter), &filler()));
                    }
                }
                LeaderAction::SendSnapshot { .. } => self.queued += SNAPSHOT_BYTES,
                LeaderAction::SendLog { after, through, .. } => {
                    let first = if after.epoch() == EPOCH { after.counter() } else { 0 };
                    self.queued += u64::from(through.counter() - first) * RECORD_BYTES;
                }
                LeaderAction::Send { link: B, packet } if packet.kind == PacketType::NEWLEADER => {
                    self.has_joined = true;
                    self.leader.packet(self.now, B, ack(START), &self.history);
                }
                LeaderAction::Send { link: B, packet } if packet.kind == PacketType::PROPOSAL => {
                    self.queued += RECORD_BYTES;
                }
                LeaderAction::SendRun { link: B, run: Run::Proposals(_) } => self.queued += RECORD_BYTES,
                LeaderAction::Send { link: A, packet } if packet.kind == PacketType::PING => {
                    self.leader.packet(self.now, A, packet, &self.history);
                }
                LeaderAction::Throttled { bytes_per_second, .. } => {
                    self.is_throttled = true;
                    self.rates.push(bytes_per_second);
                }
                LeaderAction::Unthrottled => self.is_throttled = false,
                LeaderAction::StepDown { why } | LeaderAction::Close { why, .. } => panic!("{why}"),
                _ => {}
            }
        }
    }

    /// Returns a race in which the leader has just slowed down.
    fn throttled(piece_bytes: usize) -> Self {
        let mut race = Self::new(VOTER, piece_bytes);
        race.run(1010, 100);
        assert!(race.is_throttled, "the second pass was as large as the first");
        race
    }
}

fn filler() -> Bytes {
    Bytes::from_static(&[0; RECORD_BYTES as usize])
}

#[test]
fn a_voter_that_is_about_as_fast_as_the_clients_joins() {
    for percent in [60, 80, 100, 120] {
        let mut race = Race::new(VOTER, 10_000);
        race.run(20_000, percent);
        assert!(race.has_joined, "at {percent} %");
        assert!(race.rates.len() == 1 && race.rates[0].abs_diff(FULL_RATE / 2) < FULL_RATE / 50, "{:?}", race.rates);
        assert!(!race.is_throttled);
        assert_eq!(race.run(100, percent), 100, "full speed again");
    }
}

#[test]
fn commits_run_at_half_the_rate_and_the_timer_resumes_them() {
    let mut race = Race::throttled(10_000);
    assert!(race.run(200, 100).abs_diff(100) <= 2);
    let due = race.leader.timer().unwrap();
    assert!(race.now < due && due <= race.now + 2 * STEP);
    race.leader.tick(due);
    assert!(actions(&mut race.leader).iter().any(|action| matches!(action, LeaderAction::Commit { .. })));
}

#[test]
fn the_leader_keeps_full_speed_unless_slowing_down_helps_a_voter() {
    for (server, percent, piece_bytes, why) in [
        (VOTER, 300, 10_000, "the voter gains quickly"),
        (VOTER, 40, 10_000, "the voter is too slow even for half the rate"),
        (OBSERVER, 100, 10_000, "an observer is not needed for a quorum"),
        (VOTER, 70, 600_000, "the clients write less than the lowest commit rate"),
    ] {
        let mut race = Race::new(server, piece_bytes);
        assert_eq!(race.run(5000, percent), 5000, "{why}");
        assert!(race.rates.is_empty(), "{why}");
    }
}

#[test]
fn the_commit_rate_is_at_least_two_pieces_per_second() {
    let mut race = Race::new(VOTER, 400_000);
    race.run(2000, 80);
    assert_eq!(race.rates, [800_000]);
}

#[test]
fn a_voter_that_stops_reading_slows_the_leader_only_for_a_while() {
    let mut race = Race::throttled(10_000);
    race.run(1100, 0);
    assert!(!race.is_throttled);
    assert_eq!(race.run(100, 0), 100);
}

/// The voter makes one pass last so long that 16 such passes would exceed ten minutes.
#[test]
fn a_slowdown_lasts_at_most_ten_minutes() {
    let mut race = Race::new(VOTER, 10_000);
    race.run(60_000, 0);
    race.queued = 0;
    race.run(60_010, 100);
    assert_eq!(race.rates.len(), 1, "the second pass took a minute, and gained nothing");
    // The clients stop writing, so the voter falls no further behind.
    race.window = 0;
    race.run(599_000, 0);
    assert!(race.is_throttled);
    race.run(1000, 0);
    assert!(!race.is_throttled && !race.has_joined);
}

#[test]
fn the_slowdown_ends_when_the_voter_disconnects() {
    let mut race = Race::throttled(10_000);
    race.leader.link_closed(B);
    assert!(actions(&mut race.leader).contains(&LeaderAction::Unthrottled));
    assert_eq!(race.leader.outstanding(), 0, "the delayed commits follow at once");
}

#[test]
fn proposals_do_not_pile_up_if_the_client_never_waits() {
    let mut race = Race::new(VOTER, 10_000);
    race.window = usize::MAX;
    for _ in 0..8000 {
        race.run(1, 55);
        // At half the rate, 500 records commit in one second.
        assert!(race.leader.outstanding() <= 502);
    }
    assert!(!race.rates.is_empty());
}

/// Each speed is too low to join. The learner may be slow, or it may pace its reads on purpose.
#[test]
fn a_voter_that_never_joins_does_not_slow_the_leader_for_good() {
    for percent in [35, 40, 50, 51] {
        let mut race = Race::throttled(10_000);
        let commits = race.run(30_000, percent);
        assert!(!race.has_joined && commits > 22_500, "{commits} commits at {percent} %");
        assert!(race.rates.iter().all(|rate| *rate > FULL_RATE * 49 / 100), "{:?}", race.rates);
    }
}

#[test]
fn the_slowdown_ends_when_a_reconfiguration_removes_the_voter() {
    let mut race = Race::throttled(10_000);
    let voters = Arc::new(Membership::parse_text("server.1=a:1:2\nserver.2=b:1:2").unwrap());
    race.leader.options.configurations.commit(voters);
    assert!(actions(&mut race.leader).contains(&LeaderAction::Unthrottled));
}
