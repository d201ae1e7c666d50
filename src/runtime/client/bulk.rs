//! Reads and writes many znodes in few round trips. The tools use this module, and it is no part of the public API.

use std::cell::Cell;
use std::collections::VecDeque;
use std::iter;

use zoo_core::ids::Zxid;
use zoo_core::wire::acl::{Acl, AclList};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::jute::{DecodeError, Put, Reader};
use zoo_core::wire::keeper::Features;
use zoo_core::wire::multi::MultiHeader;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{PathVersionRequest, PathWatchRequest, SameZnode, SetAclRequest};
use zoo_core::wire::stat::Stat;

use super::error::{Error, ErrorKind};
use super::handle::{Client, Ticket};
use super::multi::{Op, PendingMulti};
use super::ops::{ANY_VERSION, decode_acl, decode_children, decode_data};
use super::watches::{NewWatch, WatchKind};

/// The number of requests in flight. At 1,000, Apache's server would throttle all its clients.
const IN_FLIGHT_MAX: usize = 256;

/// The limits of one `multiRead`. With several requests in flight, the server and the client work at the same time.
const GROUP_LEN_MAX: usize = 512;
const GROUP_BYTES_MAX: usize = 512 << 10;

/// The bytes that a znode's `checkStat` and `delete` add to a `multi`, besides the two copies of its path.
const CHECKED_DELETE_BYTES: usize = 2 * (MultiHeader::LEN + 8) + Stat::LEN;

/// After this many bytes of responses, [`Client::read_many`] sends no further request.
pub(super) const READ_BYTES_MAX: usize = 8 << 20;

/// What a read returns besides the stat.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Part {
    Stat,
    Children,
    WatchedChildren,
    Data,
    Acl,
}

pub(super) struct Read<'a> {
    pub(super) part: Part,
    pub(super) path: &'a str,
    /// The expected length of the response, as far as it is known.
    pub(super) bytes: usize,
}

pub(super) enum Content {
    Nothing,
    Children(Vec<String>),
    Data(Option<Vec<u8>>),
    Acl(Vec<Acl<'static>>),
}

/// The error concerns only the znode: it is missing, its ACL forbids the read, or its list is too long for the server.
pub(super) type Reply = Result<(Content, Stat), ErrorCode>;

impl Part {
    const fn op(self) -> OpCode {
        match self {
            Self::Stat => OpCode::EXISTS,
            Self::Children | Self::WatchedChildren => OpCode::GET_CHILDREN2,
            Self::Data => OpCode::GET_DATA,
            Self::Acl => OpCode::GET_ACL,
        }
    }

    const fn fits_multi_read(self) -> bool {
        matches!(self, Self::Stat | Self::Children | Self::Data)
    }

    fn encode(self, at: &str, out: &mut Vec<u8>) {
        match self {
            Self::Acl => out.put_ustring(at),
            _ => PathWatchRequest { path: at.into(), watch: self == Self::WatchedChildren }.encode(out),
        }
    }

    fn decode(self, body: &mut Reader<'_>) -> Result<(Content, Stat), DecodeError> {
        match self {
            Self::Stat => Ok((Content::Nothing, Stat::decode(body)?)),
            Self::Children | Self::WatchedChildren => {
                decode_children(body).map(|(names, stat)| (Content::Children(names), stat))
            }
            Self::Data => decode_data(body).map(|(data, stat)| (Content::Data(data), stat)),
            Self::Acl => decode_acl(body).map(|(entries, stat)| (Content::Acl(entries), stat)),
        }
    }
}

impl Read<'_> {
    fn error(&self, kind: impl Into<ErrorKind>) -> Error {
        let operation = match self.part {
            Part::Stat => "exists",
            Part::Children | Part::WatchedChildren => "children",
            Part::Data => "get",
            Part::Acl => "get_acl",
        };
        Error::new(operation, Some(self.path), kind)
    }

    fn failed(&self, kind: ErrorKind) -> Result<Reply, Error> {
        match kind {
            ErrorKind::Code(code @ (ErrorCode::NO_NODE | ErrorCode::NO_AUTH | ErrorCode::SYSTEM_ERROR)) => {
                Ok(Err(code))
            }
            kind => Err(self.error(kind)),
        }
    }
}

impl Client {
    /// Whether one request may have many reads. Apache's `multiRead` will not do: it has no stats without the data, and
    /// a server before 3.6 closes the connection when it gets one.
    pub(super) fn can_group_reads(&self, path: &str) -> Result<bool, Error> {
        self.server_has(Features::MULTI_READ).map_err(|kind| Error::new("children", Some(path), kind))
    }

