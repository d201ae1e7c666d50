//! Starts a new timeline in a server's data folder. `zoo_core::storage::timeline` validates and installs the state, and
//! this module opens the folders and makes the work safe against crashes.
//!
//! | file | purpose |
//! |---|---|
//! | `pending` | the file in `dataDir` that shows an unfinished restore |
//! | `stopped` | the locked folder of a stopped server, which every restore writes to |
//! | `upload` | the snapshot file of the admin command `restore` |

mod error;
mod pending;
mod stopped;
mod upload;

pub use error::RestoreError;
pub use pending::{Pending, Source, discard_upload, pending};
pub use stopped::{Contents, StoppedFolder, limits, read_end, save_joining};
pub use upload::{Finished, Staging, finish, stage};
