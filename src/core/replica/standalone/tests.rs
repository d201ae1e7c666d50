//! Tests of the replica of a standalone server.

use std::time::Duration;

use crate::ids::{ServerId, SessionId, Zxid};
use crate::latency::{Histogram, Stage};
use crate::metrics::Latency;
use crate::pipeline::{self, Pipeline};
use crate::replica::Intake;
use crate::replica::MemoryReport;
use crate::replica::batch::ReplyKind;
use crate::replica::common::LOG_SPACE_EXTRA_BYTES as SESSION_RESERVE_BYTES;
use crate::replica::message::{CloseReason, Connect, ConnectionId, QueryKind, ShardBatch, ShardItem, ToShard, Write};
use crate::replica::{Action, Event, Now, Options, Replica};
use crate::session::{Sessions, first_id};
use crate::storage::engine::Command;
use crate::time::{Instant, WallTime};
use crate::tree::{self, Tree};
use crate::wire::acl::{Acl, AclList, Id, Perms};
use crate::wire::error_code::ErrorCode;
use crate::wire::op::OpCode;
use crate::wire::request::{CreateRequest, SetDataRequest};

mod session_close;

const CONNECTION: ConnectionId = ConnectionId { shard: 0, slot: 0, generation: 1 };

fn replica() -> Replica {
    let pipeline_options = pipeline::Options::default();
    let tree = tree::Options { hash_seed: 1, owners: pipeline_options.owners(), ..tree::Options::default() };
    let sessions = Sessions::new(2000, first_id(ServerId(0), at(0).wall));
    replica_of(Pipeline::new(pipeline_options, Tree::new(tree), sessions, Zxid::ZERO))
}

fn replica_of(pipeline: Pipeline) -> Replica {
    Replica::new(options(), pipeline, at(0))
}

fn options() -> Options {
    Options {
        shards: 1,
        snapshot_txns_max: Some(1000),
        snapshot_bytes_max: 0,
        container_check_interval_ms: 60_000,
        containers_per_minute_max: 10_000,
        tick_period: Duration::from_secs(86_400),
        drain_timeout: Duration::from_secs(1),
        seed: 1,
    }
}

fn at(secs: u64) -> Now {
    Now { instant: Instant::default() + Duration::from_secs(secs), wall: WallTime(1_700_000_000_000) }
}

/// Makes all pending records durable. Returns the messages that the replica sent to the shard.
fn run(replica: &mut Replica, now: Now) -> Vec<ToShard> {
    let mut to_shards = Vec::new();
    replica.end_turn(now);
    while let Some(action) = replica.poll_action() {
        match action {
            Action::Log(Command::Append(batch)) => {
                replica.handle(now, Event::durable(batch.last()));
                replica.end_turn(now);
            }
            Action::Log(Command::Snapshot(_) | Command::EmergencySnapshot(_)) => {}
            Action::ToShard(_, message) => to_shards.push(message),
            _ => panic!("a standalone server has no peers"),
        }
    }
    to_shards
}

fn items(items: Vec<ShardItem>, bodies: Vec<u8>) -> Event {
    Event::Shard(ShardBatch { bodies, items })
}

const fn heartbeat(session: SessionId, now: Now) -> ShardItem {
    ShardItem::Heartbeat { connection: CONNECTION, session, at: now.instant }
}

fn open_session(replica: &mut Replica) -> SessionId {
    let connect = Connect::new_session(CONNECTION, 30_000);
    replica.handle(at(0), items(vec![ShardItem::Connect(connect)], Vec::new()));
    let to_shards = run(replica, at(0));
    let opened = to_shards.iter().find_map(|message| match message {
        ToShard::Published(published) => match published.sub_batches[0].replies[0][0].kind {
            ReplyKind::Opened { session, .. } => Some(session),
            _ => None,
        },
        _ => None,
    });
    opened.expect("a session")
}

