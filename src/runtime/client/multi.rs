//! Several operations in one request: atomic writes, and reads that all see the same state of the tree.

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::time::WallTime;
use zoo_core::wire::acl::AclList;
use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::jute::{DecodeError, Reader};
use zoo_core::wire::keeper::KeeperWrite;
use zoo_core::wire::multi::{MultiHeader, MultiOp, encode_multi};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::path::InvalidPath;
use zoo_core::wire::request::{CreateRequest, PathVersionRequest, PathWatchRequest, SetDataRequest};
use zoo_core::wire::stat::Stat;

use super::connect_string::ConnectString;
use super::error::{Error, ErrorKind};
use super::handle::{Client, Ticket};
use super::ops::{ANY_VERSION, decode_data, decode_strings};

/// In `checkStat`, -1 matches every value.
const ANY_STAT: Stat = Stat {
    czxid: Zxid(-1),
    mzxid: Zxid(-1),
    pzxid: Zxid(-1),
    ctime: WallTime(-1),
    mtime: WallTime(-1),
    version: -1,
    cversion: -1,
    aversion: -1,
    ephemeral_owner: SessionId(-1),
    data_length: -1,
    num_children: -1,
};

/// One operation of a [`Client::multi`]. The constructors take the same arguments as the client's methods, but
/// borrow the data.
#[derive(Clone, Debug)]
pub struct Op<'a> {
    path: &'a str,
    action: Action<'a>,
}

#[derive(Clone, Debug)]
enum Action<'a> {
    Create { data: Option<&'a [u8]>, mode: CreateMode, acl: AclList<'a> },
    Set { data: &'a [u8], version: i32 },
    Delete { version: i32 },
    Check { version: i32 },
    CheckSame { czxid: Zxid, aversion: i32 },
}

impl<'a> Op<'a> {
    /// Creates a persistent znode that every client may access.
    pub fn create(path: &'a str, data: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        let data = Some(data.as_ref());
        Self { path, action: Action::Create { data, mode: CreateMode::Persistent, acl: AclList::OPEN } }
    }

    /// Creates a znode of any mode.
    pub fn create_with(
        path: &'a str,
        data: &'a (impl AsRef<[u8]> + ?Sized),
        mode: CreateMode,
        acl: &'a AclList<'_>,
    ) -> Self {
        Self::create_nullable(path, Some(data.as_ref()), mode, acl)
    }

    /// Like [`create_with`](Self::create_with), but `None` gives the znode null data.
    pub fn create_nullable(path: &'a str, data: Option<&'a [u8]>, mode: CreateMode, acl: &'a AclList<'_>) -> Self {
        Self { path, action: Action::Create { data, mode, acl: acl.borrowed() } }
    }

    /// Replaces a znode's data.
    pub fn set(path: &'a str, data: &'a (impl AsRef<[u8]> + ?Sized), expected_version: Option<i32>) -> Self {
        Self { path, action: Action::Set { data: data.as_ref(), version: expected_version.unwrap_or(ANY_VERSION) } }
    }

    /// Deletes a znode that has no children.
    pub fn delete(path: &'a str, expected_version: Option<i32>) -> Self {
        Self { path, action: Action::Delete { version: expected_version.unwrap_or(ANY_VERSION) } }
    }

    /// Changes nothing, but fails the multi unless the znode exists and has this version.
    pub fn check(path: &'a str, expected_version: Option<i32>) -> Self {
        Self { path, action: Action::Check { version: expected_version.unwrap_or(ANY_VERSION) } }
    }

    /// Fails the multi unless the znode is the one that was created at `czxid`, with this version of its ACL. It
    /// needs Keeper's `checkStat`.
    pub(super) fn check_same(path: &'a str, czxid: Zxid, aversion: Option<i32>) -> Self {
        Self { path, action: Action::CheckSame { czxid, aversion: aversion.unwrap_or(ANY_VERSION) } }
    }

