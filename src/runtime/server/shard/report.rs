//! Answers four-letter commands. A shard answers at once if it has the data. Otherwise it asks the replica, which
//! collects the data from every shard.
//!
//! If a command's output is long or needs file access, a helper thread builds it. That way the shard's clients are not
//! delayed. New requests for the same command wait until the helper has finished. The command then runs once more, and
//! the waiting requests share its output (see `monitor::command_waiters`).

use std::rc::Rc;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use tokio::sync::oneshot;
use zoo_core::ids::ServerId;
use zoo_core::replica::Transfer;
use zoo_core::replica::message::{ConnectionId, QueryKind};
use zoo_core::shard::Shard;
use zoo_core::time::{Instant, WallTime};
use zoo_core::watch::Watcher;

use crate::admin::health::State;
use crate::admin::status::{MonitorStatus, ServerStatus, Status};
use crate::admin::{self, FourLetterCommand};
use crate::monitor::listings::{SMALL_BYTES_MAX, TooLarge};
use crate::os::clock;
use crate::os::process::limits;
use crate::server::messages::ToReplicaInbox;
use crate::server::options::ServerInfo;
use crate::server::shard::{Host, SharedState, ToShardInbox};

use crate::monitor::StatusReports;
use crate::monitor::list_query::connection_status;
use crate::monitor::query::{Query, QueryResult, ShardLists, ShardPart};

/// Whether the command's output must be built on a helper thread, unless it turns out to be short.
fn needs_helper_thread(command: FourLetterCommand) -> bool {
    let needs = admin::needs(command);
    needs.memory || needs.dir_bytes || needs.monitor || needs.connections || needs.sessions || needs.watches
}

/// The data that a command needs from the replica and all shards.
fn kind(command: FourLetterCommand) -> Option<QueryKind> {
    match command {
        FourLetterCommand::Ruok
        | FourLetterCommand::Admp
        | FourLetterCommand::Apiv
        | FourLetterCommand::Ftfl
        | FourLetterCommand::Isro
        | FourLetterCommand::Gtmk
        | FourLetterCommand::Stmk
        | FourLetterCommand::Envi
        | FourLetterCommand::Conf
        | FourLetterCommand::Dirs
        | FourLetterCommand::TelnetClose => None,
        FourLetterCommand::Srvr | FourLetterCommand::Mntr | FourLetterCommand::Hash | FourLetterCommand::Lgif => {
            Some(QueryKind::Stats)
        }
        FourLetterCommand::Stat | FourLetterCommand::Cons => Some(QueryKind::Connections),
        FourLetterCommand::Dump => Some(QueryKind::Sessions),
        FourLetterCommand::Wchc | FourLetterCommand::Wchp => Some(QueryKind::Watches),
        FourLetterCommand::Wchs => Some(QueryKind::WatchCounts),
        FourLetterCommand::Csnp => Some(QueryKind::Snapshot),
        FourLetterCommand::Srst => Some(QueryKind::ResetStats),
        FourLetterCommand::Crst => Some(QueryKind::ResetConnections),
        FourLetterCommand::Ydld => Some(QueryKind::Transfer(Transfer::Yield)),
        FourLetterCommand::Rqld => Some(QueryKind::Transfer(Transfer::Claim)),
    }
}

impl Host {
    /// Handles a four-letter command of a new connection.
    pub(super) fn handle_four_letter(
        &self,
        shard: &mut Shard,
        id: ConnectionId,
        command: FourLetterCommand,
        argument: &[u8],
    ) {
        shard.begin_command(id);
        if !self.options.whitelist.allows(command) {
            reply(shard, id, &admin::answer_not_allowed(command).into());
            return;
        }
        if command == FourLetterCommand::Stmk
            && let Ok(mask) = argument.try_into()
        {
            self.shared.trace_mask.store(i64::from_be_bytes(mask), Ordering::Relaxed);
        }
        if let Some(text) = self.answer_at_once(shard, command) {
            reply(shard, id, &text.into());
            return;
        }
        self.waiters.borrow_mut().add(command, id);
        self.begin_command(shard, command);
    }

    /// Returns the command's output if this shard can produce it immediately. Returns `None` if the command needs data
    /// from the replica or from files.
    fn answer_at_once(&self, shard: &Shard, command: FourLetterCommand) -> Option<String> {
        let status = || self.local_status(shard, command);
        match command {
            FourLetterCommand::Envi | FourLetterCommand::Ydld | FourLetterCommand::Rqld => None,
            _ if !shard.serves() => Some(admin::answer_not_serving(command, &status())),
            _ if kind(command).is_none() && !needs_helper_thread(command) => Some(admin::answer(command, &status())),
            _ => None,
        }
    }

