//! Rate limit for log lines. Each call site has its own limit. Within a call site, lines about different addresses or
//! server ids are counted separately.
//!
//! Any client can cause the same log line many times, for example with invalid data or wrong passwords. Without a
//! limit, these lines could fill the disk. Each call site has an [`Allowance`]: a burst, and then a few lines per
//! [`PERIOD`]. Further lines are suppressed, and their number is logged at the end of the period or at exit.
//!
//! Each call site counts its lines separately for each subject. The subject is the address that the line names, or the
//! server id if the line names no address. A flood of lines about one address therefore does not suppress lines about
//! another address, such as that of an ensemble member. The address takes precedence over the id, because an attacker
//! can claim any server id. Once a call site has [`SUBJECTS_MAX`] subjects, all further subjects share one count.
//!
//! Members retry a failed handshake many times in a second. So a warning of the target `ensemble` is also suppressed if it
//! has the same subject and error as the last one.
//!
//! Two kinds of lines are not limited: debug lines, and those of the [`UNLIMITED_TARGETS`].

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use tracing::callsite::Identifier;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// How many lines one call site may log about one address or server id.
#[derive(Clone, Copy)]
struct Allowance {
    burst: u32,
    per_period: u32,
}

impl Allowance {
    const USUAL: Self = Self { burst: 20, per_period: 1 };

    /// For the target `session`. Its lines are no repeats: each is the only trace of a session, and a rack has thousands.
    /// All addresses share this one, or a flood could multiply it.
    const SESSIONS: Self = Self { burst: 10_000, per_period: 100 };
}

/// Maximum number of subjects (addresses or server ids) for which one call site keeps separate line counts.
const SUBJECTS_MAX: usize = 32;

/// Interval between summaries of suppressed lines.
const PERIOD: Duration = Duration::from_secs(10);

/// Log targets that are exempt from the rate limit, because no client or peer can trigger their lines.
const UNLIMITED_TARGETS: [&str; 2] = ["server", "import"];

/// The tracing layer that applies the rate limit.
#[derive(Clone, Default)]
pub(crate) struct LogLimit(Arc<Shared>);

#[derive(Default)]
struct Shared {
    sites: Mutex<CallSites>,
    /// Notified when a call site is added.
    changed: Condvar,
}

/// The call sites that have logged recently.
type CallSites = HashMap<Identifier, CallSite>;

struct CallSite {
    level: Level,
    allowance: Allowance,
    /// How many lines this call site has logged about each address or server id. Once a count reaches the burst,
    /// further lines about that address or id are suppressed. Every count drops at the end of each period.
    logged: HashMap<Subject, Logged>,
    /// Lines that were not logged in this period.
    dropped: u64,
    /// The message of the first suppressed line.
    message: String,
}

#[derive(Default)]
struct Logged {
    lines: u32,
    /// The [`Cause`] of the last line.
    cause: String,
}

/// A summary of the log lines that were suppressed during one period. Each call site has its own summary.
#[derive(Debug, PartialEq, Eq)]
struct Summary {
    level: Level,
    dropped: u64,
    message: String,
}

impl LogLimit {
    /// Creates the limiter and starts the thread that logs its summaries.
    pub(crate) fn start() -> io::Result<Self> {
        let limit = Self::default();
        let own = limit.clone();
        thread::Builder::new().name("zoo-log-limit".to_owned()).spawn(move || {
            loop {
                own.wait_for_lines();
                thread::sleep(PERIOD);
                own.log_summaries();
            }
        })?;
        Ok(limit)
    }

    /// Ends the current rate-limit period, and logs how many lines were suppressed during it.
    pub(crate) fn log_summaries(&self) {
        self.end_period().iter().for_each(Summary::log);
    }

    fn lock(&self) -> MutexGuard<'_, CallSites> {
        self.0.sites.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait_for_lines(&self) {
        let sites = self.lock();
        drop(self.0.changed.wait_while(sites, |sites| sites.is_empty()));
    }

