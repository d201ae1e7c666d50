//! What the web console remembers between requests. Only the HTTP thread uses it, so the locks are never contended.
//!
//! | file | purpose |
//! |---|---|
//! | `history` | this server's samples of the last hour |
//! | `peers` | when to ask the other members, and their last answers |
//! | `logins` | the users who have logged in |

pub(super) mod history;
pub(super) mod logins;
pub(super) mod peers;

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{Mutex as Queue, Notify};
use zoo_core::wire::acl::Id;
use zoo_runtime::os::clock;
use zoo_runtime::server::inspector::Unavailable;

use self::history::{History, Sample};
use self::logins::Logins;
use self::peers::Peers;

/// The state that the web console's request handlers share.
#[derive(Default)]
pub(super) struct ConsoleState {
    pub(super) history: Mutex<History>,
    /// Wakes the sampler for an extra sample.
    pub(super) wants_sample: Notify,
    /// Signals that an attempt to take a sample has ended.
    pub(super) sampled: Notify,
    pub(super) peers: Peers,
    pub(super) logins: Mutex<Logins>,
    /// Makes the queries for sessions and watches run one at a time, which bounds their memory and their cost.
    pub(super) list_queries: Arc<Queue<()>>,
    /// Makes the requests to the other members run one at a time.
    pub(super) other_queries: Arc<Queue<()>>,
    /// Makes searches and counts of subtrees run one at a time, with pauses.
    pub(super) scans: Arc<Queue<()>>,
    /// Makes edits run one at a time, which bounds their memory use and the number of sessions that they open.
    pub(super) edits: Arc<Queue<()>>,
}

impl ConsoleState {
    pub(super) fn latest(&self) -> Result<Arc<Sample>, Unavailable> {
        lock(&self.history).latest()
    }

    /// The identities of a login, if it is still valid.
    pub(super) fn login(&self, token: &[u8], address: IpAddr) -> Option<Vec<Id<'static>>> {
        lock(&self.logins).find(token, address, clock::now())
    }
}

/// Locks `mutex` and ignores poisoning. The locks guard only samples and logins, which stay usable after a panic.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
