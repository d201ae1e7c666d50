//! Tests of election, synchronization and broadcast among three replicas with a perfect network and perfect disks. The
//! simulator (`tests/sim`) covers faults.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::context::Context;
use super::following::{LONG_READ_PAUSE, SLOW_READ_PAUSE, STEP_READ_PAUSE};
use super::role::Role;
use super::{EnsembleOptions, Member};
use crate::ids::{Epoch, ServerId, SessionId, Zxid};
use crate::latency::Stage;
use crate::metrics::Latency;
use crate::pipeline::{self, Pipeline};
use crate::quorum::Membership;
use crate::replica::batch::ReplyKind;
use crate::replica::event::{Action, DialId, Event, Now, Options, Reloaded};
use crate::replica::message::{Connect, ConnectionId, QueryKind, ServingState, ShardBatch, ShardItem, ToShard, Write};
use crate::replica::{Epochs, Replica};
use crate::session::{Sessions, first_id};
use crate::storage::StorageError;
use crate::storage::disk::DiskError;
use crate::storage::engine::{Command, Report};
use crate::storage::snapshot::SnapshotDone;
use crate::time::{Instant, WallTime};
use crate::tree::{self, Tree};
use crate::wire::acl::AclList;
use crate::wire::capabilities::Capabilities;
use crate::wire::op::OpCode;
use crate::wire::quorum::{LeaderInfo, LearnerInfo, PacketReader, PacketType, QuorumPacket};
use crate::wire::request::CreateRequest;
use crate::wire::session_key::KeyUse;
use crate::wire::trust::Trust;
use crate::zab::{History, HistoryOptions, LinkId, QueueLimits};

const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 1);

const CONNECTION: ConnectionId = ConnectionId { shard: 0, slot: 0, generation: 1 };

struct World {
    now: Duration,
    servers: BTreeMap<i64, Replica>,
    /// The connection of each learner to its leader, keyed by the learner's server id. `DialId` identifies the
    /// connection at the learner, and `LinkId` identifies it at the leader. The `i64` between them is the leader's
    /// server id.
    links: BTreeMap<i64, (DialId, i64, LinkId)>,
    next_link: u32,
    /// The servers that are up and reachable.
    up: BTreeSet<i64>,
    /// The servers in `up` that are paused. Their events stay queued until they resume.
    paused: BTreeSet<i64>,
    /// The learners whose link to the leader silently drops everything.
    cut: BTreeSet<i64>,
    /// The learners whose DISKROOM does not reach the leader.
    unheard: BTreeSet<i64>,
    /// The servers that never finish saving their epochs.
    hanging_saves: BTreeSet<i64>,
    /// Whether the links drop everything on the way to the leader.
    is_leader_deaf: bool,
    /// For each server: the total bytes sent to its log, and the total log space granted to it.
    logs: BTreeMap<i64, (u64, u64)>,
    /// Connection attempts that have not succeeded yet. Each is retried until the leader that it targets is listening.
    dialling: BTreeMap<i64, (DialId, i64)>,
    listening: BTreeSet<i64>,
    /// The learners that cannot join a leader, because the test closes their connections immediately. Each value counts
    /// how often that learner has been disconnected.
    refused: BTreeMap<i64, u32>,
    events: VecDeque<(i64, Event)>,
    to_shards: BTreeMap<i64, Vec<ToShard>>,
    /// If set, every truncation fails. This simulates logs that do not reach back to the truncation point.
    logs_begin_late: bool,
    /// Whether a link is cut after the packet SNAP.
    loses_snapshots: bool,
    /// For each server: the tree that it has dropped, which stands for its files.
    dropped: BTreeMap<i64, Tree>,
    /// For each server: the last role (`ServingState`) that it announced to its shards.
    announced: BTreeMap<i64, ServingState>,
    /// By server: the zxid and the session count of each requested snapshot.
    snapshots: BTreeMap<i64, Vec<(Zxid, usize)>>,
    /// If `Some`, the events that report an installed snapshot are stored here instead of being delivered. This
    /// simulates a slow installation.
    installing: Option<Vec<Event>>,
    /// Whether learners treat their leader as an Apache server. An Apache leader accepts no keepalives, and does not
    /// wait for a learner to install a snapshot.
    has_apache_leader: bool,
    /// Learners that do not announce support for session password keys.
    without_keys: BTreeSet<i64>,
    /// Whether the leader sees its learners as Apache servers.
    has_apache_learners: bool,
    /// Servers that cannot save configurations.
    unsavable: BTreeSet<i64>,
    /// Whether looking up a member's host returns `PEER`'s address. If not, the lookup returns no address.
    has_addresses: bool,
}

fn replica(id: i64, membership: &Arc<Membership>, options: pipeline::Options, now: Now) -> Replica {
    let tree = tree::Options { hash_seed: 1, owners: options.owners(), ..tree::Options::default() };
    replica_with(id, membership, options, now, Tree::new(tree))
}

/// Creates a server with this state and no saved epochs.
fn replica_with(id: i64, membership: &Arc<Membership>, options: pipeline::Options, now: Now, tree: Tree) -> Replica {
    replica_from(id, membership, options, now, (tree, Epochs::default()))
}

fn replica_from(
    id: i64,
    membership: &Arc<Membership>,
    options: pipeline::Options,
    now: Now,
    (tree, epochs): (Tree, Epochs),
) -> Replica {
    let zxid = tree.view().zxid();
    let sessions = Sessions::new(2000, first_id(ServerId(id), now.wall));
    let pipeline = Pipeline::new(options, tree, sessions, zxid);
    let options = Options {
        shards: 1,
        snapshot_txns_max: Some(40),
        snapshot_bytes_max: 0,
        container_check_interval_ms: 60_000,
        containers_per_minute_max: 10_000,
        tick_period: Duration::from_secs(86_400),
        drain_timeout: Duration::ZERO,
        // A server that starts later gets a different seed.
        seed: 1 + now.instant.0,
    };
    let ensemble = EnsembleOptions {
        read_only_mode: true,
        packet_bytes_max: 1 << 20,
        ..EnsembleOptions::new(ServerId(id), membership.clone())
    };
    let history = History::new(HistoryOptions::default(), zxid);
    Replica::join(options, ensemble, pipeline, epochs, history, now)
}

fn member(replica: &Replica) -> &Member {
    replica.member().unwrap()
}

fn split(replica: &mut Replica) -> (&mut Role, Context<'_>) {
    let (member, common) = replica.member_mut().unwrap();
    member.split(common)
}

