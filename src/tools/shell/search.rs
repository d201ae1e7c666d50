//! The shell commands `find` and `du`. Like their namesakes, they report an unreadable znode, continue, and then fail.

use std::collections::BTreeMap;

use regex_lite::Regex;
use serde_json::json;
use zoo_core::ids::SessionId;

use super::answer::Answer;
use super::context::Context;
use super::failure::Failure;
use super::options::Parsed;
use super::screen::Form;
use super::walk::{depth, visit_readable};

pub(super) fn find(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let [top] = parsed.exactly()?;
    let (name, data) = (parsed.value("name").map(glob), parsed.value("data").map(str::as_bytes));
    let depth_max = parsed.number("depth")?.unwrap_or(usize::MAX);
    let wants_ephemeral = match parsed.value("type") {
        None => None,
        Some(letter @ ("e" | "p")) => Some(letter == "e"),
        Some(_) => return Err("-type must be followed by e for ephemeral or p for persistent".into()),
    };
    let read = |path: &str| {
        let (children, stat) = context.client.children_and_stat(path)?;
        let is_match = name.as_ref().is_none_or(|name| name.is_match(path.rsplit('/').next().unwrap_or_default()))
            && wants_ephemeral.is_none_or(|wanted| wanted == (stat.ephemeral_owner != SessionId::NONE))
            && data.map_or(Ok(true), |text| context.client.get(path).map(|(all, _)| contains(&all, text)))?;
        Ok((is_match, if depth(path) - depth(top) < depth_max { children } else { Vec::new() }))
    };
    let mut paths = Vec::new();
    let code = visit_readable(context, top, read, |path, is_match| match context.screen.form() {
        Form::Text if is_match => _ = context.screen.line(path),
        Form::Json if is_match => paths.push(path.to_owned()),
        _ => {}
    })?;
    Ok(Answer::of(top).field("paths", paths).exit(code))
}

pub(super) fn du(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let [top] = parsed.exactly()?;
    let depth_max = parsed.number::<usize>("depth")?.unwrap_or(1).saturating_add(depth(top));
    let read = |path: &str| context.client.children_and_stat(path).map(|(children, stat)| (stat.data_length, children));
    let mut sums = BTreeMap::<String, (i64, u64)>::new();
    let code = visit_readable(context, top, read, |path, len| {
        let ancestors = path.match_indices('/').map(|(end, _)| &path[..end.max(1)]).filter(|it| it.len() < path.len());
        for counted in ancestors.chain([path]).take(depth_max.saturating_add(1)).skip(depth(top)) {
            let (bytes, znodes) = sums.entry(counted.to_owned()).or_default();
            (*bytes, *znodes) = (*bytes + i64::from(len), *znodes + 1);
        }
    })?;
    // The largest come last, and the total is the last line.
    let mut sums: Vec<_> = sums.into_iter().collect();
    sums.sort_by_key(|(_, sum)| *sum);
    let objects = sums.iter().map(|(path, (bytes, znodes))| json!({ "path": path, "bytes": bytes, "znodes": znodes }));
    let answer = Answer::of(top).field("subtrees", objects.collect::<Vec<_>>()).exit(code);
    Ok(sums.iter().fold(answer, |answer, (path, (bytes, znodes))| answer.line(format!("{bytes}\t{znodes}\t{path}"))))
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
