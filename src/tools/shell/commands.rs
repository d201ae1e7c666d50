//! The commands that contact the server, with zkCli's syntax, messages and behavior (Apache's package `cli`).
//!
//! On some errors, such as a non-numeric version, zkCli exits with a stack trace. The commands here fail with an error
//! message in those cases.

use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::json;
use zoo_core::tree::ephemeral_type::TTL_MAX_MS;
use zoo_runtime::client::walk::{Order, Plan, join};
use zoo_runtime::client::{AclList, AddWatchMode, CreateMode, Error, ErrorCode, ErrorKind, WatcherType};

use super::answer::Answer;
use super::context::Context;
use super::failure::Failure;
use super::options::{OptionSpec, Parsed, flag, unexpected, value};
use super::screen::Form;
use super::walk::{get_data, list_children, visits};
use super::{acl, ensemble, help, lock, print, quota, removal, search, subtree, watch};
use crate::common::copy::parent;
use crate::common::secrets;
use crate::common::units::parse_duration;
use crate::text_file::{self, Charset};

pub(super) struct Command {
    pub(super) name: &'static str,
    /// The arguments, as in zkCli's usage text.
    pub(super) syntax: &'static str,
    options: &'static [OptionSpec],
    /// The number of positional arguments.
    words: RangeInclusive<usize>,
    run: fn(&Context<'_>, &Parsed) -> Result<Answer, Failure>,
}

impl Command {
    pub(super) fn usage(&self) -> String {
        format!("{} {}", self.name, self.syntax)
    }

    /// Parses the arguments and runs the command. `line` holds the words after the command's name.
    pub(super) fn run(&self, context: &Context<'_>, line: &[String]) -> Result<Answer, Failure> {
        let parsed = Parsed::parse(self.options, line).map_err(|problem| {
            let may_be_misplaced = !context.invocation.zkcli && problem.starts_with("Unrecognized option: --");
            if matches!(self.name, "addauth" | "lock") {
                // The word may be a password.
                self.usage()
            } else if may_be_misplaced {
                format!("{problem}. Put the shell's own options before the command.")
            } else {
                problem
            }
        })?;
        // A file takes the place of the data.
        let is_data_given = parsed.has("f") && !parsed.words.is_empty();
        if parsed.words.len() + usize::from(is_data_given) < *self.words.start() {
            return Err(self.usage().into());
        }
        if !context.invocation.zkcli {
            self.check_all_is_used(&parsed, self.words.end() - usize::from(is_data_given))?;
        }
        (self.run)(context, &parsed)
    }

    /// The arguments, if the command has a use for each.
    pub(super) fn understood(&self, line: &[String]) -> Option<Parsed> {
        let parsed = Parsed::parse(self.options, line).ok();
        parsed.filter(|it| it.words.len() + usize::from(it.has("f")) <= *self.words.end())
    }

