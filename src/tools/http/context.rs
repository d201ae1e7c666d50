//! The state that all HTTP handlers share. The handlers also query the server's status through this module, which
//! limits the rate of those queries.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tokio::sync::Mutex as Queue;
use tokio::time::{sleep, timeout};
use zoo_runtime::admin::metrics::{Counter, Measure, Metrics};
use zoo_runtime::admin::{self, FourLetterCommand};
use zoo_runtime::monitor::{Inspection, StatusReports};
use zoo_runtime::os::clock;
use zoo_runtime::server::inspector::{Inspector, Unavailable};

use super::budget::Budget;
use super::command_state::CommandState;
use super::console_state::ConsoleState;
use super::exporter::Exporter;
use super::options::Options;

/// How long a status query may wait in the queue for earlier queries to finish.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the server may take to report its status.
const GATHER_TIMEOUT: Duration = Duration::from_secs(10);

/// After a status query, the next query of the same kind must wait. The pause is the previous query's duration
/// multiplied by this factor. Even a flood of HTTP requests therefore uses only a small share of the shards' and the
/// replica's time.
const PAUSE_FACTOR: u32 = 4;

/// The longest pause between two status queries of the same kind. On a busy server, even a cheap query takes a long
/// time, because it waits for other work. Without this limit, a needlessly long pause would follow such a query.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// The longest pause after a query that lists connections, sessions or watches. Such a query can keep the shards busy
/// for a long time, so it may need a longer pause than `PAUSE_MAX` allows.
const LISTING_PAUSE_MAX: Duration = Duration::from_secs(1);

/// The state that all handlers share.
pub(super) struct Context {
    /// The connections that wait to begin a TLS handshake.
    pub(super) handshakes: Queue<()>,
    /// The connections that wait for their peer's name. Only one asks, so slow DNS occupies only one worker.
    pub(super) lookups: Arc<Queue<()>>,
    pub(super) exporter: Exporter,
    pub(super) options: Options,
    pub(super) budget: Budget,
    pub(super) console: ConsoleState,
    pub(super) commands: CommandState,
    /// The admin port's address and a mark of this process, as JSON. The client ports give it in `admp`, and the admin
    /// port in `/admp`. If the two are equal, a command knows that it has reached both ports of one server.
    pub(super) admin_port: OnceLock<serde_json::Value>,
    /// The metrics that the HTTP interfaces record. The server reports them together with its other metrics.
    metrics: Arc<Mutex<Metrics>>,
    inspector: Mutex<Option<Inspector>>,
    /// One queue for each kind of query, so that a flood of one kind does not delay the others.
    queues: Mutex<Vec<(FourLetterCommand, Arc<Queue<()>>)>>,
    /// An additional queue, shared by all queries that list connections, sessions or watches. It lets only one such
    /// query at a time use memory and a worker thread.
    listings: Arc<Queue<()>>,
}

impl Context {
    pub(super) fn new(options: Options) -> Self {
        Self {
            handshakes: Queue::default(),
            lookups: Arc::default(),
            exporter: Exporter::new(options.exports_process, options.credentials.clone()),
            options,
            budget: Budget::default(),
            console: ConsoleState::default(),
            commands: CommandState::default(),
            admin_port: OnceLock::new(),
            metrics: Arc::default(),
            inspector: Mutex::default(),
            queues: Mutex::default(),
            listings: Arc::default(),
        }
    }

    pub(super) fn attach(&self, inspector: Inspector) {
        inspector.include_metrics(self.metrics.clone());
        if let Some(response) = self.admin_port.get() {
            inspector.publish_admin_port(response);
        }
        *self.inspector.lock().unwrap_or_else(PoisonError::into_inner) = Some(inspector);
    }

