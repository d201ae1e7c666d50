//! The operator's interfaces: command line, configuration files, HTTP and the web console.
//!
//! This crate is internal, and may change at any time. The supported API is the crate `zoo_server`.

mod bench;
pub mod cli;
mod common;
pub mod config;
pub mod http;
mod log_level;
pub mod shell;
pub mod store;
mod text_file;
