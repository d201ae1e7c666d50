//! A complete server. Its parts start in dependency order and stop in reverse order.
//!
//! ```text
//!  start:  lock ▶ ports ▶ data (plan, recovery) ▶ listening ▶ log thread ▶ replica ▶ shards ▶ acceptor ▶ archiver
//!  stop:   acceptor ▶ replica drains ▶ log records its durable end ▶ shards flush responses ▶ archiver
//! ```

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use futures_lite::future::zip;
use thiserror::Error;
use zoo_core::pipeline::TXN_OVERHEAD_BYTES;
use zoo_core::replica::message::Condition;
use zoo_core::replica::{self, MemoryReport, Now, Replica};
use zoo_core::storage::StorageError;
use zoo_core::storage::disk::BLOCK_LEN;
use zoo_core::storage::engine::{LogCore, RECORD_LEN_MAX};
use zoo_core::storage::log::format::SEGMENT_LEN_MAX;
use zoo_core::storage::recovery::Recovered;
use zoo_core::storage::startup::Standing;

use crate::datadir::{self, Finished, Folder, Opened, Timing, Upkeep};
use crate::os::executor::backend::BackendError;
use crate::os::executor::inbox::{self, Receiver, Sender};
use crate::os::executor::{self, Alarm, JoinHandle, spawn_local, spin};
use crate::os::net::listener::{BindError, HeldPort, Listener};
use crate::os::process::limits;
use crate::os::process::memory::{self, Memory, Usage};
use crate::os::{clock, process};

use super::acceptor::{ClientAddresses, Limits, PortKinds, PortManager};
use super::archiver::{ArchiverThread, Exchange};
use super::inspector::Inspector;
use super::log_thread::{self, Ended, Reporter};
use super::messages::{LogCommand, LogMessage, ToReplicaInbox};
use super::options::{ConfigStore, EnsembleOptions, Options};
use super::peers;
use super::replica_loop::{self, EnsembleWiring, Wiring};
use super::shard::{self, PortKind, SharedState, ToShardInbox};
use crate::monitor::busy::BusyTimes;
use crate::monitor::disk_monitor::{DiskActivity, SlowOperations};
use crate::monitor::health_monitor::{HealthMonitor, Setup};
use crate::monitor::meters::Recovery;
use crate::monitor::space_monitor::SpaceMonitor;

/// The number of messages that a shard's inbox can hold. The limit can be low, because each message carries a whole
/// batch.
const SHARD_INBOX_MAX: usize = 1024;

/// Capacity of the replica's inbox.
const REPLICA_INBOX_MAX: usize = 1024;

/// Maximum number of queued requests to change a listening port. Each request comes from a reconfiguration.
const PORT_MANAGER_INBOX_MAX: usize = 64;

/// Capacity of the log thread's inbox, which must never fill up. The log thread blocks when the replica's inbox is
/// full. If the replica could also block on the log thread's inbox, the two could deadlock.
///
/// The inbox is sized for the worst case, in which the disk hangs. A follower then keeps adding one batch per turn of
/// its event loop. So does a leader whose followers form a quorum without it.
///
/// The number of these batches is still bounded. The replica sends a batch only after the log has granted disk space
/// for it. The log grants at most two segments, and each batch uses at least one disk block. So the inbox needs one
/// slot for each block of two segments.
///
/// The extra 1024 slots are for the few other commands. Unused slots take no memory.
const LOG_INBOX_MAX: usize = 2 * (SEGMENT_LEN_MAX as usize / BLOCK_LEN) + 1024;

/// The scheduler's time slices for threads that share a core. If a thread wakes up and has a shorter slice than the
/// running thread, it runs at once. The slices therefore act as priorities.
///
/// The log thread has the highest priority, because all other work waits for the disk. A shard has the second highest,
/// because a client is waiting for it. The replica has the lowest, because it has already handed over its work when the
/// other two wake up.
const LOG_TIME_SLICE: Duration = limits::TIME_SLICE_MIN;
const SHARD_TIME_SLICE: Duration = Duration::from_micros(200);
const REPLICA_TIME_SLICE: Duration = Duration::from_micros(300);

