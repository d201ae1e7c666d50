//! Reads the settings for session timeouts and session passwords.

use zoo_runtime::server::options::Options;

use super::error::{ConfigError, ErrorKind};
use super::key::{declare, key};
use super::settings::Settings;

declare! {
    TICK = key("tickTime").or("3000").file_only();
    TIMEOUT_MIN = key("minSessionTimeout").file_only();
    TIMEOUT_MAX = key("maxSessionTimeout").file_only();
    READ_ONLY_MODE = key("readonlymode.enabled").or("false").bare_flag();
    PASSWORDS = key("zoo.sessionPasswords").or("secret");
}

pub(super) fn read(settings: &mut Settings, options: &mut Options) -> Result<(), ConfigError> {
    let (setting, advice) = (settings.get(TICK), "use milliseconds, e.g. 2000");
    let tick = setting.int(advice)?;
    if tick <= 0 {
        return Err(setting.refuse(format!("{tick} is not a positive duration"), advice));
    }
    let mut bound = |key, ticks: i64| {
        let ms = settings.int(key, "use milliseconds, or -1 for a multiple of tickTime");
        ms.map(|ms| ms.filter(|ms| *ms != -1).map_or_else(|| i64::from(tick) * ticks, i64::from))
    };
    let (min, max) = (bound(TIMEOUT_MIN, 2)?, bound(TIMEOUT_MAX, 20)?);
    if min > max {
        return Err(settings.text(TIMEOUT_MIN).unwrap_or_else(|| settings.get(TIMEOUT_MAX)).error(
            ErrorKind::Conflict,
            format!("minSessionTimeout ({min} ms) is larger than maxSessionTimeout ({max} ms)"),
            "lower the minimum or raise the maximum; the defaults are 2 and 20 ticks",
        ));
    }
    let milliseconds = |value: i64| {
        i32::try_from(value.max(0))
            .map_err(|_| ConfigError::new(ErrorKind::Value, "the session timeout exceeds 24 days", "lower tickTime"))
    };
    options.shard.core.tick_ms = tick.unsigned_abs();
    options.pipeline.session_timeout_min_ms = milliseconds(min)?;
    options.pipeline.session_timeout_max_ms = milliseconds(max)?;
    let passwords = settings.get(PASSWORDS);
    options.session_keys = passwords.value == "secret";
    if !options.session_keys && passwords.value != "apache" {
        return Err(passwords.refuse(
            format!("\"{}\" is unknown, expected secret or apache", passwords.value),
            "remove the line for the default (secret), or set apache before you go back to Apache's server",
        ));
    }
    Ok(())
}