/// The number of requests that wait for log space on a leader.
fn stalled(replica: &Replica) -> usize {
    member(replica).leading().map_or(0, |leading| leading.stalled_len())
}

/// The number and total size in bytes of the batches that wait for log space on a learner.
fn backlog(replica: &Replica) -> (usize, u64) {
    if let Role::Following(following) = member(replica).role() { following.backlog_size() } else { (0, 0) }
}

/// Builds a create request. Returns its encoded body and the `ShardItem` with which a shard passes it to the replica.
fn creation(session: SessionId, xid: i32, path: &str, data: &[u8]) -> (Vec<u8>, ShardItem) {
    let mut body = Vec::new();
    let create = CreateRequest { path: path.into(), data: Some(data), acl: AclList::OPEN, flags: 0, ttl_ms: -1 };
    create.encode(OpCode::CREATE, &mut body);
    let write = Write::single(CONNECTION, session, xid, OpCode::CREATE, &body);
    (body, ShardItem::Write(write))
}

/// Replaces the data of the first packet in `bytes`, if the packet has this type.
fn edit_first_packet(bytes: &mut Vec<u8>, kind: PacketType, edit: impl FnOnce(&[u8]) -> Bytes) {
    if !bytes.starts_with(&kind.0.to_be_bytes()) {
        return;
    }
    let mut reader = PacketReader::new(bytes.len());
    reader.push(&std::mem::take(bytes));
    let packet = reader.next_packet().expect("a valid packet").expect("a whole packet");
    QuorumPacket::with_data(kind, packet.zxid, edit(packet.body().expect("the packet has data"))).encode(bytes);
    bytes.extend_from_slice(&reader.take_rest());
}

impl World {
    fn new() -> Self {
        Self::with("participant", pipeline::Options { reconfig_enabled: true, ..pipeline::Options::default() })
    }

    fn with_failover(failover_ms: u32) -> Self {
        let mut world = Self::new();
        for server in world.servers.values_mut() {
            server.member_mut().unwrap().0.options_mut().zab.failover_ms = failover_ms;
        }
        world
    }

    /// Creates an ensemble whose epochs are limited to `epoch_txns_max` transactions. `role` is the role of server 1:
    /// `participant` or `observer`.
    fn with_epochs_of(role: &str, epoch_txns_max: u32) -> Self {
        Self::with(role, pipeline::Options { epoch_txns_max, ..pipeline::Options::default() })
    }

    fn with(role: &str, options: pipeline::Options) -> Self {
        let text = format!("server.1=a:1:2:{role}\nserver.2=b:1:2:participant\nserver.3=c:1:2:participant\nversion=0");
        let membership = Arc::new(Membership::parse_text(&text).unwrap());
        let mut world = Self {
            now: Duration::ZERO,
            servers: BTreeMap::new(),
            links: BTreeMap::new(),
            next_link: 0,
            up: (1..=3).collect(),
            paused: BTreeSet::new(),
            cut: BTreeSet::new(),
            unheard: BTreeSet::new(),
            hanging_saves: BTreeSet::new(),
            is_leader_deaf: false,
            logs: (1..=3).map(|id| (id, (0, u64::MAX / 2))).collect(),
            dialling: BTreeMap::new(),
            listening: BTreeSet::new(),
            refused: BTreeMap::new(),
            events: VecDeque::new(),
            to_shards: BTreeMap::new(),
            logs_begin_late: false,
            loses_snapshots: false,
            dropped: BTreeMap::new(),
            announced: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            installing: None,
            has_apache_leader: false,
            without_keys: BTreeSet::new(),
            has_apache_learners: false,
            unsavable: BTreeSet::new(),
            has_addresses: false,
        };
        for id in 1..=3 {
            let mut replica = replica(id, &membership, options.clone(), world.now());
            replica.handle(world.now(), Event::space(u64::MAX / 2, false));
            world.servers.insert(id, replica);
        }
        world
    }

    fn now(&self) -> Now {
        Now { instant: Instant::default() + self.now, wall: WallTime(1_700_000_000_000) }
    }

    /// Runs the ensemble for `ms` milliseconds.
    fn run(&mut self, ms: u64) {
        for _ in 0..ms / 50 {
            self.now += Duration::from_millis(50);
            let now = self.now();
            for id in self.up.difference(&self.paused).copied().collect::<Vec<_>>() {
                let replica = self.servers.get_mut(&id).unwrap();
                replica.handle(now, Event::Tick);
                self.perform(id);
                let timer = self.servers[&id].next_timer();
                assert!(timer.is_none_or(|at| at > now.instant), "server {id} would be ticked for ever");
            }
            let listening = &self.listening;
            for (id, (dial, leader)) in self.dialling.extract_if(.., |_, (_, leader)| listening.contains(leader)) {
                if let Some(count) = self.refused.get_mut(&id) {
                    *count += 1;
                    self.events.extend([(id, Event::LeaderConnected(dial)), (id, Event::LeaderLost(dial))]);
                    continue;
                }
                self.next_link += 1;
                let link = LinkId(self.next_link);
                self.links.insert(id, (dial, leader, link));
                self.events.push_back((leader, Event::LinkOpened(link, PEER)));
                self.events.push_back((id, Event::LeaderConnected(dial)));
            }
            let mut waiting = VecDeque::new();
            while let Some((id, event)) = self.events.pop_front() {
                if self.paused.contains(&id) {
                    waiting.push_back((id, event));
                    continue;
                }
                if !self.up.contains(&id) {
                    continue;
                }
                self.servers.get_mut(&id).unwrap().handle(now, event);
                self.perform(id);
            }
            self.events = waiting;
        }
    }

    /// Tells server `id` that its log has space for a total of `admit_through` bytes.
    fn space(&mut self, id: i64, admit_through: u64, full: bool) {
        self.logs.get_mut(&id).unwrap().1 = admit_through;
        self.events.push_back((id, Event::space(admit_through, full)));
        self.run(50);
    }

    /// Lets the log of learner `id` take nothing more, without the leader's knowledge.
    fn stall(&mut self, id: i64) {
        self.unheard.insert(id);
        self.space(id, 0, false);
    }

