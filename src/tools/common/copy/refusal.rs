//! The changes that were not made.

use std::fmt::{self, Display};

use zoo_runtime::client::Error;

use super::counter::COUNTED_MAX;
use crate::common::terminal;

/// Why one change was not made. Each text is the znode's path.
pub(crate) enum Refusal {
    Request(Error),
    TooLong(String, usize),
    /// The counter stays too low. Without an error, counting would take too long.
    Counter(String, Option<Error>),
}

impl Refusal {
    pub(crate) const fn error(&self) -> Option<&Error> {
        match self {
            Self::Request(error) => Some(error),
            Self::TooLong(..) => None,
            Self::Counter(_, error) => error.as_ref(),
        }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::Request(error)
    }
}

impl Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request(error) => write!(f, "{error}"),
            Self::TooLong(path, len) => {
                write!(f, "{path} needs a request of {len} bytes, which exceeds the servers' jute.maxbuffer")
            }
            Self::Counter(path, Some(error)) => write!(f, "the counter of {path} is too low: {error}"),
            Self::Counter(path, None) => write!(
                f,
                "the counter of {path} is too low by more than {COUNTED_MAX}; that needs ADMIN on the znode, and a leader \
                 that is not Apache's"
            ),
        }
    }
}

/// The heading, and all items on lines of their own.
pub(crate) fn listed(heading: &str, items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().fold(format!("{heading}:"), |text, item| text + "\n    " + &terminal::one_line(&item.to_string()))
}
