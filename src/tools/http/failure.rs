//! The errors of the access rules and of the console's API.

use hyper::StatusCode;
use serde_json::json;
use zoo_core::wire::error_code::ErrorCode;
use zoo_runtime::monitor::listings::TooLarge;
use zoo_runtime::server::inspector::Unavailable;

use super::exchange::{Response, json_text};

/// An error response. It has a constant code for the web page to evaluate, and a message to show to the user.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) status: StatusCode,
    pub(super) code: &'static str,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into() }
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "INVALID", message)
    }

    pub(super) fn forbidden(code: &'static str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, code, message)
    }

    pub(super) fn not_serving() -> Self {
        let message = "This server is not serving clients, so it does not show or change znodes. See the overview.";
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "NOT_SERVING", message)
    }

    pub(super) fn into_response(self) -> Response {
        json_text(self.status, &json!({ "code": self.code, "message": self.message }).to_string())
    }
}

impl From<Unavailable> for Failure {
    fn from(reason: Unavailable) -> Self {
        let (code, message) = match reason {
            Unavailable::Starting => ("STARTING", "This server is starting and loading its data."),
            Unavailable::Unresponsive => ("UNRESPONSIVE", "This server is overloaded or stuck."),
            Unavailable::TooLarge => ("TOO_LARGE", "The response would not fit in memory."),
            Unavailable::Stopping => ("STOPPING", "This server is shutting down."),
            Unavailable::Failed => {
                let message = "Internal error. Please report this bug with the server's log.";
                return Self::new(StatusCode::INTERNAL_SERVER_ERROR, "ERROR", message);
            }
        };
        Self::new(StatusCode::SERVICE_UNAVAILABLE, code, message)
    }
}

impl From<TooLarge> for Failure {
    fn from(error: TooLarge) -> Self {
        Unavailable::from(error).into()
    }
}

impl From<ErrorCode> for Failure {
    fn from(error: ErrorCode) -> Self {
        let (status, message) = match error {
            ErrorCode::NO_NODE => (StatusCode::NOT_FOUND, "The znode or its parent does not exist."),
            ErrorCode::NO_AUTH => (StatusCode::FORBIDDEN, "The ACL does not grant you this permission."),
            ErrorCode::BAD_VERSION => {
                (StatusCode::CONFLICT, "Another client has changed or replaced the znode. Nothing was saved.")
            }
            ErrorCode::NODE_EXISTS => (StatusCode::CONFLICT, "The znode already exists."),
            ErrorCode::NOT_EMPTY => (StatusCode::CONFLICT, "The znode has children. Delete them first."),
            ErrorCode::NO_CHILDREN_FOR_EPHEMERALS => (StatusCode::CONFLICT, "An ephemeral znode cannot have children."),
            ErrorCode::QUOTA_EXCEEDED => (StatusCode::CONFLICT, "The change would exceed a hard quota."),
            ErrorCode::INVALID_ACL => (StatusCode::BAD_REQUEST, "The ACL is not valid."),
            ErrorCode::BAD_ARGUMENTS => (StatusCode::BAD_REQUEST, "The path is reserved or not valid."),
            ErrorCode::NOT_READ_ONLY => (StatusCode::SERVICE_UNAVAILABLE, "This server is in read-only mode."),
            _ => (StatusCode::INTERNAL_SERVER_ERROR, "The server rejected the request. Its log may have the reason."),
        };
        Self::new(status, error.name().unwrap_or("ERROR"), message)
    }
}
