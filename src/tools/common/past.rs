//! Times, and the states in an archive that they select, for `backup` and the shell's `difftree`.

use std::time::{Duration, UNIX_EPOCH};

use zoo_core::ids::Zxid;
use zoo_core::storage::archive::{self, ArchiveError, CLOCK_SKEW_MAX, Loaded, Stamp, Store, Target};
use zoo_core::storage::recovery::{self, Progress};
use zoo_core::time::WallTime;
use zoo_core::tree;
use zoo_core::tree::ephemeral_type::OwnerOptions;
use zoo_runtime::os::process::limits;
use zoo_runtime::os::{clock, process};

use super::logging::print_error;
use super::progress::ProgressLine;
use super::units::parse_duration;

/// The last millisecond of the year 9999. RFC 3339 has no later time.
const TIME_MAX: i64 = 253_402_300_799_999;

/// Parses a time with a zone, or a duration that has passed since, such as `10m`.
pub(crate) fn parse_time(text: &str) -> Result<WallTime, String> {
    match parse_duration(text) {
        Ok(ago) => Ok(WallTime(clock::wall().0 - i64::try_from(ago.as_millis()).expect("it is at most 100 years"))),
        Err(_) => parse_absolute_time(text).map_err(|advice| format!("{advice}, or as 10m for ten minutes ago")),
    }
}

/// The zone is required. A guess could restore a state that is hours off.
pub(crate) fn parse_absolute_time(text: &str) -> Result<WallTime, String> {
    let offset_minutes = |zone: &str| {
        let (hours, minutes) = zone[1..].split_once(':')?;
        let hours = hours.parse::<u8>().ok()?;
        let minutes = minutes.parse::<u8>().ok()?;
        let sign = if zone.starts_with('-') { -1 } else { 1 };
        (hours < 24 && minutes < 60).then(|| sign * (60 * i64::from(hours) + i64::from(minutes)))
    };
    let parse = || {
        let (local, zone) = text.split_at(text.rfind(['Z', '+', '-'])?);
        let offset = if zone == "Z" { 0 } else { offset_minutes(zone).filter(|_| !zone.starts_with('Z'))? };
        let local = humantime::parse_rfc3339(&format!("{}Z", local.replacen(' ', "T", 1))).ok()?;
        Some(WallTime(i64::try_from(local.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()? - offset * 60_000))
    };
    parse().ok_or_else(|| {
        "write it with seconds and a zone, as 2026-12-18T20:00:00Z or 2026-12-18T21:00:00+01:00".to_owned()
    })
}

/// Formats a time as `--to-time` takes it.
pub(crate) fn utc(time: WallTime) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(time.0.clamp(0, TIME_MAX).cast_unsigned());
    humantime::format_rfc3339_millis(time).to_string()
}

pub(crate) fn stamp_text(stamp: Stamp) -> String {
    format!("{} ({})", stamp.zxid, utc(stamp.time))
}

pub(crate) fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

pub(crate) fn recovery_options(tree: tree::Options) -> recovery::Options {
    let threads = limits::cores().map_or(1, |cores| cores.len() - 1).clamp(1, 8);
    recovery::Options { tree, threads, ..recovery::Options::default() }
}

/// The options of a tree that no server will use.
pub(crate) fn tree_options() -> tree::Options {
    // Without extended types, a TTL znode would look like an ephemeral.
    let owners = OwnerOptions { extended_types: true, emulate_353: false };
    tree::Options { hash_seed: process::random(), owners, ..tree::Options::default() }
}

/// Shows the progress of loading a state.
pub(crate) fn progress() -> impl FnMut(Progress) {
    let mut line = ProgressLine::new();
    move |progress| {
        line.show(|| match progress {
            Progress::Snapshot { zxid, read, len } => {
                format!("loading snapshot {zxid}: {} of {}", mebibytes(read), mebibytes(len))
            }
            Progress::Log { zxid, transactions, .. } => format!("replaying: {transactions} transactions, at {zxid}"),
        });
    }
}

