//! A model of one session that reconnects while it writes (S8). It follows `replica/member/following/forwarding.rs` and
//! `replica/member/leading/state.rs`, and takes replication as given: there is one log, with a committed prefix.
//!
//! Each connection keeps its order, but any of them can be slow. So requests and handshakes of an abandoned connection
//! can arrive at any later time. The leader can be replaced once, and does not notice that.

use std::collections::VecDeque;

use stateright::{Checker, HasDiscoveries, Model, Property};

const SERVERS: usize = 3;

const IN_ORDER: &str = "S8: writes commit in order";
const SEEN_OR_LOST: &str = "S8: a resumed session sees each earlier write, or that write never commits";

/// A mechanism that is removed. The checker must then find a counterexample.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Flaw {
    /// The leader accepts a write from a server or connection that the session has left.
    IgnoresOwner,
    /// A learner keeps forwarding the writes of the session's previous connection.
    ForwardsOldConnection,
    /// A learner answers the handshake as soon as the leader has revalidated the session.
    LearnerSkipsSync,
    /// The leader answers the handshake of its own client at once.
    LeaderSkipsSync,
    /// The leader answers a `sync` without asking a quorum whether it still leads.
    SyncSkipsQuorum,
}

/// Writes are numbered from 1 in the order in which the client sends them, and connections from 0.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Request {
    Handshake,
    Write(u8),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum ToLeader {
    Write(u8),
    Revalidate(usize),
    Sync(usize),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum ToLearner {
    Commit,
    Revalidated(usize),
    Synced(usize),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Owner {
    Learner(usize),
    Local(usize),
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Connection {
    server: usize,
    unread: VecDeque<Request>,
    /// How many writes the client sent on earlier connections.
    earlier: u8,
    /// How many records the server had applied when the client got the response to its handshake.
    seen: Option<usize>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct Server {
    applied: usize,
    /// On a learner: the connection with the latest handshake.
    connection: Option<usize>,
    to_leader: VecDeque<ToLeader>,
    from_leader: VecDeque<ToLearner>,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct State {
    /// The last connection is the client's present one.
    connections: Vec<Connection>,
    sent: u8,
    servers: [Server; SERVERS],
    leader: usize,
    deposed: Option<usize>,
    owner: Option<Owner>,
    log: Vec<u8>,
    /// The connections whose `sync` waits, each with the number of records that must commit first.
    syncs: VecDeque<(usize, usize)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    Write,
    Reconnect(usize),
    /// A server reads the next request of this connection.
    Read(usize),
    LeaderReads(usize),
    LearnerReads(usize),
    Commit,
    /// Server 1 replaces the leader, with this many of its records.
    Elect(usize),
}

struct Session {
    writes: u8,
    reconnects: usize,
    flaw: Option<Flaw>,
}

impl State {
    fn committed(&self) -> &[u8] {
        &self.log[..self.servers[self.leader].applied]
    }

    fn learners(&self) -> impl Iterator<Item = usize> + use<> {
        let (leader, deposed) = (self.leader, self.deposed);
        (0..SERVERS).filter(move |server| *server != leader && Some(*server) != deposed)
    }

    fn answer_handshake(&mut self, connection: usize) {
        if connection + 1 == self.connections.len() {
            self.connections[connection].seen = Some(self.servers[self.connections[connection].server].applied);
        }
    }

    fn answer_syncs(&mut self) {
        while let Some(&(connection, _)) = self.syncs.front().filter(|(_, count)| *count <= self.committed().len()) {
            self.syncs.pop_front();
            match self.connections[connection].server {
                server if server == self.leader => self.answer_handshake(connection),
                learner => self.servers[learner].from_leader.push_back(ToLearner::Synced(connection)),
            }
        }
    }

    /// Every server but the old leader closes its connections, and synchronizes with the new one.
    fn elect(&mut self, count: usize) {
        self.deposed = Some(std::mem::replace(&mut self.leader, 1));
        self.log.truncate(count);
        (self.owner, self.syncs) = (None, VecDeque::new());
        self.servers[1..].fill(Server { applied: count, ..Server::default() });
        // A handshake that the server has not read yet can still arrive.
        for connection in self.connections.iter_mut().filter(|connection| connection.server != 0) {
            connection.unread.retain(|request| *request == Request::Handshake);
        }
    }
}

impl Session {
    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn propose(&self, state: &mut State, from: Owner, write: u8) {
        if state.owner == Some(from) || self.has(Flaw::IgnoresOwner) {
            state.log.push(write);
        }
    }

    fn read(&self, state: &mut State, connection: usize) -> Option<()> {
        let (request, at) = (state.connections[connection].unread.pop_front()?, state.connections[connection].server);
        let server = &mut state.servers[at];
        match request {
            Request::Handshake if Some(at) == state.deposed => {
                if self.has(Flaw::SyncSkipsQuorum) {
                    state.answer_handshake(connection);
                }
            }
            Request::Write(_) if Some(at) == state.deposed => {}
            Request::Handshake if at == state.leader => {
                state.owner = Some(Owner::Local(connection));
                let count = if self.has(Flaw::LeaderSkipsSync) { 0 } else { state.log.len() };
                state.syncs.push_back((connection, count));
            }
            Request::Write(write) if at == state.leader => self.propose(state, Owner::Local(connection), write),
            Request::Handshake => {
                server.connection = Some(connection);
                server.to_leader.push_back(ToLeader::Revalidate(connection));
            }
            Request::Write(write) => {
                if server.connection == Some(connection) || self.has(Flaw::ForwardsOldConnection) {
                    server.to_leader.push_back(ToLeader::Write(write));
                }
            }
        }
        Some(())
    }

    fn leader_reads(&self, state: &mut State, learner: usize) -> Option<()> {
        match state.servers[learner].to_leader.pop_front()? {
            ToLeader::Write(write) => self.propose(state, Owner::Learner(learner), write),
            ToLeader::Revalidate(connection) => {
                state.owner = Some(Owner::Learner(learner));
                state.servers[learner].from_leader.push_back(ToLearner::Revalidated(connection));
            }
            ToLeader::Sync(connection) => state.syncs.push_back((connection, state.log.len())),
        }
        Some(())
    }

    fn learner_reads(&self, state: &mut State, learner: usize) -> Option<()> {
        let server = &mut state.servers[learner];
        match server.from_leader.pop_front()? {
            ToLearner::Commit => server.applied += 1,
            ToLearner::Revalidated(connection) if !self.has(Flaw::LearnerSkipsSync) => {
                server.to_leader.push_back(ToLeader::Sync(connection));
            }
            ToLearner::Revalidated(connection) | ToLearner::Synced(connection) => state.answer_handshake(connection),
        }
        Some(())
    }
}

impl Model for Session {
    type State = State;
    type Action = Step;

    /// The session starts on the leader, on its successor or on the other learner.
    fn init_states(&self) -> Vec<State> {
        let state = |server| State {
            connections: vec![Connection { server, unread: [Request::Handshake].into(), earlier: 0, seen: None }],
            sent: 0,
            servers: Default::default(),
            leader: 0,
            deposed: None,
            owner: None,
            log: Vec::new(),
            syncs: VecDeque::new(),
        };
        (0..SERVERS).map(state).collect()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let is_connected = state.connections.last().is_some_and(|connection| connection.seen.is_some());
        steps.extend((is_connected && state.sent < self.writes).then_some(Step::Write));
        steps.extend((0..SERVERS).filter(|_| state.connections.len() <= self.reconnects).map(Step::Reconnect));
        steps.extend((0..state.connections.len()).map(Step::Read));
        steps.extend(state.learners().flat_map(|learner| [Step::LeaderReads(learner), Step::LearnerReads(learner)]));
        steps.extend((state.committed().len() < state.log.len()).then_some(Step::Commit));
        steps.extend((state.committed().len()..=state.log.len()).filter(|_| state.deposed.is_none()).map(Step::Elect));
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let mut state = state.clone();
        match step {
            Step::Write => {
                state.sent += 1;
                state.connections.last_mut()?.unread.push_back(Request::Write(state.sent));
            }
            Step::Reconnect(server) => {
                let unread = [Request::Handshake].into();
                state.connections.push(Connection { server, unread, earlier: state.sent, seen: None });
            }
            Step::Read(connection) => self.read(&mut state, connection)?,
            Step::LeaderReads(learner) => self.leader_reads(&mut state, learner)?,
            Step::LearnerReads(learner) => self.learner_reads(&mut state, learner)?,
            Step::Commit => {
                state.servers[state.leader].applied += 1;
                state.learners().for_each(|learner| state.servers[learner].from_leader.push_back(ToLearner::Commit));
            }
            Step::Elect(count) => state.elect(count),
        }
        state.answer_syncs();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(IN_ORDER, |_, state| state.committed().is_sorted()),
            Property::<Self>::always(SEEN_OR_LOST, |_, state| {
                state.connections.iter().all(|Connection { earlier, seen, .. }| {
                    seen.is_none_or(|seen| state.committed()[seen..].iter().all(|write| write > earlier))
                })
            }),
            Property::<Self>::sometimes("a resumed session sees an earlier write", |_, state| {
                state.connections.iter().any(|connection| connection.seen > Some(0))
            }),
            Property::<Self>::sometimes("a write commits after an earlier one was lost", |_, state| {
                state.committed().first() > Some(&1)
            }),
        ]
    }
}

fn explore(writes: u8, reconnects: usize) {
    let model = Session { writes, reconnects, flaw: None };
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    checker.assert_properties();
    println!("{} states", checker.unique_state_count());
}

#[test]
fn two_writes_and_one_reconnect() {
    explore(2, 1);
}

#[test]
#[ignore = "long; tests/run full runs it"]
fn three_writes_and_two_reconnects() {
    explore(3, 2);
}

#[test]
fn every_mechanism_is_necessary() {
    for (flaw, property) in [
        (Flaw::IgnoresOwner, IN_ORDER),
        (Flaw::ForwardsOldConnection, IN_ORDER),
        (Flaw::LearnerSkipsSync, SEEN_OR_LOST),
        (Flaw::LeaderSkipsSync, SEEN_OR_LOST),
        (Flaw::SyncSkipsQuorum, SEEN_OR_LOST),
    ] {
        let checker = Session { writes: 2, reconnects: 1, flaw: Some(flaw) }.checker();
        let checker = checker.finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
        assert!(checker.discovery(property).is_some(), "{flaw:?} does not violate {property}");
    }
}
