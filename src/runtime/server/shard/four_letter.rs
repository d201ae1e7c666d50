//! Answers four-letter commands. A shard answers at once if it has the data. Otherwise it asks the replica, which
//! collects the data from every shard.
//!
//! If a command's output is long or needs file access, a helper thread builds it. That way the shard's clients are not
//! delayed. New requests for the same command wait until the helper has finished. The command then runs once more, and
//! the waiting requests share its output (see [`super::command_waiters`]).

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use zoo_core::ids::{ServerId, SessionId};
use zoo_core::replica::message::{ConnectionId, Part, Query, QueryKind, QueryResult, ShardItem};
use zoo_core::time::{Instant, WallTime};
use zoo_core::watch::Watcher;

use crate::admin::status::{ConnectionSession, ConnectionStatus, MonitorStatus, ServerStatus, Status};
use crate::admin::{self, FourLetterCommand};
use crate::rt::executor::{spawn_local, yield_now};
use crate::rt::{clock, limits};
use crate::server::listings::{SMALL_BYTES_MAX, TooLarge};
use crate::server::options::ServerInfo;

use super::connection::{Connection, Phase, Queued};
use super::deferred::DeferredOutput;
use super::status_reports::{ShardLists, ShardPart, StatusReports, mode};
use super::{Shard, SharedState, State, ToShardInbox};

/// Whether the command's output must be built on a helper thread.
fn needs_helper_thread(command: FourLetterCommand) -> bool {
    let needs = admin::needs(command);
    needs.memory || needs.dir_bytes || needs.monitor || needs.connections || needs.sessions || needs.watches
}

/// The data that a command needs from the replica and all shards.
fn kind(command: FourLetterCommand) -> Option<QueryKind> {
    match command {
        FourLetterCommand::Ruok
        | FourLetterCommand::Isro
        | FourLetterCommand::Gtmk
        | FourLetterCommand::Stmk
        | FourLetterCommand::Envi
        | FourLetterCommand::Conf
        | FourLetterCommand::Dirs
        | FourLetterCommand::TelnetClose => None,
        FourLetterCommand::Srvr | FourLetterCommand::Mntr | FourLetterCommand::Hash => Some(QueryKind::Stats),
        FourLetterCommand::Stat | FourLetterCommand::Cons => Some(QueryKind::Connections),
        FourLetterCommand::Dump => Some(QueryKind::Sessions),
        FourLetterCommand::Wchc | FourLetterCommand::Wchp => Some(QueryKind::Watches),
        FourLetterCommand::Wchs => Some(QueryKind::WatchCounts),
        FourLetterCommand::Srst => Some(QueryKind::ResetStats),
        FourLetterCommand::Crst => Some(QueryKind::ResetConnections),
    }
}

impl Shard {
    /// Sends a four-letter command's output to every connection that waits for it. Yields after each connection,
    /// because the output may be long.
    pub(super) fn reply_to_waiters(self: &Rc<Self>, ticket: u32, text: Bytes) {
        let waiters = self.state.borrow_mut().end_command(self, ticket);
        let shard = self.clone();
        spawn_local(async move {
            for waiter in waiters {
                shard.state.borrow_mut().reply_to(waiter, &text);
                shard.clone().end_turn();
                yield_now().await;
            }
        });
    }

    /// Lists or counts this shard's watches for `wchc`, `wchp` or `wchs`, and sends the result to the replica.
    pub(super) async fn report_watches(self: Rc<Self>, query: Query) {
        let lists = self.list_watches(query.kind).await;
        self.state.borrow_mut().send_part(query, lists);
        self.end_turn();
    }

    async fn list_watches(&self, kind: QueryKind) -> Result<ShardLists, TooLarge> {
        let mut lists = ShardLists::new(self.shared.listings.begin());
        loop {
            let has_more = self.state.borrow_mut().list_some_watches(kind, &mut lists);
            lists.reservation.resize(lists.watched.bytes() + lists.counted.bytes())?;
            if !has_more {
                return Ok(lists);
            }
            yield_now().await;
        }
    }
}