/// A transaction from the future may really be earlier than a target in the past.
fn check_clock(target: Target, next: Option<Stamp>, now: WallTime) -> Result<(), ArchiveError> {
    match (target, next) {
        (Target::Time(time), Some(next)) if time <= now && next.time.since(now) > CLOCK_SKEW_MAX => {
            let next = stamp_text(next);
            let now = utc(now);
            Err(ArchiveError::UnclearTime(format!(
                "the next transaction is {next}, but this machine's time is only {now}"
            )))
        }
        // A local time with a `Z` would restore the very mistake that it is meant to undo.
        (Target::Time(time), None) if time.since(now) > CLOCK_SKEW_MAX => Err(ArchiveError::OutOfReach(format!(
            "the target is in the future, because it is now {}; check its zone, or leave --to-time out",
            utc(now)
        ))),
        _ => Ok(()),
    }
}

pub(crate) fn warn_of_digests(mismatches: (u64, Option<Zxid>)) {
    if let (count @ 1.., Some(first)) = mismatches {
        print_error(format_args!(
            "zoo-server: warning: the tree's digest differs from that in {count} transactions, first in {first}"
        ));
    }
}

/// Loads a state with progress, and warns of what was wrong on the way.
pub(crate) fn load(
    store: &dyn Store,
    timeline: Option<u32>,
    target: Target,
    tree: tree::Options,
) -> Result<Loaded, ArchiveError> {
    let loaded = archive::load(store, timeline, target, &recovery_options(tree), &mut progress())?;
    check_clock(target, loaded.next, clock::wall())?;
    for problem in &loaded.skipped {
        print_error(format_args!("zoo-server: warning: used an older snapshot, because {problem}"));
    }
    warn_of_digests(loaded.digest_mismatches);
    Ok(loaded)
}

/// Says where the state for `target` ends.
pub(crate) fn describe(loaded: &Loaded, target: Target) -> String {
    let next = match (loaded.next, target) {
        (Some(next), _) => format!("the first one left out is {}", stamp_text(next)),
        (None, Target::Time(_)) if loaded.last.zxid < loaded.newest => {
            "the later ones are in another timeline".to_owned()
        }
        (None, Target::Time(_)) => {
            "that is the newest. If it is too early, wait for one zoo.backup.interval, and try again".to_owned()
        }
        (None, Target::Zxid(zxid)) if zxid < loaded.newest => "no later one could be read there".to_owned(),
        (None, _) => "the archive has no later one".to_owned(),
    };
    format!("timeline {}: the last transaction is {}; {next}", loaded.timeline, stamp_text(loaded.last))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_in_the_past_is_unclear_before_a_transaction_from_the_future() {
        let is_clear = |target, next| {
            let next = Stamp { zxid: Zxid(1), time: WallTime(next) };
            check_clock(Target::Time(WallTime(target)), Some(next), WallTime(10_000)).is_ok()
        };
        assert!(is_clear(5000, 9000) && is_clear(5000, 10_500) && is_clear(50_000, 60_000));
        assert!(!is_clear(5000, 60_000));
    }

    #[test]
    fn a_duration_is_a_time_in_the_past() {
        let before = clock::wall().0;
        let parsed = parse_time("1h30m").expect("valid").0;
        let after = clock::wall().0;
        assert!((before..=after).contains(&(parsed + 5_400_000)));
        assert!(parse_time("10").is_err() && parse_time("-10m").is_err() && parse_absolute_time("10m").is_err());
    }

    #[test]
    fn times_need_a_zone() {
        for text in ["2026-12-18T20:00:00.25Z", "2026-12-18 21:00:00.250+01:00", "2026-12-18T14:30:00.250999-05:30"] {
            assert_eq!(parse_time(text).map(utc).as_deref(), Ok("2026-12-18T20:00:00.250Z"), "{text}");
        }
        for text in ["", "Z", "2026-12-18", "2026-12-18T20:00:00", "2026-12-18T20:00:00+25:00", "2026-02-30T20:00:00Z"]
        {
            assert!(parse_time(text).is_err(), "{text}");
        }
        assert_eq!([i64::MIN, i64::MAX].map(|time| utc(WallTime(time))[..4].to_owned()), ["1970", "9999"]);
    }
}
