//! An ensemble configuration (members, quorum rule and version) and its conversion to and from Apache's text format.
//!
//! The text is the output of Apache's `QuorumVerifier.toString`. It appears in every election notification, in
//! NEWLEADER and in `/zookeeper/config`. Two servers that have the same configuration lines produce exactly the same
//! text.
//!
//! A [`Membership`] parsed here or by `config` has at least one participant and at most [`MEMBERS_MAX`] members. With
//! hierarchical quorums, every participant has a group and a weight.
//!
//! Sources: `QuorumMaj`, `QuorumHierarchical`, `QuorumPeerConfig.parseDynamicConfig`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use super::arithmetic::Quorums;
use super::java_order::java_order;
use super::member::{Member, QuorumError, QuorumErrorKind, java_split};
use crate::ids::{ServerId, Zxid};

/// The maximum number of members. A session id has only one byte for the server id, so more members could not create
/// distinct session ids.
pub const MEMBERS_MAX: usize = 255;

/// The maximum length of a configuration text in bytes. A longer one does not fit in an election frame.
pub const TEXT_MAX: usize = 512 * 1024;

/// The members of an ensemble and their quorum rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// The members, by server id.
    pub members: BTreeMap<ServerId, Member>,
    /// How quorums are counted.
    pub quorums: Quorums,
    /// The configuration's version (the zxid of the reconfig that made it), 0 for one that was never changed.
    pub version: i64,
}

impl Membership {
    /// Builds a configuration from parsed parts. In a hierarchy, a participant's weight defaults to 1.
    ///
    /// # Errors
    /// Fails if there are too many members. With hierarchical quorums, it also fails if a participant belongs to no
    /// group.
    pub fn new(members: BTreeMap<ServerId, Member>, mut quorums: Quorums, version: i64) -> Result<Self, QuorumError> {
        if members.len() > MEMBERS_MAX {
            return Err(QuorumError::form(format!("more than {MEMBERS_MAX} servers"), "an ensemble cannot be larger"));
        }
        if let Quorums::Hierarchical { groups, weights } = &mut quorums {
            for member in members.values().filter(|member| member.is_participant()) {
                if !groups.contains_key(&member.id) {
                    return Err(QuorumError::conflict(
                        format!("server {} is not in a group", member.id.0),
                        "with group or weight lines every participant needs a group: add it to a group.N line",
                    ));
                }
                weights.entry(member.id).or_insert(1);
            }
        }
        Ok(Self { members, quorums, version })
    }

