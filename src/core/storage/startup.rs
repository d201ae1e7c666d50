//! Decides which data a server starts with. The runtime's `datadir` surveys the directory, and performs the steps.
//!
//! Some facts are expensive, or mean nothing until an unfinished operation is complete. So a plan may end with a step
//! that changes or extends the survey. The caller then plans again, until a plan ends with [`Step::Serve`].

mod compare;
mod loaded;
mod loss;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::PathBuf;

use thiserror::Error;

pub use self::compare::{Comparison, Folders};
pub use self::loaded::{Import, Loaded};
pub use self::loss::Loss;
use super::damaged::{PENDING_NAME, is_damaged};
use super::epochs::{Epochs, is_epoch_file};
use super::error::StorageError;
use super::intent::{Intent, Stage};
pub use super::log::marker::Witness;
use super::log::segment_sequence;
use super::snapshot::format::{installed_zxid, snapshot_zxid};
use crate::ids::ServerId;
use crate::quorum::Membership;
use crate::wire::trust::Trust;

/// The file beside the snapshots which says that a log must exist. If that is in another folder, it holds a [`Witness`].
pub const HAS_LOG: &str = "has-log";

/// The file in `version-2` which says that the data is in `zoo-1`. Every Apache release takes it for its newest log file,
/// and refuses to start. Because of the final dot, which Java's `split` drops, this server takes it for no log.
pub const GUARD: &str = "log.7fffffffffffffff.";

/// Whether the file with this name is data, in this server's format or in Apache's. Lock files and the files of other
/// programs are no data.
pub fn is_data(name: &str) -> bool {
    name.starts_with("log.") && name != GUARD || name.starts_with("snapshot.") || is_epoch_file(name) || name == HAS_LOG
}

/// Whether a folder with these file `names` has [data](is_data).
pub fn has_data(names: &[String]) -> bool {
    names.iter().any(|name| is_data(name))
}

/// What is in a data directory.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    /// The names in the folder of the snapshots.
    pub snapshot_files: Vec<String>,
    /// The names in the folder of the log, which may be the same one.
    pub log_files: Vec<String>,
    /// A data folder inside one of them. `mv` and `cp -r` put a copy there if the folder exists.
    pub nested: Option<PathBuf>,
    /// The operation that has begun.
    pub intent: Option<Intent>,
    /// Whether the operator has created the file `initialize`, and so accepts missing data for this start.
    pub has_initialize: bool,
    /// A member's saved epochs, if they can be read.
    pub epochs: Option<Epochs>,
    /// Apache's folder.
    pub apache: Apache,
    /// Whether a `version-2` has the [`GUARD`].
    pub has_guard: bool,
    /// The markers of each `version-2` that someone has emptied. That is how Apache's server is reset.
    pub orphaned_markers: Vec<PathBuf>,
    /// `None` until [`Step::FindTrace`].
    pub trace: Option<Trace>,
    /// The content of [`HAS_LOG`].
    pub witness: Option<Witness>,
    /// `None` until [`Step::Load`].
    pub loaded: Option<Loaded>,
}

/// What shows that an empty server has lost its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trace {
    /// Nothing, or the server is not empty.
    None,
    /// The [`GUARD`]. Someone may have put a copy of `version-2` back, or has removed `zoo-1`.
    Guard,
    /// The archive has a history, or may have one.
    Archive,
}

/// What is known about Apache's folder.
#[derive(Clone, Debug, Default)]
pub enum Apache {
    /// Nothing, until [`Step::Compare`].
    #[default]
    Unknown,
    /// It has no data, or has just been imported.
    Settled,
    /// It has data.
    Found(Box<Comparison>),
}

impl From<Option<Comparison>> for Apache {
    fn from(comparison: Option<Comparison>) -> Self {
        comparison.map_or(Self::Settled, |it| Self::Found(Box::new(it)))
    }
}

/// Who else has a server's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Nobody.
    Standalone,
    /// No server that could lead.
    OnlyVoter,
    /// Another voter. Observers have this role too.
    Member,
}