/// Why a server did not start.
#[derive(Debug, Error)]
pub enum StartError {
    /// A port could not be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The data directory could not be opened or recovered.
    #[error(transparent)]
    Data(#[from] datadir::Error),
    /// An executor could not be started.
    #[error(transparent)]
    Executor(#[from] BackendError),
    /// A thread could not be started.
    #[error("a thread could not be started: {0}")]
    Thread(std::io::Error),
}

/// Whether a server runs alone in its process, or is embedded in another program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hosting {
    /// The process runs this one server until it exits.
    Dedicated,
    /// The process may start and stop many servers, so each server uses few resources. The replica shares the first
    /// shard's executor.
    Embedded,
}

/// A running server. If dropped, it keeps running until the process exits. [`Server::stop`] shuts it down cleanly.
pub struct Server {
    address: SocketAddr,
    secure_address: Option<SocketAddr>,
    refuses_direct: bool,
    shared: Arc<SharedState>,
    to_replica: Sender<ToReplicaInbox>,
    to_shards: Arc<[Sender<ToShardInbox>]>,
    has_failed: Arc<AtomicBool>,
    log: thread::JoinHandle<Ended>,
    /// The executors of the replica and the shards.
    executors: Vec<JoinHandle>,
    archiver: Option<ArchiverThread>,
    restored: Option<Finished>,
}

/// Why a server stopped unexpectedly.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ServerFailed {
    /// The disk failed. The error was logged, and acknowledged writes are recovered on restart.
    #[error("disk failure: {0}")]
    Disk(StorageError),
    /// A server thread panicked, which is a bug.
    #[error("the thread {0} panicked, please report this bug")]
    Panicked(String),
}

/// A listener and the kind of connections that it accepts.
type OpenPort = (Listener, PortKind);

/// A server's ports while it opens its data.
struct HeldPorts {
    plain: Option<HeldPort>,
    secure: Option<HeldPort>,
    election: Vec<HeldPort>,
}

impl HeldPorts {
    fn bind(options: &Options) -> Result<Self, BindError> {
        assert!(options.secure_listen.is_none() || options.shard.tls.is_some(), "a TLS port needs TLS options");
        let bind =
            |address: Option<_>| address.map(|address| HeldPort::bind(address, options.listen_backlog)).transpose();
        let (plain, secure) = (bind(options.listen)?, bind(options.secure_listen)?);
        let election = options.ensemble.as_ref().map_or(Ok(Vec::new()), |it| peers::open_election_port(&it.peers))?;
        Ok(Self { plain, secure, election })
    }

    fn listen(self, options: &Options) -> Result<OpenPorts, BindError> {
        let kinds = [plain_kind(options), PortKind::Secure];
        let listeners = [self.plain.map(HeldPort::listen).transpose()?, self.secure.map(HeldPort::listen).transpose()?];
        Ok(OpenPorts {
            addresses: listeners.each_ref().map(|listener| listener.as_ref().map(Listener::local_addr)),
            clients: listeners.into_iter().zip(kinds).filter_map(|(listener, kind)| Some((listener?, kind))).collect(),
            election: self.election.into_iter().map(HeldPort::listen).collect::<Result<_, _>>()?,
        })
    }
}

/// What `clientPort` accepts.
fn plain_kind(options: &Options) -> PortKind {
    if options.shard.tls.as_ref().is_some_and(|tls| tls.port_unification) { PortKind::Unified } else { PortKind::Plain }
}

struct OpenPorts {
    /// The plaintext address and the TLS address.
    addresses: [Option<SocketAddr>; 2],
    clients: Vec<OpenPort>,
    election: Vec<Listener>,
}

/// Makes the limits on log records, transactions and proposals agree with each other.
fn align_lengths(options: &mut Options) {
    let record_len_max = options.storage.record_len_max.min(RECORD_LEN_MAX);
    let txn_bytes_max = &mut options.pipeline.txn_bytes_max;
    *txn_bytes_max = record_len_max.saturating_sub(TXN_OVERHEAD_BYTES).min(*txn_bytes_max);
    if let Some(ensemble) = &mut options.ensemble {
        // A leader's proposal must fit into one log record.
        let bytes_max = &mut ensemble.replica.packet_bytes_max;
        *bytes_max = record_len_max.min(*bytes_max);
    }
}

/// The parts that only an ensemble member has.
struct MemberParts {
    replica: replica::EnsembleOptions,
    wiring: EnsembleWiring,
    config_store: Option<Arc<dyn ConfigStore>>,
}

/// Takes the ensemble options out of `options`. Returns `None` for a standalone server.
fn take_member_parts(
    options: &mut Options,
    election_port: Vec<Listener>,
    port_manager: Sender<ClientAddresses>,
) -> Option<MemberParts> {
    let EnsembleOptions { mut replica, peers, config_store } = options.ensemble.take()?;
    replica.data_folders = vec![options.snapshot_folder.clone(), options.log_folder.clone()];
    replica.data_folders.dedup();
    let wiring = EnsembleWiring { peers, election_port, port_manager };
    Some(MemberParts { replica, wiring, config_store })
}

