//! Checks that the history of each znode is linearizable, using the search of Wing and Gong with Lowe's memoization.
//! The checker knows nothing of zxids, servers or logs. It sees only the start, the end and the response of each
//! request. A request without a response may have taken effect at any time after its start, or never.
//!
//! The checker covers writes, deletes, and reads that follow a `sync`. The start of the `sync` counts as the start of
//! such a read. Each write increments the znode's version, so few orders of the requests are possible and the search is
//! short.

use std::collections::{BTreeMap, HashSet};

use foldhash::fast::FixedState;

/// A request as its client saw it.
#[derive(Clone, Debug)]
pub struct Call {
    pub path: String,
    pub what: What,
    /// Start and end on the logical clock. The end is `None` if no response arrived.
    pub begun: u64,
    pub ended: Option<u64>,
}

/// A request and its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    /// Not a request: the state that a new timeline inherits.
    Inherit(State),
    Create {
        value: u64,
    },
    /// `version` is the znode's version after the write, if the request or the response determines it.
    Set {
        value: u64,
        version: Option<i32>,
    },
    Delete,
    /// A read, with the value and the version that it returned. `None` means that the znode did not exist.
    Read(Option<(u64, i32)>),
}

/// A znode's value and version, if it exists.
type State = Option<(u64, i32)>;

impl What {
    /// The state after this call, or `None` if the call cannot produce its response in `state`.
    fn apply(self, state: State) -> Option<State> {
        match (self, state) {
            (Self::Inherit(inherited), None) => Some(inherited),
            (Self::Create { value }, None) => Some(Some((value, 0))),
            (Self::Set { value, version }, Some((_, before)))
                if version.is_none_or(|version| version == before + 1) =>
            {
                Some(Some((value, before + 1)))
            }
            (Self::Delete, Some(_)) => Some(None),
            (Self::Read(read), state) if read == state => Some(state),
            _ => None,
        }
    }
}

/// The maximum number of steps in the search for one znode. If the search needs more, that znode gets no verdict.
const STEPS_MAX: u64 = 200_000;

/// The number of calls in the checked histories, and the number of znodes whose check exceeded the step limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Judged {
    pub calls: u64,
    pub undecided: u64,
}

/// Checks the histories of all znodes.
pub fn judge(history: &[Call]) -> Result<Judged, String> {
    let mut by_path: BTreeMap<&str, Vec<&Call>> = BTreeMap::new();
    for call in history {
        by_path.entry(&call.path).or_default().push(call);
    }
    let mut judged = Judged::default();
    for (path, mut calls) in by_path {
        calls.sort_by_key(|call| call.begun);
        judged.calls += calls.len() as u64;
        let mut search =
            Search { done: vec![false; calls.len()], tried: HashSet::default(), steps: 0, furthest: 0, calls };
        match search.run() {
            Some(true) => {}
            Some(false) => {
                let stuck = search.calls[search.furthest..].iter().take(4).collect::<Vec<_>>();
                return Err(format!("what clients were told of {path} has no order: it ends near {stuck:?}"));
            }
            None => judged.undecided += 1,
        }
    }
    Ok(judged)
}

struct Search<'a> {
    /// Sorted by start time.
    calls: Vec<&'a Call>,
    done: Vec<bool>,
    tried: HashSet<(Vec<usize>, State), FixedState>,
    steps: u64,
    furthest: usize,
}

/// A point of the search: the state after some calls, and the calls that are still to be tried next.
struct Choice {
    first: usize,
    state: State,
    candidates: std::vec::IntoIter<usize>,
    /// The call that led here.
    after: Option<usize>,
}

impl Search<'_> {
    /// Whether the calls can be linearized. Returns `None` if the search exceeds `STEPS_MAX` steps.
    fn run(&mut self) -> Option<bool> {
        let mut path: Vec<Choice> = Vec::new();
        let mut next = Some((0, None, None));
        loop {
            if let Some((mut first, state, after)) = next.take() {
                self.steps += 1;
                if self.steps > STEPS_MAX {
                    return None;
                }
                while self.done.get(first) == Some(&true) {
                    first += 1;
                }
                self.furthest = self.furthest.max(first);
                let mut candidates = self.candidates(first);
                // Calls that have not ended may never have taken effect, so they need no place in the order.
                if candidates.iter().all(|index| self.calls[*index].ended.is_none()) {
                    return Some(true);
                }
                if !self.tried.insert((std::iter::once(path.len()).chain(candidates.iter().copied()).collect(), state))
                {
                    candidates.clear();
                }
                candidates.sort_by_key(|index| self.calls[*index].ended.unwrap_or(u64::MAX));
                path.push(Choice { first, state, candidates: candidates.into_iter(), after });
            }
            let Some(Choice { first, state, candidates, after }) = path.last_mut() else { return Some(false) };
            if let Some((index, behind)) =
                candidates.find_map(|index| Some((index, self.calls[index].what.apply(*state)?)))
            {
                self.done[index] = true;
                next = Some((*first, behind, Some(index)));
            } else {
                after.iter().for_each(|&index| self.done[index] = false);
                path.pop();
            }
        }
    }

    /// The calls that can take effect next: no other remaining call ended before they began. All before `first` are done.
    fn candidates(&self, first: usize) -> Vec<usize> {
        let mut deadline = u64::MAX;
        let mut candidates = Vec::new();
        for index in first..self.calls.len() {
            if self.calls[index].begun > deadline {
                break;
            }
            if !self.done[index] {
                deadline = deadline.min(self.calls[index].ended.unwrap_or(u64::MAX));
                candidates.push(index);
            }
        }
        candidates.retain(|index| self.calls[*index].begun <= deadline);
        candidates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(what: What, begun: u64, ended: u64) -> Call {
        Call { path: "/r/0".to_owned(), what, begun, ended: (ended > 0).then_some(ended) }
    }

    fn is_linear(calls: &[Call]) -> bool {
        judge(calls).is_ok()
    }

    const fn set(value: u64) -> What {
        What::Set { value, version: None }
    }

    #[test]
    fn only_overlapping_calls_may_be_reordered() {
        let create = call(What::Create { value: 1 }, 1, 2);
        let [early, late] = [call(set(2), 3, 6), call(set(3), 4, 5)];
        let read = |value, version, begun| call(What::Read(Some((value, version))), begun, begun + 1);
        assert!(is_linear(&[create.clone(), early.clone(), late.clone(), read(2, 2, 7)]));
        assert!(is_linear(&[create.clone(), early.clone(), late.clone(), read(3, 2, 7)]));
        assert!(!is_linear(&[create.clone(), early.clone(), late.clone(), read(3, 1, 7)]), "a write is lost");
        assert!(!is_linear(&[create, early, late, read(1, 0, 7)]), "a read is stale");
    }

    #[test]
    fn an_unanswered_call_may_take_effect_at_any_time_or_never() {
        let create = call(What::Create { value: 1 }, 1, 2);
        let unknown = call(set(2), 3, 0);
        let read = |value, version, begun| call(What::Read(Some((value, version))), begun, begun + 1);
        let one = [create.clone(), unknown.clone(), read(1, 0, 5), read(2, 1, 7)];
        assert!(is_linear(&one));
        assert!(is_linear(&[create.clone(), unknown.clone(), read(1, 0, 5), read(1, 0, 7)]));
        assert!(!is_linear(&[create.clone(), unknown, read(2, 1, 5), read(1, 0, 7)]), "a write cannot be undone");
        assert!(!is_linear(&[create, call(What::Delete, 3, 4), read(1, 0, 5)]));
    }
}
