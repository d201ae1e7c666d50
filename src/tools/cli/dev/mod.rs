//! `zoo-server dev`: an ensemble on loopback, for trying things out. Each member is a child process.
//!
//! | file | purpose |
//! |---|---|
//! | this file | the options, and the loop that serves the user |
//! | `action` | what the user can ask for |
//! | `control` | how actions arrive: typed, or from another `zoo-server dev` |
//! | `layout` | the members' ports and files |
//! | `member`, `ensemble` | one process; the actions on all of them |

mod action;
mod control;
mod ensemble;
mod layout;
mod member;

use std::path::{self, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use clap::builder::TypedValueParser;
use clap::{Args, ValueHint};
use serde_json::json;
use zoo_runtime::os::fs::temp_dir::TempDir;
use zoo_runtime::os::process::signal;

use self::action::{Action, Report, Verb};
use self::control::{Caller, Control};
use self::ensemble::Ensemble;
use self::layout::Layout;
use super::failure::Failure;
use super::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::connect::ServerArgs;
use crate::common::logging::{print_error, print_text};
use crate::common::output::Output;
use crate::common::setting::parse_setting;
use crate::common::units::count_in;

const POLL_PERIOD: Duration = Duration::from_millis(50);

const AFTER_HELP: &str = "\
Examples:
  # runs until Ctrl-C, and then removes its data
  zoo-server dev --members 3
  # keeps its data, logs and backup archive in demo
  zoo-server dev --dir demo -D tickTime=500
  # in a second terminal
  zoo-server dev kill leader
  # starts that member again
  zoo-server dev start

In a script, start it with &, and then run: eval \"$(zoo-server dev env)\". After a start with --port, add --server 127.0.0.1:PORT.

The members listen only on 127.0.0.1, and every user of this machine is their administrator.";

/// Options of `dev`.
#[derive(Args, Clone, Debug)]
#[command(after_help = AFTER_HELP, mut_arg("json", |arg| arg.requires("action")))]
pub(super) struct DevArgs {
    /// Act on a running `zoo-server dev`, instead of starting one. You can also type this into its terminal.
    #[arg(conflicts_with_all = ["members", "port", "dir", "settings"])]
    action: Option<Verb>,

    /// The members to act on: ids, `leader` or `all`.
    #[arg(value_name = "MEMBER")]
    targets: Vec<String>,

    /// The number of members, from 1 to 9.
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = count_in(1..=9).map(|count| count as u16))]
    members: u16,

    /// The client port of member 1. All other ports are among the next 40.
    #[arg(long, default_value_t = 2181, value_parser = clap::value_parser!(u16).range(1..=65_495))]
    port: u16,

    /// Keep the data in this folder, and continue with it at the next start (default: a temporary folder).
    #[arg(long, value_name = "FOLDER", value_hint = ValueHint::DirPath)]
    dir: Option<PathBuf>,

    /// Set a key of zoo.cfg, or a property that Apache's server takes as -Dkey=value.
    #[arg(short = 'D', long = "set", value_name = "KEY=VALUE", value_parser = parse_setting)]
    settings: Vec<(String, String)>,

    #[command(flatten)]
    server: ServerArgs,

    #[command(flatten)]
    output: Output,
}

pub(super) fn run(args: &DevArgs) -> Result<ExitCode, Failure> {
    if let Some(verb) = args.action {
        let action =
            Action::new(verb, &args.targets).map_err(|problem| Failure::new(EXIT_CONFIG, problem, None, None))?;
        let report = control::send(&args.server.connect_string(), &action)?;
        args.output.result(&report.text, &report.json);
    } else if args.server.server.is_some() {
        let advice = "add an action such as `kill leader`, or choose the ports of a new ensemble with --port";
        return Err(Failure::new(EXIT_CONFIG, "--server names a running ensemble", None, Some(advice)));
    } else if let Some(caller) = host(args)? {
        // Only now are the ports free and the data removed.
        caller.reply(&Ok(Report { text: String::new(), json: json!({}) }));
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs an ensemble until a signal or `quit`. Returns the caller of `quit`.
fn host(args: &DevArgs) -> Result<Option<Caller>, Failure> {
    let failed = |problem: String| Failure::new(EXIT_FAILED, problem, None, None);
    let cannot = |what: &'static str| move |error: io::Error| failed(format!("cannot {what}: {error}"));
    let is_signaled = Arc::new(AtomicBool::new(false));
    let flag = is_signaled.clone();
    let _subscription =
        signal::subscribe(move |_| flag.store(true, Ordering::Relaxed)).map_err(cannot("install signal handlers"))?;
    let temporary;
    let folder = if let Some(folder) = &args.dir {
        folder.as_path()
    } else {
        temporary = TempDir::new().map_err(cannot("create a temporary folder (set TMPDIR, or use --dir)"))?;
        temporary.path()
    };
    let folder = path::absolute(folder).map_err(cannot("find the folder"))?;
    let layout = Layout { folder, members: args.members, first_port: args.port };
    layout.check_ports()?;
    let control = Control::open(layout.client(1))?;
    layout.write(&args.settings)?;
    let mut ensemble = Ensemble::new(&layout, &is_signaled);
    match ensemble.launch() {
        Ok(()) => print_text(&banner(&ensemble, &layout, args.dir.is_some())),
        Err(_) if is_signaled.load(Ordering::Relaxed) => return Ok(None),
        Err(problem) => return Err(failed(problem)),
    }
    let caller = serve(&mut ensemble, &control, &is_signaled);
    if args.dir.is_some() {
        // A member that stops cleanly archives its last writes.
        ensemble.stop(&Vec::from_iter(layout.ids())).map_err(failed)?;
    }
    Ok(caller)
}

fn serve(ensemble: &mut Ensemble<'_>, control: &Control, is_signaled: &AtomicBool) -> Option<Caller> {
    while !is_signaled.load(Ordering::Relaxed) {
        while let Err(problem) = ensemble.check_running() {
            print_error(problem);
        }
        match control.poll() {
            Some((Action { verb: Verb::Quit, .. }, caller)) => return Some(caller),
            Some((action, caller)) => caller.reply(&ensemble.perform(&action)),
            None => thread::sleep(POLL_PERIOD),
        }
    }
    None
}

fn banner(ensemble: &Ensemble<'_>, layout: &Layout, keeps_data: bool) -> String {
    format!(
        "{}
The ensemble is ready. In another terminal, paste this:

{}
Then try `zoo-server shell`, `status`, `bench mix`, `top` or `backup list $ZOO_DEV_DIR/archive`.
Here you can type `kill leader`, `start` or `help`. Ctrl-C stops the members, and {} their data.
",
        ensemble.table().text,
        layout.exports().text,
        if keeps_data { "keeps" } else { "removes" }
    )
}
