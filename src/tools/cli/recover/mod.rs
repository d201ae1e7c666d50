//! `zoo-server recover`: continues from the surviving members after a quorum is lost for good.
//!
//! - Without options, it shows how far this member got, so that the operator can choose a survivor.
//! - `--accept` starts a new timeline with the chosen survivor's data. If that server continues standalone, the data
//!   stops being a member's. No other way leads from an ensemble to a standalone server.
//! - `--join` empties another member, which then waits for that timeline.
//!
//! Each of them can be repeated after a crash. Until `--accept` is complete, the member does not start.

mod members;
mod report;

use std::io::{self, BufRead};
use std::process::ExitCode;

use serde_json::json;
use zoo_core::ids::{Epoch, Zxid};
use zoo_core::storage::archive::{self, Committed, Source};
use zoo_core::storage::intent::Intent;
use zoo_core::storage::timeline::{EPOCH_MAX, State};
use zoo_runtime::datadir::{Contents, DataDir, Error, Locked, RecoverRequest, Stopped, archived};
use zoo_runtime::os::fs::read_only::ReadOnlyFolder;
use zoo_runtime::server::options::Options;

use self::members::NewMembers;
use super::args::RecoverArgs;
use super::configure::configured;
use super::failure::Failure;
use super::takeover::ended;
use super::{EXIT_CONFIG, EXIT_DATA, EXIT_FAILED, advice, discard};
use crate::common::logging::{print_error, print_text};
use crate::common::output::Output;
use crate::config::{APACHE_FOLDER, Config, FOLDER};

pub(super) fn run(args: &RecoverArgs) -> ExitCode {
    ended(configured(&args.config).and_then(|(config, options)| {
        let data_dir = &options.data_dir().with_epochs();
        let recovery = Recovery { args, config: &config, options: &options, data_dir };
        let result = match (args.accept, args.join) {
            (Some(zxid), _) => recovery.accept(zxid),
            (_, Some(zxid)) => recovery.join(zxid),
            (None, None) => recovery.show(),
        };
        result.map(|()| ExitCode::SUCCESS)
    }))
}

struct Recovery<'a> {
    args: &'a RecoverArgs,
    config: &'a Config,
    options: &'a Options,
    data_dir: &'a DataDir,
}

impl<'a> Recovery<'a> {
    fn failed(&self, error: Error) -> Failure {
        let Error::NoData = error else { return advice::data_failed(&error, self.config) };
        if let Err(failure) = advice::refuse_apache(&self.config.folders.data_dir) {
            return failure;
        }
        let advice = format!(
            "choose another survivor, or run `zoo-server backup restore`; if the data is in {APACHE_FOLDER}, run \
             `zoo-server import ZOO_CFG` first"
        );
        self.refusal(&format!("this member has no data in {FOLDER}"), &advice)
    }

    fn refusal(&self, problem: &str, advice: &str) -> Failure {
        Failure::new(EXIT_DATA, problem, Some(&self.config.folders.data_dir.display()), Some(advice))
    }

    fn new_members(&self) -> Result<NewMembers, Failure> {
        let Some(quorum) = &self.config.quorum else {
            let (problem, advice) = if self.has_member_data()? {
                (
                    "the configuration lists no ensemble",
                    "put the server.N lines back, or leave out --member-list and --join",
                )
            } else {
                (
                    "this server is standalone, so it needs no quorum",
                    "start it; if its data is lost, run `zoo-server backup restore`",
                )
            };
            return Err(Failure::new(EXIT_CONFIG, problem, Some(&self.args.config.file.display()), Some(advice)));
        };
        NewMembers::parse(self.args.members.as_deref(), quorum, self.args.accept.is_some())
    }

    fn has_member_data(&self) -> Result<bool, Failure> {
        self.data_dir.belongs_to_ensemble().map_err(|error| self.failed(error))
    }

    /// The list to save. `None` if the configuration of this former member is standalone already: the operator has
    /// removed the list, or an earlier attempt of a command that `is_repeated`.
    fn members_to_save(&self, is_repeated: bool) -> Result<Option<NewMembers>, Failure> {
        if self.config.quorum.is_none() && (is_repeated || self.args.members.is_none() && self.has_member_data()?) {
            return Ok(None);
        }
        self.new_members().map(Some)
    }

    /// Locks and reads the folder of a member that has data.
    fn open(&self, completes: fn(Intent) -> bool) -> Result<(Stopped<'a>, Contents), Failure> {
        let read = |locked: Locked<'a>| locked.check_own_is_newest().and_then(|()| locked.read());
        self.data_dir.lock_data(completes).and_then(read).map_err(|error| self.failed(error))
    }

    fn show(&self) -> Result<(), Failure> {
        self.members_to_save(false)?;
        let (_lock, contents) = self.open(|_| false)?;
        let (text, json) = report::choice(self.config, &self.args.config, &contents);
        self.args.config.output.result(&text, &json);
        // The process ends now. Freeing each znode would take a third of the command's time.
        std::mem::forget(contents);
        Ok(())
    }