#[test]
fn a_turn_takes_half_of_the_intake_in_order_but_all_before_a_tick() {
    let replica = replica();
    let mut intake = Intake::new(2);
    let fill = |intake: &mut Intake| {
        for number in 0..12 {
            intake.push(ShardBatch { bodies: vec![number], items: vec![heartbeat(SessionId(1), at(0))] });
        }
    };
    fill(&mut intake);
    for expected in [0..6, 6..9, 9..11, 11..12] {
        assert_eq!(intake.is_long(&replica, at(0).instant), expected.start < 11);
        assert!(intake.take_portion(&replica, at(0).instant).map(|batch| batch.bodies[0]).eq(expected));
    }
    assert!(intake.is_empty());
    fill(&mut intake);
    assert_eq!(
        intake.take_portion(&replica, replica.next_tick()).count(),
        12,
        "a session must not expire with a heartbeat there"
    );
}

#[test]
fn no_timer_is_overdue_while_ticks_are_ignored() {
    let sessions = Sessions::new(2000, first_id(ServerId(0), at(0).wall));
    let pipeline =
        Pipeline::new(pipeline::Options::default(), Tree::new(tree::Options::default()), sessions, Zxid::ZERO);
    let mut replica = Replica::new(Options { tick_period: Duration::from_secs(2), ..options() }, pipeline, at(0));
    let check = Box::new(pipeline::ContainerCheck::new(1));
    replica.common_mut().schedule_mut().pause_container_check(check, at(0).instant);
    assert!(replica.next_tick() < at(1).instant);
    replica.handle(at(10), Event::Tick);
    assert_eq!(replica.next_tick(), at(12).instant, "the process was paused");
    assert!(replica.common().schedule().timer().is_some());
    replica.handle(at(12), Event::Tick);
    assert!(replica.common().schedule().timer().is_none());
}

#[test]
fn a_stop_waits_for_the_log_until_its_deadline() {
    for is_durable in [true, false] {
        let mut replica = replica();
        replica.handle(at(0), Event::space(u64::MAX / 2, false));
        let session = open_session(&mut replica);
        write(&mut replica, at(0), session, 1, OpCode::CREATE, create("/a", b"", AclList::OPEN, 0));
        replica.handle(at(0), Event::Stop);
        replica.end_turn(at(0));
        assert!(!replica.has_stopped());
        if is_durable {
            replica.handle(at(0), Event::durable(replica.common().log_end()));
        }
        replica.end_turn(at(u64::from(!is_durable)));
        assert!(replica.has_stopped());
    }
}

#[test]
fn a_stop_answers_each_write_that_it_takes_and_takes_none_while_it_waits() {
    let mut replica = replica();
    replica.handle(at(0), Event::space(u64::MAX / 2, false));
    let session = open_session(&mut replica);
    let batch = |path| {
        let bodies = create(path, b"", AclList::OPEN, 0);
        let items = vec![ShardItem::Write(Write::single(CONNECTION, session, 1, OpCode::CREATE, &bodies))];
        ShardBatch { bodies, items }
    };
    let mut intake = Intake::new(1);
    replica.handle(at(0), Event::Stop);
    ["/a", "/b", "/c"].into_iter().for_each(|path| intake.push(batch(path)));
    assert!(!intake.is_long(&replica, at(0).instant), "an empty turn would end the shutdown");
    for batch in intake.take_portion(&replica, at(0).instant) {
        replica.handle(at(0), Event::Shard(batch));
    }
    replica.end_turn(at(0));
    replica.handle(at(0), Event::Shard(batch("/late")));
    run(&mut replica, at(0));
    assert!(replica.has_stopped());
    let exists = ["/a", "/b", "/c", "/late"].map(|path| replica.published_version().znode(path).is_some());
    assert_eq!(exists, [true, true, true, false]);
}

#[test]
fn an_active_session_stays_alive_while_writes_wait_for_the_log() {
    let mut replica = replica();
    replica.handle(at(0), Event::space(SESSION_RESERVE_BYTES + (64 << 10), false));
    let session = open_session(&mut replica);
    let body = vec![0; 1 << 20];
    let write = Write::single(CONNECTION, session, 1, OpCode::SET_DATA, &body);
    replica.handle(at(1), items(vec![ShardItem::Write(write)], body));
    assert!(run(&mut replica, at(1)).is_empty() && !replica.is_drained(), "the write waits for log space");
    for secs in (5..=100).step_by(5) {
        let now = at(secs);
        replica.handle(now, items(vec![heartbeat(session, now)], Vec::new()));
        replica.handle(now, Event::Tick);
        run(&mut replica, now);
        assert!(replica.common().pipeline().sessions().is_live(session), "expired after {secs} s");
    }
    for secs in 200..=203 {
        replica.handle(at(secs), Event::Tick);
    }
    assert!(!replica.common().pipeline().sessions().is_live(session), "a silent session expires");
}