impl Role {
    /// The role of the member `id`.
    pub fn of(id: ServerId, members: &Membership) -> Self {
        if members.participants().all(|voter| voter.id == id) { Self::OnlyVoter } else { Self::Member }
    }
}

/// What the configuration says.
#[derive(Clone, Copy, Debug)]
pub struct Policy<'a> {
    /// Who else has the data.
    pub role: Role,
    /// The members in the configuration files, unless the server is standalone.
    pub members: Option<&'a Membership>,
    /// `db.autocreate`: whether a member may start without data.
    pub may_start_empty: bool,
    /// Whether the server archives.
    pub has_archive: bool,
}

/// One step of a start. Each can be repeated after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Completes a discard.
    Discard,
    /// Sets aside the data that an interrupted import was replacing.
    SetAside,
    /// Installs the staged snapshot.
    InstallStaged,
    /// Compares Apache's folder with this server's.
    Compare,
    /// Reads Apache's folder, and imports it if [`Import::judge`] allows that.
    Import,
    /// Finds out whether this server is empty, although there was data.
    FindTrace,
    /// Notes that Apache's folder is outdated from now on.
    KeepOwn,
    /// Removes the record of an operation that has nothing left to do.
    EndIntent,
    /// Saves that this member has lost its log, so that it helps to elect only a leader that has those writes.
    NoteLostLog,
    /// Reads the data ([`Survey::load`]).
    Load(Standing),
    /// Waits until no leader can rely on the promises that this member has forgotten.
    OutwaitPromises,
    /// Sets all records aside, so that this member takes the leader's.
    SetDamageAside,
    /// Saves that this member helps to elect only a leader that has the lost writes.
    NoteLoss(Loss),
    /// Opens the log, and uses up `initialize`.
    Serve(Standing),
}

/// How a member enters its first election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// As its saved trust state says.
    Saved,
    /// It votes with whatever data it has, because of `initialize`.
    Vouched,
    /// It is empty, but there is a [`Trace`] of data. So it helps to elect only a leader that has data.
    AwaitsData,
}

/// Why only the operator can decide which data is right.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Refusal {
    /// Another command must complete its work first.
    #[error("a {} is incomplete", if matches!(.0, Intent::Discard { .. }) { "discard" } else { "restore" })]
    Unfinished(Intent),
    /// No leader would send the data again.
    #[error("the file {} asks to discard the data, but this server is standalone", .0.name())]
    StandaloneDiscard(Intent),
    /// The server would give out zxids that the ensemble also uses, and a leader would later overwrite those writes.
    #[error(
        "this data belongs to a member of an ensemble: standalone writes to it would be lost when the member rejoins"
    )]
    MemberData,
    /// A quorum of the former voters, whose ids these are, may have writes that this server lacks.
    #[error(
        "this server is now the only voter, but its data was written with the voters {}: it may lack writes that they \
         have acknowledged",
        crate::text::list(.0.iter().map(|id| id.0))
    )]
    FormerVoters(Vec<ServerId>),
    /// The server would start without that data.
    #[error("{}: is a data folder inside the data folder", .0.display())]
    Nested(PathBuf),
    /// The server would start from its newest snapshot or from an empty tree, and so lose writes.
    #[error("the transaction log is missing, although other files show that there was one")]
    LogLost,
    /// The server would serve an older state.
    #[error(transparent)]
    Loss(Loss),
    /// The server would import an older state, or a wrong one.
    #[error("version-2 may lack acknowledged writes: {0}")]
    ImportLoss(String),
    /// The files are damaged, or the disk has failed.
    #[error(transparent)]
    Unreadable(StorageError),
    /// The files stem from two logs.
    #[error("the data mixes the files of two copies or servers: {error}")]
    Mixed {
        /// Those that are not from the log of `log.marker`.
        files: Vec<String>,
        /// What recovery has found.
        error: StorageError,
    },
    /// The member could help to elect a leader that lacks acknowledged writes (ZOOKEEPER-2325).
    #[error("is empty, and db.autocreate=false: a server that has lost its data must not vote")]
    Empty,
    /// The server would serve an empty tree.
    #[error("this server has no data, but its archive has")]
    EmptyBesideArchive,
    /// The server would serve an empty tree.
    #[error("zoo-1 has no data, but version-2 says that the data is there; a copy of version-2 does not contain it")]
    EmptyBesideGuard,
    /// The operator may expect an empty tree, or may only have tidied up. The paths are the guards' markers.
    #[error("version-2 was removed or emptied, but this server's data is in zoo-1")]
    Reset(Vec<PathBuf>),
    /// The server would fall back to old data.
    #[error("zoo-1 was in use but is now empty, and version-2 is outdated")]
    OwnLost,
    /// Both folders have changed.
    #[error("version-2 and zoo-1 have diverged")]
    Diverged(Box<Comparison>),
    /// Somebody has put a backup beside newer data.
    #[error("version-2 has a backup that this server has not seen")]
    UnseenBackup(Box<Comparison>),
}

