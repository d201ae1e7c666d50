//! Scripted runs. Each sets up one situation directly, so that it still occurs when the code changes. Most of these
//! situations have once shown a bug.
//!
//! All checkers watch a scenario. When its script ends, all servers are healed, and must reach the same state.

mod memory;
mod preferred;
mod sessions;
mod sick;
mod volume;

use zoo_core::ids::{Epoch, Zxid};
use zoo_core::replica::Transfer;
use zoo_core::wire::election::Notification;
use zoo_core::wire::trust::Trust;

use crate::client::{Client, Link, Order};
use crate::cuts::member_list;
use crate::ledger::DiskState;
use crate::plan::{Handicap, Plan, Sabotage, WIPED_FOR};
use crate::run::{PROGRESS_WITHIN, PROGRESS_WRITES, PROGRESS_WRITES_FULL, must_progress, run_script};
use crate::server::{Crash, Server};
use crate::world::World;

/// Long enough for several elections, and for `initLimit` to pass twice.
const A_WHILE: u64 = 5_000_000;

/// Runs a script, once all servers have joined and the clients have written. `ZOO_SIM_TRACE` prints the events.
fn violation_in(plan: Plan, script: impl FnOnce(&mut World)) -> Option<String> {
    let trace = std::env::var_os("ZOO_SIM_TRACE").is_some();
    let outcome = run_script(Plan { trace, ..plan }, |world| {
        world.must("all servers join", |world| world.servers.iter().all(Server::is_serving));
        world.write();
        script(world);
        world.clients.iter_mut().for_each(|client| client.only_server = None);
    });
    outcome.violation
}

fn play(plan: Plan, script: impl FnOnce(&mut World)) {
    assert_eq!(violation_in(plan, script), None);
}

/// Plays a scenario that needs the code that `sabotage` breaks, if there is one. Returns what a checker has found.
/// Random runs would have to search long for these sabotages.
pub fn expose(sabotage: Sabotage, checks_disks: bool) -> Option<String> {
    let (plan, script): (Plan, fn(&mut World)) = match sabotage {
        Sabotage::AckBeforeSync => (busy(), cut_the_power_of_slow_disks),
        Sabotage::EpochBeforeHistory => (Plan::calm(3, 0), cut_the_power_after_a_synchronization),
        Sabotage::CommitWithoutQuorum | Sabotage::SkippedTruncation | Sabotage::InventedCommit => {
            (Plan::calm(3, 0), |world| _ = return_with_an_uncommitted_record(world))
        }
        Sabotage::EndlessLease => (busy(), |world| pause_the_host_of_a_session(world, true)),
        Sabotage::ForgottenLineage => (Plan::calm(3, 1), use_the_zxids_of_an_observer_again),
        Sabotage::ForgottenCommit => (Plan::calm(3, 0), restore_within_an_epoch),
        Sabotage::IgnoredEdit => (growing(), edit_after_a_reconfiguration),
        Sabotage::TrustedDamage | Sabotage::ForgottenDamage => {
            (Plan::calm(3, 0), |world| _ = damage_both_copies(world))
        }
        Sabotage::LostResend | Sabotage::DoubledResend | Sabotage::SilentCatchUp => (crowded(), change_leaders),
        _ => return None,
    };
    let violation = violation_in(Plan { sabotage: Some(sabotage), checks_disks, ..plan }, script);
    violation.filter(|violation| !violation.contains(file!()) && !violation.starts_with("no progress"))
}

impl World {
    /// Runs until the very event that makes the condition true.
    fn must(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        assert!(self.run_checking(PROGRESS_WITHIN, 0, is_so), "the script waits in vain until {what}");
    }

    fn must_not(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        assert!(!self.run_checking(A_WHILE, 0, is_so), "{what}");
    }

    /// Waits until every client has written, and all servers that serve have these writes on disk.
    fn write(&mut self) {
        self.clients.iter_mut().for_each(|client| client.is_retired = false);
        must_progress(self, "in the script", PROGRESS_WRITES, |_| true);
        let last = self.ledger.last();
        self.must("the writes are durable", |world| {
            let mut servers = world.servers.iter().zip(&world.ledger.disk_states);
            servers.all(|(server, disk_state)| !server.is_serving() || disk_state.durable >= last)
        });
    }