    fn accept(&self, last: Zxid) -> Result<(), Failure> {
        let is_own = |intent| matches!(intent, Intent::Recover(_));
        let is_repeated = self.data_dir.intent().map_err(|error| self.failed(error))?.is_some_and(is_own);
        let members = self.members_to_save(is_repeated)?;
        let (mut folder, contents) = self.open(is_own)?;
        let asked = RecoverRequest { last, keeps_sessions: self.args.sessions.are_kept() };
        let zxid = match folder.resume_recovery(asked).map_err(|error| self.failed(error))? {
            Some(zxid) => zxid,
            None => self.install(&mut folder, contents, last)?,
        };
        if members.as_ref().is_none_or(NewMembers::is_standalone) {
            folder.leave_ensemble().map_err(|error| self.failed(error))?;
        }
        let saved = members.as_ref().map_or(Ok(()), |members| members.save(self.config, self.options, self.args, zxid));
        // The data is complete. If the list could not be saved, the operator edits it by hand.
        folder.end_recovery(asked, zxid).map_err(|error| self.failed(error))?;
        let json = json!({ "first_zxid": zxid.to_string() });
        self.args.config.output.result(&report::after_accept(self.args, members.as_ref(), zxid), &json);
        saved
    }

    fn install(&self, folder: &mut Stopped<'_>, data: Contents, last: Zxid) -> Result<Zxid, Failure> {
        let own = data.tree.view().zxid();
        if own == Zxid::ZERO {
            let (problem, advice) = report::lack_of_data(&data);
            return Err(self.refusal(problem, &format!("{advice}; nothing was changed")));
        }
        if own != last {
            let advice = "run the command without options on all survivors, and compare again; nothing was changed";
            return Err(self.refusal(&format!("this member's data ends at {own}, not at {last}"), advice));
        }
        if let Some(doubt) = report::doubt(&data).filter(|_| !self.args.even_in_doubt) {
            let advice = "choose another survivor, or add --even-in-doubt; nothing was changed";
            return Err(self.refusal(&format!("this member {doubt}"), advice));
        }
        let committed = Committed::up_to(own, &data.epochs.lineage);
        let sessions = self.args.sessions.kept(data.sessions);
        let state = State::new(data.tree, sessions, data.epochs.accepted, self.data_dir.limits);
        let state = state.map_err(|error| self.failed(error.into()))?;
        if !self.args.yes {
            confirm(self.args.config.output)?;
        }
        if let Err(error) = self.note_own_timelines(committed) {
            print_error(format_args!(
                "zoo-server: warning: {error}; if the server later refuses its archive, run `zoo-server backup create \
                 ZOO_CFG --new-timeline`"
            ));
        }
        folder.begin_recovery(state.leaked()).map_err(|error| self.failed(error))
    }

    /// The survivor may never have met its archive, and the new timeline has no transaction in common with it.
    fn note_own_timelines(&self, committed: Committed) -> Result<(), Box<dyn std::error::Error>> {
        let Some(backup) = &self.options.backup else { return Ok(()) };
        let folders = [&self.options.log_folder, &self.options.snapshot_folder];
        let [log, snapshots] = &mut folders.map(|folder| ReadOnlyFolder::new(folder));
        for id in archive::own_timelines(&*backup.store, Source { log, snapshots, committed: Some(committed) })? {
            archived::note(&self.options.snapshot_folder, id)?;
        }
        Ok(())
    }

    fn join(&self, first: Zxid) -> Result<(), Failure> {
        let members = self.new_members()?;
        let check = "copy the command that `zoo-server recover --accept` has printed; nothing was changed";
        let epochs = Epoch(Epoch::RESTORE_LEAP)..=Epoch(EPOCH_MAX.0 + Epoch::RESTORE_LEAP);
        if !epochs.contains(&first.epoch()) {
            return Err(self.refusal(&format!("no new timeline begins at {first}"), check));
        }
        let mut promised = first.epoch();
        let mut locked = discard::lock(self.data_dir, self.config, self.options)?;
        // Data that cannot be read is no obstacle, because it is set aside.
        if let Ok((own, epochs)) = locked.read_end() {
            if own >= first {
                let problem = format!("this member's data ends at {own}, so it is not from before {first}");
                return Err(self.refusal(&problem, "if it is the chosen survivor or has joined already, just start it"));
            }
            if epochs.accepted > Epoch(0) && !first.epoch().is_in_reach_of(epochs.accepted) {
                return Err(self.refusal(&format!("{first} is far beyond this member's last zxid {own}"), check));
            }
            promised = promised.max(epochs.accepted);
        }
        discard::discard_and_print(&mut locked, self.config, Some(promised), self.args.config.output)?;
        members.save(self.config, self.options, self.args, first)?;
        self.args.config.output.text("Start this member. It receives the data of the chosen survivor.\n");
        Ok(())
    }
}

/// No protocol can keep a quorum of the old members from electing a leader of their own.
fn confirm(output: Output) -> Result<(), Failure> {
    let question = "If the lost servers start again with their old data, they can elect a leader and serve clients beside this \
         ensemble.\nIf this is only a copy for tests, answer yes, and leave the original members alone.\n\
         Have you made sure that the lost servers cannot start? Type yes to continue:\n";
    if output.json {
        print_error(question.trim_end())
    } else {
        print_text(question)
    }
    let mut answer = String::new();
    if io::stdin().lock().read_line(&mut answer).is_ok() && ["y", "yes"].contains(&&*answer.trim().to_lowercase()) {
        return Ok(());
    }
    let advice = "erase or disconnect the lost servers, and answer yes, or add --yes; nothing was changed";
    Err(Failure::new(EXIT_FAILED, "the recovery was not confirmed", None, Some(advice)))
}
