//! Preferred leaders, with the default timeouts.

use zoo_core::replica::Transfer;

use super::{play, with_default_timeouts};
use crate::client::Link;
use crate::plan::{Plan, Sickness};
use crate::server::Crash;
use crate::world::World;

const SECOND: u64 = 1_000_000;

/// Among members with equal histories, the election chooses the last.
fn with_lists<const N: usize>(preferred: [&[usize]; N]) -> Plan {
    let preferred = preferred.map(<[usize]>::to_vec).to_vec();
    with_default_timeouts(Plan { preferred, think: 1_000_000, reports_peers: true, ..Plan::calm(N, 0) })
}

impl World {
    /// Waits until `server` leads, and returns how many seconds that took.
    fn seconds_until_leads(&mut self, server: usize, seconds_max: u64) -> u64 {
        let since = self.now;
        assert!(self.run_until(seconds_max * SECOND, |world| world.leader() == Some(server)), "{server} does not lead");
        (self.now - since) / SECOND
    }

    fn must_keep_leader(&mut self, seconds: u64) {
        let before = (self.leader(), self.stats.elections);
        self.run_until(seconds * SECOND, |_| false);
        assert_eq!((self.leader(), self.stats.elections), before);
    }
}

#[test]
fn a_preferred_leader_takes_over_and_stays_and_no_connection_closes() {
    play(with_lists([&[0]; 3]), |world| {
        let links = |world: &World| -> Vec<Link> { world.clients.iter().map(|client| client.link).collect() };
        let before = links(world);
        world.seconds_until_leads(0, 35);
        assert!(world.now >= 30 * SECOND);
        world.must_keep_leader(50);
        assert_eq!(links(world), before);
    });
}

#[test]
fn the_second_choice_takes_over_while_the_first_is_down_and_then_stays() {
    // The first writes must end early. Every follower has to agree, so the leader must have dropped the dead one by then.
    play(Plan { think: 200_000, ..with_lists([&[0, 1]; 3]) }, |world| {
        assert_eq!(world.leader(), Some(2));
        world.down(&[0]);
        world.seconds_until_leads(1, 35);
        world.up(&[0]);
        world.must_keep_leader(50);
    });
}

#[test]
fn a_preferred_server_that_keeps_stalling_does_not_lead() {
    for sickness in [Sickness::Frozen, Sickness::HungDisk] {
        play(Plan { think: 200_000, ..with_lists([&[0]; 3]) }, |world| {
            for _ in 0..4 {
                world.sicken(0, sickness, 5 * SECOND);
                world.must_keep_leader(15);
            }
            world.seconds_until_leads(0, 35);
        });
    }
}

#[test]
fn a_preferred_server_that_fails_whenever_it_leads_waits_ever_longer() {
    play(with_lists([&[0]; 3]), |world| {
        world.quiesce();
        world.seconds_until_leads(0, 35);
        for seconds in [60, 120] {
            world.must_serve(&[0, 1, 2]);
            world.down(&[0]);
            world.must("another server leads", |world| world.leader().is_some());
            world.up(&[0]);
            assert!(world.seconds_until_leads(0, seconds + 15) >= seconds);
        }
    });
}

#[test]
fn an_operators_choice_lasts_ten_minutes() {
    play(with_lists([&[0]; 3]), |world| {
        world.quiesce();
        world.seconds_until_leads(0, 35);
        world.must_serve(&[0, 1, 2]);
        assert!(world.transfer(0, Transfer::Yield));
        world.must("another server leads", |world| world.leader().is_some_and(|leader| leader != 0));
        world.must_serve(&[0, 1, 2]);
        world.must_keep_leader(70);
        let other = 3 - world.cast::<1>()[0];
        assert!(world.transfer(other, Transfer::Claim));
        world.seconds_until_leads(other, 5);
        assert!(world.seconds_until_leads(0, 610) >= 595);
    });
}

#[test]
fn members_that_prefer_each_other_do_not_pass_the_leadership_around() {
    play(with_lists([&[1], &[2], &[0]]), |world| world.must_keep_leader(50));
}

#[test]
fn a_preferred_server_that_another_follower_cannot_reach_does_not_lead() {
    play(with_lists([&[0]; 5]), |world| {
        // The other servers notice the end of a process, and server 1 never hears of its return.
        world.crash(0, Crash::Kill);
        world.isolate(0, &[1]);
        world.up(&[0]);
        world.must_serve(&[0, 1, 2]);
        world.must_keep_leader(50);
    });
}
