//! Decides what follows once data has been read. **A server never serves less than it can know was acknowledged, until the
//! operator has accepted that loss.**

use super::loss::{Loss, foreign_files};
use super::{Refusal, Role, Standing, Step, Survey};
use crate::ids::Zxid;
use crate::storage::apache::folder::Found;
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::recovery::{self, Options, Progress, Recovered};
use crate::storage::salvage::{self, Remedy};

/// What [`Step::Load`] has found.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// That of the step.
    pub(super) standing: Standing,
    /// Whether damaged files were set aside since an earlier attempt.
    pub(super) is_repeated: bool,
    pub(super) finding: Finding,
}

#[derive(Clone, Debug)]
pub(super) enum Finding {
    Whole,
    Lacking(Loss),
    /// Recovery has failed. The refusal names the cause.
    Unreadable(Refusal, Remedy),
}

impl Survey {
    /// Performs [`Step::Load`], and notes what it has found for the next plan. Changes no file. Returns the data, if it can
    /// be read.
    ///
    /// # Errors
    /// If the disk fails while the damage is examined.
    pub fn load(
        &mut self,
        disk: &mut dyn Disk,
        standing: Standing,
        options: &Options,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Option<Recovered>, StorageError> {
        let is_repeated = self.loaded.is_some();
        let recovered = recovery::recover(disk, options, progress);
        let finding = match &recovered {
            Ok(found) => {
                let committed =
                    self.epochs.as_ref().filter(|_| options.is_member).map_or(Zxid::ZERO, |it| it.committed);
                Loss::of(found, self.witness, committed).map_or(Finding::Whole, Finding::Lacking)
            }
            Err(error) => {
                let refusal = Refusal::of_error(disk, error.clone());
                // Mixed files are intact, and all members may have got them.
                let may_be_damage = options.is_member && !matches!(refusal, Refusal::Mixed { .. });
                let remedy = if may_be_damage { salvage::remedy(disk, error)? } else { Remedy::AskOperator };
                Finding::Unreadable(refusal, remedy)
            }
        };
        self.loaded = Some(Loaded { standing, is_repeated, finding });
        Ok(recovered.ok())
    }

    /// Whether the server would serve without writes that it has known, once the data is loaded.
    pub fn lacks_writes(&self) -> bool {
        self.is_log_lost() || self.defect().is_some()
    }

    /// Why the data that was loaded last is not whole.
    pub fn defect(&self) -> Option<Refusal> {
        match &self.loaded.as_ref()?.finding {
            Finding::Whole => None,
            Finding::Lacking(loss) => Some(Refusal::Loss(*loss)),
            Finding::Unreadable(refusal, _) => Some(refusal.clone()),
        }
    }
}

impl Refusal {
    /// Names the cause of an `error` of recovery.
    pub fn of_error(disk: &mut dyn Disk, error: StorageError) -> Self {
        let may_be_mixed =
            matches!(error, StorageError::Foreign { .. } | StorageError::Missing { .. } | StorageError::Damaged { .. });
        match may_be_mixed.then(|| foreign_files(disk)) {
            Some(Ok(files)) if !files.is_empty() => Self::Mixed { files, error },
            _ => Self::Unreadable(error),
        }
    }
}

/// The steps after [`Step::Load`].
pub(super) fn plan(loaded: &Loaded, role: Role, is_accepted: bool) -> Result<Vec<Step>, Refusal> {
    let Loaded { standing, is_repeated, ref finding } = *loaded;
    // With `initialize`, the operator has vouched for this data, and the member would vote without it.
    let may_replace = role == Role::Member && standing != Standing::Vouched && !is_repeated;
    match finding {
        Finding::Whole => Ok(vec![Step::Serve(standing)]),
        // The files that were set aside bound the loss already.
        Finding::Lacking(_) if is_accepted || is_repeated => Ok(vec![Step::Serve(standing)]),
        Finding::Lacking(loss) if role == Role::Member => Ok(vec![Step::NoteLoss(*loss), Step::Serve(standing)]),
        Finding::Lacking(loss) => Err(Refusal::Loss(*loss)),
        Finding::Unreadable(_, Remedy::SetAside) if may_replace => Ok(vec![Step::SetDamageAside, Step::Load(standing)]),
        Finding::Unreadable(_, Remedy::WaitAndSetAside) if may_replace => {
            Ok(vec![Step::OutwaitPromises, Step::SetDamageAside, Step::Load(standing)])
        }
        Finding::Unreadable(refusal, _) => Err(refusal.clone()),
    }
}

/// How complete Apache's data is for an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Import {
    /// Nothing shows a loss.
    Whole,
    /// The operator has accepted that writes may be missing.
    Accepted,
    /// Writes may be missing, for this reason. A member imports the rest, and helps to elect only a leader that has them.
    Lacking(String),
}

impl Import {
    /// Judges what [`Step::Import`] has read. `is_accepted` if the operator has accepted a loss.
    ///
    /// # Errors
    /// If no other server could make up for the loss.
    pub fn judge(found: &Found, role: Role, is_accepted: bool) -> Result<Self, Refusal> {
        let dropped = || (found.dropped > 0).then(|| format!("{} later transactions cannot be used", found.dropped));
        // A member's digests are checked while it is read, because the leader would not repair its tree.
        let differs = || {
            let first = found.digest_mismatches.1.filter(|_| role == Role::Standalone)?;
            Some(format!("the tree's digest differs from the logged one after {first}, so transactions may be missing"))
        };
        match found.loss_warnings.first().cloned().or_else(dropped).or_else(differs) {
            None => Ok(Self::Whole),
            Some(_) if is_accepted => Ok(Self::Accepted),
            Some(problem) if role == Role::Member => Ok(Self::Lacking(problem)),
            Some(problem) => Err(Refusal::ImportLoss(problem)),
        }
    }
}
