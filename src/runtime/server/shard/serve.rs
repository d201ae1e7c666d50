//! The tasks that serve a connection. The reader task runs as long as the connection is open. The writer task runs only
//! while some output cannot be sent at once, for example because the client reads slowly.

use std::future::poll_fn;
use std::io::ErrorKind;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::FutureExt;
use zoo_core::time::Instant;
use zoo_core::wire::op::OpCode;

use crate::admin::metrics::Counter;
use crate::rt::clock;
use crate::rt::executor::{detect_wait, spawn_local, timeout, yield_now};
use crate::rt::socket::Stream;

use super::connection::{Connection, OUT_MAX_BYTES, OUT_REUSE_BYTES, Phase, Queued};
use super::input_buffer::InputBuffer;
use super::{OUTGOING_PAUSE_BYTES, PortKind, Shard, State};

/// The reader's next step after it has processed its buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Flow {
    /// Read more from the socket.
    Read,
    /// Wait until an earlier request is answered, or until the client reads its responses.
    Pause,
    /// Wait for the lease to be renewed.
    AwaitLease,
    /// Wait until the next request may try its password.
    AwaitLogin,
    /// Let other tasks run before handling the rest of the buffer.
    Yield,
    /// Wait for a later cycle (see `response_scheduler.rs`). The next response may be large, and the shard has reached
    /// its limit of response bytes for this cycle.
    AwaitCycle,
    /// Wait until a helper thread has checked a Kerberos token.
    AwaitKerberos,
    /// Close the connection.
    Close,
}

impl Shard {
    /// Reads and handles requests until the connection closes.
    pub(super) async fn serve(self: Rc<Self>, slot: u32, stream: Rc<Stream>, port_kind: PortKind) {
        let mut input = InputBuffer::default();
        if port_kind == PortKind::Plain || self.accept_tls(slot, &stream, port_kind, input.tail()).await {
            self.read_loop(slot, &stream, input).await;
        }
        self.close_connection(slot, &stream, port_kind).await;
    }

    /// The read loop. A fast client may always have more data ready, so the loop yields once it has run for
    /// [`TIME_SLICE`] without waiting. Every wait resets this timer, so a client that sends one request at a time never
    /// causes an extra yield.
    async fn read_loop(self: &Rc<Self>, slot: u32, stream: &Rc<Stream>, mut input: InputBuffer) {
        let is_tls = self.state.borrow_mut().connections.get_mut(slot).is_some_and(|own| own.tls.is_some());
        let mut arrived = clock::now();
        let mut slice_end = arrived + TIME_SLICE;
        loop {
            if self.catch_up().await {
                slice_end = clock::now() + TIME_SLICE;
            }
            self.renew_lease(slice_end);
            let flow = self.handle_requests(slot, &mut input, arrived, slice_end);
            self.clone().end_turn();
            match flow {
                Flow::Close => break,
                Flow::Pause => {
                    let ((), has_waited) = detect_wait(self.pause(slot, stream, is_tls, &mut input)).await;
                    slice_end = next_time_slice(slice_end, has_waited, clock::now()).await;
                    continue;
                }
                Flow::AwaitLease => {
                    let ((), has_waited) = detect_wait(self.wait_for_lease(slot, arrived, slice_end)).await;
                    slice_end = next_time_slice(slice_end, has_waited, clock::now()).await;
                    continue;
                }
                Flow::AwaitLogin => {
                    self.wait_for_login(slot, input.len()).await;
                    slice_end = clock::now() + TIME_SLICE;
                    continue;
                }
                Flow::Yield => {
                    slice_end = next_time_slice(slice_end, false, clock::now()).await;
                    continue;
                }
                Flow::AwaitKerberos => {
                    // Boxed, so that the task of every connection stays small.
                    Box::pin(self.check_kerberos_token(slot, input.len())).await;
                    continue;
                }
                Flow::AwaitCycle => {
                    self.wait_for_admission(slot).await;
                    slice_end = clock::now() + TIME_SLICE;
                    continue;
                }
                // Yield before reading more, so that the tasks of closed connections can run and free their buffers.
                // Otherwise hundreds of open connections could each read another megabyte while those buffers are still
                // allocated.
                Flow::Read if input.buffered_bytes() > 0 && self.state.borrow().memory.awaits_freeing() => {
                    yield_now().await;
                    slice_end = clock::now() + TIME_SLICE;
                    continue;
                }
                Flow::Read => {}
            }
            input.release();
            let (read, has_waited) = detect_wait(self.read_some(slot, stream, is_tls, input.tail())).await;
            match read {
                Ok(0) => {
                    self.count_drop(slot);
                    break;
                }
                Ok(len) => arrived = self.record_input(slot, len),
                Err(error) => {
                    tracing::debug!(target: "client", peer = %stream.peer(), %error, "connection lost");
                    self.count_drop(slot);
                    break;
                }
            }
            slice_end = next_time_slice(slice_end, has_waited, arrived).await;
            if self.state.borrow().outgoing.bodies.len() > OUTGOING_PAUSE_BYTES {
                self.wait_for_send().await;
                slice_end = clock::now() + TIME_SLICE;
            }
        }
    }

