//! Sick servers and lock holders, with the default timeouts.

use zoo_core::replica::Transfer;

use super::{play, with_default_timeouts};
use crate::client::Link;
use crate::ensemble::SYNC_LIMIT;
use crate::plan::{Backlog, Plan, Sickness};
use crate::run::{PROGRESS_WRITES_FULL, must_progress};
use crate::sick::FOR_GOOD;
use crate::world::World;

const SECOND: u64 = 1_000_000;

fn with_holders(seed: u64) -> Plan {
    with_default_timeouts(Plan { seed, holders: 8, think: 200_000, history_max: 10_000, ..Plan::calm(3, 0) })
}

impl World {
    /// Moves the writing clients to `writers`. The holders get sessions of 4, 10 and 30 s on `holders`, and ping at
    /// different times.
    fn seat(&mut self, writers: usize, holders: usize) {
        for client in 0..self.clients.len() {
            self.client_hangs_up(client);
            let mut new = self.clients[client].successor(&mut self.random);
            new.asked_ms = [10_000, 30_000, 4_000, 4_000][client % 4];
            new.only_server = Some(if new.is_holder { holders } else { writers });
            new.idle_until = self.now + self.random.below(2 * SECOND);
            self.clients[client] = new;
        }
        self.run_until(3 * SECOND, |_| false);
        self.clients.iter_mut().for_each(|client| client.only_server = None);
    }

    /// Gives all clients new sessions with this timeout, on each member in turn.
    fn spread(&mut self, timeout_ms: i32) {
        for client in 0..self.clients.len() {
            self.client_hangs_up(client);
            let mut new = self.clients[client].successor(&mut self.random);
            (new.asked_ms, new.only_server) = (timeout_ms, Some(client % self.servers.len()));
            self.clients[client] = new;
        }
        self.run_until(3 * SECOND, |_| false);
    }

    fn links(&self) -> Vec<Link> {
        self.clients.iter().map(|client| client.link).collect()
    }

    /// Runs for a while, and returns the longest time in which no client's write succeeded.
    fn longest_pause(&mut self, long: u64) -> u64 {
        let (mut done, mut since, mut longest) = (0, self.now, 0);
        self.run_checking(long, 1_000, |world| {
            longest = longest.max(world.now - since);
            let now_done = world.clients.iter().map(|client| client.writes_done).sum();
            if std::mem::replace(&mut done, now_done) != now_done {
                since = world.now;
            }
            false
        });
        longest
    }

    fn past_sync_limit(&self) -> u64 {
        u64::from(SYNC_LIMIT + 2) * self.plan.tick()
    }
}

/// The checker of S12 watches the holders. They cannot move, so their sessions do expire.
#[test]
fn a_follower_that_has_lost_its_leader_closes_its_holders_before_their_sessions_expire() {
    for (seed, is_reset) in [(0, true), (1, true), (2, false), (3, false)] {
        play(with_holders(seed), |world| {
            let [leader, host] = world.cast();
            world.seat(leader, host);
            world.clients.iter_mut().filter(|it| it.is_holder).for_each(|holder| holder.only_server = Some(host));
            let session = world.clients.last().expect("a holder").session;
            world.sicken(host, Sickness::CutOff, FOR_GOOD);
            if is_reset {
                world.reset_uplink(host);
            }
            world.must("the longest session expires", |world| world.ledger.model.is_over(session));
        });
    }
}

/// The server with the longer limit is the leader in one of the runs, and a follower in the others.
#[test]
fn a_member_with_a_longer_sync_limit_also_closes_its_holders_in_time() {
    for host in 0..3 {
        play(Plan { patient: Some(host), ..with_holders(0) }, |world| {
            world.cast::<1>();
            world.seat((host + 1) % 3, host);
            world.clients.iter_mut().filter(|it| it.is_holder).for_each(|holder| holder.only_server = Some(host));
            let session = world.clients.last().expect("a holder").session;
            world.sicken(host, Sickness::CutOff, FOR_GOOD);
            world.must("the longest session expires", |world| world.ledger.model.is_over(session));
        });
    }
}

#[test]
fn a_sick_leader_is_replaced_soon_and_the_followers_keep_their_clients() {
    use Sickness::{CutOff, Deaf, Frozen, HungDisk, Mute, Silent};
    for sickness in [Silent, CutOff, Mute, Deaf, Frozen, HungDisk] {
        play(Plan { think: 15_000, ..with_holders(0) }, |world| {
            let [leader, one, two] = world.cast();
            world.seat(one, two);
            let links = world.links();
            world.sicken(leader, sickness, FOR_GOOD);
            let pause = world.longest_pause(if sickness == HungDisk { 11 } else { 4 } * SECOND);
            assert!(pause <= 15 * SECOND / 10, "{sickness:?}: no write for {pause} µs");
            assert_ne!(world.leader(), Some(leader), "{sickness:?}");
            world.clients.iter_mut().for_each(|client| client.is_retired = true);
            world.run_until(world.past_sync_limit(), |_| false);
            assert_eq!(world.links(), links, "{sickness:?}");
        });
    }
}

