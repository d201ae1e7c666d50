//! The shell commands `find` and `du`. Like their namesakes, they report an unreadable znode, continue, and then fail.

use std::time::Duration;

use regex_lite::Regex;
use serde_json::json;
use zoo_core::ids::SessionId;
use zoo_core::time::WallTime;
use zoo_core::tree::ZNODE_BYTES;
use zoo_runtime::client::walk::{Order, Plan, Visit};
use zoo_runtime::client::{ConnectString, Stat};
use zoo_runtime::os::clock;

use super::answer::Answer;
use super::cleanup;
use super::context::Context;
use super::failure::Failure;
use super::options::Parsed;
use super::screen::Form;
use super::walk::{depth, visit_readable};
use crate::common::units::parse_duration;

pub(super) fn find(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let [top] = parsed.exactly()?;
    let wanted = Conditions::parse(parsed, top)?;
    let enters = |path: &str, _: &Stat| depth(path) < wanted.depth_max;
    let reads_data = |path: &str, stat: &Stat| wanted.data.is_some() && wanted.may_match(path, stat);
    let plan = Plan { enters: &enters, reads_data: &reads_data, ..Plan::new(Order::BreadthFirst) };
    if parsed.has("delete") {
        let is_match = |visit: &Visit, stat: &Stat| wanted.matches(visit, stat);
        return cleanup::delete_matches(context, top, plan, &is_match, wanted.is_ephemeral == Some(true));
    }
    let mut paths = Vec::new();
    let code = visit_readable(context, top, plan, |visit, stat| match context.screen.form() {
        _ if !wanted.matches(visit, stat) => {}
        Form::Text => _ = context.screen.line(&visit.path),
        Form::Json => paths.push(visit.path.clone()),
    })?;
    Ok(Answer::of(top).field("paths", paths).exit(code))
}

/// The options of `find`. The depths count from the root.
struct Conditions<'a> {
    name: Option<Regex>,
    data: Option<&'a [u8]>,
    is_ephemeral: Option<bool>,
    mtime: Option<Age>,
    ctime: Option<Age>,
    depth_min: usize,
    depth_max: usize,
}

impl<'a> Conditions<'a> {
    fn parse(parsed: &'a Parsed, top: &str) -> Result<Self, String> {
        // Even as zkCli.sh, because an ignored condition would delete too much.
        parsed.check_not_repeated()?;
        let now = clock::wall();
        Ok(Self {
            name: parsed.value("name").map(glob),
            data: parsed.value("data").map(str::as_bytes),
            is_ephemeral: match parsed.value("type") {
                None => None,
                Some(letter @ ("e" | "p")) => Some(letter == "e"),
                Some(_) => return Err("-type must be followed by e for ephemeral or p for persistent".into()),
            },
            mtime: parsed.read("mtime", |text| Age::parse(text, now))?,
            ctime: parsed.read("ctime", |text| Age::parse(text, now))?,
            depth_min: depth(top).saturating_add(parsed.number("mindepth")?.unwrap_or(0)),
            depth_max: depth(top).saturating_add(parsed.number("depth")?.unwrap_or(usize::MAX)),
        })
    }

    /// All conditions but the one on the data.
    fn may_match(&self, path: &str, stat: &Stat) -> bool {
        depth(path) >= self.depth_min
            && self.name.as_ref().is_none_or(|name| name.is_match(path.rsplit('/').next().unwrap_or_default()))
            && self.is_ephemeral.is_none_or(|wanted| wanted == (stat.ephemeral_owner != SessionId::NONE))
            && self.mtime.is_none_or(|age| age.includes(stat.mtime))
            && self.ctime.is_none_or(|age| age.includes(stat.ctime))
    }

    fn matches(&self, visit: &Visit, stat: &Stat) -> bool {
        self.may_match(&visit.path, stat)
            && self.data.is_none_or(|text| contains(visit.data.as_deref().unwrap_or_default(), text))
    }
}

#[derive(Clone, Copy)]
enum Age {
    Before(WallTime),
    After(WallTime),
}

impl Age {
    /// Parses `+7d` or `-1h`.
    fn parse(text: &str, now: WallTime) -> Result<Self, &'static str> {
        let ago = |age: Duration| WallTime(now.0 - age.as_millis() as i64);
        match text.split_at_checked(1) {
            Some(("+", age)) => parse_duration(age).map(ago).map(Self::Before),
            Some(("-", age)) => parse_duration(age).map(ago).map(Self::After),
            _ => Err("begin it with + for older or - for newer, as in +7d"),
        }
    }

    const fn includes(self, time: WallTime) -> bool {
        match self {
            Self::Before(limit) => time.0 < limit.0,
            Self::After(limit) => time.0 > limit.0,
        }
    }
}

/// The size of a subtree. The fields are in the order of their rank.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Usage {
    /// What the memory quota counts, apart from the ACLs, which znodes share.
    memory: u64,
    bytes: u64,
    znodes: u64,
}

pub(super) fn du(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let [top] = parsed.exactly()?;
    let levels = parsed.number::<usize>("depth")?.unwrap_or(1);
    let chroot = ConnectString::parse(&context.invocation.server())?.chroot;
    // `open` has the indices of the subtrees around the current znode.
    let (mut sums, mut open) = (Vec::<(Usage, String)>::new(), Vec::new());
    let code = visit_readable(context, top, Plan::new(Order::DepthFirst), |Visit { path, .. }, stat| {
        let (level, bytes) = (depth(path) - depth(top), stat.data_length.max(0) as u64);
        if level <= levels {
            open.truncate(level);
            open.push(sums.len());
            sums.push((Usage::default(), path.clone()));
        }
        let memory = ZNODE_BYTES + chroot.encode_utf16().chain(path.encode_utf16()).count() as u64 + bytes;
        for &index in &open {
            let sum = &mut sums[index].0;
            *sum = Usage { memory: sum.memory + memory, bytes: sum.bytes + bytes, znodes: sum.znodes + 1 };
        }
    })?;
    // The largest come last, and the total is the last line.
    sums.sort_unstable();
    let object = |(Usage { memory, bytes, znodes }, path): &(Usage, String)| json!({ "path": path, "bytes": bytes, "znodes": znodes, "memory": memory });
    let line = |(sum, path): &(Usage, String)| {
        format!("{}\t{}\t{path}", if parsed.has("m") { sum.memory } else { sum.bytes }, sum.znodes)
    };
    let answer = Answer::of(top).exit(code);
    Ok(match context.screen.form() {
        Form::Text => sums.iter().map(line).fold(answer, Answer::line),
        Form::Json => answer.field("subtrees", sums.iter().map(object).collect::<Vec<_>>()),
    })
}

fn contains(data: &[u8], text: &[u8]) -> bool {
    text.is_empty() || data.windows(text.len()).any(|window| window == text)
}

/// `*` stands for any text, and `?` for one character.
fn glob(pattern: &str) -> Regex {
    let pattern = regex_lite::escape(pattern).replace(r"\*", ".*").replace(r"\?", ".");
    Regex::new(&format!("^{pattern}$")).expect("all other characters are escaped")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_star_and_question_mark_are_special() {
        for (pattern, name, other) in
            [("a*", "abc", "ba"), ("a?c", "aäc", "ac"), ("[a].", "[a].", "ab"), (r"\*", r"\x", "*")]
        {
            assert!(glob(pattern).is_match(name) && !glob(pattern).is_match(other), "{pattern}");
        }
    }
}