    /// Lets the clients send only pings, until the next call to `write`.
    fn quiesce(&mut self) {
        self.clients.iter_mut().for_each(|client| client.is_retired = true);
        self.must("all servers have the same log", |world| {
            let is_even = |disk: &DiskState| disk.last() == world.ledger.last() && disk.durable == disk.last();
            world.clients.iter().all(Client::is_quiet) && world.ledger.disk_states.iter().all(is_even)
        });
    }

    fn down(&mut self, servers: &[usize]) {
        for server in servers {
            self.servers[*server].is_kept_down = true;
            self.crash(*server, Crash::PowerCut);
        }
    }

    fn up(&mut self, servers: &[usize]) {
        for server in servers {
            self.servers[*server].is_kept_down = false;
            self.start(*server);
        }
    }

    fn must_serve(&mut self, servers: &[usize]) {
        self.must("the servers serve", |world| servers.iter().all(|server| world.servers[*server].is_serving()));
    }

    /// Restarts the running `servers` at once, and waits until they serve in a new epoch.
    fn new_epoch(&mut self, servers: &[usize]) {
        servers.iter().for_each(|server| self.crash(*server, Crash::Kill));
        self.up(servers);
        self.must_serve(servers);
    }

    /// The leader, followed by the first other servers.
    fn cast<const N: usize>(&self) -> [usize; N] {
        let leader = self.leader().expect("the script has waited for a leader");
        let mut servers = [leader].into_iter().chain((0..self.servers.len()).filter(|server| *server != leader));
        std::array::from_fn(|_| servers.next().expect("the plan has enough servers"))
    }

    fn isolate(&mut self, server: usize, from: &[usize]) {
        self.network.blocked.extend(from.iter().flat_map(|other| [(server, *other), (*other, server)]));
    }

    /// Stops all servers cleanly, and gives `servers` their data of the first backup.
    fn restore(&mut self, servers: &[usize]) {
        let backup = self.backups[0].clone();
        self.while_stopped(|_| true, |world| servers.iter().for_each(|server| world.attach(*server, &backup[*server])));
    }

    /// Keeps the operator from discarding the data of `server`, and waits until it has diverged.
    fn must_diverge(&mut self, server: usize) {
        self.servers[server].is_discard_due = true;
        self.must("the server diverges", |world| world.servers[server].trust == Trust::Diverged);
    }

    /// Lets a client ask for a configuration in which exactly `voters` vote.
    fn request_voters(&mut self, voters: &[usize]) {
        let text = member_list(voters.iter().copied(), |_| true, Zxid::ZERO).to_text();
        let lines = text.lines().filter(|line| line.starts_with("server.")).map(|line| format!("{line};1"));
        self.clients[0].order = Some(Order::Members(lines.collect::<Vec<_>>().join(",")));
    }

    /// Lets the first client reconnect until it has reached `server`.
    fn connect_to(&mut self, server: usize) {
        while self.host() != Some(server) {
            self.client_hangs_up(0);
            self.must("the client connects", |world| world.host().is_some());
        }
    }

    /// Lets a client leave its connection, and try only `server` from now on.
    fn steer(&mut self, client: usize, server: usize) {
        self.clients[client].only_server = Some(server);
        self.client_hangs_up(client);
    }

    /// Lets the first client send a request, and waits until it has left.
    fn order(&mut self, order: Order) {
        self.clients[0].order = Some(order);
        self.must("the client sends its request", |world| world.clients[0].order.is_none());
    }

    /// The server that the first client is connected to.
    fn host(&self) -> Option<usize> {
        let Link::Open(stream) = self.clients[0].link else { return None };
        Some(self.network.streams.get(&stream)?.machines[1])
    }
}

/// The default timeouts, on a calm network. They also leave a script time for several steps within one lease.
fn with_default_timeouts(plan: Plan) -> Plan {
    Plan { tick_ms: 2_000, failover_ms: 1_000, finalize_wait_ms: 200, loses_votes: false, ..plan }
}

// --- kept connections ---

/// Enough load that every leader change meets requests in flight, and enough history that nobody needs a snapshot.
fn crowded() -> Plan {
    // A lost vote can delay an election until the members give up their connections.
    let calm = Plan { loses_votes: false, ..Plan::calm(3, 1) };
    Plan { clients: 6, pipelined: 6, think: 1_000, shards: 2, history_max: 10_000, ..calm }
}

