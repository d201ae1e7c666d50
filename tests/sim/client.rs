//! A simulated client with a session, and the checker of the responses that it receives.
//!
//! It behaves like Apache's client: xids continue across connections, and a new connection begins with setWatches.
//! Requests in flight on a lost connection have an unknown outcome and are not resent. The client checks every response
//! at once:
//!
//! - responses arrive in request order, and never show an older state than the client has already seen;
//! - a write's response matches the committed transaction of that request, including its outcome;
//! - a read shows exactly the committed state at the zxid in its header. After a `sync`, that state includes every
//!   write that was answered to any client before the `sync` was sent;
//! - the first response of a resumed session shows each write of its earlier connections, or that write never succeeds;
//! - a watch event, one-shot or persistent, arrives before any response that could show its change. A persistent watch
//!   reports every change.
//!
//! A *holder* is a client that takes a lock in each session, and then only pings. Such a client learns nothing from its
//! server but that the connection is open ([`crate::expiry`]).

use std::collections::{BTreeMap, VecDeque};

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::wire::acl::{Acl, AclList, Id, Perms};
use zoo_core::wire::connect::{ConnectRequest, ConnectResponse};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::{ReplyHeader, RequestHeader, Xid};
use zoo_core::wire::jute::{Put, Reader};
use zoo_core::wire::multi::{MultiOp, encode_multi};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{
    CreateRequest, PathKindRequest, PathVersionRequest, PathWatchRequest, ReconfigRequest, SetDataRequest,
    SetWatchesRequest,
};
use zoo_core::wire::stat::Stat;
use zoo_core::wire::watch_event::{EventType, decode_event};

use crate::ledger::Ledger;
use crate::linear::{Call, What};
use crate::mirror::CatchUp;
use crate::model::Model;
use crate::network::StreamId;
use crate::random::Random;

/// The number of znodes whose data is read and set.
const REGISTERS: u64 = 4;
/// The number of paths that clients compete for with ephemerals.
const LOCKS: u64 = 3;

/// The session timeouts of holders. The shortest one leaves the servers the least time.
const HOLDER_TICKS: [i32; 6] = [2, 2, 3, 5, 8, 15];

const DIRECTORIES: [&str; 3] = ["/r", "/e", "/s"];
/// The path of the persistent watch, which reports all changes below it.
const WATCHED_FOR_GOOD: &str = "/r";

/// `CreateMode` by number.
const PERSISTENT: i32 = 0;
const EPHEMERAL: i32 = 1;
const PERSISTENT_SEQUENTIAL: i32 = 2;
const EPHEMERAL_SEQUENTIAL: i32 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Link {
    None,
    /// The stream, and the time at which the attempt began.
    Connecting(StreamId, u64),
    Open(StreamId),
}

/// A request in flight.
struct Pending {
    xid: Xid,
    op: OpCode,
    path: String,
    /// Whether the request sets a watch.
    watch: bool,
    /// For a `sync`: the minimum zxid that later reads must show.
    barrier: Zxid,
    /// When the request was sent, on the logical clock.
    begun: u64,
}

struct Persistent {
    /// The index of the model's next change that the watch must report.
    next: usize,
    catch_up: Option<CatchUp>,
}

pub struct Client {
    pub number: usize,
    pub is_holder: bool,
    /// Whether a holder has asked for the lock of its present session.
    has_asked_for_lock: bool,
    /// A scenario sets this to choose the server of the next connections.
    pub only_server: Option<usize>,
    pub link: Link,
    pub session: SessionId,
    password: Vec<u8>,
    pub timeout_ms: i32,
    pub asked_ms: i32,
    last_zxid: Zxid,
    /// The newest zxid in any reply header, exactly as the server sent it. The client sends it when it reconnects. It
    /// differs from `last_zxid` at the start of an epoch, when `last_zxid` still names the last transaction before that
    /// epoch.
    newest_reported_zxid: Zxid,
    next_xid: i32,
    pending: VecDeque<Pending>,
    /// Calls in flight, by xid. A multi has several calls.
    calls: BTreeMap<i32, Vec<Call>>,
    /// The xids of the session's writes that were in flight on lost connections, until the next response.
    unanswered: Vec<i32>,
    /// The lowest zxid that a read may show.
    floor: Zxid,
    /// The time at which the client sent its most recently answered `sync` on this connection. Later reads must not
    /// show a state that is older than the state at that time.
    synced_since: Option<u64>,
    data_watches: BTreeMap<String, Zxid>,
    child_watches: BTreeMap<String, Zxid>,
    persistent: Option<Persistent>,
    last_received: u64,
    last_sent: u64,
    /// The client does nothing before this time.
    pub idle_until: u64,
    next_value: u64,
    /// The version that the client last saw of each znode.
    versions: BTreeMap<String, i32>,
    /// Writes that were answered with success.
    pub writes_done: u64,
    pub requests_done: u64,
    pub sessions_lost: u64,
    /// Whether the parent znodes exist. The first client to try creates them.
    has_directories: bool,
    /// Set in the last phase, in which the client neither closes its session nor sleeps.
    pub is_steady: bool,
    /// Set once the client has stopped sending requests.
    pub is_retired: bool,
    /// A scenario sets this to choose the next request. Even a retired client sends it.
    pub order: Option<Order>,
    /// The client is waiting for the response to its closeSession.
    is_closing: bool,
    /// The client has received the response to its closeSession, and expects nothing more on this connection.
    is_over: bool,
}

