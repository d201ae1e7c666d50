//! The ledger, which checks the simulated servers. It tracks what each server really has on disk, and the total order
//! of committed transactions.
//!
//! A transaction counts as committed when any server first shows a client a state that contains it. From then on:
//!
//! - it is durable on a quorum of the active configuration, and a reconfiguration also on a quorum of the new one. The
//!   ledger checks the disks themselves, not the acknowledgements;
//! - every server that shows a later state has the same bytes at the same zxid, and no extra transactions in between;
//! - its changes match the model ([`Model`]), and every server's tree and digest equal the model's at the same zxid.
//!
//! The ledger learns the bytes of each record from the batches that a server hands to its log. After a restart, it
//! reads them from the recovered log.
//!
//! All this holds within one timeline. [`timeline`] covers what the operator can do to it.

mod timeline;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use zoo_core::ids::{Epoch, SessionId, Zxid};
use zoo_core::quorum::Membership;
use zoo_core::tree::View;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::txn::{Txn, TxnRecord};

use self::timeline::Timeline;
use crate::double::FIRST_XID;
use crate::handles::Handles;
use crate::model::Model;
use crate::network::server_id;
use crate::random::fingerprint;

/// A record as a server's log holds it.
#[derive(Clone)]
pub struct Logged {
    pub zxid: Zxid,
    pub fingerprint: u64,
    pub bytes: Rc<[u8]>,
}

impl Logged {
    pub fn new(zxid: Zxid, bytes: &[u8]) -> Self {
        Self { zxid, fingerprint: fingerprint(bytes), bytes: bytes.into() }
    }
}

/// Whether a history has this very record.
fn contains(history: &[Logged], logged: &Logged) -> bool {
    let at = history.binary_search_by_key(&logged.zxid, |record| record.zxid);
    at.is_ok_and(|at| history[at].fingerprint == logged.fingerprint)
}

/// The content of a server's disk.
#[derive(Clone, Default)]
pub struct DiskState {
    /// The log begins after this zxid. Earlier transactions exist only in a snapshot.
    pub base: Zxid,
    /// All transactions in the server's state, from the first one on. The list includes transactions that the server
    /// holds only in a snapshot, whether it wrote that snapshot or received it from a leader.
    pub records: Vec<Logged>,
    /// Records through this zxid are certainly durable.
    pub durable: Zxid,
    /// The last zxid shown to clients since the server's last start.
    shown: Zxid,
    /// The last zxid that the server must remember to have shown, and the part of that knowledge that survives a crash.
    known: Zxid,
    known_durably: Zxid,
    /// A truncation or a snapshot installation that the disk has not yet confirmed.
    pub truncating: Option<Zxid>,
    pub installing: Option<Zxid>,
    /// The last snapshot that a leader sent to this server, represented as the list of records that it covers.
    pub sent: Vec<Logged>,
    /// The records that were on the server's disk when it was wiped. They are kept here until the server has data
    /// again. If the server acknowledged a record before the wipe, that acknowledgment may still count towards the
    /// record's commit.
    lost: Vec<Logged>,
}

impl DiskState {
    /// The newest transaction that was handed to the log.
    pub fn last(&self) -> Zxid {
        self.records.last().map_or(Zxid::ZERO, |record| record.zxid)
    }

    fn find(&self, zxid: Zxid) -> Option<&Logged> {
        let index = self.records.binary_search_by_key(&zxid, |record| record.zxid).ok()?;
        Some(&self.records[index])
    }

    /// Whether the transaction is durable in the server's log or in its snapshot.
    pub fn holds(&self, logged: &Logged) -> bool {
        logged.zxid <= self.durable && contains(&self.records, logged)
    }

    /// Like `holds`, but also true if the transaction was durable on the disk that the server has just lost.
    fn has_durably(&self, logged: &Logged) -> bool {
        self.holds(logged) || contains(&self.lost, logged)
    }

    /// The newest records that the server may have acknowledged: on its disk, and on a disk that it has just lost.
    pub fn last_acknowledged(&self) -> impl Iterator<Item = &Logged> {
        self.records.iter().rfind(|record| record.zxid <= self.durable).into_iter().chain(self.lost.last())
    }

    /// Notes a clean shutdown, which saves what the server knows to be committed.
    pub fn stopped(&mut self) {
        self.known_durably = self.known;
    }

