//! One run of the simulator. It first checks safety while faults occur. After the faults are healed, it checks that
//! clients make progress. Finally it checks that all servers have the same state.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

use zoo_core::ids::Zxid;

use crate::apache;
use crate::client::Client;
use crate::ledger::Ledger;
use crate::network::server_id;
use crate::plan::{Handicap, Plan};
use crate::server::{Crash, Server};
use crate::world::{Due, Mend, Stats, World};

/// The virtual time within which clients must make progress once a quorum is healed.
pub const PROGRESS_WITHIN: u64 = 60_000_000;
/// The number of writes that every client must complete in that time.
pub const PROGRESS_WRITES: u64 = 3;
/// The number of writes that every client must complete if some disks are full. The number is high so that the writes
/// exceed the space that the logs have already reserved on those disks.
pub const PROGRESS_WRITES_FULL: u64 = 60;
/// The virtual time for that many writes. A client with a slow link mixes them with many reads.
const PROGRESS_WITHIN_FULL: u64 = 3 * PROGRESS_WITHIN;

/// The most records that a server may log without a snapshot, as a multiple of the snapshot interval. It is above 1
/// because several snapshots in a row may fail when a leader steps down or a disk is full.
const LOGS_MAX: u64 = 3;
const LOGS_BESIDES: u64 = 60;

/// Each restart gains one epoch. If a removed server is further ahead, the operator takes the guide's other remedy, and
/// discards its data.
const LEADER_RESTARTS_MAX: u32 = 100;

pub struct Outcome {
    pub violation: Option<String>,
    pub hash: u64,
    pub stats: Stats,
}

thread_local! {
    /// The message of this thread's last panic.
    static PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Captures panics, so that a server's panic is reported with its seed instead of printed at once.
fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANIC.set(info.to_string());
            if !IS_RUNNING.get() {
                usual(info);
            }
        }));
    });
}

thread_local! {
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
}

/// Executes the plan.
pub fn run(plan: Plan) -> Outcome {
    run_script(plan, |world| {
        inject_faults(world);
        heal_quorum(world);
    })
}

/// Runs `script`, heals all servers, and checks that they reach the same state.
pub fn run_script(plan: Plan, script: impl FnOnce(&mut World)) -> Outcome {
    catch_panics();
    IS_RUNNING.set(true);
    let mut world = World::new(plan);
    let result = catch_unwind(AssertUnwindSafe(|| {
        script(&mut world);
        heal_all(&mut world);
    }));
    IS_RUNNING.set(false);
    if result.is_err() {
        let panic = PANIC.with_borrow_mut(std::mem::take);
        world.check(Err(format!("a panic: {panic}")));
    }
    world.stats.simulated = world.now;
    world.stats.committed = world.ledger.entries.len() as u64;
    world.stats.long_closes = world.ledger.long_closes;
    world.stats.forks = world.ledger.timeline.forks;
    if result.is_ok() {
        world.stats.slowdowns += world.servers.iter().map(Server::slowdowns).sum::<u64>();
    }
    for client in &world.clients {
        world.stats.writes += client.writes_done;
        world.stats.requests += client.requests_done;
        world.stats.sessions_lost += client.sessions_lost;
    }
    Outcome { violation: world.violation, hash: world.hash, stats: world.stats }
}

/// Checks safety under faults.
fn inject_faults(world: &mut World) {
    let faulty_for = world.plan.faulty_for;
    for intervention in world.plan.interventions.clone() {
        for _ in 0..2 {
            let delay = world.random.below(faulty_for);
            world.at(delay, Due::Mend(Mend::Backup));
        }
        world.run_until(faulty_for, |_| false);
        if world.violation.is_some() {
            return;
        }
        world.intervene(intervention);
    }
    world.run_until(faulty_for, |_| false);
}