    /// Waits for bytes from the client and appends them to `bytes`. Returns their number, or 0 at the end of the
    /// stream. Safe to cancel.
    async fn read_some(
        self: &Rc<Self>,
        slot: u32,
        stream: &Stream,
        is_tls: bool,
        bytes: &mut Vec<u8>,
    ) -> std::io::Result<usize> {
        if is_tls { self.read_records(slot, stream, bytes).await } else { stream.read(bytes).await }
    }

    /// Increments the counter of dropped connections. A connection does not count as dropped if the client closed its
    /// session, or if the server was already closing the connection.
    fn count_drop(&self, slot: u32) {
        let state = &mut *self.state.borrow_mut();
        let Some(connection) = state.connections.get_mut(slot) else { return };
        let is_close = |queued: &Queued| matches!(queued, Queued::Write { op: OpCode::CLOSE_SESSION, .. });
        if !matches!(connection.phase, Phase::Closing | Phase::FourLetter) && !connection.queue().iter().any(is_close) {
            state.stats.metrics.add(Counter::ConnectionsDropped, 1);
        }
    }

    /// Records that `len` bytes arrived from the client, which counts as a heartbeat. Returns the current time.
    fn record_input(&self, slot: u32, len: usize) -> Instant {
        let now = clock::now();
        let state = &mut *self.state.borrow_mut();
        state.stats.metrics.add(Counter::BytesReceived, len as u64);
        if let Some(connection) = state.connections.get_mut(slot) {
            connection.last_active = now;
        }
        now
    }

    /// Like [`Stream::read`], but for a TLS connection. Reads and decrypts records until it has some plaintext.
    async fn read_records(self: &Rc<Self>, slot: u32, stream: &Stream, bytes: &mut Vec<u8>) -> std::io::Result<usize> {
        loop {
            // Start with an empty vector, so that an idle connection holds no buffer memory.
            let mut records = Vec::new();
            let (read, has_waited) = detect_wait(stream.read(&mut records)).await;
            if read? == 0 {
                return Ok(0);
            }
            match self.decrypt_records(slot, &records, bytes) {
                None => return Ok(0),
                // The input yielded no plaintext: it was only a partial record or a TLS protocol message. The TLS layer
                // may still have a reply to send, so end the turn to flush the output.
                Some(0) => {
                    self.clone().end_turn();
                    if !has_waited {
                        // Without this yield, a client could block the shard by sending an endless stream of empty TLS
                        // records.
                        yield_now().await;
                    }
                }
                Some(len) => return Ok(len),
            }
        }
    }