/// A request that a scenario needs.
pub enum Order {
    Create,
    /// List what `Create` has created.
    List,
    /// Replace the member list.
    Members(String),
}

/// An ACL that is open, and that no other znode shares.
fn own_acl(number: u64, padding: u64) -> AclList<'static> {
    let entry =
        |scheme: &'static str, id: String| Acl { perms: Perms::ALL, id: Id { scheme: scheme.into(), id: id.into() } };
    let entries =
        [entry("world", "anyone".to_owned()), entry("digest", format!("{number}:x{}", "x".repeat(padding as usize)))];
    AclList::from_entries(entries.iter())
}

/// How long the clients' values are.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Values {
    Short,
    /// The log outgrows the tree.
    LongSets,
    /// Most of a snapshot is ACLs.
    LongAcls,
    /// A snapshot outgrows a segment.
    Long,
}

/// An action that a client asks the simulator to perform.
pub enum ClientAction {
    Connect,
    Send(Vec<u8>),
    HangUp,
}

/// The part of the simulation that a client can access.
pub struct ClientContext<'a> {
    pub now: u64,
    /// The logical clock, which orders the starts and ends of all calls.
    pub logical_time: u64,
    pub random: &'a mut Random,
    pub ledger: &'a mut Ledger,
    pub history: &'a mut Vec<Call>,
    pub pipelined: usize,
    pub tick_ms: i32,
    pub is_alone: bool,
    /// The number of servers that can become members. `None` if clients do not reconfigure the ensemble in this run.
    pub reconfigures: Option<u64>,
    /// Whether reconfigurations may also replace the whole member list.
    pub replaces_members: bool,
    pub has_long_names: bool,
    pub values: Values,
    pub values_compress: bool,
    pub watches_catch_up: bool,
    pub trace: bool,
}

impl Client {
    pub fn new(number: usize, is_holder: bool, random: &mut Random) -> Self {
        Self {
            number,
            is_holder,
            has_asked_for_lock: false,
            only_server: None,
            link: Link::None,
            session: SessionId::NONE,
            password: vec![0; 16],
            timeout_ms: 0,
            asked_ms: 800 + random.below(3000) as i32,
            last_zxid: Zxid::ZERO,
            newest_reported_zxid: Zxid::ZERO,
            next_xid: 1,
            pending: VecDeque::new(),
            calls: BTreeMap::new(),
            unanswered: Vec::new(),
            floor: Zxid::ZERO,
            synced_since: None,
            data_watches: BTreeMap::new(),
            child_watches: BTreeMap::new(),
            persistent: None,
            last_received: 0,
            last_sent: 0,
            idle_until: 0,
            next_value: 0,
            versions: BTreeMap::new(),
            writes_done: 0,
            requests_done: 0,
            sessions_lost: 0,
            has_directories: false,
            is_steady: false,
            is_retired: false,
            order: None,
            is_closing: false,
            is_over: false,
        }
    }

    /// A client that replaces this one, and knows nothing of its session. It keeps only the statistics.
    pub fn successor(&self, random: &mut Random) -> Self {
        let Self { writes_done, requests_done, sessions_lost, next_value, is_steady, is_retired, .. } = *self;
        let new = Self::new(self.number, self.is_holder, random);
        Self { writes_done, requests_done, sessions_lost, next_value, is_steady, is_retired, ..new }
    }

    pub fn password(&self) -> &[u8] {
        &self.password
    }

    pub fn is_open(&self) -> bool {
        matches!(self.link, Link::Open(_))
    }

    pub fn is_quiet(&self) -> bool {
        self.pending.is_empty()
    }

    /// A real client often leaves before its server has to act. So every other holder stays.
    const fn is_stubborn(&self) -> bool {
        self.is_holder && !self.is_steady && self.number.is_multiple_of(2)
    }

    fn timeout(&self) -> u64 {
        1000 * if self.timeout_ms > 0 { self.timeout_ms } else { self.asked_ms } as u64
    }