/// Changes the leader in every way. The clients of the members that keep running must keep their connections.
fn change_leaders(world: &mut World) {
    world.clients.iter_mut().for_each(|client| client.is_steady = true);
    for round in 0..12 {
        world.write();
        let ([leader, follower], is_killed) = (world.cast(), round % 3 == 0);
        let is_spared = |link: &Link| match link {
            Link::Open(stream) => !is_killed || world.network.streams[stream].machines[1] != leader,
            Link::None | Link::Connecting(..) => false,
        };
        let spared: Vec<Link> = world.clients.iter().map(|client| client.link).filter(is_spared).collect();
        // After a quick restart, it could win the election again.
        world.servers[leader].is_kept_down = is_killed;
        match round % 3 {
            0 => world.crash(leader, Crash::Kill),
            1 => assert!(world.transfer(leader, Transfer::Yield)),
            _ => assert!(world.transfer(follower, Transfer::Claim)),
        }
        world.must("another server leads", |world| world.leader().is_some_and(|new| new != leader));
        assert!(round % 3 != 2 || world.leader() == Some(follower), "the claimant does not lead");
        world.up(&[leader]);
        world.must_serve(&[0, 1, 2, 3]);
        world.write();
        let is_open = |link: &Link| world.clients.iter().any(|client| client.link == *link);
        // A sabotage is for the checkers to find, perhaps in a later round.
        assert!(world.plan.sabotage.is_some() || spared.iter().all(is_open), "round {round} has closed a connection");
    }
}

#[test]
fn connections_outlast_transfers_and_the_end_of_a_leader() {
    play(crowded(), change_leaders);
}

#[test]
fn a_member_without_a_quorum_closes_its_connections() {
    // It waits until its lease ends for the votes of a silent machine, and a second for those of a process that has ended.
    for (crash, tenths) in [(Crash::PowerCut, 90..=100), (Crash::Kill, 10..=10)] {
        play(with_default_timeouts(Plan { reports_peers: true, ..Plan::calm(3, 0) }), |world| {
            let [leader, host, other] = world.cast();
            world.connect_to(host);
            world.quiesce();
            [other, leader].into_iter().for_each(|server| world.servers[server].is_kept_down = true);
            world.crash(other, crash);
            world.crash(leader, Crash::Kill);
            let since = world.now;
            world.must("the connection ends", |world| world.host().is_none());
            assert!(tenths.contains(&((world.now - since) / 100_000)), "{crash:?}");
        });
    }
}

#[test]
fn a_leader_goes_on_if_its_successor_cannot_keep_up() {
    play(crowded(), |world| {
        let [leader, slow] = world.cast();
        world.servers[slow].disk_slowness = 10_000;
        world.run_until(20_000, |_| false);
        assert!(world.transfer(slow, Transfer::Claim));
        let is_transferring =
            |world: &World| world.servers[leader].process.iter().any(|it| it.replica.is_transferring());
        world.must("the transfer begins", is_transferring);
        world.must("the transfer ends", |world| !is_transferring(world));
        world.servers[slow].disk_slowness = 1;
        world.write();
        assert_eq!(world.leader(), Some(leader));
    });
}

// --- elections ---

/// Seeds 3, 189 and 260. The clients' first requests afterwards see a zxid with the counter 0.
#[test]
fn a_member_that_missed_epochs_without_transactions_completes_a_quorum() {
    play(Plan::calm(3, 0), |world| {
        let [leader, follower, absent] = world.cast();
        world.quiesce();
        world.down(&[absent]);
        let last = world.ledger.last();
        (0..3).for_each(|_| world.new_epoch(&[leader, follower]));
        world.down(&[leader]);
        world.up(&[absent]);
        world.must_serve(&[follower, absent]);
        assert_eq!(world.ledger.last(), last, "the epochs were to stay empty");
        world.write();
    });
}

