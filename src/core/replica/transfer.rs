//! The operator's requests to move the leadership. See "Ending a term" in the protocol guide.

use thiserror::Error;

/// A request to move the leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer {
    /// This leader passes the leadership to any follower, and then follows it.
    Yield,
    /// Like `Yield`, but this server is about to stop. So the others must be a quorum without it.
    Leave,
    /// This follower asks its leader for the leadership.
    Claim,
}

/// Why a transfer does not begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum TransferRefused {
    #[error("this server is standalone")]
    Standalone,
    #[error("this server has no leader; try again after the election")]
    NoLeader,
    #[error("this server is not the leader")]
    NotLeader,
    #[error("another transfer is in progress; try again in a moment")]
    InProgress,
    #[error("too few voters follow this leader; start the missing ones")]
    NoSuccessor,
    #[error("this server has no vote, is still recovering, or has a full or hanging disk")]
    Unfit,
    #[error("the leader is an Apache server; stop it to get another leader")]
    ApacheLeader,
}