    fn perform(&mut self, id: i64) {
        let now = self.now();
        self.servers.get_mut(&id).unwrap().end_turn(now);
        self.servers[&id].check_invariants();
        while let Some(action) = self.servers.get_mut(&id).unwrap().poll_action() {
            match action {
                Action::Log(command) => self.perform_log(id, command),
                Action::Configure(_) if self.unsavable.contains(&id) => {
                    self.events.push_back((id, Event::ConfigureFailed));
                }
                Action::Configure(_) => self.events.push_back((id, Event::Configured)),
                Action::ToShard(_, message) => {
                    if let ToShard::ServingState(serving_state, _) = &message {
                        self.announced.insert(id, *serving_state);
                    }
                    self.to_shards.entry(id).or_default().push(message);
                }
                Action::Notify { to, bytes } => {
                    self.events.push_back((to.0, Event::Notification { from: ServerId(id), bytes: bytes.to_vec() }));
                }
                Action::Listen(true) => drop(self.listening.insert(id)),
                Action::Listen(false) => {
                    self.listening.remove(&id);
                    for (learner, (dial, ..)) in self.links.extract_if(.., |_, (_, leader, _)| *leader == id) {
                        self.events.push_back((learner, Event::LeaderLost(dial)));
                    }
                }
                Action::Dial(dial, leader) => drop(self.dialling.insert(id, (dial, leader.0))),
                Action::DialMasters(..) => panic!("no server has observer masters here"),
                // Drop the packet if the leader has already closed the connection.
                Action::ToLeader(..) if self.refused.contains_key(&id) || !self.links.contains_key(&id) => {}
                Action::ToLeader(..) if self.cut.contains(&id) || self.is_leader_deaf => {}
                Action::ToLeader(dial, bytes) if self.unheard.contains(&id) => {
                    let (mut reader, mut rest) = (PacketReader::new(1 << 20), Vec::new());
                    reader.push(&bytes);
                    let packets = std::iter::from_fn(|| reader.next_packet().unwrap());
                    packets.filter(|it| it.kind != PacketType::DISKROOM).for_each(|it| it.encode(&mut rest));
                    self.send_to_leader(id, dial, rest);
                }
                Action::ToLeader(dial, bytes) => self.send_to_leader(id, dial, bytes.into()),
                Action::ToLink(link, bytes) => self.send_to_link(link, bytes.into()),
                Action::CloseLink(link) => {
                    for (learner, (dial, ..)) in self.links.extract_if(.., |_, (.., other)| *other == link) {
                        self.events.push_back((learner, Event::LeaderLost(dial)));
                    }
                }
                Action::LookUpMember(server) => {
                    let addresses = if self.has_addresses { vec![PEER.ip()] } else { Vec::new() };
                    self.events.push_back((id, Event::MemberAddresses(server, addresses)));
                }
                Action::HangUp(_) => {
                    if let Some((_, leader, link)) = self.links.remove(&id) {
                        self.events.push_back((leader, Event::LinkClosed(link)));
                    }
                }
                Action::SnapshotToLink(link, state) => {
                    let bytes = state.into_bytes();
                    let (learner, (dial, ..)) = self.links.iter().find(|(_, (.., other))| *other == link).unwrap();
                    if self.loses_snapshots {
                        self.cut.insert(*learner);
                    } else {
                        self.events.push_back((*learner, Event::LeaderBytes(*dial, bytes)));
                    }
                }
                Action::ReportWhenSent(link) => self.events.push_back((id, Event::LinkSent(link))),
                Action::Free(tree) => {
                    self.dropped.insert(id, *tree);
                    self.events.push_back((id, Event::Freed));
                }
                Action::LogToLink { .. } => panic!("the history in memory is long enough here"),
            }
        }
    }

    fn perform_log(&mut self, id: i64, command: Command) {
        match command {
            Command::Append(batch) => {
                let (given, space) = self.logs.get_mut(&id).unwrap();
                *given += batch.cost();
                if *given <= *space {
                    self.events.push_back((id, Event::durable(batch.last())));
                }
            }
            Command::SaveEpochs(_) if self.hanging_saves.contains(&id) => {}
            Command::SaveEpochs(_) => self.events.push_back((id, Event::Log(Report::EpochsSaved))),
            Command::Snapshot(source) => {
                let info = source.info();
                self.snapshots.entry(id).or_default().push((info.zxid, info.sessions as usize));
                let done = SnapshotDone { zxid: info.zxid, len: 0, records: 0 };
                self.events.push_back((id, Event::Log(Report::SnapshotDone(done))));
            }
            Command::Keep(_) | Command::Hold(_) | Command::Unload | Command::Estimate(_) | Command::Stage(_) => {}
            Command::Measure(after) => self.events.push_back((id, Event::Log(Report::Measured { after, bytes: None }))),
            Command::Install { source, .. } => {
                let done = Event::Log(Report::Installed { zxid: source.info().zxid });
                if let Some(backlog) = &mut self.installing {
                    backlog.push(done);
                    return;
                }
                self.events.push_back((id, done));
                self.events.push_back((id, Event::space(u64::MAX / 2, false)));
            }
            Command::Truncate { to: Zxid::MAX } => {
                let state = Reloaded { tree: self.dropped.remove(&id).unwrap(), sessions: BTreeMap::new() };
                self.events.push_back((id, Event::Reloaded(Box::new(state))));
                self.events.push_back((id, Event::space(u64::MAX / 2, false)));
            }
            // These logs store nothing, so no earlier tree can be reloaded.
            Command::Truncate { to } if self.logs_begin_late || self.dropped.contains_key(&id) => {
                let error = StorageError::Disk(DiskError::Full { file: "log".to_owned() });
                self.events.push_back((id, Event::Log(Report::TruncateImpossible { to, error })));
            }
            Command::Tick | Command::Close => panic!("only the shell sends these commands"),
            Command::EmergencySnapshot(_) => panic!("no file is overwritten here"),
            Command::Truncate { to } => {
                self.events.push_back((id, Event::Log(Report::Truncated { through: to })));
                self.events.push_back((id, Event::space(u64::MAX / 2, false)));
            }
        }
    }

    fn send_to_leader(&mut self, id: i64, dial: DialId, mut bytes: Vec<u8>) {
        if self.has_apache_learners || self.without_keys.contains(&id) {
            edit_first_packet(&mut bytes, PacketType::FOLLOWERINFO, |data| {
                let capabilities =
                    if self.has_apache_learners { Capabilities::NONE } else { Capabilities::own(KeyUse::Unable) };
                LearnerInfo { capabilities, ..LearnerInfo::decode(Some(data)) }.to_bytes()
            });
        }
        let (_, leader, link) = self.links[&id];
        assert_eq!(self.links[&id].0, dial);
        // Deliver the bytes in two parts, as a real connection may do.
        let (head, tail) = bytes.split_at(bytes.len() / 2);
        self.events.push_back((leader, Event::LinkBytes(link, head.to_vec())));
        self.events.push_back((leader, Event::LinkBytes(link, tail.to_vec())));
    }

