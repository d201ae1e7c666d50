//! Runs the retention. It goes before all writes and depends on none, so that a full store gets its space back.

use std::time::Duration;

use super::round::Attachment;
use super::{Archiver, Mode, Now};
use crate::storage::archive::error::ArchiveError;
use crate::storage::archive::keep::Period;
use crate::storage::archive::retention::Retention;
use crate::storage::archive::store::Store;
use crate::storage::archive::timeline::Timeline;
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
    /// The longer period of the archive that the log has named last.
    reported: Option<Period>,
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

    /// Records this server's period if the timeline lacks it, as after `backup prune`. A server that is not in charge does
    /// so too, because the one in charge may be its copy.
    pub(super) fn record_period(&self, store: &dyn Store, timeline: &Timeline) -> Result<(), ArchiveError> {
        let Mode::Continuous { keep } = self.options.mode else { return Ok(()) };
        Ok(timeline.record_period(store, Period::of(keep))?)
    }

    /// The longer of this server's period and the timeline's. `None` keeps everything.
    fn applicable_keep(
        &mut self,
        store: &dyn Store,
        timeline: &Timeline,
        keep: Duration,
    ) -> Result<Option<Duration>, ArchiveError> {
        let own = Period::of(Some(keep));
        let longer = timeline.period(store)?.filter(|recorded| *recorded > own);
        if std::mem::replace(&mut self.cleaner.reported, longer) != longer
            && let Some(recorded) = longer
        {
            tracing::warn!(
                target: "backup",
                timeline = timeline.number, %recorded, configured = %own,
                "the archive has a longer retention than zoo.backup.keep, so that one applies. If this server is a copy \
                 of another, give it its own store. To shorten the retention, run `zoo-server backup prune STORE --keep \
                 DURATION --timeline NUMBER`"
            );
        }
        Ok(match longer.unwrap_or(own) {
            Period::Millis(millis) => Some(Duration::from_millis(millis)),
            Period::Forever => None,
        })
    }

    fn plan_removal(
        &mut self,
        store: &dyn Store,
        attachment: &mut Attachment,
        keep: Duration,
        now: Now,
    ) -> Result<State, ArchiveError> {
        let Some(keep) = self.applicable_keep(store, &attachment.timeline, keep)? else { return Ok(State::Idle) };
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
