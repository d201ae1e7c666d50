//! A real [`Replica`] with a disk that never fails. Its clock advances only where a timer must expire.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use zoo_core::ids::{Epoch, HistoryId, ServerId, SessionId, Zxid};
use zoo_core::pipeline::{self, Pipeline};
use zoo_core::quorum::{Configurations, Membership};
use zoo_core::replica::batch::ReplyKind;
use zoo_core::replica::event::{Action, Event, Now, Options, Reloaded};
use zoo_core::replica::message::{Connect, ConnectionId, ShardBatch, ShardItem, ToShard, Write};
use zoo_core::replica::{EnsembleOptions, Epochs, Replica};
use zoo_core::session::{Sessions, first_id};
use zoo_core::storage::engine::{Command, Report, Room};
use zoo_core::time::{Instant, WallTime};
use zoo_core::tree::{self, Tree};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::Xid;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::txn::{Txn, TxnHeader, TxnRecord};
use zoo_core::zab::{History, HistoryOptions};

const CONNECTION: ConnectionId = ConnectionId { shard: 0, slot: 0, generation: 1 };

pub(super) type Records = Vec<(Zxid, Bytes)>;

/// A data directory.
#[derive(Clone, Default)]
pub(super) struct Folder {
    pub(super) epochs: Epochs,
    pub(super) records: Records,
    /// The zxid of the last record, or the start of a later epoch if a snapshot has named that.
    pub(super) last: Zxid,
    /// The folder as it was before its last damage.
    pub(super) damaged: Option<Box<Self>>,
}

impl Folder {
    pub(super) fn truncate(&mut self, to: Zxid) {
        self.records.retain(|(zxid, _)| *zxid <= to);
        self.last = self.records.last().map_or(Zxid::ZERO, |(zxid, _)| *zxid);
    }

    /// Replaces the data with the state at `zxid`. One record stands for that state, and tells it from others.
    pub(super) fn restore(&mut self, origin: HistoryId, zxid: Zxid) {
        let time = WallTime(origin.first_zxid(Epoch(0)).0);
        let header = TxnHeader { session: SessionId::NONE, cxid: 0, zxid, time, op: OpCode::ERROR };
        let mut record = Vec::new();
        TxnRecord { header, txn: Txn::Error { err: ErrorCode::NO_NODE }, digest: None }.encode(&mut record);
        let epochs = self.epochs.after_restore(origin, zxid);
        *self = Self { epochs, records: vec![(zxid, record.into())], last: zxid, damaged: None };
    }

    fn tree(&self) -> Tree {
        let owners = pipeline::Options::default().owners();
        let mut tree = Tree::new(tree::Options { hash_seed: 1, owners, ..tree::Options::default() });
        for (_, record) in &self.records {
            let TxnRecord { header, txn, .. } = TxnRecord::decode(record).expect("a leader has encoded the record");
            tree.apply(&header, &txn, &mut Vec::new());
        }
        if tree.view().zxid() < self.last {
            // An error changes nothing but the zxid.
            let header =
                TxnHeader { session: SessionId::NONE, cxid: 0, zxid: self.last, time: WallTime(0), op: OpCode::ERROR };
            tree.apply(&header, &Txn::Error { err: ErrorCode::NO_NODE }, &mut Vec::new());
        }
        tree
    }
}

/// The operations that a disk never completes.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Hang {
    #[default]
    Never,
    Append,
    Save,
    /// The save of this current epoch, and all saves after it.
    SaveOfCurrent(Epoch),
}

pub(super) struct Server {
    pub(super) id: ServerId,
    pub(super) folder: Folder,
    /// The active and the proposed configuration.
    pub(super) files: Configurations,
    /// The records that the process has handed to its disk, including those that never get there.
    pub(super) history: Records,
    /// The records that the next snapshot from a leader may contain.
    pub(super) leaders_history: Records,
    pub(super) hang: Hang,
    pub(super) can_save_proposal: bool,
    /// The actions that concern other servers.
    pub(super) sent: VecDeque<Action>,
    process: Option<Replica>,
    /// The session of all writes. It is local, so that it needs no record.
    session: Option<SessionId>,
    now: Now,
}

impl Server {
    pub(super) fn new(id: ServerId, membership: Arc<Membership>) -> Self {
        Self {
            id,
            folder: Folder::default(),
            files: Configurations::new(membership, None),
            history: Vec::new(),
            leaders_history: Vec::new(),
            hang: Hang::Never,
            can_save_proposal: true,
            sent: VecDeque::new(),
            process: None,
            session: None,
            now: Now { instant: Instant::default(), wall: WallTime(1_700_000_000_000) },
        }
    }

    pub(super) const fn process(&self) -> Option<&Replica> {
        self.process.as_ref()
    }

    /// The winner of the process's election.
    pub(super) fn leader(&self) -> Option<ServerId> {
        self.process.as_ref()?.condition().ensemble?.leader
    }

    /// Stops the process in an orderly way, if there is one, and starts another.
    pub(super) fn restart(&mut self, seed: u64) {
        self.stop();
        let Folder { epochs, records, last, .. } = self.folder.clone();
        let sessions = Sessions::new(2000, first_id(self.id, self.now.wall));
        let auth = pipeline::auth::Options { skip_acl: true, ..Default::default() };
        let options = pipeline::Options { reconfig_enabled: true, auth, ..Default::default() };
        let pipeline = Pipeline::new(options, self.folder.tree(), sessions, last);
        let options = Options {
            shards: 1,
            snapshot_txns_max: Some(1000),
            snapshot_bytes_max: 0,
            container_check_interval_ms: 60_000,
            containers_per_minute_max: 10_000,
            tick_period: Duration::from_secs(86_400),
            drain_timeout: Duration::ZERO,
            seed,
        };
        let (active, configurations) = (self.files.committed().clone(), self.files.clone());
        let ensemble =
            EnsembleOptions { configurations, local_sessions: true, ..EnsembleOptions::new(self.id, active) };
        let history = match last.counter() {
            0 => History::new(HistoryOptions::default(), last),
            _ => History::recovered(HistoryOptions::default(), Zxid::ZERO, records.clone()),
        };
        self.history = records;
        self.process = Some(Replica::join(options, ensemble, pipeline, epochs, history, self.now));
        self.handle(unlimited_space());
    }