fn prepare_limits() {
    if memory::resident().is_none() {
        tracing::warn!(
            target: "server",
            "cannot read /proc/self/statm, so the server cannot guard its memory and may be killed at its limit; mount /proc"
        );
    }
    if let Err(error) = limits::raise_open_files() {
        tracing::warn!(
            target: "server",
            %error,
            "cannot raise the open file limit; connections may fail under load; raise ulimit -n and restart"
        );
    }
}

fn build_replica(
    options: &Options,
    ensemble: Option<replica::EnsembleOptions>,
    recovered: Recovered,
    standing: Standing,
    Usage { used, limit }: Usage,
) -> Replica {
    let now = Now { instant: clock::now(), wall: clock::wall() };
    let shard = &options.shard.core;
    let setup = replica::Setup {
        options: replica::Options {
            tick_period: shard.tick_period(),
            drain_timeout: shard.drain_timeout,
            ..options.replica.clone()
        },
        pipeline: options.pipeline.clone(),
        ensemble,
        server_id: options.server_id,
        tick_ms: shard.tick_ms,
        session_key: options.session_keys.then(process::random_bytes),
    };
    let mut replica = setup.start(recovered, standing, now);
    replica.report_memory(now, MemoryReport { used, limit });
    warn_of_quota(&replica.condition());
    replica
}

/// Otherwise the operator would learn of this only from a refused write.
fn warn_of_quota(condition: &Condition) {
    let Condition { tree_bytes, memory_quota: quota_bytes, .. } = *condition;
    if tree_bytes >= quota_bytes {
        tracing::warn!(
            target: "storage",
            tree_bytes, quota_bytes,
            "the loaded tree fills its memory quota, which stops writes that add data; delete znodes, or raise the \
             memory limit"
        );
    }
}

fn shared_state(options: &Options, replica: &Replica, usage: Usage) -> SharedState {
    let shared = SharedState {
        connections_max: options.connections_max.into(),
        busy_times: Arc::new(BusyTimes::new(options.cores.replica_joins_shard)),
        ..SharedState::new(options.cores.shards.len(), replica.published_version())
    };
    for limit in &options.shard.core.limits {
        shared.core.limits.set(limit.clone()).expect("the configuration has checked the number of limits");
    }
    shared.report_memory(usage);
    shared
}

/// The sending ends of all threads' inboxes.
#[derive(Clone)]
struct Senders {
    log: Sender<LogCommand>,
    replica: Sender<ToReplicaInbox>,
    shards: Vec<Sender<ToShardInbox>>,
    has_failed: Arc<AtomicBool>,
}

/// The receiving ends of [`Senders`].
struct Inboxes {
    log: Receiver<LogCommand>,
    replica: Receiver<ToReplicaInbox>,
    shards: Vec<Receiver<ToShardInbox>>,
}

impl Senders {
    fn new(shard_count: usize) -> (Self, Inboxes) {
        let (log, log_inbox) = inbox::channel(LOG_INBOX_MAX);
        let (replica, replica_inbox) = inbox::channel(REPLICA_INBOX_MAX);
        let (shards, shard_inboxes) = (0..shard_count).map(|_| inbox::channel(SHARD_INBOX_MAX)).unzip();
        let inboxes = Inboxes { log: log_inbox, replica: replica_inbox, shards: shard_inboxes };
        (Self { log, replica, shards, has_failed: Arc::default() }, inboxes)
    }

    /// Stops all threads because one has failed. If the other threads kept running, the server would accept connections
    /// and never respond.
    fn abort(&self) {
        self.has_failed.store(true, Ordering::SeqCst);
        self.log.close();
        self.replica.close();
        self.shards.iter().for_each(Sender::close);
    }

    /// Returns an alarm that aborts the server if a thread panics.
    fn alarm(&self) -> Alarm {
        let senders = self.clone();
        Alarm::new(move || senders.abort())
    }
}

/// The state that the log thread takes over.
struct LogParts {
    folder: Folder,
    core: LogCore,
    upkeep: Upkeep,
    config_store: Option<Arc<dyn ConfigStore>>,
    inbox: Receiver<LogCommand>,
    activity: Arc<DiskActivity>,
    archiver: Option<Arc<Exchange>>,
    busy_times: Arc<BusyTimes>,
}