    /// Rejects the arguments and options that zkCli ignores.
    fn check_all_is_used(&self, parsed: &Parsed, words_max: usize) -> Result<(), String> {
        if let Some(word) = parsed.words.get(words_max) {
            let may_be_secret = match self.name {
                "create" | "setAcl" => parsed.words[1..words_max].last().is_some_and(|acl| secrets::is_in_acl(acl)),
                name => name == "addauth",
            };
            return Err(unexpected(if may_be_secret { "a word after the credentials" } else { word }));
        }
        for (_, options) in EXCLUSIVE.iter().filter(|(name, _)| *name == self.name) {
            if let [one, other, ..] = options.iter().filter(|it| parsed.has(it)).collect::<Vec<_>>()[..] {
                return Err(format!("-{one} cannot be combined with -{other}."));
            }
        }
        parsed.check_not_repeated()
    }
}

/// The options of which a command can obey only one.
const EXCLUSIVE: &[(&str, &[&str])] = &[
    ("get", &["b", "x", "raw"]),
    ("get", &["s", "raw"]),
    ("ls", &["R", "s"]),
    ("removewatches", &["c", "d", "p", "r", "a"]),
    ("setAcl", &["R", "s"]),
];

const ADD_WATCH_SYNTAX: &str = "[-m mode] path # optional mode is one of [PERSISTENT, PERSISTENT_RECURSIVE] - default is \
                                PERSISTENT_RECURSIVE";

/// The shell's commands, in the order in which the usage text lists them.
pub(super) const COMMANDS: &[Command] = &[
    Command { name: "addWatch", syntax: ADD_WATCH_SYNTAX, options: &[value("m")], words: 1..=1, run: add_watch },
    Command { name: "addauth", syntax: "scheme auth", options: &[], words: 1..=2, run: add_auth },
    Command { name: "close", syntax: "", options: &[], words: 0..=0, run: close },
    Command {
        name: "config",
        syntax: "[-c] [-w] [-s]",
        options: &[flag("s"), flag("w"), flag("c")],
        words: 0..=0,
        run: ensemble::config,
    },
    Command {
        name: "create",
        syntax: "[-s] [-e] [-c] [-i] [-p] [-t ttl] path [data|-f file] [acl]",
        options: &[flag("e"), flag("s"), flag("c"), flag("i"), flag("p"), value("t"), value("f")],
        words: 1..=3,
        run: create,
    },
    Command { name: "delete", syntax: "[-v version] path", options: &[value("v")], words: 1..=2, run: delete },
    Command {
        name: "deleteall",
        syntax: "path [-b batch size]",
        options: &[value("b")],
        words: 1..=1,
        run: removal::delete_all,
    },
    Command {
        name: "delquota",
        syntax: "[-n|-b|-N|-B] path",
        options: &[flag("n"), flag("b"), flag("N"), flag("B")],
        words: 1..=1,
        run: quota::delete,
    },
    Command {
        name: "difftree",
        syntax: "[--no-acl] [--brief] [--timeline n] subtree subtree",
        options: &[flag("no-acl"), flag("brief"), value("timeline")],
        words: 2..=2,
        run: subtree::diff,
    },
    Command {
        name: "du",
        syntax: "[-m] [-depth n] path",
        options: &[flag("m"), value("depth")],
        words: 1..=1,
        run: search::du,
    },
    Command {
        name: "find",
        syntax: "path [-name pattern] [-data text] [-type e|p] [-mtime age] [-ctime age] [-mindepth n] [-depth n] [-delete]",
        options: &[
            value("name"),
            value("data"),
            value("type"),
            value("mtime"),
            value("ctime"),
            value("mindepth"),
            value("depth"),
            flag("delete"),
        ],
        words: 1..=1,
        run: search::find,
    },
    Command {
        name: "get",
        syntax: "[-s] [-w] [-b] [-x] [--raw] path",
        options: &[flag("s"), flag("w"), flag("b"), flag("x"), flag("raw")],
        words: 1..=1,
        run: get,
    },
    Command { name: "getAcl", syntax: "[-s] [-R] path", options: &[flag("s"), flag("R")], words: 1..=1, run: acl::get },
    Command { name: "getAllChildrenNumber", syntax: "path", options: &[], words: 1..=1, run: get_all_children_number },
    Command { name: "getEphemerals", syntax: "path", options: &[], words: 0..=1, run: get_ephemerals },
    Command { name: "listquota", syntax: "path", options: &[], words: 1..=1, run: quota::list },
    Command {
        name: "loadtree",
        syntax: "[--overwrite|--only-missing|--prune] [--no-acl] [--dry-run] file path",
        options: &[flag("overwrite"), flag("only-missing"), flag("prune"), flag("no-acl"), flag("dry-run")],
        words: 2..=2,
        run: subtree::load,
    },
    Command {
        name: "lock",
        syntax: "[--wait time] path -- command [arguments]",
        options: &[value("wait")],
        words: 2..=usize::MAX,
        run: lock::lock,
    },
    Command {
        name: "ls",
        syntax: "[-s] [-w] [-R] path",
        options: &[flag("s"), flag("w"), flag("R")],
        words: 1..=1,
        run: ls,
    },
    Command {
        name: "reconfig",
        syntax: ensemble::RECONFIG_SYNTAX,
        options: &[flag("s"), value("v"), value("file"), value("members"), value("add"), value("remove")],
        words: 0..=0,
        run: ensemble::reconfig,
    },
    Command {
        name: "removewatches",
        syntax: "path [-c|-d|-p|-r|-a] [-l]",
        options: &[flag("c"), flag("d"), flag("p"), flag("r"), flag("a"), flag("l")],
        words: 1..=1,
        run: remove_watches,
    },
    Command {
        name: "savetree",
        syntax: "[--overwrite] [--no-acl] [--dry-run] path file",
        options: &[flag("overwrite"), flag("no-acl"), flag("dry-run")],
        words: 2..=2,
        run: subtree::save,
    },
    Command {
        name: "set",
        syntax: "path data|-f file [-s] [-v version] [-b]",
        options: &[flag("s"), value("v"), flag("b"), value("f")],
        words: 2..=3,
        run: set,
    },
    Command {
        name: "setAcl",
        syntax: "[-s] [-v version] [-R] path acl",
        options: &[flag("s"), value("v"), flag("R")],
        words: 2..=2,
        run: acl::set,
    },
    Command {
        name: "setquota",
        syntax: "-n|-b|-N|-B val path",
        options: &[value("n"), value("b"), value("N"), value("B")],
        words: 1..=1,
        run: quota::set,
    },
    Command { name: "stat", syntax: "[-w] path", options: &[flag("w")], words: 1..=1, run: stat },
    Command { name: "sync", syntax: "path", options: &[], words: 1..=1, run: sync },
    Command { name: "version", syntax: "", options: &[], words: 0..=0, run: version },
    Command {
        name: "watch",
        syntax: "[-R] [-d] [-n count] path",
        options: &[flag("R"), flag("d"), value("n")],
        words: 1..=1,
        run: watch::watch,
    },
    Command { name: "whoami", syntax: "", options: &[], words: 0..=0, run: who_am_i },
];

/// The commands that need no server, each with its arguments as zkCli's help shows them.
const BUILT_IN: &[(&str, &str)] = &[
    ("connect", "host:port"),
    ("exit", ""),
    ("help", "[command]"),
    ("history", ""),
    ("printwatches", "on|off"),
    ("quit", ""),
    ("redo", "cmdno"),
];

/// The first argument for which a built-in command has no use.
pub(super) fn ignored_by_built_in<'a>(name: &str, words: &'a [String]) -> Option<&'a String> {
    let (_, syntax) = BUILT_IN.iter().find(|(own, _)| *own == name)?;
    words.get(syntax.split_whitespace().count())
}