    /// Replaces the disk with an empty one. If it was empty, the earlier loss still counts.
    pub fn lose(&mut self) {
        let mut lost = std::mem::take(&mut self.records);
        lost.retain(|record| record.zxid <= self.durable);
        let lost = if lost.is_empty() { std::mem::take(&mut self.lost) } else { lost };
        *self = Self { lost, ..Self::default() };
    }

    /// Replaces the log with an older copy, so that the disk has a snapshot of `zxid` and no later records.
    pub fn fall_back(&mut self, zxid: Zxid) {
        let mut lost = self.records.clone();
        lost.retain(|record| record.zxid <= self.durable);
        let mut records = std::mem::take(&mut self.records);
        records.retain(|record| record.zxid <= zxid);
        *self = Self { base: zxid, records, durable: zxid, lost, ..Self::default() };
    }

    /// Checks that `kept` has every record that the server knows to be committed (S3). The server knows this of the
    /// records that it has shown, that precede the epoch of its last record, or that it wrote alone, in epoch 0.
    fn loses_nothing(&self, kept: &[Logged]) -> Verdict {
        let later_epochs = Zxid::new(self.last().epoch().max(Epoch(1)), 0);
        let mut known = self.records.iter().take_while(|own| own.zxid <= self.known.max(later_epochs));
        known.find(|own| !contains(kept, own)).map_or(Ok(()), |lost| {
            Err(format!("{}, which a server knows to be committed, is replaced by a history without it", lost.zxid))
        })
    }

    /// Updates the ledger after a truncation has removed all records after `to` from the log.
    pub fn truncate(&mut self, to: Zxid) -> Verdict {
        let end = self.records.partition_point(|record| record.zxid <= to);
        self.loses_nothing(&self.records[..end])?;
        self.records.retain(|record| record.zxid <= to);
        self.durable = self.durable.min(to);
        self.shown = Zxid::ZERO;
        self.truncating = None;
        Ok(())
    }

    /// Notes that the server has installed the leader's snapshot at `zxid`, which replaces its whole state.
    pub fn install(&mut self, zxid: Zxid) -> Verdict {
        let mut records = std::mem::take(&mut self.sent);
        records.retain(|record| record.zxid <= zxid);
        self.loses_nothing(&records)?;
        *self = Self { base: zxid, durable: zxid, records, ..Self::default() };
        Ok(())
    }
}

/// A committed transaction.
pub struct Entry {
    pub logged: Logged,
    pub session: SessionId,
    pub cxid: i32,
    /// The error, if the request was rejected.
    pub err: ErrorCode,
    /// The created path, if any.
    pub created: Option<String>,
    /// The tree's digest after this transaction. If the record has no digest, this is `None` until a server shows its
    /// tree at this zxid.
    digest: Option<u64>,
}

pub struct Ledger {
    /// The configurations that have taken effect, by version.
    configurations: BTreeMap<i64, Membership>,
    pub disk_states: Vec<DiskState>,
    pub entries: Vec<Entry>,
    pub model: Model,
    by_request: BTreeMap<(SessionId, i32), Zxid>,
    /// For each request in flight, the value that `answered` had when the request was sent. The request's transaction
    /// must get a higher zxid.
    floors: BTreeMap<(SessionId, i32), Zxid>,
    /// For each pipelined write, the xid of the write before it on the same connection.
    predecessors: BTreeMap<(SessionId, i32), i32>,
    /// Whether a disk has been full. A leader then rejects writes without a transaction.
    pub may_refuse_writes: bool,
    /// Requests that were answered as not executed.
    refused: BTreeSet<(SessionId, i32)>,
    /// Unanswered writes of lost connections that the resumed session did not see. They must never succeed.
    overtaken: BTreeSet<(SessionId, i32)>,
    /// The newest zxid in any response to a write.
    pub answered: Zxid,
    /// How many catch-ups of watches all servers have counted as incomplete.
    pub incomplete_catch_ups: u64,
    /// The newest committed reconfiguration.
    reconfigured: Option<Zxid>,
    /// Whether to check that each commit is on the disks of a quorum.
    pub checks_quorum: bool,
    pub handles: Handles,
    /// The sessions whose end has begun during the present event.
    pub just_ended: Vec<SessionId>,
    /// The number of `closeSession` records that have no list of ephemeral paths.
    pub long_closes: u64,
    shown_count: u64,
    /// The versions of the reconfigurations that clients have just seen succeed.
    pub confirmed_configurations: Vec<i64>,
    pub timeline: Timeline,
}