#[test]
fn a_client_that_waits_to_resume_keeps_its_session_alive_only_if_it_retries_with_the_right_password() {
    for (is_right, retries) in [(true, true), (false, true), (true, false)] {
        let mut replica = replica();
        replica.handle(at(0), Event::space(u64::MAX / 2, false));
        let session = open_session(&mut replica);
        let password = if is_right { replica.common().pipeline().password_of(session) } else { [7; 16] };
        for secs in 1..=100 {
            let since = at(if retries { secs / 35 * 35 } else { 0 }).instant;
            let resuming = ShardItem::Resuming { session, password, timeout_ms: i32::MAX, since };
            replica.handle(at(secs), items(vec![resuming], Vec::new()));
            replica.handle(at(secs), Event::Tick);
            run(&mut replica, at(secs));
        }
        assert_eq!(replica.common().pipeline().sessions().is_live(session), is_right && retries);
    }
}

/// If a connection is still open after its session has ended, for whatever reason, the server must close it. Otherwise
/// the client would believe that it still holds its locks.
#[test]
fn a_connection_that_lost_its_session_is_closed_on_client_activity() {
    let mut replica = replica();
    replica.handle(at(0), Event::space(1 << 30, false));
    let session = open_session(&mut replica);
    replica.handle(at(1), items(vec![heartbeat(session, at(1))], Vec::new()));
    assert!(run(&mut replica, at(1)).is_empty(), "the session is alive");
    replica.handle(at(2), items(vec![heartbeat(SessionId(77), at(2))], Vec::new()));
    let to_shards = run(&mut replica, at(2));
    let [ToShard::Published(published)] = to_shards.as_slice() else { panic!("expected one Published message") };
    let close = published.sub_batches[0].replies[0].iter().map(|reply| (reply.connection, reply.kind.clone()));
    assert_eq!(close.collect::<Vec<_>>(), [(CONNECTION, ReplyKind::Close(CloseReason::SessionEnded))]);
    // The session moves to another connection, so the first one no longer keeps it alive.
    let second = ConnectionId { slot: 1, ..CONNECTION };
    let password = Some(crate::session::password(session));
    let connect = Connect { session, password, ..Connect::new_session(second, 30_000) };
    replica.handle(at(3), items(vec![ShardItem::Connect(connect)], Vec::new()));
    run(&mut replica, at(3));
    for secs in 4..=40 {
        replica.handle(at(secs), items(vec![heartbeat(session, at(secs))], Vec::new()));
        replica.handle(at(secs), Event::Tick);
        let to_shards = run(&mut replica, at(secs));
        assert!(!to_shards.is_empty(), "the old connection is not closed after {secs} s");
    }
    assert!(!replica.common().pipeline().sessions().is_live(session));
}

