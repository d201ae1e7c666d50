//! The JSON responses of the web console's API.

use hyper::StatusCode;
use serde_json::Value;

use crate::http::exchange::{Request, Response, json_text, read_body};
use crate::http::failure::Failure;

pub(super) type Reply = Result<Response, Failure>;

/// A successful response.
pub(super) fn ok(value: &Value) -> Response {
    json_text(StatusCode::OK, &value.to_string())
}

/// Parses a zxid or session id such as `0x1f`.
pub(super) fn parse_hex(text: &str) -> Option<i64> {
    u64::from_str_radix(text.strip_prefix("0x")?, 16).ok().map(u64::cast_signed)
}

/// Checks the path of a znode.
pub(super) fn valid_path(path: String) -> Result<String, Failure> {
    zoo_core::wire::path::validate(&path).map_err(|problem| Failure::invalid(problem.to_string()))?;
    Ok(path)
}

/// Reads a URL-encoded form of at most `bytes_max` bytes from the request body. The API uses forms because parsed JSON
/// can take far more memory than its text.
pub(super) async fn read_form(request: Request, bytes_max: usize) -> Result<Form, Failure> {
    let problem = "The request is too large or incomplete.";
    let body = read_body(request.into_body(), bytes_max).await;
    body.map(Form).map_err(|response| Failure::new(response.status(), "INVALID", problem))
}

/// A body of the type `application/x-www-form-urlencoded`.
pub(super) struct Form(bytes::Bytes);

impl Form {
    /// All values of a field.
    pub(super) fn all(&self, name: &'static str) -> impl Iterator<Item = String> {
        form_urlencoded::parse(&self.0).filter(move |(key, _)| key == name).map(|(_, value)| value.into_owned())
    }

    /// The first value of a required field.
    pub(super) fn get(&self, name: &'static str) -> Result<String, Failure> {
        self.all(name).next().ok_or_else(|| Failure::invalid(format!("The field \"{name}\" is missing.")))
    }
}
