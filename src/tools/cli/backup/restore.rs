//! `zoo-server backup restore`: writes a state from an archive into an empty data folder, as a new timeline.

use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};
use zoo_core::storage::archive::Loaded;
use zoo_core::storage::timeline::State;

use super::common::{self, TargetArgs};
use super::standby;
use crate::cli::advice::data_failed;
use crate::cli::configure::{ConfigArgs, configured};
use crate::cli::failure::Failure;
use crate::cli::sessions::SessionArgs;
use crate::common::past::parse_absolute_time;
use crate::common::units::parse_timeout;
use crate::store::Location;

const TO_TIME: &str = "Take the state at this time, such as 2026-12-18T20:00:00Z or 2026-12-18T21:00:00.250+01:00";

/// Options of `backup restore`.
#[derive(Args, Clone, Debug)]
// Each member, and each repetition, would take another state for a time such as 10m.
#[command(mut_arg("to_time", |arg| arg.value_parser(parse_absolute_time).help(TO_TIME)), after_help = "\
The server must be stopped, and its folders zoo-1 must be empty. In an ensemble, run the same command on every member \
before you start any of them. The members and all other settings come from zoo.cfg. All sessions end, because their \
clients may have seen writes that the restore undoes.

Examples:
  zoo-server backup restore s3://bucket/zk zoo.cfg
  zoo-server backup restore /backup/zk zoo.cfg --to-time 2026-12-18T20:00:00Z
  zoo-server backup restore s3://bucket/zk zoo.cfg --follow")]
pub(in crate::cli) struct RestoreArgs {
    /// The archive: a directory, or BUCKET/PREFIX after s3://, gs:// or az://.
    #[arg(value_name = "STORE")]
    store: Location,

    #[command(flatten)]
    config: ConfigArgs,

    #[command(flatten)]
    target: TargetArgs,

    #[command(flatten)]
    sessions: SessionArgs,

    /// Keep the folder current as a standby, and print its lag. To take over, stop the command with SIGTERM or Ctrl-C, and start the server.
    #[arg(long, conflicts_with_all = ["to_time", "to_zxid", "timeline", "keep_sessions"])]
    follow: bool,

    /// With --follow, how often to write the whole tree to the folder if it has changed. A large tree is written less often.
    #[arg(long, value_name = "DURATION", value_parser = parse_timeout, default_value = "10s", requires = "follow")]
    interval: Duration,
}

pub(super) fn run(args: &RestoreArgs) -> Result<(), Failure> {
    if args.follow {
        return standby::run(&args.store, &args.config, args.interval);
    }
    let (config, options) = configured(&args.config)?;
    let (data_dir, output) = (options.data_dir(), args.config.output);
    let (mut summary, mut json) = (String::new(), Value::Null);
    let installed = data_dir.restore(|| {
        let Loaded { tree, sessions, newest, timeline, timeline_id, last, .. } = common::load(&args.store, &args.target, options.tree, output)?;
        let state = State::new(tree, args.sessions.kept(sessions), newest.epoch(), data_dir.limits);
        let state = state.map_err(|error| data_failed(&error.into(), &config))?;
        let (view, sessions) = (state.view(), state.session_count());
        summary = format!("{} znodes and {sessions} sessions as of {}", view.node_count(), view.zxid());
        json = json!({ "timeline": timeline, "last": common::stamp_json(last), "znodes": view.node_count(), "sessions": sessions });
        Ok::<_, Failure>((state.leaked(), timeline_id))
    });
    let first = installed.map_err(|error| data_failed(&error, &config))??;
    let next = if config.quorum.is_some() {
        "Run the same command on every other member. Each must print this zxid. Then start the members."
    } else {
        "Start the server."
    };
    json["first_zxid"] = first.to_string().into();
    output.result(&format!("restored {summary}\nThe new timeline begins at {first}.\n{next}\n"), &json);
    Ok(())
}