/// Checks that the ensemble makes progress once it has a quorum. Half of the runs heal only as many servers as a quorum
/// needs.
fn heal_quorum(world: &mut World) {
    if world.violation.is_some() || !world.can_elect() {
        return;
    }
    let all: Vec<usize> = (0..world.servers.len()).collect();
    let is_member = |server: &usize| world.ledger.configuration().is_participant(server_id(*server));
    let voters: Vec<usize> = all.iter().copied().filter(is_member).collect();
    let with_history = voters.iter().copied().filter(|server| world.has_history(*server));
    let has_healthy_quorum = Ledger::is_quorum(world.ledger.configuration(), with_history);
    // Heal all servers, unless one of the cases below applies. A server that does not know the active configuration may
    // need former members.
    let (mut quorum, mut hindered) = (all, Vec::new());
    if world.plan.cuts_reconfigurations && has_healthy_quorum {
        quorum = world.sufficient_servers();
    } else if !world.plan.cuts_reconfigurations && world.plan.grown.is_none() && world.is_agreed() {
        let leader = world.leader().filter(|_| world.random.one_in(2));
        let spare = world.spare_voters(&voters, leader);
        quorum = voters;
        if world.random.one_in(2) {
            quorum.retain(|server| !spare.contains(server));
        } else if world.plan.handicap.is_some() {
            hindered = spare;
        }
    }
    world.trace(|| format!("healed: {quorum:?}"));
    world.doubles.iter_mut().for_each(|double| double.is_retired = true);
    world.heal(&quorum);
    let sound: Vec<usize> = quorum.iter().copied().filter(|server| !hindered.contains(server)).collect();
    let mut writes = PROGRESS_WRITES;
    for (server, handicap) in hindered.into_iter().zip(world.plan.handicap.into_iter().cycle()) {
        world.hinder(server, handicap, sound[0]);
        if handicap == Handicap::FullDisk {
            writes = PROGRESS_WRITES_FULL;
        }
    }
    must_progress(world, "with a quorum", writes, |world| !asks_for_more(world, &sound) && world.can_elect());
    must_settle(world, &quorum);
}

fn heal_all(world: &mut World) {
    if world.violation.is_some() {
        return;
    }
    let all: Vec<usize> = (0..world.servers.len()).collect();
    world.trace(|| "healed: all".to_owned());
    world.doubles.iter_mut().for_each(|double| double.is_retired = true);
    world.clients.iter_mut().for_each(|client| client.is_retired = false);
    world.end_standoff();
    world.heal(&all);
    // A member that was synchronizing may have changed sides since the operator looked.
    let is_standoff = |world: &World| !world.ledger.timeline.is_decided() && !world.can_elect();
    must_progress(world, "with all servers", PROGRESS_WRITES, |world| !is_standoff(world));
    if is_standoff(world) {
        world.end_standoff();
        must_progress(world, "after a second standoff", PROGRESS_WRITES, |_| true);
    }
    must_settle(world, &all);
    admit_removed_servers(world);
    must_join(world);
    must_agree(world);
    must_use_volumes(world);
    if let Some(sickness) = world.plan.lasting.filter(|_| world.violation.is_none()) {
        world.outlast(sickness);
        world.heal(&all);
        must_progress(world, "after a lasting fault", PROGRESS_WRITES, |_| true);
        admit_removed_servers(world);
        must_agree(world);
    }
    if world.plan.seed % 8 == 1 && world.violation.is_none() {
        let (client, flapping) = (world.random.index(world.clients.len()), world.random.index(all.len()));
        world.must_expire(client, flapping);
        world.clients.iter_mut().for_each(|client| client.is_retired = false);
        must_progress(world, "after a client's death", PROGRESS_WRITES, |_| true);
        admit_removed_servers(world);
        must_agree(world);
    }
    world.judge_archive();
    world.probe();
    world.judge_clients();
    world.check(apache::join_leader(world));
}

/// Checks that no volume stays full. Some runs then fill the volumes of some servers.
fn must_use_volumes(world: &mut World) {
    let Some(volume) = world.plan.volume.filter(|_| world.violation.is_none()) else { return };
    world.must_have_room();
    // A file system that copies on write has no reserved space for sessions. With forced snapshots, each new leader needs space.
    if volume.ends_full && !world.plan.copies_on_write && !world.plan.force_snapshot_sync && world.violation.is_none() {
        let full: Vec<_> = (0..world.servers.len()).filter(|_| !world.random.one_in(3)).collect();
        world.must_serve_while_full(&full);
        admit_removed_servers(world);
        must_agree(world);
        world.must_have_room();
    }
}