/// Seeds 282 and 642: the vote had an older epoch than the ACKEPOCH, so the member was ahead of the leader it chose.
#[test]
fn a_member_that_logged_an_epoch_without_saving_it_votes_with_that_epoch() {
    play(Plan::calm(3, 0), |world| {
        let [leader, follower, late] = world.cast();
        world.down(&[late]);
        world.new_epoch(&[leader, follower]);
        world.write();
        let epoch = world.ledger.last().epoch();
        world.up(&[late]);
        world.must("it has logged the epoch", |world| world.ledger.disk_states[late].durable.epoch() == epoch);
        world.down(&[leader, follower, late]);
        world.up(&[late]);
        assert!(world.servers[late].current_epoch < epoch, "the crash came too late");
        world.must("it votes", |world| world.network.votes[&(late, follower)].waiting.is_some());
        let vote = world.network.votes[&(late, follower)].waiting.clone().expect("the script has waited for it");
        assert_eq!(Notification::decode(&vote).expect("a valid vote").peer_epoch, i64::from(epoch.0));
        world.up(&[follower]);
        world.write();
    });
}

/// Stops the ensemble so that its last `hindered` voters are the best candidates, and restarts it with their fault.
fn others_serve_despite(handicap: Handicap, voters: usize, hindered: usize) {
    play(Plan::calm(voters, 0), |world| {
        let all: Vec<usize> = (0..voters).collect();
        world.quiesce();
        world.down(&all);
        all[voters - hindered..].iter().for_each(|server| world.hinder(*server, handicap, 0));
        world.up(&all);
        world.clients.iter_mut().for_each(|client| client.is_retired = false);
        must_progress(world, "without the best candidates", PROGRESS_WRITES_FULL, |_| true);
    });
}

/// Seeds 754565 and 1019931: the members with full disks won the elections in turn.
#[test]
fn two_best_candidates_with_full_disks_do_not_stall_the_others() {
    others_serve_despite(Handicap::FullDisk, 5, 2);
}

#[test]
fn the_best_candidate_with_a_closed_quorum_port_does_not_stall_the_others() {
    others_serve_despite(Handicap::ClosedPort, 3, 1);
}

#[test]
fn the_best_candidate_that_reaches_a_minority_does_not_stall_the_others() {
    others_serve_despite(Handicap::OnePeer, 5, 1);
}

/// Seeds 2004109 and 2009623: the others avoided each of the two only for as long as they tried the other.
#[test]
fn two_best_candidates_that_cannot_be_joined_do_not_take_turns() {
    for handicap in [Handicap::OnePeer, Handicap::ClosedPort] {
        others_serve_despite(handicap, 5, 2);
    }
}

// --- reconfiguration ---

/// The leader of three voters proposes to replace the other two with servers 3 and 4. Only these receive the proposal.
/// Then all machines lose power. The leader keeps the proposed configuration in its files, but loses the record.
fn only_new_voters_log_a_reconfiguration(world: &mut World) {
    let [leader] = world.cast();
    world.connect_to(leader);
    world.quiesce();
    let before = world.volume(leader);
    world.isolate(leader, &[0, 1, 2]);
    world.request_voters(&[leader, 3, 4]);
    let last = world.ledger.last();
    world.must("the new voters log it", |world| (3..5).all(|new| world.ledger.disk_states[new].durable > last));
    world.down(&[0, 1, 2, 3, 4]);
    world.attach(leader, &before);
    world.network.blocked.clear();
    assert!(world.files(leader).1.is_some(), "the leader has not saved its proposal");
}

fn growing() -> Plan {
    Plan { reconfigures: true, founders: 3, clients: 1, pipelined: 1, ..Plan::calm(5, 0) }
}

/// Seeds 1250, 6450 and 197391: the new voters were ahead of every candidate, and no election succeeded.
#[test]
fn a_reconfiguration_that_only_the_new_voters_have_logged_does_not_stall_the_election() {
    play(growing(), |world| {
        only_new_voters_log_a_reconfiguration(world);
        world.up(&[0, 1, 2, 3, 4]);
        world.write();
    });
}

#[test]
fn the_old_voters_elect_a_leader_if_the_voters_of_a_pending_reconfiguration_start_empty() {
    play(growing(), |world| {
        only_new_voters_log_a_reconfiguration(world);
        (3..5).for_each(|new| world.wipe(new));
        world.up(&[0, 1, 2, 3, 4]);
        world.write();
    });
}

