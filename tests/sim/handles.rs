//! Checks that a connection stops getting responses once its session has ended or moved. A client that gets a response
//! assumes that it still holds its session and its locks. The rules are:
//!
//! - `syncLimit` and a tick after a quorum has applied the end of a session, none of its connections gets a successful
//!   response any more. On a server that has applied it, that takes two ticks;
//! - if a session has two open connections, one of them soon stops getting successful responses;
//! - within half a tick of applying the end of a session, a member closes all current and former connections of that
//!   session. Otherwise an idle client would keep assuming that it holds its locks.
//!
//! The rules apply to the time at which the server sends a response, not the time at which it arrives. They also hold
//! for a server that was suspended, that lags, or that is cut off together with its leader.

use std::collections::BTreeMap;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::wire::connect::ConnectResponse;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{ReplyHeader, Xid};
use zoo_core::wire::jute::Reader;

use crate::ensemble::SYNC_LIMIT;
use crate::host::Output;
use crate::network::StreamId;
use crate::world::World;

/// The number of ticks during which a connection may still get responses after its server has applied the session's end.
const GRACE_TICKS: u64 = 2;

/// How a session ended.
#[derive(Default)]
struct End {
    /// When each server applied the end of the session.
    applied: BTreeMap<usize, u64>,
    /// The time by which a quorum of servers had applied the end of the session.
    decided: Option<u64>,
}

/// A connection that has received a response.
#[derive(Clone, Copy)]
struct Answered {
    server: usize,
    first: u64,
    last: u64,
}

/// See the module documentation.
#[derive(Default)]
pub struct Handles {
    ends: BTreeMap<SessionId, End>,
    by_zxid: BTreeMap<Zxid, SessionId>,
    /// The last committed zxid that each server has applied.
    applied: BTreeMap<usize, Zxid>,
    answered: BTreeMap<SessionId, BTreeMap<StreamId, Answered>>,
}

impl Handles {
    /// Notes that the transaction `zxid` ends `session`.
    pub fn ended(&mut self, session: SessionId, zxid: Zxid) {
        if let std::collections::btree_map::Entry::Vacant(vacant) = self.ends.entry(session) {
            vacant.insert(End::default());
            self.by_zxid.insert(zxid, session);
        }
    }

    /// Records that a server has applied everything through `zxid`.
    pub fn applied(&mut self, server: usize, zxid: Zxid, now: u64, is_quorum: impl Fn(&[usize]) -> bool) {
        let from = self.applied.get(&server).copied().unwrap_or(Zxid::ZERO);
        if from >= zxid {
            // The server has restarted, and has not yet caught up with its earlier state.
            return;
        }
        self.applied.insert(server, zxid);
        for (_, session) in self.by_zxid.range(Zxid(from.0 + 1)..=zxid) {
            let end = self.ends.get_mut(session).expect("the session has ended");
            end.applied.entry(server).or_insert(now);
            let servers: Vec<usize> = end.applied.keys().copied().collect();
            if end.decided.is_none() && is_quorum(&servers) {
                end.decided = Some(now);
            }
        }
    }

    /// Checks an open connection of the session, on a server that has processed all its pending messages.
    fn open(&self, session: SessionId, stream: StreamId, server: usize, now: u64, tick: u64) -> Result<(), String> {
        match self.ends.get(&session).and_then(|end| end.applied.get(&server)) {
            Some(applied) if now > applied + tick / 2 => Err(format!(
                "server {server} has applied the end of session {session} {} µs ago, and leaves {stream} open",
                now - applied
            )),
            _ => Ok(()),
        }
    }

    /// Checks a successful response on a connection of the session.
    fn answered(
        &mut self,
        session: SessionId,
        stream: StreamId,
        now: Answered,
        tick: u64,
        grace: u64,
    ) -> Result<(), String> {
        let Answered { server, last: at, .. } = now;
        if let Some(end) = self.ends.get(&session) {
            let here = end.applied.get(&server).map(|applied| applied + GRACE_TICKS * tick);
            let anywhere = end.decided.map(|decided| decided + grace);
            if let Some(until) = here.into_iter().chain(anywhere).find(|until| at > *until) {
                let late = at - until;
                return Err(format!(
                    "server {server} answers a connection of session {session}, which is over, {late} µs late"
                ));
            }
        }
        let connections = self.answered.entry(session).or_default();
        let own = connections.entry(stream).or_insert(now);
        own.last = at;
        let own = *own;
        for (other, one) in connections.iter().filter(|(other, _)| **other != stream) {
            let until = one.first.max(own.first) + grace;
            if one.last > until && at > until {
                let there = one.server;
                return Err(format!(
                    "servers {server} and {there} both answer connections of session {session}: {stream} and {other}"
                ));
            }
        }
        Ok(())
    }
}

/// Whether this output lets a client assume that it still holds its session. A successful response to `closeSession`
/// does not: it tells the client that the session has ended (seed 333282).
fn has_success(output: &Output) -> bool {
    let mut reader = Reader::new(&output.bytes);
    while let Ok(Some(frame)) = reader.buffer() {
        let mut frame = Reader::new(frame);
        let is_success = if output.is_greeting {
            ConnectResponse::decode(&mut frame).is_ok_and(|response| response.timeout_ms > 0)
        } else {
            let header = ReplyHeader::decode(&mut frame);
            let is_counted = |xid| xid != Xid::NOTIFICATION && Some(xid) != output.close_xid;
            header.is_ok_and(|header| is_counted(header.xid) && header.err == ErrorCode::OK)
        };
        if is_success {
            return true;
        }
    }
    false
}

impl World {
    /// Checks the connections that a shard has open at the end of a turn.
    pub fn check_open(&mut self, server: usize, shard: usize) {
        let (now, tick) = (self.now, self.plan.tick());
        // Skip a shard with unread messages: after a pause, it may not know yet that a session has ended.
        let Some(process) = self.process(server).filter(|process| process.shards[shard].inbox.is_empty()) else {
            return;
        };
        let open: Vec<_> = process.shards[shard].sessions().collect();
        let verdict = open
            .into_iter()
            .try_for_each(|(stream, session)| self.ledger.handles.open(session, stream, server, now, tick));
        self.check(verdict);
    }

    /// Checks the output that a shard sends to a client.
    pub fn check_answer(&mut self, server: usize, output: &Output) {
        if output.session == SessionId::NONE || !has_success(output) {
            return;
        }
        let (now, tick) = (self.now, self.plan.tick());
        if output.is_greeting {
            let is_local = self.ledger.may_be_local(output.session);
            self.expiries.greeted(output, is_local || self.ledger.model.is_live(output.session), now);
        }
        let grace = tick * (u64::from(SYNC_LIMIT) + 1);
        let answered = Answered { server, first: now, last: now };
        let verdict = self.ledger.handles.answered(output.session, output.stream, answered, tick, grace);
        self.check(verdict);
    }
}
