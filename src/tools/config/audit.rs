//! Reads the audit log's settings.
//!
//! Sources: Apache's `ZKAuditProvider`, and the properties in Apache's `conf/logback.xml`.

use std::path::Path;

use zoo_runtime::rt::log_file::Rotation;
use zoo_runtime::server::audit::{Destination, Format, Options};

use super::error::ConfigError;
use super::settings::Settings;

const FILE_DEFAULT: &str = "zookeeper_audit.log";

/// The default size limit of an audit log file, in KiB. It is ten times the size in Apache's example configuration,
/// because this server can write ten times as many lines per second.
const FILE_KIB_DEFAULT: u32 = 100 << 10;
const BACKUPS_DEFAULT: u32 = 10;
const QUEUE_KIB_DEFAULT: u32 = 64 << 10;
const QUEUE_KIB_MIN: u32 = 64;

/// The settings of an enabled audit log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditConfig {
    /// Where the audit log is written. It is set by `zoo.audit.output` and by the keys for the file and its rotation.
    pub destination: Destination,
    /// `zoo.audit.format`, if it is set.
    pub format: Option<Format>,
    /// The size limit of the audit record queue (`zoo.audit.queueSizeInKb`), converted to bytes.
    pub queue_bytes_max: usize,
}

impl AuditConfig {
    /// Returns `None` unless `audit.enable=true` is set.
    pub(super) fn read(settings: &mut Settings) -> Result<Option<Self>, ConfigError> {
        let config = Self {
            destination: destination(settings)?,
            format: choice(settings, "zoo.audit.format", [("text", Format::Text), ("json", Format::Json)])?,
            queue_bytes_max: (number(settings, "zoo.audit.queueSizeInKb", QUEUE_KIB_MIN, QUEUE_KIB_DEFAULT)? as usize)
                << 10,
        };
        Ok(settings.flag("audit.enable", false).then_some(config))
    }

    /// Builds the options of the audit log. If `zoo.audit.format` is not set, the audit log uses the same format as the
    /// server's log.
    pub fn options(&self, is_log_json: bool) -> Options {
        let format = self.format.unwrap_or(if is_log_json { Format::Json } else { Format::Text });
        Options { destination: self.destination.clone(), format, queue_bytes_max: self.queue_bytes_max }
    }
}

fn destination(settings: &mut Settings) -> Result<Destination, ConfigError> {
    let [folder, file] = ["log.dir", "auditlog.file"]
        .map(|key| settings.text(key).map(|setting| setting.value).filter(|value| !value.is_empty()));
    let bytes_max = u64::from(number(settings, "zoo.audit.maxFileSizeInKb", 0, FILE_KIB_DEFAULT)?) << 10;
    let backups = number(settings, "zoo.audit.maxBackups", 1, BACKUPS_DEFAULT)?;
    let is_file = choice(settings, "zoo.audit.output", [("file", true), ("stdout", false)])?;
    if !is_file.unwrap_or_else(|| folder.is_some() || file.is_some()) {
        return Ok(Destination::StandardOutput);
    }
    let path = Path::new(folder.as_deref().unwrap_or(".")).join(file.as_deref().unwrap_or(FILE_DEFAULT));
    Ok(Destination::File(path, (bytes_max > 0).then_some(Rotation { bytes_max, backups })))
}

/// Reads a key that has one of two values.
fn choice<T>(settings: &mut Settings, key: &'static str, values: [(&str, T); 2]) -> Result<Option<T>, ConfigError> {
    let Some(setting) = settings.text(key) else { return Ok(None) };
    let advice = format!("write {} or {}", values[0].0, values[1].0);
    match values.into_iter().find(|(name, _)| setting.value.eq_ignore_ascii_case(name)) {
        Some((_, value)) => Ok(Some(value)),
        None => Err(setting.refuse(format!("\"{}\" is not a valid value", setting.value), advice)),
    }
}

fn number(settings: &mut Settings, key: &'static str, least: u32, default: u32) -> Result<u32, ConfigError> {
    let Some(setting) = settings.text(key) else { return Ok(default) };
    setting.value.parse().ok().filter(|number| *number >= least).ok_or_else(|| {
        let problem = format!("\"{}\" is not a whole number of at least {least}", setting.value);
        setting.refuse(problem, format!("remove the key to use the default, {default}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Location;

    fn read(keys: &str) -> Result<Option<AuditConfig>, ConfigError> {
        let mut settings = Settings::default();
        for (key, value) in keys.split(' ').filter_map(|pair| pair.split_once('=')) {
            settings.add(key, value, Location::CommandLine);
        }
        AuditConfig::read(&mut settings)
    }

    #[test]
    fn apaches_logging_properties_select_the_file() {
        assert_eq!(read("log.dir=/l").unwrap(), None);
        for (keys, expected) in [
            ("", "standard output"),
            ("zookeeper.log.dir=", "standard output"),
            ("zookeeper.log.dir=/l", "/l/zookeeper_audit.log"),
            ("log.dir=/l auditlog.file=a.log", "/l/a.log"),
            ("log.dir=/l auditlog.file=/a.log", "/a.log"),
            ("log.dir=/l zoo.audit.output=stdout", "standard output"),
            ("zoo.audit.output=file", "./zookeeper_audit.log"),
        ] {
            let config = read(&format!("audit.enable=true {keys}")).unwrap().unwrap();
            assert_eq!(config.destination.to_string(), expected, "{keys}");
        }
        let config = read("audit.enable=true auditlog.file=/a zoo.audit.maxFileSizeInKb=0").unwrap().unwrap();
        assert_eq!(config.destination, Destination::File("/a".into(), None));
    }

    #[test]
    fn the_format_defaults_to_that_of_the_servers_log() {
        let format = |keys: &str, is_log_json| read(keys).unwrap().unwrap().options(is_log_json).format;
        assert_eq!(format("audit.enable=true", false), Format::Text);
        assert_eq!(format("audit.enable=true", true), Format::Json);
        assert_eq!(format("audit.enable=true zoo.audit.format=text", true), Format::Text);
    }

    #[test]
    fn errors_name_the_key() {
        for keys in ["zoo.audit.format=xml", "zoo.audit.maxBackups=0", "zoo.audit.queueSizeInKb=1M"] {
            let error = read(keys).unwrap_err().to_string();
            assert!(error.contains(keys.split_once('=').unwrap().0), "{error}");
        }
    }
}