    /// Starts executing `command` for the connections that wait for its output. Does nothing if no connection waits, or
    /// if the command is already running.
    fn begin_command(&self, shard: &mut Shard, command: FourLetterCommand) {
        let Some(ticket) = self.waiters.borrow_mut().begin(command) else { return };
        // The server may have stopped serving while these connections waited.
        if let Some(text) = self.answer_at_once(shard, command) {
            self.reply_to_waiters(shard, ticket, text.into());
            return;
        }
        self.gather(shard, command, ticket);
    }

    /// Completes one run of a command, and sends its output to every connection that waits for it. If the command was
    /// requested again meanwhile, starts the next run.
    pub(super) fn reply_to_waiters(&self, shard: &mut Shard, ticket: u32, text: Bytes) {
        let Some((command, waiters)) = self.waiters.borrow_mut().end(ticket) else { return };
        for id in waiters {
            if needs_helper_thread(command) {
                // The output may be long.
                shard.defer(text.clone(), |_, _| false, move |shard, text| reply(shard, id, &text));
            } else {
                reply(shard, id, &text);
            }
        }
        self.begin_command(shard, command);
    }

    /// Sends this shard's part of a query's answer to the replica.
    pub(super) fn answer_query(self: Rc<Self>, shard: &mut Shard, query: Query) {
        let mut lists = ShardLists::new(self.shared.listings.begin());
        if matches!(query.kind, QueryKind::WatchCounts | QueryKind::WatchHashes) {
            lists.counted.read_counters(shard.watches());
        }
        match query.kind {
            QueryKind::Watches | QueryKind::WatchHashes => shard.defer(
                Ok(lists),
                move |shard, lists| list_some_watches(shard, query.kind, lists),
                move |shard, lists| self.send_part(shard, query, lists),
            ),
            QueryKind::Connections | QueryKind::Sessions => {
                let (now, wall) = (clock::now(), clock::wall());
                let wall_of = |instant: Instant| WallTime(wall.0 + instant.since(now).as_millis() as i64);
                let status = |connection| connection_status(connection, self.options.core.sessionless_timeout, wall_of);
                let connections = lists.reservation.collect(shard.connections().values().map(status));
                self.send_part(shard, query, connections.map(|connections| ShardLists { connections, ..lists }));
            }
            _ => self.send_part(shard, query, Ok(lists)),
        }
    }

    fn send_part(&self, shard: &mut Shard, query: Query, lists: Result<ShardLists, TooLarge>) {
        if query.kind == QueryKind::ResetConnections {
            shard.reset_connection_stats();
        }
        let stats = shard.stats_mut();
        let part = ShardPart {
            stats: if query.kind == QueryKind::ResetStats { std::mem::take(stats) } else { stats.clone() },
            outstanding: shard.connections().values().map(|connection| connection.outstanding() as u64).sum(),
            watches: shard.watches().len() as u64,
            cached_list_bytes: shard.cached_list_bytes() as u64,
            lists,
        };
        self.queries.borrow_mut().push_back(ToReplicaInbox::QueryPart(query, Box::new(part)));
    }

    /// Answers the command, or asks again for the paths if the shards' counters are not enough.
    pub(super) fn take_query_result(&self, shard: &mut Shard, query: Query, mut result: Box<QueryResult>) {
        let counts = result.shards.iter_mut().flat_map(|part| &mut part.lists).map(|lists| &mut lists.counted);
        if query.kind == QueryKind::WatchCounts && !self.shared.watched_paths.try_complete(counts.collect()) {
            self.queries.borrow_mut().push_back(ToReplicaInbox::Query(Query { kind: QueryKind::WatchHashes, ..query }));
        } else {
            self.answer_command(shard, query.ticket, Some(result));
        }
    }

