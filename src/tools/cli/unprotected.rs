//! What a configuration leaves unprotected. The security guide has the threat model.
//!
//! These are the risks that other machines pose, so ports on loopback do not count.

use std::net::SocketAddr;

use zoo_core::pipeline::auth;
use zoo_runtime::admin::FourLetterCommand;
use zoo_runtime::server::options::PeerOptions;
use zoo_runtime::server::peer_sasl::Check;
use zoo_runtime::server::peer_tls::TlsMode;
use zoo_runtime::tls::{Acceptor, Names};

use crate::config::Config;
use crate::http::options::{Access, Transport};

/// The four-letter commands that show paths or have an effect.
const TELLING_COMMANDS: [&[u8; 4]; 6] = [b"dump", b"wchc", b"wchp", b"csnp", b"rqld", b"ydld"];

/// Whether a risk applies, and its text with the remedy.
type Risk = (bool, &'static str);

/// The quorum and election ports on which other machines can pose as a member.
pub(super) fn open_peer_ports(config: &Config) -> Vec<u16> {
    let is_open =
        |peers: &&PeerOptions| !needs_login(peers) && !peers.tls.as_ref().is_some_and(|tls| tls.authenticates_peers());
    peers(config).filter(is_open).map(PeerOptions::exposed_ports).unwrap_or_default()
}

/// The risks that apply.
pub(super) fn risks(config: &Config) -> Vec<&'static str> {
    let all = of_peers(config).into_iter().chain(of_clients(config)).chain(of_http(config));
    all.filter_map(|(applies, risk)| applies.then_some(risk)).collect()
}

fn is_exposed(address: SocketAddr) -> bool {
    !address.ip().to_canonical().is_loopback()
}

fn peers(config: &Config) -> Option<&PeerOptions> {
    config.server.ensemble.as_ref().map(|ensemble| &ensemble.peers).filter(|peers| !peers.exposed_ports().is_empty())
}

fn needs_login(peers: &PeerOptions) -> bool {
    let has_no_secret = |check: &Check| matches!(check, Check::Password(users) if users.get().has_empty_password());
    peers.sasl.as_ref().is_some_and(|sasl| sasl.is_required && !has_no_secret(&sasl.check))
}

fn admin_tls(config: &Config) -> Option<&Acceptor> {
    match &config.http.admin.as_ref()?.transport {
        Transport::Plain => None,
        Transport::Unified(tls) | Transport::Secure(tls) => Some(tls),
    }
}

fn of_peers(config: &Config) -> Vec<Risk> {
    let Some(peers) = peers(config) else { return Vec::new() };
    // Any trusted certificate can join as an observer, and then gets all data.
    let gate =
        peers.tls.as_ref().filter(|tls| tls.authenticates_peers() && !needs_login(peers)).map(|tls| &tls.acceptor);
    let metrics = config.http.secure_metrics.as_ref().map(|(_, tls)| tls);
    let mut others = [config.http.clients.tls.as_ref(), admin_tls(config), metrics].into_iter().flatten();
    let is_shared = gate.is_some_and(|gate| others.any(|other| gate.shares_trust_with(other)));
    // A member's self-signed certificate may have the flag of a CA.
    let hosts = || peers.configurations.committed().members.values().flat_map(|member| &member.addresses);
    let is_a_member = |names: Names| hosts().any(|address| names.matches(&address.quorum.host));
    let has_other =
        gate.iter().flat_map(|gate| gate.other_authorities()).any(|ca| !Names::of(&ca).is_some_and(is_a_member));
    let (is_open, has_sasl) =
        (!open_peer_ports(config).is_empty(), peers.sasl.as_ref().is_some_and(|it| it.is_required));
    vec![
        (is_open && !has_sasl, "anybody can pose as a member: require TLS or SASL between servers"),
        (is_open && has_sasl, "anybody can pose as a member: the JAAS section for servers has an empty password"),
        (
            is_shared,
            "a client's certificate can pose as a member: give members a CA of their own, and the admin port \
             admin.ssl.trustStore.location",
        ),
        (
            has_other && !is_shared,
            "the certificates of another CA can pose as members: keep only the members' CA in ssl.quorum.trustStore, \
             or in ssl.quorum.server.trustStore if members dial with the certificates of their own CA",
        ),
        (
            peers.tls.as_ref().is_none_or(|tls| tls.mode != TlsMode::Required),
            "servers may talk in plaintext: set sslQuorum=true without portUnification (see zoo-server certs)",
        ),
    ]
}