/// Whether a reconfiguration keeps `servers` from making progress on their own. A client may have requested the
/// reconfiguration just before the other servers went down. If it was committed, the new configuration may need servers
/// that are down (seed 823332). If it was only proposed, commits and elections need quorums of both the old and the new
/// configuration (seed 122282).
fn asks_for_more(world: &World, servers: &[usize]) -> bool {
    !world.is_enough(servers)
}

/// Runs until `is_done` holds or the time limit passes, and returns whether `is_done` holds.
///
/// The links are fast during that time. A learner catches up only if the leader's in-memory history holds the writes of
/// one round trip. A real history has 64 MiB, but a simulated one may have a single record (seeds 5428 and 177389).
fn run_with_fast_links(world: &mut World, is_done: impl Fn(&World) -> bool) -> bool {
    let usual = world.plan.link_lag;
    world.plan.link_lag = usual.min(5_000);
    let is_done = world.run_until(PROGRESS_WITHIN, is_done);
    world.plan.link_lag = usual;
    is_done
}

/// Checks that the healed `servers` agree on a configuration that was proposed, but not yet committed, when the servers
/// went down. Either all of them commit it, or all of them discard it.
fn must_settle(world: &mut World, servers: &[usize]) {
    if world.violation.is_some() || !world.plan.cuts_reconfigurations || asks_for_more(world, servers) {
        return;
    }
    if !run_with_fast_links(world, |world| world.has_settled(servers)) && !asks_for_more(world, servers) {
        let files = servers.iter().map(|server| world.files(*server));
        let versions: Vec<_> =
            files.map(|(committed, next)| (committed.version, next.map(|next| next.version))).collect();
        let newest = world.ledger.configuration().version;
        world.check(Err(format!("{newest:x} holds, and the files of {servers:?} say {versions:x?}")));
    }
}

pub fn must_progress(world: &mut World, what: &str, writes: u64, is_owed: impl Fn(&World) -> bool) {
    if world.violation.is_some() {
        return;
    }
    let goal = |client: &Client| if client.is_holder { 0 } else { client.writes_done + writes };
    let goals: Vec<u64> = world.clients.iter().map(goal).collect();
    world.clients.iter_mut().for_each(|client| client.is_steady = true);
    let within = if writes == PROGRESS_WRITES_FULL { PROGRESS_WITHIN_FULL } else { PROGRESS_WITHIN };
    let is_reached = |world: &World| world.clients.iter().zip(&goals).all(|(client, goal)| client.writes_done >= *goal);
    let mut is_done = world.run_until(within, is_reached);
    // The operator follows the remedy of such a member: first the other voters, and then the file `initialize`.
    if !is_done && world.awaiting_lost_log().is_some() {
        world.heal(&(0..world.servers.len()).collect::<Vec<_>>());
        is_done = world.run_until(within, is_reached);
    }
    for _ in 0..world.servers.len() {
        let Some(server) = (!is_done).then(|| world.awaiting_lost_log()).flatten() else { break };
        world.servers[server].markers.has_initialize = true;
        world.crash(server, Crash::Kill);
        is_done = world.run_until(within, is_reached);
    }
    if !is_done && is_owed(world) {
        let serving_states: Vec<_> = world.servers.iter().map(Server::serving_state).collect();
        let done: Vec<u64> =
            world.clients.iter().zip(&goals).map(|(client, goal)| goal.saturating_sub(client.writes_done)).collect();
        world.check(Err(format!("no progress {what}: servers {serving_states:?}, writes missing {done:?}")));
    }
}

/// Restarts the leader while a removed server has accepted a later epoch, as the guide advises. Such a server
/// cannot follow the leader, and only a member may cause an election (seed 450553).
fn admit_removed_servers(world: &mut World) {
    while let Some(leader) = world.leader().filter(|_| world.violation.is_none()) {
        let is_locked_out = |(index, server): (usize, &Server)| {
            !world.ledger.configuration().members.contains_key(&server_id(index))
                && server.accepted_epoch > world.servers[leader].current_epoch
        };
        let Some(removed) = world.servers.iter().enumerate().position(is_locked_out) else { return };
        if world.servers[removed].accepted_epoch.0 - world.servers[leader].current_epoch.0 > LEADER_RESTARTS_MAX {
            world.discard(removed);
        } else {
            world.crash(leader, Crash::Kill);
        }
        must_progress(world, "after the remedy for a removed server", PROGRESS_WRITES, |_| true);
    }
}

