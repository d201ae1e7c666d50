//! Storage settings: the data folders, the durability of the log, and when snapshots are taken and purged.

use std::path::PathBuf;
use std::time::Duration;

use zoo_core::storage::retention::RETAINED_MIN;
use zoo_runtime::datadir::{Layout, folder};

use super::error::ConfigError;
use super::notices::NoticeKind;
use super::settings::{Setting, Settings, parse_interval};

/// Where and how data is kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageConfig {
    /// `dataDir`, as an absolute path. It holds the file `myid`. The snapshots are in its subfolder
    /// [`FOLDER`](super::FOLDER).
    pub data_dir: PathBuf,
    /// `dataLogDir`, as an absolute path. The default is `dataDir`. The log is in its subfolder
    /// [`FOLDER`](super::FOLDER).
    pub data_log_dir: PathBuf,
    /// `datadir.autocreate`: whether missing folders are created.
    pub autocreate: bool,
    /// `forceSync`: whether a write must be durable before it is acknowledged.
    pub force_sync: bool,
    /// `fsync.warningthresholdms`: a log sync that takes longer than this causes a warning.
    pub sync_warning_ms: u64,
    /// `snapCount`: transactions between snapshots. If it is not set, their number grows with the tree.
    pub snap_count: Option<u32>,
    /// How many bytes may be written to the log between two snapshots. The value is converted from `snapSizeLimitInKb`.
    /// `None` means no limit.
    pub snap_log_bytes: Option<u64>,
    /// The size of a log segment in bytes: `preAllocSize`, capped at `txnLogSizeLimitInKb`.
    pub segment_bytes: u64,
    /// `snapshot.trust.empty`: whether an Apache log without a snapshot is accepted as the complete history.
    pub trusts_empty_snapshot: bool,
    /// The settings from the `autopurge.*` keys.
    pub autopurge: Autopurge,
    /// `zoo.scrub.interval`: the time between two passes of the scrub. `None` turns it off.
    pub scrub_interval: Option<Duration>,
}

/// Settings for the automatic removal of old snapshots and of the log that precedes them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Autopurge {
    /// `autopurge.snapRetainCount`: the number of snapshots to keep, at least 3.
    pub retain: u32,
    /// When to purge.
    pub when: PurgeWhen,
}

/// When to purge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PurgeWhen {
    /// After each completed snapshot. This is the default.
    AfterSnapshot,
    /// The value of `autopurge.purgeInterval`, converted to milliseconds. The server currently ignores this interval
    /// and purges after each snapshot.
    EveryMs(u64),
    /// Never (`autopurge.purgeInterval=0`).
    Never,
}

impl StorageConfig {
    /// The folders of this server's files.
    pub fn layout(&self) -> Layout {
        Layout { snapshots: folder(&self.data_dir), log: folder(&self.data_log_dir) }
    }

    pub(super) fn read(settings: &mut Settings) -> Result<Self, ConfigError> {
        let Some(data_dir) = settings.text("dataDir") else {
            return Err(settings.missing(
                "dataDir",
                "is not set",
                "set it to the folder for the data: dataDir=/var/lib/zoo",
            ));
        };
        let data_log_dir = settings.text("dataLogDir").unwrap_or_else(|| data_dir.clone());
        let autopurge = Autopurge::read(settings)?;
        let force_sync = settings.text("forceSync").is_none_or(|setting| setting.value != "no");
        if !force_sync {
            let setting = settings.text("forceSync").expect("it was just read");
            settings.notice(
                NoticeKind::Unprotected,
                &setting,
                "writes are acknowledged before they are durable: a power failure loses acknowledged writes",
            );
        }
        let mut snap_count = settings.lenient_int("snapCount", 100_000);
        if snap_count < 2 {
            let setting = settings.text("snapCount").expect("its default is not below 2");
            settings.adjusted(&setting, "must be at least 2, using 2");
            snap_count = 2;
        }
        let kib = |number: i64| {
            u64::try_from(number).ok().filter(|&number| number > 0).map(|number| number.saturating_mul(1024))
        };
        Ok(Self {
            data_dir: absolute(&data_dir)?,
            data_log_dir: absolute(&data_log_dir)?,
            autocreate: settings.flag("datadir.autocreate", true),
            force_sync,
            sync_warning_ms: u64::try_from(settings.lenient_long("fsync.warningthresholdms", 1000)).unwrap_or(0),
            snap_count: settings.text("snapCount").map(|_| snap_count.unsigned_abs()),
            snap_log_bytes: kib(settings.lenient_long("snapSizeLimitInKb", 4_194_304)),
            segment_bytes: segment_bytes(settings),
            trusts_empty_snapshot: settings.flag("snapshot.trust.empty", false),
            autopurge,
            scrub_interval: scrub_interval(settings)?,
        })
    }
}

