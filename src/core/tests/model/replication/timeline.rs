//! The commands that start a new timeline: the restores, and `recover`.

use std::hash::BuildHasher;

use foldhash::quality::FixedState;
use zoo_core::ids::{Epoch, HistoryId};
use zoo_core::storage::Epochs;

use super::bound::{Flaw, Step};
use super::record::{Log, Record, Term, Terms};
use super::rules::Rules;
use super::state::{Data, State};

/// How far a new timeline skips ahead. It is the least possible, so that the old timeline can reach the same epochs. The
/// real leap serves only the clients, and no property may depend on it.
const LEAP: u32 = 1;

/// The last epoch in the one backup that the operator has.
const BACKUP_EPOCH: u32 = 1;
const BACKUP_HASH: u64 = 1 << 40;

/// How a timeline begins. One record stands for the whole state.
pub(super) struct Beginning {
    pub(super) origin: HistoryId,
    pub(super) record: Record,
}

impl Beginning {
    /// For [`Step::Install`] and [`Step::Recover`].
    pub(super) fn of(state: &State, step: Step) -> Self {
        let (origin, term) = match step {
            Step::Install(member) => {
                let data = &state.members[member].data;
                let epochs = Epochs { lineage: data.lineage.clone(), trust: data.trust, ..Epochs::default() };
                let origin = epochs.origin_of_file(BACKUP_HASH, data.log.len() != 1);
                (origin, Term::restored(Epoch(BACKUP_EPOCH + LEAP), 1))
            }
            Step::Recover(member) => {
                let data = &state.members[member].data;
                let origin = HistoryId::UNKNOWN.after_restore(FixedState::default().hash_one(&data.log), false);
                (origin, Term::restored(Epoch(data.accepted.0 + LEAP), 0))
            }
            _ => unreachable!("{step:?} starts no timeline"),
        };
        Self { origin, record: Record { term, counter: 1, is_reconfig: false } }
    }
}

impl Rules {
    /// The member keeps its promises, so it need not stay down.
    pub(super) fn begin_timeline(state: &mut State, member: usize, Beginning { origin, record }: Beginning) {
        Self::stop(state, member);
        let data = &mut state.members[member].data;
        let before = Epochs { accepted: data.accepted, current: data.current, ..Epochs::default() };
        *data = Data {
            log: Log::from(&[record]),
            last: record.zxid(),
            ancestry: Terms::default().with(record.term),
            ..data_of(before.after_restore(origin, record.zxid()))
        };
        state.drawn = state.drawn.with(record.term);
        state.ledger.allow_fork();
        state.ledger.note_commit(record.term, &[record]);
    }

    /// The epochs that `recover --join` would give to a member. `None` if the command refuses.
    pub(super) fn joining(state: &State, member: usize) -> Option<Epochs> {
        let data = &state.members[member].data;
        state
            .recovered
            .filter(|first| data.last < *first)
            .map(|first| Epochs::joining(first.epoch().max(data.accepted)))
    }

    pub(super) fn rejoin(&self, state: &mut State, member: usize) {
        Self::stop(state, member);
        let epochs = Self::joining(state, member).expect("a survivor was chosen");
        state.members[member].data = if self.has(Flaw::JoinsAsEmpty) { Data::empty() } else { data_of(epochs) };
    }
}

fn data_of(Epochs { accepted, current, trust, committed, lineage, .. }: Epochs) -> Data {
    Data { accepted, current, trust, shown: committed, lineage, ..Data::default() }
}
