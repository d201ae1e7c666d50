//! Dispatches requests from the shards, and processes them on a standalone server or a leader.

use super::*;
use crate::pipeline::{Created, ReadOnlyReopened, Upgrade};
use crate::replica::event::LinkId;
use crate::session::{Owner, SessionError};
use crate::storage::log::format::{RECORD_HEADER_LEN, batch_cost};

fn request_of<'a>(bodies: &'a [u8], write: &'a Write) -> Request<'a> {
    Request {
        session: write.session,
        xid: write.xid,
        op: write.op,
        body: &bodies[write.body.clone()],
        identities: &write.identities,
        owner: write.connection.owner(),
    }
}

impl Replica {
    pub(super) fn handle_shard(&mut self, now: Now, batch: ShardBatch) {
        let bodies = Arc::new(batch.bodies);
        for item in batch.items {
            // Touches and queries bypass the queue: sessions must not expire because the disk is slow.
            let overtakes = !item.is_logged_in_order();
            if overtakes || (!self.stalled.holds_up(Origin::Shards) && self.has_room_for(&bodies, &item)) {
                self.handle_item(now, &bodies, item);
            } else {
                self.stalled.push(Stalled::Item(bodies.clone(), item));
            }
        }
    }

    /// Whether the item can be handled now. Items that write nothing always can. Writes wait while the log allocates
    /// space. On a full disk they are handled at once, and refused if they do not fit.
    pub(super) fn has_room_for(&self, bodies: &[u8], item: &ShardItem) -> bool {
        if !self.is_deciding() {
            return true;
        }
        match item {
            ShardItem::Write(write) => self.log_full || self.has_room_for_write(&request_of(bodies, write)),
            ShardItem::Connect(_) => self.log_full || self.room_for(self.pipeline.create_len_bound(), 0),
            ShardItem::Heard { .. } | ShardItem::Ask(_) | ShardItem::Told(..) => true,
        }
    }

    /// Whether all records that this request can produce fit in the log. Only session creation and close may use the
    /// reserve.
    pub(super) fn has_room_for_write(&self, request: &Request<'_>) -> bool {
        if request.op == OpCode::SYNC {
            return true;
        }
        let is_of_session = matches!(request.op, OpCode::CREATE_SESSION | OpCode::CLOSE_SESSION);
        let reserve = if is_of_session { 0 } else { SESSION_RESERVE_BYTES };
        let upgrade = self.pipeline.create_len_bound() + RECORD_HEADER_LEN;
        // Fast path: if the longest possible record fits, there is no need to compute this one's length.
        if self.room_for(self.pipeline.record_len_max() + upgrade, reserve) {
            return true;
        }
        let is_upgraded =
            matches!(self.pipeline.upgrade_for(request.session, request.op, request.body), Upgrade::Needed);
        let upgrade = if is_upgraded { upgrade } else { 0 };
        self.room_for(self.pipeline.record_len_bound(request) + upgrade, reserve)
    }

    /// Whether the log guarantees space for a record of this length plus `reserve` bytes.
    pub(super) fn room_for(&self, record_len: usize, reserve: u64) -> bool {
        let (open, records_len) = (&self.open.log, RECORD_HEADER_LEN + record_len);
        // A full batch is launched first, so the record starts a new one.
        let is_launched = open.cost() >= BATCH_COST_MAX;
        let cost = if is_launched { open.cost() + batch_cost(records_len) } else { open.cost_with(records_len) };
        self.log_given + cost + reserve <= self.log_admit_through
    }

    /// Whether this server may create transactions now. As side effects, steps down if the epoch has no zxids left, and
    /// launches the open batch if it is full.
    pub(super) fn may_decide(&mut self, now: Now) -> bool {
        if self.pipeline.is_epoch_full() {
            self.stand_down(now, "zxid counter exhausted, a new epoch is needed");
        }
        if self.open.log.cost() >= BATCH_COST_MAX {
            self.launch(now);
        }
        self.is_deciding()
    }

