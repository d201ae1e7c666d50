//! Walks clap's tree of commands, and checks that they are one design.

use std::collections::{BTreeMap, BTreeSet};

use clap::builder::{StyledStr, ValueParser};
use clap::{Arg, Command, CommandFactory, value_parser};

use super::{Cli, checked, help};
use crate::common::generated::assert_page;
use crate::common::units::parse_duration;

/// The options whose help differs between commands, each with the one meaning that they have.
const MEANINGS: &[(&str, &str)] = &[
    ("--check", "validate, and change nothing"),
    ("--dry-run", "list the changes, and make none"),
    ("--follow", "go on with each new transaction, until the command is stopped"),
    ("--json", "print JSON to standard output"),
    ("--out", "where the new files go"),
    ("--quiet", "print only results and errors"),
    ("--set", "a key of zoo.cfg"),
    ("--since", "leave out the changes before this time"),
    ("--timeline", "a timeline of an archive"),
    ("--to-time", "the time of the state to take"),
    ("--to-zxid", "the last transaction to include"),
    ("--until", "leave out the changes after this time"),
    ("--values", "also show the data of znodes"),
    ("--wait", "how long to wait for the wanted state"),
];

/// Every command, with the words that select it.
fn commands() -> Vec<(String, Command)> {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let (mut all, mut open) = (Vec::new(), vec![("zoo-server".to_owned(), root)]);
    while let Some((path, command)) = open.pop() {
        open.extend(command.get_subcommands().map(|child| (format!("{path} {}", child.get_name()), child.clone())));
        all.push((path, command));
    }
    all
}

/// Every use of each long option.
fn options() -> BTreeMap<String, Vec<Arg>> {
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (_, command) in commands() {
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            if let Some(long) = arg.get_long().filter(|long| *long != "help") {
                all.entry(format!("--{long}")).or_default().push(arg.clone());
            }
        }
    }
    all
}

fn after_help(command: &Command) -> String {
    command.get_after_long_help().or_else(|| command.get_after_help()).map(ToString::to_string).unwrap_or_default()
}

fn parse(line: &str) -> Result<Cli, clap::Error> {
    checked(&Cli::command().try_get_matches_from(line.split_whitespace().map(|word| word.replace('\'', "")))?)
}

#[test]
fn an_option_has_one_type_and_one_meaning() {
    for (name, uses) in options() {
        let shape = |arg: &Arg| {
            let values = arg.get_value_names().filter(|_| arg.get_action().takes_values());
            format!("{:?}", (arg.get_short(), values, arg.get_num_args(), arg.get_value_parser().type_id()))
        };
        let shapes: BTreeSet<_> = uses.iter().map(shape).collect();
        assert_eq!(shapes.len(), 1, "{name}: {shapes:#?}");
        let helps: BTreeSet<_> = uses.iter().map(|arg| arg.get_help().expect("a help text").to_string()).collect();
        let is_listed = MEANINGS.iter().any(|(own, _)| *own == name);
        assert!(helps.len() == 1 || is_listed, "rename {name}, or add its one meaning to the list: {helps:#?}");
    }
}

#[test]
fn a_kind_of_value_has_one_form() {
    let integers: [ValueParser; 5] = [
        value_parser!(u8).into(),
        value_parser!(u16).into(),
        value_parser!(u32).into(),
        value_parser!(u64).into(),
        value_parser!(usize).into(),
    ];
    for (name, arg) in options().iter().flat_map(|(name, uses)| uses.iter().map(move |arg| (name, arg))) {
        let parser = arg.get_value_parser();
        let alone = Command::new("test").arg(Arg::new("value").value_parser(parser.clone()));
        let accepts = |text: &str| alone.clone().try_get_matches_from(["test", text]).is_ok();
        let kind =
            arg.get_value_names().filter(|_| arg.get_action().takes_values()).map_or("", |names| names[0].as_str());
        assert_eq!(kind.contains("HOST"), name == "--server", "{name}");
        assert_eq!(kind == "DURATION", parser.type_id() == ValueParser::new(parse_duration).type_id(), "{name}");
        match kind {
            "DURATION" => assert!((accepts("5s") || accepts("5d")) && !accepts("5"), "{name}"),
            "N" | "N,..." | "COUNT" | "BYTES" | "RATE" | "P" => assert!(accepts("0.005k"), "{name}"),
            "NUMBER" | "PORT" => {}
            _ => {
                assert!(integers.iter().all(|integer| integer.type_id() != parser.type_id()), "{name} has its own unit")
            }
        }
    }
}

#[test]
fn every_example_parses() {
    let mut count = 0;
    for (_, command) in commands() {
        for line in after_help(&command).lines().filter(|line| line.starts_with("  ")) {
            let code = line.split(" #").next().unwrap_or_default();
            let parts = code.split(['|', '&', '>', '<', '(', ')']).map(str::trim);
            for example in parts.filter(|part| part.starts_with("zoo-server")) {
                parse(example).unwrap_or_else(|error| panic!("{example}: {error}"));
                count += 1;
            }
        }
    }
    assert!(count >= 50, "only {count} examples were found");
}