    /// Whether the rate limit lets this event be logged.
    fn admits(&self, event: &Event<'_>) -> bool {
        let metadata = event.metadata();
        let mut subject = Subject::Any;
        let allowance = if metadata.target() == "session" {
            Allowance::SESSIONS
        } else {
            event.record(&mut subject);
            Allowance::USUAL
        };
        let mut cause = Cause::default();
        if metadata.target() == "ensemble" && *metadata.level() == Level::WARN && subject != Subject::Any {
            event.record(&mut cause);
        }
        let mut sites = self.lock();
        let site = match sites.entry(metadata.callsite()) {
            Entry::Occupied(site) => site.into_mut(),
            Entry::Vacant(free) => {
                self.0.changed.notify_one();
                free.insert(CallSite {
                    level: *metadata.level(),
                    allowance,
                    logged: HashMap::new(),
                    dropped: 0,
                    message: String::new(),
                })
            }
        };
        if site.logged.len() >= SUBJECTS_MAX && !site.logged.contains_key(&subject) {
            subject = Subject::Any;
        }
        let logged = site.logged.entry(subject).or_default();
        if logged.lines < site.allowance.burst && (cause.0.is_empty() || cause.0 != logged.cause) {
            *logged = Logged { lines: logged.lines + 1, cause: cause.0 };
            return true;
        }
        if site.dropped == 0 {
            event.record(&mut Message(&mut site.message));
        }
        site.dropped += 1;
        false
    }

    /// Ends the current period of the rate limit, and returns a summary for each call site that had lines suppressed.
    fn end_period(&self) -> Vec<Summary> {
        let mut summaries = Vec::new();
        self.lock().retain(|_, site| {
            site.logged.retain(|_, logged| {
                logged.lines = logged.lines.saturating_sub(site.allowance.per_period);
                logged.lines > 0
            });
            if site.dropped > 0 {
                let (dropped, message) = (std::mem::take(&mut site.dropped), std::mem::take(&mut site.message));
                summaries.push(Summary { level: site.level, dropped, message });
            }
            !site.logged.is_empty()
        });
        summaries
    }
}

impl<S: Subscriber> Layer<S> for LogLimit {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        let is_limited = *metadata.level() <= Level::INFO && !UNLIMITED_TARGETS.contains(&metadata.target());
        !is_limited || self.admits(event)
    }
}

impl Summary {
    fn log(&self) {
        let Self { level, dropped, message } = self;
        match *level {
            Level::ERROR => tracing::error!(
                target: "server",
                dropped, "suppressed repeats of a log message: {message}"
            ),
            Level::WARN => tracing::warn!(target: "server", dropped, "suppressed repeats of a log message: {message}"),
            _ => tracing::info!(target: "server", dropped, "suppressed repeats of a log message: {message}"),
        }
    }
}

/// The address or server that a log line refers to.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Subject {
    /// The line has no address or server id.
    Any,
    Server(i64),
    /// An IP address. An IPv6 address is reduced to its /64 network, because one machine can use all addresses of that
    /// network.
    Address(IpAddr),
}

impl Subject {
    /// Parses an IP address, with or without a port.
    fn of_address(text: &str) -> Option<Self> {
        let address = text.parse().map(|address: SocketAddr| address.ip()).or_else(|_| text.parse()).ok()?;
        Some(Self::Address(match address.to_canonical() {
            IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
            address => address,
        }))
    }
}

impl Visit for Subject {
    fn record_i64(&mut self, field: &Field, value: i64) {
        if matches!(field.name(), "server" | "leader" | "from" | "to") && *self == Self::Any {
            *self = Self::Server(value);
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if matches!(field.name(), "peer" | "address")
            && let Some(address) = Self::of_address(&format!("{value:?}"))
        {
            *self = address;
        }
    }
}

/// The error that a line quotes. It lacks the digits, because an error may include the time.
#[derive(Default)]
struct Cause(String);

impl Visit for Cause {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if matches!(field.name(), "error" | "problem") {
            self.0 = format!("{value:?}").replace(|letter: char| letter.is_ascii_digit(), "");
        }
    }
}

/// A visitor that extracts the message text of a log event and ignores its other fields.
struct Message<'a>(&'a mut String);

