//! The error type of the embedding API.

use std::time::Duration;
use std::{fmt, io};

use zoo_core::storage::{OperationError, StorageError};
use zoo_core::wire::error_code::ErrorCode;

use crate::client;
use crate::datadir;
use crate::os::fs::disk::OpenError;
use crate::os::net::listener::BindError;
use crate::server::node::{self, ServerFailed};

/// The error of a failed call. Its message names the operation, the path and the cause.
///
/// [`kind`](Self::kind) returns the cause as a value. The message already includes it, so
/// [`source`](std::error::Error::source) is `None`.
///
/// ```
/// # use zoo_runtime as zoo_server;
/// use zoo_server::{ErrorKind, ZookeeperServer};
///
/// let server = ZookeeperServer::builder().temporary().start()?;
/// let error = server.get("/missing").unwrap_err();
/// assert_eq!(error.to_string(), "cannot get /missing: the znode does not exist");
/// assert!(matches!(error.kind(), ErrorKind::NoNode));
/// # Ok::<(), zoo_server::Error>(())
/// ```
#[derive(thiserror::Error)]
#[error("cannot {operation} {path}: {kind}")]
pub struct Error {
    operation: &'static str,
    path: String,
    kind: Box<ErrorKind>,
}

/// Prints the same message as `Display`, because `unwrap` and a `main` that returns the error both print the `Debug`
/// form.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Error {
    pub(super) fn new(operation: &'static str, path: impl fmt::Display, kind: impl Into<ErrorKind>) -> Self {
        Self { operation, path: path.to_string(), kind: Box::new(kind.into()) }
    }

    /// The cause.
    pub fn kind(&self) -> &ErrorKind {
        &self.kind
    }

    /// The path of the znode that the failed operation accessed. If the operation affected a whole server or storage,
    /// this is the data directory instead. For a session, it is the id.
    pub fn path(&self) -> &str {
        &self.path
    }
}

/// The cause of an [`Error`].
///
/// After [`Connection`](Self::Connection), [`ServerFailed`](Self::ServerFailed) or [`Storage`](Self::Storage), a write
/// may or may not have taken effect. After any other error it has not.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The znode does not exist.
    #[error("the znode does not exist")]
    NoNode,
    /// The parent of the new znode does not exist.
    #[error("its parent does not exist")]
    NoParent,
    /// The znode already exists.
    #[error("the znode already exists")]
    NodeExists,
    /// The znode has children.
    #[error("the znode has children")]
    NotEmpty,
    /// The new version is not the znode's current version plus one. Usually another client has changed the znode
    /// meanwhile.
    #[error("the new version must be the current version plus one")]
    BadVersion,
    /// The session has ended, or never existed.
    #[error("the session does not exist")]
    NoSession,
    /// A path, a version, a setting or the size of the data is invalid. The text says which.
    #[error("{0}")]
    InvalidArgument(String),
    /// The disk of a [`Storage`](crate::Storage) is full. Reads still work, and writes resume when space is available.
    #[error("no space left on the device")]
    DiskFull,
    /// The server rejected the request for another reason, such as an ACL or a quota.
    #[error("the server rejected the request with {0}")]
    Rejected(ErrorCode),
    /// The server has not been started, or was stopped or crashed.
    #[error("the server is not running; call start()")]
    NotRunning,
    /// The ensemble had no leader within this time.
    #[error("no leader was elected within {0:?}; more than half of the members must be running")]
    NoLeader(Duration),
    /// The connection to the server failed.
    #[error(transparent)]
    Connection(client::ErrorKind),
    /// The data directory, a port or a resource of the system is unavailable.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The server stopped unexpectedly. It can be started again.
    #[error("the server stopped unexpectedly: {0}")]
    ServerFailed(ServerFailed),
    /// The disk failed, or the stored data is corrupted.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// Any other error from the operating system.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl ErrorKind {
    /// Adapts the error for `create`, where a missing znode means that the parent is missing.
    pub(super) fn of_create(self) -> Self {
        if matches!(self, Self::NoNode) { Self::NoParent } else { self }
    }
}

