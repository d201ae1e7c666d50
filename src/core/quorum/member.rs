//! One member of an ensemble: the value of `server.N`.
//!
//! The syntax is
//! `host:quorumPort:electionPort[:participant|observer][|host2:...][;[clientHost:]clientPort][;[host:]securePort]`.
//! IPv6 hosts are written in brackets. A host name is resolved only when a connection is made, because its address may
//! change. Sources: Apache's `QuorumPeer.QuorumServer` and `ConfigUtils.getHostAndPort`.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use thiserror::Error;

use crate::ids::ServerId;
use crate::wire::election::is_wildcard;

/// An error in a member or configuration definition, with advice on how to fix it.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{problem}; {advice}")]
pub struct QuorumError {
    /// The error category.
    pub kind: QuorumErrorKind,
    /// What is wrong.
    pub problem: String,
    /// What to do about it.
    pub advice: String,
}

/// The error categories that callers distinguish.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QuorumErrorKind {
    /// A configuration line is not well formed.
    Form,
    /// Two configuration lines contradict each other.
    Conflict,
    /// A server id, group id or weight is not a number. This is a separate category because Apache rejects such a
    /// `reconfig` with `MARSHALLINGERROR` instead of `BADARGUMENTS`.
    Number,
    /// The configuration has no voting member.
    NoVoter,
}

impl QuorumError {
    pub(super) fn new(kind: QuorumErrorKind, problem: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { kind, problem: problem.into(), advice: advice.into() }
    }

    pub(super) fn form(problem: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::new(QuorumErrorKind::Form, problem, advice)
    }

    pub(super) fn conflict(problem: impl Into<String>, advice: impl Into<String>) -> Self {
        Self::new(QuorumErrorKind::Conflict, problem, advice)
    }
}

/// A host and a port. The host is stored as it was written, but without the brackets around an IPv6 address.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HostPort {
    /// Name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

/// Formats the address as in zoo.cfg, with an IPv6 host in brackets.
impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

impl HostPort {
    /// Builds a member's address. An IPv6 host is normalized to Java's form, which members use when they exchange
    /// configurations. Without this, two spellings of one address would compare as different, and a server could
    /// wrongly conclude that the leader's address has changed.
    fn of_member(host: &str, port: u16) -> Self {
        let written = Self { host: host.to_owned(), port };
        Self { host: written.java_host(), port }
    }

    /// Formats the host like Java's `InetSocketAddress.getHostString`. A host name stays as written. An IP address is
    /// written in Java's form: IPv6 has all eight groups and no brackets.
    #[doc(hidden)]
    pub fn java_host(&self) -> String {
        let (address, zone) = match self.host.find('%') {
            Some(at) => self.host.split_at(at),
            None => (self.host.as_str(), ""),
        };
        match address.parse::<Ipv6Addr>() {
            Err(_) => self.host.clone(),
            Ok(address) => match address.to_ipv4_mapped() {
                Some(mapped) => mapped.to_string(),
                None => address.segments().map(|group| format!("{group:x}")).join(":") + zone,
            },
        }
    }

    /// The address as Apache writes it in configurations and handshakes (`NetUtils.formatInetAddr`).
    #[doc(hidden)]
    pub fn java_text(&self) -> String {
        Self { host: self.java_host(), port: self.port }.to_string()
    }

    /// The host without its zone, if it is an IP address and not a name.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.split('%').next()?.parse().ok()
    }

    /// Whether the host is a loopback address or `localhost`. Other names are not resolved.
    pub fn is_loopback(&self) -> bool {
        match self.ip() {
            Some(address) => address.to_canonical().is_loopback(),
            None => self.host.eq_ignore_ascii_case("localhost"),
        }
    }

    /// Whether the host is a wildcard address such as `0.0.0.0`.
    pub fn is_wildcard(&self) -> bool {
        is_wildcard(&self.host)
    }
}

/// Whether a member votes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PeerType {
    /// A member that votes and may lead.
    #[default]
    Participant,
    /// A member that follows the leader but does not vote.
    Observer,
}

impl PeerType {
    /// Parses `participant` or `observer`, ignoring case.
    pub fn parse(text: &str) -> Option<Self> {
        match text.trim().to_lowercase().as_str() {
            "participant" => Some(Self::Participant),
            "observer" => Some(Self::Observer),
            _ => None,
        }
    }
}

impl fmt::Display for PeerType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Participant => "participant",
            Self::Observer => "observer",
        })
    }
}

/// One address of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// Where followers connect to the leader.
    pub quorum: HostPort,
    /// The address of the election port, on which members exchange votes.
    pub election: HostPort,
}

/// A member of the ensemble, as described by one `server.N` line of the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The N of `server.N`.
    pub id: ServerId,
    /// The member's addresses. There is always at least one. More than one requires `multiAddress.enabled`.
    pub addresses: Vec<PeerAddress>,
    /// The member's role: participant or observer.
    pub peer_type: PeerType,
    /// The client address, if the line has one. The host is `0.0.0.0` if only a port is given.
    pub client: Option<HostPort>,
    /// Where clients connect with TLS.
    pub secure_client: Option<HostPort>,
}

