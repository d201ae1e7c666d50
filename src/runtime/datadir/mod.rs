//! The owner of a server's data directory: `dataDir` and `dataLogDir`. The storage guide lists every file in them.
//!
//! Each operation takes the lock first. One that needs several steps saves an [`Intent`] before its first change, so it
//! can be killed at any point and run again. `storage::startup` decides what a start does.
//!
//! | file | purpose |
//! |---|---|
//! | `layout` | the places of the files, and the survey of their names |
//! | `record` | reads and writes the record of an unfinished operation |
//! | `lock` | the settings, the lock, and setting a folder aside |
//! | `start` | performs the plan of a start |
//! | `rehearsal` | follows that plan without changing anything, for `run --check` |
//! | `load` | recovers or repairs the data |
//! | `discard` | empties a member |
//! | `apache`, `import`, `export` | compares with Apache's folder, imports it and fills it |
//! | `timeline`, `upload` | `backup restore`, `recover`, and the admin command `restore` |
//! | `standby` | `backup restore --follow` |
//! | [`archived`] | the timelines of the archive that belong to this data |
//! | `guard` | keeps Apache's folder from looking like the data |
//! | `inquiry` | asks the store of an empty server whether it has an archive |
//! | `upkeep`, `has_log_file` | keep the guard, and the file that shows the loss of a log, while the server runs |
//!
//! [`Intent`]: zoo_core::storage::intent::Intent

mod apache;
pub mod archived;
mod discard;
mod error;
mod export;
mod guard;
mod has_log_file;
mod import;
mod inquiry;
mod layout;
mod load;
mod lock;
mod record;
mod rehearsal;
mod standby;
mod start;
mod timeline;
mod upkeep;
mod upload;

pub use error::Error;
pub use import::{Imported, Preferred, Reading};
pub use layout::{APACHE_FOLDER, FOLDER, INITIALIZE, Layout, folder, has_data};
pub(crate) use load::{Timing, progress_log};
pub(crate) use lock::Folder;
pub use lock::{DataDir, Locked, Rules};
pub use rehearsal::Rehearsal;
pub use standby::{Position, Standby};
pub(crate) use start::Opened;
pub use timeline::{Contents, RecoverRequest, Stopped};
pub(crate) use upkeep::Upkeep;
pub use upload::Finished;