fn edit_after_a_reconfiguration(world: &mut World) {
    world.request_voters(&[0, 1, 2, 3, 4]);
    world.must("it has taken effect", |world| world.ledger.configuration().participants().count() == 5);
    world.write();
    world.while_stopped(|_| true, |world| world.edit_members(&[0, 1, 2]));
    world.up(&[0, 1]);
    world.write();
}

#[test]
fn an_edit_wins_over_a_reconfiguration() {
    play(growing(), edit_after_a_reconfiguration);
}

// --- lost data ---

/// Seed 4128. The votes from before the writes suggest that the ensemble is new, and later that the member is current.
#[test]
fn a_wiped_voter_and_a_lagging_one_wait_for_the_third_despite_old_votes() {
    play(Plan::calm(3, 0), |world| {
        let [keeper, wiped, lagging] = world.cast();
        world.down(&[lagging]);
        world.write();
        world.down(&[keeper, wiped]);
        world.wipe(wiped);
        world.run_until(WIPED_FOR, |_| false);
        let old_votes = world.votes_received(wiped);
        world.up(&[wiped, lagging]);
        for count in 1..=old_votes {
            world.repeat_votes(wiped, count);
            assert!(!world.run_until(500_000, |world| world.leader().is_some()), "old votes have elected a leader");
        }
        world.must_not("there is a leader without the only copy", |world| world.leader().is_some());
    });
}

#[test]
fn two_intact_voters_of_four_and_an_empty_one_elect_a_leader() {
    play(Plan::calm(4, 0), |world| {
        world.down(&[0, 1, 2, 3]);
        world.wipe(2);
        world.up(&[0, 1, 2]);
        world.write();
    });
}

/// Damages the logs of the two members that have the last writes, and starts all three. Returns whether they elect a
/// leader before the operator has repaired one.
fn damage_both_copies(world: &mut World) -> bool {
    let [leader, follower, lagging] = world.cast();
    world.down(&[lagging]);
    world.write();
    world.down(&[leader, follower]);
    [leader, follower].into_iter().for_each(|server| world.rot_log(server));
    world.up(&[leader, follower, lagging]);
    world.run_until(A_WHILE, |world| world.leader().is_some())
}

#[test]
fn two_damaged_voters_and_a_lagging_one_wait_for_a_repair() {
    play(Plan::calm(3, 0), |world| {
        assert!(!damage_both_copies(world), "there is a leader without the only copies");
        world.write();
        assert!(world.stats.damaged == 2 && world.stats.repaired > 0);
    });
}

#[test]
fn two_damaged_voters_elect_the_third_if_it_has_all_their_records() {
    play(Plan::calm(3, 0), |world| {
        world.quiesce();
        world.down(&[0, 1, 2]);
        (1..3).for_each(|server| world.rot_log(server));
        world.up(&[0, 1, 2]);
        world.write();
        assert_eq!((world.stats.damaged, world.stats.repaired), (2, 0));
    });
}

#[test]
fn three_damaged_voters_serve_no_empty_tree() {
    play(Plan::calm(3, 0), |world| {
        world.down(&[0, 1, 2]);
        (0..3).for_each(|server| world.rot_log(server));
        world.up(&[0, 1, 2]);
        world.must_not("there is a leader without any data", |world| world.leader().is_some());
    });
}

/// Seed 3002300.
#[test]
fn voters_do_not_wait_forever_for_a_candidate_that_was_wiped() {
    play(Plan::calm(4, 0), |world| {
        world.quiesce();
        world.down(&[0, 1, 2, 3]);
        world.up(&[1, 2]);
        world.must_not("two of four serve", |world| world.leader().is_some());
        world.down(&[2]);
        world.wipe(2);
        world.up(&[0]);
        world.must_not("two of four serve", |world| world.leader().is_some());
        world.up(&[2]);
        world.write();
    });
}

fn cut_the_power_of_slow_disks(world: &mut World) {
    world.servers.iter_mut().for_each(|server| server.disk_slowness = 4096);
    world.run_until(500_000, |_| false);
    world.down(&[0, 1, 2]);
}

#[test]
fn a_power_cut_of_slow_disks_loses_no_answered_write() {
    play(busy(), cut_the_power_of_slow_disks);
}

