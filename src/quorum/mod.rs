//! Ensemble membership and quorum rules.
//!
//! [`Membership`] is one versioned configuration, defined by `server.N`, `group.N` and `weight.N`. Apache calls it a
//! QuorumVerifier. Election, broadcast and `/zookeeper/config` all use it, so it is in a layer below them. Its text
//! form is sent in notifications, in NEWLEADER and as the data of the config znode. The `config` module parses zoo.cfg
//! and reports errors in it.
//!
//! - `member`: one `server.N`.
//! - `arithmetic`: which sets of servers are quorums.
//! - `membership`: a whole configuration and its text format.
//! - `change`: applying a `reconfig` request.
//! - `java_order`: the order in which Java lists the members. The text format must use the same order.

mod arithmetic;
mod change;
mod java_order;
mod member;
mod membership;

pub use arithmetic::Quorums;
pub use change::{Change, ChangeRefused, ChangeRules};
pub use member::{HostPort, Member, PeerAddress, PeerType, QuorumError, QuorumErrorKind};
pub use membership::{MEMBERS_MAX, Membership, TEXT_MAX};
