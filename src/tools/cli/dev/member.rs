//! The process of one running member.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, io};

use zoo_runtime::admin::health::Health;
use zoo_runtime::client::HostPort;
use zoo_runtime::os::process::child::OwnedChild;

use super::layout::Layout;
use crate::http::ask::{self, Asker, Manner};

/// How long a frozen member can delay one question.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Enough for a startup error with its place and its advice.
const LOG_LINES_SHOWN: usize = 5;

/// Dropping this kills the member.
pub(super) struct Member {
    pub(super) process: OwnedChild,
    admin: HostPort,
    log: PathBuf,
}

impl Member {
    pub(super) fn start(layout: &Layout, id: u16) -> Result<Self, String> {
        layout.check_ports_of(id)?;
        let (folder, admin) = (layout.folder_of(id), layout.admin(id));
        let log = folder.join("server.log");
        let spawn = || -> io::Result<OwnedChild> {
            let output = File::options().create(true).append(true).open(&log)?;
            let mut command = Command::new(env::current_exe()?);
            command.arg("run").arg(layout.config_of(id));
            OwnedChild::spawn(command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output))
        };
        let process = spawn().map_err(|error| format!("cannot start member {id} in {}: {error}", folder.display()))?;
        Ok(Self { process, admin: HostPort { host: admin.ip().to_string(), port: admin.port() }, log })
    }

    /// `None` if the member does not respond.
    pub(super) fn health(&self) -> Option<Health> {
        let asker = Asker { tls: None, timeout: RESPONSE_TIMEOUT, manner: Manner::Once };
        Some(ask::runtime().ok()?.block_on(asker.ask_admin_port(&self.admin)).ok()?.health)
    }

    /// The end of the log, for an error message. The file may be gone when the user reads that message.
    pub(super) fn log_tail(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_else(|error| error.to_string());
        let lines = Vec::from_iter(log.lines());
        let last = &lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..];
        format!("{} ends with:\n    {}", self.log.display(), last.join("\n    "))
    }
}