    fn send_to_link(&mut self, link: LinkId, mut bytes: Vec<u8>) {
        if self.has_apache_leader {
            edit_first_packet(&mut bytes, PacketType::LEADERINFO, |_| LeaderInfo::APACHE.to_bytes());
        }
        // Drop the bytes if the learner closed the link while this server was down.
        let Some((learner, (dial, ..))) = self.links.iter().find(|(_, (.., other))| *other == link) else {
            return;
        };
        if self.cut.contains(learner) {
            return;
        }
        let (head, tail) = bytes.split_at(bytes.len() / 3);
        self.events.push_back((*learner, Event::LeaderBytes(*dial, head.to_vec())));
        self.events.push_back((*learner, Event::LeaderBytes(*dial, tail.to_vec())));
    }

    fn serving_states(&self) -> Vec<ServingState> {
        self.servers.values().map(Replica::serving_state).collect()
    }

    /// Sends a client request to this server, and returns all responses.
    fn ask(&mut self, id: i64, item: ShardItem, bodies: Vec<u8>) -> Vec<(ReplyKind, Vec<u8>)> {
        self.to_shards.clear();
        let now = self.now();
        self.servers.get_mut(&id).unwrap().handle(now, Event::Shard(ShardBatch { bodies, items: vec![item] }));
        self.perform(id);
        self.run(200);
        self.answers(id)
    }

    /// Takes the responses that the shard of server `id` has received since the last call.
    fn answers(&mut self, id: i64) -> Vec<(ReplyKind, Vec<u8>)> {
        let mut replies = Vec::new();
        for message in self.to_shards.remove(&id).unwrap_or_default() {
            if let ToShard::Published(published) = message {
                for sub_batch in &published.sub_batches {
                    replies.extend(
                        sub_batch.replies[0].iter().map(|reply| (reply.kind.clone(), sub_batch.frames.clone())),
                    );
                }
            }
        }
        replies
    }

    fn open_session(&mut self, id: i64) -> SessionId {
        self.open_session_for(id, 30_000)
    }

    fn open_session_for(&mut self, id: i64, timeout_ms: i32) -> SessionId {
        let connect = Connect::new_session(CONNECTION, timeout_ms);
        match self.ask(id, ShardItem::Connect(connect), Vec::new()).as_slice() {
            [(ReplyKind::Opened { session, .. }, _)] => *session,
            other => panic!("no session on server {id}: {other:?}"),
        }
    }

    /// Cuts the leader, server 3, off from its followers, and gives it a request (`item`, with its bytes in `bodies`).
    /// Server 3 then goes down, and the other two servers elect server 2.
    fn log_without_commit(&mut self, bodies: Vec<u8>, item: ShardItem) {
        self.up = BTreeSet::from([3]);
        let now = self.now();
        self.servers.get_mut(&3).unwrap().handle(now, Event::Shard(ShardBatch { bodies, items: vec![item] }));
        self.run(500);
        self.up = BTreeSet::from([1, 2]);
        for id in [1, 2] {
            let dial = self.links.remove(&id).unwrap().0;
            self.events.push_back((id, Event::LeaderLost(dial)));
        }
        self.run(5_000);
        assert_eq!(self.serving_states()[1], ServingState::Leading);
    }

    /// Makes every log truncation fail from now on. Then stops all servers except server 2, which loses its quorum and
    /// steps down. Finally brings back server 3, which follows the re-elected server 2.
    fn rejoin_without_truncation(&mut self) {
        self.logs_begin_late = true;
        self.up = BTreeSet::from([2]);
        self.run(30_000);
        assert_ne!(self.serving_states()[1], ServingState::Leading, "the server has lost its followers");
        self.up = BTreeSet::from([2, 3]);
        self.run(5_000);
        assert_eq!(self.serving_states()[1..], [ServingState::Leading, ServingState::Following]);
    }

    fn create(&mut self, id: i64, session: SessionId, xid: i32, path: &str) {
        let (body, item) = creation(session, xid, path, b"data");
        let replies = self.ask(id, item, body);
        let [(ReplyKind::Answer(frame), frames)] = replies.as_slice() else {
            panic!("no answer from server {id}: {replies:?}")
        };
        let header = &frames[frame.clone()][4..20];
        assert_eq!(header[..4], xid.to_be_bytes(), "the response has the request's xid");
        assert_eq!(header[12..], [0; 4], "server {id} has refused to create {path}");
    }
}

#[test]
fn three_servers_elect_a_leader_and_replicate_writes_sent_to_any_server() {
    let mut world = World::new();
    world.run(2_000);
    assert_eq!(world.serving_states(), [ServingState::Following, ServingState::Following, ServingState::Leading]);
    for id in 1..=3 {
        let session = world.open_session(id);
        world.create(id, session, 1, &format!("/of-{id}"));
    }
    world.run(1_000);
    let count = |id: i64, stage| {
        world.servers[&id].report(QueryKind::Stats).stages.get(stage).map_or(0, |values| values.tally().count)
    };
    let queued: Vec<_> = (1..=3).map(|id| count(id, Stage::Queue)).collect();
    assert_eq!(queued, [2; 3], "each server's client created a session and a znode");
    let quorum: Vec<_> = (1..=3).map(|id| count(id, Stage::Quorum)).collect();
    assert_eq!(quorum, [2, 2, 6], "followers measure their own clients' writes, the leader all writes");
    let reached = |id: i64, milestone| {
        world.servers[&id].report(QueryKind::Stats).metrics.latency(milestone).map_or(0, |values| values.tally().count)
    };
    for id in 1..=3 {
        let all =
            [Latency::Proposed, Latency::Acknowledged, Latency::Committed, Latency::CommitHeard, Latency::Applied];
        let to_shards = all.map(|milestone| reached(id, milestone));
        // Each number counts the transactions that reached one milestone. The milestones are, in order: proposal
        // received, written to the log, acknowledged by a quorum, commit received, and applied. Server 3 is the leader.
        assert_eq!(to_shards, if id == 3 { [0, 6, 6, 0, 6] } else { [6, 6, 0, 6, 6] }, "server {id}");
    }
    let digests: Vec<_> = world.servers.values().map(|replica| replica.published_version().digest()).collect();
    let zxids: Vec<_> = world.servers.values().map(|replica| replica.published_version().zxid()).collect();
    assert_eq!(zxids, [Zxid::new(Epoch(1), 6); 3]);
    assert!(digests.iter().all(|digest| *digest == digests[0]), "{digests:x?}");
    for replica in world.servers.values() {
        assert_eq!(replica.common().pipeline().sessions().len(), 3, "every server has all sessions");
        for id in 1..=3 {
            assert!(replica.published_version().znode(&format!("/of-{id}")).is_some());
        }
    }
}

