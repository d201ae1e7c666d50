//! Parsing of the membership keys in zoo.cfg: `server.N`, `group.N`, `weight.N`, `version`.
//!
//! The `quorum` module defines the types and the syntax of `server.N`. The lines themselves are read here, so that an
//! error can name the line and the key.
//!
//! `group.N = a:b:c` and `weight.N = w` enable hierarchical quorums, where every participant is in exactly one group.
//! The rules follow Apache's `QuorumPeer.QuorumServer`, `QuorumMaj` and `QuorumHierarchical`.

use std::collections::BTreeMap;

use zoo_core::ids::ServerId;
use zoo_core::quorum::{MEMBERS_MAX, Member, Membership, QuorumError, QuorumErrorKind, Quorums};

use super::error::{ConfigError, ErrorKind, Location};
use super::key::{declare, key};

declare! {
    SERVERS = key("server.N").file_only();
    GROUPS = key("group.N").file_only();
    WEIGHTS = key("weight.N").or("1").file_only();
    VERSION = key("version").or("0").file_only();
}

/// One membership line of the configuration, such as `server.1=...`.
#[derive(Clone, Debug)]
pub(super) struct MemberLine {
    pub(super) key: String,
    pub(super) value: String,
    pub(super) place: Location,
}

/// Whether the line with this key describes the ensemble. `server.principal` and `server.realm` look like member keys,
/// but are excluded because they are Kerberos settings.
pub(super) fn is_member_key(key: &str) -> bool {
    let key = key.trim();
    (key.starts_with("server.") && key != "server.principal" && key != "server.realm")
        || key.starts_with("group")
        || key.starts_with("weight")
        || key == "version"
}

/// Converts an error of the `quorum` module into a configuration error, without a file or line number.
fn refused(error: QuorumError) -> ConfigError {
    let kind = match error.kind {
        QuorumErrorKind::Conflict | QuorumErrorKind::NoVoter => ErrorKind::Conflict,
        QuorumErrorKind::Form | QuorumErrorKind::Number => ErrorKind::Value,
    };
    ConfigError::new(kind, error.problem, error.advice)
}

/// Parses the membership from the `version` line and the lines whose keys begin with `server.`, `group` or `weight`.
pub(super) fn parse(lines: &[MemberLine], multi_address: bool) -> Result<Membership, ConfigError> {
    let mut members = BTreeMap::new();
    let mut groups = BTreeMap::new();
    let mut weights = BTreeMap::new();
    let mut hierarchical = false;
    let mut version = 0;
    for line in lines {
        let refuse = |error: ConfigError| error.key(&line.key).at(Some(line.place.clone()));
        if line.key.starts_with("server.") {
            let id = ServerId(number_of(&line.key).map_err(refuse)?);
            members.insert(id, parse_member(id, line, multi_address)?);
            if members.len() > MEMBERS_MAX {
                return Err(refuse(ConfigError::new(
                    ErrorKind::Value,
                    format!("more than {MEMBERS_MAX} servers"),
                    "an ensemble cannot be larger",
                )));
            }
        } else if line.key.starts_with("group") {
            hierarchical = true;
            let group = number_of(&line.key).map_err(refuse)?;
            for text in java_split(&line.value, ':') {
                let id = ServerId(parse_number(text).map_err(refuse)?);
                if groups.insert(id, group).is_some() {
                    return Err(refuse(ConfigError::new(
                        ErrorKind::Conflict,
                        format!("server {} is in more than one group", id.0),
                        "list each server in only one group",
                    )));
                }
            }
        } else if line.key.starts_with("weight") {
            hierarchical = true;
            let id = ServerId(number_of(&line.key).map_err(refuse)?);
            weights.insert(id, parse_number(&line.value).map_err(refuse)?);
        } else {
            version = parse_version(line)?;
        }
    }
    let quorums = if hierarchical { Quorums::Hierarchical { groups, weights } } else { Quorums::Majority };
    Membership::new(members, quorums, version).map_err(refused)
}

/// Reads the value of a `server.N` line.
pub(super) fn parse_member(id: ServerId, line: &MemberLine, multi_address: bool) -> Result<Member, ConfigError> {
    Member::parse(id, &line.value, multi_address)
        .map_err(|error| refused(error).key(&line.key).at(Some(line.place.clone())))
}

