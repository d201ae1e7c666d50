//! A model of one session that reconnects while it writes (S8, S11). It follows `forwarding.rs`, `kept.rs` and
//! `leading/state.rs` in `replica/member`, and takes replication as given: there is one log, with a committed prefix.
//!
//! Each connection keeps its order, but any of them can be slow. So requests and handshakes of an abandoned connection
//! can arrive at any later time. The leader can be replaced once, and does not notice that. The other servers keep
//! their connections, and the learner joins the new leader at any later time. It may also lose only its link, once.

use std::collections::VecDeque;

use stateright::{Checker, HasDiscoveries, Model, Property};

const SERVERS: usize = 3;

const IN_ORDER: &str = "S8: writes commit in order";
const SEEN_OR_LOST: &str = "S8: a resumed session sees each earlier write, or that write never commits";
const ONCE: &str = "S11: no write commits twice";
const ANSWERED: &str = "S11: each write of an open connection is answered";
const ANNOUNCED: &str = "S11: watches fire for exactly the committed records that a server shows";

/// The record of a move. It has no write's number.
const MOVE: u8 = 0;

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
    /// The leader does not log that the session has moved to another server.
    NoMoveRecord,
    /// A member sends its pending writes again, even if the new leader's history has them.
    ResendsCommitted,
    /// A member does not send the writes again that the new leader's history lacks.
    ResendsNothing,
    /// A member keeps its connections when it joins the same leader again, which then accepts their writes.
    KeepsWithinEpoch,
    /// The records that a member catches up on fire no watches.
    SilentCatchUp,
    /// A member keeps its connections although the new leader truncates records that it has applied.
    KeepsAfterTruncation,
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
    Moved,
    Revalidated(usize),
    Synced(usize),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Owner {
    Learner(usize),
    Local(usize),
    /// A link that has closed.
    Gone,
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
    /// On a learner: the connection that has the session, as far as it knows.
    connection: Option<usize>,
    /// Whether its handshake is unanswered.
    is_resuming: bool,
    /// The forwarded writes of that connection that are unanswered.
    pending: VecDeque<u8>,
    /// Between two leaders: the records of its log, which it has all applied.
    kept: Option<Vec<u8>>,
    /// The records whose watches have fired, or that precede all open connections.
    announced: Vec<u8>,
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
    has_lost_link: bool,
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
    /// Server 1 replaces the leader, with this many of its records. The flag says whether server 2 has logged them all.
    Elect(usize, bool),
    /// Server 2 joins the new leader.
    Join,
    /// Server 2 loses its link, and joins the same leader again.
    Rejoin,
}

struct Session {
    writes: u8,
    reconnects: usize,
    flaw: Option<Flaw>,
}

impl Server {
    fn close(&mut self) {
        (self.connection, self.is_resuming, self.pending) = (None, false, VecDeque::new());
    }

    fn apply(&mut self, record: u8) {
        self.applied += 1;
        self.announced.push(record);
        self.pending.pop_front_if(|write| *write == record);
        if record == MOVE && !self.is_resuming {
            self.close();
        }
    }

    fn lose_leader(&mut self, log: &[u8]) {
        (self.kept, self.to_leader, self.from_leader) = (Some(log.to_vec()), VecDeque::new(), VecDeque::new());
        if self.is_resuming {
            self.close();
        }
    }
}

impl State {
    fn writes(&self) -> impl Iterator<Item = u8> {
        self.committed().iter().copied().filter(|record| *record != MOVE)
    }

    /// Gives the session to `owner`, and tells a learner that has lost it.
    fn move_to(&mut self, owner: Owner, is_logged: bool) {
        match (self.owner.replace(owner), owner) {
            (Some(Owner::Local(_)), Owner::Local(_)) => return,
            (Some(previous), _) if previous == owner => return,
            (Some(Owner::Learner(previous)), _) => self.servers[previous].from_leader.push_back(ToLearner::Moved),
            _ => {}
        }
        self.log.extend(is_logged.then_some(MOVE));
    }

    fn committed(&self) -> &[u8] {
        &self.log[..self.servers[self.leader].applied]
    }

