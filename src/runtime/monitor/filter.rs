//! The text that a user types to narrow a list of the web console.

/// Matches the texts that contain it, in upper or lower case.
#[derive(Clone, Debug, Default)]
pub struct Filter(String);

impl Filter {
    /// Drops the spaces that pasted text often has around it.
    pub fn new(text: &str) -> Self {
        Self(lowercase(text.trim()))
    }

    /// The text, in lower case.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether `text` contains the filter.
    pub fn matches(&self, text: &str) -> bool {
        let is_lower = || text.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase());
        self.0.is_empty() || if is_lower() { text.contains(&self.0) } else { lowercase(text).contains(&self.0) }
    }

    /// Whether the znode's name contains the filter. A filter with a slash is compared with the whole path.
    pub fn matches_znode(&self, path: &str) -> bool {
        let slash = path.bytes().rposition(|byte| byte == b'/').filter(|_| !self.0.contains('/'));
        self.matches(slash.map_or(path, |slash| &path[slash + 1..]))
    }
}

/// `str::to_lowercase` would treat a Greek sigma differently at the end of the filter.
fn lowercase(text: &str) -> String {
    if text.is_ascii() { text.to_ascii_lowercase() } else { text.chars().flat_map(char::to_lowercase).collect() }
}
