//! The shell commands `config` and `reconfig`, which show and change the ensemble's configuration.

use std::path::Path;

use zoo_runtime::client::Reconfig;

use super::answer::Answer;
use super::context::Context;
use super::failure::Failure;
use super::options::Parsed;
use crate::config::properties;
use crate::text_file::{self, Charset};

pub(super) const RECONFIG_SYNTAX: &str = "[-s] [-v version] [[-file path] | [-members serverID=host:port1:port2;port3[,...]*]] | \
                               [-add serverId=host:port1:port2;port3[,...]]* [-remove serverId[,...]*]";

/// Runs `config [-c] [-w] [-s]`, which prints the ensemble's configuration.
pub(super) fn config(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let (data, stat) = if parsed.has("w") {
        context.client.config_and_watch().map(|(data, stat, _)| (data, stat))?
    } else {
        context.client.config()?
    };
    let data = data.unwrap_or_else(|| b"null".to_vec());
    let text = String::from_utf8_lossy(&data);
    let answer = if parsed.has("c") {
        let (version, servers) = client_addresses(&text);
        let line = format!("{version} {}", servers.join(","));
        Answer::default().line(line).field("version", version).field("servers", servers)
    } else {
        Answer::default().bytes(&data).field("config", text.as_ref())
    };
    Ok(answer.stat(&stat, parsed.has("s")))
}

/// Runs the `reconfig` command, which either adds and removes members or replaces the whole member list.
pub(super) fn reconfig(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let given = |name: &str| parsed.value(name);
    let by_all = given("file").is_some() || given("members").is_some();
    let by_some = given("add").is_some() || given("remove").is_some();
    if !by_all && !by_some {
        return Err(format!("reconfig {RECONFIG_SYNTAX}").into());
    }
    if by_all && by_some {
        return Err(
            "Can't use -file or -members together with -add or -remove (mixing incremental and non-incremental \
                    modes is not allowed)"
                .into(),
        );
    }
    if given("file").is_some() && given("members").is_some() {
        return Err("Can't use -file and -members together (conflicting non-incremental modes)".into());
    }
    let version = given("v").map(|text| i64::from_str_radix(text, 16)).transpose();
    let version = version.map_err(|_| Failure::from("-v must be followed by a long (configuration version)"))?;
    let lower = |name: &str| given(name).map(str::to_lowercase);
    let members = match given("file") {
        Some(path) => Some(members_of_file(path).map_err(|problem| format!("Error processing {path}: {problem}"))?),
        None => lower("members"),
    };
    let (joining, leaving) = (lower("add"), lower("remove"));
    let change = match &members {
        Some(members) => Reconfig::Members(members),
        None => Reconfig::Incremental { joining: joining.as_deref(), leaving: leaving.as_deref() },
    };
    let (config, stat) = context.client.reconfig(change, version)?;
    let answer = Answer::default().line("Committed new configuration:").bytes(&config);
    Ok(answer.field("config", String::from_utf8_lossy(&config).as_ref()).stat(&stat, parsed.has("s")))
}

/// The members in a dynamic configuration file. A mistyped line would remove its member, so any other key is an error.
fn members_of_file(path: &str) -> Result<String, String> {
    let text = text_file::read(Path::new(path), Charset::Latin1).map_err(|error| error.to_string())?;
    let mut lines = Vec::new();
    for entry in properties::parse(&text).map_err(|error| format!("line {} has {error}", error.line))? {
        let line = format!("{}={}", entry.key, entry.value.trim_ascii());
        if let Some(slip) = text_file::slip(&line) {
            return Err(format!("line {} has {slip}", entry.line));
        } else if ["server.", "group.", "weight."].iter().any(|start| line.starts_with(start)) {
            lines.push(line);
        } else if entry.key != "version" {
            return Err(format!("line {} sets none of server.N, group.N, weight.N and version", entry.line));
        }
    }
    if lines.is_empty() { Err("no server.N lines".to_owned()) } else { Ok(lines.join("\n")) }
}

/// Extracts the version and the servers' client addresses from the text of an ensemble configuration.
fn client_addresses(config: &str) -> (&str, Vec<String>) {
    let mut version = "";
    let mut addresses = Vec::new();
    for line in config.lines() {
        let Some((key, value)) = line.split_once('=') else { continue };
        match key.trim() {
            "version" => version = value.trim(),
            // server.N=host:port:port[:role];[client host:]client port
            key if key.starts_with("server.") => {
                if let Some((_, client)) = value.split_once(';') {
                    let client = client.trim();
                    let has_host = client.contains(':');
                    addresses.push(if has_host { client.to_owned() } else { format!("0.0.0.0:{client}") });
                }
            }
            _ => {}
        }
    }
    (version, addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_addresses_are_found() {
        let config = "server.1=a:1:2:participant;10.0.0.1:2181\nserver.2=b:1:2;2182\nserver.3=c:1:2\nversion=1a";
        assert_eq!(client_addresses(config), ("1a", vec!["10.0.0.1:2181".to_owned(), "0.0.0.0:2182".to_owned()]));
        assert_eq!(client_addresses(""), ("", vec![]));
    }
}