    /// Runs the reads in their order. Returns the replies to at least the first one, and to all if they are small.
    pub(super) fn read_many(&self, reads: &[Read<'_>], is_grouped: bool) -> Result<Vec<Reply>, Error> {
        let (received, mut replies) = (Cell::new(0), Vec::with_capacity(reads.len()));
        let groups = groups(reads, is_grouped).take_while(|_| received.get() < READ_BYTES_MAX);
        for (group, ticket) in pipelined(groups.map(|group| (group, self.submit_reads(group)))) {
            let response = ticket?.wait().inspect(|body| received.update(|bytes| bytes + body.len()));
            match (group, response) {
                ([read], Ok(body)) => {
                    replies.push(Ok(read.part.decode(&mut Reader::new(&body)).map_err(|error| read.error(error))?));
                }
                ([read], Err(kind)) => replies.push(read.failed(kind)?),
                (_, Ok(body)) => {
                    let body = &mut Reader::new(&body);
                    for read in group {
                        let reply = decode_result(read.part, body).map_err(|error| read.error(error))?;
                        replies.push(reply.map_or_else(|code| read.failed(code.into()), |found| Ok(Ok(found)))?);
                    }
                }
                // The response is too long for the server, or a new connection has another dialect.
                (_, Err(ErrorKind::Code(ErrorCode::BAD_ARGUMENTS | ErrorCode::MARSHALLING_ERROR))) => {
                    replies.extend(self.read_many(&reads[replies.len()..], false)?);
                    break;
                }
                (_, Err(kind)) => return Err(group[0].error(kind)),
            }
        }
        Ok(replies)
    }

    fn submit_reads(&self, group: &[Read<'_>]) -> Result<Ticket, Error> {
        let at = |read: &Read<'_>| self.shared.servers.server_path(read.path).map_err(|invalid| read.error(invalid));
        let paths = group.iter().map(at).collect::<Result<Vec<_>, _>>()?;
        let ticket = if let ([Read { part, .. }], [at]) = (group, &paths[..]) {
            let watch = (*part == Part::WatchedChildren).then(|| NewWatch::new(WatchKind::Child, at.clone()).0);
            self.submit(part.op(), watch, &|out| part.encode(at, out))
        } else {
            self.submit(OpCode::MULTI_READ, None, &|out| {
                for (read, at) in group.iter().zip(&paths) {
                    MultiHeader { op: read.part.op(), done: false, err: -1 }.encode(out);
                    read.part.encode(at, out);
                }
                MultiHeader::END.encode(out);
            })
        };
        ticket.map_err(|kind| group[0].error(kind))
    }

    /// The stats of these znodes after a `sync`.
    pub(super) fn present_stats<'a>(
        &self,
        paths: impl Iterator<Item = &'a str>,
    ) -> Result<Vec<Result<Stat, ErrorCode>>, Error> {
        let reads: Vec<_> = paths.map(|path| Read { part: Part::Stat, path, bytes: 0 }).collect();
        let Some(&Read { path, .. }) = reads.first() else { return Ok(Vec::new()) };
        let (is_grouped, mut stats) = (self.can_group_reads(path)?, Vec::new());
        let sync = self.on_path("sync", path, |at| self.submit(OpCode::SYNC, None, &|out| out.put_ustring(&at)))?;
        while stats.len() < reads.len() {
            let replies = self.read_many(&reads[stats.len()..], is_grouped)?;
            stats.extend(replies.into_iter().map(|reply| reply.map(|(_, stat)| stat)));
        }
        sync.wait().map_err(|kind| Error::new("sync", Some(path), kind))?;
        Ok(stats)
    }

    /// Sends a `delete` that our leader applies only to the znode with this `czxid`. It cannot be part of a `multi`.
    pub(super) fn submit_delete_of_same(&self, path: &str, version: i32, czxid: Zxid) -> Result<Ticket, Error> {
        self.on_path("delete", path, |at| {
            let request = PathVersionRequest { path: at.into(), version };
            self.submit(OpCode::DELETE, None, &|out| {
                request.encode(out);
                SameZnode(czxid).encode(out);
            })
        })
    }

    /// For a server without `checkStat`: deletes a znode if its `present` stat, after a `sync`, is as it was `read`.
    fn submit_compared_delete(
        &self,
        path: &str,
        read: &Stat,
        present: Result<Stat, ErrorCode>,
    ) -> Result<Ticket, Error> {
        let state = |stat: &Stat| (stat.czxid, stat.version, stat.aversion);
        match present {
            Ok(now) if state(&now) == state(read) => self.submit_delete_of_same(path, read.version, read.czxid),
            other => Err(Error::new("delete", None, other.err().unwrap_or(ErrorCode::BAD_VERSION))),
        }
    }
}

enum PendingDelete<'c> {
    Multi(PendingMulti<'c>),
    Single(Ticket),
}

impl PendingDelete<'_> {
    fn wait(self) -> Result<(), Error> {
        match self {
            Self::Multi(multi) => multi.wait().map(drop),
            Self::Single(ticket) => ticket.wait().map(drop).map_err(|kind| Error::new("delete", None, kind)),
        }
    }
}

fn checked_delete<'a>(path: &'a str, read: &Stat) -> [Op<'a>; 2] {
    [Op::check_same(path, read.czxid, Some(read.aversion)), Op::delete(path, Some(read.version))]
}

/// At most this many bytes of a `multi` are for the deletion of this znode.
pub fn delete_bytes(client: &Client, path: &str) -> usize {
    CHECKED_DELETE_BYTES + 2 * (client.shared.servers.chroot.len() + path.len())
}

