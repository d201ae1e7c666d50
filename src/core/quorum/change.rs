//! Applies a `reconfig` request to a configuration, either incrementally or by replacing all members.
//!
//! This module makes the same checks as Apache's `PrepRequestProcessor`, in the same order, and reports the same
//! errors. Most invalid requests fail with "bad arguments". A malformed number fails with "marshalling error", because
//! Apache's parser throws an uncaught exception in that case.
//!
//! Higher layers make the remaining checks: whether another change is pending, whether the client has permission, and
//! whether enough servers are available.

use super::arithmetic::Quorums;
use super::member::{HostPort, Member, QuorumErrorKind};
use super::membership::Membership;
use crate::ids::ServerId;

/// A requested membership change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Change<'a> {
    /// Replaces all members. The configuration lines are separated by newlines or commas.
    All(&'a str),
    /// An incremental change: servers join, leave, or change their role or addresses.
    Some {
        /// The `server.N=...` lines of the servers to add or change, separated by commas. Each must include a client
        /// address.
        joining: Option<&'a str>,
        /// Comma-separated server ids. Ids of non-members are ignored.
        leaving: Option<&'a str>,
    },
}

/// The constraints on every configuration of this ensemble.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ChangeRules {
    /// Whether `standaloneEnabled` is set. If so, the ensemble cannot shrink to one voter, because a single server
    /// would run standalone.
    pub standalone_enabled: bool,
    /// Whether a member may have several addresses (`multiAddress.enabled`).
    pub multi_address: bool,
}

/// Why a change was rejected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ChangeRefused {
    /// The requested configuration is malformed or not allowed.
    Arguments(String),
    /// A number cannot be parsed.
    Number(String),
}

impl Membership {
    /// Returns this configuration with `change` applied and the given `version`.
    ///
    /// # Errors
    /// If the change or the resulting configuration is invalid.
    pub fn changed(&self, change: &Change<'_>, version: i64, rules: ChangeRules) -> Result<Self, ChangeRefused> {
        let mut changed = match *change {
            Change::All(text) => Self::all_anew(text)?,
            Change::Some { joining, leaving } => self.with_some_changed(joining, leaving, rules)?,
        };
        changed.fill_wildcards(self);
        if !rules.multi_address && changed.members.values().any(|member| member.addresses.len() > 1) {
            return Err(arguments("more than one address for a server, while multiAddress.enabled is false"));
        }
        let least = if rules.standalone_enabled { 2 } else { 1 };
        if changed.participants().count() < least {
            return Err(arguments(format!("fewer than {least} servers would vote")));
        }
        Ok(Self { version, ..changed })
    }

    fn all_anew(text: &str) -> Result<Self, ChangeRefused> {
        let text = text.replace(',', "\n");
        Self::parse_text(&text).map_err(|error| match error.kind {
            QuorumErrorKind::Number => ChangeRefused::Number(error.problem),
            // If all servers are observers, Apache fails with the same error as for a malformed number.
            QuorumErrorKind::NoVoter if text.contains("server.") => ChangeRefused::Number(error.problem),
            _ => ChangeRefused::Arguments(error.problem),
        })
    }

    fn with_some_changed(
        &self,
        joining: Option<&str>,
        leaving: Option<&str>,
        rules: ChangeRules,
    ) -> Result<Self, ChangeRefused> {
        if self.quorums != Quorums::Majority {
            return Err(arguments("incremental changes do not work with groups: list all members"));
        }
        let mut members = self.members.clone();
        for word in words(leaving.unwrap_or_default(), ',') {
            members.remove(&ServerId(number(word)?));
        }
        for word in words(joining.unwrap_or_default(), ',') {
            let [key, value] = *words(word, '=').collect::<Vec<_>>() else {
                return Err(arguments(format!("\"{word}\" is not of the form server.N=...")));
            };
            let id = ServerId(number(key.rsplit_once('.').map_or(key, |(_, number)| number))?);
            let member = Member::parse(id, value, rules.multi_address)
                .map_err(|error| ChangeRefused::Arguments(error.problem))?;
            if member.client.is_none() && member.secure_client.is_none() {
                return Err(arguments(format!("server.{} joins without a client port", id.0)));
            }
            if let Some(other) = members.values().find(|other| other.id != id && shares_address(&member, other)) {
                return Err(arguments(format!("server.{} and server.{} have an address in common", id.0, other.id.0)));
            }
            members.insert(id, member);
        }
        Self::new(members, Quorums::Majority, self.version).map_err(|error| ChangeRefused::Arguments(error.problem))
    }
}

