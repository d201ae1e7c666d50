//! What the commands share: the options to connect, logging, progress, tables, units, and the rules for copying znodes.

pub(crate) mod columns;
pub(crate) mod connect;
pub(crate) mod copy;
pub(crate) mod election;
pub(crate) mod folder;
#[cfg(test)]
pub(crate) mod generated;
pub(crate) mod json;
pub(crate) mod log_args;
mod log_limit;
pub(crate) mod logging;
pub(crate) mod output;
pub(crate) mod parallel;
pub(crate) mod past;
pub(crate) mod progress;
pub(crate) mod restart;
pub(crate) mod secrets;
pub(crate) mod setting;
pub(crate) mod terminal;
pub(crate) mod units;