impl State {
    /// Handles a four-letter command from the connection in `slot`.
    pub(super) fn handle_four_letter(&mut self, shard: &Shard, slot: u32, command: FourLetterCommand, argument: &[u8]) {
        self.stats.packets_received += 1;
        if !shard.options.whitelist.allows(command) {
            self.reply_and_close(slot, &admin::answer_not_allowed(command).into());
            return;
        }
        if command == FourLetterCommand::Stmk
            && let Ok(mask) = argument.try_into()
        {
            shard.shared.trace_mask.store(i64::from_be_bytes(mask), Ordering::Relaxed);
        }
        if let Some(text) = self.answer_at_once(shard, command) {
            self.reply_and_close(slot, &text.into());
            return;
        }
        let connection = self.connections.get_mut(slot).expect("the connection being read exists");
        if !self.waiters.add(command, connection.id) {
            self.reply_and_close(slot, &Bytes::new());
            return;
        }
        connection.phase = Phase::FourLetter;
        self.begin_command(shard, command);
    }

    /// Returns the command's output if this shard can produce it immediately. Returns `None` if the command needs data
    /// from the replica or from files.
    fn answer_at_once(&self, shard: &Shard, command: FourLetterCommand) -> Option<String> {
        let status = || self.local_status(shard, command);
        match command {
            FourLetterCommand::Envi => None,
            _ if !self.serves(&shard.options) => Some(admin::answer_not_serving(command, &status())),
            _ if kind(command).is_none() && !needs_helper_thread(command) => Some(admin::answer(command, &status())),
            _ => None,
        }
    }

    /// Starts executing `command` for the connections that wait for its output. Does nothing if no connection waits, or
    /// if the command is already running.
    fn begin_command(&mut self, shard: &Shard, command: FourLetterCommand) {
        let Some(ticket) = self.waiters.begin(command) else { return };
        // The server may have stopped serving while these connections waited.
        if let Some(text) = self.answer_at_once(shard, command) {
            self.reply_to_all(shard, ticket, &text.into());
            return;
        }
        self.gather(shard, command, ticket);
    }

    /// Completes one run of a four-letter command and returns the connections that wait for its output. If the command
    /// was requested again during that run, starts the next run.
    fn end_command(&mut self, shard: &Shard, ticket: u32) -> Vec<ConnectionId> {
        let Some((command, waiters)) = self.waiters.end(ticket) else { return Vec::new() };
        self.begin_command(shard, command);
        waiters
    }

    /// Completes one run of a four-letter command, identified by `ticket`. Sends the command's short output, `text`, to
    /// every connection that waits for this run.
    fn reply_to_all(&mut self, shard: &Shard, ticket: u32, text: &Bytes) {
        self.end_command(shard, ticket).into_iter().for_each(|waiter| self.reply_to(waiter, text));
    }

    /// Adds the next portion of the shard's watches to `lists`, and returns whether more remain.
    fn list_some_watches(&mut self, kind: QueryKind, lists: &mut ShardLists) -> bool {
        let session_of = |watcher: Watcher| Some(self.connections.get_mut(watcher.0)?.session);
        match kind {
            QueryKind::WatchCounts => {
                lists.counted.add_slice(&self.watches, |path| self.version.hash(path), session_of)
            }
            _ => lists.watched.add_slice(&self.watches, session_of),
        }
    }

    /// Copies the status of this shard's connections, if `kind` asks for it.
    pub(super) fn list_connections(&self, shard: &Shard, kind: QueryKind) -> Result<ShardLists, TooLarge> {
        let mut lists = ShardLists::new(shard.shared.listings.begin());
        if matches!(kind, QueryKind::Connections | QueryKind::Sessions) {
            let (now, wall) = (clock::now(), clock::wall());
            let wall_of = |instant: Instant| WallTime(wall.0 + instant.since(now).as_millis() as i64);
            let status = |(_, connection)| connection_status(connection, shard.options.sessionless_timeout, wall_of);
            lists.connections = lists.reservation.collect(self.connections.iter().map(status))?;
        }
        Ok(lists)
    }

