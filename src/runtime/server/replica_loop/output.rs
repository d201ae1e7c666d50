//! Performs the replica's actions: passes them to the shards, the log thread and the other servers.

use std::sync::{Arc, PoisonError};

use zoo_core::ids::ServerId;
use zoo_core::outlook::CROWD_MIN;
use zoo_core::quorum::{Configurations, HostPort, Membership};
use zoo_core::replica::message::{QueryKind, ServingState, ToShard};
use zoo_core::replica::{Action, Now, Replica};
use zoo_core::storage::engine::Command;
use zoo_core::time::Instant;
use zoo_core::tree::Version;

use super::idle_shards::IdleShards;
use super::queries::Queries;
use crate::monitor::meters::{Meters, Stopwatch};
use crate::monitor::query::{Query, QueryResult, ShardPart};
use crate::monitor::recorded::recorded;
use crate::os::clock;
use crate::os::executor::inbox::Sender;
use crate::server::acceptor::{ClientAddresses, PortChange};
use crate::server::audit::Recorder;
use crate::server::messages::LogCommand;
use crate::server::options::PeerOptions;
use crate::server::peers::Peers;
use crate::server::shard::{SharedState, ToShardInbox};

/// The receivers of the replica's actions. Send errors are ignored: a send fails only if the receiving thread has
/// exited, and that exit already stops the server.
pub(super) struct Output {
    pub(super) shards: Vec<Sender<ToShardInbox>>,
    pub(super) idle_shards: IdleShards,
    pub(super) log: Sender<LogCommand>,
    pub(super) queries: Queries,
    pub(super) stopwatch: Stopwatch,
    pub(super) meters: Meters,
    pub(super) recorder: Option<Recorder>,
    pub(super) peers: Option<Peers>,
    pub(super) client_ports: Option<ClientPorts>,
    pub(super) shared: Arc<SharedState>,
    /// The end of the lease last granted to the shards. They may answer reads and pings until this time.
    pub(super) lease: Instant,
    /// Whether the last published batch was for a crowd.
    pub(super) has_crowd: bool,
}

/// This server's client addresses in the committed configuration.
pub(super) struct ClientPorts {
    my_id: ServerId,
    addresses: (Option<HostPort>, Option<HostPort>),
    port_manager: Sender<ClientAddresses>,
}

impl ClientPorts {
    pub(super) fn new(options: &PeerOptions, port_manager: Sender<ClientAddresses>) -> Self {
        let own = options.own.as_ref();
        let addresses =
            (own.and_then(|member| member.client.clone()), own.and_then(|member| member.secure_client.clone()));
        Self { my_id: options.my_id, addresses, port_manager }
    }

    /// Notes this server's client addresses in `membership`. Returns the changes, or `None` if there is none.
    fn configured(&mut self, membership: &Membership) -> Option<ClientAddresses> {
        // A line without any client address leaves the ports to zoo.cfg, as before Apache 3.10.
        let own = membership
            .members
            .get(&self.my_id)
            .filter(|member| member.client.is_some() || member.secure_client.is_some())?;
        // The first list is that of the leader's zoo.cfg, which need not know the ports of the others.
        let removal = Membership::is_reconfiguration(membership.version).then_some(PortChange::Close);
        let change = |before: &mut Option<HostPort>, now: &Option<HostPort>| {
            let is_changed = std::mem::replace(before, now.clone()) != *now;
            now.clone().map(PortChange::Listen).or_else(|| removal.clone()).filter(|_| is_changed)
        };
        let client = change(&mut self.addresses.0, &own.client);
        let secure_client = change(&mut self.addresses.1, &own.secure_client);
        (client.is_some() || secure_client.is_some()).then_some(ClientAddresses { client, secure_client })
    }
}

impl Output {
    /// Performs all pending actions. If a receiver's inbox is full, the replica waits, which provides back-pressure.
    ///
    /// This wait cannot deadlock, even if the receiver is itself blocked sending to the replica. A blocked shard keeps
    /// draining its inbox, so the replica soon gets space. A blocked log thread stops draining its inbox, but that
    /// inbox is so large that it never fills up (`LOG_INBOX_MAX`).
    pub(super) async fn perform(&mut self, replica: &mut Replica) {
        while let Some(action) = replica.poll_action() {
            match action {
                Action::Log(command) => {
                    self.stopwatch.on_command(&command);
                    match &command {
                        Command::Append(batch) => {
                            self.idle_shards.note_logged(batch.records_len());
                            self.meters.appended(batch);
                        }
                        Command::Truncate { .. } | Command::Install { .. } => self.meters.log_replaced(),
                        _ => {}
                    }
                    let _ = self.log.send(LogCommand::Core(command)).await;
                }
                Action::Free(tree) => drop(self.log.send(LogCommand::Free(tree)).await),
                Action::ToShard(shard, mut message) => {
                    self.prepare_for_shard(shard, &mut message);
                    if let ToShard::Published(published) = &message
                        && !published.answers(shard)
                    {
                        let _ = self.shards[shard].send_without_waking(ToShardInbox::Replica(message.clone())).await;
                        self.idle_shards.add(shard, self.shared.core.must_wake(shard, published));
                    } else {
                        let _ = self.shards[shard].send(ToShardInbox::Replica(message)).await;
                    }
                }
                Action::Configure(configurations) => self.configure(configurations).await,
                action => self.perform_for_peers(replica, action),
            }
        }
        if let Some(peers) = &self.peers {
            peers.flush();
            peers.limit_queues(|link| replica.learner_rank(link), replica.headroom());
        }
        while let Some((shard, message)) = self.queries.poll_message() {
            let _ = self.shards[shard].send(message).await;
        }
        // No client waits for a response from these shards, so wake them last.
        self.idle_shards.take_due().for_each(|shard| self.shards[shard].wake());
    }

