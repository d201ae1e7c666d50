//! The state of the server's own credentials, for its health and its metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use zoo_core::time::WallTime;

use super::health::Warning;

/// The notice for a ticket, in seconds. The server does not know when a ticket was issued.
const TICKET_NOTICE: i64 = 3600;

/// The first and the last second of a credential, in Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// When it was issued.
    pub from: i64,
    /// When it expires.
    pub until: i64,
}

/// The credentials of one port.
#[derive(Clone, Debug, Default)]
pub struct CredentialStatus {
    /// The server's certificates and their CAs.
    pub certificates: Vec<Validity>,
    /// The revocation list that expires first.
    pub list: Option<Validity>,
    /// Whether a revocation list cannot be loaded anymore. It would be missing after a restart.
    pub is_list_lost: bool,
    /// When the Kerberos ticket expires, in Unix time, if the server cannot renew it from a keytab.
    pub ticket: Option<i64>,
    /// Why peers would reject the credentials now.
    pub rejection: Option<String>,
    /// Whether the files have other contents than those in use, which a restart would load.
    pub is_reload_refused: bool,
}

impl CredentialStatus {
    /// Whether a certificate or its CA has expired at `now`.
    pub fn has_expired_certificate(&self, now: WallTime) -> bool {
        self.certificates.iter().any(|it| it.until < now.0 / 1000)
    }

    /// The warnings at `now`. A certificate or a list warns when `notice` is left, but only in the last quarter of its
    /// lifetime. Some live for hours, and are renewed when a third is left.
    pub fn warnings(&self, now: WallTime, notice: Duration) -> Vec<Warning> {
        let (now, notice) = (now.0 / 1000, notice.as_secs() as i64);
        let is_ending = |it: Validity| it.until - now < notice.min(it.until.saturating_sub(it.from) / 4);
        let all = [
            (Warning::CredentialsRejected, self.rejection.is_some()),
            (Warning::ReloadRefused, self.is_reload_refused),
            (Warning::CertificateExpiring, self.certificates.iter().copied().any(is_ending)),
            (Warning::RevocationListExpiring, self.is_list_lost || self.list.is_some_and(is_ending)),
            (Warning::TicketExpiring, self.ticket.is_some_and(|until| until - now < notice.min(TICKET_NOTICE))),
        ];
        all.into_iter().filter_map(|(warning, applies)| applies.then_some(warning)).collect()
    }
}

type Ports = BTreeMap<&'static str, (CredentialStatus, Vec<Warning>)>;

/// The latest status of each port. The threads that check the credentials write it.
#[derive(Debug, Default)]
pub struct Credentials {
    ports: Mutex<Ports>,
    awaits_client_port: AtomicBool,
}

impl Credentials {
    /// Whether the stores for clients are loaded only for a TLS port that a reconfiguration may add.
    pub fn awaits_client_port(&self) -> bool {
        self.awaits_client_port.load(Ordering::Relaxed)
    }

    /// Sets [`Self::awaits_client_port`].
    pub fn set_awaits_client_port(&self, awaits: bool) {
        self.awaits_client_port.store(awaits, Ordering::Relaxed);
    }

    /// Returns what was published before.
    pub fn publish(
        &self,
        port: &'static str,
        status: CredentialStatus,
        warnings: Vec<Warning>,
    ) -> (CredentialStatus, Vec<Warning>) {
        self.ports().insert(port, (status, warnings)).unwrap_or_default()
    }

    /// Whether any port has this warning.
    pub fn has(&self, warning: Warning) -> bool {
        self.ports().values().any(|(_, warnings)| warnings.contains(&warning))
    }

    /// Whether any port has an expired certificate at `now`.
    pub fn has_expired_certificate(&self, now: WallTime) -> bool {
        self.ports().values().any(|(status, _)| status.has_expired_certificate(now))
    }

    /// Each port's name and status.
    pub fn all(&self) -> Vec<(&'static str, CredentialStatus)> {
        self.ports().iter().map(|(port, (status, _))| (*port, status.clone())).collect()
    }

    fn ports(&self) -> MutexGuard<'_, Ports> {
        self.ports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_deadline_warns_in_advance() {
        const DAY: i64 = 86_400;
        let status = CredentialStatus {
            certificates: vec![Validity { from: 0, until: 100 * DAY }],
            list: Some(Validity { from: 70 * DAY, until: 98 * DAY }),
            ticket: Some(99 * DAY),
            ..CredentialStatus::default()
        };
        let count = |notice_days: u64, second: i64| {
            status.warnings(WallTime(second * 1000), Duration::from_hours(24 * notice_days)).len()
        };
        let limits = [86 * DAY, 91 * DAY, 99 * DAY - 3600];
        assert_eq!(limits.map(|limit| [count(14, limit), count(14, limit + 1)]), [[0, 1], [1, 2], [2, 3]]);
        assert_eq!(count(1, 96 * DAY), 0);
    }

    #[test]
    fn a_short_life_is_no_warning_and_hides_none() {
        let (hour, old_ca) = (Validity { from: 0, until: 3600 }, Validity { from: -9_000_000, until: 86_400 });
        let count = |certificates: &[Validity], second: i64| {
            let status = CredentialStatus {
                certificates: certificates.to_vec(),
                list: Some(hour),
                ..CredentialStatus::default()
            };
            status.warnings(WallTime(second * 1000), Duration::from_hours(14 * 24)).len()
        };
        assert_eq!([count(&[hour], 2700), count(&[hour], 2701), count(&[hour, old_ca], 0)], [0, 2, 1]);
    }
}
