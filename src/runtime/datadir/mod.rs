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
//! | `load` | recovers or repairs the data |
//! | `discard` | empties a member |
//! | `apache`, `import`, `export` | compares with Apache's folder, imports it and replaces it |
//! | `timeline`, `upload` | `backup restore`, `recover`, and the admin command `restore` |
//! | [`archived`] | the timelines of the archive that belong to this data |
//! | `has_log_file` | keeps the file that shows the loss of a log |
//!
//! [`Intent`]: zoo_core::storage::intent::Intent

mod apache;
pub mod archived;
mod discard;
mod error;
mod export;
mod has_log_file;
mod import;
mod layout;
mod load;
mod lock;
mod record;
mod start;
mod timeline;
mod upload;

pub use error::Error;
pub(crate) use has_log_file::HasLogFile;
pub use import::{Imported, Preferred, Reading};
pub use layout::{APACHE_FOLDER, FOLDER, INITIALIZE, Layout, folder, has_data};
pub(crate) use load::{Recovered, progress_log};
pub(crate) use lock::Folder;
pub use lock::{DataDir, Locked, Rules};
pub(crate) use start::Opened;
pub use timeline::{Contents, RecoverRequest, Stopped};
pub use upload::Finished;
