//! The accepted connections whose peers have not proved their identity yet. Their number is limited.
//!
//! At the limit, a new connection evicts the oldest of the largest group. A group has one source address and has come
//! equally far. A flood therefore evicts its own connections. Members' addresses count for less, which protects them
//! from a flood that uses many addresses.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::{Rc, Weak};

use super::events::Signal;

/// The limit for all ports together.
const UNPROVED_MAX: usize = 64;

/// How many connections from a member's address do not count towards the size of their group.
const MEMBER_ALLOWANCE: usize = 4;

/// How far a connection has come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Connected,
    InHandshake,
    Encrypted,
}

/// One connection's place. Dropping it frees the place.
pub(super) struct Place {
    address: IpAddr,
    pub(super) stage: Cell<Stage>,
    pub(super) evicted: Signal,
}

/// The places, oldest first.
#[derive(Default)]
pub(super) struct Unproved(RefCell<Vec<Weak<Place>>>);

impl Unproved {
    /// Adds a connection from `address`. `members` is called only at the limit, and returns the members' addresses.
    pub(super) fn add(&self, address: IpAddr, members: impl FnOnce() -> Vec<IpAddr>) -> Rc<Place> {
        let mut places = self.0.borrow_mut();
        places.retain(|place| place.strong_count() > 0);
        if places.len() >= UNPROVED_MAX {
            let held: Vec<_> = places.iter().filter_map(Weak::upgrade).collect();
            let at = victim(&held, &members());
            held[at].evicted.set();
            places.remove(at);
        }
        let place = Rc::new(Place { address, stage: Cell::new(Stage::Connected), evicted: Signal::default() });
        places.push(Rc::downgrade(&place));
        place
    }
}

/// The index of the place to evict.
fn victim(places: &[Rc<Place>], members: &[IpAddr]) -> usize {
    let mut groups = BTreeMap::new();
    for (at, place) in places.iter().enumerate() {
        let (size, _oldest) = groups.entry((place.address, place.stage.get())).or_insert((0_usize, at));
        *size += 1;
    }
    let weighed = groups.into_iter().map(|((address, _), (size, oldest))| {
        let allowance = if members.contains(&address) { MEMBER_ALLOWANCE } else { 0 };
        (std::cmp::Reverse(size.saturating_sub(allowance)), oldest)
    });
    weighed.min().map_or(0, |(_, oldest)| oldest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a connection from 10.0.0.1 keeps its place during a flood from the addresses 10.0.0.`source(n)`.
    fn survives(stage: Stage, is_member: bool, source: fn(u8) -> u8) -> bool {
        let (unproved, address) = (Unproved::default(), |last| IpAddr::from([10, 0, 0, last]));
        let members = || Vec::from_iter(is_member.then(|| address(1)));
        let genuine = unproved.add(address(1), members);
        genuine.stage.set(stage);
        let _flood: Vec<_> = (2..200).map(|number| unproved.add(address(source(number)), members)).collect();
        assert_eq!(unproved.0.borrow().len(), UNPROVED_MAX);
        Rc::weak_count(&genuine) == 1
    }

    #[test]
    fn a_flood_evicts_its_own_connections() {
        assert!(survives(Stage::Connected, false, |_| 2), "from another address");
        assert!(survives(Stage::InHandshake, false, |_| 1), "silent connections from the same address");
        assert!(survives(Stage::Connected, true, |number| number), "from many addresses");
        assert!(!survives(Stage::Connected, false, |number| number), "among equals, the oldest goes");
    }
}
