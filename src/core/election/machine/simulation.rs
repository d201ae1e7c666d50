//! Simulates elections of 3, 5 and 7 servers with delays, losses and restarts. One seed determines each run.
//!
//! A run has two phases: the first has faults, and the second has none. During the first phase, notifications may be
//! lost or arrive up to half a second late. Links are cut for a while, and servers crash and restart with their durable
//! state.
//!
//! As with TCP, the messages from one server to another always stay in order. Messages from different senders may
//! overtake each other.
//!
//! The simulation uses a simplified model of ZAB. After an election, the leader has [`PATIENCE_MS`] to gather a quorum
//! of followers, and each follower waits equally long for its chosen server to lead. A server that times out starts a
//! new election. A leader with a quorum establishes a new epoch, and the followers adopt that epoch and the leader's
//! history. As in ZAB, the leader rejects a follower with a newer history.
//!
//! The simulation checks three properties. First, an established leader's history is at least as new as any history
//! that a quorum ever had. Second, the run ends with exactly one leader, which all other servers follow. Third, in a
//! run without faults, the first election's winner has the newest history among the servers that voted for it.

use super::*;
use crate::election::ElectionAction;
use crate::random::{Random, spread};

const MS: u64 = 1000;
/// The simulated time after which no more faults are injected.
const FAULTS_MS: u64 = 20_000;
/// The ensemble must have converged by this time. The limit is generous because a server may wait up to a minute before
/// it resends its vote.
const END_MS: u64 = 150_000;
const PATIENCE_MS: u64 = 1_500;
/// A run fails if it reaches this many steps. A correct run needs fewer. Without the limit, an election timer that
/// never advances would freeze simulated time, and the run would never end.
const STEPS_MAX: u64 = 1_000_000;
/// How often a server checks that its leader still leads.
const STEP_MS: u64 = 20;

struct Server {
    id: ServerId,
    election: Election,
    up: bool,
    /// `zxid` and `epoch` are the durable state: the last zxid of the server's history, and the epoch of that history.
    zxid: Zxid,
    epoch: Epoch,
    /// `outcome` holds the result of the current election and the time of that decision. `established` becomes true
    /// once this server and its leader have started the new epoch with a quorum.
    outcome: Option<(Outcome, u64)>,
    established: bool,
    /// `term` counts the elections that this server has finished. When a follower joins a leader, it copies the
    /// leader's `term` into its own `joined`. If that leader is later elected again, the two values differ. The
    /// follower then knows that its connection to the leader has been closed.
    term: u64,
    joined: u64,
    back_at: u64,
}

struct Message {
    at: u64,
    number: u64,
    from: usize,
    to: usize,
    bytes: Vec<u8>,
}

struct World {
    now: u64,
    random: Random,
    membership: Arc<Membership>,
    servers: Vec<Server>,
    messages: Vec<Message>,
    sent: u64,
    /// The arrival time of the last message between each pair of servers. A later message of that pair never arrives
    /// before this time, which keeps the messages in order.
    last: BTreeMap<(usize, usize), u64>,
    /// The time until which each link is cut.
    cut: BTreeMap<(usize, usize), u64>,
    /// The newest history that a quorum has stored so far. No later leader may have an older one.
    kept: (Epoch, Zxid),
    elections: u64,
    steps: u64,
    trace: u64,
}

impl World {
    fn new(seed: u64, voters: i64, observers: i64) -> Self {
        let mut random = Random::xorshift_star(spread(seed)).without_low_bits(11);
        let line = |id: i64| {
            let role = if id > voters { ":observer" } else { "" };
            format!("server.{id}=h{id}:1:2{role}\n")
        };
        let membership =
            Arc::new(Membership::parse_text(&(1..=voters + observers).map(line).collect::<String>()).unwrap());
        let hints = random.chance(50);
        let servers = (1..=voters + observers)
            .map(|id| {
                let id = ServerId(id);
                let options = Options { decide_early: hints, ..Options::new(id, Arc::clone(&membership)) };
                Server {
                    id,
                    election: Election::new(options),
                    up: false,
                    zxid: Zxid::new(Epoch(1), random.below(4) as u32 + 1),
                    epoch: Epoch(1),
                    outcome: None,
                    established: false,
                    term: 0,
                    joined: 0,
                    back_at: random.below(2_000),
                }
            })
            .collect();
        Self {
            now: 0,
            random,
            membership,
            servers,
            messages: Vec::new(),
            sent: 0,
            last: BTreeMap::new(),
            cut: BTreeMap::new(),
            kept: (Epoch(0), Zxid(0)),
            elections: 0,
            steps: 0,
            trace: 0xcbf2_9ce4_8422_2325,
        }
    }