    /// Builds the output of a four-letter command or an HTTP query, once all its data has been gathered.
    fn answer_command(&self, shard: &mut Shard, ticket: u32, query_result: Option<Box<QueryResult>>) {
        if let Some((command, reply)) = self.waiters.borrow_mut().end_inspection(ticket) {
            // Ignore a failed send: it only means that the query has timed out.
            let _ = reply.send(self.status_reports(shard, command, query_result));
            return;
        }
        let Some(command) = self.waiters.borrow_mut().command(ticket) else { return };
        let reports = self.status_reports(shard, command, query_result);
        if !needs_helper_thread(command) || reports.is_short() {
            self.reply_to_waiters(shard, ticket, reports.into_text());
            return;
        }
        let inbox = self.own_inbox.clone();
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
            self.reply_to_waiters(shard, ticket, Bytes::new());
        }
    }

    /// Starts collecting the data for `command` on behalf of the HTTP interfaces. The result is sent to `reply`.
    pub(super) fn inspect(&self, shard: &mut Shard, command: FourLetterCommand, reply: oneshot::Sender<StatusReports>) {
        let ticket = self.waiters.borrow_mut().begin_inspection(command, reply);
        self.gather(shard, command, ticket);
    }

    /// Asks the replica and the other shards for their reports, if the command needs them.
    fn gather(&self, shard: &mut Shard, command: FourLetterCommand, ticket: u32) {
        match kind(command) {
            Some(kind) => {
                self.queries.borrow_mut().push_back(ToReplicaInbox::Query(Query { shard: self.number, ticket, kind }))
            }
            None => self.answer_command(shard, ticket, None),
        }
    }

    fn status_reports(
        &self,
        shard: &Shard,
        command: FourLetterCommand,
        query_result: Option<Box<QueryResult>>,
    ) -> StatusReports {
        StatusReports {
            command,
            status: self.local_status(shard, command),
            version: shard.version().clone(),
            serving_state: shard.serving_state(),
            is_serving: shard.serves(),
            has_current_acls: shard.serves() && self.shared.health().state != State::LeaseOverdue,
            auth: self.options.core.auth.clone(),
            reader: Some(Vec::new()),
            since: shard.role_since(),
            listings: self.shared.listings.clone(),
            watched_paths: self.shared.watched_paths.clone(),
            query_result,
            info: self.options.info.clone(),
            fatal_seconds: self.shared.health_monitor.fatal_seconds(),
            handshakes: self.shared.handshakes.load(Ordering::Relaxed),
            http_metrics: self.shared.http_metrics.get().cloned(),
        }
    }

    /// Builds a status from only the information that is available on this shard.
    fn local_status(&self, shard: &Shard, command: FourLetterCommand) -> Status {
        let (info, shared) = (&self.options.info, &self.shared);
        let mut about = current_about(info, shared);
        let client_port = match shared.port_numbers() {
            // The first shard has not begun to accept yet.
            [None, None] => info.client_port,
            [plain, secure] => {
                about.conf.secure_client_port = secure.map_or(-1, i32::from);
                plain.unwrap_or(0)
            }
        };
        let mut status = Status {
            server: ServerStatus {
                mode: shard.serving_state(),
                client_port,
                connections: shared.connections(),
                zxid: shard.version().zxid(),
                node_count: shard.version().node_count() as u64,
                ..ServerStatus::default()
            },
            about,
            io_backend: Some(shared.health_monitor.io_backend()),
            admin_port: shared.admin_port.get().cloned(),
            keeper: shard.keeper_features(),
            trace_mask: shared.trace_mask.load(Ordering::Relaxed),
            ..Status::default()
        };
        if matches!(
            command,
            FourLetterCommand::Srvr | FourLetterCommand::Stat | FourLetterCommand::Mntr | FourLetterCommand::Admp
        ) {
            status.health = Some(shared.health().without_names());
        }
        if admin::needs(command).monitor {
            status.monitor = MonitorStatus {
                ephemerals: shard.version().ephemeral_count() as u64,
                approximate_data_bytes: shard.version().approximate_data_size(),
                uptime_ms: clock::now().since(info.started).as_millis() as u64,
                open_files_max: limits::open_files().ok().map(|limit| limit.soft),
                connection_drop_ppm: self
                    .options
                    .core
                    .connection_throttle
                    .as_ref()
                    .map_or(0, |throttle| throttle.drop_ppm()),
                ..MonitorStatus::default()
            };
        }
        status
    }
}

/// Sends `text`, then closes the connection. A long text keeps its reservation until it is sent.
fn reply(shard: &mut Shard, id: ConnectionId, text: &Bytes) {
    shard.end_command(id, text, text.len() > SMALL_BYTES_MAX);
}

/// Adds the next portion of the shard's watches to the lists in `result`, and returns whether more remain.
fn list_some_watches(shard: &Shard, kind: QueryKind, result: &mut Result<ShardLists, TooLarge>) -> bool {
    let Ok(lists) = result else { return false };
    let session_of = |watcher: Watcher| Some(shard.connections().get(watcher.0)?.session);
    let has_more = match kind {
        QueryKind::WatchHashes => lists.counted.add_slice(shard.watches(), |path| shard.version().hash(path)),
        _ => lists.watched.add_slice(shard.watches(), session_of),
    };
    if let Err(error) = lists.reservation.resize(lists.watched.bytes() + lists.counted.bytes()) {
        *result = Err(error);
    }
    has_more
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
