//! Storage settings: the data folders, the durability of the log, and when snapshots are taken and purged.

use std::path::{Path, PathBuf};
use std::time::Duration;

use zoo_core::storage::retention::RETAINED_MIN;
use zoo_runtime::datadir::{APACHE_FOLDER, FOLDER, Layout, folder, has_data};
use zoo_runtime::server::options::Options;

use super::error::ConfigError;
use super::key::{declare, key};
use super::notices::NoticeKind;
use super::settings::{Setting, Settings, parse_interval};

declare! {
    DATA_DIR = key("dataDir").file_only();
    DATA_LOG_DIR = key("dataLogDir").file_only();
    AUTOCREATE = key("datadir.autocreate").or("true");
    FORCE_SYNC = key("forceSync").or("yes");
    SYNC_WARNING = key("fsync.warningthresholdms").or("1000");
    SNAP_COUNT = key("snapCount").or("100000");
    SNAP_SIZE = key("snapSizeLimitInKb").or("4194304");
    SEGMENT_SIZE = key("preAllocSize").or("65536");
    SEGMENT_LIMIT = key("txnLogSizeLimitInKb");
    TRUST_EMPTY = key("snapshot.trust.empty").or("false");
    RETAIN_COUNT = key("autopurge.snapRetainCount").or("3").file_only();
    PURGE_INTERVAL = key("autopurge.purgeInterval").file_only();
    SCRUB_INTERVAL = key("zoo.scrub.interval").or("7d");
}

const HOUR_MS: i64 = 3_600_000;

/// The operator's folders, as absolute paths. The server's files are in their subfolder [`FOLDER`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Folders {
    /// `dataDir`, for the file `myid` and the snapshots.
    pub data_dir: PathBuf,
    /// `dataLogDir`, for the log.
    pub data_log_dir: PathBuf,
}

impl Folders {
    /// The folders of this server's files.
    pub fn layout(&self) -> Layout {
        Layout { snapshots: folder(&self.data_dir), log: folder(&self.data_log_dir) }
    }

    pub(super) fn read(settings: &mut Settings) -> Result<Self, ConfigError> {
        let data_dir = settings.text(DATA_DIR).ok_or_else(|| {
            settings.missing(DATA_DIR, "is not set", "set it to the folder for the data: dataDir=/var/lib/zoo")
        })?;
        let data_log_dir = settings.text(DATA_LOG_DIR).unwrap_or_else(|| data_dir.clone());
        [&data_dir, &data_log_dir].into_iter().try_for_each(check_not_garbled)?;
        Ok(Self { data_dir: absolute(&data_dir)?, data_log_dir: absolute(&data_log_dir)? })
    }
}

/// Java reads UTF-8 as ISO-8859-1, also after a byte order mark. So the data may be in a folder with a garbled name.
fn check_not_garbled(setting: &Setting) -> Result<(), ConfigError> {
    let garbled: String = setting.value.bytes().map(char::from).collect();
    let has_data = |path: &str| [FOLDER, APACHE_FOLDER].iter().any(|name| has_data(&Path::new(path).join(name)));
    if setting.value.is_ascii() || has_data(&setting.value) || !has_data(&garbled) {
        return Ok(());
    }
    let problem = format!("has no data, but {garbled} has, which is the same name without the file's byte order mark");
    Err(setting.refuse(problem, "remove the mark from the file, or rename that folder"))
}

