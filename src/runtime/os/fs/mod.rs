//! The file system: the data folder, and the other files that the server and its commands write.
//!
//! | file | purpose |
//! |---|---|
//! | [`disk`] | the data folder with O_DIRECT, for the log thread |
//! | [`read_only`] | read-only access to the data folder, for other threads and processes |
//! | [`live_folder`] | a running server's data folder as of one moment, for commands that inspect it |
//! | [`scratch`], [`temp_dir`] | an anonymous temporary file; a temporary directory |
//! | [`files`] | whole files beside the data folder: backups, uploads and configurations |
//! | [`folder_sync`] | makes the names in a folder durable |
//! | [`owner`] | gives the files that root creates to the server's user, and hides data from other users |
//! | [`archive_folder`] | a directory as the store of an archive |
//! | [`lease`] | finds out whether other processes have a file open |
//! | [`mount`] | finds out where a volume is mounted |
//! | [`log_file`] | a text file that is rotated by size |
//! | [`faulty`] | disk fault injection |
//! | [`interrupts`] | finds the core that handles a disk's interrupts |

pub mod archive_folder;
pub mod disk;
pub mod faulty;
pub mod files;
pub mod folder_sync;
pub mod interrupts;
pub mod lease;
pub mod live_folder;
pub mod log_file;
pub mod mount;
pub mod owner;
pub mod read_only;
pub mod scratch;
pub mod temp_dir;