    /// Gives the client a chance to act.
    pub fn turn(&mut self, cx: &mut ClientContext<'_>) -> Vec<ClientAction> {
        let now = cx.now;
        if now < self.idle_until {
            return Vec::new();
        }
        match self.link {
            Link::None => {
                // A new timeout for an old session differs from the one in the log.
                if self.is_holder && !self.is_steady && (self.session == SessionId::NONE || cx.random.one_in(8)) {
                    let ticks = HOLDER_TICKS[cx.random.index(HOLDER_TICKS.len())];
                    // Only a session that is shorter than `syncLimit` needs its server to act sooner.
                    self.asked_ms = cx.tick_ms * if self.is_stubborn() { 2 + ticks % 2 } else { ticks };
                }
                return vec![ClientAction::Connect];
            }
            Link::Connecting(_, since) => {
                return if now > since + self.timeout() / 2 { vec![ClientAction::HangUp] } else { Vec::new() };
            }
            Link::Open(_) => {}
        }
        if self.is_over {
            return vec![ClientAction::HangUp];
        }
        if now > self.last_received + self.timeout() * 2 / 3 && now > self.last_sent && !self.is_stubborn() {
            return vec![ClientAction::HangUp];
        }
        if !self.is_steady && !self.is_retired && !self.is_holder {
            match cx.random.below(400) {
                0 => return vec![ClientAction::HangUp],
                // The client goes idle, sometimes for so long that its session expires.
                1 => {
                    self.idle_until = now + cx.random.below(2 * self.timeout());
                    return Vec::new();
                }
                _ => {}
            }
        }
        let mut actions = Vec::new();
        let is_idle = self.is_retired || self.has_asked_for_lock;
        if self.pending.len() < cx.pipelined && !self.is_closing && (!is_idle || self.order.is_some()) {
            actions.push(ClientAction::Send(self.make_request(cx)));
        }
        if actions.is_empty() && now > self.last_sent + self.timeout() / 3 {
            actions.push(ClientAction::Send(self.request(cx, Xid::PING, OpCode::PING, "", |_| {})));
        }
        actions
    }

    /// Returns the handshake for a new connection.
    pub fn connecting(&mut self, stream: StreamId, now: u64) -> Vec<u8> {
        self.link = Link::Connecting(stream, now);
        self.last_received = now;
        self.last_sent = now;
        let mut frame = Vec::new();
        let request = ConnectRequest {
            protocol_version: 0,
            last_zxid_seen: self.newest_reported_zxid,
            timeout_ms: self.asked_ms,
            session: self.session,
            password: &self.password,
            read_only: Some(false),
        };
        request.encode(&mut frame);
        frame
    }

    /// Handles a lost connection. Requests in flight have an unknown outcome.
    pub fn lost(&mut self, history: &mut Vec<Call>) {
        self.link = Link::None;
        self.is_over = false;
        self.pending.clear();
        self.unanswered.extend(self.calls.keys().filter(|_| self.session != SessionId::NONE));
        history.extend(std::mem::take(&mut self.calls).into_values().flatten());
        self.synced_since = None;
        if std::mem::take(&mut self.is_closing) {
            // The client cannot know whether the session was closed, so it abandons the session.
            self.forget_session();
        }
    }

    fn forget_session(&mut self) {
        self.session = SessionId::NONE;
        self.password = vec![0; 16];
        self.timeout_ms = 0;
        self.has_asked_for_lock = false;
        self.unanswered.clear();
        self.data_watches.clear();
        self.child_watches.clear();
        self.persistent = None;
    }