impl Visit for Message<'_> {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "message" {
            *self.0 = format!("{value:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    const LINES_MAX: u32 = Allowance::USUAL.burst;

    /// A tracing layer that counts the logged lines.
    struct Count(Arc<AtomicU32>);

    impl<S: Subscriber> Layer<S> for Count {
        fn on_event(&self, _: &Event<'_>, _: Context<'_, S>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn repeated_lines_are_rate_limited_without_suppressing_other_lines() {
        let (limit, count) = (LogLimit::default(), Arc::new(AtomicU32::new(0)));
        let logged = || count.swap(0, Ordering::Relaxed);
        let subscriber = tracing_subscriber::registry().with(Count(count.clone())).with(limit.clone());
        let flood = |lines: u32| {
            for peer in 0..lines {
                tracing::warn!(target: "client", peer, "malformed request from {}", "a client");
            }
        };
        let summary =
            |dropped| Summary { level: Level::WARN, dropped, message: "malformed request from a client".to_owned() };
        tracing::subscriber::with_default(subscriber, || {
            flood(1000);
            assert_eq!(logged(), LINES_MAX);
            tracing::info!(target: "client", "session opened");
            (0..1000).for_each(|_| tracing::debug!(target: "client", "debug lines are not limited"));
            (0..1000).for_each(|_| tracing::warn!(target: "server", "server lines are not limited"));
            assert_eq!(logged(), 2001);
            assert_eq!(limit.end_period(), [summary(u64::from(1000 - LINES_MAX))]);
            flood(1000);
            assert_eq!(logged(), 1, "one more line is allowed per period");
            assert_eq!(limit.end_period(), [summary(999)]);
            (0..LINES_MAX).for_each(|_| assert_eq!(limit.end_period(), []));
            assert!(limit.lock().is_empty(), "idle entries are removed");
            flood(1000);
            assert_eq!(logged(), LINES_MAX);
        });
    }

    #[test]
    fn a_peer_that_fails_again_in_the_same_way_gets_one_line_per_period() {
        let (limit, count) = (LogLimit::default(), Arc::new(AtomicU32::new(0)));
        let subscriber = tracing_subscriber::registry().with(Count(count.clone())).with(limit.clone());
        let fail = |port: u16, error: &str| {
            tracing::warn!(target: "ensemble", peer = %SocketAddr::from(([10, 0, 0, 1], port)), %error, "handshake failed");
        };
        tracing::subscriber::with_default(subscriber, || {
            for _ in 0..2 {
                (0..50).for_each(|second| fail(second, &format!("expired {second} seconds ago")));
                assert_eq!((count.swap(0, Ordering::Relaxed), limit.end_period()[0].dropped), (1, 49));
            }
            ["expired", "revoked"].into_iter().for_each(|error| fail(1, error));
            assert_eq!(count.load(Ordering::Relaxed), 2);
        });
    }

    #[test]
    fn thousands_of_sessions_are_named_and_the_rest_is_counted() {
        let (limit, count) = (LogLimit::default(), Arc::new(AtomicU32::new(0)));
        let subscriber = tracing_subscriber::registry().with(Count(count.clone())).with(limit.clone());
        tracing::subscriber::with_default(subscriber, || {
            for logged in [10_000, 100] {
                (0..12_000).for_each(|session| tracing::info!(target: "session", session, "session expired"));
                assert_eq!(count.swap(0, Ordering::Relaxed), logged);
                assert_eq!(limit.end_period()[0].dropped, u64::from(12_000 - logged));
            }
        });
    }

    #[test]
    fn lines_about_an_unknown_peer_do_not_suppress_lines_about_a_member() {
        let (limit, count) = (LogLimit::default(), Arc::new(AtomicU32::new(0)));
        let subscriber = tracing_subscriber::registry().with(Count(count.clone())).with(limit.clone());
        let line = |peer: &str, server: i64| {
            let peer: Option<SocketAddr> = peer.parse().ok();
            match peer {
                Some(peer) if server == 0 => tracing::warn!(target: "client", %peer, "connection closed"),
                Some(peer) => tracing::warn!(target: "client", server, %peer, "connection refused"),
                None => tracing::warn!(target: "client", server, "server disconnected"),
            }
            count.swap(0, Ordering::Relaxed)
        };
        tracing::subscriber::with_default(subscriber, || {
            for (attacker, member) in [("10.0.0.9", "10.0.0.1"), ("[2001:db8::9]", "[2001:db8:0:1::1]")] {
                for number in 0..1000 {
                    line(&format!("{attacker}:{}", 1000 + number), 0);
                    line(&format!("{attacker}:{}", 1000 + number), 1 + number);
                }
                assert_eq!((line(&format!("{attacker}:1"), 0), line(&format!("{attacker}:1"), 1)), (0, 0));
                assert_eq!((line(&format!("{member}:1"), 0), line(&format!("{member}:1"), 1)), (1, 1));
            }
            let about_attacker: u32 = (0..1000).map(|_| line("", 77)).sum();
            assert_eq!(about_attacker, LINES_MAX);
            assert_eq!((line("", 77), line("", 1)), (0, 1));
            let logged: u32 =
                (0..10_000).map(|number| line(&format!("10.1.{}.{}:1", number / 250, number % 250), 0)).sum();
            assert!(logged <= SUBJECTS_MAX as u32 + LINES_MAX, "{logged} lines about many addresses");
        });
    }
}