impl Survey {
    /// Whether either folder [has data](has_data).
    pub fn has_data(&self) -> bool {
        has_data(&self.snapshot_files) || has_data(&self.log_files)
    }

    /// See [`Epochs::belongs_to_ensemble`].
    pub fn belongs_to_ensemble(&self) -> bool {
        self.epochs.as_ref().is_some_and(Epochs::belongs_to_ensemble)
    }

    /// Whether recovery would use any file. Others, such as compressed ones, are worth keeping, but give no right to vote.
    fn has_usable_data(&self) -> bool {
        let is_usable = |name: &String| {
            let has_history = snapshot_zxid(name).or_else(|| installed_zxid(name)).is_some();
            has_history || segment_sequence(name).is_some() || is_epoch_file(name) || name == HAS_LOG
        };
        self.snapshot_files.iter().chain(&self.log_files).any(is_usable)
    }

    /// Whether there is a snapshot that recovery could start from.
    pub fn has_snapshot(&self) -> bool {
        self.snapshot_files.iter().any(|name| snapshot_zxid(name).is_some())
    }

    fn has(&self, name: &str) -> bool {
        self.snapshot_files.iter().any(|other| other == name)
    }

    fn shows_history(&self) -> bool {
        self.has_snapshot() || self.has(HAS_LOG)
    }

    /// # Errors
    /// If someone has removed a guard, but not the data.
    pub fn check_not_reset(&self) -> Result<(), Refusal> {
        let is_reset = self.has_usable_data() && !self.is_log_lost() && !self.orphaned_markers.is_empty();
        if is_reset { Err(Refusal::Reset(self.orphaned_markers.clone())) } else { Ok(()) }
    }

    /// Whether the transaction log has disappeared. For example, an unmounted `dataLogDir` looks like an empty folder.
    /// Snapshots that were copied by hand look the same.
    ///
    /// This never happens in normal operation, because the server always keeps at least one segment. A purge keeps the
    /// active segment. When the server replaces or truncates the log, it creates the new segment before it removes the old
    /// ones.
    pub fn is_log_lost(&self) -> bool {
        let has_snapshot = self.has_snapshot();
        // A segment that is in `dataDir` by mistake also counts. The server reports that mistake with a more helpful
        // error when it opens the storage.
        let has_segment = self.log_files.iter().chain(&self.snapshot_files).any(|it| segment_sequence(it).is_some());
        // The server crashed while it was replacing an empty log with a leader's snapshot. No record is lost.
        let is_replaced = self.snapshot_files.iter().any(|name| installed_zxid(name).is_some())
            && (!has_snapshot || has_data(&self.log_files));
        // The server has set its damaged log aside, or was doing so. Recovery knows what to do about that.
        let is_set_aside = self.log_files.iter().any(|name| name.starts_with("log.") && is_damaged(name))
            && (!has_snapshot || self.has(PENDING_NAME));
        (has_snapshot || self.has(HAS_LOG)) && !has_segment && !is_replaced && !is_set_aside
    }
}