    /// Waits until the paused connection can resume.
    ///
    /// A connection that is paused only because of unsent responses still reads from its socket. In that case, this
    /// function also returns after each read, even though the pause has not ended. The reads let the server see the
    /// client's pings. They also prevent a deadlock with a client that sends all its requests before it reads a
    /// response.
    async fn pause(self: &Rc<Self>, slot: u32, stream: &Stream, is_tls: bool, input: &mut InputBuffer) {
        let is_overloaded = self.state.borrow_mut().connections.get_mut(slot).is_some_and(|connection| {
            connection.set_read_ahead(input.len());
            connection.waits_for_disk()
        });
        self.wait_while(slot, |own| own.is_paused() && !own.reads_ahead()).await;
        let resumed = async {
            self.wait_while(slot, Connection::is_paused).await;
            None
        };
        let read = async { Some(self.read_some(slot, stream, is_tls, input.tail()).await) };
        let read = resumed.or(read).await;
        let is_excused = !is_overloaded || read.is_some();
        match read {
            None => {}
            Some(Ok(len @ 1..)) => _ = self.record_input(slot, len),
            // The stream has ended or the read has failed. Ignore that for now, so that the requests already received
            // are answered first. The next read will report the same result again.
            Some(_) => self.wait_while(slot, Connection::is_paused).await,
        }
        if is_excused && let Some(connection) = self.state.borrow_mut().connections.get_mut(slot) {
            connection.excused_until = clock::now();
        }
    }

    /// Waits while `is_paused` holds and the connection is not closing.
    async fn wait_while(&self, slot: u32, is_paused: impl Fn(&Connection) -> bool) {
        poll_fn(|cx| {
            let state = &mut *self.state.borrow_mut();
            match state.connections.get_mut(slot) {
                Some(connection) if connection.phase != Phase::Closing && is_paused(connection) => {
                    connection.reader = Some(cx.waker().clone());
                    Poll::Pending
                }
                _ => Poll::Ready(()),
            }
        })
        .await;
    }

