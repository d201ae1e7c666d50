//! What an operator should know about a configuration that works: keys without effect, values that were adjusted.
//!
//! Everything is said once, at start, and keys of one kind share a line: a zoo.cfg of an old Apache ensemble may hold dozens.

use super::error::Place;

/// Why a key is mentioned, the most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NoticeKind {
    /// It asks for protection (encryption, identities, records) that this server does not give.
    Unprotected,
    /// The value was not usable and another stands in its place, as in Apache's server.
    Adjusted,
    /// It acts, but not quite as in Apache's server.
    Different,
    /// It asks for something that is not built yet.
    NotBuilt,
    /// It matters in an ensemble only, and this is one server.
    EnsembleOnly,
    /// It tunes a part that Apache's server has and this one does not.
    NoSuchPart,
    /// Neither server knows it: perhaps a misspelling.
    Unknown,
}

/// One key and what is to be said about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// Why.
    pub kind: NoticeKind,
    /// The key as it was written; empty if the notice is about a file.
    pub key: String,
    /// Where it was set.
    pub place: Option<Place>,
    /// The particulars; empty where the kind says it all.
    pub text: String,
}

/// All notices of a configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notices(pub Vec<Notice>);

impl Notices {
    /// Lines to print, the most serious first; kinds without particulars are gathered on one line each.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (kind, words) in [
            (NoticeKind::Unprotected, "ignored, this server does not provide this protection"),
            (NoticeKind::Adjusted, "adjusted"),
            (NoticeKind::Different, "behaves differently in this server"),
            (NoticeKind::NotBuilt, "ignored, not supported yet"),
            (NoticeKind::EnsembleOnly, "ignored on a standalone server"),
            (NoticeKind::NoSuchPart, "ignored, does not apply to this server"),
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

    /// Keys that neither server knows.
    pub fn unknown_keys(&self) -> Vec<&str> {
        let unknown = self.0.iter().filter(|notice| notice.kind == NoticeKind::Unknown);
        unknown.map(|notice| notice.key.as_str()).collect()
    }

    /// Whether one of them is about missing protection.
    pub fn is_unprotected(&self) -> bool {
        self.0.iter().any(|notice| notice.kind == NoticeKind::Unprotected)
    }
}
