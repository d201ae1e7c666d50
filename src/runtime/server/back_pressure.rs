//! Decides how a shard treats a client that does not read its responses. This module does no I/O, so the simulator can
//! run it too.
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

/// A connection's requests are not executed while this many response bytes are unsent.
const OUT_PAUSE_BYTES: usize = 1 << 20;

/// A higher limit on unsent response bytes, which avoids a deadlock. It applies once a client has [`READ_AHEAD_MAX`]
/// bytes of requests waiting. Such a client probably sends all its requests before it reads a response. With the normal
/// limit, the client and the server would each wait for the other to read.
const OUT_AHEAD_BYTES: usize = 16 << 20;

/// The maximum number of request bytes that the shard buffers for a client that is not reading its responses.
const READ_AHEAD_MAX: usize = 8 << 20;

/// The bytes that one connection has buffered in each direction.
#[derive(Clone, Copy, Debug)]
pub struct BackPressure {
    /// Bytes of responses and events that the socket has not accepted yet.
    pub unsent: usize,
    /// Bytes of requests that were read from the socket but have not been executed yet.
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

    /// Whether a paused client has sent new data that the shard has not read yet. Such data counts as a heartbeat. The
    /// callback `poll_new_data` looks for that data in the socket. This costs a system call, so the callback runs
    /// only while the client's requests are paused.
    #[inline]
    pub fn poll_unread_heartbeat(self, poll_new_data: impl FnOnce() -> bool) -> bool {
        self.pauses_requests() && poll_new_data()
    }
}
