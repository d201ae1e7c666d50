//! The shell's quota commands. They work on znodes below `/zookeeper/quota`, where the server reads the limits and
//! records the usage. Sources: Apache's `Quotas`, `StatsTrack`, `SetQuotaCommand`, `DelQuotaCommand` and
//! `ListQuotaCommand`.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::json;
use zoo_runtime::client::walk::{Order, Plan, join};
use zoo_runtime::client::{AclList, Client, CreateMode, ErrorCode};

use super::answer::Answer;
use super::context::Context;
use super::failure::Failure;
use super::options::Parsed;
use super::walk::visits;
use crate::common::terminal;

const ROOT: &str = "/zookeeper/quota";
const LIMITS: &str = "zookeeper_limits";
const STATS: &str = "zookeeper_stats";

/// The four kinds of quota limit. Each tuple holds the command-line option, the key in the quota znode, and whether the
/// limit may be 0.
const KINDS: [(&str, &str, bool); 4] =
    [("n", COUNT, false), ("b", BYTES, true), ("N", "countHardLimit", false), ("B", "byteHardLimit", true)];
const COUNT: &str = "count";
const BYTES: &str = "bytes";

/// The contents of a quota znode, which holds either usage counts or limits. A value of -1 means "not set". The text
/// looks like `count=4,bytes=5=;byteHardLimit=10;countHardLimit=10`. The extra `=` after `bytes=5` makes ZooKeeper 3.4
/// ignore the hard limits, which that version cannot parse.
#[derive(Debug, Default, PartialEq, Eq)]
struct Track(BTreeMap<String, i64>);

impl Track {
    fn parse(text: &[u8]) -> Result<Self, Failure> {
        let text = String::from_utf8_lossy(text);
        let mut values = BTreeMap::new();
        for pair in text.split([',', ';']).filter(|pair| !pair.is_empty()) {
            let bad = || Failure::from(format!("invalid quota: {}", terminal::one_line(&text)));
            let mut parts = pair.split('=');
            let (Some(key), Some(value)) = (parts.next(), parts.next()) else { return Err(bad()) };
            let value = if value.is_empty() { -1 } else { value.parse().map_err(|_| bad())? };
            values.insert(key.to_owned(), value);
        }
        Ok(Self(values))
    }

    fn get(&self, key: &str) -> i64 {
        self.0.get(key).copied().unwrap_or(-1)
    }

    fn put(&mut self, key: &str, value: i64) {
        self.0.insert(key.to_owned(), value);
    }
}

impl fmt::Display for Track {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{COUNT}={},{BYTES}={}", self.get(COUNT), self.get(BYTES))?;
        let mut others = self.0.iter().filter(|(key, _)| *key != COUNT && *key != BYTES).peekable();
        if others.peek().is_some() {
            f.write_str("=")?;
        }
        others.try_for_each(|(key, value)| write!(f, ";{key}={value}"))
    }
}

