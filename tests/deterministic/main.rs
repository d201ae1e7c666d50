//! Tests of `zoo_core` on simulated disks. They start no server, and a seed repeats each run.
//!
//! The modules share one binary, because Cargo links and runs test binaries one after another.

mod apache_snapshot;
mod bench_parts;
mod crash_images;
mod crash_rebuild;
mod damage;
mod peer_fuzz;
#[path = "../common/skip.rs"]
mod skip;
mod storage_fuzz;
mod wire_fuzz;