const FORM: &str =
    "write host:quorumPort:electionPort[:participant|observer][;[clientHost:]clientPort], an IPv6 host in brackets";

impl Member {
    /// Reads the value of `server.<id>`.
    ///
    /// # Errors
    /// Fails if `text` is not a valid `server.N` value, or lists several addresses while `multi_address` is false.
    pub fn parse(id: ServerId, text: &str, multi_address: bool) -> Result<Self, QuorumError> {
        let form = |problem: String| QuorumError::form(problem, FORM);
        let parts = java_split(text, ';');
        let servers = java_split(parts.first().copied().unwrap_or_default(), '|');
        if servers.len() > 1 && !multi_address {
            return Err(QuorumError::conflict(
                "more than one address for a server, while multiAddress.enabled is false",
                "use one address, or set multiAddress.enabled=true on all servers",
            ));
        }
        let mut addresses = Vec::new();
        let mut peer_type = None;
        for server in servers {
            let words = host_and_port(server).map_err(form)?;
            if words.len() < 3 || words.len() > 4 {
                return Err(form(format!("\"{server}\" does not have the form of a server's address")));
            }
            let quorum = HostPort::of_member(words[0], port(words[1]).map_err(form)?);
            let election = HostPort::of_member(words[0], port(words[2]).map_err(form)?);
            if quorum.port == election.port {
                return Err(QuorumError::conflict(
                    format!("quorum port and election port are both {}", quorum.port),
                    "use a different election port",
                ));
            }
            addresses.push(PeerAddress { quorum, election });
            if let Some(word) = words.get(3) {
                let role = PeerType::parse(word)
                    .ok_or_else(|| form(format!("\"{word}\" is neither participant nor observer")))?;
                if *peer_type.get_or_insert(role) != role {
                    return Err(QuorumError::conflict(
                        "the addresses of one server differ in their role",
                        "make it participant or observer in all of them",
                    ));
                }
            }
        }
        let client_address = |part: Option<&&str>| match part {
            None | Some(&"") => Ok(None),
            Some(part) => {
                let words = host_and_port(part).map_err(form)?;
                match words.as_slice() {
                    [word] => Ok(Some(HostPort { host: "0.0.0.0".to_owned(), port: port(word).map_err(form)? })),
                    [host, word] => Ok(Some(HostPort::of_member(host, port(word).map_err(form)?))),
                    _ => Err(form(format!("\"{part}\" does not have the form of a client address"))),
                }
            }
        };
        Ok(Self {
            id,
            addresses,
            peer_type: peer_type.unwrap_or_default(),
            client: client_address(parts.get(1))?,
            secure_client: client_address(parts.get(2))?,
        })
    }

    /// Whether a server has moved between two configurations. `self` and `other` are the server's definitions in those
    /// configurations. The server has moved if the two definitions have no quorum address in common.
    ///
    /// Returns `None` if either definition uses a wildcard host such as `0.0.0.0`, which does not show where the server
    /// runs. A server in a container often has such a host in its own `server.N` line.
    pub(super) fn has_moved(&self, other: &Self) -> Option<bool> {
        let places = |member: &Self| -> Vec<(String, u16)> {
            let quorum = member.addresses.iter().map(|address| &address.quorum);
            quorum.map(|quorum| (quorum.java_host().to_ascii_lowercase(), quorum.port)).collect()
        };
        let (here, there) = (places(self), places(other));
        (!self.has_wildcard() && !other.has_wildcard()).then(|| !here.iter().any(|place| there.contains(place)))
    }

    /// Whether a host for the quorum and election ports is a wildcard such as `0.0.0.0`. Such a host tells a server
    /// where to listen, but does not tell the others where to connect.
    pub fn has_wildcard(&self) -> bool {
        self.addresses.iter().any(|address| address.quorum.is_wildcard())
    }

    /// Whether it votes.
    pub fn is_participant(&self) -> bool {
        self.peer_type == PeerType::Participant
    }
}

/// Formats the value of a `server.N` line, as Apache's `QuorumServer.toString` does. The addresses are sorted by host,
/// and the role is always included.
impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut addresses: Vec<_> = self
            .addresses
            .iter()
            .map(|address| (address.quorum.java_host(), address.quorum.port, address.election.port))
            .collect();
        addresses.sort_by(|one, other| one.0.cmp(&other.0));
        for (index, (host, quorum, election)) in addresses.into_iter().enumerate() {
            let separator = if index == 0 { "" } else { "|" };
            write!(f, "{separator}{}:{election}", HostPort { host, port: quorum })?;
        }
        write!(f, ":{}", self.peer_type)?;
        if let Some(client) = &self.client {
            write!(f, ";{}", client.java_text())?;
        }
        if let Some(secure) = &self.secure_client {
            let missing = if self.client.is_none() { ";" } else { "" };
            write!(f, "{missing};{}", secure.java_text())?;
        }
        Ok(())
    }
}

