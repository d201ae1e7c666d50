//! Takes the model's steps with real servers. Forged votes decide each election, and packets are delivered one by one.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use zoo_core::ids::{Epoch, ServerId, Zxid};
use zoo_core::quorum::{Configurations, Membership};
use zoo_core::replica::event::{Action, DialId, Event, LinkId};
use zoo_core::wire::acl::AclList;
use zoo_core::wire::capabilities::Capabilities;
use zoo_core::wire::election::{NOTIFICATION_VERSION, Notification, ServerState};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::quorum::{LearnerInfo, PROTOCOL_VERSION, PacketReader, PacketType, QuorumPacket};
use zoo_core::wire::request::{CreateRequest, ReconfigRequest};
use zoo_core::wire::session_key::KeyUse;
use zoo_core::wire::trust::Trust;

use super::bound::{Stage, Step};
use super::rules::Rules;
use super::server::{Folder, Hang, Server};
use super::state::{Phase, State};
use super::timeline::Beginning;
use super::voters::{Set, server_id};

/// The version of the first configuration. With version 0, the first leader would change it.
const FIRST_VERSION: i64 = 1;

/// The zxid in a vote that only asks for the others' votes.
const NO_ZXID: Zxid = Zxid(-1);

/// The model allows a step that the server's election rules out. For example, a member ignores a candidate that its own
/// files do not list.
pub(super) struct RuledOut;

pub(super) struct Ensemble {
    pub(super) servers: Vec<Server>,
    volume: Option<Folder>,
    /// By leader and learner: the last connection, which the leader still takes to be open.
    links: BTreeMap<(usize, usize), LinkId>,
    /// The source of seeds, link ids and paths.
    counter: u32,
}

/// One connection from a learner to a leader.
struct Connection {
    link: LinkId,
    dial: DialId,
    until: Stage,
    /// The packets that each side has received.
    to_leader: Vec<PacketType>,
    to_learner: Vec<PacketType>,
}

impl Connection {
    fn reaches_leader(&self, kind: PacketType) -> bool {
        match kind {
            PacketType::FOLLOWERINFO | PacketType::OBSERVERINFO => true,
            PacketType::ACKEPOCH => self.until >= Stage::Answered,
            _ if self.to_leader.contains(&PacketType::ACK) => self.until >= Stage::Acknowledged,
            _ => self.until >= Stage::Synchronized,
        }
    }

    fn reaches_learner(&self, kind: PacketType) -> bool {
        let count = |kinds: &[PacketType]| self.to_learner.iter().filter(|kind| kinds.contains(kind)).count();
        match (kind, self.until) {
            (PacketType::LEADERINFO, _) => true,
            (_, Stage::Accepted | Stage::Answered) => false,
            (PacketType::DIFF | PacketType::TRUNC | PacketType::SNAP, _) => true,
            (PacketType::NEWLEADER, Stage::Logged(_)) => false,
            (_, Stage::Logged(records)) => count(&COMMITS) < usize::from(records),
            (PacketType::UPTODATE, _) => self.until > Stage::Synchronized,
            _ => !COMMITS.contains(&kind) || count(&[PacketType::UPTODATE]) == 0 || self.until == Stage::Committed,
        }
    }
}

const COMMITS: [PacketType; 4] =
    [PacketType::COMMIT, PacketType::INFORM, PacketType::COMMITANDACTIVATE, PacketType::INFORMANDACTIVATE];

impl Ensemble {
    pub(super) fn new(rules: &Rules) -> Self {
        let server = |member| Server::new(server_id(member), first_version(&rules.old.membership));
        let servers = rules.everybody().iter().map(server).collect();
        Self { servers, volume: None, links: BTreeMap::new(), counter: 0 }
    }

    /// Replaces all servers with empty ones, and keeps the spare volume.
    pub(super) fn start_again(&mut self, rules: &Rules) {
        self.servers = Self::new(rules).servers;
    }

    const fn next_number(&mut self) -> u32 {
        self.counter += 1;
        self.counter
    }