/// All commands with their syntax.
pub(super) fn usage() -> String {
    format!("ZooKeeper -server host:port cmd args\n\t{}", usage_lines().join("\n\t"))
}

pub(super) fn usage_lines() -> Vec<String> {
    let built_in = BUILT_IN.iter().map(|(name, rest)| format!("{name} {rest}"));
    let mut lines: Vec<String> = COMMANDS.iter().map(Command::usage).chain(built_in).collect();
    lines.sort();
    lines
}

/// The syntax of a command, and its explanation.
pub(super) fn help_for(name: &str) -> Option<String> {
    let usage = usage_lines().into_iter().find(|line| line.split(' ').next() == Some(name))?;
    Some(format!("{}\n\n{}", usage.trim_end(), help::text(name)?))
}

/// The exit code of a command that has failed. Some commands use 1 for a result.
pub(super) fn failure_code(name: &str) -> u8 {
    match name {
        "difftree" => subtree::EXIT_TROUBLE,
        "lock" => lock::EXIT_FAILED,
        _ => 1,
    }
}

/// The names of all commands.
pub(super) fn command_names() -> impl Iterator<Item = &'static str> {
    COMMANDS.iter().map(|command| command.name).chain(BUILT_IN.iter().map(|(name, _)| *name))
}

fn add_watch(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let mode = match parsed.value("m").map(str::to_uppercase).as_deref() {
        None | Some("PERSISTENT_RECURSIVE") => AddWatchMode::PersistentRecursive,
        Some("PERSISTENT") => AddWatchMode::Persistent,
        Some(_) => return Err(format!("addWatch {ADD_WATCH_SYNTAX}").into()),
    };
    context.client.watch(&parsed.words[0], mode)?;
    Ok(Answer::default())
}