/// A lagging member saves a new epoch, and then wins an election against the other member that has all writes.
fn cut_the_power_after_a_synchronization(world: &mut World) {
    let [leader, follower, late] = world.cast();
    world.down(&[late]);
    world.write();
    world.down(&[leader, follower]);
    world.up(&[leader, late]);
    let old = world.servers[follower].current_epoch;
    world.must("it saves the new epoch", |world| world.servers[late].current_epoch > old);
    world.down(&[leader, late]);
    world.up(&[follower, late]);
    world.write();
}

#[test]
fn a_member_that_has_saved_an_epoch_has_its_history() {
    play(Plan::calm(3, 0), cut_the_power_after_a_synchronization);
}

/// The leader logs a record alone, and fails. It returns when the others have a new epoch without records, so it will
/// get TRUNC. Returns that server.
fn return_with_an_uncommitted_record(world: &mut World) -> usize {
    let [leader, one, two] = world.cast();
    world.connect_to(leader);
    world.quiesce();
    world.isolate(leader, &[one, two]);
    let last = world.ledger.last();
    world.clients[0].order = Some(Order::Create);
    world.must("the leader logs a record", |world| world.ledger.disk_states[leader].durable > last);
    world.run_until(10_000, |_| false);
    // A client that reconnects would cause a move record.
    world.clients.iter_mut().for_each(|client| client.idle_until = u64::MAX);
    world.down(&[leader]);
    world.new_epoch(&[one, two]);
    world.network.blocked.clear();
    world.up(&[leader]);
    world.must("it truncates or serves", |world| world.stats.truncations > 0 || world.servers[leader].is_serving());
    world.clients.iter_mut().for_each(|client| client.idle_until = 0);
    leader
}

/// Seed 3065: the member exited.
#[test]
fn a_member_survives_a_truncation_on_a_full_disk() {
    play(Plan { copies_on_write: true, ..Plan::calm(3, 0) }, |world| {
        let server = return_with_an_uncommitted_record(world);
        assert!(world.ledger.disk_states[server].truncating.is_some(), "the member needs no truncation");
        world.hinder(server, Handicap::FullDisk, server);
        world.must_not("the member exits", |world| world.servers[server].process.is_none());
    });
}

// --- sessions ---

fn busy() -> Plan {
    Plan { clients: 1, pipelined: 6, think: 5_000, ..Plan::calm(3, 0) }
}

/// Pauses a follower with unread requests, until their session has ended or moved.
fn pause_the_host_of_a_session(world: &mut World, is_ended: bool) {
    let [_, host] = world.cast();
    world.connect_to(host);
    world.quiesce();
    let session = world.clients[0].session;
    world.pause_until(host, world.now + PROGRESS_WITHIN);
    // With no other request in flight, the shard can answer the next ping by itself.
    world.must("the client pings", |world| !world.clients[0].is_quiet());
    if is_ended {
        world.clients[0].idle_until = u64::MAX;
        world.must("the session ends", |world| world.ledger.model.is_over(session));
    } else {
        // The server does not learn that the client has left.
        world.clients[0].lost(&mut world.history);
        world.must("the session moves", |world| world.host().is_some());
    }
    world.run_until(A_WHILE, |_| false);
    world.pause_until(host, world.now);
    world.clients[0].idle_until = 0;
}

/// Seeds 2114 and 2349: responses that had waited for the lease were sent although the session had moved or ended.
#[test]
fn a_paused_member_does_not_answer_a_session_that_has_moved_or_ended() {
    for is_ended in [false, true] {
        play(busy(), |world| pause_the_host_of_a_session(world, is_ended));
    }
}

// --- the operator ---

/// Leaves servers 0 and 1 in a second timeline, and server 2 stopped with later writes and a later epoch of the first.
fn restore_two_of_three(world: &mut World) {
    world.back_up();
    (0..4).for_each(|_| world.new_epoch(&[0, 1, 2]));
    world.write();
    world.restore(&[0, 1]);
    world.up(&[0, 1]);
    world.write();
    assert!(world.servers[2].current_epoch > Epoch(world.servers[0].current_epoch.0 + 1));
}

#[test]
fn a_member_from_before_a_restore_does_not_win_the_next_election() {
    play(Plan::calm(3, 0), |world| {
        restore_two_of_three(world);
        world.down(&[0, 1]);
        world.up(&[2, 0]);
        world.must_not("the two sides have elected a leader", |world| world.leader().is_some());
        world.up(&[1]);
        world.write();
    });
}