fn spawn_log(options: &Options, parts: LogParts, senders: &Senders) -> Result<thread::JoinHandle<Ended>, StartError> {
    let LogParts { folder, core, upkeep, config_store, mut inbox, activity, archiver, busy_times } = parts;
    inbox.attach_doorbell(&folder.doorbell);
    let (reports, has_failed, alarm) = (senders.replica.clone(), senders.has_failed.clone(), senders.alarm());
    let (disk, settings, sync_warning) = (folder.disk, options.data_dir().recovery, options.sync_warning);
    let space = SpaceMonitor::default();
    let may_poll = options.cores.may_poll_on(options.cores.log);
    limits::spawn_thread("zoo-log", options.cores.log, move || {
        let _guard = alarm.guard();
        limits::request_time_slice(LOG_TIME_SLICE);
        spin::allow(may_poll);
        let slow = SlowOperations::new(sync_warning, &activity);
        let reporter =
            Reporter { to_replica: &reports, slow, space, upkeep, archiver, activity: &activity, busy_times };
        let ended = log_thread::run(disk, core, &settings, config_store.as_deref(), inbox, reporter);
        if matches!(ended, Ended::Failed(_)) {
            has_failed.store(true, Ordering::SeqCst);
            let _ = reports.send_blocking(ToReplicaInbox::Log(LogMessage::Failed));
        }
        ended
    })
    .map_err(StartError::Thread)
}

/// The state that startup hands over to the executors of the replica and the shards.
struct ExecutorParts {
    replica: Replica,
    replica_inbox: Receiver<ToReplicaInbox>,
    wiring: Wiring,
    shard_inboxes: Vec<Receiver<ToShardInbox>>,
    ports: Vec<OpenPort>,
    port_manager_inbox: Receiver<ClientAddresses>,
}

/// Starts the replica and the shards. Adds each executor to `started`, so that the caller can stop them if a later one
/// fails to start.
fn spawn_executors(
    options: Options,
    parts: ExecutorParts,
    senders: &Senders,
    started: &mut Vec<JoinHandle>,
) -> Result<(), StartError> {
    let ExecutorParts { replica, replica_inbox, wiring, shard_inboxes, ports, port_manager_inbox } = parts;
    let (cores, kinds) =
        (&options.cores, PortKinds { plain: plain_kind(&options), has_tls: options.shard.tls.is_some() });
    let executor_options = |time_slice, core| executor::Options {
        io: options.io,
        time_slice,
        may_poll: cores.may_poll_on(core),
        alarm: Some(senders.alarm()),
        // Embedding and `restore` start servers repeatedly, and a dropped executor would leak a descriptor.
        is_pooled: true,
        ..executor::Options::default()
    };
    let (serving_state, version, shared) =
        (replica.serving_state(), replica.published_version().clone(), wiring.shared.clone());
    let replica = move || replica_loop::run(replica, replica_inbox, wiring);
    // If the first shard and the replica share a core, they also share an executor. Their messages then need no thread
    // wake-up.
    let mut with_shard = None;
    if cores.replica_joins_shard {
        with_shard = Some(replica);
    } else {
        let options = executor_options(REPLICA_TIME_SLICE, cores.replica);
        started.push(executor::spawn("zoo-replica", cores.replica, options, replica)?);
    }

    let shard_options = Arc::new(options.shard);
    let limits = Limits {
        per_address: options.connections_per_address_max,
        files: limits::open_files().map_or(u64::MAX, |limit| limit.soft),
    };
    let mut ports = Some((ports, port_manager_inbox));
    let backlog = options.listen_backlog;
    for (number, (core, inbox)) in cores.shards.iter().zip(shard_inboxes).enumerate() {
        let number = u8::try_from(number).expect("there are at most 256 shards");
        let (shard_options, shared, version) = (shard_options.clone(), shared.clone(), version.clone());
        let (to_replica, to_shards) = (senders.replica.clone(), senders.shards.clone());
        // The first shard accepts connections for all shards.
        let ports = ports.take();
        let replica = with_shard.take();
        let run = move || async move {
            if let Some((ports, port_manager_inbox)) = ports {
                let mut port_manager = PortManager::new(limits, backlog, kinds, shared.clone(), to_shards.clone());
                ports.into_iter().for_each(|(listener, port_kind)| port_manager.open(listener, port_kind));
                spawn_local(port_manager.apply_changes(port_manager_inbox));
            }
            let inbox = (to_shards[usize::from(number)].clone(), inbox);
            let start = (serving_state, version);
            let shard = shard::run(number, shard_options, shared, start, inbox, to_replica, replica.is_none());
            match replica {
                // Run the replica and the shard in one task, which ends only when both have finished. With separate
                // tasks, the executor would stop when the shard exits. The replica could then be dropped before it has
                // notified the other threads.
                Some(replica) => drop(zip(replica(), shard).await),
                None => shard.await,
            }
        };
        let options = executor_options(SHARD_TIME_SLICE, *core);
        started.push(executor::spawn(&format!("zoo-shard-{number}"), *core, options, run)?);
    }
    Ok(())
}

