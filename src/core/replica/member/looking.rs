//! The role of a member during an election. If the election takes long, the member may serve read-only clients.

use std::time::Duration;

use super::context::Context;
use super::trust;
use crate::election::LOST;
use crate::ids::{ServerId, SessionId, Zxid};
use crate::pipeline::ReadOnlyReopened;
use crate::replica::batch::ReplyKind;
use crate::replica::common::{ClientRequest, Common, clients, request_of};
use crate::replica::message::{CloseReason, Connect, ServingState, Write};
use crate::text;
use crate::time::Instant;
use crate::wire::trust::Trust;

/// The minimum time that a member must be without a leader before it serves read-only clients, as in Apache.
const READ_ONLY_DELAY_MIN: Duration = Duration::from_secs(2);

/// An empty or recovering member does not vote until other voters have answered. If it is still waiting after this
/// many ticks, it logs which voters have not answered.
const WAIT_TICKS: u32 = 5;

/// The state of a member in an election.
pub(crate) struct Looking {
    since: Instant,
    /// False if the member only accepts a leader that was named.
    is_election: bool,
    is_read_only: bool,
    /// The trust state in which the member has logged which voters it is waiting for.
    logged_wait: Option<Trust>,
}

impl Looking {
    /// Starts an election. There are two special cases.
    ///
    /// This member may already know the next leader, for example from a reconfiguration (see `Carryover`). It then
    /// accepts that leader without an election.
    ///
    /// This member may also have lost acknowledged writes. It then collects the other servers' votes before it casts
    /// its own.
    pub(super) fn start(cx: &mut Context<'_>) -> Self {
        let (now, log_end, accepted) = (cx.now(), cx.common.log_end(), cx.disk.epochs().accepted);
        assert_eq!(
            log_end,
            cx.history.last_record(),
            "a voting member must have its whole log in its history, and no more"
        );
        // The vote's epoch must be at least the epoch of the last record in the log. With a lower epoch, a server with
        // an older history could win the election. That winner would learn only later, from ACKEPOCH, that this server
        // is ahead. Raising the epoch is safe, because this server has synchronized with the leader that created the
        // record.
        let current = cx.disk.epochs().current.max(log_end.epoch());
        let designated = take_designated(cx);
        if designated.is_none() {
            cx.stats.count_election();
        }
        cx.election.note_lost_records(cx.disk.epochs().damaged_through);
        match (designated, trust::current(cx)) {
            (Some(leader), _) => cx.election.designate(leader, log_end, current),
            (None, Trust::Complete) => cx.election.start(now, log_end, current),
            (None, Trust::Diverged) => cx.election.start(now, LOST, current),
            (None, trust) => cx.election.listen(now, log_end, [current, accepted], trust),
        }
        Self { since: now, is_election: designated.is_none(), is_read_only: false, logged_wait: None }
    }

    pub(super) const fn since(&self) -> Instant {
        self.since
    }

    pub(super) const fn is_election(&self) -> bool {
        self.is_election
    }

    /// Whether the server serves read-only clients.
    pub(super) const fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    pub(super) fn check_deadlines(&mut self, cx: &mut Context<'_>) {
        let waited = cx.now().since(self.since);
        // A connection that has timed out during a short cut is back within this time.
        if waited >= cx.options.zab().half_tick() && !cx.election.can_reach_quorum() {
            cx.close_kept("no quorum can be reached");
        }
        let delay = cx.options.ticks(1).max(READ_ONLY_DELAY_MIN);
        let trust = trust::current(cx);
        if cx.disk.epochs().has_damaged_files() {
            // The member has no tree worth reading, and `initialize` is the wrong advice.
            return;
        }
        let may_serve = cx.options.read_only_mode() && trust != Trust::Diverged && !cx.carryover.has_wrong_tree();
        if may_serve && !self.is_read_only && waited >= delay {
            cx.close_kept("read-only mode begins");
            self.enter_read_only(cx.common);
        }
        if self.logged_wait != Some(trust)
            && matches!(trust, Trust::Empty | Trust::Recovering)
            && waited >= cx.options.ticks(WAIT_TICKS)
        {
            self.log_missing_voters(cx, trust);
        }
    }