impl From<ServerFailed> for ErrorKind {
    fn from(error: ServerFailed) -> Self {
        Self::ServerFailed(error)
    }
}

impl From<client::Error> for ErrorKind {
    fn from(error: client::Error) -> Self {
        match error.code() {
            Some(ErrorCode::NO_NODE) => Self::NoNode,
            Some(ErrorCode::NODE_EXISTS) => Self::NodeExists,
            Some(ErrorCode::NOT_EMPTY) => Self::NotEmpty,
            Some(ErrorCode::BAD_VERSION) => Self::BadVersion,
            Some(ErrorCode::CONNECTION_LOSS | ErrorCode::SESSION_EXPIRED) | None => match error.kind() {
                client::ErrorKind::InvalidPath(invalid) => Self::InvalidArgument(invalid.clone()),
                kind => Self::Connection(kind.clone()),
            },
            Some(code) => Self::Rejected(code),
        }
    }
}

#[doc(hidden)]
impl From<OperationError> for ErrorKind {
    fn from(error: OperationError) -> Self {
        match error {
            OperationError::NoNode(_) => Self::NoNode,
            OperationError::NodeExists(_) => Self::NodeExists,
            OperationError::NotEmpty(_) => Self::NotEmpty,
            OperationError::BadVersion { .. } => Self::BadVersion,
            OperationError::BadPath(_) | OperationError::NegativeVersion | OperationError::TooLong { .. } => {
                Self::InvalidArgument(error.to_string())
            }
            OperationError::EphemeralParent => Self::Rejected(ErrorCode::NO_CHILDREN_FOR_EPHEMERALS),
            OperationError::Full => Self::DiskFull,
            OperationError::Failed(error) => Self::Storage(error),
        }
    }
}

/// Why a server did not start, or a storage did not open.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A port cannot be opened. The kind is [`io::ErrorKind::AddrInUse`] if another program listens there.
    #[error(transparent)]
    Bind(io::Error),
    /// The data directory cannot be used. The kind is [`io::ErrorKind::ResourceBusy`] if another server or storage has
    /// locked it.
    #[error(transparent)]
    DataDir(io::Error),
    /// The stored data cannot be recovered.
    #[error(transparent)]
    Storage(StorageError),
    /// The process has run out of threads, descriptors or memory.
    #[error(transparent)]
    Resources(io::Error),
}

impl StartError {
    /// Keeps the message of an internal error, but not its type, which may change in any release.
    pub(super) fn new(error: node::StartError) -> Self {
        let message = error.to_string();
        let with_kind = |kind| io::Error::new(kind, message);
        match error {
            node::StartError::Bind(error) => Self::Bind(with_kind(match error {
                BindError::InUse { .. } => io::ErrorKind::AddrInUse,
                BindError::Forbidden { .. } => io::ErrorKind::PermissionDenied,
                BindError::NoSuchAddress { .. } => io::ErrorKind::AddrNotAvailable,
                BindError::Name { source, .. } | BindError::Other { source, .. } => source.kind(),
            })),
            node::StartError::Data(datadir::Error::Open(OpenError::Backend(_)))
            | node::StartError::Executor(_)
            | node::StartError::Thread(_) => Self::Resources(with_kind(io::ErrorKind::Other)),
            node::StartError::Data(datadir::Error::Storage(error)) => Self::Storage(error),
            node::StartError::Data(error) => Self::DataDir(with_kind(match error {
                datadir::Error::Open(OpenError::Locked { .. }) => io::ErrorKind::ResourceBusy,
                datadir::Error::Open(OpenError::Folder { source, .. }) | datadir::Error::File { source, .. } => {
                    source.kind()
                }
                _ => io::ErrorKind::InvalidData,
            })),
        }
    }
}