    /// Waits until the outgoing batch is handed to the replica.
    async fn wait_for_send(&self) {
        let mut is_first = true;
        poll_fn(|cx| {
            let state = &mut *self.state.borrow_mut();
            if std::mem::take(&mut is_first) && state.is_sending {
                state.waiting_for_send.push(cx.waker().clone());
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }

    /// Waits for the last response to be sent, then releases the connection's resources.
    async fn close_connection(self: Rc<Self>, slot: u32, stream: &Stream, port_kind: PortKind) {
        let mut is_listing = false;
        if let Some(own) = self.state.borrow_mut().connections.get_mut(slot).filter(|own| own.phase == Phase::Closing) {
            is_listing = own.deferred.as_ref().is_some_and(|deferred| deferred.is_listing());
            // Release the queued requests now. Otherwise they would count against the shard's limits while a slow
            // client reads its output.
            own.abandon_queue();
            own.note_input_freed();
        }
        if is_listing {
            // A long listing may take long to send. If the client stops reading, it is closed like any silent client.
            self.wait_until_flushed(slot).await;
        } else {
            let _ = timeout(self.options.drain_timeout, self.wait_until_flushed(slot)).await;
        }
        while !self.state.borrow_mut().watches.drop_some(State::watcher(slot), WATCHES_AT_ONCE) {
            yield_now().await;
        }
        let is_orderly = {
            let state = &mut *self.state.borrow_mut();
            // Drop the watches again. While this task waited, reads that were queued behind writes may have run and set
            // new watches.
            state.watches.drop_watcher(State::watcher(slot));
            state.connections.remove(slot).is_some_and(|mut connection| {
                if let Some(tls) = connection.tls.as_mut().filter(|_| !connection.is_writing) {
                    // Try once to send the remaining TLS records and `close_notify`. Do not wait if the socket is full:
                    // they are not important enough.
                    let _ = stream.try_write(&tls.last_records());
                }
                state.outgoing.items.extend(connection.poll_heartbeat());
                state.waiters.forget(connection.id);
                connection.phase == Phase::Closing
            })
        };
        self.state.borrow_mut().resume_if_space(&self.options);
        self.clone().end_turn();
        self.shared.remove_connection(self.number, stream.peer().ip(), port_kind);
        if is_orderly {
            // Closing with unread input causes a TCP reset, which could overtake the last response. So close only the
            // write side, and discard input until the client closes or `LINGER` passes.
            stream.shutdown_write();
            let mut ignored = Vec::new();
            let ended = async {
                while matches!(stream.read(&mut ignored).await, Ok(1..)) {
                    ignored.clear();
                    // The client may never stop sending, and the timeout can only fire if this task yields.
                    yield_now().await;
                }
            };
            let _ = timeout(LINGER, ended).await;
        }
        stream.shutdown();
    }

    /// Waits until a closing connection has sent its last response.
    async fn wait_until_flushed(&self, slot: u32) {
        poll_fn(|cx| {
            let state = &mut *self.state.borrow_mut();
            match state.connections.get_mut(slot) {
                Some(connection)
                    if connection.phase == Phase::Closing && (connection.is_writing || connection.out_bytes() > 0) =>
                {
                    connection.reader = Some(cx.waker().clone());
                    Poll::Pending
                }
                _ => Poll::Ready(()),
            }
        })
        .await;
    }

    /// Sends a connection's output, with one system call if the kernel accepts it all.
    pub(super) fn flush(self: Rc<Self>, slot: u32) {
        let state = &mut *self.state.borrow_mut();
        let Some(connection) = state.connections.get_mut(slot) else {
            return;
        };
        connection.is_dirty = false;
        if connection.out_bytes() > OUT_MAX_BYTES {
            tracing::warn!(
                target: "client",
                peer = %connection.peer, "client does not read its responses, closing connection"
            );
            connection.abort();
            return;
        }
        if connection.is_writing {
            connection.account_buffers();
            state.shed(&self.options);
            return;
        }
        if !connection.has_unsent() {
            return;
        }
        let stream = connection.stream.clone();
        if connection.deferred.as_ref().is_some_and(|deferred| deferred.is_long()) {
            // Many watch events still have to be copied into this connection's output, so leave that to a separate
            // task. Hundreds of connections may be in this state. Copying even a few events for each of them here would
            // make this turn too long.
            connection.is_writing = true;
            connection.account_buffers();
            state.shed(&self.options);
            let shard = self.clone();
            return spawn_local(async move {
                shard.wait_to_copy().await;
                shard.write_loop(slot, stream).await;
            });
        }
        let unsent = connection.unsent(&self.options.auth, &mut state.stats);
        match stream.try_write(unsent) {
            Ok(len) if len == unsent.len() => {
                unsent.clear();
                if unsent.capacity() > OUT_REUSE_BYTES {
                    *unsent = Vec::new();
                }
                if !connection.has_unsent() {
                    Self::on_flushed(connection);
                    return;
                }
                // The socket took all the bytes, but more output remains, such as responses that are not encrypted yet.
                // The task spawned below sends the rest.
            }
            Ok(len) => drop(unsent.drain(..len)),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => {
                tracing::debug!(target: "client", peer = %connection.peer, %error, "connection lost");
                connection.abort();
                return;
            }
        }
        connection.is_writing = true;
        connection.account_buffers();
        state.shed(&self.options);
        let shard = self.clone();
        spawn_local(async move { shard.write_loop(slot, stream).await });
    }

    /// Sends all of `bytes`. While the shard cannot see the client's pings, each successful write counts as a heartbeat
    /// instead. Otherwise a live client that reads slowly could seem silent.
    ///
    /// If the shard can see the pings, a write is no heartbeat. The kernel accepts megabytes for a frozen client, which
    /// would otherwise keep its session and its locks.
    async fn write_and_touch(&self, slot: u32, stream: &Rc<Stream>, mut bytes: &[u8]) -> std::io::Result<()> {
        while !bytes.is_empty() {
            let written = stream.write(bytes).await?;
            bytes = &bytes[written..];
            let connections = &mut self.state.borrow_mut().connections;
            let connection = connections.get_mut(slot).filter(|own| Rc::ptr_eq(&own.stream, stream));
            if let Some(connection) = connection.filter(|own| own.misses_pings()) {
                connection.last_active = clock::now();
            }
        }
        Ok(())
    }

    /// Called when all output has been written to the socket. The reader task then continues to read, or closes the
    /// connection if its phase is `Closing`.
    pub(super) fn on_flushed(connection: &mut Connection) {
        if connection.phase != Phase::Closing {
            connection.resume();
        } else if connection.stream.is_being_read() {
            // The reader task must close the connection, but it is waiting for input. After `closeSession`, the client
            // may never send any, so interrupt the read. The task then removes the connection and its watches before
            // the client sees the socket close.
            connection.stream.shutdown_read();
        } else {
            connection.wake_reader();
        }
    }

    /// The writer task: sends the remaining output as the client reads it.
    async fn write_loop(self: Rc<Self>, slot: u32, stream: Rc<Stream>) {
        loop {
            let (bytes, has_deferred) = {
                let state = &mut *self.state.borrow_mut();
                let Some(connection) = state.connections.get_mut(slot).filter(|own| Rc::ptr_eq(&own.stream, &stream))
                else {
                    return;
                };
                connection.in_writer = 0;
                if !connection.has_unsent() {
                    connection.is_writing = false;
                    connection.account_buffers();
                    Self::on_flushed(connection);
                    return;
                }
                let mut bytes = std::mem::take(connection.unsent(&self.options.auth, &mut state.stats));
                // A slow client may keep this buffer alive for a long time, so free the unused capacity, which can be
                // half of the buffer.
                bytes.shrink_to_fit();
                connection.in_writer = bytes.len();
                connection.account_buffers();
                connection.resume();
                (bytes, connection.deferred.is_some())
            };
            if let Err(error) = self.write_and_touch(slot, &stream, &bytes).await {
                tracing::debug!(target: "client", peer = %stream.peer(), %error, "connection lost");
                let state = &mut *self.state.borrow_mut();
                if let Some(connection) = state.connections.get_mut(slot).filter(|own| Rc::ptr_eq(&own.stream, &stream))
                {
                    connection.is_writing = false;
                    connection.abort();
                }
                return;
            }
            if has_deferred {
                self.wait_to_copy().await;
            }
        }
    }

    /// Waits until this writer task may copy more watch events into its connection's output. Only a limited number of
    /// tasks may copy between two polls for I/O. Without the limit, hundreds of tasks could each copy megabytes without
    /// ever blocking on a socket. That would delay all other I/O.
    async fn wait_to_copy(&self) {
        let _permit = self.copiers.acquire().await;
        yield_now().await;
    }
}

/// Yields to other tasks if the connection's time slice is over. Returns the time at which the connection must yield
/// next.
///
/// A new time slice starts after the yield. If the task has just waited (`has_waited`), a new slice starts without a
/// yield.
async fn next_time_slice(slice_end: Instant, has_waited: bool, now: Instant) -> Instant {
    if has_waited {
        return now + TIME_SLICE;
    }
    if now < slice_end {
        return slice_end;
    }
    yield_now().await;
    clock::now() + TIME_SLICE
}

/// How long one connection may occupy the shard before it yields. This is enough for thousands of short requests, so
/// the microseconds spent yielding are negligible.
const TIME_SLICE: Duration = Duration::from_millis(1);

/// How many watches of a closed connection are removed between two yields. This takes about 0.3 ms.
const WATCHES_AT_ONCE: usize = 1000;

/// How long to wait for the client to close its side after the server has closed.
const LINGER: Duration = Duration::from_secs(1);
