//! One run of the simulator. It first checks safety while faults occur. After the faults are healed, it checks that
//! clients make progress. Finally it checks that all servers have the same state.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

use zoo_core::ids::Zxid;
use zoo_core::replica::message::ServingState;

use crate::apache;
use crate::linear;
use crate::network::server_id;
use crate::plan::Plan;
use crate::server::{Crash, Server};
use crate::world::{Stats, World};

/// The virtual time within which clients must make progress once a quorum is healed.
const PROGRESS_WITHIN: u64 = 60_000_000;
/// The number of writes that every client must complete in that time.
const PROGRESS_WRITES: u64 = 3;
/// The number of writes that every client must complete if some disks are full. The number is high so that the writes
/// exceed the space that the logs have already reserved on those disks.
const PROGRESS_WRITES_FULL: u64 = 60;

/// The most records that a server may log without a snapshot, as a multiple of the snapshot interval. It is above 1
/// because several snapshots in a row may fail when a leader steps down or a disk is full.
const LOGS_MAX: u64 = 3;
const LOGS_BESIDES: u64 = 60;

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
    catch_panics();
    IS_RUNNING.set(true);
    let mut world = World::new(plan);
    let result = catch_unwind(AssertUnwindSafe(|| phases(&mut world)));
    IS_RUNNING.set(false);
    if result.is_err() {
        let panic = PANIC.with_borrow_mut(std::mem::take);
        world.violation = Some(format!("a panic: {panic}"));
    }
    world.stats.simulated = world.now;
    world.stats.committed = world.ledger.entries.len() as u64;
    world.stats.long_closes = world.ledger.long_closes;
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

fn phases(world: &mut World) {
    // Safety under faults.
    let faulty_for = world.plan.faulty_for;
    world.run_until(faulty_for, |_| false);
    if world.violation.is_some() {
        return;
    }
    // Next, check that the ensemble makes progress once it has a quorum. Half of the runs heal only as many servers as
    // a quorum needs.
    let is_member = |server: &usize| world.ledger.configuration().is_participant(server_id(*server));
    let mut quorum: Vec<usize> = (0..world.servers.len()).filter(is_member).collect();
    let majority = quorum.len() / 2 + 1;
    // A server that may have lost writes can be in `quorum` too, but only servers with a valid history count towards
    // the majority.
    let healthy = |world: &World, quorum: &[usize]| quorum.iter().filter(|server| world.has_history(**server)).count();
    if world.random.one_in(2) && world.is_agreed() {
        while healthy(world, &quorum) > majority {
            quorum.remove(world.random.index(quorum.len()));
        }
    }
    let healthy = healthy(world, &quorum);
    let needs_all = world.plan.grown.is_some() || healthy < majority;
    if world.plan.cuts_reconfigurations && !needs_all {
        quorum = world.sufficient_servers();
    } else if !world.is_agreed() || needs_all {
        // Heal all servers, for two reasons. A server without a valid history can only rejoin if all the others run, or
        // if they elect a leader without its vote. A server that does not know the active configuration may need former
        // members.
        quorum = (0..world.servers.len()).collect();
    }
    // The healed servers may outnumber a majority. In that case, the surplus servers may have full disks, and the
    // leader may be among them.
    let mut full = Vec::new();
    if world.plan.keeps_full && world.is_agreed() && !world.plan.cuts_reconfigurations && !needs_all {
        let leader = world.servers.iter().position(|server| server.serving_state() == Some(ServingState::Leading));
        full.extend(leader.filter(|leader| quorum.contains(leader) && world.random.one_in(2)));
        while full.len() < healthy - majority {
            let server = quorum[world.random.index(quorum.len())];
            if !full.contains(&server) {
                full.push(server);
            }
        }
        full.truncate(healthy - majority);
    }
    world.trace(|| format!("healed: {quorum:?}, but for the full disks of {full:?}"));
    world.doubles.iter_mut().for_each(|double| double.is_retired = true);
    world.heal(&quorum, &full);
    let writes = if full.is_empty() { PROGRESS_WRITES } else { PROGRESS_WRITES_FULL };
    let with_space: Vec<usize> = quorum.iter().copied().filter(|server| !full.contains(server)).collect();
    must_progress(world, "with a quorum", writes, |world| !asks_for_more(world, &with_space));
    must_settle(world, &quorum);
    let all: Vec<usize> = (0..world.servers.len()).collect();
    world.trace(|| "healed: all".to_owned());
    world.heal(&all, &[]);
    must_progress(world, "with all servers", PROGRESS_WRITES, |_| true);
    must_settle(world, &all);
    admit_removed_servers(world);
    must_join(world);
    must_agree(world);
    world.probe();
    for client in 0..world.clients.len() {
        // Requests still in flight have an unknown outcome.
        let World { clients, history, .. } = &mut *world;
        clients[client].lost(history);
    }
    match linear::judge(&world.history) {
        Ok(judged) => (world.stats.linear, world.stats.undecided) = (judged.calls, judged.undecided),
        Err(violation) => world.check(Err(violation)),
    }
    world.check(apache::join_leader(world));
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

fn must_progress(world: &mut World, what: &str, writes: u64, is_owed: impl Fn(&World) -> bool) {
    if world.violation.is_some() {
        return;
    }
    let goals: Vec<u64> = world.clients.iter().map(|client| client.writes_done + writes).collect();
    world.clients.iter_mut().for_each(|client| client.is_steady = true);
    let is_done = world.run_until(PROGRESS_WITHIN, |world| {
        world.clients.iter().zip(&goals).all(|(client, goal)| client.writes_done >= *goal)
    });
    if !is_done && is_owed(world) {
        let serving_states: Vec<_> = world.servers.iter().map(Server::serving_state).collect();
        let done: Vec<u64> =
            world.clients.iter().zip(&goals).map(|(client, goal)| goal.saturating_sub(client.writes_done)).collect();
        world.check(Err(format!("no progress {what}: servers {serving_states:?}, writes missing {done:?}")));
    }
}

/// Restarts the leader while a removed server has accepted a later epoch, as the ensemble guide advises. Such a server
/// cannot follow the leader, and only a member may cause an election (seed 450553).
fn admit_removed_servers(world: &mut World) {
    let leader =
        |world: &World| world.servers.iter().position(|server| server.serving_state() == Some(ServingState::Leading));
    while let Some(leader) = leader(world).filter(|_| world.violation.is_none()) {
        let is_locked_out = |(index, server): (usize, &Server)| {
            !world.ledger.configuration().members.contains_key(&server_id(index))
                && server.accepted_epoch > world.servers[leader].current_epoch
        };
        if !world.servers.iter().enumerate().any(is_locked_out) {
            return;
        }
        world.crash(leader, Crash::Kill);
        must_progress(world, "after a restart of the leader", PROGRESS_WRITES, |_| true);
    }
}

/// Checks that all servers join the ensemble while the clients keep writing. Applies only to runs in which installing a
/// snapshot is slow.
fn must_join(world: &mut World) {
    if world.violation.is_some() || world.plan.install_time == 0 {
        return;
    }
    if !run_with_fast_links(world, |world| world.servers.iter().all(Server::is_serving)) {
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
                            && process.shards.iter().all(|shard| is_at_end(shard.version.zxid(), world.ledger.last()))
                    })
            })
    };
    if !world.run_until(PROGRESS_WITHIN, is_settled) {
        let at: Vec<_> = world
            .servers
            .iter()
            .map(|server| server.process.as_ref().map(|process| process.shards[0].version.zxid()))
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
        let version = process.shards[0].version.clone();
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