type Verdict = Result<(), String>;

impl Ledger {
    /// A session that begins on a full disk gets its record once there is space.
    pub fn may_be_local(&self, session: SessionId) -> bool {
        self.may_refuse_writes && !self.model.has_been(session)
    }

    pub fn new(servers: usize, first: Membership) -> Self {
        Self {
            configurations: BTreeMap::from([(first.version, first)]),
            disk_states: vec![DiskState::default(); servers],
            entries: Vec::new(),
            model: Model::default(),
            by_request: BTreeMap::new(),
            floors: BTreeMap::new(),
            predecessors: BTreeMap::new(),
            may_refuse_writes: false,
            refused: BTreeSet::new(),
            overtaken: BTreeSet::new(),
            answered: Zxid::ZERO,
            incomplete_catch_ups: 0,
            reconfigured: None,
            checks_quorum: true,
            handles: Handles::default(),
            just_ended: Vec::new(),
            long_closes: 0,
            shown_count: 0,
            confirmed_configurations: Vec::new(),
            timeline: Timeline::default(),
        }
    }

    /// Notes in the ledger that a server has activated this configuration. Returns whether the configuration is new.
    pub fn note_activated(&mut self, membership: &Membership) -> Result<bool, String> {
        self.check_edit_holds(membership)?;
        if membership.version == 0 {
            // A configuration with version 0 comes from the operator. It differs for each joining server, so it is not
            // recorded or compared.
            return Ok(false);
        }
        match self.configurations.get(&membership.version) {
            None => {
                self.configurations.insert(membership.version, membership.clone());
                Ok(true)
            }
            Some(known) if known == membership => Ok(false),
            Some(known) => {
                Err(format!("two configurations of one version: {}, and {}", known.to_text(), membership.to_text()))
            }
        }
    }

    /// The configuration of this version, if it has taken effect.
    pub fn configuration_of(&self, version: i64) -> Option<&Membership> {
        self.configurations.get(&version)
    }

    /// Checks that the newest committed reconfiguration has taken effect. An even newer configuration may be active
    /// although the log has no record of it. This happens when a power cut loses the log record but keeps the
    /// configuration file. The next leader then completes that reconfiguration from its files, as in Apache.
    pub fn has_taken_effect(&self) -> Verdict {
        match self.reconfigured {
            Some(zxid) if !self.configurations.contains_key(&zxid.0) => {
                let version = self.configuration().version;
                Err(format!("the reconfiguration {zxid} was committed, and the configuration {version:x} holds"))
            }
            _ => Ok(()),
        }
    }

    /// The newest active configuration.
    pub fn configuration(&self) -> &Membership {
        self.configurations.last_key_value().expect("the initial configuration exists").1
    }

    /// Whether `servers` form a quorum in `membership`.
    pub fn is_quorum(membership: &Membership, servers: impl Iterator<Item = usize>) -> bool {
        membership.contains_quorum(servers.map(server_id))
    }

    pub fn last(&self) -> Zxid {
        self.entries.last().map_or(Zxid::ZERO, |entry| entry.logged.zxid)
    }

    fn index_behind(&self, zxid: Zxid) -> usize {
        self.entries.partition_point(|entry| entry.logged.zxid <= zxid)
    }

    /// The last committed transaction before this zxid.
    pub fn last_before(&self, zxid: Zxid) -> Zxid {
        self.index_behind(zxid).checked_sub(1).map_or(Zxid::ZERO, |index| self.entries[index].logged.zxid)
    }

    pub fn find(&self, zxid: Zxid) -> Option<&Entry> {
        let index = self.index_behind(zxid).checked_sub(1)?;
        Some(&self.entries[index]).filter(|entry| entry.logged.zxid == zxid)
    }

    /// The transaction that resulted from a request.
    pub fn of_request(&self, session: SessionId, cxid: i32) -> Option<&Entry> {
        self.find(*self.by_request.get(&(session, cxid))?)
    }

    /// Call this when a client sends a request that may become a transaction. It stores the newest zxid that any
    /// response to a write has contained so far.
    pub fn requested(&mut self, session: SessionId, cxid: i32) {
        self.floors.insert((session, cxid), self.answered);
    }

    /// Call this when a client sends the write `cxid` while `earlier` is unanswered on the same connection.
    pub fn pipelined(&mut self, session: SessionId, earlier: i32, cxid: i32) {
        self.predecessors.insert((session, cxid), earlier);
    }

