//! The configuration keys of the web console. Apache's server has none of these keys.

use zoo_core::ids::ServerId;
use zoo_core::quorum::HostPort;

use super::error::ConfigError;
use super::key::{declare, key};
use super::settings::{Setting, Settings};
use crate::http::console::{Endpoint, Policy};

declare! {
    BROWSE = key("admin.console.browse").switch(false);
    WRITE = key("admin.console.write").or("false").access();
    HOSTS = key("admin.console.hosts").access();
    MEMBERS = key("admin.console.members").access();
}

pub(super) fn read(settings: &mut Settings) -> Result<Policy, ConfigError> {
    let mut policy =
        Policy { may_browse: settings.boolean(BROWSE)?, may_write: settings.boolean(WRITE)?, ..Policy::default() };
    if let Some(setting) = settings.text(HOSTS) {
        policy.hosts = items(&setting).map(|name| host(&setting, name)).collect::<Result<_, _>>()?;
    }
    if let Some(setting) = settings.text(MEMBERS) {
        let advice = "use ID=HOST:PORT for a client port or ID=http://HOST:PORT for an admin port, separated by commas";
        let parse = |item| member(item).ok_or_else(|| setting.refuse(format!("\"{item}\" is not valid"), advice));
        policy.members = items(&setting).map(parse).collect::<Result<_, _>>()?;
    }
    Ok(policy)
}

/// Whether the operator has turned the tree browser on, and not only left it on.
pub(super) fn is_browsing_chosen(settings: &mut Settings) -> Result<bool, ConfigError> {
    Ok(settings.text(BROWSE).is_some() && settings.boolean(BROWSE)?)
}

fn items(setting: &Setting) -> impl Iterator<Item = &str> {
    setting.value.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter))
}

fn host(setting: &Setting, name: &str) -> Result<String, ConfigError> {
    if name == "*" || is_name(name.strip_prefix("*.").unwrap_or(name)) {
        return Ok(name.trim_end_matches('.').to_ascii_lowercase());
    }
    let advice = "use names without a scheme or port, as in zk.example.com or *.example.com";
    Err(setting.refuse(format!("\"{name}\" is not a host name"), advice))
}

fn member(item: &str) -> Option<(ServerId, Endpoint)> {
    let (id, address) = item.split_once('=')?;
    let admin = address
        .strip_prefix("http://")
        .or_else(|| address.strip_prefix("https://"))
        .map(|rest| rest.trim_end_matches('/'));
    let (host, port) = admin.unwrap_or(address).rsplit_once(':')?;
    let ipv6 = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let host = ipv6.or_else(|| is_name(host).then_some(host))?;
    let address = HostPort { host: host.to_owned(), port: port.parse().ok()? };
    let endpoint = if admin.is_some() { Endpoint::Admin(address) } else { Endpoint::Client(address) };
    Some((ServerId(id.parse().ok()?), endpoint))
}
