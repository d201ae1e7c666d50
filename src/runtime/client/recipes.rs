//! What most applications build from several requests: retries, and the creation of parents.

use std::time::Instant;

use zoo_core::wire::acl::AclList;
use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::error_code::ErrorCode;

use super::error::Error;
use super::handle::Client;

/// # Retries and parents
impl Client {
    /// Repeats a request while its connection is lost, for up to the session timeout. Each try waits for a connection.
    ///
    /// A write may have been applied although its response was lost, so `request` must be safe to run twice.
    pub fn retry<T>(&self, mut request: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let mut first_loss = None;
        loop {
            match request() {
                Err(error)
                    if error.is_connection_loss()
                        && first_loss.get_or_insert_with(Instant::now).elapsed() < self.session_timeout() => {}
                result => return result,
            }
        }
    }

    /// Creates a znode and its ancestors unless they exist, like `mkdir -p`. The new znodes are persistent, have no data,
    /// and are open to everyone.
    pub fn create_all(&self, path: &str) -> Result<(), Error> {
        self.create_all_as(path, CreateMode::Persistent)
    }

    pub(super) fn create_all_as(&self, path: &str, mode: CreateMode) -> Result<(), Error> {
        // An invalid path must not leave its valid start behind.
        self.on_path("create", path, |_| Ok(()))?;
        for path in path.match_indices('/').skip(1).map(|(end, _)| &path[..end]).chain([path]) {
            // The server checks the right to create a znode even if it exists.
            match self.exists(path) {
                // A missing chroot is more likely a mistake than a wish.
                Ok(None) if path == "/" => return Err(Error::new("create", Some(path), ErrorCode::NO_NODE)),
                Ok(None) => self.create_if_absent_with(path, None, mode, &AclList::OPEN)?,
                Err(error) if error.code() != Some(ErrorCode::NO_AUTH) => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}
