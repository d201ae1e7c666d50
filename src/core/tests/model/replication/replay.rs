//! Runs the same steps in the model and with real servers, and compares the two after each step.

use std::collections::BTreeMap;

use bytes::Bytes;
use zoo_core::ids::{Epoch, Zxid};
use zoo_core::replica::message::ServingState;
use zoo_core::wire::trust::Trust;

use super::bound::{Bound, Stage, Step};
use super::ensemble::{Ensemble, RuledOut};
use super::record::Record;
use super::rules::Rules;
use super::server::Server;
use super::state::{Files, Member, Phase, State};

/// What the model and the server must agree on.
#[derive(PartialEq, Debug)]
struct Outcome {
    accepted: Epoch,
    current: Epoch,
    last: Zxid,
    records: Vec<Record>,
    trust: Trust,
    damaged_through: Zxid,
    /// The member's last record that it knows to be committed because it has shown it.
    shown: Zxid,
    has_proposal: bool,
    is_reconfigured: bool,
    is_established: bool,
}

struct Replay<'a> {
    rules: &'a Rules,
    state: State,
    ensemble: Ensemble,
    /// The model's name for each real record.
    records: BTreeMap<Bytes, Record>,
    steps: Vec<Step>,
}

/// Replays the bound's prefix and the `steps`. At the end, every member tries to join every leader, so that refusals are
/// compared, too. Returns the last state, or `None` if the real election has ruled out a step.
///
/// # Panics
/// If a server differs from the model.
pub(super) fn replay(bound: &Bound, rules: &Rules, steps: &[Step]) -> Option<State> {
    let (state, ensemble) = (rules.empty_state(), Ensemble::new(rules));
    let mut replay = Replay { rules, state, ensemble, records: BTreeMap::new(), steps: Vec::new() };
    replay.run(bound, steps).ok().map(|()| replay.state)
}

impl Replay<'_> {
    fn run(&mut self, bound: &Bound, steps: &[Step]) -> Result<(), RuledOut> {
        bound.foreign.iter().try_for_each(|step| self.take(*step))?;
        self.state = self.rules.state_with_volume(bound);
        self.ensemble.start_again(self.rules);
        bound.prefix.iter().chain(steps).try_for_each(|step| self.take(*step))?;
        for leader in self.rules.everybody().iter() {
            for learner in self.state.select(|member| member.leader.is_none()).iter() {
                if self.state.phase(leader).is_some() {
                    self.take(Step::Join(learner, leader, Stage::Committed))?;
                }
            }
        }
        Ok(())
    }

    fn take(&mut self, step: Step) -> Result<(), RuledOut> {
        // A counterexample of a flawed model may use a leader that the real rules have stopped.
        if !self.rules.is_possible(&self.state, step) {
            return Ok(());
        }
        self.steps.push(step);
        self.ensemble.take(self.rules, &self.state, step)?;
        self.rules.take(&mut self.state, step);
        if let Step::Propose(leader) | Step::ProposeUnlogged(leader) | Step::Reconfigure(leader) = step {
            let (real, modeled) = (&self.ensemble.servers[leader].history, &self.state.leader(leader).history);
            assert_eq!(real.len(), modeled.len(), "the proposals after {:?}", self.steps);
            self.records.extend(real.iter().map(|(_, bytes)| bytes.clone()).zip(modeled.iter().copied()));
        }
        if let Step::Install(member) | Step::Recover(member) = step {
            let (_, real) = &self.ensemble.servers[member].folder.records[0];
            self.records.insert(real.clone(), self.state.members[member].data.log[0]);
        }
        for (index, member) in self.state.members.iter().enumerate() {
            // By assumption A2, the leader has stepped down while another member was stopped.
            if member.leader.is_none() {
                self.ensemble.servers[index].stop();
            }
            let (mut real, expected) = (self.outcome(&self.ensemble.servers[index]), expected(member));
            // A server shows a reconfiguration only once a quorum has saved it (S7). The model shows it at once.
            if self.state.reconfiguration.is_some_and(|zxid| real.shown < zxid && zxid <= expected.shown) {
                real.shown = expected.shown;
            }
            assert_eq!(real, expected, "member {index} (left) and its model (right) after {:?}", self.steps);
        }
        Ok(())
    }

    fn outcome(&self, server: &Server) -> Outcome {
        let (folder, process) = (&server.folder, server.process());
        let is_empty = folder.epochs.current == Epoch(0) && folder.last == Zxid::ZERO;
        let is_established = process.is_some_and(|replica| replica.serving_state() == ServingState::Leading);
        let published = process.filter(|_| is_established).map(|replica| replica.published_version().zxid());
        let shown = published.unwrap_or(folder.epochs.committed);
        Outcome {
            accepted: folder.epochs.accepted,
            current: folder.epochs.current,
            last: folder.last,
            records: folder.records.iter().map(|(_, bytes)| self.records[bytes]).collect(),
            trust: folder.epochs.trust.max(if is_empty { Trust::Empty } else { Trust::Complete }),
            damaged_through: folder.epochs.damaged_through,
            shown: folder.records.iter().map(|(zxid, _)| *zxid).rfind(|zxid| *zxid <= shown).unwrap_or_default(),
            has_proposal: server.files.proposed().is_some(),
            is_reconfigured: Zxid(server.files.committed().version).epoch() > Epoch(0),
            is_established,
        }
    }
}

fn expected(Member { data, files, leader, .. }: &Member) -> Outcome {
    Outcome {
        accepted: data.accepted,
        current: data.current,
        last: data.last,
        records: data.log.to_vec(),
        trust: data.trust,
        damaged_through: data.damaged_through(),
        shown: data.log.iter().map(|record| record.zxid()).rfind(|zxid| *zxid <= data.shown).unwrap_or_default(),
        has_proposal: *files == Files::Proposed,
        is_reconfigured: *files == Files::New,
        is_established: leader.as_ref().is_some_and(|leader| leader.phase == Phase::Established),
    }
}
