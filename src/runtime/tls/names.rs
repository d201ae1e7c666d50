//! The hosts that a certificate is for, by the rules of Apache's `ZKHostnameVerifier`. webpki knows neither the
//! fallback to the common name nor partial wildcards such as `zk*.example`.

use std::fmt;
use std::net::IpAddr;

use super::certificate::Certificate;

/// The host names and addresses in a certificate.
#[derive(Clone, Debug, Default)]
pub struct Names {
    /// Each may contain a wildcard.
    hosts: Vec<String>,
    addresses: Vec<IpAddr>,
}

impl Names {
    /// The alternative names of a DER certificate, or else its common name. `None` if it is malformed.
    pub fn of(certificate: &[u8]) -> Option<Self> {
        let parts = Certificate::parse(certificate).ok()?;
        if !parts.dns_names.is_empty() || !parts.ip_addresses.is_empty() {
            return Some(Self { hosts: parts.dns_names, addresses: parts.ip_addresses });
        }
        // Only the most specific common name counts.
        let common = parts.common_names().ok()?.pop();
        Some(match common.as_ref().and_then(|common| common.parse().ok()) {
            Some(address) => Self { hosts: Vec::new(), addresses: vec![address] },
            None => Self { hosts: Vec::from_iter(common), addresses: Vec::new() },
        })
    }

    /// Whether a host that one certificate is for also matches the other.
    pub fn overlaps(&self, other: &Self) -> bool {
        let covers = |one: &Self, other: &Self| other.hosts.iter().any(|host| one.matches(host));
        covers(self, other) || covers(other, self) || self.addresses.iter().any(|it| other.matches(&it.to_string()))
    }

    /// Whether the certificate is for `host`. An IP address matches only an address, and a name only a name.
    pub fn matches(&self, host: &str) -> bool {
        match host.parse::<IpAddr>() {
            Ok(address) => self.addresses.iter().any(|listed| listed.to_canonical() == address.to_canonical()),
            Err(_) => self.hosts.iter().any(|pattern| is_name_of(pattern, host)),
        }
    }
}

/// A list for messages. The names come from a peer, so control characters are escaped.
impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hosts = self.hosts.iter().map(|host| host.escape_debug().to_string());
        let all: Vec<_> = hosts.chain(self.addresses.iter().map(IpAddr::to_string)).collect();
        if all.is_empty() { f.write_str("no name") } else { f.write_str(&all.join(", ")) }
    }
}

/// Whether `pattern` matches `host`, ignoring case. One `*` stands for any text without a dot.
fn is_name_of(pattern: &str, host: &str) -> bool {
    let [pattern, host] = [pattern, host].map(|name| name.trim_end_matches('.').to_ascii_lowercase());
    let Some((prefix, suffix)) = pattern.split_once('*') else { return pattern == host };
    host.strip_prefix(prefix).and_then(|rest| rest.strip_suffix(suffix)).is_some_and(|middle| !middle.contains('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_match_as_in_apache() {
        for (pattern, host, is_match) in [
            ("zk4.a.test", "ZK4.a.test.", true),
            ("zk4.a.test", "zk4.a.test.evil", false),
            ("*.a.test", "zk4.a.test", true),
            ("zk*.a.test", "zk4.a.test", true),
            ("zk*.a.test", "db4.a.test", false),
            ("*.test", "zk4.a.test", false),
            ("*.a.test", "a.test", false),
            ("10.0.0.*", "10.0.0.1", false),
            ("10.0.0.1", "10.0.0.1", false),
            ("other", "::ffff:10.0.0.2", true),
        ] {
            let names = Names { hosts: vec![pattern.to_owned()], addresses: vec![IpAddr::from([10, 0, 0, 2])] };
            assert_eq!(names.matches(host), is_match, "{pattern} {host}");
        }
    }
}
