//! The steps of the model, and the limits within which the checker takes them.

use super::voters::Set;

/// How far a learner's connection gets before it is cut, or before the learner crashes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Stage {
    /// The learner has saved the accepted epoch.
    Accepted,
    /// The leader has the ACKEPOCH. During discovery, a connection gets no further.
    Answered,
    /// The learner has obeyed TRUNC or SNAP, and has logged this many of the records that follow.
    Logged(u8),
    /// It has saved the configuration in NEWLEADER.
    Configured,
    /// It has saved the current epoch.
    Current,
    /// The leader has the ACK of NEWLEADER.
    Synchronized,
    /// Like `UpToDate`, but the save of the proposed configuration fails, and the learner restarts.
    Unsaved,
    /// The learner serves, and has logged the open proposals.
    UpToDate,
    /// The leader has their ACKs.
    Acknowledged,
    /// The learner has the COMMITs that this has caused.
    Committed,
}

/// One step. The first number is the member that takes it, and the second is the other member involved.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Step {
    /// A voter wins an election, and chooses its epoch from the FOLLOWERINFO of these members.
    Lead(usize, Set),
    /// A member gives up its role, and connects to a leader or a candidate.
    Join(usize, usize, Stage),
    /// A member declines an established leader for the second time.
    Diverge(usize, usize),
    /// A member receives a vote, with its sender's position and configuration.
    Hear(usize, usize),
    Propose(usize),
    /// A leader proposes a record that never reaches its own disk.
    ProposeUnlogged(usize),
    /// A leader proposes the new configuration.
    Reconfigure(usize),
    /// A member forgets what it has shown to clients. Every other effect of a crash needs no step of its own.
    Crash(usize),
    Wipe(usize),
    /// A member loses the last record of its log.
    LoseRecord(usize),
    /// A member finds its files damaged, and sets them aside.
    Damage(usize),
    /// The operator repairs a member's damaged files.
    Repair(usize),
    /// The operator copies a member's data to the spare volume.
    Copy(usize),
    /// The operator replaces a member's data with that of the spare volume.
    Restore(usize),
    Discard(usize),
    /// The operator writes the new voters into a member's files.
    Edit(usize),
    /// The admin command `restore`. After a wipe, it is also `backup restore`.
    Install(usize),
    /// `recover --accept`.
    Recover(usize),
    /// `recover --join`.
    Rejoin(usize),
}

/// How often each kind of step can still be taken. The others have no limit.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct Budget {
    pub(super) proposals: u8,
    pub(super) reconfigurations: u8,
    /// Shared by `Crash` and `ProposeUnlogged`.
    pub(super) crashes: u8,
    pub(super) wipes: u8,
    pub(super) lost_records: u8,
    pub(super) damages: u8,
    pub(super) repairs: u8,
    pub(super) copies: u8,
    pub(super) restores: u8,
    pub(super) discards: u8,
    pub(super) edits: u8,
    pub(super) installs: u8,
    /// At most one.
    pub(super) recoveries: u8,
    pub(super) rejoins: u8,
}

impl Budget {
    /// The counter that this step lowers.
    pub(super) const fn of(&mut self, step: Step) -> Option<&mut u8> {
        Some(match step {
            Step::Lead(..) | Step::Join(..) | Step::Diverge(..) | Step::Hear(..) => return None,
            Step::Propose(_) => &mut self.proposals,
            Step::Reconfigure(_) => &mut self.reconfigurations,
            Step::Crash(_) | Step::ProposeUnlogged(_) => &mut self.crashes,
            Step::Wipe(_) => &mut self.wipes,
            Step::LoseRecord(_) => &mut self.lost_records,
            Step::Damage(_) => &mut self.damages,
            Step::Repair(_) => &mut self.repairs,
            Step::Copy(_) => &mut self.copies,
            Step::Restore(_) => &mut self.restores,
            Step::Discard(_) => &mut self.discards,
            Step::Edit(_) => &mut self.edits,
            Step::Install(_) => &mut self.installs,
            Step::Recover(_) => &mut self.recoveries,
            Step::Rejoin(_) => &mut self.rejoins,
        })
    }
}

/// A rule of the protocol that is replaced by an older one, or removed. The checker must then find a counterexample.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Flaw {
    /// A learner takes a snapshot from any leader with the same origin.
    ReplacesWithinOrigin,
    /// A learner declines only an established leader, and keeps that in memory.
    ForgetsRefusal,
    /// A learner follows any leader with the same origin by DIFF or TRUNC.
    JoinsByZxid,
    /// A recovering member becomes complete when it wins an election.
    TrustsVotes,
    /// A member with damaged files counts like one that has lost its records.
    ForgetsDamage,
    /// Members suffice only if the complete ones are a quorum, or if all voters answer.
    WaitsForAllVoters,
    /// The voters of a proposed configuration must always suffice by themselves.
    WaitsForNewVoters,
    /// A leader does not step down for a member that has promised a higher epoch.
    NeverStepsDown,
    /// After a restart, a member knows only the configurations in its files.
    ReadsOnlyFiles,
    /// `recover --join` leaves a member empty, like `discard`.
    JoinsAsEmpty,
}

/// An ensemble, and the limits of its exploration.
#[derive(Clone, Debug, Default)]
pub(super) struct Bound {
    pub(super) voters: Set,
    pub(super) observers: Set,
    /// The voters after a reconfiguration or an edit.
    pub(super) new_voters: Option<Set>,
    /// The steps of another ensemble with the same member list. Only its spare volume remains.
    pub(super) foreign: Vec<Step>,
    /// The steps that lead from empty members to the first state. They cost no budget.
    pub(super) prefix: Vec<Step>,
    /// The highest epoch that a candidate chooses.
    pub(super) epochs: u32,
    /// If set, the only member that wins elections after the prefix.
    pub(super) winner: Option<usize>,
    pub(super) budget: Budget,
    pub(super) flaw: Option<Flaw>,
}
