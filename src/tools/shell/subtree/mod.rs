//! The shell commands `savetree`, `loadtree` and `difftree`, which copy and compare subtrees as an ordinary client.

mod archived;
mod file;
mod live;
mod load;
mod prune;
mod unified;

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde_json::json;
use zoo_runtime::client::ConnectString;
use zoo_runtime::os::fs::files;

use self::file::{Subtree, Znode};
pub(super) use self::load::load;
use super::answer::Answer;
use super::context::Context;
use super::failure::Failure;
use super::options::Parsed;
use crate::common::units::counted;
use crate::common::{secrets, terminal};

/// The exit codes of `difftree` are those of `diff`.
const EXIT_DIFFERENT: u8 = 1;
pub(super) const EXIT_TROUBLE: u8 = 2;

pub(super) fn save(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let [top, name] = parsed.exactly()?;
    match fs::metadata(name) {
        _ if name == "-" => {}
        Ok(found) if !found.is_file() => return Err(format!("{name} is not a file. Use - for standard output.").into()),
        Ok(_) if !parsed.has("overwrite") => {
            return Err(format!("{name} exists. Add --overwrite to replace it.").into());
        }
        _ => {}
    }
    let (subtree, ephemerals) = live::read(context.client, top, !parsed.has("no-acl"))?;
    let summary = format!("{}, without {}", counted(subtree.len(), "znode"), counted(ephemerals, "ephemeral one"));
    if parsed.has("dry-run") {
        context.screen.remark(format!("Would save {summary}"));
    } else {
        if name == "-" {
            context.screen.answer(&Answer::default().raw(&file::encode(&subtree)));
        } else {
            let written = write(Path::new(name), &file::encode(&subtree), parsed.has("overwrite"));
            written.map_err(|error| format!("cannot write {name}: {error}"))?;
        }
        context.screen.notice(format!("Saved {summary}"));
    }
    Ok(Answer::of(top).field("znodes", subtree.len()).field("ephemerals", ephemerals))
}

/// A new file belongs to the caller alone, because no ACL protects its data. It is never partly written.
fn write(path: &Path, bytes: &[u8], may_exist: bool) -> io::Result<()> {
    let is_new = match OpenOptions::new().write(true).create_new(true).mode(0o600).open(path) {
        Err(error) if may_exist && error.kind() == io::ErrorKind::AlreadyExists => false,
        created => created.map(|_| true)?,
    };
    files::replace(path, bytes, 0o600, || Ok(())).inspect_err(|_| drop(is_new.then(|| fs::remove_file(path))))
}

pub(super) fn diff(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let [first, second] = parsed.exactly()?;
    let timeline = parsed.number("timeline")?;
    if timeline.is_some() && !parsed.words.iter().any(|side| side.starts_with("archive:")) {
        return Err("Only an archive has timelines.".into());
    }
    let read_saved = |side: &str| match (side.strip_prefix("file:"), side.strip_prefix("archive:")) {
        (Some(name), _) => read_file(context, name).map(Some),
        (_, side) => side.map(|side| archived::read(context, side, timeline)).transpose(),
    };
    let saved = [read_saved(first)?, read_saved(second)?];
    // Live ACLs may be hidden, so they are read only if there is something to compare them with.
    let has_acl = !parsed.has("no-acl") && saved.iter().flatten().all(|file| file.values().any(|it| it.acl.is_some()));
    if !parsed.has("no-acl") && saved.iter().flatten().flat_map(Subtree::values).any(|it| it.acl.is_none()) {
        context.screen.notice("ACLs that the file does not record are not compared.");
    }
    let [one, other] = saved;
    let first = one.map_or_else(|| read_live(context, first, has_acl), Ok)?;
    let second = other.map_or_else(|| read_live(context, second, has_acl), Ok)?;
    let (mut answer, mut objects) = (Answer::default(), Vec::new());
    for path in first.keys().chain(second.keys()).collect::<BTreeSet<_>>() {
        let (line, kinds) = match (first.get(path), second.get(path)) {
            (Some(one), Some(other)) => match differences(one, other, has_acl) {
                kinds if kinds.is_empty() => continue,
                kinds => (format!("~ {path} ({})", kinds.join(", ")), kinds),
            },
            (Some(_), None) => (format!("- {path}"), vec!["only_first"]),
            _ => (format!("+ {path}"), vec!["only_second"]),
        };
        answer = answer.line(line);
        let mut object = json!({ "path": path, "kinds": kinds });
        if let Some((one, other)) = first.get(path).zip(second.get(path)).filter(|_| !parsed.has("brief")) {
            let acls = one.acl.as_ref().zip(other.acl.as_ref()).filter(|_| has_acl);
            let acl_diff = acls.map(|(one, other)| unified::of_acls(one, other)).unwrap_or_default();
            for (name, diff) in [("diff", unified::of_data(one.bytes(), other.bytes())), ("acl_diff", acl_diff)] {
                answer = unified::add(answer, &diff);
                object[name] = diff.into();
            }
        }
        objects.push(object);
    }
    Ok(answer.exit(if objects.is_empty() { 0 } else { EXIT_DIFFERENT }).field("differences", objects))
}

fn differences(one: &Znode, other: &Znode, has_acl: bool) -> Vec<&'static str> {
    let acls = one.acl.as_ref().zip(other.acl.as_ref()).filter(|_| has_acl);
    let kinds = [("data", one.bytes() != other.bytes()), ("acl", acls.is_some_and(|(one, other)| one != other))];
    kinds.into_iter().filter_map(|(kind, differs)| differs.then_some(kind)).collect()
}

/// Reads `/PATH` or `HOST:PORT,.../PATH`.
fn read_live(context: &Context<'_>, side: &str, has_acl: bool) -> Result<Subtree, Failure> {
    let (servers, top) = side.split_at(side.find('/').unwrap_or(side.len()));
    let read = if servers.is_empty() {
        live::read(context.client, top, has_acl)
    } else if top.is_empty() || !servers.contains(':') {
        return Err(format!(
            "{} is neither /PATH, HOST:PORT/PATH, file:NAME nor archive:STORE@WHEN/PATH",
            secrets::without_logins(side)
        )
        .into());
    } else {
        ConnectString::parse(servers)?;
        let client = context.invocation.client(servers)?.connect_in_background()?;
        live::read(&client, top, has_acl).map_err(|it| Failure { message: format!("{servers}: {}", it.message), ..it })
    };
    read.map(|(subtree, _)| subtree)
}

/// The path of a znode in a [`Subtree`].
fn below<'a>(top: &str, path: &'a str) -> &'a str {
    if path == top { "/" } else { &path[top.trim_end_matches('/').len()..] }
}

fn read_file(context: &Context<'_>, name: &str) -> Result<Subtree, Failure> {
    file::decode(&context.read_file(name)?)
        .map_err(|problem| format!("{name}: {}", terminal::one_line(&problem)).into())
}