    /// Takes a step from `state`. The state supplies only what the forged messages say.
    pub(super) fn take(&mut self, rules: &Rules, state: &State, step: Step) -> Result<(), RuledOut> {
        match step {
            Step::Lead(candidate, connected) => self.lead(state, candidate, connected)?,
            Step::Join(learner, leader, until) => self.join(state, learner, leader, until)?,
            Step::Diverge(learner, leader) => self.diverge(state, learner, leader)?,
            Step::Hear(member, sender) => self.hear(state, member, sender),
            Step::Propose(leader) => self.create(leader),
            Step::ProposeUnlogged(leader) => {
                self.servers[leader].hang = Hang::Append;
                self.create(leader);
            }
            Step::Reconfigure(leader) => {
                let text = rules.new.membership.to_text();
                let members: Vec<_> = text.lines().filter(|line| line.starts_with("server.")).collect();
                let (mut body, members) = (Vec::new(), Some(members.join(",").into()));
                ReconfigRequest { joining: None, leaving: None, members, from_version: -1 }.encode(&mut body);
                self.servers[leader].request(OpCode::RECONFIG, body);
            }
            Step::Crash(member) => self.stop(state, member).folder.epochs.committed = Zxid::ZERO,
            Step::Wipe(member) | Step::Discard(member) => self.stop(state, member).folder = Folder::default(),
            Step::LoseRecord(member) => {
                let folder = &mut self.stop(state, member).folder;
                folder.truncate(folder.records.iter().rev().nth(1).map_or(Zxid::ZERO, |(zxid, _)| *zxid));
                folder.epochs = folder.epochs.clone().after_loss(folder.last);
            }
            Step::Damage(member) => {
                let folder = &mut self.stop(state, member).folder;
                let old = Box::new(std::mem::take(folder));
                (folder.epochs, folder.damaged) = (old.epochs.clone().after_damage(old.last), Some(old));
            }
            Step::Repair(member) => {
                let folder = &mut self.stop(state, member).folder;
                let accepted = folder.epochs.accepted;
                *folder = *folder.damaged.take().expect("the member has damaged files");
                folder.epochs.accepted = accepted;
            }
            Step::Copy(member) => {
                let mut folder = self.servers[member].folder.clone();
                // A leader would save this at its shutdown.
                folder.epochs.committed = state.members[member].data.shown;
                self.volume = Some(folder);
            }
            Step::Restore(member) => self.stop(state, member).folder = self.volume.clone().expect("there is a volume"),
            Step::Edit(member) => {
                self.stop(state, member).files = Configurations::new(first_version(&rules.new.membership), None)
            }
            Step::Install(member) | Step::Recover(member) => {
                let Beginning { origin, record } = Beginning::of(state, step);
                self.stop(state, member).folder.restore(origin, record.zxid());
            }
            Step::Rejoin(member) => {
                let epochs = Rules::joining(state, member).expect("a survivor was chosen");
                self.stop(state, member).folder = Folder { epochs, ..Folder::default() };
            }
        }
        Ok(())
    }

    /// Stops a member, and closes its connections to established leaders.
    fn stop(&mut self, state: &State, member: usize) -> &mut Server {
        for leader in (0..self.servers.len()).filter(|leader| state.phase(*leader) == Some(Phase::Established)) {
            if let Some(link) = self.links.remove(&(leader, member)) {
                self.servers[leader].handle(Event::LinkClosed(link));
            }
        }
        self.servers[member].stop();
        &mut self.servers[member]
    }

    fn restart(&mut self, member: usize) {
        let seed = self.next_number();
        self.links.retain(|(leader, _), _| *leader != member);
        self.servers[member].restart(zoo_core::random::mix(seed.into()));
    }

    fn vote(&mut self, member: usize, sender: ServerId, vote: &Notification) {
        let mut bytes = Vec::new();
        vote.encode(&mut bytes);
        self.servers[member].handle(Event::Notification { from: sender, bytes });
    }