/// Deletes znodes in their order, each only if it still has the data and the ACL that go with its stat. With Keeper's
/// `checkStat`, that is one transaction if nothing has changed, so they must fit into one request. It goes on after a lost
/// connection.
///
/// Each znode is reported as deleted, or with `BAD_VERSION`, `NOT_EMPTY`, `NO_NODE` or `NO_AUTH`. Without `checkStat`, a new
/// ACL can go unnoticed during the last round trip. Under an Apache leader, so can a new znode with the same version.
pub fn delete_unchanged(
    client: &Client,
    mut znodes: &[(String, Stat)],
    mut report: impl FnMut(&str, Result<(), ErrorCode>),
) -> Result<(), Error> {
    let can_check = || client.server_has(Features::CHECK_STAT).map_err(|kind| Error::new("delete", None, kind));
    let mut was_lost = false;
    if !znodes.is_empty() && client.retry(can_check)? {
        let ops: Vec<_> = znodes.iter().flat_map(|(path, read)| checked_delete(path, read)).collect();
        let Err(failure) = client.multi(&ops) else {
            znodes.iter().for_each(|(path, _)| report(path, Ok(())));
            return Ok(());
        };
        was_lost = failure.is_connection_loss();
    }
    client.retry(|| {
        let paths = znodes.iter().map(|(path, _)| path.as_str());
        let mut present = if can_check()? { Vec::new() } else { client.present_stats(paths)? }.into_iter();
        let multis: Vec<_> = znodes.iter().map(|(path, read)| checked_delete(path, read)).collect();
        let sent = znodes.iter().zip(&multis).map(|((path, read), multi)| match present.next() {
            None => client.submit_multi(multi).map(PendingDelete::Multi),
            Some(present) => client.submit_compared_delete(path, read, present).map(PendingDelete::Single),
        });
        for ((path, _), pending) in znodes.iter().zip(pipelined(sent)) {
            let outcome = match pending.and_then(PendingDelete::wait).map_err(|error| (error.code(), error)) {
                Ok(()) => Ok(()),
                Err((Some(ErrorCode::NO_NODE), _)) if was_lost => Ok(()),
                Err((Some(code @ (ErrorCode::BAD_VERSION | ErrorCode::NOT_EMPTY)), _)) => Err(code),
                Err((Some(code @ (ErrorCode::NO_NODE | ErrorCode::NO_AUTH)), _)) => Err(code),
                Err((_, error)) => {
                    was_lost = true;
                    return Err(Error::new("delete", Some(path), error.kind().clone()));
                }
            };
            report(path, outcome);
            znodes = &znodes[1..];
        }
        Ok(())
    })
}

/// Like [`Client::set_acl`] for each path, without waiting between them.
pub fn set_acls(
    client: &Client,
    paths: &[&str],
    acl: &AclList<'_>,
    expected_version: Option<i32>,
) -> Vec<Result<Stat, Error>> {
    let version = expected_version.unwrap_or(ANY_VERSION);
    let sent = paths.iter().map(|path| {
        client.on_path("set_acl", path, |at| {
            let request = SetAclRequest { path: at.into(), acl: acl.borrowed(), version };
            client.submit(OpCode::SET_ACL, None, &|out| request.encode(out))
        })
    });
    let wait = |(path, ticket): (&&str, Result<Ticket, Error>)| {
        let stat = ticket?.wait().and_then(|body| Ok(Stat::decode(&mut Reader::new(&body))?));
        stat.map_err(|kind| Error::new("set_acl", Some(path), kind))
    };
    paths.iter().zip(pipelined(sent)).map(wait).collect()
}

/// Runs ahead in an iterator that sends a request for each item.
pub(super) fn pipelined<T>(sent: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let (mut sent, mut in_flight) = (sent.fuse(), VecDeque::new());
    iter::from_fn(move || {
        in_flight.extend(sent.by_ref().take(IN_FLIGHT_MAX - in_flight.len()));
        in_flight.pop_front()
    })
}

/// Cuts the reads into requests. A large read stands alone.
fn groups<'a>(mut reads: &'a [Read<'a>], is_grouped: bool) -> impl Iterator<Item = &'a [Read<'a>]> {
    iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |read: &&Read<'_>| {
            bytes += read.path.len() + read.bytes;
            is_grouped && read.part.fits_multi_read() && bytes <= GROUP_BYTES_MAX
        };
        let len = reads.iter().take(GROUP_LEN_MAX).take_while(fits).count();
        reads.split_off(..len.max(1))
    })
}

/// Decodes one result of a `multiRead`, in either dialect.
fn decode_result(part: Part, body: &mut Reader<'_>) -> Result<Reply, DecodeError> {
    let header = MultiHeader::decode(body)?;
    Ok(match ErrorCode(if header.op == OpCode::ERROR { body.i32()? } else { header.err }) {
        ErrorCode::OK => Ok(part.decode(body)?),
        code => Err(code),
    })
}
