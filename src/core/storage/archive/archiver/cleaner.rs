//! Runs the retention. It goes before all writes and depends on none, so that a full store gets its space back.

use std::time::Duration;

use super::round::Attachment;
use super::{Archiver, Mode, Now};
use crate::storage::archive::error::ArchiveError;
use crate::storage::archive::retention::Retention;
use crate::storage::archive::store::Store;
use crate::time::Instant;

#[derive(Default)]
enum State {
    #[default]
    Idle,
    /// It begins once this server is in charge.
    Due,
    Running(Retention),
}

#[derive(Default)]
pub(super) struct Cleaner {
    state: State,
    /// It does not become due again before this time.
    next: Instant,
    /// The failure of the last run.
    error: Option<ArchiveError>,
}

impl Cleaner {
    pub(super) const fn is_busy(&self) -> bool {
        matches!(self.state, State::Running(_))
    }

    pub(super) const fn error(&self) -> Option<&ArchiveError> {
        self.error.as_ref()
    }

    pub(super) fn request(&mut self, now: Instant, period: Duration) {
        if now >= self.next && !self.is_busy() {
            (self.state, self.next) = (State::Due, now + period);
        }
    }
}

impl Archiver {
    /// Plans the retention if it is due and a round has just begun, or does a step of it.
    pub(super) fn clean(
        &mut self,
        store: &dyn Store,
        attachment: &mut Attachment,
        is_round: bool,
        now: Now,
    ) -> Result<(), ArchiveError> {
        let Mode::Continuous { keep: Some(keep) } = self.options.mode else { return Ok(()) };
        let result = match std::mem::take(&mut self.cleaner.state) {
            _ if self.is_stopping => return Ok(()),
            State::Running(retention) if retention.timeline() == attachment.timeline.id() => {
                self.continue_removal(store, attachment, retention)
            }
            State::Due if attachment.is_in_charge && is_round => self.plan_removal(store, attachment, keep, now),
            State::Due => Ok(State::Due),
            State::Idle | State::Running(_) => return Ok(()),
        };
        match result {
            Ok(state) => {
                self.cleaner.error.take_if(|_| matches!(state, State::Idle) || !attachment.is_in_charge);
                self.cleaner.state = state;
                Ok(())
            }
            Err(error) => {
                // A failed request is tried again in the next round. Damage stays, so it waits for the next period.
                self.cleaner.state = if error.is_damage() { State::Idle } else { State::Due };
                self.cleaner.error = Some(error.clone());
                Err(error)
            }
        }
    }

    fn plan_removal(
        &mut self,
        store: &dyn Store,
        attachment: &mut Attachment,
        keep: Duration,
        now: Now,
    ) -> Result<State, ArchiveError> {
        attachment.read_snapshots(store, &self.audit)?;
        let proven_age = |zxid| self.sightings.age(zxid, now.instant);
        let retention = Retention::for_server(store, &attachment.timeline, keep, now.wall, proven_age)?;
        Ok(if retention.objects().len() == 0 { State::Idle } else { State::Running(retention) })
    }

    fn continue_removal(
        &self,
        store: &dyn Store,
        attachment: &mut Attachment,
        mut retention: Retention,
    ) -> Result<State, ArchiveError> {
        if !retention.step(store)? {
            return Ok(State::Running(retention));
        }
        tracing::info!(target: "backup", "removed old objects from the archive");
        attachment.expires = Instant(0);
        attachment.read_snapshots(store, &self.audit).map(|()| State::Idle)
    }
}
