//! Ensemble membership and quorum rules.
//!
//! [`Membership`] is one version of the ensemble's configuration, as defined by `server.N`, `group.N` and `weight.N`.
//! Apache calls it a QuorumVerifier. Its text form appears in election notifications, in NEWLEADER and in the znode
//! `/zookeeper/config`.
//!
//! The election, ZAB and the code for that znode all use this module, so it is in a layer below them. Parsing zoo.cfg
//! and reporting its errors is left to the `config` module.
//!
//! - `member`: one `server.N`.
//! - `arithmetic`: which sets of servers are quorums.
//! - `membership`: a whole configuration and its text format.
//! - `configurations`: the committed and the proposed configuration, and the rules for both at once.
//! - `voters`: what a member saves of a configuration, to notice an edit.
//! - `change`: applying a `reconfig` request.
//! - `java_order`: the order in which Java lists the members. The text format must use the same order.

mod arithmetic;
mod change;
mod configurations;
mod java_order;
mod member;
mod membership;
mod voters;

pub use arithmetic::Quorums;
pub use change::{Change, ChangeRefused, ChangeRules};
pub use configurations::{Answers, Configurations};
pub use member::{HostPort, Member, PeerAddress, PeerType, QuorumError, QuorumErrorKind};
pub use membership::{MEMBERS_MAX, Membership, TEXT_MAX};
pub use voters::Voters;