    /// The voting members, ordered by id.
    pub fn participants(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| member.is_participant())
    }

    /// The non-voting members, ordered by id.
    pub fn observers(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| !member.is_participant())
    }

    /// Whether `id` is a member that votes.
    pub fn is_participant(&self, id: ServerId) -> bool {
        self.members.get(&id).is_some_and(Member::is_participant)
    }

    /// The weight of a server in an election. A server with weight 0 cannot lead.
    pub fn weight(&self, id: ServerId) -> i64 {
        self.quorums.weight(id)
    }

    /// Whether these servers form a quorum. Non-voters are not counted.
    pub fn contains_quorum(&self, acks: impl IntoIterator<Item = ServerId>) -> bool {
        let voters: BTreeSet<_> = self.participants().map(|member| member.id).collect();
        self.quorums.contains_quorum(&voters, acks)
    }

    /// Whether every quorum includes at least one of `servers`.
    pub fn meets_every_quorum(&self, servers: &BTreeSet<ServerId>) -> bool {
        !self.contains_quorum(self.participants().map(|member| member.id).filter(|id| !servers.contains(id)))
    }

    /// Whether the servers that have `answered` are a quorum that has every committed record that still exists.
    /// `complete` are those among them that have lost nothing. See "Who counts" in the protocol guide.
    pub fn suffices(&self, answered: &BTreeSet<ServerId>, complete: &BTreeSet<ServerId>) -> bool {
        self.contains_quorum(answered.iter().copied())
            && (self.meets_every_quorum(complete) || self.participants().all(|member| answered.contains(&member.id)))
    }

    /// Whether both configurations have the same members, roles, addresses and quorums. Their versions may differ.
    pub fn same_members(&self, other: &Self) -> bool {
        self.members == other.members && self.quorums == other.quorums
    }

    /// Like [`Self::same_members`], but a wildcard host matches any host.
    pub fn agrees_with(&self, other: &Self) -> bool {
        let (mut one, mut two) = (self.clone(), other.clone());
        one.fill_wildcards(other);
        two.fill_wildcards(self);
        one.same_members(&two)
    }

    /// Replaces each wildcard host, such as `0.0.0.0`, with the host that `known` lists for the same server, if any.
    /// Returns whether that changed anything.
    pub fn fill_wildcards(&mut self, known: &Self) -> bool {
        let mut has_changed = false;
        for (id, member) in &mut self.members {
            let mut hosts = known.members.get(id).into_iter().flat_map(|known| &known.addresses);
            let Some(known) = hosts.find(|address| !address.quorum.is_wildcard()) else { continue };
            for address in member.addresses.iter_mut().filter(|address| address.quorum.is_wildcard()) {
                address.quorum.host.clone_from(&known.quorum.host);
                address.election.host.clone_from(&known.election.host);
                has_changed = true;
            }
        }
        has_changed
    }

    /// Whether a `reconfig` created this configuration version. A version that a `reconfig` created is a zxid with a
    /// nonzero counter.
    ///
    /// A nonzero version alone does not prove that a `reconfig` has run. A hand-written configuration starts with
    /// version 0, but its first leader gives it a version without changing any member (ZOOKEEPER-1783). That version is
    /// a zxid with the leader's epoch and counter 0. Older Apache leaders do this even if `reconfigEnabled` is false.
    pub const fn is_reconfiguration(version: i64) -> bool {
        Zxid(version).counter() != 0
    }

    /// Whether the ensemble's addresses differ between `self` and `other`. They differ when data is copied or restored
    /// to other machines.
    ///
    /// Normally this function compares only the addresses of server `my_id`. That is impossible if its `server.N` line
    /// has a wildcard host, such as `0.0.0.0`. The function then compares the other servers instead, and returns true
    /// only if all of them have moved.
    pub fn has_moved(&self, my_id: ServerId, other: &Self) -> bool {
        let address_changed = |id: &ServerId| self.members.get(id)?.has_moved(other.members.get(id)?);
        address_changed(&my_id).unwrap_or_else(|| {
            let others: Vec<bool> =
                self.members.keys().filter(|id| **id != my_id).filter_map(address_changed).collect();
            !others.is_empty() && others.into_iter().all(|has_moved| has_moved)
        })
    }

    /// Formats the membership as Apache does, with one line per member, group and weight. The last line is `version=`
    /// with a hexadecimal number, and has no trailing newline.
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        for id in java_order(self.members.keys().map(|id| id.0)) {
            writeln!(text, "server.{id}={}", self.members[&ServerId(id)]).expect("writing to a String cannot fail");
        }
        if let Quorums::Hierarchical { groups, weights } = &self.quorums {
            let mut lists = BTreeMap::<i64, Vec<String>>::new();
            for id in java_order(groups.keys().map(|id| id.0)) {
                lists.entry(groups[&ServerId(id)]).or_default().push(id.to_string());
            }
            for group in java_order(lists.keys().copied()) {
                writeln!(text, "group.{group}={}", lists[&group].join(":")).expect("writing to a String cannot fail");
            }
            for id in java_order(weights.keys().map(|id| id.0)) {
                writeln!(text, "weight.{id}={}", weights[&ServerId(id)]).expect("writing to a String cannot fail");
            }
        }
        write!(text, "version={:x}", self.version).expect("writing to a String cannot fail");
        text
    }

    /// Parses a configuration in Apache's text format, which consists of `key=value` lines. As in a Java properties
    /// file, whitespace and comments are allowed, and `:` may replace `=`.
    ///
    /// # Errors
    /// If a line is invalid, lines contradict each other, or there is no voting member.
    pub fn parse_text(text: &str) -> Result<Self, QuorumError> {
        if text.len() > TEXT_MAX {
            return Err(QuorumError::form(
                format!("configuration of {} bytes is too long", text.len()),
                "send a shorter one",
            ));
        }
        let mut lines = BTreeMap::new();
        for line in text.split(['\n', '\r']) {
            let line = line.trim_start_matches([' ', '\t', '\x0c']);
            if line.is_empty() || line.starts_with(['#', '!']) {
                continue;
            }
            let end = line.find(['=', ':', ' ', '\t', '\x0c']).unwrap_or(line.len());
            let (key, rest) = line.split_at(end);
            let rest = rest.trim_start_matches([' ', '\t', '\x0c']);
            let value = rest.strip_prefix(['=', ':']).unwrap_or(rest);
            // As in a Properties file, the last value of a key wins.
            lines.insert(key, value.trim());
        }
        let mut members = BTreeMap::new();
        let mut groups = BTreeMap::new();
        let mut weights = BTreeMap::new();
        let mut hierarchical = false;
        let mut version = 0;
        for (key, value) in lines {
            if key.starts_with("server.") {
                let id = ServerId(number_of(key)?);
                members.insert(id, Member::parse(id, value, true)?);
            } else if key.starts_with("group") {
                hierarchical = true;
                let group = number_of(key)?;
                for word in java_split(value, ':') {
                    let id = ServerId(number(word)?);
                    if groups.insert(id, group).is_some() {
                        return Err(QuorumError::conflict(
                            format!("server {} is in more than one group", id.0),
                            "list each server in only one group",
                        ));
                    }
                }
            } else if key.starts_with("weight") {
                hierarchical = true;
                weights.insert(ServerId(number_of(key)?), number(value)?);
            } else if key == "version" {
                version = i64::from_str_radix(value, 16).map_err(|_| {
                    QuorumError::form(
                        format!("\"{value}\" is not a hexadecimal number"),
                        "give the version as reconfig wrote it",
                    )
                })?;
            } else {
                return Err(QuorumError::form(
                    format!("\"{key}\" is not a membership key"),
                    "use only server.N, group.N, weight.N and version",
                ));
            }
        }
        let quorums = if hierarchical { Quorums::Hierarchical { groups, weights } } else { Quorums::Majority };
        let membership = Self::new(members, quorums, version)?;
        if membership.participants().next().is_none() {
            return Err(QuorumError::new(
                QuorumErrorKind::NoVoter,
                "no voting member",
                "configure at least one participant",
            ));
        }
        Ok(membership)
    }
}