#[test]
fn queue_latency_ends_at_batch_launch_and_apply_latency_at_publication() {
    let mut replica = replica();
    replica.handle(at(0), Event::space(1 << 30, false));
    let session = open_session(&mut replica);
    let write = |xid, enqueued_at| {
        let mut body = Vec::new();
        SetDataRequest { path: "/".into(), data: None, version: -1 }.encode(&mut body);
        let write = Write { enqueued_at, ..Write::single(CONNECTION, session, xid, OpCode::SET_DATA, &body) };
        items(vec![ShardItem::Write(write)], body)
    };
    let append = |replica: &mut Replica| match replica.poll_action() {
        Some(Action::Log(Command::Append(batch))) => batch.last(),
        Some(_) => panic!("expected an append, got another action"),
        None => panic!("expected an append, got no action"),
    };
    // Write 1 goes to the log at once. Write 2 leaves its shard at second 11 and reaches the replica at second 12. It
    // waits there until write 1 is durable. The replica then holds write 2 a little longer, in case the client of write
    // 1 writes again.
    replica.handle(at(10), write(1, at(10).instant));
    replica.end_turn(at(10));
    let first = append(&mut replica);
    replica.handle(at(12), write(2, at(11).instant));
    replica.end_turn(at(12));
    assert!(replica.poll_action().is_none(), "only one batch is in flight at a time");
    replica.handle(at(15), Event::durable(first));
    replica.end_turn(at(15));
    let Some(Action::ToShard(0, ToShard::Published(published))) = replica.poll_action() else {
        panic!("the first batch must be published")
    };
    assert_eq!(published.decided, at(15).instant);
    assert!(replica.poll_action().is_none(), "the second batch is delayed");
    let deadline = replica.next_timer().expect("a delayed batch sets a timer");
    assert!(deadline > at(15).instant && deadline < at(16).instant);
    replica.end_turn(at(16));
    let second = append(&mut replica);
    replica.handle(at(18), Event::durable(second));
    replica.end_turn(at(18));

    let report = replica.report(QueryKind::Stats);
    let tally = |histogram: Option<&Histogram>| {
        let tally = *histogram.expect("recorded").tally();
        (tally.count, tally.sum / 1_000_000, tally.max() / 1_000_000)
    };
    // Each tuple holds the count, the sum and the maximum, with times in seconds. The count is 3: the two writes, and
    // the creation of the session, which had zero latency.
    assert_eq!(tally(report.stages.get(Stage::Queue)), (3, 5, 5));
    assert_eq!(tally(report.metrics.latency(Latency::Applied)), (3, 5 + 6, 6));
    assert!(report.stages.get(Stage::Quorum).is_none() && report.metrics.latency(Latency::Committed).is_none());

    replica.query(at(19), QueryKind::ResetStats);
    let report = replica.report(QueryKind::Stats);
    assert_eq!(tally(report.stages.get(Stage::Queue)), (0, 0, 0));
    assert_eq!(tally(report.metrics.latency(Latency::Applied)), (0, 0, 0));
}

/// A fake log that tracks its space in bytes. `admit_through` is the space granted to the replica, and `given` is the
/// space that the replica has used.
struct Log {
    admit_through: u64,
    given: u64,
}

impl Log {
    /// Runs the replica with this log. Returns the error codes of the responses to writes.
    fn run(&mut self, replica: &mut Replica, now: Now) -> Vec<i32> {
        let mut errors = Vec::new();
        replica.end_turn(now);
        while let Some(action) = replica.poll_action() {
            match action {
                Action::Log(Command::Append(batch)) => {
                    self.given += batch.cost();
                    let Self { admit_through, given } = *self;
                    assert!(given <= admit_through, "{given} bytes were given to a log that takes {admit_through}");
                    replica.handle(now, Event::durable(batch.last()));
                    replica.end_turn(now);
                }
                Action::ToShard(_, ToShard::Published(published)) => {
                    for sub_batch in &published.sub_batches {
                        for reply in &sub_batch.replies[0] {
                            if let ReplyKind::Answer(frame) | ReplyKind::Last(frame) = &reply.kind {
                                let err = &sub_batch.frames[frame.clone()][16..20];
                                errors.push(i32::from_be_bytes(err.try_into().expect("four bytes")));
                            }
                        }
                    }
                }
                _ => {}
            }
        }
        errors
    }

    /// Tells the replica that the log has space for `more` additional bytes, and whether the disk is full.
    fn space(&mut self, replica: &mut Replica, now: Now, more: u64, full: bool) {
        self.admit_through = self.given + more;
        replica.handle(now, Event::space(self.admit_through, full));
    }
}

fn write(replica: &mut Replica, now: Now, session: SessionId, xid: i32, op: OpCode, body: Vec<u8>) {
    let write = Write {
        identities: vec![Id::new("digest", "a".repeat(200))].into(),
        enqueued_at: now.instant,
        ..Write::single(CONNECTION, session, xid, op, &body)
    };
    replica.handle(now, items(vec![ShardItem::Write(write)], body));
}

fn create(path: &str, data: &[u8], acl: AclList<'_>, flags: i32) -> Vec<u8> {
    let mut body = Vec::new();
    CreateRequest { path: path.into(), data: Some(data), acl, flags, ttl_ms: -1 }.encode(OpCode::CREATE, &mut body);
    body
}

