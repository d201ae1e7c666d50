//! A server without an ensemble. It commits a batch when its own log has synced it.

mod commit_delay;
mod state;

pub(super) use state::Standalone;

#[cfg(test)]
mod tests;