#[test]
fn zookeeper_3526_a_server_is_read_only_without_a_leader_and_accepts_writes_with_one() {
    let mut world = World::new();
    world.up = BTreeSet::from([1]);
    world.run(1_500);
    assert_eq!(world.serving_states()[0], ServingState::Looking, "the server looks for a leader first");
    world.run(1_500);
    assert_eq!(world.serving_states()[0], ServingState::ReadOnly);
    let session = world.open_session(1);
    let mut body = Vec::new();
    let create = CreateRequest { path: "/a".into(), data: None, acl: AclList::OPEN, flags: 0, ttl_ms: -1 };
    create.encode(OpCode::CREATE, &mut body);
    let write = Write::single(CONNECTION, session, 1, OpCode::CREATE, &body);
    let replies = world.ask(1, ShardItem::Write(write), body);
    let [(ReplyKind::Answer(frame), frames)] = replies.as_slice() else { panic!("no answer: {replies:?}") };
    assert_eq!(frames[frame.clone()][16..20], (-119_i32).to_be_bytes(), "NOTREADONLY");
    // ZOOKEEPER-3526: read-only mode must leave no records that could reach a learner or affect a vote.
    let server = &world.servers[&1];
    assert_eq!((member(server).history().last_record(), server.common().log_end()), (Zxid::ZERO, Zxid::ZERO));

    world.up = BTreeSet::from([1, 2, 3]);
    world.to_shards.clear();
    world.run(70_000);
    assert_eq!(
        world.serving_states().iter().filter(|serving_state| **serving_state == ServingState::Leading).count(),
        1
    );
    let to_shards = &world.to_shards[&1];
    let announced: Vec<_> = to_shards
        .iter()
        .filter_map(
            |message| if let ToShard::ServingState(serving_state, _) = message { Some(*serving_state) } else { None },
        )
        .collect();
    assert_eq!(announced[0], ServingState::Looking, "read-only clients are disconnected first: {announced:?}");
    assert!(matches!(announced.last(), Some(ServingState::Leading | ServingState::Following)), "{announced:?}");
    let session = world.open_session(1);
    world.create(1, session, 1, "/a");
}

/// Followers and observers must write snapshots too, because their logs grow like the leader's. Without snapshots the
/// logs could never be purged, and restarts would take longer and longer.
#[test]
fn every_member_writes_snapshots_regardless_of_its_role() {
    let mut world = World::new();
    world.run(2_000);
    let session = world.open_session(3);
    for number in 1..=100 {
        world.create(3, session, number, &format!("/{number}"));
    }
    world.run(1_000);
    for id in 1..=3 {
        let written = world.snapshots.get(&id).map_or(&[][..], Vec::as_slice);
        assert!(written.len() >= 2, "server {id} has written {written:?} in 101 transactions");
        assert!(written.iter().all(|(zxid, sessions)| zxid.epoch() == Epoch(1) && *sessions == 1), "{written:?}");
    }
}

/// A leader chooses a tree version for a snapshot, but steps down before that version is committed. The abandoned
/// snapshot must not keep the server from writing the next one.
#[test]
fn a_snapshot_abandoned_on_step_down_does_not_block_the_next_snapshot() {
    let mut world = World::new();
    world.run(2_000);
    let session = world.open_session(3);
    for number in 1..=20 {
        world.create(3, session, number, &format!("/{number}"));
    }
    // Stop the followers. The leader gets no acknowledgments, but keeps proposing until it times out.
    world.up = BTreeSet::from([3]);
    for number in 21..=60 {
        let (bodies, item) = creation(session, number, &format!("/{number}"), b"data");
        let now = world.now();
        let replica = world.servers.get_mut(&3).unwrap();
        replica.handle(now, Event::Shard(ShardBatch { bodies, items: vec![item] }));
        replica.end_turn(now);
        if replica.common().snapshots().is_running() {
            break;
        }
    }
    assert!(world.servers[&3].common().snapshots().is_running(), "a snapshot has started");
    world.run(20_000);
    assert_eq!(world.servers[&3].serving_state(), ServingState::ReadOnly);
    assert!(!world.servers[&3].common().snapshots().is_running(), "the abandoned snapshot must not block the next one");
    assert!(
        world.servers[&3].common().snapshots().is_due(),
        "the next snapshot is due at once, not after another full interval"
    );
}

/// The server must not write a snapshot until all records in it are durable in the local log. This needs a check,
/// because a quorum can commit a record before the local disk has it. If the snapshot were written first, a crash could
/// leave a log that ends before the snapshot.
#[test]
fn a_snapshot_waits_until_its_records_are_durable_in_the_local_log() {
    for id in [1, 3] {
        let mut world = World::with_failover(60_000);
        world.run(2_000);
        let session = world.open_session(3);
        // The log accepts records, but no longer reports them as durable.
        let given = world.logs[&id].0;
        world.logs.get_mut(&id).unwrap().1 = given;
        // Send only a few writes, or the leader would time out the server whose log is stuck.
        for number in 1..=42 {
            world.create(3, session, number, &format!("/{number}"));
        }
        let server = &world.servers[&id];
        assert!(server.common().snapshots().is_waiting(), "server {id} has a pending snapshot");
        assert_eq!(world.snapshots.get(&id), None, "server {id}");
        let last = server.common().log_end();
        world.logs.get_mut(&id).unwrap().1 = u64::MAX / 2;
        world.events.push_back((id, Event::durable(last)));
        world.run(200);
        let (zxid, _) = world.snapshots[&id][0];
        assert!(zxid <= last, "server {id}: {zxid}");
    }
}

/// A paused or partitioned leader does not know whether it was replaced. A `sync` must return the newest state, so the
/// leader first asks a quorum, even if nothing was written.
#[test]
#[should_panic = "a leader tells its peers that it is Looking"]
fn a_leader_that_takes_part_in_an_election_breaks_an_invariant() {
    let mut world = World::new();
    world.run(2_000);
    let leader = world.servers.get_mut(&3).unwrap();
    split(leader).1.election.withdraw();
    leader.check_invariants();
}

