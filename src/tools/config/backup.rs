//! Reads the settings of continuous archiving.

use std::time::Duration;

use zoo_core::storage::archive::{self, Mode};
use zoo_runtime::datadir::folder;
use zoo_runtime::server::options::{BackupOptions, Options};

use super::error::ConfigError;
use super::key::{declare, key};
use super::settings::{Setting, Settings, parse_interval};
use super::storage::Folders;
use crate::store::{BUCKET_FORMS, Location};

declare! {
    STORE = key("zoo.backup.store");
    KEEP = key("zoo.backup.keep").or("14d");
    INTERVAL = key("zoo.backup.interval").or("10s");
    HOLD = key("zoo.backup.hold").or("4g");
}

/// Returns the place of the archive, if there is one. Call this after `quorum`.
pub(super) fn read(
    settings: &mut Settings,
    folders: &Folders,
    options: &mut Options,
) -> Result<Option<Location>, ConfigError> {
    let Some(store) = settings.text(STORE).filter(|store| !store.value.is_empty()) else {
        for setting in [KEEP, INTERVAL, HOLD].map(|key| settings.text(key)).iter().flatten() {
            settings.adjusted(setting, "ignored, because zoo.backup.store is not set");
        }
        return Ok(None);
    };
    let keep = Some(settings.get(KEEP)).filter(|keep| keep.value != "forever");
    let keep = keep.map(|it| duration(&it, Duration::from_secs(1), "such as 14d, or write forever")).transpose()?;
    let location = location(&store, folders)?;
    let stays_alone = options.ensemble.as_ref().is_none_or(|ensemble| {
        ensemble.replica.configurations.committed().members.len() == 1 && !options.pipeline.reconfig_enabled
    });
    let mut archiver = archive::Options::new(Mode::Continuous { keep }, stays_alone);
    archiver.interval = duration(&settings.get(INTERVAL), Duration::from_millis(100), "such as 10s")?;
    options.backup = Some(BackupOptions {
        store: location.open(),
        address: location.to_string(),
        archiver,
        hold_bytes: settings.get(HOLD).size()?,
    });
    Ok(Some(location))
}

fn location(setting: &Setting, storage: &Folders) -> Result<Location, ConfigError> {
    let advice = &format!("use a directory of its own, {BUCKET_FORMS}");
    let location = setting.value.parse().map_err(|problem: String| setting.refuse(problem, advice))?;
    let is_taken = |path: &std::path::Path| {
        [&storage.data_dir, &storage.data_log_dir].into_iter().any(|it| path == it || path.starts_with(folder(it)))
    };
    match &location {
        Location::Folder(path) if is_taken(path) => Err(setting.refuse("this is the server's data folder", advice)),
        // It may be a bucket without its scheme, or a word such as `none`. A command may also run in another directory.
        Location::Folder(path) if !is_explicit(&setting.value) && !path.is_dir() => {
            Err(setting.refuse("no directory has this relative path", format!("use an absolute path, {BUCKET_FORMS}")))
        }
        _ => Ok(location),
    }
}

fn is_explicit(path: &str) -> bool {
    ["/", "./", "../", "file:"].iter().any(|start| path.starts_with(start))
}

/// A number without a unit is refused. A wrong guess would remove the backups.
fn duration(setting: &Setting, least: Duration, example: &str) -> Result<Duration, ConfigError> {
    let millis = parse_interval(&setting.value, 0).and_then(|millis| u64::try_from(millis).ok());
    millis.map(Duration::from_millis).filter(|duration| *duration >= least).ok_or_else(|| {
        let problem = format!("\"{}\" is not a time of at least {least:?}", setting.value);
        setting.refuse(problem, format!("use a number with ms, s, m, h or d, {example}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(keys: &str) -> Result<(Option<BackupOptions>, usize), ConfigError> {
        let (mut settings, mut options) = (Settings::default(), Options::in_folder("/data".as_ref()));
        for (key, value) in keys.split(' ').filter_map(|pair| pair.split_once('=')) {
            settings.add(&format!("zoo.backup.{key}"), value, crate::config::Location::CommandLine);
        }
        super::read(&mut settings, &Folders { data_dir: "/data".into(), data_log_dir: "/data".into() }, &mut options)?;
        Ok((options.backup, settings.notices.len()))
    }

    #[test]
    fn values_have_units() {
        let values = |keys| {
            let BackupOptions { archiver, hold_bytes, .. } = read(keys).unwrap().0.unwrap();
            let Mode::Continuous { keep } = archiver.mode else { panic!("not continuous") };
            (keep, archiver.interval.as_millis(), hold_bytes)
        };
        assert_eq!(values("store=/b keep=2h interval=500ms hold=3m"), (Some(Duration::from_hours(2)), 500, 3 << 20));
        assert_eq!(values("store=/data/archive keep=forever hold=0"), (None, 10_000, 0));
        assert!(matches!(read("store= keep=2h"), Ok((None, 1))), "a key without effect is reported");
    }

    #[test]
    fn errors_name_the_key() {
        for keys in ["keep=14", "keep=0d", "interval=1ms", "hold=4", "hold=-1g", "store=/data", "store=/data/zoo-1/b"] {
            let error = read(&format!("store=/b {keys}")).unwrap_err().to_string();
            assert!(error.contains(&format!("zoo.backup.{}", keys.split_once('=').unwrap().0)), "{error}");
        }
    }
}
