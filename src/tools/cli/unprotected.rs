//! What a configuration leaves unprotected. The security guide has the threat model.

use zoo_runtime::server::peer_tls::TlsMode;

use crate::config::{Config, Host, Listen};
use crate::http::options::Transport;

/// The quorum and election ports on which other machines can pose as a member.
pub(super) fn open_peer_ports(config: &Config) -> Vec<u16> {
    let Some(quorum) = &config.quorum else { return Vec::new() };
    let is_authenticated = quorum.tls.as_ref().is_some_and(|tls| tls.authenticates_peers())
        || config.security.sasl.peers.as_ref().is_some_and(|sasl| sasl.is_required);
    if is_authenticated { Vec::new() } else { quorum.exposed_ports() }
}

/// The risks that other machines pose, each with its remedy. Ports on loopback do not count.
pub(super) fn risks(config: &Config) -> Vec<&'static str> {
    let is_exposed = |listen: Listen| !matches!(listen.host, Some(Host { ip, .. }) if ip.is_loopback());
    let peers = config.quorum.as_ref().filter(|quorum| !quorum.exposed_ports().is_empty());
    let tls = config.security.tls.as_ref();
    let is_plain = config.client.listen.is_some_and(is_exposed);
    let is_anonymous =
        tls.is_some_and(|tls| tls.listen.is_some_and(is_exposed) && !tls.acceptor.requires_certificate());
    let admin = config.http.admin.as_ref().filter(|admin| is_exposed(admin.listen)).map(|admin| &admin.transport);
    let risks = [
        (!open_peer_ports(config).is_empty(), "anybody can pose as a member: require TLS or SASL between servers"),
        (
            peers.is_some_and(|quorum| quorum.tls.as_ref().is_none_or(|tls| tls.mode != TlsMode::Required)),
            "servers may talk in plaintext: set sslQuorum=true without portUnification (see zoo-server certs)",
        ),
        (is_plain, "clients may talk in plaintext: replace clientPort with secureClientPort"),
        (
            (is_plain || is_anonymous) && config.access.enforced_schemes.is_empty(),
            "clients need no login: require certificates, or set enforce.auth.enabled",
        ),
        (config.access.skip_acl, "ACLs are not checked: remove skipACL"),
        (
            admin.is_some_and(|admin| !matches!(admin, Transport::Secure(tls) if tls.requires_certificate())),
            "anybody can read the admin port: set admin.forceHttps and admin.needClientAuth",
        ),
    ];
    risks.into_iter().filter_map(|(applies, risk)| applies.then_some(risk)).collect()
}
