//! Starts a new timeline: validates a state, and installs it in a stopped server's data folder. `backup restore`,
//! `recover` and the admin command `restore` all use this module. The protocol guide has the rules.
//!
//! | file | purpose |
//! |---|---|
//! | `state` | a valid state, and what it keeps of its sessions |
//! | `file` | reads such a state from one of Apache's snapshot files |
//! | `install` | writes the state and the epochs |

mod file;
mod install;
mod state;
#[cfg(test)]
mod tests;

pub use file::{FileSummary, Fingerprint, fingerprint, read_file};
pub use install::{Outcome, Plan, Replaced, install, leave_ensemble, resume, save_joining};
pub use state::{Limits, State};

pub use super::validate::{EPOCH_MAX, Invalid};