fn add_auth(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    // A server would log these credentials as an unknown scheme.
    if parsed.words[0].contains(':') {
        return Err("Put the scheme and a space before the credentials, as in: addauth digest USER:PASSWORD".into());
    }
    let auth = parsed.words.get(1).map_or(&[][..], |auth| auth.as_bytes());
    context.client.add_auth(&parsed.words[0], auth)?;
    Ok(Answer::default())
}

fn close(context: &Context<'_>, _: &Parsed) -> Result<Answer, Failure> {
    context.client.close();
    Ok(Answer::default())
}

fn create_mode(parsed: &Parsed) -> Result<CreateMode, Failure> {
    let (ephemeral, sequential, container) = (parsed.has("e"), parsed.has("s"), parsed.has("c"));
    if container && (ephemeral || sequential) {
        return Err("-c cannot be combined with -s or -e. Containers cannot be ephemeral or sequential.".into());
    }
    if sequential && parsed.has("i") {
        return Err("-i cannot be combined with -s. A sequential znode always gets a new name.".into());
    }
    let ttl_ms = match parsed.value("t") {
        None => None,
        // As in zkCli, a number without a unit counts milliseconds.
        Some(text) if let Ok(ttl) = parse_duration(text) => Some(ttl.as_millis().try_into().unwrap_or(i64::MAX)),
        Some(text) => Some(text.parse::<i64>().map_err(|_| Failure::from("-t argument must be a long value"))?),
    };
    if ttl_ms.is_some() && ephemeral {
        return Err("TTLs cannot be used with Ephemeral znodes".into());
    }
    if ttl_ms.is_some() && container {
        return Err("TTLs cannot be used with Container znodes".into());
    }
    if ttl_ms.is_some_and(|ttl_ms| !(1..=TTL_MAX_MS).contains(&ttl_ms)) {
        return Err(format!("ttl must be positive and cannot be larger than: {TTL_MAX_MS}").into());
    }
    Ok(match (ephemeral, sequential, container, ttl_ms) {
        (true, true, ..) => CreateMode::EphemeralSequential,
        (true, false, ..) => CreateMode::Ephemeral,
        (_, _, true, _) => CreateMode::Container,
        (_, true, _, Some(ttl_ms)) => CreateMode::SequentialTtl(ttl_ms),
        (_, true, _, None) => CreateMode::PersistentSequential,
        (_, false, _, Some(ttl_ms)) => CreateMode::Ttl(ttl_ms),
        (_, false, _, None) => CreateMode::Persistent,
    })
}

fn create(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let (client, path, mode) = (context.client, &parsed.words[0], create_mode(parsed)?);
    let (data, rest) = data_and_rest(context, parsed)?;
    let acl = rest.first().map_or(AclList::OPEN, |text| acl::parse(context, text));
    let create = || match client.create_nullable(path, data.as_deref(), mode, &acl) {
        Err(error) if parsed.has("i") && error.code() == Some(ErrorCode::NODE_EXISTS) => Ok(None),
        created => created.map(Some),
    };
    let created = match create() {
        Err(error) if parsed.has("p") && error.code() == Some(ErrorCode::NO_NODE) => {
            client.create_all(parent(path).unwrap_or("/")).and_then(|()| create())
        }
        created => created,
    };
    let created = created.map_err(|error| write_failure(error, data.as_deref().unwrap_or_default()))?;
    if let Some(path) = created.as_ref().filter(|_| !parsed.has("i")) {
        context.screen.remark(format!("Created {path}"));
    }
    Ok(Answer::of(created.as_ref().unwrap_or(path)).field("created", created.is_some()))
}

