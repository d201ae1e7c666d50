//! Reads the settings of continuous archiving.

use std::time::Duration;

use super::error::ConfigError;
use super::settings::{Setting, Settings, parse_interval};
use super::storage::StorageConfig;
use crate::store::Location;

const KEEP_DEFAULT: Duration = Duration::from_hours(14 * 24);
const INTERVAL_DEFAULT: Duration = Duration::from_secs(10);
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const HOLD_DEFAULT: u64 = 4 << 30;

/// The settings of a server that archives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupConfig {
    /// `zoo.backup.store`.
    pub store: Location,
    /// `zoo.backup.keep`: how far back a restore must reach. `None` means forever.
    pub keep: Option<Duration>,
    /// `zoo.backup.interval`: how often new transactions are archived.
    pub interval: Duration,
    /// `zoo.backup.hold`: the most log that stays on disk only because it is not archived, in bytes.
    pub hold_bytes: u64,
}

impl BackupConfig {
    /// Returns `None` unless `zoo.backup.store` has a value.
    pub(super) fn read(settings: &mut Settings, storage: &StorageConfig) -> Result<Option<Self>, ConfigError> {
        let store = settings.text("zoo.backup.store");
        let others = ["zoo.backup.keep", "zoo.backup.interval", "zoo.backup.hold"].map(|key| settings.text(key));
        let Some(store) = store.filter(|store| !store.value.is_empty()) else {
            others
                .iter()
                .flatten()
                .for_each(|it| settings.adjusted(it, "ignored, because zoo.backup.store is not set"));
            return Ok(None);
        };
        let [keep, interval, hold] = others;
        let keep = match keep {
            None => Some(KEEP_DEFAULT),
            Some(keep) if keep.value == "forever" => None,
            Some(keep) => Some(duration(&keep, Duration::from_secs(1), "such as 14d, or write forever")?),
        };
        Ok(Some(Self {
            store: location(&store, storage)?,
            keep,
            interval: interval.map_or(Ok(INTERVAL_DEFAULT), |it| duration(&it, INTERVAL_MIN, "such as 10s"))?,
            hold_bytes: hold.as_ref().map_or(Ok(HOLD_DEFAULT), size)?,
        }))
    }
}

fn location(setting: &Setting, storage: &StorageConfig) -> Result<Location, ConfigError> {
    let advice = "use a directory of its own, or s3://BUCKET/PREFIX";
    let location = setting.value.parse().map_err(|problem: String| setting.refuse(problem, advice))?;
    let is_taken = |path: &std::path::Path| {
        [&storage.data_dir, &storage.data_log_dir]
            .into_iter()
            .any(|it| path == it || path.starts_with(super::folder(it)))
    };
    match &location {
        Location::Folder(path) if is_taken(path) => Err(setting.refuse("this is the server's data folder", advice)),
        _ => Ok(location),
    }
}

/// A number without a unit is refused. A wrong guess would remove the backups.
fn duration(setting: &Setting, least: Duration, example: &str) -> Result<Duration, ConfigError> {
    let millis = parse_interval(&setting.value, 0).and_then(|millis| u64::try_from(millis).ok());
    millis.map(Duration::from_millis).filter(|duration| *duration >= least).ok_or_else(|| {
        let problem = format!("\"{}\" is not a time of at least {least:?}", setting.value);
        setting.refuse(problem, format!("use a number with ms, s, m, h or d, {example}"))
    })
}

fn size(setting: &Setting) -> Result<u64, ConfigError> {
    let digits = setting.value.trim_end_matches(|letter: char| !letter.is_ascii_digit());
    let unit = match setting.value[digits.len()..].trim().to_ascii_lowercase().as_str() {
        "" if digits == "0" => Some(0),
        "k" | "ki" | "kib" => Some(1 << 10),
        "m" | "mi" | "mib" => Some(1 << 20),
        "g" | "gi" | "gib" => Some(1 << 30),
        _ => None,
    };
    let bytes = unit.zip(digits.parse::<u64>().ok()).and_then(|(unit, number)| number.checked_mul(unit));
    bytes.ok_or_else(|| {
        setting.refuse(format!("\"{}\" is not a size", setting.value), "use a number with k, m or g, such as 4g")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(keys: &str) -> Result<(Option<BackupConfig>, usize), ConfigError> {
        let mut settings = Settings::default();
        settings.add("dataDir", "/data", crate::config::Location::CommandLine);
        for (key, value) in keys.split(' ').filter_map(|pair| pair.split_once('=')) {
            settings.add(&format!("zoo.backup.{key}"), value, crate::config::Location::CommandLine);
        }
        let storage = StorageConfig::read(&mut settings)?;
        Ok((BackupConfig::read(&mut settings, &storage)?, settings.notices.len()))
    }

    #[test]
    fn values_have_units() {
        let config = read("store=/b keep=2h interval=500ms hold=3m").unwrap().0.unwrap();
        let expected = (Some(Duration::from_hours(2)), Duration::from_millis(500), 3 << 20);
        assert_eq!((config.keep, config.interval, config.hold_bytes), expected);
        let config = read("store=/data/archive keep=forever hold=0").unwrap().0.unwrap();
        assert_eq!((config.keep, config.interval, config.hold_bytes), (None, INTERVAL_DEFAULT, 0));
        assert_eq!(read("store= keep=2h").unwrap(), (None, 1), "a key without effect is reported");
    }

    #[test]
    fn errors_name_the_key() {
        for keys in ["keep=14", "keep=0d", "interval=1ms", "hold=4", "hold=-1g", "store=/data", "store=/data/zoo-1/b"] {
            let error = read(&format!("store=/b {keys}")).unwrap_err().to_string();
            assert!(error.contains(&format!("zoo.backup.{}", keys.split_once('=').unwrap().0)), "{error}");
        }
    }
}