#[test]
fn the_holders_of_a_sick_leader_keep_their_sessions() {
    for sickness in [Sickness::Silent, Sickness::CutOff, Sickness::Frozen, Sickness::HungDisk] {
        play(with_holders(0), |world| {
            let [leader, other] = world.cast();
            world.seat(other, leader);
            let sessions: Vec<_> = world.clients.iter().map(|client| client.session).collect();
            world.clients.iter_mut().for_each(|client| client.only_server = Some(other));
            world.sicken(leader, sickness, FOR_GOOD);
            world.run_until(2 * world.past_sync_limit(), |_| false);
            assert!(sessions.iter().all(|session| world.ledger.model.is_live(*session)), "{sickness:?}");
        });
    }
}

#[test]
fn writes_go_on_beyond_the_allocated_log_of_a_disk_that_hangs() {
    for victim in 0..2 {
        play(with_default_timeouts(Plan::calm(3, 0)), |world| {
            let victim = world.cast::<2>()[victim];
            world.connect_to(victim);
            world.sicken(victim, Sickness::HungDisk, FOR_GOOD);
            must_progress(world, "beside a disk that hangs", 2 * PROGRESS_WRITES_FULL, |_| true);
        });
    }
}

#[test]
fn a_short_or_shared_fault_deposes_nobody() {
    let faults: [(&[usize], Sickness, u64); 4] = [
        (&[0], Sickness::Frozen, SECOND / 2),
        (&[0, 1, 2], Sickness::Frozen, 5 * SECOND),
        (&[0, 1, 2], Sickness::HungDisk, 5 * SECOND),
        (&[1], Sickness::CutOff, FOR_GOOD),
    ];
    for (victims, sickness, long) in faults {
        play(with_holders(0), |world| {
            let (cast, elections) = (world.cast::<3>(), world.stats.elections);
            victims.iter().for_each(|victim| world.sicken(cast[*victim], sickness, long));
            world.run_until(world.past_sync_limit(), |_| false);
            assert_eq!((world.leader(), world.stats.elections), (Some(cast[0]), elections), "{victims:?} {sickness:?}");
        });
    }
}

#[test]
fn a_short_stall_closes_no_connection() {
    for sickness in [Sickness::Frozen, Sickness::CutOff, Sickness::HungDisk] {
        play(Plan { clients: 3, holders: 3, think: 400_000, ..with_holders(0) }, |world| {
            world.spread(30_000);
            let links = world.links();
            for (victims, tenths) in [0..1, 1..2, 0..3].iter().flat_map(|who| [5, 10, 20, 50].map(|long| (who, long))) {
                let long = tenths * SECOND / 10;
                world.cast::<3>()[victims.clone()].iter().for_each(|victim| world.sicken(*victim, sickness, long));
                world.run_until(long, |_| false);
                world.network.blocked.clear();
                world.run_until(2 * SECOND, |_| false);
                assert_eq!(world.links(), links, "{victims:?} are {sickness:?} for {long} µs");
                world.must_serve(&[0, 1, 2]);
            }
        });
    }
}

#[test]
fn a_member_that_keeps_joining_and_leaving_holds_no_session_of_another() {
    play(Plan { clients: 1, holders: 3, ..with_holders(0) }, |world| {
        world.spread(10_000);
        // The next leader knows no owner of an idle session.
        let [old] = world.cast();
        world.transfer(old, Transfer::Yield);
        world.run_until(SECOND, |_| false);
        let [_, one, two] = world.cast();
        let host = one + two - old;
        let holder = (0..4).find(|client| world.clients[*client].is_holder && client % 3 == host);
        world.must_expire(holder.expect("each member has a holder"), old);
        assert_eq!(world.stats.dead_clients, 1);
    });
}

#[test]
fn a_learner_that_lags_behind_a_slow_link_keeps_short_sessions() {
    for is_inbound in [true, false] {
        play(Plan { clients: 1, holders: 3, think: 400_000, ..with_holders(0) }, |world| {
            world.spread(4_000);
            // The writer is on the first server, and would not wait that long for a response.
            let server = world.cast::<3>()[2];
            let links = world.links();
            world.plan.backlog = Some(Backlog { server, is_inbound, start: world.now, delay_max: 8 * SECOND });
            world.run_until(40 * SECOND, |_| false);
            assert_eq!(world.links(), links);
        });
    }
}

/// Each new leader restarts all timeouts.
#[test]
fn frequent_false_alarms_keep_no_dead_session_alive() {
    play(Plan { clients: 1, holders: 3, ..with_holders(0) }, |world| {
        world.spread(10_000);
        let (sessions, elections): (Vec<_>, _) =
            (world.clients.iter().map(|client| client.session).collect(), world.stats.elections);
        world.clients[1..].iter_mut().for_each(|holder| holder.idle_until = u64::MAX);
        for _ in 0..5 {
            world.sicken(world.cast::<1>()[0], Sickness::Frozen, 5 * SECOND / 2);
            world.run_until(7 * SECOND, |_| false);
        }
        assert_eq!(world.stats.elections, elections + 5);
        assert_eq!(
            sessions.iter().map(|own| world.ledger.model.is_live(*own)).collect::<Vec<_>>(),
            [true, false, false, false]
        );
    });
}