    fn learners(&self) -> impl Iterator<Item = usize> + use<> {
        let end = if self.servers[2].kept.is_some() { 2 } else { SERVERS };
        self.leader + 1..end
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
}

impl Session {
    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    fn propose(&self, state: &mut State, from: Owner, write: u8) {
        // A new leader does not know which learner has kept the session.
        if matches!(from, Owner::Learner(_)) {
            state.owner.get_or_insert(from);
        }
        if state.owner == Some(from) || self.has(Flaw::IgnoresOwner) {
            state.log.push(write);
        }
    }

    fn elect(&self, state: &mut State, count: usize, has_all: bool) {
        state.deposed = Some(std::mem::replace(&mut state.leader, 1));
        let logged = if has_all { state.log.len() } else { state.servers[2].applied };
        state.servers[2].lose_leader(&state.log[..logged]);
        state.log.truncate(count);
        state.servers[1].lose_leader(&state.log);
        state.syncs.clear();
        self.catch_up(&mut state.servers[1], &state.log);
        state.owner = state.servers[1].connection.take().map(Owner::Local);
        if !self.has(Flaw::ResendsNothing) {
            state.log.extend(&state.servers[1].pending);
        }
    }

    /// Applies the rest of the server's own log, and then the rest of the leader's `history`.
    fn catch_up(&self, server: &mut Server, history: &[u8]) {
        let (own, before) = (server.kept.take().unwrap_or_default(), server.clone());
        let shared = own.iter().zip(history).take_while(|(own, leaders)| own == leaders).count();
        own[before.applied..].iter().chain(&history[shared..]).for_each(|record| server.apply(*record));
        server.applied = history.len();
        if self.has(Flaw::ResendsCommitted) && server.connection.is_some() {
            server.pending = before.pending;
        }
        if self.has(Flaw::SilentCatchUp) {
            server.announced = before.announced;
        }
        if shared < own.len() && !self.has(Flaw::KeepsAfterTruncation) {
            server.close();
            server.announced = history.to_vec();
        }
    }

    fn join(&self, state: &mut State) {
        let (history, server) = (state.committed().to_vec(), &mut state.servers[2]);
        self.catch_up(server, &history);
        if !self.has(Flaw::ResendsNothing) {
            server.to_leader.extend(server.pending.iter().copied().map(ToLeader::Write));
        }
    }

    fn rejoin(&self, state: &mut State) {
        let server = &mut state.servers[2];
        server.lose_leader(&state.log[..server.applied]);
        if !self.has(Flaw::KeepsWithinEpoch) {
            server.close();
            state.owner = state.owner.map(|owner| if owner == Owner::Learner(2) { Owner::Gone } else { owner });
        }
        state.has_lost_link = true;
        state.syncs.retain(|(connection, _)| state.connections[*connection].server != 2);
        self.join(state);
    }

    fn read(&self, state: &mut State, connection: usize) -> Option<()> {
        let (request, at) = (state.connections[connection].unread.pop_front()?, state.connections[connection].server);
        let server = &mut state.servers[at];
        match request {
            _ if server.kept.is_some() => return None,
            Request::Handshake if Some(at) == state.deposed => {
                if self.has(Flaw::SyncSkipsQuorum) {
                    state.answer_handshake(connection);
                }
            }
            Request::Write(_) if Some(at) == state.deposed => {}
            Request::Handshake if at == state.leader => {
                state.move_to(Owner::Local(connection), !self.has(Flaw::NoMoveRecord));
                let count = if self.has(Flaw::LeaderSkipsSync) { 0 } else { state.log.len() };
                state.syncs.push_back((connection, count));
            }
            Request::Write(write) if at == state.leader => self.propose(state, Owner::Local(connection), write),
            Request::Handshake => {
                server.close();
                server.to_leader.push_back(ToLeader::Revalidate(connection));
            }
            Request::Write(write) => {
                if server.connection == Some(connection) || self.has(Flaw::ForwardsOldConnection) {
                    server.to_leader.push_back(ToLeader::Write(write));
                    server.pending.push_back(write);
                }
            }
        }
        Some(())
    }

    fn leader_reads(&self, state: &mut State, learner: usize) -> Option<()> {
        match state.servers[learner].to_leader.pop_front()? {
            ToLeader::Write(write) => self.propose(state, Owner::Learner(learner), write),
            ToLeader::Revalidate(connection) => {
                state.move_to(Owner::Learner(learner), !self.has(Flaw::NoMoveRecord));
                state.servers[learner].from_leader.push_back(ToLearner::Revalidated(connection));
            }
            ToLeader::Sync(connection) => state.syncs.push_back((connection, state.log.len())),
        }
        Some(())
    }

