//! Runs the reload of certificates and the download of revocation lists, away from the threads that serve.

use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use zoo_runtime::rt::{clock, limits};

use super::EXIT_FAILED;
use super::failure::Failure;
use crate::config::{Refresh, TlsPort};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Refreshes each port once, so that its first peers find their revocation lists. Then each port gets a thread, which
/// ends when its [`TlsPort`] is dropped.
pub(super) fn start(ports: &[TlsPort]) -> Result<(), Failure> {
    for refresher in ports.iter().filter_map(|port| port.refresher.as_ref()) {
        refresh(refresher);
        let refresher = Arc::downgrade(refresher);
        let poll = move || {
            loop {
                thread::sleep(POLL_INTERVAL);
                let Some(refresher) = refresher.upgrade() else { return };
                refresh(&refresher);
            }
        };
        limits::spawn_thread("zoo-certs", None, poll).map_err(|error| {
            Failure::new(EXIT_FAILED, format!("cannot start the thread that reloads certificates: {error}"), None, None)
        })?;
    }
    Ok(())
}

fn refresh(refresher: &Mutex<dyn Refresh>) {
    refresher.lock().unwrap_or_else(PoisonError::into_inner).refresh(clock::now());
}
