//! The parts of a server's health that name a client or a znode. Such names are private, so they are often left out.

use std::fmt;
use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use zoo_core::ids::ServerId;

use super::Warning;
use crate::admin::wire;

/// A limit that an operator has set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LimitStatus {
    /// The member on which it applies.
    pub server: Option<ServerId>,
    /// `None` if the reader may not know it.
    #[serde(default, deserialize_with = "wire::optional_text")]
    pub client: Option<String>,
    /// Requests per second.
    pub requests: Option<NonZeroU64>,
    /// Bytes per second.
    pub bytes: Option<NonZeroU64>,
}

impl fmt::Display for LimitStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is limited", self.client.as_deref().unwrap_or("a client that `zoo-server top` names"))?;
        let rates = [(self.requests, "requests"), (self.bytes, "bytes")];
        let rates = rates.into_iter().filter_map(|(rate, unit)| Some((rate?, unit)));
        rates.zip(["to", "and"]).try_for_each(|((rate, unit), word)| write!(f, " {word} {rate} {unit}/s"))
    }
}

/// A znode that approaches a limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NearlyFull {
    /// [`Warning::SequenceHigh`], [`Warning::ListLong`] or [`Warning::ValueLarge`].
    pub warning: Warning,
    /// As much of the path as the reader may know.
    #[serde(default, deserialize_with = "wire::optional_text")]
    pub path: Option<String>,
    /// The sequence numbers that are used, or the bytes of the list of children or of the data.
    pub used: u64,
    /// The limit, in the same unit.
    pub max: u64,
}

impl NearlyFull {
    /// `used` divided by `max`.
    pub fn ratio(&self) -> f64 {
        self.used as f64 / self.max.max(1) as f64
    }
}

impl fmt::Display for NearlyFull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (path, percent) = (self.path.as_deref().unwrap_or("a znode"), (self.ratio() * 100.0).floor());
        match self.warning {
            Warning::SequenceHigh => write!(f, "{path} has used {percent} % of its sequence numbers"),
            Warning::ListLong => {
                write!(f, "the children of {path} take {percent} % of the {} bytes that clients accept", self.max)
            }
            Warning::ValueLarge => {
                write!(f, "the data of {path} takes {percent} % of the {} bytes of jute.maxbuffer", self.max)
            }
            _ => write!(f, "{path} has used {percent} % of a limit"),
        }
    }
}
