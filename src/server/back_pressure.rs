//! Decides how a shard treats a client that does not read its responses. This module does no I/O, so the simulator can
//! run it too.
//!
//! A client may send many requests before it reads the first response. A client that reads slowly also keeps sending
//! pings. So the shard applies back-pressure in steps.
//!
//! At 1 MiB of unsent responses, the shard stops executing the client's requests, but still reads and buffers up to 8
//! MiB of requests. If the client fills that buffer too, it is probably waiting to finish sending before it reads. To
//! avoid a deadlock, the shard then executes requests again, until 16 MiB of responses are unsent. Further requests
//! stay unread in the socket, but their arrival still counts as a heartbeat.

/// A connection's requests are not executed while this many response bytes are unsent.
const OUT_PAUSE_BYTES: usize = 1 << 20;

/// A higher limit on the bytes of unsent responses. It applies to a client that also has [`READ_AHEAD_MAX`] bytes of
/// requests waiting. Such a client probably sends all its requests before it reads a response. With the normal limit,
/// the client and the server would wait for each other forever.
const OUT_AHEAD_BYTES: usize = 16 << 20;

/// Maximum bytes of requests that are read ahead while the client is not reading its responses.
const READ_AHEAD_MAX: usize = 8 << 20;

/// The bytes that one connection has buffered in each direction.
#[derive(Clone, Copy, Debug)]
pub struct BackPressure {
    /// Bytes of responses and events that the socket has not accepted yet.
    pub unsent: usize,
    /// Requests that were read from the socket but not executed.
    pub read_ahead: usize,
}

impl BackPressure {
    /// Whether the connection's requests must wait until the client has read more responses.
    #[inline]
    pub const fn pauses_requests(self) -> bool {
        self.unsent >= if self.read_ahead >= READ_AHEAD_MAX { OUT_AHEAD_BYTES } else { OUT_PAUSE_BYTES }
    }

    /// Whether the shard keeps reading and buffering requests while their execution is paused.
    #[inline]
    pub const fn reads_ahead(self) -> bool {
        self.pauses_requests() && self.read_ahead < READ_AHEAD_MAX
    }

    /// Whether new data has reached the client's socket while its requests are paused. The new data shows that the
    /// client is alive. The callback `has_unread_news` checks the socket. That check costs a system call, so it runs
    /// only while the requests are paused.
    #[inline]
    pub fn has_unread_heartbeat(self, has_unread_news: impl FnOnce() -> bool) -> bool {
        self.pauses_requests() && has_unread_news()
    }
}
