//! How a leader ends its term on purpose. See "Ending a term" in the protocol guide.
//!
//! ```text
//!  transfer:  Canvassing ──▶ Draining ──┐
//!                                       ├──▶ Leaving ──▶ steps down
//!  handover:              Confirming ───┘
//! ```
//!
//! A *transfer* is asked for. It can fail, and the term then goes on. A *handover* follows from a reconfiguration that
//! names another leader, or gives this one a new address. It always ends the term.
//!
//! The steps of a transfer:
//!
//! 1. **Canvass.** The leader asks its followers whether they could lead. One that is not `complete`, or whose disk is
//!    full or slow, declines. Writes go on until the willing ones are a quorum. The leader counts for that quorum,
//!    unless it will not follow.
//! 2. **Drain.** New requests wait until every proposal is committed, and the successor has acknowledged them all. That
//!    is the willing follower that has answered first, so it is near. If it takes more than 200 ms for a step, any
//!    other will do. The leader then sends SUCCESSOR.

use std::collections::BTreeSet;
use std::time::Duration;

use super::link::{Handshake, Link};
use super::transfer::{Goal, Prospect};
use super::{Leader, LeaderAction, LeaderPhase, LinkId};
use crate::ids::{ServerId, Zxid};
use crate::time::Instant;
use crate::wire::quorum::{PacketType, QuorumPacket};
use crate::zab::Motive;

/// The leader gives a transfer up if it has named no successor after this many ticks.
const TRANSFER_TICKS: u32 = 2;

/// How long each step waits for a learner that it can do without.
const PATIENCE: Duration = Duration::from_millis(200);

/// The steps by which a term ends.
#[derive(Debug)]
pub(super) enum Ending {
    /// The followers are asked whether they could lead. Writes go on, so one that is gone costs the clients nothing.
    Canvassing(Search),
    /// New requests wait until the earlier ones are committed.
    Draining(Search),
    /// Nothing more is committed. The leader waits until a quorum has saved the configuration (S7).
    Confirming {
        next: ServerId,
        /// The servers that have reported the save, or have left after it.
        saved: BTreeSet<ServerId>,
        deadline: Instant,
    },
    /// The learners know what follows. The leader lets them leave first, because a reset could destroy that packet.
    Leaving { parting: Parting, deadline: Instant },
}

/// The search for a successor.
#[derive(Clone, Copy, Debug)]
pub(super) struct Search {
    goal: Goal,
    /// Until then, the leader waits for the best successor. After that, it takes any.
    patient_until: Instant,
    deadline: Instant,
}

/// What follows a term that ends on purpose.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Parting {
    /// The leader has named this follower. `stays` says whether it follows that server.
    #[expect(missing_docs, reason = "the variant explains its fields")]
    Transfer { next: ServerId, stays: bool, motive: Motive },
    /// The quorum needs Apache's servers, which know no transfers. The others elect a leader.
    Election,
    /// A reconfiguration has named this server. It is the leader itself if only its address changes.
    Handover(ServerId),
}

/// The caller's unfinished work, as far as it delays the end of a term.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Outstanding {
    /// Every request is answered.
    Nothing,
    /// Requests wait for their responses.
    Requests,
    /// A session is being closed in steps.
    Closes,
    /// A configuration is being saved.
    Save,
}

/// The start of an ending, and what others need to know of it.
impl Leader {
    /// Begins a transfer. Returns false if the term is already ending, or if the transfer cannot succeed.
    pub fn begin_transfer(&mut self, now: Instant, goal: Goal) -> bool {
        if self.phase != LeaderPhase::Established || self.ending.is_some() {
            return false;
        }
        self.canvass(goal);
        if self.prospect(goal, false) == Prospect::Nobody {
            return false;
        }
        let deadline = now + self.options.settings.ticks(TRANSFER_TICKS);
        self.ending = Some(Ending::Canvassing(Search { goal, patient_until: now + self.patience(), deadline }));
        true
    }

    /// Changes the transfer in progress, because this server will not follow its successor.
    pub const fn leave_after_transfer(&mut self) {
        match &mut self.ending {
            Some(Ending::Canvassing(search) | Ending::Draining(search)) => search.goal = Goal::LEAVE,
            Some(Ending::Leaving { parting: Parting::Transfer { stays, .. }, .. }) => *stays = false,
            _ => {}
        }
    }

