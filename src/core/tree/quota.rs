//! Quota paths and the text format of limits and usage (Apache's `Quotas`, `StatsTrack` and `PathTrie`).
//!
//! The quota of `/a` is stored in two znodes below `/zookeeper/quota/a`: `zookeeper_limits` holds the limits, and
//! `zookeeper_stats` holds the usage. Each change to a znode updates the usage of the nearest enclosing quota. This
//! update rewrites the data of `zookeeper_stats`, but does not change that znode's `Stat`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use super::map::PrefixHasher;

/// The root of all quota znodes.
pub const QUOTA_ROOT: &str = "/zookeeper/quota";
/// The name of a znode that holds limits.
pub const LIMITS_NAME: &str = "zookeeper_limits";
/// The name of the znode that records the current usage of a subtree with a quota.
pub const STATS_NAME: &str = "zookeeper_stats";

/// The parser reads at most this many bytes of a quota znode's data. Apache's own quota text has at most 125 bytes. The
/// limit is needed because a client can store much longer data in the znode.
const TEXT_LEN_MAX: usize = 512;

const SEPARATORS: [char; 2] = [',', ';'];

/// The path of the znode that holds the limits for `path`.
pub fn limits_path(path: &str) -> String {
    format!("{QUOTA_ROOT}{path}/{LIMITS_NAME}")
}

/// The path of the znode that records the quota usage of the subtree at `path`.
pub fn stats_path(path: &str) -> String {
    format!("{QUOTA_ROOT}{path}/{STATS_NAME}")
}

/// The path of the znode whose quota is stored under `quota_path`: `/a` for `/zookeeper/quota/a`. `None` unless
/// `quota_path` is strictly below [`QUOTA_ROOT`].
pub(super) fn quota_subject(quota_path: &str) -> Option<&str> {
    quota_path.strip_prefix(QUOTA_ROOT).filter(|path| path.starts_with('/'))
}

/// Whether a client may store `data` at `path`. Since Apache 3.9.7, the two znodes of a quota accept only well-formed
/// text, and the root can have no quota.
pub fn accepts(path: &str, data: Option<&[u8]>) -> bool {
    let Some((subject, LIMITS_NAME | STATS_NAME)) = quota_subject(path).and_then(|path| path.rsplit_once('/')) else {
        return true;
    };
    let Some(text) = data.filter(|_| !subject.is_empty()).map(String::from_utf8_lossy) else { return false };
    // As in Java's `split`, empty parts at the end do not count.
    let text = text.trim_end_matches(SEPARATORS);
    let mut pairs = text.split(SEPARATORS).filter(|pair| !pair.is_empty());
    !text.starts_with(SEPARATORS) && pairs.all(|pair| parse_pair(pair.trim_end_matches('=')).is_some())
}

fn parse_pair(pair: &str) -> Option<(&str, i64)> {
    let mut parts = pair.split('=');
    let (name, value) = (parts.next().filter(|name| !name.is_empty())?, parts.next()?);
    Some((name, if value.is_empty() { -1 } else { value.parse().ok()? }))
}

/// The limits of a quota, or its current usage. A quota znode stores them as `name=number` pairs. A missing number
/// counts as -1, which means no limit.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StatsTrack<'a> {
    /// `count`: the number of znodes, including the znode that has the quota. In a limits znode, this is the soft
    /// limit.
    pub count: Option<i64>,
    /// `bytes`: the total data size. In a limits znode, this is the soft limit.
    pub bytes: Option<i64>,
    /// `countHardLimit`: the hard limit on the number of znodes.
    pub count_hard_limit: Option<i64>,
    /// The hard limit on the total data size (`byteHardLimit`).
    pub byte_hard_limit: Option<i64>,
    /// The `name=number` pairs with a name that this server does not recognize. They are preserved unchanged.
    others: BTreeMap<Cow<'a, str>, i64>,
}

impl<'a> StatsTrack<'a> {
    /// A usage of `count` znodes and `bytes` of data.
    pub fn of_usage(count: i64, bytes: i64) -> Self {
        Self { count: Some(count), bytes: Some(bytes), ..Self::default() }
    }

    /// Parses a quota's text, such as `count=4,bytes=5=;countHardLimit=10;byteHardLimit=10`. Older servers let clients store
    /// any text in a quota znode, so this function skips malformed pairs.
    ///
    /// Every write in a subtree with a quota parses the text. To stay fast, this function reads only the first pairs of
    /// a very long text. It still finds the usage values (`count` and `bytes`), because Apache writes them first.
    pub fn parse(data: &'a [u8]) -> Self {
        let mut track = Self::default();
        let Ok(text) = std::str::from_utf8(first_pairs(data)) else { return track };
        for (name, value) in text.split(SEPARATORS).filter_map(parse_pair) {
            match name {
                "count" => track.count = Some(value),
                "bytes" => track.bytes = Some(value),
                "countHardLimit" => track.count_hard_limit = Some(value),
                "byteHardLimit" => track.byte_hard_limit = Some(value),
                name => _ = track.others.insert(name.into(), value),
            }
        }
        track
    }

