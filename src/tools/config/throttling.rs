//! Reads the settings that reject work: the limits of `multiRead`, and the throttling of requests and connections.

use std::time::Duration;

use zoo_core::pipeline::read::MultiReadLimits;
use zoo_core::shard::connection_throttle::{self, Blue, CERTAIN};

use super::settings::Settings;

/// Limits beyond which the server rejects requests.
#[derive(Clone, Copy, Debug)]
pub(super) struct Throttling {
    pub(super) multi_read: MultiReadLimits,
    /// `throttled_op_wait_time`, unless it is off.
    pub(super) op_wait: Option<Duration>,
    /// The `connection_throttle_*` keys, unless the bucket is off.
    pub(super) connections: Option<connection_throttle::Options>,
}

impl Throttling {
    pub(super) fn read(settings: &mut Settings) -> Self {
        let MultiReadLimits { ops_max, bytes_max, keeper_bytes_max } = MultiReadLimits::DEFAULT;
        let mut limit = |key, default: u32| {
            let number = settings.lenient_long(key, default.into());
            u32::try_from(number).ok().filter(|&number| number > 0).unwrap_or(u32::MAX)
        };
        let multi_read = MultiReadLimits {
            ops_max: limit("multiRead.maxOps", ops_max),
            bytes_max: limit("multiRead.maxResponseBytes", bytes_max),
            keeper_bytes_max: limit("multiRead.maxResponseBytes", keeper_bytes_max),
        };
        let wait_ms = u64::try_from(settings.lenient_int("throttled_op_wait_time", 0)).ok().filter(|&ms| ms > 0);
        Self { multi_read, op_wait: wait_ms.map(Duration::from_millis), connections: read_bucket(settings) }
    }
}

fn read_bucket(settings: &mut Settings) -> Option<connection_throttle::Options> {
    let is_weighted = settings.flag("connection_throttle_weight_enabled", false);
    let creates_local = settings.text("localSessionsEnabled").is_some_and(|own| own.value.eq_ignore_ascii_case("true"));
    let blue = read_blue(settings);
    let mut number = |key, default, min| settings.lenient(key, default, min, i32::MAX.into()).unsigned_abs();
    let tokens = number("connection_throttle_tokens", 0, 0);
    let fill_time = Duration::from_millis(number("connection_throttle_fill_time", 1, 1));
    let fill_count = number("connection_throttle_fill_count", 1, 0);
    // As in Apache, no session is cheaper than a local one.
    let local = number("connection_throttle_local_session_weight", 1, 1);
    let global = number("connection_throttle_global_session_weight", 3, 1).max(local);
    let renew = number("connection_throttle_renew_session_weight", 2, 1).max(local);
    let [local, global, renew] = if is_weighted { [local, global, renew] } else { [1; 3] };
    (tokens > 0).then_some(connection_throttle::Options {
        tokens_max: tokens * global,
        fill_time,
        fill_count: fill_count * global,
        create_weight: if creates_local { local } else { global },
        resume_weight: renew,
        blue,
    })
}

fn read_blue(settings: &mut Settings) -> Option<Blue> {
    let increase = ratio(settings, "connection_throttle_drop_increase", 0.02);
    let decrease = ratio(settings, "connection_throttle_drop_decrease", 0.002);
    let decrease_ratio = ratio(settings, "connection_throttle_decrease_ratio", 0.0);
    let freeze_ms = u64::try_from(settings.lenient_int("connection_throttle_freeze_time", -1)).ok()?;
    Some(Blue { freeze_time: Duration::from_millis(freeze_ms), increase, decrease, decrease_ratio })
}

/// Reads a number from 0 to 1, and returns it in parts per million.
fn ratio(settings: &mut Settings, key: &'static str, default: f64) -> u64 {
    let value = settings.text(key).and_then(|setting| {
        let value = setting.value.parse::<f64>().ok().filter(|value| (0.0..=1.0).contains(value));
        if value.is_none() {
            settings.adjusted(&setting, format!("\"{}\" is not a number from 0 to 1, using {default}", setting.value));
        }
        value
    });
    // Round up, so that a tiny step still changes the probability.
    (value.unwrap_or(default) * CERTAIN as f64).ceil() as u64
}