    pub(super) fn handle_item(&mut self, now: Now, bodies: &[u8], item: ShardItem) {
        match item {
            ShardItem::Connect(connect) => {
                let epoch_start = self.epoch_start();
                if self.is_read_only() {
                    self.taken(connect.handed);
                    self.connect_read_only(now, &connect);
                } else if !self.may_decide(now) && !self.is_forwarding() {
                    self.turn_away(connect.connection);
                } else if connect.last_zxid_seen > self.published.max(epoch_start) {
                    // The client has seen a later zxid, and would read older state here.
                    self.open.reply(connect.connection, ReplyKind::Close);
                } else {
                    self.taken(connect.handed);
                    if self.is_forwarding() {
                        self.forward_connect(now, &connect);
                    } else {
                        self.handle_connect(now, &connect);
                    }
                }
            }
            ShardItem::Write(write) => {
                if self.is_read_only() {
                    self.taken(write.handed);
                    self.refuse_write(bodies, &write);
                } else if self.may_decide(now) {
                    self.taken(write.handed);
                    self.handle_write(now, bodies, &write);
                } else if self.is_forwarding() {
                    self.taken(write.handed);
                    self.forward_write(bodies, &write);
                } else {
                    self.turn_away(write.connection);
                }
            }
            ShardItem::Heard { connection, session, at } => self.hear(connection, session, at),
            ShardItem::Ask(ask) => self.handle_ask(ask),
            ShardItem::Told(ask, part) => self.handle_told(now, ask, part),
        }
    }

    /// Touches the session. Closes the connection if the session has ended or moved, because the client believes that
    /// it still has its ephemerals.
    fn hear(&mut self, connection: ConnectionId, session: SessionId, at: Instant) {
        let touched = self.pipeline.touch(session, connection.owner(), at);
        let is_serving = self.is_deciding() || self.is_forwarding() || self.is_read_only();
        match touched {
            Err(SessionError::Moved) => self.leave(connection),
            // Do not close before the `closeSession` response. It may wait for the disk or, for a learner's local
            // session, for the leader's responses to earlier requests.
            Err(SessionError::Unknown | SessionError::Closing)
                if is_serving && !self.owes_answers(session) && !self.endings.owes(session, connection) =>
            {
                self.open.reply(connection, ReplyKind::Close);
            }
            _ => {}
        }
    }

    /// Handles a client's handshake in read-only mode.
    fn connect_read_only(&mut self, now: Now, connect: &Connect) {
        let (connection, owner) = (connect.connection, connect.connection.owner());
        if connect.last_zxid_seen > self.published {
            return self.open.reply(connection, ReplyKind::Close);
        }
        if connect.session == SessionId::NONE {
            let created = self.pipeline.create_local_session(now.instant, connect.timeout_ms, owner);
            return self.reply_created(connection, &created);
        }
        let Some(password) = connect.password else {
            return self.open.reply(connection, ReplyKind::Refused);
        };
        let (session, asked_ms) = (connect.session, connect.timeout_ms);
        match self.pipeline.reopen_read_only(now.instant, session, &password, asked_ms, owner) {
            ReadOnlyReopened::Here(reopened) => self.answer_reopened(connection, session, reopened),
            ReadOnlyReopened::Close => self.open.reply(connection, ReplyKind::Close),
        }
    }

    /// Rejects a write in read-only mode. Only closing a local session is allowed.
    fn refuse_write(&mut self, bodies: &[u8], write: &Write) {
        let request = request_of(bodies, write);
        let frame_start = self.open.frames.len();
        let done = self.pipeline.process_read_only(&request, &mut self.open.frames);
        self.finish(write.connection, done, frame_start);
    }

    /// Closes a connection whose requests can no longer be accepted.
    pub(super) fn turn_away(&mut self, connection: ConnectionId) {
        self.actions.push_back(Action::ToShard(usize::from(connection.shard), ToShard::Displaced(connection)));
    }

