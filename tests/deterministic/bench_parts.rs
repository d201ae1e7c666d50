//! Runs each workload of `benches/parts` a few times, with its built-in checks. `cargo bench` and `benches/counts` use
//! these workloads, but `tests/run` runs neither. Without this test a workload could break unnoticed, as has happened
//! once.

#[path = "../../benches/parts/mod.rs"]
mod parts;

use parts::reads::{Reads, Watches};
use parts::writes::Writes;
use parts::zab::Ensemble;
use zoo_core::watch::WatchKind;
use zoo_core::wire::op::OpCode;

const ZNODES: usize = 2_000;
const ITERATIONS: usize = 100;

#[test]
fn reads_are_answered() {
    for op in [OpCode::GET_DATA, OpCode::EXISTS] {
        let mut reads = Reads::new(op, ZNODES, ITERATIONS);
        (0..ITERATIONS).for_each(|_| assert!(reads.answer_one() > 0, "{op:?} has no answer"));
    }
}

#[test]
fn watches_fire() {
    for kind in [WatchKind::Data, WatchKind::Persistent, WatchKind::PersistentRecursive] {
        let mut watches = Watches::new(kind, ZNODES, 1);
        (0..ITERATIONS).for_each(|_| watches.fire_and_renew());
        assert!(watches.fire(0) > 0, "{kind:?} did not fire");
    }
}

#[test]
fn writes_are_committed() {
    for batch in [1, 32] {
        let mut writes = Writes::new(ZNODES);
        for _ in 0..ITERATIONS {
            let frames = writes.requests(batch);
            writes.commit(&frames);
        }
        let (appends, _) = writes.appends();
        assert!(appends > 0, "nothing was logged");
    }
}

#[test]
fn proposals_are_committed() {
    for batch in [1, 32] {
        let mut ensemble = Ensemble::new();
        (0..ITERATIONS).for_each(|_| ensemble.commit(batch));
        assert!(ensemble.traffic.packets >= (ITERATIONS * batch) as u64, "{:?}", ensemble.traffic);
    }
}
