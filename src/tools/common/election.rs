//! How commands wait through an election.
//!
//! A member without a leader closes each new connection, and gives no reason. So does a server at `maxClientCnxns`, or a
//! port that expects TLS. Only the member still answers `srvr`, so a command waits for it, and fails at once for the others.

use std::sync::Once;
use std::thread;
use std::time::{Duration, Instant};

use zoo_core::replica::message::ServingState;
use zoo_runtime::admin::health::Health;
use zoo_runtime::client::{Builder, HostPort, four_letter_command};
use zoo_runtime::tls::Connector;

use super::progress;

/// With the default settings, Apache's members notice a silent leader after 10 s.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(15);

/// Most elections end sooner, and are not worth a message.
const SILENCE_MAX: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(100);
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// What has closed a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Refuser {
    /// No election explains it.
    Other,
    /// A member with a leader. It may have had none a moment ago.
    Member,
    Leaderless,
}

impl Refuser {
    pub(crate) fn ask(host: &HostPort, tls: Option<&Connector>) -> Self {
        Self::from_srvr(&four_letter_command(host, "srvr", tls, ANSWER_TIME_MAX).unwrap_or_default())
    }

    pub(crate) fn from_srvr(response: &str) -> Self {
        match Health::from_srvr(response).map(|health| health.role) {
            None | Some(Some(ServingState::Standalone)) => Self::Other,
            Some(Some(_)) => Self::Member,
            Some(None) => Self::Leaderless,
        }
    }

    /// Whether a command should try again. Tells the operator once why it takes long.
    pub(crate) fn is_worth_waiting(self, waited: Duration, max: Duration) -> bool {
        static NOTICE: Once = Once::new();
        if self == Self::Leaderless && (SILENCE_MAX..max).contains(&waited) {
            let max = humantime::format_duration(max);
            NOTICE.call_once(|| progress::report(format_args!("zoo-server: waiting up to {max} for a leader")));
        }
        self != Self::Other && waited < max
    }
}

/// Lets the client's new requests wait for an election, for up to `max`. That limit may change.
pub(crate) fn patient(client: Builder, max: impl Fn() -> Duration + Send + Sync + 'static) -> Builder {
    client.retry_refused(move |hosts, tls, waited| {
        let max = max();
        let refusers = hosts.iter().map(|host| Refuser::ask(host, tls));
        waited < max && refusers.max().is_some_and(|refuser| refuser.is_worth_waiting(waited, max))
    })
}

/// Repeats `attempt` while its result shows an election, for up to `max` after the first result. Returns the last one.
pub(crate) fn outlast<T>(max: Duration, mut attempt: impl FnMut() -> T, is_electing: impl Fn(&T) -> bool) -> T {
    let (mut result, since) = (attempt(), Instant::now());
    while is_electing(&result) && Refuser::Leaderless.is_worth_waiting(since.elapsed(), max) {
        thread::sleep(PAUSE);
        result = attempt();
    }
    result
}
