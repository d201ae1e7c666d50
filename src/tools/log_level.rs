//! Decides which lines are logged. An operator can change that for a while, without a restart.

use std::sync::OnceLock;
use std::time::Duration;

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::{Registry, reload};
use zoo_runtime::os::executor;

/// The targets of this program's own lines.
const TARGETS: [&str; 8] = ["server", "ensemble", "storage", "backup", "import", "client", "session", "http"];

/// A change lasts at most this long, so that a forgotten one does not fill a disk for weeks.
pub(crate) const CHANGE_MAX: Duration = Duration::from_hours(24);

/// The level of this process, once logging has started.
static LEVEL: OnceLock<Level> = OnceLock::new();

struct Level {
    /// The value of `--log-level`.
    usual: Targets,
    handle: reload::Handle<Targets, Registry>,
}

/// The filter of the log, with the `usual` level. Call this once.
pub(crate) fn layer(usual: &str) -> Result<reload::Layer<Targets, Registry>, String> {
    let usual = parse_filter(usual)?;
    let (layer, handle) = reload::Layer::new(effective(usual.clone()));
    LEVEL.get_or_init(|| Level { usual, handle });
    Ok(layer)
}

/// Replaces any earlier change. Unless `wanted` has a level for all targets, those that it omits have their usual one.
pub(crate) fn set(wanted: Targets) {
    let Level { usual, handle } = LEVEL.get().expect("logging starts before anything else");
    let filter = if wanted.default_level().is_some() { wanted } else { usual.clone().with_targets(wanted) };
    handle.reload(effective(filter)).expect("the subscriber lasts as long as the process");
}

fn effective(filter: Targets) -> Targets {
    // The shell's line editor logs each key, also those of a password.
    let silent = [executor::NOISY_LOG_TARGET, "rustyline"].map(|target| (target, LevelFilter::OFF));
    quiet_libraries(filter).with_targets(silent)
}

/// Parses a level as in `--log-level`. `Targets` alone would take a mistyped level for a target, and an empty one for `error`. Either
/// would hide warnings.
pub(crate) fn parse_filter(filter: &str) -> Result<Targets, String> {
    let is_level = |name: &str| !name.is_empty() && name.parse::<LevelFilter>().is_ok();
    let is_valid = |part: &str| match part.split_once('=') {
        Some((target, level)) => TARGETS.contains(&target) && is_level(level),
        None => TARGETS.contains(&part) || is_level(part),
    };
    let parts = filter.split(',').filter(|part| !part.is_empty()).collect::<Vec<_>>().join(",");
    match parts.split(',').find(|part| !is_valid(part)) {
        Some(part) => Err(format!(
            "{part:?} is not a level (off, error, warn, info, debug, trace) or TARGET=LEVEL; the \
             targets are {}",
            TARGETS.join(", ")
        )),
        None => parts.parse::<Targets>().map_err(|error| error.to_string()),
    }
}

/// Leaves the libraries out of the level `info`. They use it for details, such as each retry of a request.
fn quiet_libraries(filter: Targets) -> Targets {
    if filter.default_level() != Some(LevelFilter::INFO) {
        return filter;
    }
    let own = TARGETS.map(|target| (target, LevelFilter::INFO));
    Targets::new().with_default(LevelFilter::WARN).with_targets(own).with_targets(filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// This test takes the log targets from the monitoring guide. `tests/layers.rs` checks that the guide lists every
    /// target that the code uses.
    #[test]
    fn every_target_of_the_guide_is_accepted() {
        let (_, table) =
            include_str!("../guide/operate/monitoring.md").split_once("| Target | Subject |").expect("the table");
        let targets: Vec<_> = table.lines().skip(2).map_while(|row| row.split('`').nth(1)).collect();
        assert!(targets.contains(&"server"), "{targets:?}");
        for target in targets {
            let filter = parse_filter(&format!("warn,{target}=debug,")).expect("a valid filter");
            assert_eq!(filter.default_level(), Some(LevelFilter::WARN));
            assert!(filter.would_enable(target, &tracing::Level::DEBUG));
        }
    }

    #[test]
    fn info_applies_to_our_targets_only() {
        let filter = quiet_libraries(parse_filter("info,storage=debug,session=warn").expect("a valid filter"));
        let has_info =
            ["client", "session", "object_store::client"].map(|it| filter.would_enable(it, &tracing::Level::INFO));
        assert_eq!(has_info, [true, false, false]);
        assert!(filter.would_enable("storage", &tracing::Level::DEBUG));
        assert!(filter.would_enable("object_store::client", &tracing::Level::WARN));
    }

    #[test]
    fn a_mistake_that_would_hide_warnings_is_rejected() {
        for filter in ["warn,storag=debug", "inf", "info,server=", "=debug", "info=debug", "", ","] {
            assert!(parse_filter(filter).is_err(), "{filter}");
        }
    }
}
