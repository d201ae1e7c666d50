//! Which connections between servers use TLS, and which host names are checked. [`tls`] reads the stores.

use std::time::Duration;

use zoo_core::quorum::Member;
use zoo_runtime::server::peer_tls::{NameChecks, PeerTls, TlsMode};
use zoo_runtime::tls::Names;

use super::error::ConfigError;
use super::notices::NoticeKind;
use super::settings::{Setting, Settings};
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
    let (Some((acceptor, connector)), Some(by), Some(own)) = (tls::quorum(settings, by.as_ref())?, by, own) else {
        return Ok(None);
    };
    let mode = match (dials, is_unified) {
        (false, _) => TlsMode::Accepted,
        (true, true) => TlsMode::Preferred,
        (true, false) => TlsMode::Required,
    };
    let detection_timeout = Duration::from_millis(detection_ms.unsigned_abs().into());
    let tls = PeerTls { mode, acceptor, connector, name_checks, allows_reverse_lookup, detection_timeout };
    if checks_names {
        notice_foreign_names(settings, &by, &tls, own);
    }
    Ok(Some(tls))
}

/// Warns if this server's certificate does not name its host. Apache up to 3.9.5 checks no names by default, so an
/// ensemble may have such certificates without knowing it.
fn notice_foreign_names(settings: &mut Settings, by: &Setting, tls: &PeerTls, own: &Member) {
    let chains = tls.acceptor.own_chains();
    for names in chains.iter().filter_map(|chain| Names::of(chain.first()?)) {
        let mut hosts = own.addresses.iter().map(|address| &address.quorum).filter(|host| !host.is_wildcard());
        if let Some(host) = hosts.find(|host| !names.matches(&host.host)) {
            let text = format!(
                "this server's certificate is for {names}, not for {}: other members may reject it; issue a new one, \
                 or set ssl.quorum.hostnameVerification=false on all members",
                host.host
            );
            settings.notice(NoticeKind::Different, by, text);
        }
    }
}