/// Returns the configuration version from the last `version` line, or 0 if there is no such line.
pub(super) fn version_of(lines: &[MemberLine]) -> Result<i64, ConfigError> {
    lines.iter().rfind(|line| line.key == "version").map_or(Ok(0), parse_version)
}

fn parse_version(line: &MemberLine) -> Result<i64, ConfigError> {
    i64::from_str_radix(&line.value, 16).map_err(|_| {
        let problem = format!("\"{}\" is not a hexadecimal number", line.value);
        ConfigError::new(ErrorKind::Value, problem, "use the version that reconfig wrote")
            .key(&line.key)
            .at(Some(line.place.clone()))
    })
}

/// Parses the `N` of a key such as `server.N`: everything after the first dot.
fn number_of(key: &str) -> Result<i64, ConfigError> {
    parse_number(key.split_once('.').map_or(key, |(_, number)| number))
}

fn parse_number(text: &str) -> Result<i64, ConfigError> {
    text.trim().parse().map_err(|_| {
        ConfigError::new(ErrorKind::Value, format!("\"{text}\" is not a number"), "use a numeric server or group id")
    })
}

/// Splits like Java's `String.split`, which drops empty strings at the end.
fn java_split(text: &str, separator: char) -> Vec<&str> {
    let mut words: Vec<_> = text.split(separator).collect();
    while words.len() > 1 && words.last().is_some_and(|word| word.is_empty()) {
        words.pop();
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Membership, ConfigError> {
        let lines: Vec<_> = text
            .lines()
            .enumerate()
            .filter_map(|(index, line)| {
                let (key, value) = line.trim().split_once('=')?;
                Some(MemberLine {
                    key: key.to_owned(),
                    value: value.to_owned(),
                    place: Location::Line { file: "zoo.cfg".into(), line: index + 1 },
                })
            })
            .collect();
        parse(&lines, text.contains("multi"))
    }

    /// Checks that the error names the invalid line. The syntax of server lines is tested in `quorum::member`.
    #[test]
    fn error_names_the_invalid_server_line() {
        for (text, kind, words) in [
            ("server.1=zk1:2888", ErrorKind::Value, "zoo.cfg:1: server.1: \"zk1:2888\" does not have the form"),
            (
                "server.1=zk1:2888:2888",
                ErrorKind::Conflict,
                "zoo.cfg:1: server.1: quorum port and election port are both",
            ),
            ("server.1=a:1:2\nserver.2=a:1:2|b:1:2", ErrorKind::Conflict, "zoo.cfg:2: server.2: more than one address"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.to_string().contains(words) && error.kind == kind, "{text:?}: {error}");
        }
    }

    #[test]
    fn majority_and_hierarchy() {
        let three = read("server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2:observer\nversion=10000000a").unwrap();
        assert_eq!((three.participants().count(), three.observers().count(), three.version), (2, 1, 0x1_0000_000a));
        assert_eq!(three.quorums, Quorums::Majority);

        let groups = read("server.1=a:1:2\nserver.2=b:1:2\ngroup.1=1:2\nweight.2=3").unwrap();
        let Quorums::Hierarchical { groups, weights } = groups.quorums else { panic!("not hierarchical") };
        assert_eq!(groups, BTreeMap::from([(ServerId(1), 1), (ServerId(2), 1)]));
        assert_eq!(weights, BTreeMap::from([(ServerId(1), 1), (ServerId(2), 3)]));

        for (text, words) in [
            ("server.1=a:1:2\nserver.2=b:1:2\ngroup.1=1", "server 2 is not in a group"),
            ("server.1=a:1:2\ngroup.1=1\ngroup.2=1", "zoo.cfg:3: group.2: server 1 is in more than one group"),
            ("server.one=a:1:2", "zoo.cfg:1: server.one: \"one\" is not a number"),
            ("server.1=a:1:2\ngroup=1", "zoo.cfg:2: group: \"group\" is not a number"),
            ("version=x", "not a hexadecimal number"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.to_string().contains(words), "{text:?}: {error}");
        }
    }
}
