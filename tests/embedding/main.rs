//! Tests that run servers in their own process, through the public API.

mod api;
mod client;
mod latency;
#[path = "../common/skip.rs"]
mod skip;
