//! Sets of members, and the real quorum rules as tables, because the checker asks for them millions of times.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{BitAnd, BitOr};

use zoo_core::ids::ServerId;
use zoo_core::quorum::Membership;

pub(super) const MEMBERS_MAX: usize = 5;

/// A set of members, which are numbered from 0.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(super) struct Set(u8);

impl Set {
    pub(super) const fn of(members: &[usize]) -> Self {
        match members {
            [] => Self(0),
            [first, rest @ ..] => Self::of(rest).with(*first),
        }
    }

    pub(super) const fn with(self, member: usize) -> Self {
        Self(self.0 | 1 << member)
    }

    pub(super) const fn without(self, member: usize) -> Self {
        Self(self.0 & !(1 << member))
    }

    pub(super) const fn contains(self, member: usize) -> bool {
        self.0 >> member & 1 == 1
    }

    pub(super) const fn includes(self, other: Self) -> bool {
        other.0 & !self.0 == 0
    }

    pub(super) fn iter(self) -> impl Iterator<Item = usize> + Clone {
        (0..MEMBERS_MAX).filter(move |member| self.contains(*member))
    }

    /// All subsets. No subset precedes one of its own subsets.
    pub(super) fn subsets(self) -> impl Iterator<Item = Self> {
        (0..=self.0).map(Self).filter(move |subset| self.includes(*subset))
    }

    pub(super) fn ids(self) -> BTreeSet<ServerId> {
        self.iter().map(server_id).collect()
    }
}

impl FromIterator<usize> for Set {
    fn from_iter<I: IntoIterator<Item = usize>>(members: I) -> Self {
        members.into_iter().fold(Self(0), Self::with)
    }
}

impl BitOr for Set {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for Set {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl fmt::Debug for Set {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

pub(super) const fn server_id(member: usize) -> ServerId {
    ServerId(member as i64 + 1)
}

/// The voters of one configuration.
#[derive(Clone)]
pub(super) struct Voters {
    pub(super) all: Set,
    pub(super) membership: Membership,
    is_quorum: Vec<bool>,
}

impl Voters {
    pub(super) fn new(all: Set, observers: Set) -> Self {
        let line = |member| {
            let role = if all.contains(member) { "participant" } else { "observer" };
            format!("server.{id}=host{id}:1:2:{role}\n", id = server_id(member).0)
        };
        let text: String = (all | observers).iter().map(line).collect();
        let membership = Membership::parse_text(&text).expect("the member list is valid");
        let sets = || (0..1 << MEMBERS_MAX).map(|bits| Set(bits).ids());
        Self { all, is_quorum: sets().map(|set| membership.contains_quorum(set)).collect(), membership }
    }

    pub(super) fn is_quorum(&self, members: Set) -> bool {
        self.is_quorum[usize::from(members.0)]
    }
}