    fn note(&mut self, what: u64) {
        self.trace = (self.trace ^ what ^ self.now.rotate_left(17)).wrapping_mul(0x0100_0000_01b3);
    }

    fn faulty(&self) -> bool {
        self.now < FAULTS_MS
    }

    fn instant(&self) -> Instant {
        Instant(self.now * MS)
    }

    fn is_cut(&self, one: usize, other: usize) -> bool {
        self.cut.get(&(one, other)).is_some_and(|until| self.now < *until)
    }

    fn post(&mut self, from: usize, to: usize, notification: &Notification) {
        let lost = self.is_cut(from, to) || (self.faulty() && self.random.chance(15));
        let delay =
            1 + if self.faulty() && self.random.chance(10) { self.random.below(500) } else { self.random.below(20) };
        if lost {
            return;
        }
        let at = (self.now + delay).max(self.last.get(&(from, to)).copied().unwrap_or(0));
        self.last.insert((from, to), at);
        self.sent += 1;
        let mut bytes = Vec::new();
        notification.encode(&mut bytes);
        self.messages.push(Message { at, number: self.sent, from, to, bytes });
    }

    /// Performs the pending actions of one server's election.
    fn perform(&mut self, place: usize) {
        self.servers[place].election.try_decide_early();
        self.servers[place].election.check_invariants();
        while let Some(action) = self.servers[place].election.poll() {
            match action {
                ElectionAction::Send { to, notification } => {
                    self.post(place, to.0 as usize - 1, &notification);
                }
                ElectionAction::Elected(outcome) => {
                    self.note(outcome.leader.0 as u64 * 31 + place as u64);
                    self.elections += 1;
                    assert!(outcome.role != ServerState::Looking && outcome.leader.0 > 0);
                    assert!(self.membership.contains_quorum(outcome.supporters.iter().copied()), "{outcome:?}");
                    self.servers[place].outcome = Some((outcome, self.now));
                    self.servers[place].established = false;
                    self.servers[place].term += 1;
                }
                ElectionAction::LeaderLooking => {}
                ElectionAction::MembershipSeen(seen) => panic!("unexpected configuration change: {seen:?}"),
            }
        }
    }

    fn start_election(&mut self, place: usize) {
        let now = self.instant();
        let server = &mut self.servers[place];
        (server.outcome, server.established) = (None, false);
        server.election.start(now, server.zxid, server.epoch);
        self.perform(place);
    }

    /// Injects crashes and link cuts, and restarts crashed servers.
    fn inject_faults(&mut self) {
        for place in 0..self.servers.len() {
            if !self.servers[place].up && self.now >= self.servers[place].back_at {
                let options = self.servers[place].election.options.clone();
                self.servers[place].election = Election::new(options);
                self.servers[place].up = true;
                self.start_election(place);
            } else if self.servers[place].up && self.faulty() && self.random.below(10_000) < 15 {
                self.note(0xdead + place as u64);
                self.servers[place].up = false;
                self.servers[place].outcome = None;
                self.servers[place].established = false;
                self.servers[place].back_at = self.now + self.random.below(4_000);
                self.messages.retain(|message| message.from != place && message.to != place);
                self.hint(place, false);
            }
        }
        if self.faulty() && self.random.below(1_000) < 5 {
            let (one, other) =
                (self.random.below(self.servers.len() as u64), self.random.below(self.servers.len() as u64));
            let until = (self.now + self.random.below(5_000)).min(FAULTS_MS);
            self.cut.insert((one as usize, other as usize), until);
            if self.random.chance(70) {
                self.cut.insert((other as usize, one as usize), until);
            }
        }
    }