    fn hear(&mut self, state: &State, member: usize, sender: usize) {
        let (position, id) = (state.members[sender].data.position(), server_id(sender));
        let vote = Notification {
            zxid: position.last,
            peer_epoch: position.current.0.into(),
            ..forged_vote(ServerState::Looking, id, self.servers[sender].files.committed())
        };
        self.restart(member);
        self.vote(member, id, &vote);
        self.servers[member].stop();
    }

    fn lead(&mut self, state: &State, candidate: usize, connected: Set) -> Result<(), RuledOut> {
        self.restart(candidate);
        // Every voter answers that it has no data, and then agrees with the candidate.
        while let Some(action) = self.servers[candidate].sent.pop_front() {
            let Action::Notify { to, bytes } = action else { continue };
            let vote = Notification::decode(&bytes).expect("the vote is valid");
            if vote.zxid == NO_ZXID {
                let answer = forged_vote(ServerState::Looking, to, self.servers[candidate].files.committed());
                self.vote(candidate, to, &Notification { zxid: NO_ZXID, ..answer });
            } else if vote.leader != server_id(candidate) {
                return Err(RuledOut);
            } else if self.servers[candidate].leader().is_none() {
                self.vote(candidate, to, &vote);
            }
        }
        // The candidate decides as soon as it can, so the highest epoch must arrive first.
        let mut learners: Vec<_> = connected.without(candidate).iter().collect();
        learners.sort_by_key(|learner| std::cmp::Reverse(state.members[*learner].data.accepted));
        for learner in learners {
            let data = &state.members[learner].data;
            let info = LearnerInfo {
                server: Some(server_id(learner)),
                protocol: PROTOCOL_VERSION,
                config_version: self.servers[learner].files.committed().version,
                capabilities: Capabilities::own(KeyUse::Unable),
                // The leader would remember a worse state, even if the learner is complete by the time of its ACKEPOCH.
                trust: Trust::Complete,
                summary: Some(data.position()),
                timing: None,
            };
            let packet =
                QuorumPacket::with_data(PacketType::FOLLOWERINFO, Zxid::new(data.accepted, 0), info.to_bytes());
            let link = self.open_link(learner, candidate);
            self.servers[candidate].handle(Event::LinkBytes(link, encoded(&packet)));
        }
        Ok(())
    }

    fn open_link(&mut self, learner: usize, leader: usize) -> LinkId {
        let link = LinkId(self.next_number());
        self.links.insert((leader, learner), link);
        self.servers[leader].handle(Event::LinkOpened(link, SocketAddr::from((Ipv4Addr::LOCALHOST, 1))));
        link
    }

    fn join(&mut self, state: &State, learner: usize, leader: usize, until: Stage) -> Result<(), RuledOut> {
        self.restart(learner);
        let epoch = state.leader(leader).term.epoch();
        if until == Stage::Configured {
            self.servers[learner].hang = Hang::SaveOfCurrent(epoch);
        }
        // In the model, a connection that begins during discovery ends with it.
        let until = if state.phase(leader) == Some(Phase::Discovery) { until.min(Stage::Answered) } else { until };
        self.connect(learner, leader, Epoch(0), until)?;
        self.servers[learner].stop();
        if until == Stage::Unsaved {
            self.restart(learner);
            self.servers[learner].stop();
        }
        Ok(())
    }

    fn diverge(&mut self, state: &State, learner: usize, leader: usize) -> Result<(), RuledOut> {
        self.restart(learner);
        for _ in 0..2 {
            self.connect(learner, leader, state.leader(leader).term.epoch(), Stage::Answered)?;
            self.servers[learner].wait(Duration::from_secs(5));
        }
        self.servers[learner].stop();
        Ok(())
    }

