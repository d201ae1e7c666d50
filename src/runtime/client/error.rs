//! Client errors.

use std::fmt;

use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::jute::DecodeError;
use zoo_core::wire::path::InvalidPath;

/// A failed call: its operation, its path and the cause.
///
/// It prints as `create /a failed: the znode already exists (NODEEXISTS)`. To handle a particular failure, match on
/// [`code`](Self::code). The message already includes the cause, so [`source`](std::error::Error::source) is `None`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Error {
    operation: &'static str,
    path: Option<String>,
    kind: ErrorKind,
}

impl Error {
    /// An error of `operation`, such as `"get"`, on the znode at `path`.
    pub fn new(operation: &'static str, path: Option<&str>, kind: impl Into<ErrorKind>) -> Self {
        Self { operation, path: path.map(str::to_owned), kind: kind.into() }
    }

    /// The operation that failed, such as `create`.
    pub const fn operation(&self) -> &'static str {
        self.operation
    }

    /// The path as the caller wrote it, if the operation has one.
    pub fn path(&self) -> Option<&str> {
        self.path.as_deref()
    }

    /// The cause.
    pub const fn kind(&self) -> &ErrorKind {
        &self.kind
    }

    /// Returns the ZooKeeper error code if the error comes from the server or from the connection. Returns `None` for
    /// all other errors.
    pub const fn code(&self) -> Option<ErrorCode> {
        match self.kind {
            ErrorKind::Code(code) => Some(code),
            ErrorKind::Unreachable(_) => Some(ErrorCode::CONNECTION_LOSS),
            _ => None,
        }
    }

    /// Whether the connection was lost, or no server could be reached. The session may still be alive.
    pub fn is_connection_loss(&self) -> bool {
        self.code() == Some(ErrorCode::CONNECTION_LOSS)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => write!(f, "{} {path} failed: {}", self.operation, self.kind),
            None => write!(f, "{} failed: {}", self.operation, self.kind),
        }
    }
}

impl std::error::Error for Error {}

/// The cause of an [`Error`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The server rejected the request, the request timed out, or the connection or session ended.
    #[error("{} ({})", explain(*.0), .0)]
    Code(ErrorCode),
    /// No server could be reached, so nothing was sent. The text lists each address with its problem. The error code is
    /// [`ErrorCode::CONNECTION_LOSS`].
    #[error("cannot connect to {0}")]
    Unreachable(String),
    /// The path is invalid. Nothing was sent.
    #[error("{0}")]
    InvalidPath(String),
    /// The connect string names no host, or has an invalid port.
    #[error("{0}")]
    InvalidConnectString(String),
    /// The server's response cannot be decoded.
    #[error("malformed response from the server: {0}")]
    MalformedResponse(String),
    /// The operating system could not start the background thread.
    #[error("cannot start the client thread: {0}")]
    Thread(String),
}

impl From<ErrorCode> for ErrorKind {
    fn from(code: ErrorCode) -> Self {
        Self::Code(code)
    }
}

#[doc(hidden)]
impl From<InvalidPath> for ErrorKind {
    fn from(error: InvalidPath) -> Self {
        Self::InvalidPath(error.to_string())
    }
}

#[doc(hidden)]
impl From<DecodeError> for ErrorKind {
    fn from(error: DecodeError) -> Self {
        Self::MalformedResponse(error.to_string())
    }
}

const fn explain(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::NO_NODE => "the znode or its parent does not exist",
        ErrorCode::NODE_EXISTS => "the znode already exists",
        ErrorCode::NOT_EMPTY => "the znode has children",
        ErrorCode::BAD_VERSION => "the version does not match",
        ErrorCode::NO_AUTH => "permission denied",
        ErrorCode::INVALID_ACL => "the ACL is invalid",
        ErrorCode::NO_CHILDREN_FOR_EPHEMERALS => "an ephemeral znode cannot have children",
        ErrorCode::QUOTA_EXCEEDED => "the quota is exceeded",
        ErrorCode::NO_WATCHER => "there is no such watch",
        ErrorCode::NOT_READ_ONLY => "the server is read-only",
        ErrorCode::UNIMPLEMENTED => "the server does not support the operation, or has it disabled",
        ErrorCode::AUTH_FAILED => "the server rejected the credentials",
        ErrorCode::SESSION_EXPIRED => "the session has expired or was closed",
        ErrorCode::CONNECTION_LOSS => "the connection was lost, and the outcome is unknown",
        ErrorCode::REQUEST_TIMEOUT => "the request timed out, and the outcome is unknown",
        _ => "the server rejected the request",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_operation_and_path() {
        let error = Error::new("create", Some("/a"), ErrorCode::NODE_EXISTS);
        assert_eq!(error.to_string(), "create /a failed: the znode already exists (NODEEXISTS)");
        let error = Error::new("reconfig", None, ErrorCode::RECONFIG_DISABLED);
        assert_eq!(error.to_string(), "reconfig failed: the server rejected the request (RECONFIGDISABLED)");
    }
}
