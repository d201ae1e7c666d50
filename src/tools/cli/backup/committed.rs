//! Finds out how much of a server's log is committed. The files of a running member do not tell, so it is asked.

use std::time::Duration;

use zoo_core::ids::Zxid;
use zoo_core::storage::StorageError;
use zoo_core::storage::archive::{self, Committed};
use zoo_core::wire::trust::Trust;
use zoo_runtime::admin::srvr::Srvr;
use zoo_runtime::client::{HostPort, four_letter_command};
use zoo_runtime::os::fs::disk::FolderLock;
use zoo_runtime::os::fs::read_only::ReadOnlyFolder;
use zoo_runtime::server::options::Options;
use zoo_runtime::tls::Connector;

use crate::cli::configure::ConfigArgs;
use crate::cli::failure::Failure;
use crate::cli::{EXIT_CONFIG, EXIT_FAILED};
use crate::common::connect::ConnectArgs;
use crate::common::election::{self, Refuser};
use crate::config;

const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);

/// The port alone would not show whose files these are.
pub(super) fn is_running(options: &Options) -> bool {
    FolderLock::is_held(&options.log_folder)
}

/// The client port of this machine's server.
pub(super) struct Port {
    host: HostPort,
    tls: Option<Connector>,
}

impl Port {
    pub(super) fn of(server: &ConfigArgs, connect: &ConnectArgs) -> Result<Self, Failure> {
        let port =
            config::own_port(&config::Source::File(server.file.clone()), &config::environment(), &server.settings)?;
        let (host, credentials) = connect.for_own(&port).map_err(|it| Failure::new(EXIT_CONFIG, it, None, None))?;
        Ok(Self { host, tls: credentials.tls })
    }

    /// The last zxid that the server has shown to clients. `None` if it does not serve within this `patience`.
    pub(super) fn shown(&self, patience: Duration) -> Result<Option<Zxid>, Failure> {
        let answer = election::outlast(
            patience,
            || four_letter_command(&self.host, "srvr", self.tls.as_ref(), ANSWER_TIME_MAX),
            |answer| answer.as_ref().is_ok_and(|text| Refuser::from_srvr(text) == Refuser::Leaderless),
        );
        let answer = answer.map_err(|error| {
            let problem = format!("cannot ask the running server at {} what is committed: {error}", self.host);
            Failure::new(EXIT_FAILED, problem, None, Some("wait until it has started, and run this on its machine"))
        })?;
        Ok(Srvr::parse(&answer).filter(|srvr| srvr.mode != "read-only").and_then(|srvr| srvr.zxid))
    }
}

/// What is known about a server's log.
pub(super) struct Extent {
    pub(super) committed: Committed,
    pub(super) trust: Trust,
    /// The last zxid, as far as the server has not shown a later one.
    pub(super) end: Zxid,
}

/// `shown` is the answer of [`Port::shown`], if the server runs.
pub(super) fn extent(options: &Options, shown: Option<Zxid>) -> Result<Extent, StorageError> {
    let mut log = ReadOnlyFolder::new(&options.log_folder);
    let mut snapshots = ReadOnlyFolder::new(&options.snapshot_folder);
    // A busy log seems to end in a torn write. But the start of an epoch is no record, so then only the log can tell.
    let end = match shown.filter(|zxid| zxid.counter() > 0) {
        Some(zxid) => zxid,
        None => archive::end_of_files(&mut log, &mut snapshots)?,
    };
    let mut committed = Committed { zxid: end, ..Committed::default() };
    let mut trust = Trust::Complete;
    if options.ensemble.is_some() {
        (committed, trust) = Committed::of_member(&mut snapshots, end)?;
        committed.zxid = shown.map_or(committed.zxid, |shown| shown.min(end));
    }
    Ok(Extent { committed, trust, end })
}
