//! The `Client` handle, through which an application submits requests, waits for responses and closes the session.

use std::fmt;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::header::Xid;
use zoo_core::wire::op::OpCode;

use super::connect_string::ConnectString;
use super::connection;
use super::error::{Error, ErrorKind};
use super::event::{ConnectionState, Event};
use super::frames::{next_xid, put_request};
use super::shared::{Activity, Identity, Options, Pending, Response, Shared, State};
use super::watches::NewWatch;

/// Maximum number of requests that wait for a response. At this limit, a caller that submits another request blocks.
const PENDING_MAX: usize = 10_000;

/// How long `close` waits for the server's confirmation.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A ZooKeeper session. See the [module documentation](super) for an example.
///
/// All calls block. A background thread keeps the session alive and reconnects. Dropping the client
/// [closes](Self::close) the session.
///
/// # Errors
///
/// Match on [`Error::code`]. The variants of a call, such as `get_and_watch`, fail like the call itself.
///
/// | Code | Calls | Cause |
/// |---|---|---|
/// | `NO_NODE` | all with a path, except `exists`, `watch`, `sync` and `ephemerals` | The znode does not exist. For `create`, its parent does not. |
/// | `NODE_EXISTS` | `create` | The znode exists. |
/// | `NO_CHILDREN_FOR_EPHEMERALS` | `create` | The parent is ephemeral. |
/// | `BAD_VERSION` | `set`, `set_acl`, `delete`, `reconfig` | The version is not the expected one. |
/// | `NOT_EMPTY` | `delete` | The znode has children. |
/// | `INVALID_ACL` | `create_with`, `set_acl` | The ACL is empty or malformed. |
/// | `NO_AUTH` | reads and writes | The ACL forbids it. For `create` and `delete`, that is the parent's ACL. |
/// | `AUTH_FAILED` | `add_auth` | The server has rejected the credentials. |
/// | `QUOTA_EXCEEDED` | `create`, `set` | A hard quota of the subtree is reached. |
/// | `SYSTEM_ERROR` | writes | The server's disk or memory is full. Nothing was changed. |
/// | `NOT_READ_ONLY` | writes | The server has no leader, and serves only reads. |
/// | `CONNECTION_LOSS`, `REQUEST_TIMEOUT` | all | No response has arrived. A write may or may not have been applied. |
/// | `SESSION_EXPIRED` | all | The session has ended. Create a new client. |
///
/// A `multi` fails with the code of its first failed operation, and then changes nothing. An invalid path has no code: it
/// fails with [`ErrorKind::InvalidPath`], and nothing is sent.
pub struct Client {
    pub(super) shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

/// A handle to a pending response.
#[derive(Debug)]
pub(super) struct Ticket {
    receiver: Receiver<Response>,
    timeout: Option<Duration>,
}

impl Ticket {
    /// Blocks until the response arrives or the request fails.
    pub(super) fn wait(self) -> Response {
        match self.receiver.recv_timeout(self.timeout.unwrap_or(Duration::MAX)) {
            Ok(response) => response,
            Err(RecvTimeoutError::Timeout) => Err(ErrorCode::REQUEST_TIMEOUT.into()),
            // The sender is dropped without a response only when the background thread has ended.
            Err(RecvTimeoutError::Disconnected) => Err(ErrorCode::CONNECTION_LOSS.into()),
        }
    }
}

impl Client {
    /// Starts the background thread, and returns at once.
    pub(super) fn spawn(servers: ConnectString, options: Options, identities: Vec<Identity>) -> Result<Self, Error> {
        let shared = Arc::new(Shared::new(servers, options, identities));
        let for_thread = Arc::clone(&shared);
        let thread = thread::Builder::new()
            .name("zk-client".to_owned())
            .spawn(move || connection::run(&for_thread))
            .map_err(|error| Error::new("connect", None, ErrorKind::Thread(error.to_string())))?;
        Ok(Self { shared, thread: Mutex::new(Some(thread)) })
    }

    /// Waits until the client has a session, or until `timeout` has passed. The client always tries every server before
    /// it gives up, even if that takes longer than `timeout`.
    pub(super) fn wait_connected(&self, timeout: Duration) -> Result<(), ErrorKind> {
        // A session whose first login has failed does not count.
        let is_waiting = |state: &State| state.connection.is_alive() && !state.has_connected;
        drop(
            self.shared
                .wait_while(Some(timeout), |state| is_waiting(state) && state.credentials.session == SessionId::NONE),
        );
        let state = self.shared.wait_while(None, |state| is_waiting(state) && state.unreachable.is_empty());
        if state.has_connected { Ok(()) } else { Err(state.failure()) }
    }

    /// The state of the connection.
    pub fn state(&self) -> ConnectionState {
        self.shared.state().connection
    }

