//! Which connections between servers use TLS, and which host names are checked. [`tls`] reads the stores.

use std::time::Duration;

use zoo_runtime::server::options::Options;
use zoo_runtime::server::peer_tls::{NameChecks, PeerTls, TlsMode};

use super::credentials::Monitors;
use super::error::ConfigError;
use super::key::{Protection, declare, key};
use super::settings::Settings;
use super::tls::{self, OwnHosts};

declare! {
    DIALS = key("sslQuorum").switch(true).file_only().for_ensemble();
    UNIFIED = key("portUnification").or("false").access().file_only().for_ensemble();
    NAMES = key("ssl.quorum.hostnameVerification").or("true").protects(Protection::Switch(true));
    DIALER_NAMES = key("ssl.quorum.clientHostnameVerification").or("true").protects(Protection::Switch(true));
    REVERSE_LOOKUP = key("ssl.quorum.allowReverseDnsLookup").switch(false);
    DETECTION = key("ssl.quorum.handshakeDetectionTimeoutMillis").or("5000").access();
}

/// A standalone server loads no stores.
pub(super) fn read(settings: &mut Settings, monitors: &mut Monitors, options: &mut Options) -> Result<(), ConfigError> {
    let (dials, is_unified, checks_names) =
        (settings.boolean(DIALS)?, settings.boolean(UNIFIED)?, settings.flag(NAMES));
    let name_checks = match (checks_names, settings.flag(DIALER_NAMES)) {
        (false, _) => NameChecks::None,
        (true, false) => NameChecks::Acceptor,
        (true, true) => NameChecks::Both,
    };
    let allows_reverse_lookup = settings.flag(REVERSE_LOOKUP);
    let detection_timeout = Duration::from_millis(settings.at_least(DETECTION, 1).into());
    let peers = options.ensemble.as_mut().map(|ensemble| &mut ensemble.peers);
    let by = settings.text(if dials { DIALS } else { UNIFIED }).filter(|_| peers.is_some() && (dials || is_unified));
    let addresses =
        peers.iter().flat_map(|peers| &peers.own).flat_map(|member| &member.addresses).map(|address| &address.quorum);
    let names = addresses.filter(|host| checks_names && !host.is_wildcard()).map(|host| host.host.clone()).collect();
    let hosts = OwnHosts { names, applies_to_dialer: name_checks == NameChecks::Both, allows_reverse_lookup };
    let port = tls::quorum(settings, monitors, by, hosts)?;
    let Some((peers, (acceptor, connector))) = peers.zip(port) else { return Ok(()) };
    let mode = match (dials, is_unified) {
        (false, _) => TlsMode::Accepted,
        (true, true) => TlsMode::Preferred,
        (true, false) => TlsMode::Required,
    };
    peers.tls = Some(PeerTls { mode, acceptor, connector, name_checks, allows_reverse_lookup, detection_timeout });
    Ok(())
}
