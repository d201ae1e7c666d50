//! The admin command `log_level`, which changes this server's log level for a while.

use std::time::Duration;

use serde::Deserialize;
use tokio::task::JoinHandle;
use tracing_subscriber::filter::Targets;
use zoo_runtime::admin::command::Command;
use zoo_runtime::fields;

use super::access;
use super::reply::{self, Refusal};
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request};
use crate::log_level::{self, CHANGE_MAX};

const COMMAND: Command = Command::LogLevel;

/// The body of the request.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Change {
    level: Option<String>,
    seconds: Option<u64>,
    reset: bool,
    /// Changes nothing, and only reports whether the change would be accepted.
    check: bool,
}

impl Change {
    /// The new level and how long it lasts, or `None` for a reset.
    fn wanted(&self) -> Result<Option<(Targets, Duration)>, String> {
        match (&self.level, self.seconds.map(Duration::from_secs), self.reset) {
            (None, None, true) => Ok(None),
            (Some(level), Some(time), false) if !time.is_zero() && time <= CHANGE_MAX => {
                Ok(Some((log_level::parse_filter(level)?, time)))
            }
            _ => Err(format!("give a level and 1 to {} seconds, or else reset the level", CHANGE_MAX.as_secs())),
        }
    }
}

pub(super) async fn run(context: &Context, peer: &Peer, request: Request) -> reply::Result {
    let audit = access::authorize(context, peer, COMMAND, request.headers()).await?;
    let change: Change = match reply::posted(COMMAND, request).await {
        Ok(change) => change,
        Err(response) => return Ok(response),
    };
    let (wanted, peer) = (change.wanted().map_err(Refusal::invalid)?, peer.address);
    if !change.check {
        // The new level may hide this line.
        let (to, seconds) = (change.level.as_deref().unwrap_or("the usual one"), change.seconds);
        tracing::info!(target: "server", %peer, to, seconds, "an operator changes the log level");
        let (filter, time) = wanted.unzip();
        let mut timer = context.commands.log_timer.lock().await;
        timer.iter().for_each(JoinHandle::abort);
        log_level::set(filter.unwrap_or_default());
        *timer = time.map(|time| tokio::spawn(reset_after(time)));
        audit.finished(true);
    }
    Ok(reply::ok(COMMAND.success(fields![])))
}

async fn reset_after(time: Duration) {
    tokio::time::sleep(time).await;
    log_level::set(Targets::new());
    tracing::info!(target: "server", "the log has its usual level again");
}