pub(super) fn read(settings: &mut Settings, options: &mut Options) -> Result<(), ConfigError> {
    options.storage.snapshots_retained = snapshots_retained(settings)?;
    let force_sync = settings.get(FORCE_SYNC);
    options.storage.force_sync = force_sync.value != "no";
    if !options.storage.force_sync {
        let text = "writes are acknowledged before they are durable: a power failure loses acknowledged writes";
        settings.notice(NoticeKind::Unprotected, &force_sync, text);
    }
    // Without the key, the number grows with the tree.
    if let (count, Some(setting)) = (settings.lenient_int(SNAP_COUNT), settings.text(SNAP_COUNT)) {
        if count < 2 {
            settings.adjusted(&setting, "must be at least 2, using 2");
        }
        options.replica.snapshot_txns_max = Some(count.max(2).unsigned_abs().into());
    }
    options.rules.creates_folders = settings.flag(AUTOCREATE);
    options.sync_warning = Duration::from_millis(settings.long_or_zero(SYNC_WARNING));
    options.replica.snapshot_bytes_max = settings.long_or_zero(SNAP_SIZE).saturating_mul(1024);
    options.storage.segment_len = segment_bytes(settings);
    options.rules.trusts_empty_snapshot = settings.flag(TRUST_EMPTY);
    options.storage.scrub_interval = scrub_interval(&settings.get(SCRUB_INTERVAL))?;
    Ok(())
}

/// The server purges after each snapshot, so the interval only says whether it does. 0 keeps all snapshots.
fn snapshots_retained(settings: &mut Settings) -> Result<usize, ConfigError> {
    let setting = settings.get(RETAIN_COUNT);
    let count = u32::try_from(setting.int("use a number of snapshots, at least 3")?).unwrap_or(0);
    if count < RETAINED_MIN {
        settings.adjusted(&setting, "must be at least 3, using 3");
    }
    if let Some(setting) = settings.text(PURGE_INTERVAL) {
        let advice = "use hours, or a number with s, m, h or d; 0 turns purging off";
        if parse_interval(&setting.value, HOUR_MS).ok_or_else(|| setting.is_not("an interval", advice))? <= 0 {
            let text = "turns purging off, and this log grows faster than Apache's: a write that arrives alone takes 4 KiB, \
                        so one write per second takes 340 MiB a day; remove the key, or run `zoo-server purge` regularly";
            settings.notice(NoticeKind::Different, &setting, text);
            return Ok(0);
        }
    }
    Ok(count.max(RETAINED_MIN) as usize)
}

fn scrub_interval(setting: &Setting) -> Result<Option<Duration>, ConfigError> {
    /// A much longer interval would overflow the clock.
    const MS_MAX: i64 = 3650 * 24 * HOUR_MS;
    match parse_interval(&setting.value, HOUR_MS) {
        Some(0) => Ok(None),
        Some(ms @ 1..=MS_MAX) => Ok(Some(Duration::from_millis(ms.unsigned_abs()))),
        _ => Err(setting.is_not(
            "an interval of at most 3650 days",
            "use hours, or a number with s, m, h or d; 0 turns the scrub off",
        )),
    }
}

/// The size of a log segment. Apache's log files start at `preAllocSize` and grow up to `txnLogSizeLimitInKb`. Our
/// segments do not grow, so they get the smaller of the two sizes.
fn segment_bytes(settings: &mut Settings) -> u64 {
    const KIB_MIN: i64 = 64;
    const KIB_MAX: i64 = 1 << 20;
    let (size, limit) = (settings.lenient_long(SEGMENT_SIZE), settings.lenient_long(SEGMENT_LIMIT));
    let (wanted, key) = if (1..size).contains(&limit) { (limit, SEGMENT_LIMIT) } else { (size, SEGMENT_SIZE) };
    let kib = wanted.clamp(KIB_MIN, KIB_MAX);
    if kib != wanted {
        let setting = settings.get(key);
        let used = if kib == KIB_MAX { "the largest, 1 GiB" } else { "the smallest, about 8 MiB" };
        settings.adjusted(&setting, format!("no segment has this size, using {used}"));
    }
    kib.unsigned_abs() * 1024
}

fn absolute(setting: &Setting) -> Result<PathBuf, ConfigError> {
    std::path::absolute(&setting.value)
        .map_err(|error| setting.is_not(&format!("a valid path: {error}"), "set it to a folder"))
}