    pub(super) fn stop(&mut self) {
        if let Some(replica) = &mut self.process {
            replica.prepare_to_stop(self.now);
            self.run(VecDeque::new());
        }
        self.process = None;
        self.session = None;
        self.hang = Hang::Never;
        self.can_save_proposal = true;
        self.sent.clear();
    }

    pub(super) fn wait(&mut self, time: Duration) {
        self.now.instant = self.now.instant + time;
        self.handle(Event::Tick);
    }

    pub(super) fn request(&mut self, op: OpCode, body: Vec<u8>) {
        if self.session.is_none() {
            let items = vec![ShardItem::Connect(Connect::new_session(CONNECTION, 40_000))];
            self.handle(Event::Shard(ShardBatch { bodies: Vec::new(), items }));
        }
        let write = Write {
            connection: CONNECTION,
            session: self.session.expect("the leader has opened a session"),
            xid: Xid(1),
            op,
            identities: Vec::new().into(),
            body: 0..body.len(),
            after_read: false,
            enqueued_at: self.now.instant,
        };
        self.handle(Event::Shard(ShardBatch { bodies: body, items: vec![ShardItem::Write(write)] }));
    }

    pub(super) fn handle(&mut self, event: Event) {
        self.run([event].into());
    }

    /// Delivers the events, and those with which the disk responds.
    fn run(&mut self, mut events: VecDeque<Event>) {
        loop {
            let Some(replica) = &mut self.process else { return };
            replica.end_turn(self.now);
            let actions: Vec<_> = std::iter::from_fn(|| replica.poll_action()).collect();
            actions.into_iter().for_each(|action| self.perform(action, &mut events));
            let (Some(event), Some(replica)) = (events.pop_front(), &mut self.process) else { return };
            replica.handle(self.now, event);
        }
    }

    fn perform(&mut self, action: Action, events: &mut VecDeque<Event>) {
        match action {
            Action::Log(command) => self.write(command, events),
            Action::Configure(files) if files.proposed().is_some() && !self.can_save_proposal => {
                // The member would try again for ever, so it gets no answer.
            }
            Action::Configure(files) => {
                self.files = files;
                events.push_back(Event::Configured);
            }
            Action::LookUpMember(server) => events.push_back(Event::MemberAddresses(server, Vec::new())),
            Action::ToShard(_, ToShard::Published(published)) => {
                for reply in published.sub_batches.iter().flat_map(|sub_batch| &sub_batch.replies[0]) {
                    if let ReplyKind::Opened { session, .. } = reply.kind {
                        self.session = Some(session);
                    }
                }
            }
            Action::ToShard(..) => {}
            Action::Free(_) => events.push_back(Event::Freed),
            action => self.sent.push_back(action),
        }
    }

    fn write(&mut self, command: Command, events: &mut VecDeque<Event>) {
        match command {
            Command::Append(batch) => {
                let records = || batch.iter().map(|(zxid, record)| (zxid, Bytes::copy_from_slice(record)));
                self.history.extend(records());
                if self.hang != Hang::Append {
                    // See `Data::append`.
                    if self.folder.last.counter() == 0 {
                        self.folder.epochs.current = self.folder.epochs.current.max(self.folder.last.epoch());
                    }
                    self.folder.records.extend(records());
                    self.folder.last = batch.last();
                    events.push_back(Event::Log(Report::Durable { through: batch.last(), took: Default::default() }));
                }
            }
            Command::SaveEpochs(change) => {
                if change.current.is_some_and(|current| self.hang == Hang::SaveOfCurrent(current)) {
                    self.hang = Hang::Save;
                }
                if self.hang != Hang::Save {
                    self.folder.epochs = self.folder.epochs.clone().changed(change);
                    events.push_back(Event::Log(Report::EpochsSaved));
                }
            }
            Command::Truncate { to } => {
                self.folder.truncate(to);
                let reloaded = Reloaded { tree: self.folder.tree(), sessions: BTreeMap::new() };
                events.push_back(Event::Reloaded(Box::new(reloaded)));
                events.push_back(unlimited_space());
            }
            Command::Install { source, .. } => {
                let zxid = source.info().zxid;
                self.folder.records = std::mem::take(&mut self.leaders_history);
                self.folder.truncate(zxid);
                self.folder.last = zxid;
                assert_eq!(source.info().digest, self.folder.tree().view().digest(), "the snapshot at {zxid}");
                events.extend([Event::Log(Report::Installed { zxid }), unlimited_space()]);
            }
            Command::Measure(after) => events.push_back(Event::Log(Report::Measured { after, bytes: None })),
            Command::Keep(_) | Command::Hold(_) | Command::Unload | Command::Estimate(_) => {}
            Command::Snapshot(_) | Command::EmergencySnapshot(_) | Command::Stage(_) => {}
            Command::Tick | Command::Close => panic!("a replica does not send these commands"),
        }
    }
}

const fn unlimited_space() -> Event {
    Event::Log(Report::Room(Room { admit_through: u64::MAX / 2, ..Room::UNLIMITED }))
}