#[test]
fn a_diverged_member_stays_out_after_a_restart() {
    play(Plan::calm(3, 0), |world| {
        restore_two_of_three(world);
        world.up(&[2]);
        world.must_diverge(2);
        world.stop(2);
        world.must("it has stopped", |world| world.servers[2].process.is_none());
        world.new_epoch(&[0, 1]);
        world.up(&[2]);
        assert_eq!(world.servers[2].trust, Trust::Diverged);
        world.write();
        world.discard_if_diverged(2);
    });
}

/// Only its clean shutdown tells server 2 that the writes after the backup are committed.
fn restore_within_an_epoch(world: &mut World) {
    world.back_up();
    world.write();
    world.restore(&[0, 1]);
    world.up(&[0, 1]);
    world.write();
    world.up(&[2]);
    world.must_diverge(2);
    world.discard_if_diverged(2);
}

#[test]
fn a_member_keeps_the_writes_that_it_has_shown_before_a_clean_shutdown() {
    play(Plan::calm(3, 0), restore_within_an_epoch);
}

/// Restores the same backup twice. The observer, server 3, misses the second time.
fn use_the_zxids_of_an_observer_again(world: &mut World) {
    world.back_up();
    world.restore(&[0, 1, 2, 3]);
    world.up(&[0, 1, 2, 3]);
    world.must_serve(&[3]);
    world.write();
    world.restore(&[0, 1, 2]);
    world.up(&[0, 1, 2]);
    let theirs = world.ledger.disk_states[3].last();
    world.write();
    world.must("the zxid is used again", |world| world.ledger.find(theirs).is_some());
    world.up(&[3]);
    world.must_diverge(3);
    world.discard_if_diverged(3);
}

#[test]
fn an_observer_with_the_same_zxids_of_another_timeline_diverges() {
    play(Plan::calm(3, 1), use_the_zxids_of_an_observer_again);
}

#[test]
fn a_foreign_volume_with_a_later_epoch_does_not_win_the_election() {
    play(Plan::calm(3, 0), |world| {
        let foreign = world.foreign_volumes(4);
        world.while_stopped(|_| false, |world| world.attach(2, &foreign[2]));
        assert!(world.servers[2].current_epoch > world.servers[0].current_epoch);
        world.up(&[0, 1, 2]);
        world.must_diverge(2);
        world.write();
        world.discard_if_diverged(2);
    });
}

/// The first intact member has failed to join so often that it pauses before it dials. So the foreign member reaches the
/// intact candidate first, and declines it.
#[test]
fn a_foreign_member_that_declines_first_does_not_make_the_candidate_give_up() {
    play(Plan::calm(3, 0), |world| {
        let foreign = world.foreign_volumes(4);
        world.quiesce();
        world.while_stopped(|_| true, |world| world.attach(2, &foreign[2]));
        world.up(&[2, 0]);
        world.must_not("the two sides have elected a leader", |world| world.leader().is_some());
        world.up(&[1]);
        world.run_until(A_WHILE, |world| world.leader().is_some());
        assert!(world.leader().is_some(), "the intact members have no leader");
        world.must_diverge(2);
        world.discard_if_diverged(2);
    });
}

/// A member without records fits both sides of a standoff. But it is installing a snapshot of the side that the operator
/// discards, so the standoff returns.
#[test]
fn a_member_changes_sides_while_the_operator_ends_a_standoff() {
    // This seed has no archive, which would reject the foreign data.
    let outcome = run_script(Plan { seed: 1, history_max: 1, ..Plan::calm(5, 1) }, |world| {
        world.must("the member has an epoch", |world| world.servers[4].current_epoch > Epoch(0));
        world.down(&[4]);
        world.write();
        let foreign = world.foreign_volumes(2);
        world.while_stopped(
            |_| true,
            |world| [1, 2, 5].into_iter().for_each(|server| world.attach(server, &foreign[5])),
        );
        world.up(&[0, 3, 4]);
        world.must("the member installs", |world| world.ledger.disk_states[4].installing.is_some());
    });
    assert_eq!((outcome.violation, outcome.stats.standoffs), (None, 2));
}