    fn learner_reads(&self, state: &mut State, learner: usize) -> Option<()> {
        let server = &mut state.servers[learner];
        match server.from_leader.pop_front()? {
            ToLearner::Commit => server.apply(state.log[server.applied]),
            ToLearner::Moved => server.close(),
            ToLearner::Revalidated(connection) => {
                server.close();
                (server.connection, server.is_resuming) = (Some(connection), true);
                server.to_leader.push_back(ToLeader::Sync(connection));
                if self.has(Flaw::LearnerSkipsSync) {
                    state.answer_handshake(connection);
                }
            }
            ToLearner::Synced(connection) if server.connection == Some(connection) => {
                server.is_resuming = false;
                state.answer_handshake(connection);
            }
            ToLearner::Synced(_) => {}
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
            has_lost_link: false,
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
        let counts = (state.committed().len()..=state.log.len()).filter(|_| state.deposed.is_none());
        steps.extend(counts.flat_map(|count| [Step::Elect(count, false), Step::Elect(count, true)]));
        steps.extend(state.servers[2].kept.is_some().then_some(Step::Join));
        steps.extend((state.deposed.is_none() && !state.has_lost_link).then_some(Step::Rejoin));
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
                let leader = &mut state.servers[state.leader];
                leader.apply(state.log[leader.applied]);
                state.learners().for_each(|learner| state.servers[learner].from_leader.push_back(ToLearner::Commit));
            }
            Step::Elect(count, has_all) => self.elect(&mut state, count, has_all),
            Step::Join => self.join(&mut state),
            Step::Rejoin => self.rejoin(&mut state),
        }
        state.answer_syncs();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::<Self>::always(IN_ORDER, |_, state| state.writes().is_sorted()),
            Property::<Self>::always(ONCE, |_, state| state.writes().zip(state.writes().skip(1)).all(|(a, b)| a != b)),
            Property::<Self>::always(ANSWERED, |_, state| {
                let is_idle = |it: &Server| it.kept.is_none() && it.to_leader.is_empty() && it.from_leader.is_empty();
                let is_over = state.committed() == state.log && state.servers.iter().all(is_idle);
                !is_over || state.servers.iter().all(|server| server.pending.is_empty())
            }),
            Property::<Self>::always(ANNOUNCED, |_, state| {
                state.servers.iter().all(|server| server.announced == state.committed()[..server.applied])
            }),
            Property::<Self>::sometimes("a kept write is sent again", |_, state| {
                state.leader == 1 && !state.servers[1].pending.is_empty()
            }),
            Property::<Self>::always(SEEN_OR_LOST, |_, state| {
                state.connections.iter().all(|Connection { earlier, seen, .. }| {
                    seen.is_none_or(|seen| state.committed()[seen..].iter().all(|it| *it == MOVE || it > earlier))
                })
            }),
            Property::<Self>::sometimes("a resumed session sees an earlier write", |_, state| {
                state.connections.iter().any(|connection| state.log[..connection.seen.unwrap_or(0)].contains(&1))
            }),
            Property::<Self>::sometimes("a write commits after an earlier one was lost", |_, state| {
                state.writes().next() > Some(1)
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
fn three_writes_and_one_reconnect() {
    explore(3, 1);
}

#[test]
fn every_mechanism_is_necessary() {
    for (flaw, property) in [
        (Flaw::IgnoresOwner, IN_ORDER),
        (Flaw::ForwardsOldConnection, IN_ORDER),
        (Flaw::LearnerSkipsSync, SEEN_OR_LOST),
        (Flaw::LeaderSkipsSync, SEEN_OR_LOST),
        (Flaw::SyncSkipsQuorum, SEEN_OR_LOST),
        (Flaw::NoMoveRecord, IN_ORDER),
        (Flaw::ResendsCommitted, ONCE),
        (Flaw::ResendsNothing, ANSWERED),
        (Flaw::KeepsWithinEpoch, ONCE),
        (Flaw::SilentCatchUp, ANNOUNCED),
        (Flaw::KeepsAfterTruncation, ANNOUNCED),
    ] {
        let checker = Session { writes: 2, reconnects: 1, flaw: Some(flaw) }.checker();
        let checker = checker.finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
        assert!(checker.discovery(property).is_some(), "{flaw:?} does not violate {property}");
    }
}
