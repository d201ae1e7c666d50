//! Checks that a client's certificate names the client's host (`ssl.clientHostnameVerification`).

use std::cell::OnceCell;
use std::net::IpAddr;
use std::rc::Rc;

use crate::rt::resolver::{lookup_blocking, reverse_blocking};
use crate::rt::workers::Workers;
use crate::server::options::ClientNames;
use crate::tls::{Names, Session};

/// The maximum number of concurrent lookups of one shard.
const LOOKUPS_MAX: usize = 4;

#[derive(Default)]
pub(super) struct NameCheck {
    workers: OnceCell<Rc<Workers>>,
}

impl NameCheck {
    /// A client without a certificate passes, because `ssl.clientAuth` has admitted it.
    pub(super) async fn check(&self, rule: ClientNames, session: &Session, address: IpAddr) -> Result<(), String> {
        let Some(certificate) = session.peer_certificate().filter(|_| rule != ClientNames::Ignored) else {
            return Ok(());
        };
        let (names, address) = (Names::of(certificate).unwrap_or_default(), address.to_canonical());
        let mut expected = address.to_string();
        if names.matches(&expected) {
            return Ok(());
        }
        if rule == ClientNames::AddressOrName {
            let workers = self.workers.get_or_init(|| Workers::new("zoo-resolver", LOOKUPS_MAX));
            match workers.run(move || confirmed_name(address)).await {
                Ok(Some(host)) if names.matches(&host) => return Ok(()),
                Ok(Some(host)) => expected = format!("{host} or {expected}"),
                Ok(None) | Err(_) => {}
            }
        }
        Err(format!("expected a certificate for {expected}, found one for {names}"))
    }
}

/// The owner of an address chooses its PTR name, so the name counts only if it resolves back (CVE-2026-24281).
fn confirmed_name(address: IpAddr) -> Option<String> {
    let host = reverse_blocking(address)?;
    lookup_blocking(&host, 0).ok()?.iter().any(|other| other.ip().to_canonical() == address).then_some(host)
}
