//! Arranges the help: the commands by topic, and for `-h` only what fits on one screen.

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command};

/// The options below a heading that `-h` shows. All others below a heading are only in `--help`.
const COMMON: [&str; 9] = ["load", "connections", "outstanding", "rate", "goal", "duration", "data", "keys", "json"];

const GROUPS: [(&str, &[&str]); 5] = [
    ("Serve", &["run", "dev", "transfer", "certs", "import", "export"]),
    ("Use", &["shell", "bench"]),
    ("Watch", &["status", "top", "limit", "end-session", "log-level", "generate"]),
    ("Back up", &["backup"]),
    ("Repair", &["log", "snapshot", "repair", "discard", "recover", "purge"]),
];

/// Arranges the help of the program and of all its subcommands.
pub(super) fn arranged(command: Command) -> Command {
    grouped(shortened(command))
}

fn shortened(command: Command) -> Command {
    let is_rare =
        |arg: &Arg| arg.get_help_heading().is_some() && !arg.get_long().is_some_and(|long| COMMON.contains(&long));
    let rest = if command.get_arguments().any(|arg| arg.get_long() == Some("tls")) {
        "TLS, login and other options"
    } else {
        "all options"
    };
    let details = command.get_after_help().cloned().unwrap_or_default();
    let examples = if details.to_string().contains("Example") { ", and examples" } else { "" };
    command
        .mut_args(|arg| if is_rare(&arg) { arg.hide_short_help(true) } else { arg })
        .mut_subcommands(shortened)
        .after_help(format!("--help shows {rest}{examples}."))
        .after_long_help(details)
}

/// Replaces the list of subcommands, because clap has only one heading for all of them.
fn grouped(command: Command) -> Command {
    let (header, literal) = (*command.get_styles().get_header(), *command.get_styles().get_literal());
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for own in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = own.get_about().cloned().unwrap_or_default();
            template += &format!("  {literal}{:13}{literal:#}{about}\n", own.get_name());
        }
    }
    command.help_template(format!("{template}\n{header}Options:{header:#}\n{{options}}{{after-help}}"))
}

/// For `restore`, clap would suggest `recover`, and for `extract`, `export`. Both do something else.
pub(super) fn suggest_backup(program: &Command, error: &mut clap::Error) {
    if let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand)
        && program.find_subcommand("backup").is_some_and(|backup| backup.find_subcommand(name).is_some())
    {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::String(format!("backup {name}")));
    }
}
