//! Reads the committed end of a server's log while that server writes, crashes and changes its leader.

use std::time::{Duration, Instant};

use zoo_core::ids::Zxid;
use zoo_core::storage::StorageError;
use zoo_core::storage::log::{LogIndex, Position};
use zoo_core::wire::trust::Trust;
use zoo_core::wire::txn::TxnHeader;
use zoo_runtime::os::fs::read_only::ReadOnlyFolder;
use zoo_runtime::server::options::Options;

use super::ReadError;
use crate::cli::backup::committed::{Extent, Port, extent, is_running};
use crate::cli::backup::server_folders::{Files, unreadable};
use crate::cli::configure::{ConfigArgs, configured};
use crate::cli::failure::Failure;
use crate::common::connect::ConnectArgs;
use crate::common::election;
use crate::common::logging::print_error;
use crate::store::Location;

/// How often the files of a server that does not serve are examined. That reads a whole segment.
const IDLE_PERIOD: Duration = Duration::from_secs(2);
/// A read may meet a write of the server, or a truncation. Damage stays.
const TRIES_MAX: u32 = 10;

/// The log of this machine's server.
pub(in crate::cli::backup) struct Tail {
    options: Box<Options>,
    port: Port,
    /// The log is committed up to here.
    committed: Zxid,
    /// The server's last answer.
    shown: Option<Zxid>,
    /// While the server does not serve: when its files were last examined.
    examined: Option<Instant>,
    /// The header of the last record that was passed on. Another history has another one at that zxid.
    last: Option<(Zxid, Vec<u8>)>,
    /// A place shortly before that record.
    hint: Option<Position>,
    failed_tries: u32,
}

impl Tail {
    pub(in crate::cli::backup) fn new(server: &ConfigArgs, connect: &ConnectArgs) -> Result<Self, Failure> {
        let options = Box::new(configured(server)?.1);
        let port = Port::of(server, connect)?;
        let shown = if is_running(&options) { port.shown(election::WAIT_MAX)? } else { None };
        let found = extent(&options, shown).map_err(|error| unreadable(&Location::Folder(server.file.clone()), &error));
        let committed = found?.committed.zxid;
        Ok(Self { options, port, committed, shown: None, examined: None, last: None, hint: None, failed_tries: 0 })
    }

    pub(super) const fn committed(&self) -> Zxid {
        self.committed
    }

    /// Passes on the committed records after `at` from `files`, which were opened after this reader.
    pub(super) fn read_held(&mut self, mut files: Files, at: Zxid, visit: Visit<'_>) -> Result<(), ReadError> {
        files.records(at, |zxid, payload| {
            if zxid <= self.committed {
                remember(&mut self.last, zxid, payload);
                visit(zxid, payload);
            }
        })?;
        Ok(())
    }

    /// Passes on the records after `at` that are known to be committed by now.
    pub(super) fn read(&mut self, at: Zxid, visit: Visit<'_>) -> Result<(), ReadError> {
        match self.ask().and_then(|()| self.read_committed(at, visit)) {
            Err(ReadError::Files(_)) if self.failed_tries < TRIES_MAX => self.failed_tries += 1,
            read => {
                self.failed_tries = 0;
                read?;
            }
        }
        Ok(())
    }

    fn ask(&mut self) -> Result<(), ReadError> {
        let shown = is_running(&self.options).then(|| self.port.shown(Duration::ZERO).ok()).flatten().flatten();
        let Extent { committed, trust, end } = match (shown, self.examined) {
            (Some(_), None) if shown == self.shown => return Ok(()),
            (Some(_), _) => {
                self.examined = None;
                extent(&self.options, shown)?
            }
            (None, Some(examined)) if examined.elapsed() < IDLE_PERIOD => return Ok(()),
            (None, _) => {
                if self.examined.replace(Instant::now()).is_none() {
                    print_error(
                        "zoo-server: warning: the server does not serve; its later changes follow when it does",
                    );
                }
                // A server that is getting its leader's data may have none that can be read.
                let Ok(found) = extent(&self.options, None) else { return Ok(()) };
                found
            }
        };
        match &self.last {
            _ if trust == Trust::Diverged => return Err(ReadError::Diverged),
            Some((last, _)) if end < *last => return Err(ReadError::WentBack(*last)),
            _ => (self.shown, self.committed) = (shown, committed.zxid),
        }
        Ok(())
    }

    fn read_committed(&mut self, at: Zxid, visit: Visit<'_>) -> Result<(), ReadError> {
        if self.committed <= at {
            return Ok(());
        }
        let mut log = ReadOnlyFolder::uncached(&self.options.log_folder);
        log.hold().map_err(StorageError::from)?;
        let index = LogIndex::read_back_to(&mut log, Zxid(at.0 - 1))?;
        let reach = index.reaches_back_to().unwrap_or(at);
        if reach > at {
            return Err(if index.replaced_by().is_some() {
                ReadError::Replaced { at, reach }
            } else {
                ReadError::Purged { at, reach }
            });
        }
        let mut expected = self.last.clone().filter(|_| reach < at);
        let mut hint = self.hint.take();
        let from = if expected.is_some() { Zxid(at.0 - 1) } else { at };
        let mut is_same = true;
        // An error leaves no hint, because the hint may be its cause: a truncation moves records.
        index.read_between(&mut log, from, self.committed, hint, |start, records| {
            hint = start;
            for record in records {
                if let Some((_, header)) = expected.take() {
                    is_same = record.payload.starts_with(&header);
                } else if is_same {
                    remember(&mut self.last, record.zxid, record.payload);
                    visit(record.zxid, record.payload);
                }
            }
            is_same
        })?;
        self.hint = hint;
        if is_same { Ok(()) } else { Err(ReadError::WentBack(at)) }
    }
}

type Visit<'a> = &'a mut dyn FnMut(Zxid, &[u8]);

fn remember(last: &mut Option<(Zxid, Vec<u8>)>, zxid: Zxid, payload: &[u8]) {
    let (last, header) = last.get_or_insert_default();
    *last = zxid;
    payload[..payload.len().min(TxnHeader::LEN)].clone_into(header);
}
