//! Tracks each connection's requests that are waiting for a response, so that the audit log can record their results.
//!
//! The replica answers a connection's requests in order, but it may leave some unanswered. That happens when the server
//! loses its role, or when the session moves to another connection. Such a request is *abandoned*. It may still be
//! applied, so it is logged with `result=invoked`.

use std::collections::VecDeque;
use std::time::Duration;

use foldhash::HashMap;
use zoo_core::replica::message::ConnectionId;
use zoo_core::time::{Instant, WallTime};
use zoo_core::wire::header::Xid;
use zoo_core::wire::op::OpCode;

use super::clients::Sender;
use super::request::Operations;
use super::schema::{Actor, Operation, Outcome, Record};

/// A connection's requests are abandoned if none of them is answered for this long.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum total size, in bytes, of the requests that wait for their responses. Above this limit, the recorder
/// picks the connections with the largest backlogs. It stops waiting for their responses, and abandons all their
/// requests.
pub(super) const BYTES_MAX: usize = 128 << 20;

/// A request that the replica has received.
pub(super) struct Request {
    pub(super) xid: Xid,
    pub(super) op: OpCode,
    /// The data for the request's audit lines, or `None` for an unaudited request such as `sync`. Such a request is
    /// still tracked, so that its response is not mistaken for the response to an audited request.
    pub(super) audited: Option<Audited>,
}

/// Everything that the audit log needs about a request, except its time and result.
pub(super) struct Audited {
    pub(super) sender: Sender,
    pub(super) operations: Operations,
    /// Whether the request may change other znodes than `operations` name.
    pub(super) has_keeper_write: bool,
}

impl Audited {
    pub(super) fn into_records(self, time: WallTime, outcome: Outcome) -> impl Iterator<Item = Record> {
        let Self { sender: Sender { first, further }, operations, .. } = self;
        let mut first = Some(first);
        operations.into_iter().map(move |operation| {
            let actor = Actor::Client(first.take().unwrap_or_else(|| further.clone()));
            Record { time, actor, operation, outcome, zxid: None }
        })
    }
}

impl Request {
    fn bytes(&self) -> usize {
        let of_audited = |audited: &Audited| {
            let operations =
                audited.operations.iter().map(|operation| size_of::<Operation>() + operation.owned_bytes());
            audited.sender.first.users.len() + operations.sum::<usize>()
        };
        size_of::<Self>() + self.audited.as_ref().map_or(0, of_audited)
    }
}

/// The unanswered requests of one connection.
struct Backlog {
    /// The number of responses to skip because they belong to abandoned requests. Abandoned requests are older than
    /// those in `requests`, so their responses arrive first.
    ///
    /// Matching responses by xid alone would not work, because a client can reuse an xid. A late response could then be
    /// mistaken for the result of a newer request.
    abandoned: usize,
    requests: VecDeque<Request>,
    bytes: usize,
    /// The time at which this connection started to wait for its next response. The wait restarts when a request is
    /// added while `requests` is empty, when a response arrives, and when the requests are abandoned.
    since: Instant,
}

/// The requests that wait for their responses, grouped by connection.
#[derive(Default)]
pub(super) struct Pending {
    backlogs: HashMap<ConnectionId, Backlog>,
    bytes: usize,
}

impl Pending {
    pub(super) fn push(&mut self, connection: ConnectionId, request: Request, now: Instant) {
        let new = || Backlog { abandoned: 0, requests: VecDeque::new(), bytes: 0, since: now };
        let (backlog, bytes) = (self.backlogs.entry(connection).or_insert_with(new), request.bytes());
        if backlog.requests.is_empty() {
            backlog.since = now;
        }
        backlog.requests.push_back(request);
        backlog.bytes += bytes;
        self.bytes += bytes;
    }

    /// Removes and returns the request that a response belongs to. Returns `None` if the audit log no longer tracks
    /// that request.
    pub(super) fn answer(&mut self, connection: ConnectionId, xid: Xid, now: Instant) -> Option<Request> {
        let backlog = self.backlogs.get_mut(&connection)?;
        backlog.since = now;
        if backlog.abandoned > 0 {
            backlog.abandoned -= 1;
            return None;
        }
        let request = backlog.requests.pop_front_if(|request| request.xid == xid)?;
        let bytes = request.bytes();
        backlog.bytes -= bytes;
        self.bytes -= bytes;
        if backlog.requests.is_empty() {
            self.backlogs.remove(&connection);
        }
        Some(request)
    }

    pub(super) fn abandon_all(&mut self, now: Instant) -> Vec<Audited> {
        self.abandon(now, |_| true)
    }

    /// Abandons the requests that have waited too long. Also forgets each connection that has no pending requests and
    /// has made no progress for `RESPONSE_TIMEOUT`.
    pub(super) fn abandon_overdue(&mut self, now: Instant) -> Vec<Audited> {
        let is_overdue = |backlog: &Backlog| now.since(backlog.since) >= RESPONSE_TIMEOUT;
        self.backlogs.retain(|_, backlog| !backlog.requests.is_empty() || !is_overdue(backlog));
        self.abandon(now, is_overdue)
    }

    /// Frees memory if the pending requests take more than [`BYTES_MAX`]. It does so by abandoning all requests of the
    /// connections with the most pending bytes. Such a cleanup is expensive, because it visits every connection. To
    /// keep cleanups rare, each one frees at least half of the pending bytes.
    pub(super) fn abandon_excess(&mut self, now: Instant) -> Vec<Audited> {
        if self.bytes <= BYTES_MAX {
            return Vec::new();
        }
        let waiting = self.backlogs.values().filter(|backlog| backlog.bytes > 0).count();
        let half_of_mean = self.bytes / waiting / 2;
        self.abandon(now, |backlog| backlog.bytes > half_of_mean)
    }

    fn abandon(&mut self, now: Instant, is_chosen: impl Fn(&Backlog) -> bool) -> Vec<Audited> {
        let mut abandoned = Vec::new();
        for backlog in self.backlogs.values_mut().filter(|backlog| is_chosen(backlog)) {
            let requests = std::mem::take(&mut backlog.requests);
            backlog.abandoned += requests.len();
            backlog.since = now;
            self.bytes -= std::mem::take(&mut backlog.bytes);
            abandoned.extend(requests.into_iter().filter_map(|request| request.audited));
        }
        abandoned
    }
}