#[test]
fn a_sync_waits_until_a_quorum_confirms_the_leader() {
    let mut world = World::new();
    world.run(2_000);
    let session = world.open_session(3);
    let sync = |xid| {
        let mut body = 1_i32.to_be_bytes().to_vec();
        body.extend_from_slice(b"/");
        let write = Write::single(CONNECTION, session, xid, OpCode::SYNC, &body);
        (ShardItem::Write(write), body)
    };
    let (item, body) = sync(1);
    assert_eq!(world.ask(3, item, body).len(), 1, "the sync is answered while all servers are up");
    world.paused = BTreeSet::from([1, 2]);
    let (item, body) = sync(2);
    assert_eq!(world.ask(3, item, body), [], "no quorum has confirmed the leader since the sync");
    let pending = |world: &World| world.servers[&3].report(QueryKind::Stats).ensemble.unwrap().pending_syncs;
    assert_eq!(pending(&world), 1, "the metric `pending_syncs` counts the sync");
    world.paused = BTreeSet::from([1]);
    world.run(200);
    assert_eq!((world.answers(3).len(), pending(&world)), (1, 0));
}

/// ZOOKEEPER-1277: an epoch can run out of zxids while the leader is expiring several sessions, because each expiry
/// needs its own zxid. The remaining sessions must then expire in the next epoch.
#[test]
fn zookeeper_1277_session_expiry_continues_in_the_next_epoch_after_zxid_exhaustion() {
    for left in 0..3 {
        let mut world = World::with_epochs_of("participant", 5 + left);
        world.run(2_000);
        let sessions: Vec<_> = (0..4).map(|_| world.open_session_for(3, 4_000)).collect();
        world.run(20_000);
        assert_eq!(
            world.serving_states().iter().filter(|serving_state| **serving_state == ServingState::Leading).count(),
            1
        );
        for replica in world.servers.values() {
            assert!(replica.published_version().zxid() >= Zxid::new(Epoch(2), 1), "a new epoch has begun");
            let live =
                sessions.iter().filter(|session| replica.common().pipeline().sessions().is_live(**session)).count();
            assert_eq!(live, 0, "with {left} zxids left, the other sessions expire in the next epoch");
        }
    }
}

/// An observer sends no acknowledgments, so the leader does not notice when the observer's disk is full. The observer
/// must therefore limit its own backlog.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn an_observer_with_a_full_disk_disconnects_before_its_backlog_grows_too_large() {
    let mut world = World::with_epochs_of("observer", u32::MAX);
    world.run(2_000);
    assert_eq!(world.serving_states(), [ServingState::Observing, ServingState::Following, ServingState::Leading]);
    world.space(1, 0, true);
    let session = world.open_session(3);
    let data = vec![1; 900 << 10];
    let mut bytes_max = 0;
    for number in 1..=170 {
        let (body, item) = creation(session, number, &format!("/{number}"), &data);
        world.ask(3, item, body);
        bytes_max = bytes_max.max(backlog(&world.servers[&1]).1);
    }
    assert!((100 << 20..=140 << 20).contains(&bytes_max), "the backlog reached {bytes_max} bytes");
    assert!(world.logs[&1].0 < bytes_max / 2, "the log gets only the records that came after the reload");
    world.space(1, u64::MAX / 2, false);
    world.run(5_000);
    assert_eq!(world.servers[&1].serving_state(), ServingState::Observing);
    assert_eq!(world.servers[&1].published_version().digest(), world.servers[&3].published_version().digest());
}

/// When many records wait for log space, they must be merged into a few batches. The reason is that the log's inbox
/// holds only a limited number of messages.
#[test]
fn records_waiting_for_log_space_are_merged_into_few_batches() {
    let mut world = World::with_epochs_of("observer", u32::MAX);
    world.run(2_000);
    world.space(1, 0, true);
    let session = world.open_session(3);
    for number in 1..=100 {
        world.create(3, session, number, &format!("/{number}"));
    }
    let backlog = backlog(&world.servers[&1]).0;
    assert!(backlog <= 2, "{backlog} batches wait");
    world.space(1, u64::MAX / 2, false);
    world.run(1_000);
    assert_eq!(world.servers[&1].common().log_durable(), world.servers[&3].published_version().zxid());
}

/// Regression test: a learner must split a burst of records into batches that fit into the log. After a slow disk
/// operation, the learner may receive many records in one turn. It used to put them all into one batch. That batch
/// needed more space than the log ever offers at once, so the log never accepted it.
#[test]
fn a_burst_of_records_is_split_into_batches_that_fit_the_log() {
    let mut world = World::with_epochs_of("observer", u32::MAX);
    world.run(2_000);
    let session = world.open_session(3);
    world.paused.insert(1);
    for number in 1..=20 {
        let (body, item) = creation(session, number, &format!("/{number}"), &vec![1; 900 << 10]);
        world.ask(3, item, body);
    }
    let mut sent = Vec::new();
    world.events.retain(|(id, event)| match event {
        Event::LeaderBytes(_, bytes) if *id == 1 => {
            sent.extend_from_slice(bytes);
            false
        }
        _ => true,
    });
    assert!(sent.len() > 20 * (900 << 10));
    let (before, space) = (world.logs[&1].0, 10 << 20);
    world.space(1, before + space, false);
    world.events.push_back((1, Event::LeaderBytes(world.links[&1].0, sent)));
    world.paused.clear();
    world.run(50);
    let given = world.logs[&1].0 - before;
    assert!((space / 2..=space).contains(&given), "the log has space for {space} bytes and was given {given}");
    world.space(1, u64::MAX / 2, false);
    world.run(1_000);
    assert_eq!(world.servers[&1].common().log_durable(), world.servers[&3].published_version().zxid());
}