/// Creates a server with one session that owns `count` ephemerals with long names.
fn with_ephemerals(count: usize) -> (Replica, Log, SessionId) {
    let mut replica = replica();
    let mut log = Log { admit_through: 0, given: 0 };
    log.space(&mut replica, at(0), 1 << 40, false);
    let session = open_session(&mut replica);
    // Opening the session has used log space. Add that space to the test log's count.
    log.given = replica.common().space().consumed();
    for number in 0..count {
        let path = format!("/{}-{number:06}", "e".repeat(200));
        write(&mut replica, at(1), session, number as i32, OpCode::CREATE, create(&path, b"", AclList::OPEN, 1));
    }
    assert_eq!(log.run(&mut replica, at(1)), vec![0; count]);
    (replica, log, session)
}

/// A closeSession record can be large, because it lists the paths of the session's ephemerals. The replica must not
/// append the record until the log has space for all of it.
#[test]
fn closing_a_session_with_many_ephemerals_waits_for_log_space_for_the_whole_record() {
    let (mut replica, mut log, session) = with_ephemerals(1000);
    log.space(&mut replica, at(2), 100 << 10, true);
    write(&mut replica, at(2), session, 9999, OpCode::CLOSE_SESSION, Vec::new());
    assert_eq!(log.run(&mut replica, at(2)), [ErrorCode::SYSTEM_ERROR.0], "no log space, and the disk is full");
    log.space(&mut replica, at(2), 100 << 10, false);
    write(&mut replica, at(2), session, 10_000, OpCode::CLOSE_SESSION, Vec::new());
    assert!(log.run(&mut replica, at(2)).is_empty(), "the close waits for log space");
    log.space(&mut replica, at(3), 300 << 10, false);
    assert_eq!(log.run(&mut replica, at(3)), [0]);
    assert_eq!(replica.published_version().ephemerals(session).count(), 0);
}

/// An expired session is closed only when the log has space for its closeSession record.
#[test]
fn expired_sessions_are_closed_as_log_space_becomes_available() {
    let (mut replica, mut log, session) = with_ephemerals(1000);
    let others: Vec<SessionId> = (0..300).map(|_| open_session(&mut replica)).collect();
    log.run(&mut replica, at(1));
    log.given = replica.common().space().consumed();
    log.space(&mut replica, at(2), 8 << 10, true);
    let live = |replica: &Replica| {
        let sessions = replica.common().pipeline().sessions();
        others.iter().chain([&session]).filter(|session| sessions.timeout_ms(**session).is_some()).count()
    };
    for secs in 100..=103 {
        replica.handle(at(secs), Event::Tick);
        log.run(&mut replica, at(secs));
    }
    let left = live(&replica);
    assert!((1..301).contains(&left), "{left} are left");
    log.space(&mut replica, at(104), 1 << 20, false);
    replica.handle(at(104), Event::Tick);
    log.run(&mut replica, at(104));
    assert_eq!(live(&replica), 0);
}

/// An ACL with `auth` entries expands to the client's authenticated identities, so its record is longer than the
/// request.
#[test]
fn the_log_space_check_includes_expanded_auth_acl_entries() {
    let mut replica = replica();
    let mut log = Log { admit_through: 0, given: 0 };
    log.space(&mut replica, at(0), 1 << 40, false);
    let session = open_session(&mut replica);
    log.given = replica.common().space().consumed();
    let entries = vec![Acl { perms: Perms::ALL, id: Id::new("auth", "") }; 1000];
    let acl = AclList::from_entries(entries.iter());
    log.space(&mut replica, at(1), SESSION_RESERVE_BYTES + (64 << 10), true);
    write(&mut replica, at(1), session, 1, OpCode::CREATE, create("/a", b"", acl, 0));
    let errors = log.run(&mut replica, at(1));
    assert_eq!(errors, [ErrorCode::SYSTEM_ERROR.0]);
}