/// The data from `-f` or from the word after the path, and the remaining words.
fn data_and_rest<'a>(context: &Context<'_>, parsed: &'a Parsed) -> Result<(Option<Vec<u8>>, &'a [String]), Failure> {
    Ok(match (parsed.value("f"), &parsed.words[1..]) {
        (Some(name), rest) => (Some(context.read_file(name)?), rest),
        (None, [word, rest @ ..]) => (Some(word.clone().into_bytes()), rest),
        (None, none) => (None, none),
    })
}

/// A server closes the connection if a request is too long.
fn write_failure(error: Error, data: &[u8]) -> Failure {
    let may_be_too_long = error.is_connection_loss() && data.len() > 1_000_000;
    let mut failure = Failure::from(error);
    if may_be_too_long {
        failure.message +=
            &format!("\nThe data has {} bytes, which may exceed the server's jute.maxbuffer.", data.len());
    }
    failure
}

/// The version in `-v`, or in a further word, as in ZooKeeper 3.4. zkCli ignores that word.
fn expected_version(parsed: &Parsed, further: &[String]) -> Result<Option<i32>, Failure> {
    match (parsed.number("v")?, further) {
        (version, []) => Ok(version),
        (None, [word]) if let Ok(version) = word.parse() => Ok(Some(version)),
        (_, [word, ..]) => Err(unexpected(word).into()),
    }
}

fn delete(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    if parsed.words.len() > 1 {
        context
            .screen
            .notice("'delete path [version]' has been deprecated. Please use 'delete [-v version] path' instead.");
    }
    context.client.delete(&parsed.words[0], expected_version(parsed, &parsed.words[1..])?)?;
    Ok(Answer::default())
}

/// Whether the command should set a watch. The user requests one with `-w` or with a second argument. That argument is
/// deprecated, so using it prints a warning.
fn wants_watch(context: &Context<'_>, parsed: &Parsed, name: &str, options: &str) -> bool {
    if parsed.words.len() > 1 {
        context
            .screen
            .notice(format!("'{name} path [watch]' has been deprecated. Please use '{name} {options} path' instead."));
    }
    parsed.has("w") || parsed.words.len() > 1
}

fn get(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let path = &parsed.words[0];
    let watch = wants_watch(context, parsed, "get", "[-s] [-w]");
    let (data, stat) = get_data(context.client, path, watch)?;
    let bytes = data.as_deref().unwrap_or(b"null");
    let answer = Answer::of(path).data(data.as_deref());
    let answer = if parsed.has("raw") {
        answer.raw(data.as_deref().unwrap_or_default())
    } else if parsed.has("x") {
        answer.lines(print::hex_dump(bytes))
    } else if parsed.has("b") {
        answer.line(BASE64.encode(bytes))
    } else {
        answer.bytes(bytes)
    };
    Ok(answer.stat(&stat, parsed.has("s")))
}

fn get_all_children_number(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let path = &parsed.words[0];
    let number = context.client.count_descendants(path)?;
    Ok(Answer::of(path).line(number).field("number", number))
}

fn get_ephemerals(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let prefix = parsed.words.first().map_or("/", String::as_str);
    let paths = context.client.ephemerals(prefix)?;
    Ok(Answer::of(prefix).line(print::list(&paths)).field("paths", paths))
}

fn ls(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let watch = wants_watch(context, parsed, "ls", "[-w]");
    let path = &parsed.words[0];
    if parsed.has("R") {
        return ls_below(context, path, watch);
    }
    let (mut children, stat) = list_children(context.client, path, watch)?;
    children.sort();
    let answer = Answer::of(path).line(print::list(&children)).field("children", children);
    Ok(answer.stat(&stat, parsed.has("s")))
}