fn of_clients(Config { server, http, .. }: &Config) -> Vec<Risk> {
    let (rules, schemes) = (&http.clients, &http.clients.enforced_schemes);
    let is_plain = server.listen.is_some_and(is_exposed);
    let needs_certificate = rules.tls.as_ref().is_some_and(Acceptor::requires_certificate);
    let is_open = is_plain || server.secure_listen.is_some_and(is_exposed) && !needs_certificate;
    let has_empty_password = rules.sasl_users.as_ref().is_some_and(|users| users.get().has_empty_password());
    let has_empty_digest = rules.auth.super_digest.as_ref().is_some_and(|digest| {
        let user = digest.split(':').next().unwrap_or_default();
        *digest == auth::generate_digest(&format!("{user}:"), rules.auth.digest_algorithm)
    });
    let mut telling = TELLING_COMMANDS.into_iter().filter_map(|name| FourLetterCommand::parse(*name));
    let is_telling = telling.any(|command| server.shard.whitelist.allows(command));
    vec![
        (is_plain, "clients may talk in plaintext: replace clientPort with secureClientPort"),
        (
            is_open && schemes.is_empty(),
            "clients need no login: require certificates, or set sessionRequireClientSASLAuth",
        ),
        (
            is_open && (schemes.contains("ip") || schemes.contains("digest") && rules.auth.digest_enabled),
            "clients need no login, because any password passes as digest, and any address as ip: keep only sasl and x509 \
             in enforce.auth.schemes",
        ),
        (
            is_open && has_empty_password,
            "clients need no login, because a user in the JAAS file has an empty password: set one",
        ),
        (has_empty_digest, "anybody can be the super user: superDigest is that of an empty password"),
        (
            is_open && is_telling,
            "four-letter commands need no login: remove dump, wchc, wchp, csnp, rqld and ydld from 4lw.commands.whitelist",
        ),
        (rules.auth.skip_acl, "ACLs are not checked: remove skipACL"),
        (!server.session_keys, "clients can take over each other's sessions: remove zoo.sessionPasswords=apache"),
    ]
}

fn of_http(Config { http, .. }: &Config) -> Vec<Risk> {
    let is_closed = |transport: &Transport| matches!(transport, Transport::Secure(tls) if tls.requires_certificate());
    let is_open = http.admin.as_ref().is_some_and(|admin| is_exposed(admin.address) && !is_closed(&admin.transport));
    let is_shared = http.admin.as_ref().is_some_and(|admin| admin.is_shared);
    let accesses = [http.commands.snapshot, http.commands.restore, http.commands.control];
    let secure_metrics = http.secure_metrics.as_ref().filter(|(_, tls)| !tls.requires_certificate());
    vec![
        (is_open, "anybody can read the admin port: set admin.forceHttps and admin.needClientAuth"),
        (
            is_open && is_shared && http.console.policy.may_browse && !http.clients.requires_login,
            "the admin port shows znode data to anybody, as far as ACLs allow: close it, or set admin.console.browse=false",
        ),
        (
            is_open && accesses.contains(&Access::RootAcl),
            "a client that can change the ACL of / can run admin commands: close the admin port, or set \
             admin.clientControl.enabled=false and leave snapshot and restore to the super user",
        ),
        (
            http.metrics.into_iter().chain(secure_metrics.map(|(address, _)| *address)).any(is_exposed),
            "anybody can read the metrics port: use only metricsProvider.httpsPort, with client certificates",
        ),
    ]
}
