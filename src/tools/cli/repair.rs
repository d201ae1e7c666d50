//! `zoo-server repair`: fills the gaps in a stopped server's log from other copies.

use std::fmt::{Display, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use serde_json::{Value, json};
use zoo_core::ids::Zxid;
use zoo_core::storage::archive::{self, ArchiveError, Store, Timeline};
use zoo_core::storage::salvage::{Filled, LogCopy, RepairError, Repaired, Source};
use zoo_core::storage::{StorageError, later};
use zoo_runtime::datadir::Error;
use zoo_runtime::os::fs::disk::OpenError;
use zoo_runtime::os::fs::read_only::ReadOnlyFolder;

use super::args::RepairArgs;
use super::configure::configured;
use super::failure::Failure;
use super::summary::folders;
use super::takeover::ended;
use super::{EXIT_CONFIG, EXIT_DATA, advice};
use crate::common::folder::LATER;
use crate::config::{self, Config, FOLDER};
use crate::store::Location;

pub(super) fn run(args: &RepairArgs) -> ExitCode {
    ended(configured(&args.config).and_then(|(config, options)| {
        let config = &config;
        let mut sources = Vec::new();
        for location in &args.from {
            sources.extend(open(location)?);
        }
        let repaired = options.data_dir().repair(&mut sources, args.accept_loss);
        let repaired = repaired.map_err(|error| cannot_open(error, config))?;
        let output = args.config.output;
        match repaired.map_err(|error| failed(&error, config))? {
            Some(repaired) => output.result(&summary(&repaired, config), &to_json(&repaired)),
            None => {
                output.result("nothing to repair: the server can recover its data\n", &json!({ "repaired": false }))
            }
        }
        Ok(ExitCode::SUCCESS)
    }))
}

/// The copies of the log at `location`: those in a folder, or else the timelines of an archive, newest first.
fn open(location: &Location) -> Result<Vec<Box<dyn Source>>, Failure> {
    let unusable = |error: &dyn Display| {
        let advice = format!("name a folder that has {FOLDER} or log segments, or an archive; nothing was changed");
        Failure::new(EXIT_CONFIG, format!("cannot repair from this copy: {error}"), Some(location), Some(&advice))
    };
    // To skip such a copy would make --accept-loss give up what it holds.
    let is_later = |error: &dyn Display| Failure::new(EXIT_DATA, error, Some(location), Some(LATER));
    let mut sources: Vec<Box<dyn Source>> = Vec::new();
    if let Location::Folder(path) = location {
        for folder in [config::folder(path), path.clone()].into_iter().filter(|folder| folder.is_dir()) {
            later::refuse(&mut ReadOnlyFolder::uncached(&folder)).map_err(|error| is_later(&error))?;
            let copies = LogCopy::find(&folder.display().to_string(), || held(&folder));
            sources.extend(copies.map_err(|error| unusable(&error))?.into_iter().map(|copy| Box::new(copy) as _));
        }
    }
    if sources.is_empty() {
        let store = location.open();
        for number in archive::timelines(&*store).map_err(|error| unusable(&error))?.into_iter().rev() {
            let name = format!("timeline {number} of {location}");
            match Timeline::read(&*store, number) {
                Err(error @ ArchiveError::Later(_)) => return Err(is_later(&error)),
                timeline => sources.push(Box::new(Archived { name, timeline, store: store.clone() })),
            }
        }
    }
    Ok(sources)
}

/// A folder whose files stay readable, although its server may purge them.
fn held(folder: &Path) -> ReadOnlyFolder {
    let mut disk = ReadOnlyFolder::uncached(folder);
    // The next listing reports the error.
    let _ = disk.hold();
    disk
}

/// One timeline of an archive. If it cannot be read, another one may still fill the gap.
struct Archived {
    name: String,
    store: Arc<dyn Store>,
    timeline: Result<Timeline, ArchiveError>,
}

impl Source for Archived {
    fn name(&self) -> &str {
        &self.name
    }

    fn read(&mut self, after: Zxid, take: &mut dyn FnMut(Zxid, &[u8]) -> bool) -> Result<(), String> {
        let timeline = self.timeline.as_ref().map_err(ToString::to_string)?;
        timeline.records(&*self.store, after, take).map_err(|error| error.to_string())
    }
}

fn summary(repaired: &Repaired, config: &Config) -> String {
    let Repaired { last, evident, is_whole, filled, digest_mismatches } = repaired;
    let mut text = String::new();
    for Filled { after, through, source } in filled {
        let _ = writeln!(text, "took the transactions after {after} through {through} from {source}");
    }
    let _ = match (is_whole, evident > last) {
        (true, _) => writeln!(text, "repaired: the data is intact, through {last}"),
        (false, true) => writeln!(text, "repaired through {last}; the transactions through {evident} are LOST"),
        (false, false) => writeln!(text, "repaired through {last}; later transactions, if there were any, are LOST"),
    };
    if *digest_mismatches > 0 {
        text += "warning: the tree's digest differs from the one in the log, so the data may be corrupted\n";
    }
    if !is_whole && config.quorum.is_some() {
        text += "This member is `recovering`, and gets what it lacks from a leader that has it.\n";
    }
    text + "The old files are kept as *.damaged. Start the server.\n"
}

fn to_json(Repaired { last, evident, is_whole, filled, digest_mismatches }: &Repaired) -> Value {
    let gap =
        |it: &Filled| json!({ "after": it.after.to_string(), "through": it.through.to_string(), "from": it.source });
    json!({
        "repaired": true, "whole": is_whole, "zxid": last.to_string(),
        "lost_through": (!is_whole && evident > last).then(|| evident.to_string()),
        "filled": Vec::from_iter(filled.iter().map(gap)), "digest_mismatches": digest_mismatches,
    })
}

fn cannot_open(error: Error, config: &Config) -> Failure {
    match error {
        Error::Open(OpenError::Locked { folder, owner }) => {
            let problem = format!("cannot repair the data of a running server: it is in use by {owner}");
            Failure::new(
                EXIT_DATA,
                problem,
                Some(&folder.display()),
                Some("stop the server first; nothing was changed"),
            )
        }
        Error::NoData => {
            let advice = "check dataDir and dataLogDir, and that they are mounted";
            let empty = Failure::new(EXIT_DATA, "there is no data to repair", Some(&folders(config)), Some(advice));
            advice::refuse_apache(&config.folders.data_dir).err().unwrap_or(empty)
        }
        error => advice::data_failed(&error, config),
    }
}

fn failed(error: &RepairError, config: &Config) -> Failure {
    let advice = match error {
        RepairError::Gap { after, .. } => format!(
            "name a copy that has them with --from, or run `zoo-server backup restore`. --accept-loss gives up all \
             transactions after {after}; nothing was changed"
        ),
        RepairError::UnknownEnd { last } => format!(
            "if an archive reaches further, run `zoo-server backup restore`. --accept-loss continues from {last}; \
             nothing was changed"
        ),
        RepairError::NoBeginning => {
            "run `zoo-server backup restore`, or `zoo-server discard` if other members have the data. If \
             they are damaged too, repair one of them; nothing was changed"
                .to_owned()
        }
        RepairError::Overtaken => "start the member".to_owned(),
        RepairError::Storage(StorageError::Disk(_)) => {
            "free disk space or check the disk, and run the command again".to_owned()
        }
        RepairError::Storage(_) => {
            "this is no damage: check that dataDir and dataLogDir belong together, and that no later release wrote them"
                .to_owned()
        }
    };
    Failure::new(EXIT_DATA, format!("cannot repair: {error}"), Some(&folders(config)), Some(&advice))
}
