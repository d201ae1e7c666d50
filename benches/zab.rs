//! Measures replication with three replicas in one process: writes per second, and the traffic per write. All packets are
//! encoded and decoded, but there are no network, disks or clocks.
//!
//! ```sh
//! cargo bench --profile dist --bench zab
//! ```

mod parts;

use std::time::Duration;

use criterion::{BenchmarkId, Criterion, Throughput};

use parts::client::Shape;
use parts::replicas::Replicas;

const MEMBERS: usize = 3;
const ZNODES: usize = 10_000;

fn main() {
    let mut criterion = Criterion::default().configure_from_args();
    let mut group = criterion.benchmark_group("zab/three replicas");
    group.warm_up_time(Duration::from_millis(300)).measurement_time(Duration::from_secs(1)).sample_size(20);
    for (shape, batch) in [(Shape::SetData, 1), (Shape::SetData, 8), (Shape::SetData, 64), (Shape::Insert, 8)] {
        let mut replicas = Replicas::new(MEMBERS, ZNODES, shape);
        (0..200).for_each(|_| replicas.commit(batch));
        let before = replicas.link_bytes;
        replicas.commit(batch);
        println!("zab: {shape:?} takes {} bytes on all links", (replicas.link_bytes - before) / (MEMBERS * batch));
        group.throughput(Throughput::Elements((MEMBERS * batch) as u64));
        group.bench_with_input(
            BenchmarkId::new(format!("{shape:?}, at a time per member"), batch),
            &batch,
            |bencher, &batch| {
                bencher.iter(|| replicas.commit(batch));
            },
        );
    }
    group.finish();
    criterion.final_summary();
}