    pub(super) fn handle_connect(&mut self, now: Now, connect: &Connect) {
        let connection = connect.connection;
        if connect.session != SessionId::NONE {
            self.reopen(now, connect);
            return;
        }
        if self.pipeline.creates_local_sessions() {
            let created = self.pipeline.create_local_session(now.instant, connect.timeout_ms, connection.owner());
            self.reply_created(connection, &created);
            return;
        }
        if !self.room_for(self.pipeline.create_len_bound(), 0) {
            self.open.reply(connection, ReplyKind::Close);
            return;
        }
        let mut sink = Sink { log: &mut self.record, reply: &mut self.open.frames, changes: &mut self.open.changes };
        let created =
            self.pipeline.create_session(now.wall, now.instant, connect.timeout_ms, connection.owner(), &mut sink);
        self.booked(created.zxid);
        self.reply_created(connection, &created);
    }

    pub(super) fn reply_created(&mut self, connection: ConnectionId, created: &Created) {
        let Created { session, timeout_ms, password, .. } = *created;
        self.open.reply(connection, ReplyKind::Opened { session, timeout_ms, password });
    }

    pub(super) fn reopen(&mut self, now: Now, connect: &Connect) {
        let connection = connect.connection;
        let Some(password) = connect.password else {
            self.open.reply(connection, ReplyKind::Refused);
            return;
        };
        if self.ensemble.is_none() {
            // Update the key first, or the client's password may not match the key state in the tree.
            self.keep_key(now);
        }
        let reopened = self.pipeline.reopen_session(
            now.instant,
            connect.session,
            &password,
            connect.timeout_ms,
            connection.owner(),
        );
        self.answer_reopened(connection, connect.session, reopened);
    }

    /// Tells a client whether its session was resumed, and closes the session's previous connection.
    pub(super) fn answer_reopened(&mut self, connection: ConnectionId, session: SessionId, reopened: Reopened) {
        match reopened {
            Reopened::Refused => self.open.reply(connection, ReplyKind::Refused),
            Reopened::Ok { timeout_ms, previous_owner } => {
                self.close_left(session);
                self.stalled.moved(session, connection.owner());
                match previous_owner.map(|previous| (previous, previous.as_learner())) {
                    None => {}
                    Some((_, Some(link))) => self.leave_learner(LinkId(link), session),
                    Some((connection, None)) => self.turn_away(ConnectionId::of(connection)),
                }
                // The password may have changed since the client received it.
                let password = self.pipeline.password_of(session);
                self.open.reply(connection, ReplyKind::Opened { session, timeout_ms, password });
            }
        }
    }

    /// Tells the shard that this connection's session has moved to another server.
    pub(super) fn leave(&mut self, connection: ConnectionId) {
        self.actions.push_back(Action::ToShard(usize::from(connection.shard), ToShard::Left(connection)));
    }

    /// Closes an ended session's connection after its pending responses. A learner closes its own connections when it
    /// applies the transaction. Skips `answered`, which already has its last response.
    pub(super) fn close_ended(&mut self, owner: Option<Owner>, answered: Option<ConnectionId>) {
        self.stats.ended_count += u64::from(owner.is_some());
        let connection = owner.filter(|owner| owner.as_learner().is_none()).map(ConnectionId::of);
        if let Some(connection) = connection.filter(|connection| Some(*connection) != answered) {
            self.open.reply(connection, ReplyKind::Close);
        }
    }