    /// Call this when a server has told the client that its request was not executed. Fails if the ledger shows that
    /// the request succeeded.
    pub fn refused(&mut self, session: SessionId, cxid: i32) -> Verdict {
        if let Some(entry) = self.of_request(session, cxid)
            && entry.err == ErrorCode::OK
        {
            return Err(format!("request {cxid} of {session} was refused and is done at {}", entry.logged.zxid));
        }
        self.refused.insert((session, cxid));
        Ok(())
    }

    /// Call this when a resumed session first sees a state, at `shown`, for each write that got no response on an
    /// earlier connection. That state must contain the write, or the write must never succeed.
    pub fn resumed(&mut self, session: SessionId, cxid: i32, shown: Zxid) -> Verdict {
        match self.of_request(session, cxid) {
            Some(entry) if entry.err == ErrorCode::OK && entry.logged.zxid > shown => {
                return Err(format!("it resumes at {shown}, before its request {cxid} at {}", entry.logged.zxid));
            }
            Some(_) => {}
            None => _ = self.overtaken.insert((session, cxid)),
        }
        Ok(())
    }

    /// Records that a server has appended a record to its log.
    pub fn appended(&mut self, server: usize, zxid: Zxid, bytes: &[u8]) -> Verdict {
        crate::apache::check_record(server, zxid, bytes)?;
        let disk_state = &mut self.disk_states[server];
        if zxid <= disk_state.last() {
            return Err(format!("server {server} logs {zxid} behind {}", disk_state.last()));
        }
        disk_state.records.push(Logged::new(zxid, bytes));
        disk_state.lost = Vec::new();
        Ok(())
    }

    /// Records that a server's log is durable through this zxid.
    pub fn durable(&mut self, server: usize, through: Zxid) {
        let disk_state = &mut self.disk_states[server];
        disk_state.durable = disk_state.durable.max(through);
    }

    /// Checks the records that a server recovered at startup. Its log begins after `base`.
    pub fn recovered(&mut self, server: usize, base: Zxid, records: Vec<Logged>) -> Verdict {
        let last = records.last().map_or(base, |record| record.zxid);
        let disk_state = &mut self.disk_states[server];
        // The server may have stopped before the disk confirmed a truncation or a snapshot installation. The recovered
        // log shows whether that operation took effect.
        if let Some(to) = disk_state.truncating.take().filter(|to| last <= *to) {
            disk_state.truncate(to)?;
        }
        let has_changed = base != disk_state.base || last == base && last < disk_state.durable;
        if let Some(zxid) = disk_state.installing.take().filter(|zxid| base == *zxid && has_changed) {
            disk_state.install(zxid)?;
        }
        if last < disk_state.durable {
            return Err(format!("server {server} had {} durably and comes back with {last}", disk_state.durable));
        }
        if last > disk_state.last().max(disk_state.base) {
            return Err(format!(
                "server {server} comes back with {last}, it never logged more than {}",
                disk_state.last()
            ));
        }
        let kept = |record: &&Logged| record.zxid > base && record.zxid <= last;
        if disk_state.records.iter().filter(kept).count() != records.len() {
            return Err(format!("server {server} comes back with a hole in its log between {base} and {last}"));
        }
        let differs =
            |record: &&Logged| disk_state.find(record.zxid).map(|known| known.fingerprint) != Some(record.fingerprint);
        if let Some(other) = records.iter().find(differs) {
            return Err(format!("server {server} comes back with another {}", other.zxid));
        }
        disk_state.records.retain(|record| record.zxid <= last);
        disk_state.base = base;
        disk_state.durable = last;
        disk_state.known = disk_state.known_durably;
        disk_state.shown = Zxid::ZERO;
        Ok(())
    }