    /// Tells some of the other servers, chosen at random, that the server at `place` is up or down. The rest are not
    /// told, so their view may be wrong, as in a real network.
    fn hint(&mut self, place: usize, is_there: bool) {
        let (now, id) = (self.instant(), self.servers[place].id);
        for other in (0..self.servers.len()).filter(|other| *other != place) {
            if self.servers[other].up && self.random.chance(60) {
                if is_there {
                    self.servers[other].election.connected(now, id);
                } else {
                    self.servers[other].election.disconnected(now, id);
                }
                self.perform(other);
            }
        }
    }

    /// Simulates a simplified ZAB for the servers that have finished an election. Each server either takes up its role
    /// or starts a new election.
    fn act_on_outcomes(&mut self) {
        let mut followers = BTreeMap::<usize, BTreeSet<ServerId>>::new();
        for place in 0..self.servers.len() {
            let Some((outcome, since)) = self.servers[place].outcome.clone() else { continue };
            let leader = outcome.leader.0 as usize - 1;
            let leads = self.servers[leader].up
                && self.servers[leader].outcome.as_ref().is_some_and(|(it, _)| it.role == ServerState::Leading);
            let reachable = leader == place || !(self.is_cut(place, leader) || self.is_cut(leader, place));
            let data = |server: &Server| (server.epoch, server.zxid);
            let refused = data(&self.servers[place]) > data(&self.servers[leader]);
            let torn = self.servers[place].established && self.servers[place].joined != self.servers[leader].term;
            if torn {
                self.note(0xf1 + place as u64);
                self.start_election(place);
            } else if leads && reachable && !refused {
                followers.entry(leader).or_default().insert(ServerId(place as i64 + 1));
            } else if self.now - since > PATIENCE_MS || (leads && refused) {
                self.note(0xf0 + place as u64);
                self.start_election(place);
            }
        }
        for (leader, set) in followers {
            let Some((_, since)) = self.servers[leader].outcome else { continue };
            if !self.membership.contains_quorum(set.iter().copied()) {
                if self.now - since > PATIENCE_MS {
                    self.note(0xf00 + leader as u64);
                    self.start_election(leader);
                }
                continue;
            }
            let server = &self.servers[leader];
            if !server.established {
                let history = (server.epoch, server.zxid);
                assert!(history >= self.kept, "{:?} leads with {history:?}, older than {:?}", server.id, self.kept);
                let epoch = Epoch(self.servers.iter().map(|it| it.epoch.0).max().unwrap_or(0) + 1);
                self.servers[leader].epoch = epoch;
                self.servers[leader].zxid = Zxid::new(epoch, 1);
                self.kept = (epoch, Zxid::new(epoch, 1));
                self.note(u64::from(epoch.0) << 20);
            }
            let (epoch, zxid) = (self.servers[leader].epoch, self.servers[leader].zxid);
            let term = self.servers[leader].term;
            for id in set {
                let follower = &mut self.servers[id.0 as usize - 1];
                if !follower.established {
                    follower.established = true;
                    follower.joined = term;
                    (follower.epoch, follower.zxid) = (epoch, zxid);
                    follower.election.established(epoch);
                }
            }
        }
    }

    fn step(&mut self) {
        self.steps += 1;
        assert!(self.steps < STEPS_MAX, "time stands still at {} ms", self.now);
        // Advance to the next event: a message, a timer, or the next periodic check.
        let next_step = (self.now / STEP_MS + 1) * STEP_MS;
        let next_message = self.messages.iter().map(|message| message.at).min().unwrap_or(u64::MAX);
        let timers = self.servers.iter().filter(|server| server.up).filter_map(|server| server.election.timer());
        let next_timer = timers.map(|at| at.as_millis()).min().unwrap_or(u64::MAX);
        self.now = next_step.min(next_message).min(next_timer).max(self.now);
        let due = |message: &Message, now| message.at <= now;
        while let Some(place) = (0..self.messages.len())
            .filter(|place| due(&self.messages[*place], self.now))
            .min_by_key(|place| (self.messages[*place].at, self.messages[*place].number))
        {
            let message = self.messages.swap_remove(place);
            if self.servers[message.to].up {
                let notification = Notification::decode(&message.bytes).unwrap();
                self.note(message.number);
                let (now, from) = (self.instant(), self.servers[message.from].id);
                self.servers[message.to].election.handle(now, from, &notification);
                self.perform(message.to);
            }
        }
        for place in 0..self.servers.len() {
            if self.servers[place].up {
                let now = self.instant();
                self.servers[place].election.tick(now);
                self.perform(place);
            }
        }
        if self.now == next_step {
            self.inject_faults();
            self.act_on_outcomes();
            if self.now == FAULTS_MS {
                for place in 0..self.servers.len() {
                    self.hint(place, true);
                }
            }
        }
    }