    pub(super) fn detach(&self) {
        *self.inspector.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    pub(super) fn count(&self, counter: Counter) {
        self.metrics.lock().unwrap_or_else(PoisonError::into_inner).add(counter, 1);
    }

    pub(super) fn record(&self, measure: Measure, took: Duration) {
        self.metrics.lock().unwrap_or_else(PoisonError::into_inner).record(measure, took.as_micros() as u64);
    }

    /// The handle of the server, once it has started.
    pub(super) fn inspector(&self) -> Result<Inspector, Unavailable> {
        self.inspector.lock().unwrap_or_else(PoisonError::into_inner).clone().ok_or(Unavailable::Starting)
    }

    /// Like [`Self::gather`], for a caller that needs no list of connections, sessions or watches.
    pub(super) async fn inspect<T: Send + 'static>(
        &self,
        command: FourLetterCommand,
        render: impl FnOnce(Inspection) -> T + Send + 'static,
    ) -> Result<T, Unavailable> {
        self.gather(command, |reports| render(reports.finish())).await
    }

    /// Collects the status that `command` needs, and passes it to `render`. The status is always fresh: it never dates
    /// from before this call. `render` runs on a worker thread, so it may block or be slow.
    ///
    /// Calls with the same `command` run one at a time, with a pause between them. This bounds their memory and CPU
    /// use.
    pub(super) async fn gather<T: Send + 'static>(
        &self,
        command: FourLetterCommand,
        render: impl FnOnce(StatusReports) -> T + Send + 'static,
    ) -> Result<T, Unavailable> {
        let (reply, answer) = tokio::sync::oneshot::channel();
        self.gather_boxed(command, Box::new(|reports| drop(reply.send(render(reports))))).await?;
        answer.await.map_err(|_| Unavailable::Failed)
    }

    /// This is not generic, because Tokio's code for two tasks would be compiled again for each caller.
    async fn gather_boxed(
        &self,
        command: FourLetterCommand,
        render: Box<dyn FnOnce(StatusReports) + Send>,
    ) -> Result<(), Unavailable> {
        let guard = async {
            let own = self.queue(command).lock_owned().await;
            (own, if is_listing(command) { Some(self.listings.clone().lock_owned().await) } else { None })
        };
        let guard = timeout(QUEUE_TIMEOUT, guard).await.map_err(|_| Unavailable::Unresponsive)?;
        let pause_max = if is_listing(command) { LISTING_PAUSE_MAX } else { PAUSE_MAX };
        let inspector = self.inspector()?;
        let (reply, answer) = tokio::sync::oneshot::channel();
        // Do the work in a separate task, which holds the queue's lock (`guard`) until the pause has ended. If `gather`
        // held the lock itself, an HTTP client that disconnects would cancel `gather` and release the lock early. The
        // next call would then start without the pause.
        tokio::spawn(async move {
            let begun = clock::now();
            let reports = timeout(GATHER_TIMEOUT, inspector.gather(command)).await;
            let pause = sleep((clock::now().since(begun) * PAUSE_FACTOR).min(pause_max));
            let result = match reports.unwrap_or(Err(Unavailable::Unresponsive)) {
                Ok(reports) => tokio::task::spawn_blocking(|| render(reports)).await.map_err(|_| Unavailable::Failed),
                Err(reason) => Err(reason),
            };
            // Ignore the result: the send fails only if the client has disconnected.
            let _ = reply.send(result);
            pause.await;
            drop(guard);
        });
        answer.await.unwrap_or(Err(Unavailable::Stopping))
    }

    fn queue(&self, command: FourLetterCommand) -> Arc<Queue<()>> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, queue)) = queues.iter().find(|(known, _)| *known == command) {
            return Arc::clone(queue);
        }
        let queue = Arc::default();
        queues.push((command, Arc::clone(&queue)));
        queue
    }
}

/// Whether the response grows with the number of connections, sessions or watches.
fn is_listing(command: FourLetterCommand) -> bool {
    let needs = admin::needs(command);
    needs.connections || needs.sessions || needs.watches
}
