//! The connect string: `host:port,host:port/chroot` (Apache's `ConnectStringParser`).

use zoo_core::quorum::HostPort;
use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::path::{self, InvalidPath};

use super::error::{Error, ErrorKind};

/// ZooKeeper's default client port.
const PORT_DEFAULT: u16 = 2181;

/// The servers to connect to, and the client's chroot.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ConnectString {
    /// The servers. The list is never empty.
    pub hosts: Vec<HostPort>,
    /// The prefix of all the client's paths; empty for none.
    pub chroot: String,
}

impl ConnectString {
    /// Parses `host:port,host:port/chroot`. Ports and chroot are optional.
    pub fn parse(text: &str) -> Result<Self, Error> {
        Self::parse_parts(text).map_err(|kind| Error::new("connect", None, kind))
    }

    fn parse_parts(text: &str) -> Result<Self, ErrorKind> {
        let (hosts, chroot) = text.find('/').map_or((text, ""), |at| text.split_at(at));
        let chroot = if chroot == "/" { "" } else { chroot };
        if !chroot.is_empty() {
            path::validate(chroot)?;
        }
        let hosts: Vec<HostPort> = hosts
            .split(',')
            .map(str::trim)
            .filter(|host| !host.is_empty())
            .map(parse_host)
            .collect::<Result<_, _>>()?;
        if hosts.is_empty() {
            return Err(ErrorKind::InvalidConnectString("the connect string names no server".to_owned()));
        }
        Ok(Self { hosts, chroot: chroot.to_owned() })
    }

    /// Validates `path`, and prepends the chroot.
    pub(super) fn server_path(&self, path: &str) -> Result<String, InvalidPath> {
        path::validate(path).map(|()| self.prepend_chroot(path))
    }

    /// Like [`server_path`](Self::server_path), but allows a trailing slash (`/a/`) for a sequential znode, because the
    /// server appends a number.
    pub(super) fn server_path_for_create(&self, path: &str, mode: CreateMode) -> Result<String, InvalidPath> {
        if mode.is_sequential() {
            path::validate(&format!("{path}1")).map(|()| self.prepend_chroot(path))
        } else {
            self.server_path(path)
        }
    }

    fn prepend_chroot(&self, path: &str) -> String {
        match path {
            "/" if !self.chroot.is_empty() => self.chroot.clone(),
            _ => format!("{}{path}", self.chroot),
        }
    }

    /// Converts a server path to the path that the caller sees, by removing the chroot prefix.
    pub(super) fn client_path<'a>(&self, path: &'a str) -> &'a str {
        match path.strip_prefix(&self.chroot) {
            Some("") => "/",
            Some(rest) if rest.starts_with('/') => rest,
            _ => path,
        }
    }
}

fn parse_host(text: &str) -> Result<HostPort, ErrorKind> {
    if text.contains('@') {
        // The text is left out, because it may have a password.
        return Err(ErrorKind::InvalidConnectString("expected host:port, without a user".to_owned()));
    }
    let bad = || ErrorKind::InvalidConnectString(format!("invalid host:port: {text}"));
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (host, rest) = rest.split_once(']').ok_or_else(bad)?;
            (host, if rest.is_empty() { None } else { Some(rest.strip_prefix(':').ok_or_else(bad)?) })
        }
        // Text with several colons and no brackets is an IPv6 address without a port.
        None if text.matches(':').count() > 1 => (text, None),
        None => text.split_once(':').map_or((text, None), |(host, port)| (host, Some(port))),
    };
    let port = port.map_or(Ok(PORT_DEFAULT), |port| port.parse().map_err(|_| bad()))?;
    if host.is_empty() { Err(bad()) } else { Ok(HostPort { host: host.to_owned(), port }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(host: &str, port: u16) -> HostPort {
        HostPort { host: host.to_owned(), port }
    }

    #[test]
    fn hosts_ports_and_chroot() {
        let parsed = ConnectString::parse("a:1, b,[::1]:3,fe80::1/app/x").expect("a good connect string");
        assert_eq!(parsed.hosts, [host("a", 1), host("b", 2181), host("::1", 3), host("fe80::1", 2181)]);
        assert_eq!(parsed.chroot, "/app/x");
        assert_eq!(parsed.hosts[2].to_string(), "[::1]:3");
        assert_eq!(ConnectString::parse("a:1/").expect("a chroot of / is valid").chroot, "");
    }

    #[test]
    fn invalid_connect_strings_are_rejected() {
        for text in ["", ",", "a:x", "a:99999", ":1", "[::1", "a:1/b/", "a:1//b"] {
            assert!(ConnectString::parse(text).is_err(), "{text}");
        }
    }
}
