//! Request latencies. Each thread keeps its own histograms, which are merged on demand (`mntr`,
//! `ZookeeperServer::monitor`). All times are whole microseconds.
//!
//! **Operations** ([`Operations`]): the total latency of a request. The measurement starts when the server reads the
//! request's last bytes, and ends when the server writes the response to the socket. Each operation type that has
//! occurred is reported as `zk_op_<name>_latency_{avg,p50,p99,p999,max,cnt}`.
//!
//! **Stages** ([`Stage`]): the parts of an operation's latency. Reported as
//! `zk_stage_<stage>_{avg,p50,p99,p999,max,cnt}`.
//!
//! ```text
//!  read    ├─ decode ─┤─ answer ─┤
//!
//!  write   ├─ decode ─┤─ queue ─┤─ log_write ─┤─ sync ─┤─ publish ─┤─ answer ─┤        one server
//!  write   ├─ decode ─┤─ queue ─┤─────── quorum ───────┤─ publish ─┤─ answer ─┤        a member of an ensemble
//!                               ├─ log_write ─┤─ sync ─┤ in parallel
//! ```
//!
//! | stage | from | to | counted |
//! |---|---|---|---|
//! | decode | read from the socket | all received requests are parsed; read requests are answered, and write requests are handed to the replica | per request |
//! | queue | handed to the replica | the batch is sent to the log and the followers, or from a follower to the leader | per request |
//! | log_write | a frame is submitted to the disk | written | per frame |
//! | sync | written | durable | per frame |
//! | quorum | leader: proposal sent; follower: request forwarded | leader: committed; follower: commit received | leader: per transaction; follower: per request |
//! | publish | durable or committed | the responding shard has the new version of the tree | per response |
//! | answer | the response is ready: the reads of a batch are done, or the new version of the tree has arrived | written to the socket | per response |
//!
//! Notes:
//! - A frame is one write to the log. It holds the batches that arrived while the previous frame was being written.
//! - If a single disk command both writes a frame and makes it durable (DSYNC), the whole time counts as `sync`, and
//!   `log_write` is empty. Without `forceSync` there is no `sync`.
//! - The clock is read only once for requests that arrive together. So if a client pipelines a burst of requests,
//!   `decode` covers the whole burst, and the read requests in the burst are answered together.
//! - The time to wake a thread between two stages is part of the operation's latency, but belongs to no stage.
//! - The latency ends at the first attempt to write the response. So it excludes any wait for a client that reads
//!   slowly.
//! - `auth` and `sasl` are answered at once and not counted, as in Apache ZooKeeper. Unanswered requests (the
//!   connection closed, the leader stepped down) are not counted either.
//!
//! Further latencies in `metrics` measure the time from a transaction's creation until it reaches a later step, such
//! as its commit. Apache ZooKeeper has the same metrics, so they are reported under Apache's names, in milliseconds.
//! The transaction may have been created on another server. The measured time then includes the clock skew between the
//! two servers, as in Apache ZooKeeper.
//!
//! **Cost.** A histogram takes about 20 KiB. This memory is allocated when the first value is recorded, and never
//! grows. The histogram keeps two significant digits from 1 µs to [`LATENCY_US_MAX`], and clamps longer times. Sizes,
//! counts and rarely measured times use the smaller [`Distribution`] instead.
//!
//! Recording a value increments one bucket, which is found by counting the value's leading zero bits. Several requests
//! with the same latency are recorded in one step.

mod distribution;
mod histogram;
mod names;
mod namespaces;
mod operations;
mod stages;
mod table;

pub use distribution::Distribution;
pub use histogram::{Histogram, LATENCY_US_MAX, Tally};
pub use namespaces::{NAMESPACES_MAX, Namespaces};
pub use operations::{Kind, Operations};
pub use stages::{Stage, Stages};
