//! Reads the settings for session timeouts and session passwords.

use super::error::{ConfigError, ErrorKind};
use super::settings::Settings;

/// Session settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionConfig {
    /// `tickTime`, milliseconds: the granularity of session timing.
    pub tick_ms: u32,
    /// `minSessionTimeout`, milliseconds; by default 2 ticks.
    pub timeout_min_ms: u32,
    /// `maxSessionTimeout`, milliseconds; by default 20 ticks.
    pub timeout_max_ms: u32,
    /// `readonlymode.enabled`. Setting it also allows the four-letter command `isro`.
    pub read_only_mode: bool,
    /// Whether session passwords may be derived from a secret key, so that no client can compute them. The setting
    /// `zoo.sessionPasswords=apache` turns this off, and passwords then depend only on the session id.
    pub secret_passwords: bool,
}

impl SessionConfig {
    pub(super) fn read(settings: &mut Settings) -> Result<Self, ConfigError> {
        let tick = settings.int("tickTime", "use milliseconds, e.g. 2000")?.unwrap_or(3000);
        if tick <= 0 {
            let setting = settings.text("tickTime").expect("its default is positive");
            return Err(setting.refuse(format!("{tick} is not a positive duration"), "use milliseconds, e.g. 2000"));
        }
        let advice = "use milliseconds, or -1 for a multiple of tickTime";
        let ticks = |number: i32| i64::from(tick) * i64::from(number);
        let bound = |value: Option<i32>, default: i64| match value {
            None | Some(-1) => default,
            Some(value) => i64::from(value),
        };
        let min = bound(settings.int("minSessionTimeout", advice)?, ticks(2));
        let max = bound(settings.int("maxSessionTimeout", advice)?, ticks(20));
        if min > max {
            let key =
                if settings.text("minSessionTimeout").is_some() { "minSessionTimeout" } else { "maxSessionTimeout" };
            let setting = settings.text(key);
            return Err(ConfigError::new(
                ErrorKind::Conflict,
                format!("minSessionTimeout ({min} ms) is larger than maxSessionTimeout ({max} ms)"),
                "lower the minimum or raise the maximum; the defaults are 2 and 20 ticks",
            )
            .key(key)
            .at(setting.map(|setting| setting.place)));
        }
        let milliseconds = |value: i64| {
            let millis = u32::try_from(value.max(0)).ok().filter(|&value| value <= i32::MAX.unsigned_abs());
            millis.ok_or_else(|| {
                ConfigError::new(ErrorKind::Value, "the session timeout exceeds 24 days", "lower tickTime")
            })
        };
        Ok(Self {
            tick_ms: tick.unsigned_abs(),
            timeout_min_ms: milliseconds(min)?,
            timeout_max_ms: milliseconds(max)?,
            read_only_mode: settings.flag("readonlymode.enabled", false),
            secret_passwords: secret_passwords(settings)?,
        })
    }
}

/// Reads `zoo.sessionPasswords`. Returns whether session passwords are derived from a secret key.
fn secret_passwords(settings: &mut Settings) -> Result<bool, ConfigError> {
    match settings.text("zoo.sessionPasswords") {
        None => Ok(true),
        Some(setting) if setting.value == "secret" => Ok(true),
        Some(setting) if setting.value == "apache" => Ok(false),
        Some(setting) => Err(setting.refuse(
            format!("\"{}\" is unknown, expected secret or apache", setting.value),
            "remove the line for the default (secret), or set apache before you go back to Apache's server",
        )),
    }
}
