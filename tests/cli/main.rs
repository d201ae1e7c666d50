//! Tests that run the `zoo-server` binary.

mod bench_tool;
mod command_line;
mod import_crash;
#[path = "../common/skip.rs"]
mod skip;
