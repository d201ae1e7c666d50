//! The server: shards, the replica's executor, the log thread, startup and shutdown. Nearly all asynchronous code is
//! here. The state machines in the lower layers make the decisions about data.
//!
//! | file | purpose |
//! |---|---|
//! | [`node`] | starting and stopping a whole server |
//! | `options` | the startup options, which `config` fills |
//! | [`backup`] | the tree as one of Apache's snapshot files, for the admin command `snapshot` |
//! | `shard/` | runs a shard: its sockets, TLS, logins and reports |
//! | `acceptor` | accepts connections and assigns them to shards |
//! | `per_address` | counts connections by client address |
//! | [`client_names`] | checks that a client's certificate names its host |
//! | [`guesses`] | limits how fast passwords can be guessed |
//! | `messages` | the messages to the replica and the log thread |
//! | `replica_loop/` | the executor that runs the replica |
//! | `peers/` | the other servers of the ensemble, on the replica's executor |
//! | `learner_stream` | bulk transfers to learners, each on its own thread |
//! | `spool` | buffers a stream for a slow receiver |
//! | `log_thread` | the thread that owns the disk |
//! | [`archiver`] | the thread that copies committed transactions and snapshots into the archive |
//! | [`unarchived`] | the file that tells `zoo-server purge` what the archive lacks |
//! | [`inspector`] | reports the status to the HTTP interfaces |
//! | [`audit`] | the audit log |
//! | [`embedded`] | the embedding API: a server, an ensemble or a storage inside a program |

mod acceptor;
pub mod archiver;
pub mod audit;
pub mod backup;
pub mod client_names;
pub mod embedded;
pub mod guesses;
pub mod inspector;
mod java_pattern;
mod learner_stream;
mod log_thread;
mod messages;
pub mod node;
pub mod options;
pub mod peer_sasl;
pub mod peer_tls;
mod peers;
mod per_address;
pub mod principals;
mod replica_loop;
mod shard;
mod spool;
#[cfg(test)]
mod tests;
pub mod unarchived;

pub use peers::PeerView;