/// The replica uses the granted log space up to the last block, and never exceeds it.
#[test]
fn writes_of_any_length_never_exceed_the_granted_log_space() {
    let mut random = 1_u64;
    let mut draw = |bound: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % bound
    };
    let mut replica = replica();
    let mut log = Log { admit_through: 0, given: 0 };
    log.space(&mut replica, at(0), 1 << 40, false);
    let session = open_session(&mut replica);
    log.given = replica.common().space().consumed();
    let (mut done, mut refused, mut left_min) = (0, 0, u64::MAX);
    for xid in 0..2000 {
        if draw(4) == 0 {
            let more = SESSION_RESERVE_BYTES + draw(200 << 10);
            log.space(&mut replica, at(1), more, true);
        }
        let data = vec![7; draw(20_000) as usize];
        let body = create(&format!("/{xid}"), &data, AclList::OPEN, 0);
        write(&mut replica, at(1), session, xid, OpCode::CREATE, body);
        if draw(3) == 0 {
            for err in log.run(&mut replica, at(1)) {
                if err == 0 { done += 1 } else { refused += 1 }
            }
            left_min = left_min.min(
                log.admit_through - SESSION_RESERVE_BYTES - log.given.min(log.admit_through - SESSION_RESERVE_BYTES),
            );
        }
    }
    assert!(done > 300 && refused > 300, "{done} done, {refused} refused");
    assert!(left_min < 4096, "at least {left_min} bytes were left over each time");
}

/// The server must accept the writes that fit into the current segment, even if the disk has no space for another
/// segment. For example, the disk may have only 90 MB free. The log counts as exhausted only when a write no longer
/// fits into the current sub-batch.
#[test]
fn the_disk_is_reported_full_only_when_writes_are_refused() {
    let mut replica = replica();
    let mut log = Log { admit_through: 0, given: 0 };
    log.space(&mut replica, at(0), 1 << 40, false);
    let session = open_session(&mut replica);
    log.given = replica.common().space().consumed();
    log.space(&mut replica, at(1), 60 << 20, true);
    write(&mut replica, at(1), session, 1, OpCode::CREATE, create("/a", &[7; 1000], AclList::OPEN, 0));
    assert_eq!(log.run(&mut replica, at(1)), [0]);
    assert!(!replica.common().space().is_exhausted());
    log.space(&mut replica, at(2), SESSION_RESERVE_BYTES + 1000, true);
    assert!(replica.common().space().is_exhausted(), "the next write will be refused");
    log.space(&mut replica, at(3), SESSION_RESERVE_BYTES + (10 << 10), false);
    assert!(!replica.common().space().is_exhausted());
    log.space(&mut replica, at(4), SESSION_RESERVE_BYTES + (10 << 10), true);
    write(&mut replica, at(4), session, 2, OpCode::CREATE, create("/b", &[7; 20_000], AclList::OPEN, 0));
    assert_eq!(log.run(&mut replica, at(4)), [ErrorCode::SYSTEM_ERROR.0]);
    assert!(replica.common().space().is_exhausted());
}

#[test]
fn writes_are_refused_while_memory_is_short_and_resume_when_there_is_more() {
    const GIB: u64 = 1 << 30;
    let mut replica = replica();
    let mut log = Log { admit_through: 0, given: 0 };
    log.space(&mut replica, at(0), 1 << 40, false);
    let session = open_session(&mut replica);
    let mut number = 0;
    let mut create_at = |replica: &mut Replica, used: u64| {
        number += 1;
        replica.report_memory(at(1), MemoryReport { used, limit: GIB });
        let body = create(&format!("/{number}"), b"data", AclList::OPEN, 0);
        write(replica, at(1), session, number, OpCode::CREATE, body);
        log.run(replica, at(1))
    };
    assert_eq!(create_at(&mut replica, GIB / 2), [0]);
    assert_eq!(create_at(&mut replica, GIB / 100 * 91), [ErrorCode::SYSTEM_ERROR.0]);
    assert_eq!(create_at(&mut replica, GIB / 100 * 89), [0]);
    assert!(!replica.is_memory_check_due());
    for xid in 100..130 {
        let body = create(&format!("/{xid}"), &vec![7; 1 << 20], AclList::OPEN, 0);
        write(&mut replica, at(1), session, xid, OpCode::CREATE, body);
    }
    assert!(replica.is_memory_check_due(), "heavy writes trigger a measurement before the next tick");
}