    pub(super) fn handle_write(&mut self, now: Now, bodies: &[u8], write: &Write) {
        let connection = write.connection;
        if self.endings.owes(write.session, connection) {
            // Requests after `closeSession` get no response.
            return;
        }
        if write.after_read && self.last_segment_of(connection) == Some(self.segment_number) {
            self.end_segment();
        }
        self.note_segment_of(connection);
        let request = request_of(bodies, write);
        let frame_start = self.open.frames.len();
        if !self.has_room_for_write(&request) {
            self.note_out_of_room(now);
            crate::wire::response::put_header_reply(
                &mut self.open.frames,
                write.xid,
                self.pipeline.view().zxid(),
                ErrorCode::SYSTEM_ERROR,
            );
            self.open.reply(connection, ReplyKind::Answer(frame_start..self.open.frames.len()));
            return;
        }
        if write.op == OpCode::CLOSE_SESSION
            && self.pipeline.sessions().is_live(write.session)
            && self.defer_end(write.session, Asker::Client(connection, write.xid))
        {
            return;
        }
        let mut refused = None;
        match self.pipeline.upgrade_for(write.session, write.op, request.body) {
            Upgrade::NotNeeded => {}
            Upgrade::Refused(err) => refused = Some(err),
            Upgrade::Needed => {
                let mut sink =
                    Sink { log: &mut self.record, reply: &mut self.open.frames, changes: &mut self.open.changes };
                let done = self.pipeline.upgrade(now.wall, now.instant, write.session, &mut sink);
                self.booked(done.zxid);
                if self.pipeline.is_epoch_full() {
                    // Stepping down closes the connection.
                    self.may_decide(now);
                    return;
                }
            }
        }
        if let Some(err) = refused {
            crate::wire::response::put_header_reply(&mut self.open.frames, write.xid, self.pipeline.view().zxid(), err);
            return self.open.reply(connection, ReplyKind::Answer(frame_start..self.open.frames.len()));
        }
        self.show_quorum(write.op);
        let mut sink = Sink { log: &mut self.record, reply: &mut self.open.frames, changes: &mut self.open.changes };
        let done = self.pipeline.process(now.wall, &request, &mut sink);
        if write.op == OpCode::SYNC && done.err == ErrorCode::OK {
            self.confirm_sync();
        }
        self.finish(connection, done, frame_start);
        self.launch_reconfiguration(now);
    }

    /// Adds a processed request's record and response to the open batch.
    pub(super) fn finish(&mut self, connection: ConnectionId, done: Done, frame_start: usize) {
        if done.logged {
            self.booked(done.zxid);
        }
        let frame = frame_start..self.open.frames.len();
        let kind = match (done.close, frame.is_empty()) {
            (true, true) => ReplyKind::Close,
            (true, false) => ReplyKind::Last(frame),
            (false, _) => ReplyKind::Answer(frame),
        };
        self.open.reply(connection, kind);
        self.close_ended(done.ended, Some(connection));
    }

    /// Remembers that the open segment holds the connection's newest write.
    pub(super) fn note_segment_of(&mut self, connection: ConnectionId) {
        let slots = &mut self.last_segment[usize::from(connection.shard)];
        let slot = connection.slot as usize;
        if slots.len() <= slot {
            slots.resize(slot + 1, 0);
        }
        slots[slot] = self.segment_number;
    }

    pub(super) fn last_segment_of(&self, connection: ConnectionId) -> Option<u64> {
        self.last_segment[usize::from(connection.shard)].get(connection.slot as usize).copied()
    }

    pub(super) fn handle_room(&mut self, now: Now, admit_through: u64, full: bool) {
        if full && !self.log_full {
            let bytes_left = admit_through.saturating_sub(self.log_given);
            tracing::warn!(
                target: "storage",
                bytes_left, "no disk space for another log segment, using the remaining space in the log"
            );
        }
        self.log_admit_through = admit_through;
        self.log_full = full;
        if !full && std::mem::take(&mut self.is_out_of_room) {
            tracing::warn!(target: "storage", "disk space is available again: writes are accepted");
        }
        self.append_held();
        self.endings.room_changed();
        while let Some(stalled) = self.stalled.front() {
            let has_room = match stalled {
                Stalled::Item(bodies, item) => self.has_room_for(bodies, item),
                Stalled::Forwarded(_, request) => self.has_room_for_forwarded(request),
            };
            if !has_room {
                break;
            }
            match self.stalled.pop().expect("there is a front") {
                Stalled::Item(bodies, item) => self.handle_item(now, &bodies, item),
                Stalled::Forwarded(link, request) => self.process_forwarded(now, link, &request),
            }
        }
        let waits = !self.stalled.is_empty() || self.has_held();
        if full && (waits || !self.room_for(SMALL_RECORD_LEN, SESSION_RESERVE_BYTES)) {
            self.note_out_of_room(now);
        }
        self.note_full_disk(now, self.is_out_of_room);
    }

    /// Records that the disk is full and that this write, or the next, does not fit.
    fn note_out_of_room(&mut self, now: Now) {
        if !std::mem::replace(&mut self.is_out_of_room, true) {
            tracing::error!(
                target: "storage",
                "the disk is full: writes are refused until space is freed, reads continue"
            );
            self.note_full_disk(now, true);
        }
    }
}
