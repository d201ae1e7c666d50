//! Java's properties for the versions of IP and for host names.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use zoo_runtime::os::net::stack::{self, Hosts, Stack, Versions};

use super::error::ConfigError;
use super::key::{declare, key};
use super::settings::{Setting, Settings};
use crate::text_file::{self, Charset};

declare! {
    IPV4_ONLY = key("java.net.preferIPv4Stack").switch(true).bare_flag();
    IPV6_FIRST = key("java.net.preferIPv6Addresses").or("false").bare_flag();
    HOSTS_FILE = key("jdk.net.hosts.file").access().bare_flag();
}

/// Applies the properties to the whole process, so call this before any topic with an address.
pub(super) fn read(settings: &mut Settings) -> Result<(), ConfigError> {
    let follows_system = settings.get(IPV6_FIRST).value.eq_ignore_ascii_case("system");
    let versions = match (settings.flag(IPV4_ONLY), !follows_system && settings.flag(IPV6_FIRST)) {
        (true, _) => Versions::Ipv4Only,
        (false, true) => Versions::Ipv6First,
        (false, false) if follows_system => Versions::AsAnswered,
        (false, false) => Versions::Ipv4First,
    };
    let hosts = settings.text(HOSTS_FILE).as_ref().map(hosts).transpose()?;
    if versions != Versions::default() || hosts.is_some() {
        stack::choose(Stack { versions, hosts });
    }
    Ok(())
}

/// As in Java, each lookup reads the file again.
fn hosts(setting: &Setting) -> Result<Hosts, ConfigError> {
    let path = PathBuf::from(&setting.value);
    let advice = "use a readable file in the format of /etc/hosts";
    read_hosts(&path).map_err(|error| setting.refuse(error.to_string(), advice))?;
    Ok(Box::new(move || read_hosts(&path)))
}

fn read_hosts(path: &Path) -> io::Result<Vec<(IpAddr, String)>> {
    let refuse = |problem: String| io::Error::other(format!("{}: {problem}", path.display()));
    let text = text_file::read(path, Charset::Utf8Lossy).map_err(|error| refuse(error.to_string()))?;
    let mut hosts = Vec::new();
    for (line, number) in text.lines().zip(1..) {
        let line = line.split('#').next().unwrap_or_default();
        if let Some(slip) = text_file::slip(line) {
            return Err(refuse(format!("line {number} has {slip}")));
        } else if line.contains(char::REPLACEMENT_CHARACTER) {
            return Err(refuse(format!("line {number} is not valid UTF-8")));
        }
        let mut words = line.split_ascii_whitespace();
        let Some(address) = words.next() else { continue };
        let address =
            address.parse().map_err(|_| refuse(format!("line {number} does not begin with an IP address")))?;
        hosts.extend(words.map(|name| (address, name.to_owned())));
    }
    Ok(hosts)
}