    /// Tells a learner that all others follow `leader` in the `reported` epoch, and runs its connection.
    fn connect(&mut self, learner: usize, leader: usize, reported: Epoch, until: Stage) -> Result<(), RuledOut> {
        for sender in (0..self.servers.len()).filter(|sender| *sender != learner) {
            let state = if sender == leader { ServerState::Leading } else { ServerState::Following };
            let vote = forged_vote(state, server_id(leader), self.servers[learner].files.committed());
            self.vote(learner, server_id(sender), &Notification { peer_epoch: reported.0.into(), ..vote });
        }
        let dial_of = |action| if let Action::Dial(dial, _) = action { Some(dial) } else { None };
        let dial = std::mem::take(&mut self.servers[learner].sent).into_iter().find_map(dial_of).ok_or(RuledOut)?;
        let link = self.open_link(learner, leader);
        self.servers[learner].leaders_history = self.servers[leader].history.clone();
        self.servers[learner].handle(Event::LeaderConnected(dial));
        let mut connection = Connection { link, dial, until, to_leader: Vec::new(), to_learner: Vec::new() };
        let (mut is_sending, mut is_receiving) = (true, true);
        while !self.servers[learner].sent.is_empty() || !self.servers[leader].sent.is_empty() {
            for action in std::mem::take(&mut self.servers[learner].sent) {
                is_sending = is_sending && self.pass_to_leader(&mut connection, leader, action);
            }
            for action in std::mem::take(&mut self.servers[leader].sent) {
                if let Action::ReportWhenSent(link) = action {
                    self.servers[leader].handle(Event::LinkSent(link));
                }
                is_receiving = is_receiving && self.pass_to_learner(&mut connection, learner, action);
            }
        }
        Ok(())
    }

    /// Returns false once this direction of the connection is cut.
    fn pass_to_leader(&mut self, connection: &mut Connection, leader: usize, action: Action) -> bool {
        let Action::ToLeader(_, bytes) = action else { return true };
        packets(&bytes).into_iter().all(|packet| {
            let arrives = connection.reaches_leader(packet.kind);
            if arrives {
                connection.to_leader.push(packet.kind);
                self.servers[leader].handle(Event::LinkBytes(connection.link, encoded(&packet)));
            }
            arrives
        })
    }

    fn pass_to_learner(&mut self, connection: &mut Connection, learner: usize, action: Action) -> bool {
        let learner = &mut self.servers[learner];
        match action {
            Action::ToLink(link, bytes) if link == connection.link => packets(&bytes).into_iter().all(|packet| {
                let arrives = connection.reaches_learner(packet.kind);
                if arrives {
                    connection.to_learner.push(packet.kind);
                    learner.can_save_proposal &=
                        packet.kind != PacketType::UPTODATE || connection.until != Stage::Unsaved;
                    learner.handle(Event::LeaderBytes(connection.dial, encoded(&packet)));
                }
                arrives
            }),
            Action::SnapshotToLink(link, state) if link == connection.link => {
                learner.handle(Event::LeaderBytes(connection.dial, state.into_bytes()));
                true
            }
            _ => true,
        }
    }

    fn create(&mut self, leader: usize) {
        let (mut body, path) = (Vec::new(), format!("/{}", self.next_number()).into());
        CreateRequest { path, data: None, acl: AclList::OPEN, flags: 0, ttl_ms: -1 }.encode(OpCode::CREATE, &mut body);
        self.servers[leader].request(OpCode::CREATE, body);
    }
}

fn first_version(membership: &Membership) -> Arc<Membership> {
    Arc::new(Membership { version: FIRST_VERSION, ..membership.clone() })
}

/// A vote that shows no history. Its round is far from any that the receiver reaches by itself.
fn forged_vote(state: ServerState, leader: ServerId, membership: &Membership) -> Notification {
    let (zxid, config) = (Zxid::ZERO, Some(membership.to_text()));
    Notification { state, leader, zxid, election_epoch: 99, peer_epoch: 0, version: NOTIFICATION_VERSION, config }
}

fn packets(bytes: &[u8]) -> Vec<QuorumPacket> {
    let mut reader = PacketReader::new(bytes.len());
    reader.push(bytes);
    std::iter::from_fn(|| reader.next_packet().expect("the packet is valid")).collect()
}

fn encoded(packet: &QuorumPacket) -> Vec<u8> {
    let mut bytes = Vec::new();
    packet.encode(&mut bytes);
    bytes
}