    /// Does the work that is needed before a message is sent to a shard. For a new version of the tree, it announces
    /// the zxid to all shards.
    fn prepare_for_shard(&mut self, shard: usize, message: &mut ToShard) {
        match message {
            ToShard::Published(published) => {
                if let Some(sub_batch) = published.sub_batches.last() {
                    self.announce(&sub_batch.version);
                }
                if shard + 1 == self.shards.len() {
                    self.meters.published(published);
                    self.has_crowd = published.request_count() >= CROWD_MIN;
                    self.audit(|audit| audit.published(published));
                }
            }
            ToShard::ServingState(serving_state, version) => {
                if shard == 0 {
                    self.role_changed(*serving_state);
                    self.audit(Recorder::role_ended);
                }
                self.announce(version);
            }
            ToShard::RoleChanged(serving_state) if shard == 0 => self.role_changed(*serving_state),
            _ => {}
        }
    }

    fn role_changed(&mut self, serving_state: ServingState) {
        self.stopwatch.role_changed(serving_state, clock::now());
        self.peers.iter().for_each(|peers| peers.relay_observers(serving_state == ServingState::Following));
    }

    /// Adds a shard's part to a query, and answers the query if that was the last. The replica is asked only then, so no
    /// query sees a partial reset.
    pub(super) fn add_query_part(&mut self, replica: &mut Replica, now: Now, query: Query, part: ShardPart) {
        let Some(shards) = self.queries.add_part(query, part) else { return };
        let mut result =
            Box::new(QueryResult { replica: replica.query(now, query.kind), shards, ..QueryResult::default() });
        self.stopwatch.add_to(query.kind, &self.shared.counters, &mut result.replica);
        if let (Some(ensemble), Some(peers)) = (&mut result.replica.ensemble, &self.peers) {
            ensemble.contacts = peers.contacts();
        }
        self.add_send_queues(&mut result);
        match query.kind {
            QueryKind::ResetStats => {
                self.meters.add_to(&mut result);
                self.meters.reset(recorded(&result));
            }
            QueryKind::Stats => {
                self.meters.add_to(&mut result);
                self.audit(|audit| result.replica.metrics.merge(&audit.metrics()));
            }
            _ => {}
        }
        self.queries.finish(query, result);
    }

    fn add_send_queues(&self, query_result: &mut QueryResult) {
        let learners = query_result.replica.ensemble.iter_mut().flat_map(|ensemble| &mut ensemble.learners);
        for link in learners.filter_map(|learner| learner.link.as_mut()) {
            if let Some(queue) = self.peers.as_ref().and_then(|peers| peers.send_queue(link.id)) {
                (link.queued, link.queued_bytes) = (queue.len as u64, queue.pushed_bytes - queue.sent_bytes);
            }
        }
    }

    async fn configure(&mut self, configurations: Configurations) {
        let committed = configurations.committed();
        if let Some(peers) = &self.peers {
            peers.configure(configurations.clone());
        }
        if let Some(client_ports) = &mut self.client_ports
            && let Some(addresses) = client_ports.configured(committed)
        {
            let _ = client_ports.port_manager.send(addresses).await;
        }
        *self.shared.configuration.lock().unwrap_or_else(PoisonError::into_inner) = Some(committed.clone());
        let _ = self.log.send(LogCommand::Configure(configurations)).await;
    }

    pub(super) fn audit(&mut self, record: impl FnOnce(&mut Recorder)) {
        if let Some(recorder) = &mut self.recorder {
            record(recorder);
        }
    }

    /// Lets the shards answer clients until `until`. A shard processes all earlier messages from the replica before it
    /// uses the new lease.
    pub(super) async fn grant_lease(&mut self, until: Instant) {
        if std::mem::replace(&mut self.lease, until) != until && self.shared.core.lease.grant(until) {
            for shard in &self.shards {
                let _ = shard.send(ToShardInbox::LeaseRenewed).await;
            }
        }
    }

    /// Stores the zxid of `version` where all shards can read it. Call this before any shard can
    /// show that version to a client.
    fn announce(&self, version: &Version) {
        self.shared.core.announce(version.zxid());
    }

    /// Performs an action that involves another server.
    fn perform_for_peers(&mut self, replica: &Replica, action: Action) {
        let Some(peers) = &self.peers else {
            panic!("peer action on a standalone server");
        };
        match action {
            Action::Notify { to, bytes } => peers.notify(to, bytes),
            Action::Listen(open) => {
                if open {
                    self.stopwatch.elected(clock::now(), replica.elections());
                }
                peers.listen(open);
            }
            Action::ToLink(link, bytes) => peers.to_link(link, bytes),
            Action::SnapshotToLink(link, state) => peers.state_to_link(link, replica.learner_rank(link), state),
            Action::LogToLink { link, after, through } => {
                peers.log_to_link(link, replica.learner_rank(link), after, through);
            }
            Action::ReportWhenSent(link) => peers.report_when_sent(link),
            Action::CloseLink(link) => peers.close_link(link),
            Action::LookUpMember(server) => peers.look_up(server),
            Action::Dial(dial, leader) => {
                self.stopwatch.elected(clock::now(), replica.elections());
                peers.dial(dial, leader);
            }
            Action::DialMasters(dial, masters) => {
                self.stopwatch.elected(clock::now(), replica.elections());
                peers.dial_masters(dial, &masters);
            }
            Action::ToLeader(dial, bytes) => peers.to_leader(dial, bytes),
            Action::HangUp(dial) => peers.hang_up(dial),
            Action::Log(_) | Action::Free(_) | Action::ToShard(..) | Action::Configure(_) => {
                panic!("not a peer action")
            }
        }
    }
}