    fn to_request(&self, servers: &ConnectString) -> Result<MultiOp<'_>, InvalidPath> {
        let path = || servers.server_path(self.path).map(Into::into);
        Ok(match self.action {
            Action::Create { data, mode, ref acl } => {
                let path = servers.server_path_for_create(self.path, mode)?;
                MultiOp::Create(mode.op(), CreateRequest::new(path, data, acl.borrowed(), mode))
            }
            Action::Set { data, version } => {
                MultiOp::SetData(SetDataRequest { path: path()?, data: Some(data), version })
            }
            Action::Delete { version } => MultiOp::Delete(PathVersionRequest { path: path()?, version }),
            Action::Check { version } => MultiOp::Check(PathVersionRequest { path: path()?, version }),
            Action::CheckSame { czxid, aversion } => {
                let request = PathVersionRequest { path: path()?, version: ANY_VERSION };
                MultiOp::KeeperWrite(KeeperWrite::CheckStat(request, Box::new(Stat { czxid, aversion, ..ANY_STAT })))
            }
        })
    }

    fn error(&self, kind: impl Into<ErrorKind>) -> Error {
        let operation = match self.action {
            Action::Create { .. } => "multi: create",
            Action::Set { .. } => "multi: set",
            Action::Delete { .. } => "multi: delete",
            Action::Check { .. } | Action::CheckSame { .. } => "multi: check",
        };
        Error::new(operation, Some(self.path), kind)
    }
}

/// One operation of a [`Client::multi_read`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum ReadOp<'a> {
    /// Reads the data and stat of the znode at this path.
    Get(&'a str),
    /// Lists the children of the znode at this path.
    Children(&'a str),
}

/// The result of one operation in a [`Client::multi`] or [`Client::multi_read`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum MultiOutcome {
    /// The new znode's path, including any sequence number. Containers and TTL znodes also return their stat.
    Created(String, Option<Stat>),
    /// The znode was deleted.
    Deleted,
    /// The znode's stat after its data was set.
    Set(Stat),
    /// The version matched.
    Checked,
    /// The znode's data and stat. Null data reads as empty.
    Data(Vec<u8>, Stat),
    /// The names of the znode's children.
    Children(Vec<String>),
    /// One read of a `multi_read` failed. Writes never produce this outcome: if a write fails, the whole `multi`
    /// returns an [`Error`].
    Failed(ErrorCode),
}

/// A multi that has been submitted. Dropping this handle does not cancel it.
#[derive(Debug)]
#[must_use = "only `wait` shows whether the multi succeeded"]
pub struct PendingMulti<'a> {
    servers: &'a ConnectString,
    ops: &'a [Op<'a>],
    ticket: Ticket,
}

impl PendingMulti<'_> {
    /// Blocks until the result of [`Client::multi`] is known.
    pub fn wait(self) -> Result<Vec<MultiOutcome>, Error> {
        let mut outcomes = wait_for_outcomes(self.ticket).map_err(|kind| Error::new("multi", None, kind))?;
        // Operations before the failed one report `OK`, and those after it `RUNTIME_INCONSISTENCY`.
        for (op, outcome) in self.ops.iter().zip(&mut outcomes) {
            match outcome {
                MultiOutcome::Failed(code) if *code != ErrorCode::OK => return Err(op.error(*code)),
                MultiOutcome::Created(path, _) => *path = self.servers.client_path(path).to_owned(),
                _ => {}
            }
        }
        Ok(outcomes)
    }
}

