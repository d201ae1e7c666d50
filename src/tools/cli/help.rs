//! Lists the commands by topic in `zoo-server --help`. clap has only one heading for all of them.

use clap::Command;

const GROUPS: [(&str, &[&str]); 5] = [
    ("Serve", &["run", "dev", "transfer", "certs", "import", "export"]),
    ("Use", &["shell", "bench"]),
    ("Watch", &["status", "top", "limit", "generate"]),
    ("Back up", &["backup"]),
    ("Repair", &["log", "snapshot", "repair", "discard", "recover", "purge"]),
];

/// Replaces the list of subcommands in the help.
pub(super) fn grouped(command: Command) -> Command {
    let (header, literal) = (*command.get_styles().get_header(), *command.get_styles().get_literal());
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        template += &format!("\n{header}{heading}:{header:#}\n");
        for own in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = own.get_about().cloned().unwrap_or_default();
            template += &format!("  {literal}{:10}{literal:#}{about}\n", own.get_name());
        }
    }
    command.help_template(format!("{template}\n{header}Options:{header:#}\n{{options}}{{after-help}}"))
}