/// Returns the next steps of a start.
///
/// # Errors
/// If only the operator can decide.
pub fn plan(survey: &Survey, policy: &Policy<'_>) -> Result<Vec<Step>, Refusal> {
    if let Some(loaded) = &survey.loaded {
        return loaded::plan(loaded, policy.role, survey.has_initialize);
    }
    let is_staged = matches!(survey.intent, Some(Intent::Restore(Stage::Staged(_) | Stage::Copied(_))));
    match survey.intent {
        Some(intent @ Intent::Discard { .. }) if policy.role == Role::Standalone => {
            return Err(Refusal::StandaloneDiscard(intent));
        }
        Some(Intent::Discard { .. }) => return Ok(vec![Step::Discard]),
        Some(Intent::Import { replaces: Some(_), .. }) => return Ok(vec![Step::SetAside]),
        Some(intent) if intent.blocks_others() && !is_staged => return Err(Refusal::Unfinished(intent)),
        _ => {}
    }
    if let Some(nested) = &survey.nested {
        return Err(Refusal::Nested(nested.clone()));
    }
    // This comes before the comparison. Without its log, this server's data would look older than Apache's.
    let others_have_log = policy.role == Role::Member && survey.epochs.as_ref().is_none_or(Epochs::has_followed);
    if survey.is_log_lost() && !survey.has_initialize && !others_have_log {
        return Err(Refusal::LogLost);
    }
    match &survey.apache {
        _ if is_staged => Ok(vec![Step::InstallStaged]),
        Apache::Unknown => Ok(vec![Step::Compare]),
        Apache::Found(comparison) if comparison.needs_import(policy.role)? => Ok(vec![Step::Import]),
        Apache::Found(_) | Apache::Settled => plan_own(survey, policy),
    }
}

/// The steps of a start with this server's own folder.
fn plan_own(survey: &Survey, policy: &Policy<'_>) -> Result<Vec<Step>, Refusal> {
    if policy.role == Role::Standalone && survey.belongs_to_ensemble() {
        return Err(Refusal::MemberData);
    }
    survey.check_not_reset()?;
    if policy.role == Role::OnlyVoter && !survey.has_initialize {
        survey.epochs.as_ref().zip(policy.members).map_or(Ok(()), |(saved, members)| check_voters(saved, members))?;
    }
    let is_log_lost = survey.is_log_lost();
    let standing = if survey.has_initialize {
        // At first, the file only accepts the loss of a log. The member must already wait for a leader with those writes.
        let has_waited = survey.epochs.as_ref().is_some_and(Epochs::has_damaged_files);
        if is_log_lost && !has_waited { Standing::Saved } else { Standing::Vouched }
    } else if policy.role != Role::Standalone && !policy.may_start_empty && !survey.has_usable_data() {
        return Err(Refusal::Empty);
    } else if (policy.has_archive || survey.has_guard) && !survey.shows_history() {
        match (survey.trace, policy.role) {
            (None, _) => return Ok(vec![Step::FindTrace]),
            (Some(Trace::None), _) => Standing::Saved,
            (Some(_), Role::Member) => Standing::AwaitsData,
            (Some(Trace::Guard), _) => return Err(Refusal::EmptyBesideGuard),
            (Some(Trace::Archive), _) => return Err(Refusal::EmptyBesideArchive),
        }
    } else {
        Standing::Saved
    };
    let steps = [
        matches!(survey.apache, Apache::Found(_)).then_some(Step::KeepOwn),
        survey.intent.map(|_| Step::EndIntent),
        (is_log_lost && !survey.has_initialize).then_some(Step::NoteLostLog),
        Some(Step::Load(standing)),
    ];
    Ok(steps.into_iter().flatten().collect())
}

/// With other voters, the election would wait for the former ones. The only voter would wait forever.
fn check_voters(saved: &Epochs, members: &Membership) -> Result<(), Refusal> {
    let alone = members.participants().map(|voter| voter.id).collect();
    let complete = if saved.trust == Trust::Complete { &alone } else { &BTreeSet::new() };
    match saved.voters.replaced_by(members) {
        Some(former) if !former.are_heard(&alone, complete) => Err(Refusal::FormerVoters(former.ids().collect())),
        _ => Ok(()),
    }
}
