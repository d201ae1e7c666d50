//! The load generator's control connection: a blocking client that reads, creates and deletes single znodes. It sends
//! the few synchronous requests of a benchmark run.

use std::time::Duration;

use zoo_runtime::client::{AclList, Builder, Client, CreateMode, Error, ErrorCode, HostPort};

use super::advice;
use crate::common::connect::Credentials;

/// How long a server may take to answer one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Control {
    builder: Builder,
    client: Client,
}

impl Control {
    pub(super) fn connect(hosts: &[HostPort], credentials: &Credentials) -> Result<Self, String> {
        let builder = credentials.client(&connect_string(hosts));
        let builder = builder.connect_timeout(Duration::ZERO).request_timeout(REQUEST_TIMEOUT);
        Ok(Self { client: open_session(&builder)?, builder })
    }

    /// Returns the client. If its connection is lost, first opens a new session, because the old session may have
    /// expired during the run.
    fn connected_client(&mut self) -> Result<&Client, String> {
        if !self.client.state().is_connected() {
            self.client = open_session(&self.builder)?;
        }
        Ok(&self.client)
    }

    /// Sends a request that may run twice, so that it survives the loss of a member.
    fn repeating<T>(&mut self, request: impl Fn(&Client) -> Result<T, Error>) -> Result<Result<T, Error>, String> {
        let client = self.connected_client()?;
        Ok(client.retry(|| request(client)))
    }

    /// Returns a znode's data, or `None` if it does not exist.
    pub(super) fn get(&mut self, path: &str) -> Result<Option<Vec<u8>>, String> {
        match self.repeating(|client| client.sync(path).and_then(|_| client.get(path)))? {
            Ok((data, _)) => Ok(Some(data)),
            Err(error) => expect_code(&error, ErrorCode::NO_NODE).map(|()| None),
        }
    }

    /// Creates a znode that has the data `mark`. Returns false if it exists with other data.
    pub(super) fn claim(&mut self, path: &str, mark: &str) -> Result<bool, String> {
        match self.repeating(|client| client.create_with(path, mark, CreateMode::Persistent, &AclList::OPEN))? {
            Ok(_) => Ok(true),
            Err(error) => {
                expect_code(&error, ErrorCode::NODE_EXISTS)?;
                // An ancestor that the ACL hides is not ours.
                Ok(self.get(path).is_ok_and(|data| data.is_some_and(|data| data == mark.as_bytes())))
            }
        }
    }

    /// Deletes a znode. Returns false if it still has children.
    pub(super) fn delete(&mut self, path: &str) -> Result<bool, String> {
        match self.repeating(|client| client.delete(path, None))? {
            Ok(()) => Ok(true),
            Err(error) if error.code() == Some(ErrorCode::NO_NODE) => Ok(true),
            Err(error) => expect_code(&error, ErrorCode::NOT_EMPTY).map(|()| false),
        }
    }

    /// Deletes a znode with what is left below it.
    pub(super) fn delete_all(&mut self, path: &str) -> Result<(), String> {
        let deleted = self.repeating(|client| client.sync(path).and_then(|_| client.delete_recursive(path)))?;
        deleted.or_else(|error| expect_code(&error, ErrorCode::NO_NODE))
    }

    /// Closes the control session, if one is open.
    pub(super) fn close(self) {
        self.client.close();
    }
}

/// A connect string without a chroot.
pub(super) fn connect_string(hosts: &[HostPort]) -> String {
    Vec::from_iter(hosts.iter().map(HostPort::to_string)).join(",")
}

fn open_session(builder: &Builder) -> Result<Client, String> {
    builder.clone().connect().map_err(|error| error.kind().to_string())
}

fn expect_code(error: &Error, expected: ErrorCode) -> Result<(), String> {
    match error.code() {
        Some(code) if code == expected => Ok(()),
        code => Err(format!("{error}{}", code.map_or("", advice::for_error))),
    }
}
