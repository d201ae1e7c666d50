//! Errors of shell commands. Their messages are the same as zkCli's, because scripts depend on that text.

use zoo_runtime::client::{Error, ErrorCode, ErrorKind};

/// Why a command failed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// The message for the user.
    pub(super) message: String,
    /// The ZooKeeper error code, if there is one.
    pub(super) code: Option<ErrorCode>,
    /// The exit code, unless it is the command's usual one.
    pub(super) exit: Option<u8>,
}

impl Failure {
    pub(super) fn exit(self, code: u8) -> Self {
        Self { exit: Some(code), ..self }
    }
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self { message, code: None, exit: None }
    }
}

impl From<&str> for Failure {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

/// Uses the messages of Apache's `CliWrapperException`.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let ErrorKind::Code(code) = error.kind() else {
            return Self { message: error.kind().to_string(), code: error.code(), exit: None };
        };
        let path = error.path().unwrap_or("null");
        let message = match *code {
            ErrorCode::NO_NODE => format!("Node does not exist: {path}"),
            ErrorCode::NO_CHILDREN_FOR_EPHEMERALS => format!("Ephemerals cannot have children: {path}"),
            ErrorCode::NODE_EXISTS => format!("Node already exists: {path}"),
            ErrorCode::NOT_EMPTY => format!("Node not empty: {path}"),
            ErrorCode::NOT_READ_ONLY => format!("Not a read-only call: {path}"),
            ErrorCode::INVALID_ACL => format!("Acl is not valid : {path}"),
            ErrorCode::NO_AUTH => format!("Insufficient permission : {path}"),
            ErrorCode::BAD_ARGUMENTS => format!("Arguments are not valid : {path}"),
            ErrorCode::BAD_VERSION => format!("version No is not valid : {path}"),
            ErrorCode::QUOTA_EXCEEDED => format!("Quota has exceeded : {path}"),
            ErrorCode::RECONFIG_IN_PROGRESS => {
                "Another reconfiguration is in progress -- concurrent reconfigs not supported (yet)".to_owned()
            }
            ErrorCode::NEW_CONFIG_NO_QUORUM => {
                "No quorum of new config is connected and up-to-date with the leader of \
                last committed config - try invoking reconfiguration after new servers are connected and synced"
                    .to_owned()
            }
            _ => keeper_message(*code, error.path()),
        };
        Self { message, code: Some(*code), exit: None }
    }
}

/// Formats an error like Apache's `KeeperException`.
pub(super) fn keeper_message(code: ErrorCode, path: Option<&str>) -> String {
    let name = short_name(code).map_or_else(|| format!("Unknown error {}", code.0), str::to_owned);
    match path {
        Some(path) => format!("KeeperErrorCode = {name} for {path}"),
        None => format!("KeeperErrorCode = {name}"),
    }
}

/// Apache's short name of an error.
const fn short_name(code: ErrorCode) -> Option<&'static str> {
    Some(match code {
        ErrorCode::OK => "ok",
        ErrorCode::SYSTEM_ERROR => "SystemError",
        ErrorCode::RUNTIME_INCONSISTENCY => "RuntimeInconsistency",
        ErrorCode::DATA_INCONSISTENCY => "DataInconsistency",
        ErrorCode::CONNECTION_LOSS => "ConnectionLoss",
        ErrorCode::MARSHALLING_ERROR => "MarshallingError",
        ErrorCode::UNIMPLEMENTED => "Unimplemented",
        ErrorCode::OPERATION_TIMEOUT => "OperationTimeout",
        ErrorCode::BAD_ARGUMENTS => "BadArguments",
        ErrorCode::UNKNOWN_SESSION => "UnknownSession",
        ErrorCode::NEW_CONFIG_NO_QUORUM => "NewConfigNoQuorum",
        ErrorCode::RECONFIG_IN_PROGRESS => "ReconfigInProgress",
        ErrorCode::NO_NODE => "NoNode",
        ErrorCode::NO_AUTH => "NoAuth",
        ErrorCode::BAD_VERSION => "BadVersion",
        ErrorCode::NO_CHILDREN_FOR_EPHEMERALS => "NoChildrenForEphemerals",
        ErrorCode::NODE_EXISTS => "NodeExists",
        ErrorCode::NOT_EMPTY => "Directory not empty",
        ErrorCode::SESSION_EXPIRED => "Session expired",
        ErrorCode::INVALID_CALLBACK => "Invalid callback",
        ErrorCode::INVALID_ACL => "InvalidACL",
        ErrorCode::AUTH_FAILED => "AuthFailed",
        ErrorCode::SESSION_MOVED => "Session moved",
        ErrorCode::NOT_READ_ONLY => "Not a read-only call",
        ErrorCode::EPHEMERAL_ON_LOCAL_SESSION => "Ephemeral node on local session",
        ErrorCode::NO_WATCHER => "No such watcher",
        ErrorCode::REQUEST_TIMEOUT => "Request timeout",
        ErrorCode::RECONFIG_DISABLED => "Reconfig is disabled",
        ErrorCode::SESSION_CLOSED_REQUIRE_SASL_AUTH => "Session closed because client failed to authenticate",
        ErrorCode::QUOTA_EXCEEDED => "Quota has exceeded",
        ErrorCode::THROTTLED_OP => "Op throttled due to high load",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_print_as_apaches_do() {
        assert_eq!(keeper_message(ErrorCode::NO_WATCHER, Some("/a")), "KeeperErrorCode = No such watcher for /a");
        assert_eq!(keeper_message(ErrorCode::RECONFIG_DISABLED, None), "KeeperErrorCode = Reconfig is disabled");
        assert_eq!(keeper_message(ErrorCode(-999), None), "KeeperErrorCode = Unknown error -999");
    }
}