/// # Several operations at once
impl Client {
    /// Applies all operations or none, and returns one outcome for each. An error names the operation that failed.
    pub fn multi(&self, ops: &[Op<'_>]) -> Result<Vec<MultiOutcome>, Error> {
        self.submit_multi(ops)?.wait()
    }

    /// Sends a multi without waiting for its result, so that one thread can have several in flight.
    pub fn submit_multi<'a>(&'a self, ops: &'a [Op<'a>]) -> Result<PendingMulti<'a>, Error> {
        let servers = &self.shared.servers;
        let requests = ops.iter().map(|op| op.to_request(servers).map_err(|invalid| op.error(invalid)));
        let requests: Vec<_> = requests.collect::<Result<_, _>>()?;
        let ticket = self.submit(OpCode::MULTI, None, &|out| encode_multi(&requests, out));
        Ok(PendingMulti { servers, ops, ticket: ticket.map_err(|kind| Error::new("multi", None, kind))? })
    }

    /// Runs several reads on the same state. Each succeeds or fails independently.
    pub fn multi_read(&self, ops: &[ReadOp<'_>]) -> Result<Vec<MultiOutcome>, Error> {
        let request = |path: &str| match self.shared.servers.server_path(path) {
            Ok(at) => Ok(PathWatchRequest { path: at.into(), watch: false }),
            Err(invalid) => Err(Error::new("multi_read", Some(path), invalid)),
        };
        let requests = ops.iter().map(|op| match op {
            ReadOp::Get(path) => request(path).map(MultiOp::GetData),
            ReadOp::Children(path) => request(path).map(MultiOp::GetChildren),
        });
        let requests: Vec<_> = requests.collect::<Result<_, _>>()?;
        let ticket = self.submit(OpCode::MULTI_READ, None, &|out| encode_multi(&requests, out));
        ticket.and_then(wait_for_outcomes).map_err(|kind| Error::new("multi_read", None, kind))
    }
}

fn wait_for_outcomes(ticket: Ticket) -> Result<Vec<MultiOutcome>, ErrorKind> {
    Ok(decode_outcomes(&mut Reader::new(&ticket.wait()?))?)
}

fn decode_outcomes(body: &mut Reader<'_>) -> Result<Vec<MultiOutcome>, DecodeError> {
    let mut outcomes = Vec::new();
    loop {
        let header = MultiHeader::decode(body)?;
        if header.done {
            return Ok(outcomes);
        }
        outcomes.push(match header.op {
            // Keeper's dialect, which the server uses once this client has read the feature flags.
            OpCode::GET_DATA | OpCode::GET_CHILDREN if header.err != ErrorCode::OK.0 => {
                MultiOutcome::Failed(ErrorCode(header.err))
            }
            OpCode::CREATE => MultiOutcome::Created(body.ustring()?.into_owned(), None),
            OpCode::CREATE2 | OpCode::CREATE_CONTAINER | OpCode::CREATE_TTL => {
                MultiOutcome::Created(body.ustring()?.into_owned(), Some(Stat::decode(body)?))
            }
            OpCode::DELETE => MultiOutcome::Deleted,
            OpCode::SET_DATA => MultiOutcome::Set(Stat::decode(body)?),
            OpCode::CHECK | OpCode::CHECK_STAT => MultiOutcome::Checked,
            OpCode::GET_DATA => {
                decode_data(body).map(|(data, stat)| MultiOutcome::Data(data.unwrap_or_default(), stat))?
            }
            OpCode::GET_CHILDREN => MultiOutcome::Children(decode_strings(body)?),
            OpCode::ERROR => MultiOutcome::Failed(ErrorCode(body.i32()?)),
            OpCode(other) => return Err(DecodeError::BadType(other)),
        });
    }
}

#[cfg(test)]
mod tests {
    use zoo_core::wire::multi::MultiResult;

    use super::*;

    #[test]
    fn multi_results_are_decoded() {
        let stat = Stat { version: 3, ..Stat::default() };
        let mut out = Vec::new();
        for result in [
            MultiResult::Create { path: "/a" },
            MultiResult::Create2 { path: "/b", stat },
            MultiResult::Delete,
            MultiResult::SetData { stat },
            MultiResult::Check,
            MultiResult::Error(ErrorCode::NO_NODE),
        ] {
            result.encode(&mut out);
        }
        MultiHeader::END.encode(&mut out);
        let outcomes = decode_outcomes(&mut Reader::new(&out)).expect("well formed");
        assert_eq!(
            outcomes,
            [
                MultiOutcome::Created("/a".to_owned(), None),
                MultiOutcome::Created("/b".to_owned(), Some(stat)),
                MultiOutcome::Deleted,
                MultiOutcome::Set(stat),
                MultiOutcome::Checked,
                MultiOutcome::Failed(ErrorCode::NO_NODE),
            ]
        );
        assert!(decode_outcomes(&mut Reader::new(&out[..out.len() - 1])).is_err());
    }
}