impl Server {
    /// Recovers the stored data and starts serving.
    ///
    /// # Errors
    /// The error names the problem, its location and the remedy. A failed start leaves no thread running, no port open
    /// and no lock held.
    pub fn start(options: Options) -> Result<Self, StartError> {
        Self::start_hosted(options, Hosting::Dedicated)
    }

    /// Like [`Server::start`], but `hosting` says whether the server has its own process or is embedded in another
    /// program.
    pub(super) fn start_hosted(mut options: Options, hosting: Hosting) -> Result<Self, StartError> {
        prepare_limits();
        align_lengths(&mut options);
        options.cores.replica_joins_shard |= hosting == Hosting::Embedded;
        let memory = Memory::find();
        options.fit_into(memory.limit());
        let data_dir = options.data_dir();
        let (locked, held) = (data_dir.lock()?, HeldPorts::bind(&options)?);
        let Opened { folder, recovered, core, timing, standing, upkeep, restored } = locked.open()?;
        let Timing { took, snapshot_took, log_took } = timing;
        let recovery = Recovery { took, snapshot_took, log_took, transactions: recovered.transactions };
        let refuses_direct = folder.refuses_direct;

        let OpenPorts { addresses: [address, secure_address], clients: ports, election } = held.listen(&options)?;
        let info = Arc::make_mut(&mut options.shard.info);
        info.client_port = address.map_or(0, |address| address.port());
        info.about.conf.secure_client_port = secure_address.map_or(-1, |address| address.port().into());
        let (to_port_manager, port_manager_inbox) = inbox::channel(PORT_MANAGER_INBOX_MAX);
        let (member, ensemble, config_store) = match take_member_parts(&mut options, election, to_port_manager) {
            Some(parts) => (Some(parts.replica), Some(parts.wiring), parts.config_store),
            None => (None, None, None),
        };

        let (init_limit, lease) =
            member.as_ref().map(|member| (member.zab.init_limit, member.zab.lease())).unwrap_or_default();
        let replica = build_replica(&options, member, recovered, standing, memory.usage());
        let (senders, inboxes) = Senders::new(options.cores.shards.len());
        let disk_activity = Arc::new(DiskActivity::of(&options.log_folder, &options.snapshot_folder));
        let archiver = Exchange::new(&options, &replica);
        let (credentials, shards) = (options.credentials.clone(), options.cores.shards.len());
        let setup = Setup { credentials, id: options.server_id, shards, io: options.io, init_limit, lease };
        let health_monitor =
            HealthMonitor::new(&options.shard.core, setup, replica.condition(), disk_activity.clone(), clock::now());
        let shared = shared_state(&options, &replica, memory.usage());
        let (inbox, activity, busy_times) = (inboxes.log, disk_activity.clone(), shared.busy_times.clone());
        let log_parts =
            LogParts { folder, core, upkeep, config_store, inbox, activity, archiver: archiver.clone(), busy_times };
        let mut server = Self {
            address: address.or(secure_address).expect("a server has a client port"),
            secure_address,
            refuses_direct,
            shared: Arc::new(SharedState { health_monitor, counters: disk_activity.counters.clone(), ..shared }),
            to_replica: senders.replica.clone(),
            to_shards: senders.shards.as_slice().into(),
            has_failed: senders.has_failed.clone(),
            log: spawn_log(&options, log_parts, &senders)?,
            executors: Vec::new(),
            archiver: None,
            restored,
        };

        let wiring = Wiring {
            shards: senders.shards.clone(),
            shared: server.shared.clone(),
            log: senders.log.clone(),
            tick: options.shard.core.tick_period(),
            recovery,
            ensemble,
            disk_activity,
            sync_warning: options.sync_warning,
            memory,
            audit: options.audit.take(),
            archiver: archiver.clone(),
            has_own_thread: !options.cores.replica_joins_shard,
        };
        let (replica_inbox, shard_inboxes) = (inboxes.replica, inboxes.shards);
        let parts = ExecutorParts { replica, replica_inbox, wiring, shard_inboxes, ports, port_manager_inbox };
        let spawned = spawn_executors(options, parts, &senders, &mut server.executors);
        if let Err(error) = spawned.and_then(|()| server.spawn_archiver(archiver)) {
            senders.abort();
            // Ignore the result of `wait`: any failure that it reports is a consequence of `error`.
            let _ = server.wait();
            return Err(error);
        }
        Ok(server)
    }

