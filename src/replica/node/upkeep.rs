//! Periodic maintenance, and the queries behind four-letter commands.

use super::*;

impl Replica {
    pub(super) fn handle_tick(&mut self, now: Now) {
        let paused = now.instant.since(std::mem::replace(&mut self.ticked, now.instant));
        let tick = self.pipeline.sessions().tick();
        if paused > tick {
            // After a pause, delay expiry by a tick. Learners report client activity in ping responses, and the leader
            // only now resumes pinging.
            self.expires_from = now.instant + tick;
        }
        self.tick_ensemble(now);
        for (session, owner) in self.pipeline.expire_local(now.instant) {
            tracing::info!(target: "client", %session, "local session expired");
            self.stats.expired_count += 1;
            self.close_ended(owner, None);
        }
        if self.may_decide(now) {
            self.expire(now);
            self.keep_key(now);
            self.remove_containers(now);
        }
    }

    /// Removes empty containers and TTL znodes whose time has passed (Apache's `ContainerManager`).
    pub(super) fn remove_containers(&mut self, now: Now) {
        if now.instant.since(self.containers_checked).as_millis() < u128::from(self.options.container_check_interval_ms)
        {
            return;
        }
        self.containers_checked = now.instant;
        let mut candidates = self.pipeline.container_candidates(now.wall);
        // Scale the per-minute limit to the check interval.
        let share =
            u64::from(self.options.containers_per_minute_max) * self.options.container_check_interval_ms / 60_000;
        candidates.truncate(usize::try_from(share.max(1)).unwrap_or(usize::MAX));
        for path in candidates {
            let len = self.pipeline.delete_container_len_bound(&path);
            if !self.may_decide(now) || !self.room_for(len, SESSION_RESERVE_BYTES) {
                return;
            }
            let frame_start = self.open.frames.len();
            let mut sink =
                Sink { log: &mut self.record, reply: &mut self.open.frames, changes: &mut self.open.changes };
            let done = self.pipeline.delete_container(now.wall, &path, &mut sink);
            self.open.frames.truncate(frame_start);
            if done.logged {
                self.booked(done.zxid);
            }
        }
    }

    /// Records the size of the last snapshot in bytes. The log may grow in proportion to it before the next snapshot.
    pub fn note_snapshot_len(&mut self, len: u64) {
        self.trigger.written(len);
    }

    pub(super) fn handle_ask(&mut self, ask: Ask) {
        if ask.question == Question::ResetStats {
            self.forget_measures();
        }
        if self.asked.len() == ASKS_MAX {
            self.asked.pop_front();
        }
        self.asked.push_back(Asked { ask, parts: Vec::new() });
        for shard in 0..self.options.shards {
            self.actions.push_back(Action::ToShard(shard, ToShard::Tell(ask)));
        }
    }

    pub(super) fn handle_told(&mut self, now: Now, ask: Ask, part: Part) {
        let Some(index) = self.asked.iter().position(|asked| asked.ask == ask) else {
            return;
        };
        self.asked[index].parts.push(part);
        if self.asked[index].parts.len() < self.options.shards {
            return;
        }
        let asked = self.asked.remove(index).expect("the index was found just now");
        let gathered = Gathered { replica: self.report(now, ask.question), parts: asked.parts };
        self.actions.push_back(Action::ToShard(usize::from(ask.shard), ToShard::Answer(ask, Arc::new(gathered))));
    }

    pub(super) fn report(&self, now: Now, question: Question) -> ReplicaReport {
        let mut report = self.stats.clone();
        report.outstanding =
            self.in_flight.iter().map(|batch| batch.segments.len() as u64).sum::<u64>() + self.open.records;
        report.ensemble = self.ensemble_report();
        report.queues.changes_in_flight = self.changes_in_flight();
        report.quota_errors = self.pipeline.quota_errors().clone();
        report.session_count = self.pipeline.sessions().len() as u64;
        report.digests = self.pipeline.tree().digest_history().map(|sample| (sample.zxid, sample.digest)).collect();
        if question == Question::Sessions {
            let sessions = self.pipeline.sessions().dump().into_iter();
            report.sessions = sessions
                .map(|session| SessionReport {
                    session: session.session,
                    timeout_ms: session.timeout_ms,
                    expires_in_ms: u64::try_from(session.expires.since(now.instant).as_millis()).unwrap_or(u64::MAX),
                })
                .collect();
        }
        report
    }
}
