//! Tests that run servers in their own process, through the public API.

mod api;
mod latency;