    fn spawn_archiver(&mut self, exchange: Option<Arc<Exchange>>) -> Result<(), StartError> {
        let spawn = |exchange| ArchiverThread::spawn(exchange, self.inspector());
        self.archiver = exchange.map(spawn).transpose().map_err(StartError::Thread)?;
        Ok(())
    }

    /// The plaintext listen address, or the TLS address if there is no plaintext port.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The TLS listen address (`secureClientPort`).
    pub fn secure_address(&self) -> Option<SocketAddr> {
        self.secure_address
    }

    /// How the staged restore has ended that this start has found, if any.
    pub fn restored(&self) -> Option<&Finished> {
        self.restored.as_ref()
    }

    /// Whether the server uses the page cache only because the file system refuses `O_DIRECT`.
    pub fn refuses_direct(&self) -> bool {
        self.refuses_direct
    }

    /// Returns a handle that reports the server's status to other threads.
    pub fn inspector(&self) -> Inspector {
        Inspector::new(self.to_shards.clone(), self.to_replica.clone(), self.shared.clone())
    }

    /// Returns a function that starts a clean shutdown from any thread. The server finishes the accepted requests, and
    /// then [`Server::wait`] returns.
    pub fn stopper(&self) -> impl Fn() + Send + Sync + 'static {
        let (shared, to_replica) = (self.shared.clone(), self.to_replica.clone());
        move || {
            shared.is_stopping.store(true, Ordering::Relaxed);
            // If the replica is gone, the server is already stopping.
            let _ = to_replica.send_blocking(ToReplicaInbox::Stop);
        }
    }

    /// Whether the server is stopping or one of its threads has exited. If so, [`Server::wait`] returns soon.
    pub fn has_ended(&self) -> bool {
        self.has_failed.load(Ordering::SeqCst)
            || self.shared.is_stopping.load(Ordering::Relaxed)
            || self.log.is_finished()
            || self.executors.iter().any(JoinHandle::is_finished)
    }

    /// Waits until the server has ended.
    ///
    /// # Errors
    /// If the server stopped because of a disk failure or a panic.
    pub fn wait(self) -> Result<(), ServerFailed> {
        let log = self.log.join();
        let mut panicked = None;
        for executor in self.executors {
            if let Err(executor::Panicked { name }) = executor.join() {
                panicked.get_or_insert(name);
            }
        }
        self.archiver.into_iter().for_each(ArchiverThread::finish);
        match (panicked, log) {
            (Some(name), _) => Err(ServerFailed::Panicked(name)),
            (None, Err(_)) => Err(ServerFailed::Panicked("zoo-log".to_owned())),
            (None, Ok(Ended::Failed(error))) => Err(ServerFailed::Disk(error)),
            (None, Ok(Ended::Closed)) => Ok(()),
        }
    }

    /// Lets tests send the replica messages that no shard would send.
    #[cfg(test)]
    pub(super) fn replica_inbox(&self) -> &Sender<ToReplicaInbox> {
        &self.to_replica
    }

    /// Shuts down cleanly and waits until the server has stopped.
    ///
    /// # Panics
    /// If a thread of the server has panicked.
    pub fn stop(self) {
        self.stopper()();
        self.finish();
    }

    /// Simulates a power failure: pending work is abandoned, and nothing more is made durable.
    ///
    /// # Panics
    /// If a thread of the server has panicked.
    pub fn crash(mut self) {
        self.archiver = None;
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        let _ = self.to_replica.send_blocking(ToReplicaInbox::Crash);
        self.finish();
    }

    /// Waits for the end, and passes the panic of a server thread on. A test would otherwise miss it.
    fn finish(self) {
        match self.wait() {
            Err(error @ ServerFailed::Panicked(_)) if !thread::panicking() => panic!("{error}"),
            Err(error) => tracing::error!(target: "server", %error, "the server did not shut down cleanly"),
            Ok(()) => {}
        }
    }
}