    /// Begins the handover to `next`, in place of any transfer. No client waits for an inherited configuration, so that
    /// needs no confirmation.
    pub(super) fn begin_handover(&mut self, next: ServerId, is_inherited: bool) {
        self.ending = Some(Ending::Confirming { next, saved: BTreeSet::new(), deadline: self.now + self.sync_timeout });
        if is_inherited {
            self.leave(Parting::Handover(next));
        }
    }

    /// What follows this term, once that is decided. The answer is still available after the step-down.
    pub const fn parting(&self) -> Option<Parting> {
        match self.ending {
            Some(Ending::Confirming { next, .. }) => Some(Parting::Handover(next)),
            Some(Ending::Leaving { parting, .. }) => Some(parting),
            Some(Ending::Canvassing(_) | Ending::Draining(_)) | None => None,
        }
    }

    /// Whether a transfer or a handover is in progress.
    pub const fn is_ending(&self) -> bool {
        self.ending.is_some()
    }

    /// Whether a reconfiguration has ended this term. The leader then commits nothing more.
    pub const fn is_handing_over(&self) -> bool {
        matches!(self.parting(), Some(Parting::Handover(_)))
    }

    /// Whether new requests must wait, for the next leader or for [`LeaderAction::TransferFailed`].
    pub const fn holds_requests(&self) -> bool {
        matches!(self.ending, Some(Ending::Draining(_) | Ending::Leaving { .. })) && !self.is_handing_over()
    }

    /// Whether a quorum has saved the active configuration, so that `reconfig` may be answered. The quorum may include
    /// this server, so the caller must also wait for its own save.
    ///
    /// A member saves a configuration before it answers a later ping. So that answer is the proof.
    pub const fn is_configuration_saved(&self) -> bool {
        match self.ending {
            Some(Ending::Confirming { .. }) => false,
            Some(Ending::Leaving { .. }) => true,
            _ => self.pings.confirmed >= self.pings.after_activation,
        }
    }

    /// When [`Self::advance_ending`] is due, even if nothing else happens.
    pub(super) fn ending_timer(&self) -> Option<Instant> {
        Some(match self.ending.as_ref()? {
            Ending::Canvassing(search) | Ending::Draining(search) if self.now < search.patient_until => {
                search.patient_until
            }
            Ending::Canvassing(search) | Ending::Draining(search) => search.deadline,
            Ending::Confirming { deadline, .. } | Ending::Leaving { deadline, .. } => *deadline,
        })
    }

    fn patience(&self) -> Duration {
        PATIENCE.min(self.options.settings.half_tick())
    }
}

/// The steps.
impl Leader {
    /// Takes the next step of the ending, if there is one. Call this after each batch of events.
    ///
    /// A call that confirms a handover never steps down too. So the caller has time to send the response to `reconfig`.
    pub fn advance_ending(&mut self, now: Instant, unfinished: Outstanding) {
        self.now = now;
        match self.ending {
            _ if self.phase == LeaderPhase::Dead => {}
            None => {}
            Some(Ending::Canvassing(search) | Ending::Draining(search)) => self.advance_transfer(search, unfinished),
            Some(Ending::Confirming { next, deadline, .. }) => self.advance_handover(next, deadline, unfinished),
            Some(Ending::Leaving { parting, deadline }) => {
                let is_deserted = !self.links.values().any(|link| self.expects_to_leave(link, parting));
                if is_deserted || now >= deadline {
                    self.end_term(parting);
                }
            }
        }
    }

    fn advance_transfer(&mut self, mut search: Search, unfinished: Outstanding) {
        let prospect = self.prospect(search.goal, self.now < search.patient_until);
        if self.now >= search.deadline || prospect == Prospect::Nobody {
            self.ending = None;
            return self.act(LeaderAction::TransferFailed);
        }
        if unfinished > Outstanding::Requests || prospect == Prospect::Undecided {
            return;
        }
        if matches!(self.ending, Some(Ending::Canvassing(_))) {
            search.patient_until = self.now + self.patience();
            if search.goal.motive == Motive::Preference {
                // Writes wait from now on, and a preference is not worth a long wait.
                search.deadline = search.deadline.min(self.now + self.options.settings.half_tick());
            }
            self.ending = Some(Ending::Draining(search));
        }
        match (prospect, unfinished) {
            (Prospect::Successor(next), Outstanding::Nothing) => {
                let Goal { stays, motive, .. } = search.goal;
                self.name_successor(next, motive);
                self.leave(Parting::Transfer { next, stays, motive });
            }
            (Prospect::Election, Outstanding::Nothing) => {
                self.leave(Parting::Election);
                self.end_term(Parting::Election);
            }
            _ => {}
        }
    }