    /// Sends this shard's part of a query's answer to the replica.
    pub(super) fn send_part(&mut self, query: Query, lists: Result<ShardLists, TooLarge>) {
        let kind = query.kind;
        if kind == QueryKind::ResetConnections {
            self.connections.iter_mut().for_each(|(_, connection)| connection.stats = Default::default());
        }
        let part = ShardPart {
            stats: if kind == QueryKind::ResetStats { std::mem::take(&mut self.stats) } else { self.stats.clone() },
            outstanding: self.connections.iter().map(|(_, connection)| connection.queue().len() as u64).sum(),
            watches: self.watches.len() as u64,
            lists,
        };
        self.outgoing.items.push(ShardItem::QueryPart(query, Part(Arc::new(part))));
    }

    /// Builds the output of a four-letter command or an HTTP query, once all its data has been gathered.
    pub(super) fn answer_command(&mut self, shard: &Shard, ticket: u32, query_result: Option<Arc<QueryResult>>) {
        if let Some((command, reply)) = self.waiters.end_inspection(ticket) {
            // Ignore a failed send: it only means that the query has timed out.
            let _ = reply.send(self.status_reports(shard, command, query_result));
            return;
        }
        let Some(command) = self.waiters.command(ticket) else { return };
        let reports = self.status_reports(shard, command, query_result);
        if !needs_helper_thread(command) {
            self.reply_to_all(shard, ticket, &reports.into_text());
            return;
        }
        let inbox = self.inbox.clone();
        let started = limits::spawn_thread("zoo-4lw", None, move || {
            // The send fails only if the shard has stopped.
            let _ = inbox.send_blocking(ToShardInbox::Text(ticket, reports.into_text()));
        });
        if let Err(error) = started {
            tracing::warn!(
                target: "client",
                %error, command = command.name(),
                "could not start a thread for a four-letter command, closing connection"
            );
            self.reply_to_all(shard, ticket, &Bytes::new());
        }
    }

    /// Starts collecting the data for `command` on behalf of the HTTP interfaces. The result is sent to `reply`.
    pub(super) fn inspect(&mut self, shard: &Shard, command: FourLetterCommand, reply: oneshot::Sender<StatusReports>) {
        let ticket = self.waiters.begin_inspection(command, reply);
        self.gather(shard, command, ticket);
    }

    /// Asks the replica and the other shards for their reports, if the command needs them.
    fn gather(&mut self, shard: &Shard, command: FourLetterCommand, ticket: u32) {
        match kind(command) {
            Some(kind) => self.outgoing.items.push(ShardItem::Query(Query { shard: shard.number, ticket, kind })),
            None => self.answer_command(shard, ticket, None),
        }
    }

    fn status_reports(
        &self,
        shard: &Shard,
        command: FourLetterCommand,
        query_result: Option<Arc<QueryResult>>,
    ) -> StatusReports {
        StatusReports {
            command,
            status: self.local_status(shard, command),
            version: self.version.clone(),
            serving_state: self.serving_state,
            is_serving: self.serves(&shard.options),
            since: self.since,
            listings: shard.shared.listings.clone(),
            query_result,
            info: shard.options.info.clone(),
            connections_rejected: shard.shared.rejected.load(Ordering::Relaxed),
            handshakes: shard.shared.handshakes.load(Ordering::Relaxed),
            http_metrics: shard.shared.http_metrics.get().cloned(),
        }
    }

