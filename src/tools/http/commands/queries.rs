//! The commands that report the server's status or reset its statistics.

use std::sync::Arc;

use zoo_core::time::WallTime;
use zoo_core::wire::acl::Id;
use zoo_runtime::admin::command::Command;
use zoo_runtime::admin::json::Fields;
use zoo_runtime::admin::{Status, report};
use zoo_runtime::fields;
use zoo_runtime::monitor::{Inspection, StatusReports};
use zoo_runtime::os::{clock, process};
use zoo_runtime::server::backup;

use super::reply::{self, check_serving};
use crate::http::context::Context;
use crate::http::exchange::{Request, parameter};

const TRACE_MASK_MISSING: &str = "setTraceMask requires long traceMask argument";

pub(super) async fn run(
    context: &Arc<Context>,
    command: Command,
    reader: Option<Vec<Id<'static>>>,
    request: Request,
) -> reply::Result {
    if command == Command::SetTraceMask {
        return set_trace_mask(context, parameter(&request, "traceMask").as_deref());
    }
    let shared = context.clone();
    let render = move |inspection| check_serving(command, &inspection).map(|()| body(&shared, command, inspection));
    let render = |reports: StatusReports| reports.for_reader(reader).render(render);
    Ok(reply::ok(context.gather(command.four_letter(), render).await??))
}

fn set_trace_mask(context: &Context, text: Option<&str>) -> reply::Result {
    let command = Command::SetTraceMask;
    let Some(text) = text else { return Ok(reply::ok(command.failure(TRACE_MASK_MISSING))) };
    let Ok(mask) = text.parse::<i64>() else {
        return Ok(reply::ok(command.failure(&format!("{TRACE_MASK_MISSING}, got {text}"))));
    };
    context.inspector()?.set_trace_mask(mask);
    Ok(reply::ok(command.success(fields!["tracemask" => mask])))
}

/// Formats the response. This may block on file access.
fn body(context: &Context, command: Command, inspection: Inspection) -> String {
    let Inspection { mut status, uptime_ms, .. } = inspection;
    if matches!(command, Command::ServerStats | Command::Stats) {
        measure_folders(&mut status);
    }
    let (status, options) = (&status, &context.options.commands);
    command.success(match command {
        Command::Configuration => report::configuration(status),
        Command::Connections => report::connections(status),
        Command::Dirs => report::dirs(status),
        Command::Dump => report::dump(status, WallTime(clock::wall().0 - clock::now().as_millis().cast_signed())),
        Command::Environment => report::environment(status),
        Command::GetTraceMask => fields!["tracemask" => status.trace_mask],
        Command::Hash => report::hash(status),
        Command::InitialConfiguration => fields!["initial_configuration" => &options.initial_configuration],
        Command::IsReadOnly => report::is_read_only(status),
        Command::LastSnapshot => {
            report::last_snapshot(backup::newest([status.about.conf.data_dir.as_ref(), &options.backup_folder]))
        }
        Command::Leader => match report::leader(status) {
            Some(fields) => fields,
            None => return command.failure("server is not initialized"),
        },
        Command::Monitor => report::monitor(status),
        Command::ObserverConnectionStatReset => {
            context.commands.observers.reset(status);
            Fields::new()
        }
        Command::Observers => report::observers(&context.commands.observers.since_reset(status)),
        Command::ServerStats => report::server_stats(status, uptime_ms),
        Command::Stats => report::stats(status, uptime_ms),
        Command::SystemProperties => {
            options.properties.iter().map(|(key, value)| (key.clone(), value.into())).collect()
        }
        Command::VotingView => report::voting_view(status, options.client_address.as_ref()),
        Command::WatchSummary => report::watch_summary(status),
        Command::Watches => report::watches(status),
        Command::WatchesByPath => report::watches_by_path(status),
        Command::ZabState => report::zab_state(status, options.client_address.as_ref()),
        // These commands have no output fields. The two reset commands took effect while the status was collected.
        Command::Ruok | Command::ConnectionStatReset | Command::StatReset => Fields::new(),
        Command::Limit
        | Command::Restore
        | Command::SetTraceMask
        | Command::ShedConnections
        | Command::Snapshot
        | Command::Top
        | Command::Transfer
        | Command::EndSession
        | Command::LogLevel => {
            panic!("{command:?} has its own handler")
        }
    })
}

/// Adds the sizes of the data and log directories to `status`. The admin commands reuse the status that the server
/// collects for `srvr` or `stat`. That status lacks the sizes, because those four-letter commands do not print them.
fn measure_folders(status: &mut Status) {
    status.data_dir_bytes = process::folder_bytes(status.about.conf.data_dir.as_ref());
    status.log_dir_bytes = process::folder_bytes(status.about.conf.data_log_dir.as_ref());
}