/// A member must accept the backlog of writes that builds up while it installs a snapshot. It gets the whole backlog at
/// once, and the backlog can exceed the log space that is currently available. Regression test: the member used to
/// mistake this shortage for a full disk. It then kept requesting snapshots for as long as the writes continued.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn a_large_backlog_received_during_snapshot_installation_is_accepted() {
    let mut world = World::with_epochs_of("observer", u32::MAX);
    world.up.remove(&1);
    world.run(2_000);
    let session = world.open_session(3);
    let data = vec![1; 900 << 10];
    let write = |world: &mut World, numbers: std::ops::RangeInclusive<i32>| {
        for number in numbers {
            let (bodies, item) = creation(session, number, &format!("/{number}"), &data);
            let now = world.now();
            world.servers.get_mut(&3).unwrap().handle(now, Event::Shard(ShardBatch { bodies, items: vec![item] }));
            // Advance the time only a little. The whole series of writes must take less time than the leader's timeout
            // for a silent member.
            world.run(50);
        }
    };
    write(&mut world, 1..=1);
    world.installing = Some(Vec::new());
    world.has_apache_leader = true;
    world.up.insert(1);
    world.run(5_000);
    assert!(world.installing.as_ref().is_some_and(|backlog| !backlog.is_empty()), "the snapshot has arrived");
    write(&mut world, 2..=100);
    assert_eq!(world.servers[&1].read_pause(), STEP_READ_PAUSE);
    write(&mut world, 101..=181);
    assert_eq!(world.servers[&1].read_pause(), LONG_READ_PAUSE, "the backlog must grow slowly");
    let installed = world.installing.take().expect("a snapshot is being installed");
    let (given, space) = (world.logs[&1].0, 120 << 20);
    world.events.extend(installed.into_iter().map(|event| (1, event)));
    world.space(1, given + space, false);
    let backlog = backlog(&world.servers[&1]).1;
    assert!(backlog > 32 << 20, "{backlog} bytes wait for log space");
    assert_eq!(world.servers[&1].read_pause(), SLOW_READ_PAUSE);
    world.space(1, u64::MAX / 2, false);
    world.run(1_000);
    assert_eq!(world.servers[&1].serving_state(), ServingState::Observing);
    assert_eq!(world.servers[&1].published_version().digest(), world.servers[&3].published_version().digest());
    assert_eq!(world.servers[&1].read_pause(), Duration::ZERO);
}

/// A leader learns of client activity from its followers' ping responses. A leader that was paused has no recent
/// responses. It must not mistake this for client inactivity and expire the sessions.
#[test]
fn a_leader_pause_does_not_expire_sessions_that_are_active_on_a_follower() {
    for pause in [3_000, 6_000, 8_000] {
        let mut world = World::with_failover(60_000);
        world.run(2_000);
        let session = world.open_session_for(1, 4_000);
        let heartbeat = |world: &mut World, ms: u64| {
            for _ in 0..ms / 500 {
                let at = world.now().instant;
                let items = vec![ShardItem::Heartbeat { connection: CONNECTION, session, at }];
                world.events.push_back((1, Event::Shard(ShardBatch { bodies: Vec::new(), items })));
                world.run(500);
            }
        };
        heartbeat(&mut world, 10_000);
        world.paused.insert(3);
        heartbeat(&mut world, pause);
        world.paused.clear();
        heartbeat(&mut world, 10_000);
        assert_eq!(world.serving_states(), [ServingState::Following, ServingState::Following, ServingState::Leading]);
        assert!(world.servers[&3].common().pipeline().sessions().is_live(session), "after {pause} ms");
        world.run(10_000);
        assert!(!world.servers[&3].common().pipeline().sessions().is_live(session), "a silent session expires");
    }
}

/// While the leader's log has no space, the leader queues the requests that learners forward. That queue must stay
/// bounded, so the leader disconnects a learner that keeps sending.
#[test]
fn forwarded_requests_waiting_for_log_space_are_bounded() {
    let mut world = World::new();
    world.run(2_000);
    let session = world.open_session(1);
    world.space(3, 0, true);
    let (_, _, link) = world.links[&1];
    let body = Bytes::from(vec![0; 900 << 10]);
    let mut packet = Vec::new();
    let request = crate::wire::quorum::ForwardedRequest { session, cxid: 1, op: OpCode::SET_DATA, body };
    let kind = PacketType::REQUEST;
    QuorumPacket::with_data(kind, Zxid(-1), request.to_bytes()).encode(&mut packet);
    let now = world.now();
    let replica = world.servers.get_mut(&3).unwrap();
    replica.member_mut().unwrap().0.options_mut().zab.queues = QueueLimits::of(512 << 20, 2 << 20);
    (0..100).for_each(|_| replica.handle(now, Event::LinkBytes(link, packet.clone())));
    assert_eq!(stalled(replica), 100, "a member's requests wait while memory lasts");
    replica.common_mut().pipeline_mut().set_headroom(64 << 20);
    replica.handle(now, Event::LinkBytes(link, packet));
    let is_closed = std::iter::from_fn(|| replica.poll_action()).any(|action| matches!(action, Action::CloseLink(_)));
    assert!(is_closed);
    assert_eq!(stalled(replica), 0, "the closed link's stalled requests are dropped");
}

/// A request fails with "session moved" even if the session has moved back before the request runs (simulator seed
/// 196353).
///
/// A client sends a request through learner 1 and then moves to learner 2. Only then does the request reach the leader,
/// where it waits for log space. During that wait, the client returns to learner 1.
#[test]
fn a_stalled_request_of_a_moved_session_is_rejected_even_if_the_session_moves_back() {
    let mut world = World::new();
    world.run(2_000);
    let session = world.open_session(1);
    let (_, _, first) = world.links[&1];
    let (_, _, second) = world.links[&2];
    let packet = |kind, data| {
        let mut packet = Vec::new();
        QuorumPacket::with_data(kind, Zxid(-1), data).encode(&mut packet);
        packet
    };
    let (body, item) = creation(session, 7, "/late", b"data");
    let ShardItem::Write(write) = item else { panic!("a creation is a write") };
    let body = Bytes::from(body[write.body].to_vec());
    let request = crate::wire::quorum::ForwardedRequest { session, cxid: 7, op: OpCode::CREATE, body };
    let late = packet(PacketType::REQUEST, request.to_bytes());
    let revalidate = || {
        let data = crate::wire::quorum::revalidate_to_bytes(session, 30_000);
        packet(PacketType::REVALIDATE, data)
    };
    let now = world.now();
    for is_late in [true, false] {
        world.space(3, 0, true);
        let leader = world.servers.get_mut(&3).unwrap();
        if is_late {
            leader.handle(now, Event::LinkBytes(second, revalidate()));
        }
        leader.handle(now, Event::LinkBytes(first, late.clone()));
        assert_eq!(stalled(leader), 1 + usize::from(is_late), "the request and the move record wait for log space");
        leader.handle(now, Event::LinkBytes(first, revalidate()));
        world.space(3, u64::MAX, false);
        world.run(500);
        let leader = &world.servers[&3];
        assert_eq!(stalled(leader), 0);
        let is_done = leader.common().pipeline().view().znode("/late").is_some();
        assert_eq!(is_done, !is_late, "only a request that arrived before the move is executed");
    }
}

