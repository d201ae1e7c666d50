//! Which connections between servers use TLS, and which host names are checked. [`tls`] reads the stores.

use std::time::Duration;

use zoo_core::quorum::Member;
use zoo_runtime::server::peer_tls::{NameChecks, PeerTls, TlsMode};

use super::error::ConfigError;
use super::settings::Settings;
use super::tls;

/// Apache's default for `ssl.quorum.handshakeDetectionTimeoutMillis`.
const DETECTION_MS: i32 = 5000;

/// Reads the settings of the member `own`. A standalone server passes `None`, and loads no stores.
pub(super) fn read(settings: &mut Settings, own: Option<&Member>) -> Result<Option<PeerTls>, ConfigError> {
    let (dials, is_unified) = (settings.boolean("sslQuorum", false)?, settings.boolean("portUnification", false)?);
    let checks_names = settings.flag("ssl.quorum.hostnameVerification", true);
    let name_checks = match (checks_names, settings.flag("ssl.quorum.clientHostnameVerification", true)) {
        (false, _) => NameChecks::None,
        (true, false) => NameChecks::Acceptor,
        (true, true) => NameChecks::Both,
    };
    let allows_reverse_lookup = settings.flag("ssl.quorum.allowReverseDnsLookup", true);
    let detection_ms = settings.lenient_int("ssl.quorum.handshakeDetectionTimeoutMillis", DETECTION_MS);
    let detection_ms = if detection_ms > 0 { detection_ms } else { DETECTION_MS };
    let by = settings.text(if dials { "sslQuorum" } else { "portUnification" });
    let by = by.filter(|_| own.is_some() && (dials || is_unified));
    let addresses = own.iter().flat_map(|own| &own.addresses).map(|address| &address.quorum);
    let hosts = addresses.filter(|host| checks_names && !host.is_wildcard()).map(|host| host.host.clone()).collect();
    let Some((acceptor, connector)) = tls::quorum(settings, by.as_ref(), hosts)? else { return Ok(None) };
    let mode = match (dials, is_unified) {
        (false, _) => TlsMode::Accepted,
        (true, true) => TlsMode::Preferred,
        (true, false) => TlsMode::Required,
    };
    let detection_timeout = Duration::from_millis(detection_ms.unsigned_abs().into());
    Ok(Some(PeerTls { mode, acceptor, connector, name_checks, allows_reverse_lookup, detection_timeout }))
}