/// Runs `listquota path`, which shows the limits and the usage of a quota.
pub(super) fn list(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let path = &parsed.words[0];
    let limits = limits_path(path);
    context.screen.remark(format!("absolute path is {limits}"));
    let mut answer = Answer::of(path);
    for (what, field, at) in [("quota", "limits", limits), ("stat", "used", stats_path(path))] {
        match context.client.get(&at) {
            Ok((data, _)) => {
                let track = Track::parse(&data)?;
                answer = answer.line(format!("Output {what} for {path} {track}")).field(field, json!(track.0));
            }
            Err(error) if error.code() == Some(ErrorCode::NO_NODE) => return Err(no_quota(path)),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(answer)
}

/// Runs `setquota -n|-b|-N|-B val path`, which sets one limit of the quota on `path`.
pub(super) fn set(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let path = &parsed.words[0];
    if path.starts_with(ROOT) {
        return Err(format!("cannot set a quota under the path: {ROOT}").into());
    }
    let mut limits = Track::default();
    KINDS.iter().for_each(|(_, key, _)| limits.put(key, -1));
    let (letter, key, zero_is_limit) =
        one_kind(parsed)?.ok_or_else(|| Failure::from("setquota -n|-b|-N|-B val path"))?;
    let text = parsed.value(letter).unwrap_or_default();
    let limit: i64 =
        text.parse().map_err(|_| Failure::from("NumberFormatException happens when parsing the option value"))?;
    match (zero_is_limit, limit) {
        (true, ..0) => return Err("the bytes quota must be greater than or equal to zero".into()),
        (false, ..1) => return Err("the num quota must be greater than zero".into()),
        (false, 0x8000_0000..) => return Err("NumberFormatException happens when parsing the option value".into()),
        _ => limits.put(key, limit),
    }
    create(context, path, &limits)?;
    Ok(Answer::default())
}

/// Runs `delquota [-n|-b|-N|-B] path`. With a flag, removes only that limit. Without one, deletes the whole quota.
pub(super) fn delete(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let path = &parsed.words[0];
    let kind = one_kind(parsed)?;
    let client = context.client;
    let limits = limits_path(path);
    let read = match client.get(&limits) {
        Ok((_, stat)) => stat,
        Err(error) if error.code() == Some(ErrorCode::NO_NODE) => {
            return Ok(Answer::default().line(format!("Quota does not exist for {path}")));
        }
        Err(error) => return Err(error.into()),
    };
    if let Some((_, key, _)) = kind {
        change(client, &limits, |track| track.put(key, -1))?;
        return Ok(Answer::default());
    }
    let mut at = quota_path(path);
    let mut znodes = vec![(limits, read)];
    for child in client.children(&at)?.iter().filter(|name| *name != LIMITS).map(|name| join(&at, name)) {
        znodes.extend(client.exists(&child)?.map(|stat| (child, stat)));
    }
    znodes.iter().try_for_each(|(path, read)| client.delete_if_unchanged(path, read))?;
    // Remove the parents that were created for this quota. Stop at the first one that another quota needs.
    while at != ROOT && client.children(&at)?.is_empty() {
        client.delete(&at, None)?;
        at.truncate(at.rfind('/').unwrap_or(0));
    }
    Ok(Answer::default())
}

/// Changes the limits at `at`, and keeps what other clients write meanwhile. Returns the new limits.
fn change(client: &Client, at: &str, edit: impl Fn(&mut Track)) -> Result<Track, Failure> {
    loop {
        let (data, read) = client.get(at)?;
        let mut track = Track::parse(&data)?;
        edit(&mut track);
        match client.set_if_unchanged(at, track.to_string(), &read) {
            Err(error) if error.code() == Some(ErrorCode::BAD_VERSION) => {}
            written => return Ok(written.map(|_| track)?),
        }
    }
}

/// Returns the kind of limit that the options select, if any. Fails if they select more than one.
fn one_kind(parsed: &Parsed) -> Result<Option<(&'static str, &'static str, bool)>, Failure> {
    let mut given = KINDS.iter().filter(|(letter, ..)| parsed.has(letter));
    let first = given.next();
    match (first, given.next()) {
        (Some((first, ..)), Some((second, ..))) => Err(Failure::from(format!(
            "The option '{second}' was specified but an option from this group has already been selected: '{first}'"
        ))),
        _ => Ok(first.copied()),
    }
}

fn create(context: &Context<'_>, path: &str, limits: &Track) -> Result<(), Failure> {
    let client = context.client;
    if client.exists(path)?.is_none() {
        return Err(format!("{path} does not exist.").into());
    }
    check_no_quota_below(client, path)?;
    check_no_quota_above(client, path)?;
    let mut at = ROOT.to_owned();
    for name in path.split('/').filter(|name| !name.is_empty()) {
        at = join(&at, name);
        create_unless_there(client, &at, None)?;
    }
    let (limits_at, stats_at) = (limits_path(path), stats_path(path));
    let merged = if create_unless_there(client, &limits_at, Some(limits))? {
        None
    } else {
        let given = limits.0.iter().filter(|(_, limit)| **limit > -1);
        Some(change(client, &limits_at, |track| given.clone().for_each(|(key, limit)| track.put(key, *limit)))?)
    };
    // Without this znode, the limits have no effect. An earlier attempt may have ended before it.
    let mut nothing = Track::default();
    nothing.put(COUNT, 0);
    nothing.put(BYTES, 0);
    create_unless_there(client, &stats_at, Some(&nothing))?;
    warn_if_exceeded(context, merged.as_ref().unwrap_or(limits), &stats_at)
}

/// Returns whether it has created the znode.
fn create_unless_there(client: &Client, path: &str, track: Option<&Track>) -> Result<bool, Failure> {
    let text = track.map(Track::to_string);
    match client.create_nullable(path, text.as_deref().map(str::as_bytes), CreateMode::Persistent, &AclList::OPEN) {
        Ok(_) => Ok(true),
        Err(error) if error.code() == Some(ErrorCode::NODE_EXISTS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn warn_if_exceeded(context: &Context<'_>, limits: &Track, stats_at: &str) -> Result<(), Failure> {
    let (data, _) = context.client.get(stats_at)?;
    let used = Track::parse(&data)?;
    for (key, hard, what) in [(COUNT, "countHardLimit", "count"), (BYTES, "byteHardLimit", "bytes")] {
        let exceeded = |limit: i64| limit > -1 && limit < used.get(key);
        if exceeded(limits.get(key)) || exceeded(limits.get(hard)) {
            context.screen.notice(format!(
                "[Warning]: the {what} quota you create is less than the existing {what}:{}",
                used.get(key)
            ));
        }
    }
    Ok(())
}

/// Fails if a descendant of `path` has a quota. The server supports only one quota on each path from the root to a
/// leaf.
fn check_no_quota_below(client: &Client, path: &str) -> Result<(), Failure> {
    let top = quota_path(path);
    for visit in visits(client, &top, Plan::new(Order::DepthFirst)) {
        let visit = match visit {
            Err(error) if error.code() == Some(ErrorCode::NO_NODE) => break,
            visit => visit?,
        };
        visit.stat()?;
        if visit.path != top && visit.children.iter().any(|name| name == LIMITS) {
            return Err(format!("{path} has a child {} which has a quota", &visit.path[ROOT.len()..]).into());
        }
    }
    Ok(())
}

fn check_no_quota_above(client: &Client, path: &str) -> Result<(), Failure> {
    for (slash, _) in path.match_indices('/').skip(1) {
        let above = &path[..slash];
        if client.exists(&limits_path(above))?.is_some() {
            return Err(format!("{path} has a parent {above} which has a quota").into());
        }
    }
    Ok(())
}

fn quota_path(path: &str) -> String {
    format!("{ROOT}{}", if path == "/" { "" } else { path })
}

fn limits_path(path: &str) -> String {
    join(&quota_path(path), LIMITS)
}

fn stats_path(path: &str) -> String {
    join(&quota_path(path), STATS)
}

fn no_quota(path: &str) -> Failure {
    Failure::from(format!("quota for {path} does not exist."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_track_uses_apaches_text_format() {
        let mut track = Track::default();
        KINDS.iter().for_each(|(_, key, _)| track.put(key, -1));
        track.put(COUNT, 5);
        assert_eq!(track.to_string(), "count=5,bytes=-1=;byteHardLimit=-1;countHardLimit=-1");
        assert_eq!(Track::parse(track.to_string().as_bytes()), Ok(track));
        let old = Track::parse(b"count=1,bytes=2").expect("ZooKeeper 3.4 format");
        assert_eq!((old.get(COUNT), old.get(BYTES), old.get("countHardLimit")), (1, 2, -1));
        assert_eq!(old.to_string(), "count=1,bytes=2");
        assert!(Track::parse(b"count").is_err());
        assert!(Track::parse(b"count=x").is_err());
    }
}