/// Parses the number `N` in a key such as `server.N`.
fn number_of(key: &str) -> Result<i64, QuorumError> {
    number(key.split_once('.').map_or(key, |(_, number)| number))
}

fn number(text: &str) -> Result<i64, QuorumError> {
    text.trim().parse().map_err(|_| {
        let problem = format!("\"{text}\" is not a number");
        QuorumError::new(QuorumErrorKind::Number, problem, "use an integer for server ids, group ids and weights")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each pair holds a configuration text and Apache's output for that text. The output comes from `toString` of
    /// `QuorumMaj` or `QuorumHierarchical` (zookeeper.jar 3.8.0, Java 17).
    const JAVA: &[(&str, &str)] = &[
        (
            "server.1=127.0.0.1:2888:3888\nserver.2=127.0.0.1:2889:3889\nserver.3=127.0.0.1:2890:3890:observer",
            "server.1=127.0.0.1:2888:3888:participant\nserver.2=127.0.0.1:2889:3889:participant\nserver.3=127.0.0.1:2890:3890:observer\nversion=0",
        ),
        (
            "server.1=localhost:2888:3888;2181\nserver.2=[::1]:2889:3889:participant;[::]:2182\nserver.3=zk3.invalid:2890:3890:observer;zk3.invalid:2183\nversion=10000000a",
            "server.1=localhost:2888:3888:participant;0.0.0.0:2181\nserver.2=[0:0:0:0:0:0:0:1]:2889:3889:participant;[0:0:0:0:0:0:0:0]:2182\nserver.3=zk3.invalid:2890:3890:observer;zk3.invalid:2183\nversion=10000000a",
        ),
        (
            "server.2=a:1:2\nserver.3=b:1:2\nserver.17=c:1:2\nserver.100=d:1:2\nversion=7fffffffffffffff",
            "server.17=c:1:2:participant\nserver.2=a:1:2:participant\nserver.3=b:1:2:participant\nserver.100=d:1:2:participant\nversion=7fffffffffffffff",
        ),
        (
            "server.1=b:1:2:observer|a:3:4:observer;2181\nserver.2=c:1:2\nserver.3=d:1:2",
            "server.1=a:3:4|b:1:2:observer;0.0.0.0:2181\nserver.2=c:1:2:participant\nserver.3=d:1:2:participant\nversion=0",
        ),
        (
            "server.1=a:1:2\nserver.2=b:1:2\nserver.3=c:1:2\nserver.4=d:1:2:observer\ngroup.1=1:2\ngroup.20=3\nweight.2=3\nweight.3=0\nversion=ff",
            "server.1=a:1:2:participant\nserver.2=b:1:2:participant\nserver.3=c:1:2:participant\nserver.4=d:1:2:observer\ngroup.1=1:2\ngroup.20=3\nweight.1=1\nweight.2=3\nweight.3=0\nversion=ff",
        ),
        (
            "server.1=a:1:2\nserver.2=b:1:2\nserver.4=d:1:2:observer\ngroup.1=1:2:4\nweight.4=2",
            "server.1=a:1:2:participant\nserver.2=b:1:2:participant\nserver.4=d:1:2:observer\ngroup.1=1:2:4\nweight.1=1\nweight.2=1\nweight.4=2\nversion=0",
        ),
        (
            "server.1=[2001:DB8::1]:1:2;[::ffff:1.2.3.4]:5\nserver.2=[fe80::1%1]:1:2\nserver.3=0.0.0.0:1:2;0.0.0.0:9",
            "server.1=[2001:db8:0:0:0:0:0:1]:1:2:participant;1.2.3.4:5\nserver.2=[fe80:0:0:0:0:0:0:1%1]:1:2:participant\nserver.3=0.0.0.0:1:2:participant;0.0.0.0:9\nversion=0",
        ),
        (
            "server.1=h1:1:2\nserver.2=h2:1:2\nserver.3=h3:1:2\nserver.4=h4:1:2\nserver.5=h5:1:2\nserver.6=h6:1:2\nserver.7=h7:1:2\nserver.8=h8:1:2\nserver.9=h9:1:2\nserver.10=h10:1:2\nserver.11=h11:1:2\nserver.12=h12:1:2\nserver.30=x:1:2",
            "server.1=h1:1:2:participant\nserver.2=h2:1:2:participant\nserver.3=h3:1:2:participant\nserver.4=h4:1:2:participant\nserver.5=h5:1:2:participant\nserver.6=h6:1:2:participant\nserver.7=h7:1:2:participant\nserver.8=h8:1:2:participant\nserver.9=h9:1:2:participant\nserver.10=h10:1:2:participant\nserver.11=h11:1:2:participant\nserver.12=h12:1:2:participant\nserver.30=x:1:2:participant\nversion=0",
        ),
    ];

    #[test]
    fn the_configuration_text_matches_apache_byte_for_byte() {
        for (lines, text) in JAVA {
            let membership = Membership::parse_text(lines).unwrap();
            assert_eq!(&membership.to_text(), text);
            let again = Membership::parse_text(text).unwrap();
            assert_eq!(&again.to_text(), text);
            assert_eq!(again.version, membership.version);
        }
    }

    #[test]
    fn a_secure_client_address_is_kept() {
        // Apache ZooKeeper 3.9 writes the secure client address after a second semicolon (`QuorumServer.toString`).
        // Version 3.8 does not support this format.
        let lines = "server.1=a:1:2;;2281\nserver.2=b:1:2;2181;h:2281";
        let text =
            "server.1=a:1:2:participant;;0.0.0.0:2281\nserver.2=b:1:2:participant;0.0.0.0:2181;h:2281\nversion=0";
        assert_eq!(Membership::parse_text(lines).unwrap().to_text(), text);
        assert_eq!(Membership::parse_text(text).unwrap().to_text(), text);
    }

    #[test]
    fn roles_weights_and_quorums() {
        let text = "# a comment\r\nserver.1: a:1:2\n  server.2 =b:1:2\nserver.3=c:1:2:observer\nversion=10000000a";
        let three = Membership::parse_text(text).unwrap();
        assert_eq!((three.participants().count(), three.observers().count(), three.version), (2, 1, 0x1_0000_000a));
        assert!(three.is_participant(ServerId(1)) && !three.is_participant(ServerId(3)));
        assert!(!three.is_participant(ServerId(9)));
        assert!(three.contains_quorum([1, 2].map(ServerId)));
        assert!(!three.contains_quorum([1, 3].map(ServerId)));
        assert!(three.same_members(&Membership { version: 7, ..three.clone() }));

        let groups = Membership::parse_text("server.1=a:1:2\nserver.2=b:1:2\ngroup.1=1:2\nweight.2=3").unwrap();
        assert_eq!((groups.weight(ServerId(1)), groups.weight(ServerId(2))), (1, 3));
        assert!(groups.contains_quorum([ServerId(2)]));
        assert!(!groups.contains_quorum([ServerId(1)]));
    }

    #[test]
    fn an_invalid_configuration_reports_the_reason() {
        let many: String = (0..=MEMBERS_MAX).map(|id| format!("server.{id}=a:1:2\n")).collect();
        for (text, words) in [
            ("server.1=a:1:2\nserver.2=b:1:2\ngroup.1=1", "server 2 is not in a group"),
            ("server.1=a:1:2\ngroup.1=1\ngroup.2=1", "server 1 is in more than one group"),
            ("server.one=a:1:2", "\"one\" is not a number"),
            ("server.1=a:1:2\ngroup=1", "\"group\" is not a number"),
            ("server.1=a:1:2\nversion=x", "not a hexadecimal number"),
            ("server.1=a:1:2\ntickTime=2000", "\"tickTime\" is not a membership key"),
            ("server.1=a:1:2:observer", "no voting member"),
            ("", "no voting member"),
            (&many, "more than 255 servers"),
        ] {
            let error = Membership::parse_text(text).unwrap_err();
            assert!(error.to_string().contains(words), "{text:?}: {error}");
        }
    }
}