fn port(text: &str) -> Result<u16, String> {
    text.trim().parse().map_err(|_| format!("\"{text}\" is not a port"))
}

/// Splits at colons, but keeps a bracketed IPv6 host together.
fn host_and_port(text: &str) -> Result<Vec<&str>, String> {
    let text = text.trim();
    let Some(inner) = text.strip_prefix('[') else {
        return Ok(java_split(text, ':'));
    };
    let (host, rest) = inner.split_once(']').ok_or_else(|| format!("\"{text}\" has no ']' for its '['"))?;
    let Some(ports) = rest.strip_prefix(':') else {
        return if rest.is_empty() { Ok(vec![host]) } else { Err(format!("\"{text}\" has no ':' after its ']'")) };
    };
    if ports.is_empty() {
        return Err(format!("\"{text}\" has no port after its ':'"));
    }
    let mut words = vec![host];
    words.extend(java_split(ports, ':'));
    Ok(words)
}

/// Splits like Java's `String.split`, which drops trailing empty strings.
pub(super) fn java_split(text: &str, separator: char) -> Vec<&str> {
    let mut words: Vec<_> = text.split(separator).collect();
    while words.len() > 1 && words.last().is_some_and(|word| word.is_empty()) {
        words.pop();
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(value: &str) -> Result<Member, QuorumError> {
        Member::parse(ServerId(1), value, false)
    }

    fn host(host: &str, port: u16) -> HostPort {
        HostPort { host: host.to_owned(), port }
    }

    #[test]
    fn a_server_line_in_all_its_forms() {
        let plain = member("zk1:2888:3888").unwrap();
        assert_eq!(plain.addresses, [PeerAddress { quorum: host("zk1", 2888), election: host("zk1", 3888) }]);
        assert_eq!((plain.peer_type, plain.client), (PeerType::Participant, None));

        let full = member("zk1:2888:3888:Observer;10.0.0.1:2181;[::1]:2281").unwrap();
        assert_eq!(full.peer_type, PeerType::Observer);
        assert_eq!(full.client, Some(host("10.0.0.1", 2181)));
        assert_eq!(full.secure_client, Some(host("0:0:0:0:0:0:0:1", 2281)));

        let v6 = member("[2001:db8::1]:2888:3888:participant;2181").unwrap();
        assert_eq!(v6.addresses[0].election, host("2001:db8:0:0:0:0:0:1", 3888));
        assert_eq!(v6.client, Some(host("0.0.0.0", 2181)));
        assert_eq!(v6.addresses[0].quorum.to_string(), "[2001:db8:0:0:0:0:0:1]:2888");

        assert_eq!(member("zk1:2888:3888;;2281").unwrap().secure_client, Some(host("0.0.0.0", 2281)));
        assert_eq!(member("zk1:2888:3888;").unwrap().client, None);
    }

    #[test]
    fn a_member_is_the_same_however_its_ipv6_address_is_written() {
        for line in ["[fe80::1%eth0]:2888:3888;[::1]:2181", "[2001:DB8::1]:2888:3888"] {
            let written = member(line).unwrap();
            assert_eq!(member(&written.to_string()).unwrap(), written, "{line}");
        }
    }

    #[test]
    fn an_invalid_server_line_reports_the_reason() {
        for (value, words) in [
            ("zk1:2888", "form of a server's address"),
            ("zk1", "form of a server's address"),
            ("", "form of a server's address"),
            ("zk1:2888:3888:voter", "neither participant nor observer"),
            ("zk1:2888:2888", "both 2888"),
            ("zk1:x:3888", "\"x\" is not a port"),
            ("zk1:2888:70000", "\"70000\" is not a port"),
            ("[::1:2888:3888", "no ']'"),
            ("[::1]:", "no port after"),
            ("zk1:2888:3888;a:b:c", "form of a client address"),
            ("zk1:2888:3888|zk2:2888:3888", "multiAddress.enabled"),
        ] {
            let error = member(value).unwrap_err();
            assert!(error.to_string().contains(words), "{value:?}: {error}");
        }
    }

    #[test]
    fn several_addresses() {
        let value = "zk1:2888:3888:observer|zk2:2889:3889;2181";
        let member = Member::parse(ServerId(1), value, true).unwrap();
        assert_eq!(member.addresses.len(), 2);
        assert_eq!((member.peer_type, member.client), (PeerType::Observer, Some(host("0.0.0.0", 2181))));
        let mixed = Member::parse(ServerId(1), "a:1:2:observer|b:1:2:participant", true).unwrap_err();
        assert!(mixed.to_string().contains("differ in their role"));
    }
}