/// Lists a subtree in zkCli's order: all children of a znode, and only then the subtree of each. In text mode, paths are
/// printed as soon as they are found, because there may be millions.
fn ls_below(context: &Context<'_>, top: &str, watches: bool) -> Result<Answer, Failure> {
    get_data(context.client, top, watches)?;
    let (mut paths, mut refusals) = (Vec::new(), Vec::new());
    let mut show = |found: &mut dyn Iterator<Item = String>| match context.screen.form() {
        Form::Text => context.screen.lines(found),
        Form::Json => paths.extend(found),
    };
    show(&mut [top.to_owned()].into_iter());
    for visit in visits(context.client, top, Plan { watches, ..Plan::new(Order::DepthFirst) }) {
        let visit = visit?;
        refusals.extend(visit.stat().err().map(Failure::from));
        if !visit.children.is_empty() {
            show(&mut visit.children.iter().map(|name| join(&visit.path, name)));
        }
    }
    let Some(code) = refusals.first().map(|first| first.code) else { return Ok(Answer::of(top).field("paths", paths)) };
    let messages: Vec<_> = refusals.into_iter().map(|refusal| refusal.message).collect();
    Err(Failure { code, ..messages.join("\n").into() })
}

fn remove_watches(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let kinds = [
        ("c", WatcherType::Children),
        ("d", WatcherType::Data),
        ("p", WatcherType::Persistent),
        ("r", WatcherType::PersistentRecursive),
    ];
    let kind = kinds.iter().find(|(name, _)| parsed.has(name)).map_or(WatcherType::Any, |(_, kind)| *kind);
    if parsed.has("l") {
        context.client.force_remove_watches(&parsed.words[0], kind)?;
    } else {
        context.client.remove_watches(&parsed.words[0], kind)?;
    }
    Ok(Answer::default())
}

fn set(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let (path, (data, rest)) = (&parsed.words[0], data_and_rest(context, parsed)?);
    let mut data = data.unwrap_or_default();
    if parsed.has("b") {
        data = from_base64(&data).map_err(|problem| format!("the data is not base64: {problem}"))?;
    }
    let stat =
        context.client.set(path, &data, expected_version(parsed, rest)?).map_err(|it| write_failure(it, &data))?;
    Ok(Answer::of(path).stat(&stat, parsed.has("s")))
}

fn from_base64(bytes: &[u8]) -> Result<Vec<u8>, String> {
    let mut text = text_file::decode(bytes, Charset::Utf8).map_err(|error| error.to_string())?;
    text.retain(|letter| !letter.is_ascii_whitespace());
    BASE64
        .decode(&text)
        .map_err(|error| text_file::slip(&text).map_or_else(|| error.to_string(), |slip| format!("it has {slip}")))
}

fn stat(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    let path = &parsed.words[0];
    let watch = wants_watch(context, parsed, "stat", "[-w]");
    let stat = if watch { context.client.exists_and_watch(path)?.0 } else { context.client.exists(path)? };
    let stat = stat.ok_or_else(|| Error::new("exists", Some(path), ErrorCode::NO_NODE))?;
    Ok(Answer::of(path).stat(&stat, true))
}

fn sync(context: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    context.client.sync(&parsed.words[0]).map_err(|error| match *error.kind() {
        ErrorKind::Code(code) => Failure { message: format!("Sync has failed. rc={}", code.0), ..error.into() },
        _ => error.into(),
    })?;
    Ok(Answer::default().line("Sync is OK"))
}

fn version(_: &Context<'_>, parsed: &Parsed) -> Result<Answer, Failure> {
    if !parsed.words.is_empty() {
        return Err("version ".into());
    }
    let version = env!("CARGO_PKG_VERSION");
    Ok(Answer::default().line(format!("ZooKeeper CLI version: zoo-server {version}")).field("version", version))
}

fn who_am_i(context: &Context<'_>, _: &Parsed) -> Result<Answer, Failure> {
    let identities = context.client.who_am_i()?;
    let objects: Vec<_> = identities.iter().map(|(scheme, id)| json!({ "scheme": scheme, "id": id })).collect();
    let answer = Answer::default().line("Auth scheme: User").field("identities", objects);
    Ok(identities.iter().fold(answer, |answer, (scheme, user)| answer.line(format!("{scheme}: {user}"))))
}