/// Checks that all servers join the ensemble while the clients keep writing. Applies only to runs in which installing a
/// snapshot is slow.
fn must_join(world: &mut World) {
    if world.violation.is_some() || world.plan.install_time == 0 {
        return;
    }
    // Late packets exceed the failover limit, and each election ends the installation.
    let usual = std::mem::take(&mut world.plan.slow_per_mille);
    let are_serving = |world: &World| world.servers.iter().all(Server::is_serving);
    let unread = world.stats.logs_unread;
    let mut have_joined = run_with_fast_links(world, are_serving);
    // The leader's volume cannot keep what is written during an installation. The operator enlarges it (seed 2608).
    if !have_joined && world.stats.logs_unread > unread && world.plan.volume.is_some() {
        world.snapshot_len *= 8;
        (0..world.servers.len()).for_each(|server| world.fit_volume(server));
        have_joined = run_with_fast_links(world, are_serving);
    }
    world.plan.slow_per_mille = usual;
    if !have_joined {
        let serving_states: Vec<_> = world.servers.iter().map(Server::serving_state).collect();
        world.check(Err(format!("a server does not join while clients write: {serving_states:?}")));
    }
}

/// Checks that, without new requests, all servers converge on the model's state.
fn must_agree(world: &mut World) {
    if world.violation.is_some() {
        return;
    }
    world.clients.iter_mut().for_each(|client| client.is_retired = true);
    // A server that received a snapshot can be at the first zxid of the epoch (counter 0), which is greater than the
    // last committed zxid. If the epoch has no writes, such a server also counts as up to date (seed 10361).
    let is_at_end = |zxid: Zxid, last: Zxid| zxid == last || zxid.counter() == 0 && zxid > last;
    let is_settled = |world: &World| {
        world.clients.iter().all(|client| client.is_quiet() || !client.is_open())
            && world.servers.iter().all(|server| {
                server.is_serving()
                    && server.process.as_ref().is_some_and(|process| {
                        process.replica.is_drained()
                            && process
                                .shards
                                .iter()
                                .all(|host| is_at_end(host.shard.version().zxid(), world.ledger.last()))
                    })
            })
    };
    if !world.run_until(PROGRESS_WITHIN, is_settled) {
        let at: Vec<_> = world
            .servers
            .iter()
            .map(|server| server.process.as_ref().map(|process| process.shards[0].shard.version().zxid()))
            .collect();
        return world
            .check(Err(format!("servers do not come to one state: {at:?}, {} is committed", world.ledger.last())));
    }
    let has_taken_effect = world.ledger.has_taken_effect();
    world.check(has_taken_effect);
    for server in 0..world.servers.len() {
        let Some(process) = &world.servers[server].process else { continue };
        // Every server must take snapshots. Otherwise its log could never be purged, and recovery would take ever
        // longer.
        let (logged, usual) = (process.logged_since_snapshot, world.plan.snapshot_txns_max);
        // Allow extra records. A new member logs the leader's history all at once, and does not take a snapshot until
        // the next write.
        let besides = LOGS_BESIDES + world.plan.history_max as u64;
        let version = process.shards[0].shard.version().clone();
        if logged > LOGS_MAX * usual + besides {
            world.check(Err(format!(
                "server {server} has logged {logged} records without a snapshot, {usual} are usual"
            )));
        }
        let verdict = world.ledger.compare_tree(server, &version);
        world.check(verdict);
        // The comparison with the model has checked each ephemeral znode. Also check the list of sessions that own
        // ephemerals: none of these sessions may have ended.
        for session in version.ephemeral_sessions() {
            if !world.ledger.model.is_live(session) {
                world.check(Err(format!("server {server} has ephemerals of session {session}, which is dead")));
            }
        }
    }
}