    /// Whether exactly one server leads and all others follow it.
    fn is_well(&self) -> bool {
        let mut leaders = self.servers.iter().filter(|it| it.election.state() == ServerState::Leading);
        let (Some(leader), None) = (leaders.next(), leaders.next()) else { return false };
        self.servers.iter().all(|it| it.up && it.established && it.election.vote().leader == leader.id)
    }

    /// Simulates an attacker during an election. The attacker impersonates the last server, and sends all other servers
    /// a vote with the highest possible round number.
    fn forge_last_round(&mut self) {
        let last = self.servers.len() - 1;
        let forged = Notification {
            state: ServerState::Looking,
            leader: self.servers[0].id,
            zxid: Zxid::ZERO,
            election_epoch: i64::MAX,
            peer_epoch: 0,
            version: NOTIFICATION_VERSION,
            config: None,
        };
        for to in 0..last {
            self.post(last, to, &forged);
        }
    }

    fn run(seed: u64, voters: i64, observers: i64) -> Self {
        let mut world = Self::new(seed, voters, observers);
        while world.now < FAULTS_MS / 4 {
            world.step();
        }
        if seed.is_multiple_of(5) {
            world.forge_last_round();
        }
        while world.now < END_MS && !(world.now > FAULTS_MS + 1_000 && world.is_well()) {
            world.step();
        }
        assert!(
            world.is_well(),
            "seed {seed}, {voters} voters: not recovered after {} s: {:?}",
            world.now / 1000,
            world.servers.iter().map(|it| (it.id.0, it.election.state(), it.election.vote())).collect::<Vec<_>>()
        );
        world
    }
}

#[test]
fn one_leader_is_eventually_elected_and_no_committed_history_is_lost() {
    let (mut elections, mut longest) = (0, 0);
    let seeds = if cfg!(debug_assertions) { 16 } else { 150 };
    for seed in 1..=seeds {
        let (voters, observers) = [(3, 0), (5, 1), (7, 0), (3, 2)][seed as usize % 4];
        let world = World::run(seed, voters, observers);
        elections += world.elections;
        longest = longest.max(world.now - FAULTS_MS);
    }
    // Check that the faults caused enough elections.
    assert!(elections > seeds * 6, "only {elections} elections");
    println!("{elections} elections, well again at the latest {longest} ms after the last fault");
}

#[test]
fn the_same_seed_is_the_same_run() {
    for seed in [1, 2, 3, 77] {
        let runs = [World::run(seed, 5, 1), World::run(seed, 5, 1)];
        assert_eq!((runs[0].trace, runs[0].now, runs[0].sent), (runs[1].trace, runs[1].now, runs[1].sent));
    }
    assert_ne!(World::run(1, 5, 0).trace, World::run(2, 5, 0).trace);
}

/// Without faults, the first election picks the best history among the servers that took part.
#[test]
fn the_winner_has_the_best_history_in_its_quorum() {
    for seed in 1..=200 {
        for voters in [3, 5, 7] {
            let mut world = World::new(seed, voters, 0);
            world.now = FAULTS_MS;
            for server in &mut world.servers {
                server.back_at += FAULTS_MS;
            }
            let rank = |server: &Server| (server.epoch, server.zxid, server.id);
            let ranks: Vec<_> = world.servers.iter().map(rank).collect();
            while !world.servers.iter().any(|it| it.established) && world.now < END_MS {
                world.step();
            }
            let leader = world.servers.iter().find(|it| it.election.state() == ServerState::Leading);
            let leader = leader.unwrap_or_else(|| panic!("seed {seed}: nobody leads"));
            let (outcome, _) = leader.outcome.as_ref().unwrap();
            let rank_of = |id: &ServerId| ranks[id.0 as usize - 1];
            for supporter in &outcome.supporters {
                assert!(rank_of(supporter) <= rank_of(&leader.id), "seed {seed}, {voters} voters: {outcome:?}");
            }
        }
    }
}
