//! The replicas of a standalone server or of an ensemble, in one thread. Each has one client. The network and the logs have no
//! latency and do no work, so `lead_turn` and `follow_turn` cost what the replica's thread does, apart from its system calls.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use zoo_core::ids::{ServerId, SessionId, Zxid};
use zoo_core::pipeline::{self, Pipeline};
use zoo_core::quorum::Membership;
use zoo_core::replica::batch::ReplyKind;
use zoo_core::replica::event::{Action, DialId, Event, LinkId};
use zoo_core::replica::message::{Connect, ServingState, ShardBatch, ShardItem, ToShard};
use zoo_core::replica::{EnsembleOptions, Epochs, Replica};
use zoo_core::session::{Sessions, first_id};
use zoo_core::storage::disk::Took;
use zoo_core::storage::engine::{Command, Report, Room};
use zoo_core::tree::{self, RecentChanges, Tree};
use zoo_core::wire::txn::Txn;
use zoo_core::zab::{History, HistoryOptions};

use super::client::{CONNECTION, Client, Shape, check_answer};
use super::{WALL, creations, now, replica_options};

struct Server {
    replica: Replica,
    inbox: Vec<Event>,
    /// The attempt to reach the leader, until that listens.
    dialling: Option<DialId>,
    dial: DialId,
    client: Client,
    unanswered: usize,
}

/// See the module documentation. The last server leads.
pub struct Replicas {
    servers: Vec<Server>,
    actions: Vec<Action>,
    is_listening: bool,
    /// What all links have carried so far.
    pub link_bytes: usize,
}

impl Replicas {
    /// Starts `count` servers, connects their clients, and creates the znodes.
    pub fn new(count: usize, znodes: usize, shape: Shape) -> Self {
        let text: String = (0..count).map(|id| format!("server.{id}=host{id}:1:2:participant;3\n")).collect();
        let membership = Arc::new(Membership::parse_text(&text).expect("a valid list of members"));
        let options = tree::Options { recent_bytes_max: Some(RecentChanges::BYTES_MAX), ..tree::Options::default() };
        let server = |id: usize| {
            let my_id = ServerId(id as i64);
            let tree = Tree::new(options);
            let zxid = Zxid::ZERO;
            let sessions = Sessions::new(2000, first_id(my_id, WALL));
            let pipeline = Pipeline::new(pipeline::Options::default(), tree, sessions, zxid);
            let (member, history) =
                (EnsembleOptions::new(my_id, membership.clone()), History::new(HistoryOptions::default(), zxid));
            let replica = match count {
                1 => Replica::new(replica_options(), pipeline, now()),
                _ => Replica::join(replica_options(), member, pipeline, Epochs::default(), history, now()),
            };
            let inbox = vec![Event::Log(Report::Room(Room { admit_through: u64::MAX / 2, ..Room::UNLIMITED }))];
            Server {
                replica,
                inbox,
                dialling: None,
                dial: DialId(0),
                client: Client::new(id, znodes, shape),
                unanswered: 0,
            }
        };
        let servers = (0..count).map(server).collect();
        let mut replicas = Self { servers, actions: Vec::new(), is_listening: false, link_bytes: 0 };
        replicas.settle();
        for server in &mut replicas.servers {
            assert_ne!(server.replica.serving_state(), ServingState::Looking, "no leader was elected");
            let items = vec![ShardItem::Connect(Connect::new_session(CONNECTION, 30_000))];
            server.inbox.push(Event::Shard(ShardBatch { bodies: Vec::new(), items }));
        }
        replicas.settle();
        assert!(replicas.servers.iter().all(|server| server.client.session != SessionId::NONE), "a session is missing");
        creations(znodes, |_, txn| {
            let (Txn::Create(create), Some(leader)) = (txn, replicas.servers.last_mut()) else { return };
            leader.inbox.push(Event::Shard(leader.client.creation(&create.path)));
            leader.unanswered += 1;
            if leader.unanswered == 1000 {
                replicas.settle();
            }
        });
        replicas.settle();
        replicas
    }

