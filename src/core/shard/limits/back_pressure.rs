//! Decides how a shard treats a client that does not read its responses. The sizes below are the defaults.
//!
//! The shard applies back-pressure in steps. It cannot simply stop reading from the client, for two reasons. First, a
//! client may send many requests before it reads the first response. Second, a client that reads slowly still sends
//! pings, which the shard must notice.
//!
//! At 1 MiB of unsent responses, the shard stops executing the client's requests. It still reads them, and buffers up
//! to 8 MiB. A client that fills this buffer probably wants to send all its requests before it reads any response. To
//! avoid a deadlock, the shard then executes requests again, until the unsent responses reach 16 MiB.
//!
//! Once the unsent responses reach 16 MiB, the shard stops reading too, and new requests stay in the socket. The shard
//! still notices that they arrive, and counts this as a heartbeat from the client.
//!
//! While [memory](crate::shard::connection::memory) is tight, the first step begins at 16 KiB. While it is short, the shard does not read ahead.

/// A higher limit on unsent response bytes, which avoids a deadlock. It applies once a client has filled the buffer
/// for its requests. Such a client probably sends all its requests before it reads a response. With the normal
/// limit, the client and the server would each wait for the other to read.
const OUT_AHEAD_MULTIPLE: usize = 16;

/// The maximum number of request bytes that the shard buffers for a client that is not reading its responses.
const READ_AHEAD_MULTIPLE: usize = 8;

/// The bytes that one connection has buffered in each direction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackPressure {
    /// Bytes of responses and events that the socket has not accepted yet.
    pub(crate) unsent: usize,
    /// Bytes of requests that were read from the socket but have not been executed yet.
    pub(crate) read_ahead: usize,
    /// Requests are not executed while this many bytes are unsent. The other limits are multiples of it.
    pub(crate) pause_bytes: usize,
    /// Whether the connection has as much unsent as it may while memory is tight.
    pub(crate) is_tight: bool,
}

impl BackPressure {
    /// Whether the connection's requests must wait until the client has read more responses.
    #[inline]
    pub(crate) const fn pauses_requests(self) -> bool {
        self.reads_ahead() || self.unsent >= self.pause_bytes * OUT_AHEAD_MULTIPLE
    }

    /// Whether the shard keeps reading and buffering requests while their execution is paused.
    #[inline]
    pub(crate) const fn reads_ahead(self) -> bool {
        (self.is_tight || self.unsent >= self.pause_bytes) && self.has_input_space()
    }

    /// Whether the buffer for requests that cannot run yet has space.
    #[inline]
    pub(crate) const fn has_input_space(self) -> bool {
        self.read_ahead < self.pause_bytes * READ_AHEAD_MULTIPLE
    }
}
