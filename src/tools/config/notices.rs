//! Warnings about a valid configuration, such as ignored keys and adjusted values.
//!
//! The warnings are logged once at startup. An old Apache zoo.cfg may have dozens of keys that cause the same kind of
//! warning. Such keys are therefore listed together in one log line.

use super::error::Location;

/// The reason for a notice. The variants are ordered from most to least serious.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NoticeKind {
    /// The key requests protection (encryption, authentication, auditing) that this server does not provide.
    Unprotected,
    /// The value was unusable, so the server uses another value instead. Apache's server does the same.
    Adjusted,
    /// The key takes effect, but not exactly as in Apache's server.
    Different,
    /// The feature is not implemented yet.
    NotBuilt,
    /// The key applies only to an ensemble, and this server is standalone.
    EnsembleOnly,
    /// The key tunes a component that only Apache's server has.
    ApacheOnly,
    /// Neither this server nor Apache's knows the key. It may be misspelled.
    Unknown,
}

/// A warning about one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// The reason for the notice.
    pub kind: NoticeKind,
    /// The key as it was written; empty if the notice is about a file.
    pub key: String,
    /// Where it was set.
    pub place: Option<Location>,
    /// Further details. Empty if the kind of notice needs no explanation.
    pub text: String,
}

/// All notices of a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notices(pub Vec<Notice>);

impl Notices {
    /// Lines to print, the most serious first. Notices without details share one line per kind.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (kind, words) in [
            (NoticeKind::Unprotected, "ignored, this server does not provide this protection"),
            (NoticeKind::Adjusted, "adjusted"),
            (NoticeKind::Different, "behaves differently in this server"),
            (NoticeKind::NotBuilt, "ignored, not supported yet"),
            (NoticeKind::EnsembleOnly, "ignored on a standalone server"),
            (NoticeKind::ApacheOnly, "ignored, does not apply to this server"),
            (NoticeKind::Unknown, "ignored, unknown key"),
        ] {
            let (plain, particular): (Vec<_>, Vec<_>) =
                self.0.iter().filter(|notice| notice.kind == kind).partition(|notice| notice.text.is_empty());
            for notice in particular {
                let place = notice.place.as_ref().map(|place| format!("{place}: ")).unwrap_or_default();
                let key = if notice.key.is_empty() { String::new() } else { format!("{}: ", notice.key) };
                lines.push(format!("{place}{key}{}", notice.text));
            }
            if !plain.is_empty() {
                let keys: Vec<_> = plain.iter().map(|notice| notice.key.as_str()).collect();
                lines.push(format!("{words}: {}", keys.join(", ")));
            }
        }
        lines
    }

    /// Returns the keys that are unknown to both this server and Apache ZooKeeper.
    pub fn unknown_keys(&self) -> Vec<&str> {
        let unknown = self.0.iter().filter(|notice| notice.kind == NoticeKind::Unknown);
        unknown.map(|notice| notice.key.as_str()).collect()
    }

    /// Whether the configuration requests a protection, such as encryption, that this server does not provide.
    pub fn is_unprotected(&self) -> bool {
        self.0.iter().any(|notice| notice.kind == NoticeKind::Unprotected)
    }
}