    /// Lets each client send `count` writes at once, and runs until all are answered.
    pub fn commit(&mut self, count: usize) {
        for server in &mut self.servers {
            server.inbox.push(Event::Shard(server.client.batch(count)));
            server.unanswered = count;
        }
        self.settle();
        assert!(self.servers.iter().all(|server| server.unanswered == 0), "answers are missing");
    }

    fn settle(&mut self) {
        let leader = self.servers.len() - 1;
        while self.servers.iter().any(|server| !server.inbox.is_empty()) {
            for id in 0..=leader {
                let (server, mut actions) = (&mut self.servers[id], std::mem::take(&mut self.actions));
                match server.inbox.is_empty() {
                    true => {}
                    false if id == leader => lead_turn(server, &mut actions),
                    false => follow_turn(server, &mut actions),
                }
                actions.drain(..).for_each(|action| self.perform(id, action));
                self.actions = actions;
                if let Some(dial) = self.servers[id].dialling.take_if(|_| self.is_listening) {
                    self.servers[id].dial = dial;
                    self.servers[id].inbox.push(Event::LeaderConnected(dial));
                    let peer = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
                    self.servers[leader].inbox.push(Event::LinkOpened(LinkId(id as u32), peer));
                }
            }
        }
    }

    fn perform(&mut self, id: usize, action: Action) {
        let (to, event) = match action {
            Action::Log(Command::Append(batch)) => {
                (id, Event::Log(Report::Durable { through: batch.last(), took: Took::default() }))
            }
            Action::Log(Command::SaveEpochs(_)) => (id, Event::Log(Report::EpochsSaved)),
            Action::Configure(_) => (id, Event::Configured),
            Action::Notify { to, bytes } => {
                (to.0 as usize, Event::Notification { from: ServerId(id as i64), bytes: bytes.to_vec() })
            }
            Action::ToLink(link, bytes) => {
                self.link_bytes += bytes.len();
                (link.0 as usize, Event::LeaderBytes(self.servers[link.0 as usize].dial, bytes.to_vec()))
            }
            Action::ToLeader(_, bytes) => {
                self.link_bytes += bytes.len();
                (self.servers.len() - 1, Event::LinkBytes(LinkId(id as u32), bytes.to_vec()))
            }
            Action::Listen(is_listening) => return self.is_listening = is_listening,
            Action::Dial(dial, _) => return self.servers[id].dialling = Some(dial),
            Action::ToShard(_, message) => return self.servers[id].receive(&message),
            Action::Log(Command::Keep(_) | Command::Hold(_)) => return,
            _ => panic!("server {id} needs something that the benchmark lacks"),
        };
        self.servers[to].inbox.push(event);
    }
}

impl Server {
    fn receive(&mut self, message: &ToShard) {
        let ToShard::Published(published) = message else { return };
        for sub_batch in &published.sub_batches {
            for reply in &sub_batch.replies[0] {
                match &reply.kind {
                    ReplyKind::Opened { session, .. } => self.client.session = *session,
                    ReplyKind::Answer(frame) => {
                        check_answer(&sub_batch.frames[frame.clone()]);
                        self.unanswered -= 1;
                    }
                    _ => panic!("a connection was closed"),
                }
            }
        }
    }

    fn turn(&mut self, actions: &mut Vec<Action>) {
        self.inbox.drain(..).for_each(|event| self.replica.handle(now(), event));
        self.replica.end_turn(now());
        actions.extend(std::iter::from_fn(|| self.replica.poll_action()));
    }
}

/// A turn of the leader, or of a standalone server. The two markers keep the compiler from merging it with a follower's.
#[inline(never)]
fn lead_turn(server: &mut Server, actions: &mut Vec<Action>) {
    server.turn(actions);
    std::hint::black_box("leader");
}

#[inline(never)]
fn follow_turn(server: &mut Server, actions: &mut Vec<Action>) {
    server.turn(actions);
    std::hint::black_box("follower");
}