#[test]
fn paragraphs_have_no_manual_line_breaks() {
    for (path, command) in commands() {
        let text = after_help(&command);
        let is_prose = |line: &str| !line.is_empty() && !line.starts_with(' ');
        let broken = text.lines().zip(text.lines().skip(1)).find(|(one, next)| is_prose(one) && is_prose(next));
        assert_eq!(broken, None, "{path}");
    }
}

#[test]
fn the_help_lists_every_command_once() {
    let text = help::arranged(Cli::command()).render_help().to_string();
    let (list, _) = text.split_once("Options:").expect("the options follow the commands");
    assert!(list.lines().all(|line| line.len() <= 80), "{list}");
    for command in Cli::command().get_subcommands() {
        assert_eq!(list.matches(&format!("\n  {} ", command.get_name())).count(), 1, "{command}");
    }
}

#[test]
fn the_short_help_fits_on_a_screen() {
    for (path, _) in commands() {
        let help = |flag| {
            let command = help::arranged(Cli::command()).term_width(100);
            command.try_get_matches_from(path.split(' ').chain([flag])).unwrap_err().to_string()
        };
        assert!(help("-h").lines().count() <= 40, "{}", help("-h"));
        assert!(help("--help").contains("--log-level") && !help("--help").contains("--help shows"), "{path}");
    }
}

#[test]
fn a_command_of_backup_is_not_mistaken_for_another() {
    let mut error = parse("zoo-server restore").unwrap_err();
    help::suggest_backup(&Cli::command(), &mut error);
    assert!(error.to_string().contains("'backup restore'") && !error.to_string().contains("recover"), "{error}");
}

#[test]
fn nothing_is_ignored() {
    for (valid, extra) in [
        ("status --server a", "b"),
        ("status --server a", "--server b"),
        ("status --server a", "--config zoo.cfg"),
        ("status --wait", "a"),
        ("top", "a"),
        ("top --json", "--rows 3"),
        ("limit ip:::1 --remove", "a"),
        ("transfer --to-member 1", "--from-member 2"),
        ("bench get --json", "run.json"),
        ("bench get", "--write-percent 10"),
        ("bench watch", "--connections 5"),
        ("bench lock", "--outstanding 5"),
        ("bench create", "--keys 5"),
        ("bench get --prepare-only", "--json"),
        ("bench report a.json -o a.html", "--server a"),
        ("recover zoo.cfg --join 1", "--keep-sessions"),
        ("recover zoo.cfg --join 1", "--even-in-doubt"),
        ("recover zoo.cfg", "--keep-sessions"),
        ("backup prune a --keep 7d", "--even-last"),
        ("generate alerts", "a"),
    ] {
        parse(&format!("zoo-server {valid}")).unwrap_or_else(|error| panic!("{valid}: {error}"));
        assert!(parse(&format!("zoo-server {valid} {extra}")).is_err(), "{valid} ignores {extra}");
    }
}

/// A help text as one line of Markdown.
fn markdown(help: Option<&StyledStr>) -> String {
    let text = help.map(ToString::to_string).unwrap_or_default();
    let (mut line, mut is_code) = (String::new(), false);
    for letter in text.split_whitespace().collect::<Vec<_>>().join(" ").chars() {
        is_code ^= letter == '`';
        if !is_code && "<[]*".contains(letter) {
            line.push('\\');
        }
        line.push(letter);
    }
    format!("{}.", line.trim_end_matches('.'))
}

/// The item of an argument in the reference.
fn item(arg: &Arg) -> String {
    let short = arg.get_short().filter(|_| arg.get_long().is_some()).map(|short| format!("`-{short}`, "));
    let mut item = format!("- {}`{arg}`: {}", short.unwrap_or_default(), markdown(arg.get_help()));
    if arg.get_action().takes_values() {
        for default in arg.get_default_values() {
            item += &format!(" Default: `{}`.", default.to_string_lossy());
        }
        for value in arg.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
            let help = value.get_help().map(|help| format!(": {}", markdown(Some(help))));
            item += &format!("\n  - `{}`{}", value.get_name(), help.unwrap_or_default());
        }
    }
    item + "\n"
}

#[test]
fn the_reference_of_commands_is_current() {
    let mut page =
        "# Commands\n\nThis page is generated from the code. `--help` has details and examples.\n".to_owned();
    let all: BTreeMap<_, _> = commands().into_iter().filter(|(_, command)| !command.is_hide_set()).collect();
    let (options, mut shared) = (options(), BTreeSet::new());
    for (path, command) in all {
        page += &format!("\n## {path}\n\n{}\n\n", markdown(command.get_about()));
        let mut names = Vec::new();
        let is_inherited = |arg: &Arg| arg.get_long() == Some("help") || arg.is_global_set() && path.contains(' ');
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set() && !is_inherited(arg)) {
            let (name, text) = (format!("--{}", arg.get_long().unwrap_or_default()), item(arg));
            if options.get(&name).is_some_and(|uses| uses.len() > 2 && uses.iter().all(|other| item(other) == text)) {
                shared.insert(text);
                names.push(name);
            } else {
                page += &text;
            }
        }
        if !names.is_empty() {
            page += &format!("- [Shared options](#shared-options): `{}`\n", names.join("`, `"));
        }
    }
    page += "\n## Shared options\n\n";
    page.extend(shared);
    assert_page("guide/reference/commands.md", &page);
}