    /// Checks a state that a server makes visible to clients.
    pub fn shown(&mut self, server: usize, view: &View) -> Verdict {
        let disk_state = &self.disk_states[server];
        let zxid = match view.zxid() {
            // A zxid with counter 0 is no transaction. It stands for the state after the last transaction before it.
            zxid if zxid.counter() == 0 => {
                let end = disk_state.records.partition_point(|record| record.zxid <= zxid);
                disk_state.records[..end].last().map_or(Zxid::ZERO, |record| record.zxid)
            }
            zxid => zxid,
        };
        let known = zxid.min(disk_state.last()).max(disk_state.known);
        self.disk_states[server].known = known;
        if !self.decide_timeline(server, zxid)? {
            return Ok(());
        }
        let disk_state = &self.disk_states[server];
        if zxid < disk_state.shown {
            return Err(format!("server {server} shows {zxid} behind {}", disk_state.shown));
        }
        let from = disk_state.shown;
        // A learner may show a committed transaction before its own log has space for it.
        let is_ahead = zxid > disk_state.last();
        if is_ahead && zxid > self.last() {
            self.commit_unlogged(server, zxid)?;
        }
        let disk_state = &self.disk_states[server];
        let shown = if is_ahead { disk_state.last().max(from) } else { zxid };
        let start = disk_state.records.partition_point(|record| record.zxid <= from);
        let end = disk_state.records.partition_point(|record| record.zxid <= zxid);
        let news: Vec<Logged> = disk_state.records[start..end].to_vec();
        let mut at = self.index_behind(from);
        if let Some(unseen) = self.entries[..at].last().filter(|entry| entry.logged.zxid > from) {
            return Err(format!("the order of commits is broken at {}", unseen.logged.zxid));
        }
        for logged in news {
            match self.entries.get(at) {
                None => self.commit(server, logged)?,
                Some(entry) if entry.logged.zxid == logged.zxid => {
                    if entry.logged.fingerprint != logged.fingerprint {
                        return Err(format!("server {server} shows another {} than was committed", logged.zxid));
                    }
                }
                Some(entry) if entry.logged.zxid < logged.zxid => {
                    let lost = entry.logged.zxid;
                    return Err(format!("server {server} shows {} without {lost}, which was committed", logged.zxid));
                }
                Some(_) => {
                    return Err(format!(
                        "server {server} shows {}, which was not committed when {} was",
                        logged.zxid,
                        self.last()
                    ));
                }
            }
            at += 1;
        }
        let shown_here = self.index_behind(shown);
        if shown_here != at {
            let lost = self.entries[at.min(shown_here)].logged.zxid;
            return Err(format!("server {server} shows {zxid} without {lost}, which was committed"));
        }
        self.disk_states[server].shown = shown;
        self.compare_digest(server, view)?;
        self.shown_count += 1;
        if self.shown_count.is_multiple_of(64) { self.compare_tree(server, view) } else { Ok(()) }
    }

    /// Call this when `server` has made the state at `zxid` visible to clients.
    pub fn applied(&mut self, server: usize, zxid: Zxid, now: u64) {
        let (_, membership) = self.configurations.last_key_value().expect("the initial configuration exists");
        let is_quorum = |servers: &[usize]| Self::is_quorum(membership, servers.iter().copied());
        self.handles.applied(server, zxid, now, is_quorum);
    }

    fn compare_digest(&mut self, server: usize, view: &View) -> Verdict {
        let zxid = view.zxid();
        let Some(index) = self.index_behind(zxid).checked_sub(1) else { return Ok(()) };
        let entry = &mut self.entries[index];
        match entry.digest {
            None => {
                entry.digest = Some(view.digest());
                Ok(())
            }
            Some(digest) if digest == view.digest() => Ok(()),
            Some(digest) => Err(format!(
                "server {server} has the digest {:x} at {}, another had {digest:x}",
                view.digest(),
                entry.logged.zxid
            )),
        }
    }

    /// Compares all znodes of a visible state with the model.
    pub fn compare_tree(&mut self, server: usize, view: &View) -> Verdict {
        self.model.compare(view).map_err(|difference| format!("server {server}: {difference}"))
    }

    /// Commits the records through `zxid` from another server's log, because `server` is the first to show them.
    fn commit_unlogged(&mut self, server: usize, zxid: Zxid) -> Verdict {
        let last = self.last();
        let has = |disk: &&DiskState| disk.durable >= zxid && disk.records.iter().any(|record| record.zxid == zxid);
        let Some(holder) = self.disk_states.iter().find(has) else {
            return Err(format!("server {server} shows {zxid}, which nobody has logged, {last} is committed"));
        };
        let news: Vec<_> = holder.records.iter().filter(|it| it.zxid > last && it.zxid <= zxid).cloned().collect();
        news.into_iter().try_for_each(|logged| self.commit(server, logged))
    }

