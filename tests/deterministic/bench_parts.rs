//! Runs each workload of `benches/parts` a few times, with its built-in checks. `cargo bench` and `benches/counts` use
//! these workloads, but `tests/run` runs neither. Without this test a workload could break unnoticed, as has happened
//! once.

#[path = "../../benches/parts/mod.rs"]
mod parts;

use parts::client::Shape;
use parts::reads::{Reads, Watches};
use parts::replicas::Replicas;
use parts::writes::Writes;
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
        (0..ITERATIONS).for_each(|_| writes.commit(batch));
        let (appends, _) = writes.appends();
        assert!(appends > 0, "nothing was logged");
    }
}

#[test]
fn writes_are_replicated() {
    for (servers, shape, batch) in
        [(1, Shape::Insert, 2), (3, Shape::SetData, 1), (3, Shape::SetData, 32), (3, Shape::Insert, 2)]
    {
        let mut replicas = Replicas::new(servers, ZNODES, shape);
        (0..ITERATIONS).for_each(|_| replicas.commit(batch));
        assert_eq!(replicas.link_bytes > ITERATIONS * batch * parts::DATA_LEN, servers > 1);
    }
}