    fn request(
        &mut self,
        cx: &mut ClientContext<'_>,
        xid: Xid,
        op: OpCode,
        path: &str,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Vec<u8> {
        if cx.trace {
            println!("             client {}: asks {} {op} {path}", self.number, xid.0);
        }
        let barrier = if op == OpCode::SYNC { cx.ledger.answered } else { Zxid::ZERO };
        self.pending.push_back(Pending {
            xid,
            op,
            path: path.to_owned(),
            watch: false,
            barrier,
            begun: cx.logical_time,
        });
        self.last_sent = cx.now;
        let mut frame = Vec::new();
        RequestHeader { xid, op }.encode(&mut frame);
        body(&mut frame);
        frame
    }

    fn write(
        &mut self,
        cx: &mut ClientContext<'_>,
        op: OpCode,
        path: &str,
        calls: &[(&str, What)],
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Vec<u8> {
        let xid = self.allocate_xid();
        cx.ledger.requested(self.session, xid.0);
        if let Some(earlier) = self.calls.keys().next_back() {
            cx.ledger.pipelined(self.session, *earlier, xid.0);
        }
        let call = |(path, what): &(&str, What)| Call {
            path: (*path).to_owned(),
            what: *what,
            begun: cx.logical_time,
            ended: None,
        };
        self.calls.insert(xid.0, calls.iter().map(call).collect());
        self.request(cx, xid, op, path, body)
    }

    fn read(&mut self, cx: &mut ClientContext<'_>, op: OpCode, path: &str, watch: bool) -> Vec<u8> {
        let xid = self.allocate_xid();
        let frame = self.request(cx, xid, op, path, |out| PathWatchRequest { path: path.into(), watch }.encode(out));
        self.pending.back_mut().expect("the request was just queued").watch = watch;
        frame
    }

    fn allocate_xid(&mut self) -> Xid {
        let xid = Xid(self.next_xid);
        self.next_xid += 1;
        xid
    }

    fn allocate_value(&mut self, cx: &mut ClientContext<'_>, long_from: Values) -> Vec<u8> {
        self.next_value += 1;
        let value = (self.number as u64) << 32 | self.next_value;
        let mut data = value.to_be_bytes().to_vec();
        let padding_max = if cx.values >= long_from {
            3000
        } else if cx.random.one_in(8) {
            1500
        } else {
            40
        };
        let padding = cx.random.below(padding_max);
        if cx.values_compress {
            data.resize(8 + padding as usize, self.number as u8);
        } else {
            data.extend(Random::new(value).bytes(padding as usize));
        }
        data
    }

    fn make_request(&mut self, cx: &mut ClientContext<'_>) -> Vec<u8> {
        match self.order.take() {
            Some(Order::Create) => return self.create(cx, "/s/n-", PERSISTENT_SEQUENTIAL),
            Some(Order::Members(members)) => return self.request_members(cx, members),
            Some(Order::List) => return self.read(cx, OpCode::GET_CHILDREN2, "/s", false),
            None if self.is_holder => {
                self.has_asked_for_lock = true;
                return self.create(cx, "/lock-", EPHEMERAL_SEQUENTIAL);
            }
            None => {}
        }
        if !self.has_directories {
            // Creates the directories one by one, until the client has seen that all exist.
            let path = DIRECTORIES[cx.random.index(DIRECTORIES.len())];
            if cx.random.one_in(3) {
                self.has_directories =
                    DIRECTORIES.iter().all(|path| cx.ledger.model.at(path, self.last_zxid).is_some());
            }
            return self.create(cx, path, PERSISTENT);
        }
        let register = format!("/r/{}", cx.random.below(REGISTERS));
        match cx.random.below(100) {
            0..20 => {
                let data = self.allocate_value(cx, Values::LongSets);
                let expected = if cx.random.one_in(3) { self.versions.get(&register).copied() } else { None };
                let what = What::Set { value: value_of(&data), version: expected.map(|version| version + 1) };
                self.write(cx, OpCode::SET_DATA, &register, &[(&register, what)], |out| {
                    let version = expected.unwrap_or(-1);
                    SetDataRequest { path: register.as_str().into(), data: Some(&data), version }.encode(out);
                })
            }
            20..25 => self.create(cx, &register, PERSISTENT),
            25..27 => self.delete(cx, &register),
            27..40 => self.read(cx, OpCode::GET_DATA, &register, false),
            40..48 => {
                let xid = self.allocate_xid();
                self.request(cx, xid, OpCode::SYNC, &register, |out| out.put_ustring("/"))
            }
            48..56 => {
                let watch = cx.random.one_in(2);
                self.read(cx, OpCode::GET_DATA, &register, watch)
            }
            56..60 => {
                let watch = cx.random.one_in(2);
                self.read(cx, OpCode::EXISTS, &register, watch)
            }
            60..68 => {
                let path = DIRECTORIES[cx.random.index(DIRECTORIES.len())];
                let watch = cx.random.one_in(2);
                self.read(cx, OpCode::GET_CHILDREN2, path, watch)
            }
            68..75 => {
                let lock = format!("/e/{}", cx.random.below(LOCKS));
                self.create(cx, &lock, EPHEMERAL)
            }
            75..79 => {
                let lock = format!("/e/{}", cx.random.below(LOCKS));
                self.delete(cx, &lock)
            }
            79..84 => self.create(cx, "/s/n-", PERSISTENT_SEQUENTIAL),
            84..87 if cx.has_long_names => {
                let name = "n".repeat(cx.random.between(2_000, 7_000) as usize);
                self.create(cx, &format!("/e/{name}-"), EPHEMERAL_SEQUENTIAL)
            }
            84..87 => self.create(cx, "/e/n-", EPHEMERAL_SEQUENTIAL),
            87..90 => {
                let number = cx.random.below(1 + self.next_value);
                self.delete(cx, &format!("/s/n-{number:010}"))
            }
            90..95 => self.multi(cx),
            95..97 if self.persistent.is_none() => {
                let xid = self.allocate_xid();
                self.request(cx, xid, OpCode::ADD_WATCH, WATCHED_FOR_GOOD, |out| {
                    PathKindRequest { path: WATCHED_FOR_GOOD.into(), kind: 1 }.encode(out);
                })
            }
            97 if !self.is_steady && cx.random.one_in(4) => {
                self.is_closing = true;
                let xid = self.allocate_xid();
                self.request(cx, xid, OpCode::CLOSE_SESSION, "", |_| {})
            }
            98 if !self.is_steady && cx.reconfigures.is_some() => self.reconfigure(cx),
            95..98 if !self.is_steady && cx.replaces_members => self.reconfigure(cx),
            _ => self.read(cx, OpCode::GET_DATA, &register, false),
        }
    }

    /// Builds a `reconfig` request that adds a server, changes its role, or removes it. If `cx.replaces_members` is
    /// set, the request may replace the whole member list.
    fn reconfigure(&mut self, cx: &mut ClientContext<'_>) -> Vec<u8> {
        let servers = cx.reconfigures.expect("reconfiguration is enabled");
        if cx.replaces_members && cx.random.one_in(2) {
            return self.replace_members(cx, servers);
        }
        let server = cx.random.below(servers);
        let role = match cx.random.below(4) {
            0 => None,
            1 => Some("observer"),
            _ => Some("participant"),
        };
        let joining = role.map(|role| format!("server.{}=h{server}:2888:3888:{role};1", server + 1).into());
        let leaving = role.is_none().then(|| (server + 1).to_string().into());
        let request = ReconfigRequest { joining, leaving, members: None, from_version: -1 };
        self.write(cx, OpCode::RECONFIG, "", &[], |out| request.encode(out))
    }

    /// Replaces the member list with random servers, each a participant or an observer.
    fn replace_members(&mut self, cx: &mut ClientContext<'_>, servers: u64) -> Vec<u8> {
        let mut lines = Vec::new();
        for server in 0..servers {
            match cx.random.below(4) {
                0 => {}
                1 => lines.push(format!("server.{}=h{server}:2888:3888:observer;1", server + 1)),
                _ => lines.push(format!("server.{}=h{server}:2888:3888:participant;1", server + 1)),
            }
        }
        self.request_members(cx, lines.join(","))
    }

    fn request_members(&mut self, cx: &mut ClientContext<'_>, members: String) -> Vec<u8> {
        let request = ReconfigRequest { joining: None, leaving: None, members: Some(members.into()), from_version: -1 };
        self.write(cx, OpCode::RECONFIG, "", &[], |out| request.encode(out))
    }

    fn create(&mut self, cx: &mut ClientContext<'_>, path: &str, flags: i32) -> Vec<u8> {
        let data = self.allocate_value(cx, Values::Long);
        let op = if cx.random.one_in(2) { OpCode::CREATE } else { OpCode::CREATE2 };
        let call = [(path, What::Create { value: value_of(&data) })];
        let acl =
            if cx.values == Values::LongAcls { own_acl(value_of(&data), cx.random.below(1400)) } else { AclList::OPEN };
        self.write(cx, op, path, if is_register(path) { &call } else { &[] }, |out| {
            let request = CreateRequest { path: path.into(), data: Some(&data), acl, flags, ttl_ms: -1 };
            request.encode(op, out);
        })
    }

    fn delete(&mut self, cx: &mut ClientContext<'_>, path: &str) -> Vec<u8> {
        let call = [(path, What::Delete)];
        self.write(cx, OpCode::DELETE, path, if is_register(path) { &call } else { &[] }, |out| {
            PathVersionRequest { path: path.into(), version: -1 }.encode(out);
        })
    }

    /// Sets two registers atomically if a third one is unchanged.
    fn multi(&mut self, cx: &mut ClientContext<'_>) -> Vec<u8> {
        let (first, second) = (self.allocate_value(cx, Values::LongSets), self.allocate_value(cx, Values::LongSets));
        let [one, two, three] = [(); 3].map(|()| format!("/r/{}", cx.random.below(REGISTERS)));
        let version = self.versions.get(&three).copied().unwrap_or(-1);
        let set = |data: &[u8]| What::Set { value: value_of(data), version: None };
        // If the same znode is set twice, only the second value can be read, but both writes count.
        let calls = [(&*one, set(&first)), (&*two, set(&second))];
        self.write(cx, OpCode::MULTI, "", &calls, |out| {
            let ops = [
                MultiOp::Check(PathVersionRequest { path: three.as_str().into(), version }),
                MultiOp::SetData(SetDataRequest { path: one.as_str().into(), data: Some(&first), version: -1 }),
                MultiOp::SetData(SetDataRequest { path: two.as_str().into(), data: Some(&second), version: -1 }),
                MultiOp::Create(
                    OpCode::CREATE,
                    CreateRequest {
                        path: "/s/n-".into(),
                        data: None,
                        acl: AclList::OPEN,
                        flags: PERSISTENT_SEQUENTIAL,
                        ttl_ms: -1,
                    },
                ),
            ];
            encode_multi(&ops, out);
        })
    }

    /// Handles bytes from the server, which are always whole frames.
    pub fn received(&mut self, bytes: &[u8], cx: &mut ClientContext<'_>) -> Result<Vec<ClientAction>, String> {
        let mut actions = Vec::new();
        let mut reader = Reader::new(bytes);
        self.last_received = cx.now;
        while !reader.is_empty() {
            let frame = reader.buffer().ok().flatten().ok_or("a frame that is not whole")?;
            if self.is_over {
                break;
            }
            if self.is_open() {
                self.answer(frame, cx)?;
            } else if matches!(self.link, Link::Connecting(..)) {
                actions.extend(self.connected(frame, cx)?);
            }
        }
        Ok(actions)
    }

    fn connected(&mut self, frame: &[u8], cx: &mut ClientContext<'_>) -> Result<Option<ClientAction>, String> {
        let Link::Connecting(stream, _) = self.link else { return Ok(None) };
        let response = ConnectResponse::decode(&mut Reader::new(frame)).map_err(|error| error.to_string())?;
        if response.timeout_ms <= 0 {
            if cx.is_alone && cx.ledger.model.is_live(self.session) {
                return Err(format!("session {} is refused and lives", self.session));
            }
            self.sessions_lost += 1;
            self.forget_session();
            return Ok(Some(ClientAction::HangUp));
        }
        if !cx.ledger.model.has_been(response.session) && !cx.ledger.may_be_local(response.session) {
            return Err(format!("session {} is open and was never committed", response.session));
        }
        // Such a session has no record that would decide the timeline, so no model could judge what it reads.
        if cx.ledger.may_be_local(response.session) && cx.ledger.is_undecided() {
            self.forget_session();
            return Ok(Some(ClientAction::HangUp));
        }
        let is_back = self.session != SessionId::NONE;
        if is_back && response.session != self.session {
            return Err(format!("session {} was asked for, {} is open", self.session, response.session));
        }
        self.link = Link::Open(stream);
        self.session = response.session;
        self.password = response.password.to_vec();
        self.timeout_ms = response.timeout_ms;
        let has_watches = !self.data_watches.is_empty() || !self.child_watches.is_empty() || self.persistent.is_some();
        if !is_back || !has_watches {
            return Ok(None);
        }
        if let Some(persistent) = &mut self.persistent {
            persistent.catch_up = cx.watches_catch_up.then(|| CatchUp::new(self.last_zxid, cx.ledger));
        }
        // Classify the watched znodes by whether they existed when the client last saw them.
        let model = &cx.ledger.model;
        let (there, missing): (Vec<&String>, Vec<&String>) = self
            .data_watches
            .iter()
            .map(|(path, seen)| (path, *seen))
            .fold((Vec::new(), Vec::new()), |(mut there, mut missing), (path, seen)| {
                if model.at(path, seen).is_some() {
                    there.push(path)
                } else {
                    missing.push(path)
                }
                (there, missing)
            });
        let request = SetWatchesRequest {
            relative_zxid: self.last_zxid,
            data: there.into_iter().map(|path| path.clone().into()).collect(),
            exist: missing.into_iter().map(|path| path.clone().into()).collect(),
            child: self.child_watches.keys().map(|path| path.clone().into()).collect(),
            persistent: Vec::new(),
            persistent_recursive: self.persistent.iter().map(|_| WATCHED_FOR_GOOD.into()).collect(),
        };
        Ok(Some(ClientAction::Send(
            self.request(cx, Xid::SET_WATCHES, OpCode::SET_WATCHES2, "", |out| request.encode(out)),
        )))
    }

    fn answer(&mut self, frame: &[u8], cx: &mut ClientContext<'_>) -> Result<(), String> {
        let mut reader = Reader::new(frame);
        let mut header = ReplyHeader::decode(&mut reader).map_err(|error| error.to_string())?;
        self.newest_reported_zxid = self.newest_reported_zxid.max(header.zxid);
        if header.zxid.0 > 0 && header.zxid.counter() == 0 {
            // A zxid with counter 0 is no transaction. It stands for the state after the last transaction before it.
            header.zxid = cx.ledger.last_before(header.zxid);
        }
        if header.xid == Xid::NOTIFICATION {
            if cx.trace {
                println!("             client {}: event of {} {:?}", self.number, header.zxid, &frame[16..]);
            }
            return self.event(header, &mut reader, cx.ledger);
        }
        let Some(pending) = self.pending.pop_front() else {
            return Err(format!("an answer to {} came, and nothing was asked", header.xid.0));
        };
        if pending.xid != header.xid {
            return Err(format!("an answer to {} came before that to {}", header.xid.0, pending.xid.0));
        }
        self.requests_done += 1;
        if cx.trace {
            println!(
                "             client {}: told {} {} {} at {} {:?}",
                self.number, pending.xid.0, pending.op, pending.path, header.zxid, header.err
            );
        }
        if header.err == ErrorCode::SESSION_EXPIRED || header.err == ErrorCode::SESSION_MOVED {
            // A server may send these errors just before it closes the connection.
            cx.ledger.refused(self.session, header.xid.0)?;
            self.calls.remove(&header.xid.0);
            return Ok(());
        }
        if header.zxid.0 > 0 {
            self.saw(&pending, header.zxid, cx.ledger)?;
            self.unanswered.drain(..).try_for_each(|xid| cx.ledger.resumed(self.session, xid, header.zxid))?;
        }
        self.judge(&pending, header, &mut reader, cx)
            .map_err(|error| format!("{} of {:?}: {error}", pending.op, pending.path))?;
        if pending.op == OpCode::SYNC && header.err == ErrorCode::OK {
            self.synced_since = Some(pending.begun);
        }
        if pending.op == OpCode::CLOSE_SESSION && header.err == ErrorCode::OK {
            if !cx.ledger.model.is_over(self.session) {
                return Err(format!("session {} is said to be closed and lives", self.session));
            }
            self.is_closing = false;
            self.is_over = true;
            self.forget_session();
        }
        Ok(())
    }

    /// Checks a response that carries `zxid`. The zxid must not be lower than in an earlier response. The client must
    /// already have received the watch events for all changes up to `zxid`.
    fn saw(&mut self, pending: &Pending, zxid: Zxid, ledger: &Ledger) -> Result<(), String> {
        if zxid > ledger.last() {
            return Err(format!("{} shows {zxid}, {} is committed", pending.op, ledger.last()));
        }
        if zxid < self.last_zxid {
            return Err(format!("{} shows {zxid} behind {}", pending.op, self.last_zxid));
        }
        self.last_zxid = zxid;
        let is_reconnect = pending.op == OpCode::SET_WATCHES2;
        for (path, seen) in &mut self.data_watches {
            if is_reconnect && ledger.model.at(path, *seen).is_none() && ledger.model.at(path, zxid).is_none() {
                // A znode that was created and deleted during the disconnect triggers no event.
                *seen = zxid;
            }
            if let Some(change) = ledger.model.next_data_change(path, *seen).filter(|change| *change <= zxid) {
                return Err(format!("{} shows {zxid} before the event of {change} at {path}", pending.op));
            }
        }
        for (path, seen) in &self.child_watches {
            if let Some(change) = ledger.model.next_child_change(path, *seen).filter(|change| *change <= zxid) {
                return Err(format!("{} shows {zxid} before the event of {change} below {path}", pending.op));
            }
        }
        if let Some(persistent) = &mut self.persistent {
            if let Some(catch_up) = persistent.catch_up.take_if(|_| is_reconnect) {
                let missed = ledger.model.changes[persistent.next..].iter().take_while(|(changed, _)| *changed <= zxid);
                catch_up.finish(
                    zxid,
                    missed.map(|(_, path)| &**path).filter(|path| is_watched_for_good(path)),
                    ledger,
                )?;
            }
            if is_reconnect {
                persistent.next = ledger.model.changes.partition_point(|(changed, _)| *changed <= zxid);
            }
            let untold = ledger.model.changes[persistent.next..].iter().take_while(|(changed, _)| *changed <= zxid);
            if let Some((changed, path)) = untold.into_iter().find(|(_, path)| is_watched_for_good(path)) {
                return Err(format!("{} shows {zxid} and {changed} at {path} was not told", pending.op));
            }
        }
        Ok(())
    }

    fn event(&mut self, header: ReplyHeader, reader: &mut Reader<'_>, ledger: &Ledger) -> Result<(), String> {
        let (kind, _, path) = decode_event(reader).map_err(|error| error.to_string())?;
        let is_child = kind == EventType::NodeChildrenChanged as i32;
        let is_delete = kind == EventType::NodeDeleted as i32;
        let mut is_expected = false;
        if let Some(Persistent { catch_up: Some(catch_up), .. }) = &mut self.persistent
            && !is_child
            && is_watched_for_good(&path)
        {
            if header.zxid.0 > 0 {
                return Err(format!("the event of {} at {path} overtakes a catch-up", header.zxid));
            }
            catch_up.event(kind, &path)?;
        }
        if header.zxid.0 > 0
            && let Some(persistent) = &mut self.persistent
            && !is_child
            && is_watched_for_good(&path)
        {
            let news = &ledger.model.changes[persistent.next..];
            let next = news.iter().position(|(_, path)| is_watched_for_good(path));
            let Some(next) = next.filter(|next| news[*next] == (header.zxid, path.clone())) else {
                let next = next.map(|next| &news[next]);
                return Err(format!("an event of {} at {path}, where {next:?} is the next change", header.zxid));
            };
            persistent.next += next + 1;
            is_expected = true;
        }
        let from_data = if is_child { None } else { self.data_watches.remove(&path) };
        let from_child = if is_child || is_delete { self.child_watches.remove(&path) } else { None };
        for (seen, change) in [
            from_data.map(|seen| (seen, ledger.model.next_data_change(&path, seen))),
            from_child.map(|seen| (seen, ledger.model.next_child_change(&path, seen))),
        ]
        .into_iter()
        .flatten()
        {
            is_expected = true;
            let Some(change) = change else {
                return Err(format!("an event of {kind} at {path}, where nothing has changed since {seen}"));
            };
            if header.zxid.0 > 0 && change != header.zxid {
                return Err(format!("an event of {} at {path}, which changed with {change}", header.zxid));
            }
        }
        // After a reconnect, a deleted znode triggers two events: one for the data watch and one for the child watch.
        // So accept an extra event while `setWatches2` is the oldest pending request.
        is_expected |= self.pending.front().is_some_and(|pending| pending.op == OpCode::SET_WATCHES2);
        if is_expected || self.pending.iter().any(|pending| pending.watch && pending.path == path) {
            return Ok(());
        }
        if self.pending.iter().any(|pending| pending.op == OpCode::ADD_WATCH) && is_watched_for_good(&path) {
            return Ok(());
        }
        Err(format!("an event of {kind} at {path}, which is not watched"))
    }

    fn judge(
        &mut self,
        pending: &Pending,
        header: ReplyHeader,
        reader: &mut Reader<'_>,
        cx: &mut ClientContext<'_>,
    ) -> Result<(), String> {
        let (op, path, zxid, err) = (pending.op, &*pending.path, header.zxid, header.err);
        let undecodable = |error: zoo_core::wire::jute::DecodeError| error.to_string();
        let is_read = matches!(op, OpCode::GET_DATA | OpCode::EXISTS | OpCode::GET_CHILDREN2);
        if is_read {
            if zxid < self.floor {
                return Err(format!("{zxid} is shown behind a sync, {} had been answered before it", self.floor));
            }
            let node = cx.ledger.model.at(path, zxid);
            let synced_since = self.synced_since.filter(|_| op == OpCode::GET_DATA && is_register(path));
            let mut read = None;
            match (node, err) {
                (None, ErrorCode::NO_NODE) => {}
                (Some(node), ErrorCode::OK) => {
                    if op == OpCode::GET_DATA {
                        let data = reader.buffer().map_err(undecodable)?;
                        if data != node.data.as_deref() {
                            return Err(format!("other data than those of {zxid}"));
                        }
                        read = data.map(|data| (value_of(data), 0));
                    }
                    if op == OpCode::GET_CHILDREN2 {
                        let names = reader.ustrings().map_err(undecodable)?;
                        let names: std::collections::BTreeSet<&str> = names.iter().map(|name| &**name).collect();
                        if names != cx.ledger.model.children_at(path, zxid) {
                            return Err(format!("other children than those of {zxid}"));
                        }
                    }
                    let stat = Stat::decode(reader).map_err(undecodable)?;
                    if !node.is(&stat) {
                        return Err(format!("at {zxid} it has to be {node:?} and is {stat:?}"));
                    }
                    self.versions.insert(path.to_owned(), stat.version);
                    read = read.map(|(value, _)| (value, stat.version));
                }
                (node, err) => return Err(format!("{err:?} at {zxid}, where it is {node:?}")),
            }
            if let Some(begun) = synced_since {
                let (path, what) = (path.to_owned(), What::Read(read));
                cx.history.push(Call { path, what, begun, ended: Some(cx.logical_time) });
            }
            let is_left = pending.watch && (err == ErrorCode::OK || op == OpCode::EXISTS);
            if is_left {
                let watches =
                    if op == OpCode::GET_CHILDREN2 { &mut self.child_watches } else { &mut self.data_watches };
                watches.insert(path.to_owned(), zxid);
            }
            return Ok(());
        }
        match op {
            OpCode::SYNC => {
                self.floor = self.floor.max(pending.barrier);
                return Ok(());
            }
            OpCode::ADD_WATCH if err == ErrorCode::OK => {
                let next = cx.ledger.model.changes.partition_point(|(changed, _)| *changed <= zxid);
                self.persistent.get_or_insert(Persistent { next, catch_up: None });
                return Ok(());
            }
            OpCode::PING | OpCode::ADD_WATCH | OpCode::SET_WATCHES2 | OpCode::CLOSE_SESSION => return Ok(()),
            _ => {}
        }
        // All remaining operations are writes.
        let calls = self.calls.remove(&header.xid.0);
        if err == ErrorCode::SYSTEM_ERROR {
            // In the simulator, this error means that the write was rejected because the disk is full.
            return cx.ledger.refused(self.session, header.xid.0);
        }
        let Some(entry) = cx.ledger.find(zxid) else { return Err(format!("{zxid} is answered and not committed")) };
        if (entry.session, entry.cxid) != (self.session, header.xid.0) {
            return Err(format!("{zxid} is answered, which is request {} of {}", entry.cxid, entry.session));
        }
        if entry.err != err && op != OpCode::MULTI {
            return Err(format!("{err:?} is answered, {zxid} is {:?}", entry.err));
        }
        let is_done = err == ErrorCode::OK && entry.err == ErrorCode::OK;
        let made = entry.created.clone();
        cx.ledger.answered = cx.ledger.answered.max(zxid);
        if !is_done {
            return Ok(());
        }
        self.writes_done += 1;
        let mut is_shown = Ok(());
        match op {
            OpCode::CREATE | OpCode::CREATE2 => {
                let created = reader.ustring().map_err(undecodable)?;
                if Some(&*created) != made.as_deref() {
                    return Err(format!("{created} is answered, {zxid} made {made:?}"));
                }
                if op == OpCode::CREATE2 {
                    is_shown = self.check_stat(&created, zxid, reader, cx.ledger);
                }
            }
            OpCode::SET_DATA => is_shown = self.check_stat(path, zxid, reader, cx.ledger),
            OpCode::RECONFIG => cx.ledger.confirmed_configurations.push(zxid.0),
            _ => {}
        }
        let answered = self.versions.get(path).copied().filter(|_| op == OpCode::SET_DATA);
        for mut call in calls.unwrap_or_default() {
            call.ended = Some(cx.logical_time);
            if let What::Set { version, .. } = &mut call.what {
                *version = answered.or(*version);
            }
            cx.history.push(call);
        }
        is_shown
    }

    fn check_stat(&mut self, path: &str, zxid: Zxid, reader: &mut Reader<'_>, ledger: &Ledger) -> Result<(), String> {
        let stat = Stat::decode(reader).map_err(|error| error.to_string())?;
        self.versions.insert(path.to_owned(), stat.version);
        match ledger.model.at(path, zxid) {
            Some(node) if node.is(&stat) => Ok(()),
            node => Err(format!("behind {zxid} it has to be {node:?} and is {stat:?}")),
        }
    }
}

/// The calls with which the history of a new timeline begins: the state of each register at `zxid`.
pub fn inherited_registers(model: &Model, zxid: Zxid) -> impl Iterator<Item = Call> {
    (0..REGISTERS).map(|number| format!("/r/{number}")).map(move |path| {
        let state =
            model.at(&path, zxid).map(|node| (value_of(node.data.as_deref().unwrap_or_default()), node.version));
        Call { path, what: What::Inherit(state), begun: 0, ended: Some(0) }
    })
}

fn is_watched_for_good(path: &str) -> bool {
    path == WATCHED_FOR_GOOD || path.strip_prefix(WATCHED_FOR_GOOD).is_some_and(|rest| rest.starts_with('/'))
}

fn is_register(path: &str) -> bool {
    path.starts_with("/r/")
}

fn value_of(data: &[u8]) -> u64 {
    data.first_chunk().map_or(0, |value| u64::from_be_bytes(*value))
}