/// ZOOKEEPER-2845: a former leader has an unacknowledged proposal in memory and in its log. When the server rejoins, it
/// must remove the proposal from both places.
#[test]
fn zookeeper_2845_a_former_leader_drops_its_uncommitted_proposal_when_it_follows() {
    let mut world = World::new();
    world.run(2_000);
    let session = world.open_session(3);
    world.create(3, session, 1, "/kept");
    let (bodies, item) = creation(session, 2, "/lost", b"data");
    world.log_without_commit(bodies, item);
    assert!(world.servers[&3].common().pipeline().view().znode("/lost").is_some(), "applied by the leader");
    assert!(world.servers[&3].published_version().znode("/lost").is_none(), "not visible to clients");
    let session = world.open_session(2);
    world.create(2, session, 1, "/new");
    world.up = BTreeSet::from([1, 2, 3]);
    world.run(70_000);
    assert_eq!(world.serving_states(), [ServingState::Following, ServingState::Leading, ServingState::Following]);
    let tree = world.servers[&3].common().pipeline().view();
    assert!(tree.znode("/lost").is_none() && tree.znode("/kept").is_some() && tree.znode("/new").is_some());
    assert_eq!(tree.digest(), world.servers[&2].common().pipeline().view().digest());
}

/// A server needs a snapshot if the leader orders a truncation to a point before the start of its log. To get one, the
/// server *hides its history*: it does not tell the leader its last zxid.
///
/// A server that hides its history does not count towards a new leader's quorum. So it must show its history again when
/// it connects to a later leader. Otherwise, with only two of three servers left, no leader would ever get a quorum
/// (seed 452268 of the simulator).
#[test]
fn a_snapshot_replaces_an_untruncatable_log_with_only_two_servers_left() {
    let mut world = World::new();
    world.run(2_000);
    let session = world.open_session(3);
    world.create(3, session, 1, "/kept");
    let (bodies, item) = creation(session, 2, "/lost", b"data");
    world.log_without_commit(bodies, item);
    world.rejoin_without_truncation();
    let tree = world.servers[&3].common().pipeline().view();
    assert!(tree.znode("/lost").is_none() && tree.znode("/kept").is_some());
    assert_eq!(tree.digest(), world.servers[&2].common().pipeline().view().digest());
}

/// A learner whose log cannot be truncated must get a snapshot, even if the leader has no data. To request the
/// snapshot, the learner reports an impossible last zxid. If it reported zero instead, an empty leader would consider
/// it up to date and send no snapshot.
#[test]
fn a_snapshot_replaces_an_untruncatable_log_even_if_the_leader_is_empty() {
    let mut world = World::new();
    world.run(2_000);
    assert_eq!(world.serving_states()[2], ServingState::Leading);
    // The leader logs the ensemble's very first transaction, but no other server receives it.
    world.log_without_commit(Vec::new(), ShardItem::Connect(Connect::new_session(CONNECTION, 30_000)));
    world.rejoin_without_truncation();
}

/// ZOOKEEPER-4541, ZOOKEEPER-4712, ZOOKEEPER-4502: a server that stops leading or following may have applied records
/// that are not yet on its disk. Its vote includes those records, so it must not vote until they are durable.
#[test]
fn zookeeper_4541_4712_4502_a_server_does_not_vote_until_applied_records_are_durable() {
    let mut world = World::new();
    world.run(2_000);
    let session = world.open_session(3);
    world.create(3, session, 1, "/a");
    // The log of server 1 accepts records, but no longer reports them as durable.
    let given = world.logs[&1].0;
    world.logs.get_mut(&1).unwrap().1 = given;
    world.create(3, session, 2, "/b");
    world.run(500);
    let server = &world.servers[&1];
    assert!(server.common().pipeline().view().znode("/b").is_some(), "the other servers committed the write");
    world.up = BTreeSet::from([1, 2]);
    for id in [1, 2] {
        let dial = world.links.remove(&id).unwrap().0;
        world.events.push_back((id, Event::LeaderLost(dial)));
    }
    world.run(30_000);
    let server = &world.servers[&1];
    assert!(matches!(member(server).role(), Role::Settling), "the server sits out the election");
    assert!(server.common().log_durable() < server.common().log_end());
    assert_ne!(world.serving_states()[1], ServingState::Leading, "no quorum without server 1's vote");
    let last = server.common().log_end();
    world.logs.get_mut(&1).unwrap().1 = u64::MAX / 2;
    world.events.push_back((1, Event::durable(last)));
    world.run(70_000);
    assert_eq!(world.serving_states()[..2], [ServingState::Following, ServingState::Leading]);
}

/// Any peer on the quorum port can announce a packet of the maximum length. The leader must allocate memory only for
/// bytes that have actually arrived, and must also limit how many bytes it buffers.
#[test]
fn an_unidentified_peer_on_the_quorum_port_uses_little_memory() {
    let mut world = World::new();
    world.run(2_000);
    let now = world.now();
    let replica = world.servers.get_mut(&3).unwrap();
    let link = LinkId(999);
    replica.handle(now, Event::LinkOpened(link, PEER));
    let mut packet = Vec::new();
    let data = Bytes::from(vec![0; 900 << 10]);
    let kind = PacketType::FOLLOWERINFO;
    QuorumPacket::with_data(kind, Zxid::ZERO, data).encode(&mut packet);
    let mut taken = 0;
    for piece in packet.chunks(16 << 10) {
        replica.handle(now, Event::LinkBytes(link, piece.to_vec()));
        taken += piece.len();
        if std::iter::from_fn(|| replica.poll_action()).any(|action| matches!(action, Action::CloseLink(LinkId(999)))) {
            break;
        }
    }
    assert!(taken <= 128 << 10, "closed after {taken} bytes");
}

mod admission;
mod divergence;
mod failover;
mod full_disk;
mod keys;
mod limits;
mod lost_files;
mod reconfig;
mod session_close;
mod sessions;
mod trust;

#[test]
fn a_learner_backs_off_when_the_leader_keeps_closing_its_connection() {
    let mut world = World::new();
    world.run(2_000);
    world.open_session(1);
    let (dial, leader, link) = world.links.remove(&1).expect("server 1 follows");
    world.events.extend([(1, Event::LeaderLost(dial)), (leader, Event::LinkClosed(link))]);
    world.refused.insert(1, 0);
    world.run(30_000);
    assert_eq!(world.serving_states(), [ServingState::Looking, ServingState::Following, ServingState::Leading]);
    let often = world.refused[&1];
    // Expect about one attempt per second, more at first. Without backoff there would be 600, one per test step.
    assert!((25..=60).contains(&often), "{often} connection attempts");
    world.refused.clear();
    world.run(2_000);
    assert_eq!(world.serving_states(), [ServingState::Following, ServingState::Following, ServingState::Leading]);
}