impl Autopurge {
    fn read(settings: &mut Settings) -> Result<Self, ConfigError> {
        let retain = settings.int("autopurge.snapRetainCount", "use a number of snapshots, at least 3")?;
        let mut autopurge = Self { retain: RETAINED_MIN, when: PurgeWhen::AfterSnapshot };
        if let Some(retain) = retain {
            autopurge.retain = u32::try_from(retain).unwrap_or_default().max(RETAINED_MIN);
            if retain < 3 {
                let setting = settings.text("autopurge.snapRetainCount").expect("it was just read");
                settings.adjusted(&setting, "must be at least 3, using 3");
            }
        }
        if let Some(setting) = settings.text("autopurge.purgeInterval") {
            let Some(interval) = parse_interval(&setting.value, 3_600_000) else {
                return Err(setting.refuse(
                    format!("\"{}\" is not an interval", setting.value),
                    "use hours, or a number with s, m, h or d; 0 turns purging off",
                ));
            };
            autopurge.when = match u64::try_from(interval) {
                Ok(interval) if interval > 0 => PurgeWhen::EveryMs(interval),
                _ => PurgeWhen::Never,
            };
        }
        Ok(autopurge)
    }
}

fn scrub_interval(settings: &mut Settings) -> Result<Option<Duration>, ConfigError> {
    const DEFAULT: Duration = Duration::from_secs(7 * 86_400);
    /// A much longer interval would overflow the clock.
    const MS_MAX: i64 = 3650 * 86_400_000;
    let Some(setting) = settings.text("zoo.scrub.interval") else { return Ok(Some(DEFAULT)) };
    match parse_interval(&setting.value, 3_600_000) {
        Some(0) => Ok(None),
        Some(ms @ 1..=MS_MAX) => Ok(Some(Duration::from_millis(ms.unsigned_abs()))),
        _ => Err(setting.refuse(
            format!("\"{}\" is not an interval of at most 3650 days", setting.value),
            "use hours, or a number with s, m, h or d; 0 turns the scrub off",
        )),
    }
}

/// The size of a log segment. Apache's log files start at `preAllocSize` and grow up to `txnLogSizeLimitInKb`. Our
/// segments do not grow, so they get the smaller of the two sizes.
fn segment_bytes(settings: &mut Settings) -> u64 {
    const KIB_MIN: i64 = 64;
    const KIB_MAX: i64 = 1 << 20;
    let mut kib = settings.lenient_long("preAllocSize", 65_536);
    let limit = settings.lenient_long("txnLogSizeLimitInKb", -1);
    let mut key = "preAllocSize";
    if (1..kib).contains(&limit) {
        (kib, key) = (limit, "txnLogSizeLimitInKb");
    }
    if !(KIB_MIN..=KIB_MAX).contains(&kib) {
        kib = kib.clamp(KIB_MIN, KIB_MAX);
        let setting = settings.text(key).expect("the default is within bounds");
        settings.adjusted(&setting, format!("segment size must be {KIB_MIN} to {KIB_MAX} KiB, using {kib}"));
    }
    kib.unsigned_abs() * 1024
}

fn absolute(setting: &Setting) -> Result<PathBuf, ConfigError> {
    std::path::absolute(&setting.value).map_err(|error| {
        setting.refuse(format!("\"{}\" is not a valid path: {error}", setting.value), "set it to a folder")
    })
}