    /// Adds `count` znodes and `bytes` bytes to the recorded usage. Either may be negative.
    pub(super) fn add(&mut self, count: i64, bytes: i64) {
        self.count = Some(self.count.unwrap_or(-1).wrapping_add(count));
        self.bytes = Some(self.bytes.unwrap_or(-1).wrapping_add(bytes));
    }
}

/// Shortens `data` to the `key=value` pairs that fit completely in its first [`TEXT_LEN_MAX`] bytes.
fn first_pairs(data: &[u8]) -> &[u8] {
    if data.len() <= TEXT_LEN_MAX {
        return data;
    }
    let end = data[..TEXT_LEN_MAX].iter().rposition(|byte| matches!(byte, b',' | b';')).unwrap_or(0);
    &data[..end]
}

/// Writes Apache's text format, such as `count=1,bytes=2=;byteHardLimit=3`. The extra `=` after the `bytes` value
/// appears only if more fields follow. ZooKeeper 3.4 needs both that `=` and this field order to parse the text.
impl fmt::Display for StatsTrack<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "count={},bytes={}", self.count.unwrap_or(-1), self.bytes.unwrap_or(-1))?;
        let hard = [("byteHardLimit", self.byte_hard_limit), ("countHardLimit", self.count_hard_limit)];
        let mut rest: Vec<(&str, i64)> = hard.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        rest.extend(self.others.iter().map(|(name, value)| (&**name, *value)));
        rest.sort_unstable();
        if !rest.is_empty() {
            f.write_char('=')?;
        }
        rest.iter().try_for_each(|(name, value)| write!(f, ";{name}={value}"))
    }
}

/// Yields the ancestors of `path` except the root, shortest first, and then `path` itself. Each path comes with its
/// [`hash_str`](super::map::hash_str). A path may be thousands of levels deep, so all hashes are computed in one pass.
pub(super) fn way_to(seed: u64, path: &str) -> impl Iterator<Item = (&str, u64)> {
    let mut hasher = PrefixHasher::new(seed, path.as_bytes());
    let slashes = path.match_indices('/').map(|(at, _)| at).filter(|at| *at > 0);
    slashes.chain([path.len()]).map(move |end| (&path[..end], hasher.hash_to(end)))
}

#[cfg(test)]
mod tests {
    use super::super::map::hash_str;
    use super::*;

    #[test]
    fn usage_is_written_as_apache_writes_it() {
        assert_eq!(StatsTrack::of_usage(4, 5).to_string(), "count=4,bytes=5");
        let text = "count=4,bytes=5=;byteHardLimit=10;countHardLimit=9;zebra=1";
        let mut track = StatsTrack::parse(text.as_bytes());
        assert_eq!(track.to_string(), text);
        assert_eq!((track.count_hard_limit, track.byte_hard_limit), (Some(9), Some(10)));
        track.add(1, -7);
        assert_eq!(track.to_string(), "count=5,bytes=-2=;byteHardLimit=10;countHardLimit=9;zebra=1");
        let mut empty = StatsTrack::parse(b"");
        assert_eq!(empty, StatsTrack::default());
        empty.add(1, 2);
        assert_eq!(empty.to_string(), "count=0,bytes=1", "missing values start at -1, as in Apache");
    }

    #[test]
    fn malformed_pairs_are_ignored() {
        for data in [&b"\xff"[..], b",;,", b"count", b"count=x", b"=5", b"count=99999999999999999999"] {
            assert_eq!(StatsTrack::parse(data), StatsTrack::default(), "{data:?}");
        }
        assert_eq!(StatsTrack::parse(b"count=,bytes=3").bytes, Some(3));
    }

    #[test]
    fn only_the_start_of_long_quota_data_is_parsed() {
        let pairs: String = (10_000..40_000).map(|name| format!(";a{name}=1")).collect();
        let text = format!("count=7,bytes=9={pairs}");
        let track = StatsTrack::parse(text.as_bytes());
        assert_eq!((track.count, track.bytes), (Some(7), Some(9)), "Apache writes them first");
        assert!(track.others.len() < TEXT_LEN_MAX / 4, "{} pairs", track.others.len());
        let written = track.to_string();
        assert!(written.len() < 2 * TEXT_LEN_MAX, "the next write leaves {} bytes", written.len());
        assert_eq!(StatsTrack::parse(&[b'x'; 100_000]), StatsTrack::default());
    }

    #[test]
    fn way_to_yields_the_ancestors_then_the_path() {
        let all = |path| way_to(7, path).map(|(path, _)| path).collect::<Vec<_>>();
        assert_eq!(all("/a/bb/c"), ["/a", "/a/bb", "/a/bb/c"]);
        assert_eq!(all("/"), ["/"]);
        assert!(way_to(7, "/a/bb/c").all(|(path, hash)| hash == hash_str(7, path)));
    }

    #[test]
    fn quota_paths_map_to_and_from_the_limited_path() {
        assert_eq!(quota_subject("/zookeeper/quota/a/b"), Some("/a/b"));
        assert_eq!(quota_subject("/zookeeper/quota"), None);
        assert_eq!(quota_subject("/zookeeper/quotas/a"), None);
        assert_eq!(limits_path("/a"), "/zookeeper/quota/a/zookeeper_limits");
        assert_eq!(stats_path("/a"), "/zookeeper/quota/a/zookeeper_stats");
    }
}