fn arguments(problem: impl Into<String>) -> ChangeRefused {
    ChangeRefused::Arguments(problem.into())
}

/// Like Apache's `StringUtils.split`: trims the parts and drops empty ones.
fn words(text: &str, separator: char) -> impl Iterator<Item = &str> {
    text.split(separator).map(str::trim).filter(|word| !word.is_empty())
}

fn number(text: &str) -> Result<i64, ChangeRefused> {
    text.parse().map_err(|_| ChangeRefused::Number(format!("\"{text}\" is not a number")))
}

/// Whether two members share a host and port, among all their quorum, election and client addresses. As in Apache,
/// wildcard and loopback addresses are ignored, because tests run several servers on one machine.
fn shares_address(one: &Member, other: &Member) -> bool {
    let mine: Vec<_> = own_addresses(one).collect();
    own_addresses(other).any(|address| mine.contains(&address))
}

fn own_addresses(member: &Member) -> impl Iterator<Item = (String, u16)> {
    let peers = member.addresses.iter().flat_map(|address| [&address.quorum, &address.election]);
    peers
        .chain(&member.client)
        .chain(&member.secure_client)
        .filter(|address| !is_special(address))
        .map(|address| (address.java_host().to_lowercase(), address.port))
}

fn is_special(address: &HostPort) -> bool {
    address.is_loopback() || address.is_wildcard()
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: ChangeRules = ChangeRules { standalone_enabled: true, multi_address: false };

    fn three() -> Membership {
        let text = "server.1=a:1:2;3\nserver.2=b:1:2;3\nserver.3=c:1:2;3\nversion=100000000";
        Membership::parse_text(text).unwrap()
    }

    fn some(joining: &str, leaving: &str) -> Result<String, ChangeRefused> {
        let change = Change::Some { joining: Some(joining), leaving: Some(leaving) };
        three().changed(&change, 0x1_0000_0005, RULES).map(|changed| changed.to_text())
    }

    fn all(text: &str) -> Result<String, ChangeRefused> {
        three().changed(&Change::All(text), 7, RULES).map(|changed| changed.to_text())
    }

    #[test]
    fn an_incremental_change_adds_and_removes_members() {
        let one_more = "server.1=a:1:2:participant;0.0.0.0:3\nserver.3=c:1:2:participant;0.0.0.0:3\n\
                        server.4=d:1:2:observer;0.0.0.0:9\nversion=100000005";
        assert_eq!(some("server.4=d:1:2:observer;9", "2").unwrap(), one_more);
        // A member in both `joining` and `leaving` is updated and stays. Unknown ids in `leaving` are ignored.
        let changed = some(" server.2 = b:1:2:observer;3 ,, ", "2,77,").unwrap();
        assert!(changed.contains("server.2=b:1:2:observer;0.0.0.0:3\n"), "{changed}");
        // An empty change still creates a new version.
        assert!(some("", "").unwrap().ends_with("server.3=c:1:2:participant;0.0.0.0:3\nversion=100000005"));
        // Only the number after the dot matters in a key: `x.4` means `server.4`.
        assert!(some("x.4=d:1:2;9", "").unwrap().contains("server.4=d:1:2:participant"));
    }

    #[test]
    fn a_non_incremental_change_replaces_all_members() {
        let text = "server.7=x:1:2\nserver.8=y:1:2,server.9=z:1:2:observer";
        let members = "server.7=x:1:2:participant\nserver.8=y:1:2:participant\nserver.9=z:1:2:observer\nversion=7";
        assert_eq!(all(text).unwrap(), members);
        assert!(
            all("server.1=a:1:2,server.2=b:1:2,group.1=1:2,weight.1=2").unwrap().contains("group.1=1:2\nweight.1=2")
        );
        assert_eq!(all("server.1=a:1:2\nserver.2=b:1:2\nversion=99").unwrap().lines().last(), Some("version=7"));
    }

    #[test]
    fn an_invalid_change_is_refused_as_in_apache() {
        let is_argument = |made: Result<String, ChangeRefused>, words: &str| {
            assert!(matches!(&made, Err(ChangeRefused::Arguments(why)) if why.contains(words)), "{made:?}");
        };
        is_argument(some("some thing", ""), "not of the form");
        is_argument(some("server.4=d:1:2=x;9", ""), "not of the form");
        is_argument(some("server.4=d:1:2", ""), "without a client port");
        is_argument(some("server.4=d:1;9", ""), "does not have the form");
        is_argument(some("server.4=d:1:2|e:1:2;9", ""), "more than one address");
        is_argument(some("", "1,2"), "fewer than 2");
        is_argument(some("server.1=a:1:2:observer;3,server.2=b:1:2:observer;3", ""), "fewer than 2");
        is_argument(all(""), "no voting member");
        is_argument(all("server.1=a:1:2"), "fewer than 2");
        is_argument(all("server.1=a:1:2,tickTime=3"), "is not a membership key");
        for made in
            [some("server.x=d:1:2;9", ""), some("", "one"), all("server.x=a:1:2"), all("server.1=a:1:2:observer")]
        {
            assert!(matches!(made, Err(ChangeRefused::Number(_))), "{made:?}");
        }
        let groups = Membership::parse_text("server.1=a:1:2\nserver.2=b:1:2\ngroup.1=1:2").unwrap();
        let change = Change::Some { joining: None, leaving: Some("2") };
        assert!(matches!(groups.changed(&change, 1, RULES), Err(ChangeRefused::Arguments(_))));
        // If `standaloneEnabled` is false, an ensemble may shrink to a single voter.
        let rules = ChangeRules { standalone_enabled: false, ..RULES };
        assert!(three().changed(&Change::Some { joining: None, leaving: Some("1,2") }, 1, rules).is_ok());
        assert!(three().changed(&Change::Some { joining: None, leaving: Some("1,2,3") }, 1, rules).is_err());
    }

    #[test]
    fn two_members_do_not_share_an_address() {
        let refused = |joining: &str| matches!(some(joining, ""), Err(ChangeRefused::Arguments(why)) if why.contains("in common"));
        assert!(refused("server.4=a:1:9;8"));
        assert!(refused("server.4=A:9:2;8"));
        assert!(refused("server.4=d:5:6;b:1"));
        assert!(!refused("server.4=d:1:2;3"), "wildcard addresses do not conflict");
        assert!(!refused("server.1=a:1:2;4"), "a member may keep its own addresses");
        let local = Membership::parse_text("server.1=localhost:1:2;127.0.0.1:3\nserver.2=127.0.0.1:1:2").unwrap();
        let change = Change::Some { joining: Some("server.3=localhost:1:2;127.0.0.1:3"), leaving: None };
        assert!(local.changed(&change, 1, RULES).is_ok());
    }

    #[test]
    fn a_wildcard_does_not_replace_a_known_host() {
        let changed = some("server.2=0.0.0.0:5:6;3", "").unwrap();
        assert!(changed.contains("server.2=b:5:6:participant"), "{changed}");
        // Apache accepts this, and kazoo's tests rely on it.
        let added = some("server.4=0.0.0.0:7:8:observer;9", "").unwrap();
        assert!(added.contains("server.4=0.0.0.0:7:8:observer"), "{added}");
    }
}