    /// Starts serving read-only clients, like Apache's `QuorumPeer.run` and `ReadOnlyZooKeeperServer`.
    fn enter_read_only(&mut self, common: &mut Common) {
        self.is_read_only = true;
        tracing::warn!(target: "ensemble", "no leader found, serving read-only clients");
        common.publish_head();
        common.announce(ServingState::ReadOnly);
    }

    /// Ends read-only mode if it is active. The server's clients then have to reconnect.
    pub(super) fn end_read_only(&mut self, common: &mut Common) {
        if std::mem::take(&mut self.is_read_only) {
            common.drop_batches();
            common.pipeline_mut().forget_local();
            common.announce(ServingState::Looking);
        }
    }

    fn log_missing_voters(&mut self, cx: &Context<'_>, trust: Trust) {
        let missing = text::list(cx.election.waits_for().map(|voter| voter.0));
        if missing.is_empty() {
            return;
        }
        self.logged_wait = Some(trust);
        if trust == Trust::Empty {
            // Nothing has shown that the ensemble has a history, so this is most likely its first start.
            return tracing::info!(
                target: "ensemble", missing, "this member has no data yet, and waits for other voters; start them"
            );
        }
        tracing::warn!(
            target: "ensemble",
            missing,
            "this member may have lost acknowledged writes and will not vote until it hears from the missing voters. \
             Start those servers. If they are permanently lost, or if this member has never been in the ensemble, \
             create the file `initialize` in this member's dataDir and restart this member. If you do, the \
             ensemble loses every write that exists only on the missing servers"
        );
    }

    pub(super) fn handle_request(&self, common: &mut Common, bodies: &[u8], request: &ClientRequest) {
        match request {
            _ if !self.is_read_only => common.disconnect(request.connection(), CloseReason::NoLeader),
            ClientRequest::Connect(connect) => connect_read_only(common, connect),
            ClientRequest::Write(write) => refuse_write(common, bodies, write),
        }
    }
}

/// Takes the id of the server that was designated as the next leader. Returns `None` if no server was designated, or if
/// the designated server is not a voter. Also returns `None` if this server is the designated one and is not complete.
fn take_designated(cx: &mut Context<'_>) -> Option<ServerId> {
    let leader = cx.carryover.take_designated()?;
    let may_lead = leader != cx.options.my_id() || trust::current(cx) == Trust::Complete;
    (may_lead && cx.configurations.active().is_participant(leader)).then_some(leader)
}

/// Handles a client's handshake in read-only mode.
fn connect_read_only(common: &mut Common, connect: &Connect) {
    let Connect { connection, session, timeout_ms, enqueued_at, .. } = *connect;
    common.open_mut().note_enqueued(enqueued_at);
    if clients::close_if_ahead(common, connect, Zxid::ZERO) {
        return;
    }
    if session == SessionId::NONE {
        return clients::open_local_session(common, connect);
    }
    let Some(password) = connect.password else {
        return common.reply(connection, ReplyKind::Refused);
    };
    let now = common.now().instant;
    match common.pipeline_mut().reopen_read_only(now, session, &password, timeout_ms, connection.owner()) {
        ReadOnlyReopened::Here(reopened) => clients::reply_reopened(common, connection, session, reopened),
        ReadOnlyReopened::Close => common.reply(connection, ReplyKind::Close(CloseReason::NoLeader)),
    }
}

/// Handles a write in read-only mode. Every write is rejected, except a request to close a local session.
fn refuse_write(common: &mut Common, bodies: &[u8], write: &Write) {
    common.open_mut().note_enqueued(write.enqueued_at);
    let frame_start = common.open().frames_len();
    let done = common.with_sink(|pipeline, sink| pipeline.process_read_only(&request_of(bodies, write), sink.reply));
    common.open_mut().reply_with_frame(write.connection, frame_start, done.close);
    clients::close_ended(common, done.ended, Some(write.connection));
}

#[cfg(test)]
impl Looking {
    pub(super) const fn has_logged_wait(&self) -> bool {
        self.logged_wait.is_some()
    }
}
