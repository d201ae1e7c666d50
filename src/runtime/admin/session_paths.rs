//! The paths that sessions watch or own, for the commands that list them. There can be millions, so they share one
//! allocation, and are sorted only once.

use std::ops::Range;

use zoo_core::ids::SessionId;
use zoo_core::tree::sort_by_text;

/// Pairs of a session and a path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionPaths {
    text: String,
    pairs: Vec<(SessionId, Range<usize>)>,
}

/// Sorted pairs, and how many have each key.
pub(super) struct Groups<K, V> {
    pairs: Vec<(K, V)>,
    lens: Vec<usize>,
}

impl SessionPaths {
    /// Adds `path` for each of `sessions`.
    pub fn add(&mut self, path: &str, sessions: &[SessionId]) {
        let start = self.text.len();
        self.text.push_str(path);
        self.pairs.extend(sessions.iter().map(|session| (*session, start..self.text.len())));
    }

    fn iter(&self) -> impl Iterator<Item = (SessionId, &str)> {
        self.pairs.iter().map(|(session, range)| (*session, &self.text[range.clone()]))
    }

    pub(super) fn by_session(&self) -> Groups<SessionId, &str> {
        let mut pairs: Vec<_> = self.iter().collect();
        pairs.sort_unstable_by_key(|(session, _)| *session);
        Groups::new(pairs, |group| sort_by_text(group, |(_, path)| path))
    }

    pub(super) fn by_path(&self) -> Groups<&str, SessionId> {
        let mut pairs: Vec<_> = self.iter().map(|(session, path)| (path, session)).collect();
        sort_by_text(&mut pairs, |(path, _)| path);
        Groups::new(pairs, |group| group.sort_unstable_by_key(|(_, session)| *session))
    }
}

impl<K: Copy + PartialEq, V: Copy + PartialEq> Groups<K, V> {
    /// `pairs` is sorted by its keys, and `sort` sorts those of one key.
    fn new(mut pairs: Vec<(K, V)>, sort: impl Fn(&mut [(K, V)])) -> Self {
        let lens = pairs.chunk_by_mut(|one, other| one.0 == other.0).map(|group| {
            sort(group);
            group.len()
        });
        Self { lens: lens.collect(), pairs }
    }

    /// Each key with its distinct values. Hidden paths can be equal.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (K, impl Iterator<Item = V>)> {
        let mut rest = self.pairs.as_slice();
        self.lens.iter().map(move |len| {
            let group;
            (group, rest) = rest.split_at(*len);
            (group[0].0, group.chunk_by(|one, other| one.1 == other.1).map(|equal| equal[0].1))
        })
    }
}