    /// Confirms the handover once a quorum has saved it. Steps down if too few learners are left for that, so that they
    /// stop waiting.
    fn advance_handover(&mut self, next: ServerId, deadline: Instant, unfinished: Outstanding) {
        let Some(Ending::Confirming { saved, .. }) = &self.ending else { return };
        // Another leader must be able to start without this server.
        let me = Some(self.options.my_id).filter(|me| *me == next);
        let is_quorum_with = |counts: &dyn Fn(&Link) -> bool| {
            let links = self.links.values().filter(|link| counts(link)).map(|link| link.server);
            self.membership().contains_quorum(links.chain(saved.iter().copied()).chain(me).collect::<BTreeSet<_>>())
        };
        let has_answered = |link: &Link| link.is_following() && link.confirmed_ping >= self.pings.after_activation;
        if unfinished != Outstanding::Save && is_quorum_with(&has_answered) {
            self.leave(Parting::Handover(next));
            // Also tell the learners that are still saving. The operator may stop this server before they ask.
            self.links_in(Handshake::Serving).into_iter().for_each(|id| self.confirm_handover_to(id));
        } else if self.now >= deadline || !is_quorum_with(&Link::has_joined) {
            self.end_term(Parting::Handover(next));
        }
    }

    /// The next leader may need this server for its quorum, so a learner that hangs must not delay it long. Only a
    /// handover to another server can afford to wait.
    fn leave(&mut self, parting: Parting) {
        let wait = if self.is_replaced_by_reconfig(parting) { self.sync_timeout } else { self.patience() };
        self.ending = Some(Ending::Leaving { parting, deadline: self.now + wait });
    }

    fn is_replaced_by_reconfig(&self, parting: Parting) -> bool {
        matches!(parting, Parting::Handover(next) if next != self.options.my_id)
    }

    /// Apache's learners leave only if a reconfiguration names another leader. For a new address, ours stay too, or they
    /// could join this term again. They use the wait to answer their client.
    fn expects_to_leave(&self, link: &Link, parting: Parting) -> bool {
        link.hears_of_transfers() || link.stage == Handshake::Serving && self.is_replaced_by_reconfig(parting)
    }

    fn end_term(&mut self, parting: Parting) {
        let why = match parting {
            Parting::Transfer { .. } | Parting::Election => "the leadership was transferred",
            _ if self.is_replaced_by_reconfig(parting) => "the ensemble was reconfigured: another server leads",
            Parting::Handover(_) => "the ensemble was reconfigured: this leader has a new address",
        };
        self.step_down(why.to_owned());
    }
}

/// What the learners report during a handover.
impl Leader {
    /// Apache's servers do not report that they have saved the configuration of a handover. They save it and then
    /// disconnect, so the leader takes the disconnect as their report.
    ///
    /// This assumption fails if the learner crashed before the save. In the worst case, the new members can then start
    /// only while a member of the previous configuration is running. So the leader ignores the disconnect of a learner
    /// that does report its saves.
    pub(super) fn on_learner_disconnected(&mut self, id: LinkId) {
        if self.links.get(&id).is_some_and(|link| !link.reports_saved) {
            self.handle_saved_report(id);
        }
    }

    /// Handles a learner's report that it has saved the configuration of a handover. Does nothing outside a handover.
    /// See [`crate::wire::capabilities`].
    pub(super) fn handle_saved_report(&mut self, id: LinkId) {
        let Some(link) = self.links.get(&id).filter(|link| link.has_joined()) else { return };
        if let Some(Ending::Confirming { saved, .. }) = &mut self.ending {
            saved.insert(link.server);
        } else if self.is_handing_over() {
            self.confirm_handover_to(id);
        }
    }

    fn confirm_handover_to(&mut self, id: LinkId) {
        if self.links.get(&id).is_some_and(|link| link.reports_saved) {
            self.send(id, QuorumPacket::new(PacketType::SYNC, Zxid(self.membership().version)));
        }
    }
}
