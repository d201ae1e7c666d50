//! The version that this server reports.
//!
//! The version string starts with the compatible ZooKeeper version, followed by this server's own version. Clients and
//! monitoring tools use the first three numbers to decide which features are available. For example, kazoo takes them
//! from `envi`, and exporters take them from `mntr` and `srvr`.

/// The Apache ZooKeeper version that this server is compatible with.
pub const ZOOKEEPER_VERSION: &str = "3.9.5";

/// The version of this crate.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The build time in Apache's format. Set `ZOO_BUILT_ON` at build time to override it.
pub const BUILT_ON: &str = match option_env!("ZOO_BUILT_ON") {
    Some(time) => time,
    None => "2026-11-22 00:00 UTC",
};

/// The full version in the format of Apache's `Version.getFullVersion`: `3.9.5-zoo-server-0.1.0, built on ...`. The
/// part before the comma has only letters, digits, dots and hyphens, because strict clients and scanners accept nothing
/// else there.
pub fn full_version() -> String {
    format!("{ZOOKEEPER_VERSION}-zoo-server-{VERSION}, built on {BUILT_ON}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_find_a_zookeeper_version_first() {
        let version = full_version();
        // kazoo parses the text up to the first character that is neither a digit nor a dot.
        let numbers = version.split(|letter: char| !letter.is_ascii_digit() && letter != '.').next().unwrap();
        assert_eq!(numbers, ZOOKEEPER_VERSION);
        let (name, built_on) = version.split_once(", built on ").expect("a time");
        assert!(name.chars().all(|letter| letter.is_ascii_alphanumeric() || matches!(letter, '.' | '-')), "{name}");
        assert!(!built_on.contains(','));
    }
}