    /// Builds a status from only the information that is available on this shard.
    fn local_status(&self, shard: &Shard, command: FourLetterCommand) -> Status {
        let (info, shared) = (&shard.options.info, &shard.shared);
        let mut status = Status {
            server: ServerStatus {
                mode: mode(self.serving_state),
                client_port: match shared.client_port.load(Ordering::Relaxed) {
                    0 => info.client_port,
                    moved => moved,
                },
                connections: shared.connections(),
                zxid: self.version.zxid(),
                node_count: self.version.node_count() as u64,
                ..ServerStatus::default()
            },
            about: current_about(info, shared),
            io_backend: Some(shared.health_monitor.io_backend()),
            trace_mask: shared.trace_mask.load(Ordering::Relaxed),
            ..Status::default()
        };
        if matches!(command, FourLetterCommand::Srvr | FourLetterCommand::Stat | FourLetterCommand::Mntr) {
            status.health = Some(shared.health());
        }
        if admin::needs(command).monitor {
            status.monitor = MonitorStatus {
                ephemerals: self.version.ephemeral_count() as u64,
                approximate_data_bytes: self.version.approximate_data_size(),
                uptime_ms: clock::now().since(info.started).as_millis() as u64,
                open_files_max: limits::open_files().ok().map(|limit| limit.soft),
                connection_drop_ppm: shard.options.connection_throttle.as_ref().map_or(0, |own| own.drop_ppm()),
                ..MonitorStatus::default()
            };
        }
        status
    }

    /// Sends `text`, then closes the connection.
    fn reply_and_close(&mut self, slot: u32, text: &Bytes) {
        if let Some(connection) = self.connections.get_mut(slot) {
            // A short text counts as an unsent response. A long one is shared, and keeps its reservation until it is sent.
            if text.len() <= SMALL_BYTES_MAX {
                connection.out.extend_from_slice(text);
            } else {
                connection.deferred = Some(DeferredOutput::listing(text.clone()));
            }
            connection.phase = Phase::Closing;
            connection.wake_reader();
            Self::mark_dirty(connection, &mut self.dirty);
        }
    }

    /// Sends `text`, then closes the connection. Does nothing if the connection no longer exists.
    fn reply_to(&mut self, id: ConnectionId, text: &Bytes) {
        if self.connection(id).is_some() {
            self.reply_and_close(id.slot, text);
        }
    }
}

/// Returns the server information that commands print. Most of it is collected at startup. The membership, role, quorum
/// port and election port reflect the latest reconfiguration.
fn current_about(info: &ServerInfo, shared: &SharedState) -> admin::status::About {
    let mut about = info.about.clone();
    let configuration = shared.configuration.lock().unwrap_or_else(PoisonError::into_inner).clone();
    if let (Some(member), Some(configuration)) = (&mut about.conf.member, configuration) {
        member.membership = configuration.to_text();
        if let Some(own) = configuration.members.get(&ServerId(about.conf.server_id)) {
            member.is_observer = !own.is_participant();
            if let Some(address) = own.addresses.first() {
                (member.quorum_port, member.election_port) = (address.quorum.port, address.election.port);
            }
        }
    }
    about
}

pub(super) fn connection_status(
    connection: &Connection,
    sessionless_timeout: Duration,
    wall_of: impl Fn(Instant) -> WallTime,
) -> ConnectionStatus {
    let stats = &connection.stats;
    let session = (connection.session != SessionId::NONE).then(|| ConnectionSession {
        id: connection.session,
        last_op: stats.last_op,
        timeout_ms: connection.timeout_ms.unsigned_abs(),
        last_cxid: (stats.last_xid >= 0 && stats.answered > 0).then_some(stats.last_xid),
        last_zxid: stats.last_zxid,
        last_response_ms: stats.last_answer.unwrap_or_default().as_millis(),
        last_latency_us: stats.latency_last_us,
        latency: stats.latency,
    });
    let timeout = match connection.session {
        SessionId::NONE => sessionless_timeout,
        _ => Duration::from_millis(u64::from(connection.timeout_ms.unsigned_abs())),
    };
    ConnectionStatus {
        peer: connection.peer,
        accepted: connection.since,
        is_secure: connection.tls.is_some(),
        reading: !connection.is_paused(),
        writing: connection.is_writing,
        queued: connection
            .queue()
            .iter()
            .filter(|queued| matches!(queued, Queued::Write { .. } | Queued::Read { .. }))
            .count() as u64,
        received: stats.received,
        sent: stats.sent,
        expires: Some(wall_of(connection.last_active + timeout)),
        session,
    }
}
