//! Decides when to ask the other members for their status.
//!
//! The server probes the other members only while the console is open in a browser. It contacts only addresses that the
//! configuration lists.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_lite::future::zip;
use tokio::task::JoinHandle;
use zoo_core::ids::{ServerId, Zxid};
use zoo_core::quorum::{HostPort, Membership};
use zoo_core::time::Instant;
use zoo_runtime::admin::verdict::{Answer, Miss, Port};
use zoo_runtime::os::clock;
use zoo_runtime::tls::Connector;

use crate::http::ask::{Asker, Manner, Target};
use crate::http::options::{Options, Transport};

/// The shortest time between two probes of one member.
const PROBE_PERIOD: Duration = Duration::from_millis(1800);

/// The result of a probe is ignored once it is older than this.
const RESULT_AGE_MAX: Duration = Duration::from_secs(15);

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);

/// The result of a probe.
#[derive(Clone, Debug)]
pub(in crate::http) struct Probed {
    pub(in crate::http) answer: Answer,
    /// The address that stands for the answer.
    pub(in crate::http) address: Option<HostPort>,
    /// The newest transaction that was known to be committed when the probe began.
    pub(in crate::http) committed: Zxid,
}

impl Probed {
    /// The member's admin port, if it has answered there.
    pub(in crate::http) fn admin_port(&self) -> Option<&HostPort> {
        self.address.as_ref().filter(|_| self.answer.as_ref().is_ok_and(|report| report.port == Port::Admin))
    }
}

#[derive(Default)]
struct Slot {
    /// When the last probe began.
    since: Option<Instant>,
    is_running: bool,
    last: Option<(Instant, Probed)>,
}

/// The state of the status queries (probes) to all other members. Cheap to clone.
#[derive(Clone, Default)]
pub(in crate::http) struct Peers(Arc<Mutex<BTreeMap<ServerId, Slot>>>);

impl Peers {
    /// The last probe result of each peer, unless it is older than `RESULT_AGE_MAX`.
    pub(in crate::http) fn results(&self) -> BTreeMap<ServerId, Probed> {
        let now = clock::now();
        let recent = |(id, slot): (&ServerId, &Slot)| {
            let (at, probed) = slot.last.as_ref()?;
            (now.since(*at) <= RESULT_AGE_MAX).then(|| (*id, probed.clone()))
        };
        self.slots().iter().filter_map(recent).collect()
    }

    /// Forgets servers that a reconfiguration has removed.
    pub(in crate::http) fn retain(&self, membership: &Membership) {
        self.slots().retain(|id, slot| slot.is_running || membership.members.contains_key(id));
    }

    /// Starts a probe of member `id`. Does nothing if the previous probe is still running, or began less than
    /// `PROBE_PERIOD` ago.
    pub(in crate::http) fn probe(
        &self,
        id: ServerId,
        target: Target,
        asker: Asker,
        committed: Zxid,
    ) -> Option<JoinHandle<()>> {
        let mut slots = self.slots();
        let slot = slots.entry(id).or_default();
        if slot.is_running || slot.since.is_some_and(|since| clock::now().since(since) < PROBE_PERIOD) {
            return None;
        }
        (slot.is_running, slot.since) = (true, Some(clock::now()));
        let has_admin_port = slot.last.as_ref().is_some_and(|(_, probed)| probed.admin_port().is_some());
        let peers = self.clone();
        Some(tokio::spawn(async move {
            let (answer, address) = examine(id, target, &asker, has_admin_port).await;
            let mut slots = peers.slots();
            let slot = slots.entry(id).or_default();
            (slot.is_running, slot.last) = (false, Some((clock::now(), Probed { answer, address, committed })));
        }))
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<ServerId, Slot>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How to ask the other members' admin ports. They probably require HTTPS if this server's does.
pub(in crate::http) fn admin_asker(options: &Options) -> Asker {
    let tls = options.admin.as_ref().and_then(|admin| match &admin.transport {
        Transport::Secure(acceptor) => Connector::like(acceptor),
        Transport::Plain | Transport::Unified(_) => None,
    });
    Asker { tls, timeout: RESPONSE_TIMEOUT, manner: Manner::Polling }
}

async fn examine(id: ServerId, target: Target, asker: &Asker, has_admin_port: bool) -> (Answer, Option<HostPort>) {
    let plain = Asker { tls: None, ..asker.clone() };
    let by_admin = async { asker.ask_admin_port(target.admin.as_ref().ok_or(Miss::NoPort)?).await };
    let by_client = async { plain.ask(target.client.as_ref().ok_or(Miss::NoPort)?).await };
    // The admin port tells more. If it has answered the last probe, the client port is needed only if it fails now.
    let (admin, client) = if has_admin_port {
        match by_admin.await {
            Ok(report) if report.health.id == Some(id) => return (Ok(report), target.admin),
            other => (other, by_client.await),
        }
    } else {
        zip(by_admin, by_client).await
    };
    let (answer, port) = Target::choose(id, admin, client);
    (answer, target.address(port).cloned())
}