    /// The session's id, or [`SessionId::NONE`] before the first connection.
    pub fn session_id(&self) -> SessionId {
        self.shared.state().credentials.session
    }

    /// The newest transaction that a response has shown. After a [`sync`](Self::sync), that covers all earlier writes.
    pub fn last_zxid(&self) -> Zxid {
        self.shared.state().last_zxid
    }

    /// The session timeout that the server granted.
    pub fn session_timeout(&self) -> Duration {
        self.shared.state().timeout
    }

    /// Adds an identity, now and on every later connection. If the server rejects it, the client enters the final
    /// state [`ConnectionState::AuthFailed`].
    pub fn add_auth(&self, scheme: &str, credentials: impl AsRef<[u8]>) -> Result<(), Error> {
        let identity = Identity { scheme: scheme.to_owned(), credentials: credentials.as_ref().to_vec() };
        self.submit_auth(identity).and_then(Ticket::wait).map(drop).map_err(|kind| Error::new("add_auth", None, kind))
    }

    /// Closes the session, which deletes its ephemeral znodes. Waits up to 5 seconds for the server's confirmation. If
    /// the client is not connected, the session is left to time out. After this call, all requests fail with
    /// `SESSION_EXPIRED`.
    pub fn close(&self) {
        let state = self.state();
        if state.is_connected()
            && let Ok(ticket) = self.submit(OpCode::CLOSE_SESSION, None, &|_| {})
        {
            // Ignore the result, because the client closes in any case.
            let _ = Ticket { timeout: Some(CLOSE_TIMEOUT), ..ticket }.wait();
        }
        self.stop_thread();
        if state.is_alive() {
            self.shared.notify_listener(&Event::Connection(ConnectionState::Closed));
        }
    }

    /// Closes the connection and lets the session time out, as if the process had died.
    pub fn abandon(self) {
        self.stop_thread();
    }

    /// Tells the background thread to stop, and waits for it to exit. Does not wait if the thread is connecting,
    /// because a connection attempt cannot be interrupted.
    fn stop_thread(&self) {
        self.shared.end(ConnectionState::Closed);
        let is_dialing = matches!(self.shared.state().activity, Activity::Dialing);
        let handle = self.thread.lock().unwrap_or_else(PoisonError::into_inner).take();
        // A listener may drop the client on the background thread, and that thread must not join itself.
        if let Some(handle) = handle.filter(|handle| !is_dialing && handle.thread().id() != thread::current().id()) {
            let _ = handle.join();
        }
    }

    fn submit_auth(&self, identity: Identity) -> Result<Ticket, ErrorKind> {
        let (caller, receiver) = mpsc::channel();
        let mut frame = Vec::new();
        identity.put_request(&mut frame);
        let mut writer = self.shared.writer();
        let mut state = self.shared.state();
        if !state.connection.is_alive() {
            return Err(state.failure());
        }
        state.identities.push(identity);
        state.pending_auths.push_back(Some(caller));
        drop(state);
        // While the client is disconnected, there is no writer. The client then sends this identity on its next
        // connection, together with all its other identities.
        if let Some(writer) = writer.as_mut() {
            writer.send(&frame);
        }
        Ok(Ticket { receiver, timeout: self.shared.options.request_timeout })
    }

    /// Sends a request, or queues it until there is a connection.
    pub(super) fn submit(
        &self,
        op: OpCode,
        watch: Option<NewWatch>,
        encode: &dyn Fn(&mut Vec<u8>),
    ) -> Result<Ticket, ErrorKind> {
        let (caller, receiver) = mpsc::channel();
        let is_full = |state: &State| state.pending.len() >= PENDING_MAX;
        let (mut writer, mut state) = loop {
            // Wait until the queue has space. Do not hold the writer lock: the background thread needs it to reconnect.
            drop(self.shared.wait_while(None, is_full));
            let writer = self.shared.writer();
            let state = self.shared.state();
            if !is_full(&state) {
                break (writer, state);
            }
        };
        if !state.connection.is_alive() || state.is_closing {
            return Err(state.failure());
        }
        // Set `is_closing` before sending. The server disconnects after it has answered closeSession, and that
        // disconnect must not be reported as a connection loss.
        state.is_closing = op == OpCode::CLOSE_SESSION;
        state.last_xid = next_xid(state.last_xid);
        let xid = Xid(state.last_xid);
        let mut frame = Vec::new();
        put_request(&mut frame, xid, op, encode);
        state.pending.push_back(Pending { xid, op, watch, caller });
        match writer.as_mut() {
            Some(writer) => {
                drop(state);
                writer.send(&frame);
            }
            None => state.unsent.extend_from_slice(&frame),
        }
        Ok(Ticket { receiver, timeout: self.shared.options.request_timeout })
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("session_id", &self.session_id())
            .field("state", &self.state())
            .finish_non_exhaustive()
    }
}