    fn commit(&mut self, server: usize, logged: Logged) -> Verdict {
        let zxid = logged.zxid;
        let bytes = logged.bytes.clone();
        let record = TxnRecord::decode(&bytes).map_err(|error| format!("{zxid} cannot be read: {error}"))?;
        if record.header.zxid != zxid {
            return Err(format!("the record of {zxid} says {}", record.header.zxid));
        }
        if record.header.op == OpCode::RECONFIG && matches!(record.txn, Txn::SetData { .. }) {
            self.reconfigured = Some(zxid);
        }
        if self.checks_quorum {
            let holders =
                || (0..self.disk_states.len()).filter(|holder| self.disk_states[*holder].has_durably(&logged));
            let before =
                self.configurations.range(..zxid.0).next_back().or_else(|| self.configurations.first_key_value());
            let (_, before) = before.expect("the initial configuration exists");
            let made = match &record.txn {
                Txn::SetData { data: Some(data), .. } if record.header.op == OpCode::RECONFIG => {
                    let text = std::str::from_utf8(data).map_err(|error| error.to_string())?;
                    Some(Membership::parse_text(text).map_err(|error| error.to_string())?)
                }
                _ => None,
            };
            for membership in made.iter().chain([before]) {
                if !Self::is_quorum(membership, holders()) {
                    let holders: Vec<_> = holders().collect();
                    let text = membership.to_text();
                    return Err(format!(
                        "server {server} shows {zxid}, which {holders:?} have durably: no quorum of {text}"
                    ));
                }
            }
        }
        let request = (record.header.session, record.header.cxid);
        let err = err_of(&record.txn);
        if let Some(floor) = self.floors.remove(&request)
            && zxid <= floor
        {
            return Err(format!("{zxid} was asked for when {floor} had been answered"));
        }
        if err == ErrorCode::OK && self.refused.contains(&request) {
            return Err(format!("{zxid} does what its client was told is not done"));
        }
        if err == ErrorCode::OK && self.overtaken.contains(&request) {
            return Err(format!("request {} of {} became {zxid} after the session had resumed", request.1, request.0));
        }
        if let Some(earlier) = self.predecessors.remove(&request)
            && !matches!(err, ErrorCode::SESSION_MOVED | ErrorCode::SESSION_EXPIRED)
            && !self.may_refuse_writes
            && !self.by_request.contains_key(&(request.0, earlier))
        {
            return Err(format!("request {} of {} became {zxid}, and request {earlier} is lost", request.1, request.0));
        }
        // Skip the requests of a double (a second handle of the session). Its xids start at `FIRST_XID`, and may
        // repeat.
        let is_request = !matches!(record.txn, Txn::CreateSession { .. } | Txn::CloseSession { .. })
            && (1..FIRST_XID).contains(&request.1);
        if is_request {
            if let Some(before) = self.by_request.get(&request) {
                return Err(format!("{zxid} and {before} are the same request {} of {}", request.1, request.0));
            }
            // A session's successful requests must commit in xid order.
            let newest = self.by_request.range((request.0, 0)..(request.0, FIRST_XID)).next_back();
            if let Some(((_, cxid), before)) = newest.filter(|((_, cxid), _)| *cxid > request.1)
                && err == ErrorCode::OK
            {
                return Err(format!(
                    "request {} of {} became {zxid} behind its request {cxid}, which became {before}",
                    request.1, request.0
                ));
            }
            self.by_request.insert(request, zxid);
        }
        let created = match &record.txn {
            Txn::Create(create) => Some(create.path.to_string()),
            _ => None,
        };
        if matches!(record.txn, Txn::CloseSession { .. }) {
            self.handles.ended(request.0, zxid);
            self.long_closes += u64::from(matches!(record.txn, Txn::CloseSession { paths: None }));
        }
        let was_live = self.model.is_live(request.0);
        self.model.apply(&record.header, &record.txn)?;
        self.just_ended.extend((was_live && !self.model.is_live(request.0)).then_some(request.0));
        self.entries.push(Entry {
            logged,
            session: request.0,
            cxid: request.1,
            err,
            created,
            digest: record.digest.map(|digest| digest.tree),
        });
        Ok(())
    }
}

fn err_of(txn: &Txn<'_>) -> ErrorCode {
    match txn {
        Txn::Error { err } => *err,
        Txn::Multi(subs) => {
            let mut errors = subs.iter().map(|sub| err_of(&sub.txn)).filter(|err| *err != ErrorCode::OK);
            errors.next().unwrap_or(ErrorCode::OK)
        }
        _ => ErrorCode::OK,
    }
}
