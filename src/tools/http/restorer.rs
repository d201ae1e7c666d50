//! The interface through which the `restore` command replaces the server's data.

use std::io::Read;

use zoo_core::ids::Zxid;
use zoo_core::tree::Version;

/// Restores a snapshot. The owner of the running server implements this trait, because a restore stops the server and
/// starts it again, which only the owner can do.
pub trait Restorer: Send + Sync {
    /// Replaces the server's data with the Apache snapshot file in `body`. `current` is the server's tree before the
    /// restore. Blocks until the new data is durable and the server has started again, then returns the last zxid in
    /// the file. Calls must not overlap.
    ///
    /// # Errors
    /// If the restore fails, returns a message for the operator.
    fn restore(&self, current: Version, body: &mut dyn Read) -> Result<Zxid, String>;
}
