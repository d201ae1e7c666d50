//! Configuration changes: proposed by this server or its leader, committed, or learned from a vote
//! (`QuorumPeer.setLastSeenQuorumVerifier`, `processReconfig`).
//!
//! A member has a committed configuration, and perhaps a newer proposed one. [`Action::Configure`] saves both before the member sends
//! anything that depends on them: an acknowledgement, a vote, or the answer to the client that asked for the reconfiguration. A member that
//! cannot save them leaves the quorum.

use std::sync::Arc;

use super::{Ensemble, Role};
use crate::ids::{ServerId, Zxid};
use crate::pipeline::{CONFIG_PATH, QuorumView};
use crate::quorum::Membership;
use crate::replica::event::{Action, Now};
use crate::replica::node::Replica;
use crate::wire::jute::Put;
use crate::wire::op::OpCode;
use crate::zab::LearnerPhase;

impl Ensemble {
    /// Takes the designated leader, provided it is a voter.
    pub(super) fn take_designated(&mut self) -> Option<ServerId> {
        let leader = self.designated.take()?;
        // A member whose history is in doubt does not lead, even if a leader designates it.
        let may_lead = leader != self.options.my_id || !self.is_in_doubt();
        (may_lead && self.options.membership.is_participant(leader)).then_some(leader)
    }

    /// Whether the active configuration lists this server as an observer. An unlisted server is a non-voting follower.
    fn observes(&self) -> bool {
        self.options.membership.members.get(&self.options.my_id).is_some_and(|member| !member.is_participant())
    }

    /// Whether `leader` is a voter in `after` and its quorum addresses are unchanged.
    fn is_same_leader(leader: ServerId, before: &Membership, after: &Membership) -> bool {
        let Some(new) = after.members.get(&leader).filter(|member| member.is_participant()) else { return false };
        before.members.get(&leader).is_none_or(|old| {
            let quorum = |member: &crate::quorum::Member| -> Vec<_> {
                member.addresses.iter().map(|address| address.quorum.clone()).collect()
            };
            quorum(old) == quorum(new)
        })
    }
}

impl Replica {
    /// Before a `reconfig` request, gives the pipeline the configuration and the synchronized followers.
    pub(in crate::replica) fn show_quorum(&mut self, op: OpCode) {
        if op != OpCode::RECONFIG {
            return;
        }
        let Some(Ensemble { role: Role::Leading(leading), options, .. }) = self.ensemble.as_deref() else { return };
        let newest = options.last_seen.as_ref().unwrap_or(&options.membership);
        self.pipeline.set_quorum(QuorumView {
            newest: newest.clone(),
            is_pending: options.last_seen.is_some(),
            synced: leading.zab.synced().collect(),
            rules: options.change_rules,
        });
    }

    /// Called after each request. A reconfiguration ends its batch, because later records need a different quorum.
    pub(in crate::replica) fn launch_reconfiguration(&mut self, now: Now) {
        if let Some(membership) = self.pipeline.take_reconfigured() {
            self.open.reconfiguration = Some(membership);
            self.launch(now);
        }
    }

    /// Registers the configuration proposed by the last record of the batch being launched.
    ///
    /// The proposal is sent while this server saves the configuration. If saving fails and the new configuration has no quorum without this
    /// server, the members that acknowledged it elect no leader until this server can save it.
    pub(in crate::replica) fn propose_configuration(&mut self, now: Now, zxid: Zxid, membership: Arc<Membership>) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members are reconfigured");
        let Role::Leading(leading) = &mut ensemble.role else { unreachable!("only a leader proposes") };
        tracing::info!(
            target: "ensemble",
            %zxid, members = %membership.to_text().replace('\n', " "), "proposing reconfiguration"
        );
        leading.zab.reconfigure(zxid, membership.clone());
        self.see(now, Some(membership));
    }

    /// The leader proposes a configuration, with a transaction or with its NEWLEADER.
    pub(super) fn configuration_proposed(&mut self, now: Now, text: &[u8], is_awaited: bool) {
        let ensemble = self.ensemble.as_deref().expect("a learner has an ensemble");
        let (is_enabled, held) = (ensemble.reconfig_enabled, ensemble.options.membership.version);
        match read(text).filter(|_| is_enabled) {
            // Ignore an outdated reconfiguration received during catch-up. NEWLEADER's configuration always replaces
            // the last seen one.
            Some(membership) if !is_awaited && membership.version <= held => {}
            Some(membership) => self.see(now, Some(Arc::new(membership))),
            None if is_enabled => {
                tracing::error!(
                    target: "ensemble",
                    text = %String::from_utf8_lossy(text), "leader proposed an invalid configuration"
                );
            }
            None if self.may_keep_its_own(text, is_awaited) => {}
            None => {
                // An acknowledgement would mean that this server uses the new configuration.
                self.abstain(now);
                return self
                    .stand_down(now, "the ensemble was reconfigured, and reconfigEnabled is false on this server");
            }
        }
        if is_awaited {
            self.answer_awaited(now);
        }
    }

    /// Whether this server can safely keep its own configuration. Without `reconfigEnabled` it does not save others (ZOOKEEPER-3829), and
    /// the operator keeps the files equal. Apache's server acknowledges a reconfiguration that it does not save. After a restart such
    /// servers can form a quorum of the old configuration and elect a second leader.
    fn may_keep_its_own(&self, text: &[u8], is_awaited: bool) -> bool {
        let ensemble = self.ensemble.as_deref().expect("a learner has an ensemble");
        let Role::Following(following) = &ensemble.role else { return true };
        // Configurations before NEWLEADER may be outdated. NEWLEADER has the current one.
        if !is_awaited && following.zab.phase() < LearnerPhase::AwaitUpToDate {
            return true;
        }
        let (theirs, own) = (read(text), &ensemble.options.membership);
        if theirs.as_ref().is_some_and(|theirs| theirs.same_members(own)) {
            return true;
        }
        let (text, version) = (String::from_utf8_lossy(text), theirs.map_or(0, |theirs| theirs.version));
        if version <= own.version || !Membership::is_reconfiguration(version) {
            tracing::warn!(
                target: "ensemble",
                %text, "the leader's configuration differs, keeping the one in zoo.cfg because reconfigEnabled is false"
            );
            return true;
        }
        tracing::error!(
            target: "ensemble",
            %text,
            "the ensemble was reconfigured, and reconfigEnabled is false on this server, so it cannot take part; set \
             reconfigEnabled=true on all servers and restart this one, or add the line version={version:x} to the members in its \
             zoo.cfg if they are right"
        );
        false
    }

    /// The recovered configuration in `/zookeeper/config`, if it is newer than this server's files (lost, replaced or not writable). It
    /// counts as proposed, because the log does not show whether it was committed. It is ignored if the data comes from other machines,
    /// because this server must not connect to them. That cannot be if `is_leaders`: the leader has just sent the data.
    pub(super) fn recovered_configuration(&self, is_leaders: bool) -> Option<Arc<Membership>> {
        let options = &self.ensemble.as_deref()?.options;
        let newest = options.last_seen.as_ref().unwrap_or(&options.membership);
        let recovered = read(self.pipeline.view().znode(CONFIG_PATH)?.data()?)?;
        if recovered.version <= newest.version || !Membership::is_reconfiguration(recovered.version) {
            return None;
        }
        let (members, version) = (recovered.to_text().replace('\n', " "), recovered.version);
        if !is_leaders && newest.has_moved(options.my_id, &recovered) {
            tracing::warn!(
                target: "ensemble",
                %members, "ignoring the configuration in the data, because its addresses differ from those in zoo.cfg"
            );
            return None;
        }
        if !self.ensemble.as_deref()?.reconfig_enabled {
            tracing::warn!(
                target: "ensemble",
                %members, "ignoring the newer configuration in the data, because reconfigEnabled is false"
            );
            return None;
        }
        if !recovered.same_members(newest) {
            tracing::warn!(
                target: "ensemble",
                %members,
                "the data has a newer configuration than zoo.cfg and its dynamic files, so a leader needs a quorum of both; if zoo.cfg \
                 is right, add the line version={version:x} to its members"
            );
        }
        Some(Arc::new(recovered))
    }

    /// Replaces the last seen configuration, or clears it if `membership` is not newer than the active one.
    pub(super) fn see(&mut self, now: Now, membership: Option<Arc<Membership>>) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members have configurations");
        let held = ensemble.options.membership.version;
        let last_seen = membership.filter(|newest| newest.version > held);
        let version = |membership: &Option<Arc<Membership>>| membership.as_ref().map(|membership| membership.version);
        if version(&last_seen) != version(&ensemble.options.last_seen) {
            ensemble.options.last_seen = last_seen;
            self.configure(now);
        }
    }

    /// Passes the current configurations to the election and saves them.
    fn configure(&mut self, now: Now) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members have configurations");
        let (committed, last_seen) = (ensemble.options.membership.clone(), ensemble.options.last_seen.clone());
        ensemble.election.set_membership(now.instant, committed, last_seen);
        self.save_configurations();
    }

    fn save_configurations(&mut self) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members have configurations");
        ensemble.configuring += 1;
        let (committed, last_seen) = (ensemble.options.membership.clone(), ensemble.options.last_seen.clone());
        self.actions.push_back(Action::Configure { committed, last_seen });
    }

    /// Whether this member's configurations are durable, which they must be before it votes. If saving failed, it is tried again.
    pub(super) fn is_configuration_saved(&mut self) -> bool {
        let ensemble = self.ensemble.as_deref_mut().expect("only members have configurations");
        if ensemble.configuring == 0 && ensemble.is_unsaved {
            self.save_configurations();
            return false;
        }
        ensemble.configuring == 0
    }

    pub(in crate::replica) fn handle_configured(&mut self, now: Now) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members have configurations");
        ensemble.configuring =
            ensemble.configuring.checked_sub(1).expect("a configuration is saved that was asked for");
        // Every save writes both configurations, so it makes up for earlier failures.
        ensemble.is_unsaved = false;
        if ensemble.configuring > 0 {
            return;
        }
        self.answer_awaited(now);
        self.answer_pings();
        self.may_finish_reconfiguration(now);
    }

    /// Saving failed, so this member must not send anything that depends on these configurations. It leaves the quorum and votes again when
    /// they are saved. The others continue without it.
    pub(in crate::replica) fn handle_configure_failed(&mut self, now: Now) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members have configurations");
        ensemble.configuring =
            ensemble.configuring.checked_sub(1).expect("a configuration is saved that was asked for");
        ensemble.is_unsaved = true;
        self.abstain(now);
        match self.ensemble.as_deref().map(|ensemble| &ensemble.role) {
            Some(Role::Leading(_) | Role::Following(_)) => {
                self.stand_down(now, "the ensemble's configuration cannot be saved");
            }
            Some(Role::Looking) => {
                self.end_read_only();
                self.ensemble.as_deref_mut().expect("it was there just now").role = Role::Settling;
            }
            Some(Role::Settling) | None => {}
        }
    }

    /// Steps down after the configuration is saved and the client that asked for it has its answer.
    pub(super) fn leave_when_saved(&mut self, now: Now, why: &str) {
        self.ensemble.as_deref_mut().expect("only members have a role").leaves = Some(why.to_owned());
        self.may_finish_reconfiguration(now);
    }

    /// Whether this learner has yet to hear that a configuration is saved.
    pub(in crate::replica) fn is_reconfiguring(&self) -> bool {
        self.ensemble.as_deref().is_some_and(|ensemble| {
            let awaits_quorum = matches!(&ensemble.role, Role::Following(following) if following.awaits_quorum);
            ensemble.configuring > 0 || awaits_quorum
        })
    }

    /// Answers the client that asked for a reconfiguration when this server and a quorum of the new configuration have saved it: from then
    /// on this quorum can start without the removed members. If this server has to step down, it does so in a later turn, because stepping
    /// down closes all connections before the answer is sent.
    pub(super) fn may_finish_reconfiguration(&mut self, now: Now) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members are reconfigured");
        if ensemble.configuring > 0 {
            return;
        }
        let (is_saved_by_quorum, may_leave) = match &ensemble.role {
            // Its learners have gone, or it has waited for them long enough.
            Role::Leading(leading) => (leading.is_configuration_saved, true),
            Role::Following(following) => (!following.awaits_quorum, !following.awaits_quorum),
            Role::Looking | Role::Settling => (true, false),
        };
        let mut is_answered = false;
        if is_saved_by_quorum {
            for batch in self.in_flight.iter_mut().filter(|batch| batch.last.is_none()) {
                is_answered |= std::mem::take(&mut batch.awaits_configuration);
            }
            self.open.awaits_configuration = false;
            self.publish_ready();
        }
        let ensemble = self.ensemble.as_deref_mut().expect("it was there just now");
        if may_leave
            && !is_answered
            && let Some(why) = ensemble.leaves.take()
        {
            self.stand_down(now, &why);
        }
    }

    /// Resumes the learner's synchronization once all configurations are saved.
    fn answer_awaited(&mut self, now: Now) {
        let ensemble = self.ensemble.as_deref_mut().expect("only members have configurations");
        if ensemble.configuring == 0
            && let Role::Following(following) = &mut ensemble.role
        {
            following.zab.configuration_saved(now.instant);
        }
    }

    /// Activates a configuration unless it is outdated. Returns the previous one if the members changed.
    fn hold(&mut self, now: Now, membership: Arc<Membership>) -> Option<Arc<Membership>> {
        let ensemble = self.ensemble.as_deref_mut().expect("only members have configurations");
        let options = &mut ensemble.options;
        if !ensemble.reconfig_enabled || membership.version <= options.membership.version {
            return None;
        }
        let before = std::mem::replace(&mut options.membership, membership.clone());
        options.last_seen.take_if(|newest| newest.version <= membership.version);
        let is_changed = !before.same_members(&membership);
        tracing::info!(
            target: "ensemble",
            version = format_args!("{:x}", membership.version), is_changed,
            members = %membership.to_text().replace('\n', " "), "ensemble configuration activated"
        );
        self.configure(now);
        is_changed.then_some(before)
    }

    /// Activates a newer committed configuration from another server's vote. The election already uses it.
    pub(super) fn configuration_learned(&mut self, now: Now, membership: Arc<Membership>) {
        self.hold(now, membership);
    }

    /// Activates a configuration that this leader or its predecessor proposed.
    pub(super) fn activate_as_leader(&mut self, now: Now, membership: Arc<Membership>, designated: ServerId) {
        let before = self.hold(now, membership.clone());
        let ensemble = self.ensemble.as_deref_mut().expect("a leader has an ensemble");
        let my_id = ensemble.options.my_id;
        let Role::Leading(leading) = &mut ensemble.role else { unreachable!("only a leader activates") };
        leading.is_configuration_saved = false;
        if designated != my_id {
            tracing::info!(
                target: "ensemble",
                designated = designated.0, "handing over leadership after reconfiguration"
            );
            ensemble.designated = Some(designated);
            leading.is_retiring = true;
        } else if before.is_some_and(|before| !Ensemble::is_same_leader(my_id, &before, &membership)) {
            // No other server could lead, but this one must move to its new address.
            ensemble.designated = Some(my_id);
            leading.is_configuration_saved = true;
            self.leave_when_saved(now, "the ensemble was reconfigured: this leader has a new address");
        }
    }

    /// If a client of this learner asked for this reconfiguration, its answer waits for a `sync`. The leader answers the `sync` when a
    /// quorum has answered a later ping or acknowledged a later proposal. A later leader could not tell.
    fn ask_whether_saved(&mut self, designated: Option<ServerId>) {
        let Some(following) = self.following() else { return };
        if let Some(session) = following.reconfigured_by.take()
            && designated == Some(following.zab.leader())
        {
            let mut path = Vec::new();
            path.put_ustring(CONFIG_PATH);
            following.zab.request(session, 0, OpCode::SYNC, path.into(), Vec::new());
            following.waiting.push_own_sync();
            following.awaits_quorum = true;
        }
    }

    /// Activates a configuration on the leader's instruction.
    pub(super) fn activate_as_learner(&mut self, now: Now, text: &[u8], designated: Option<ServerId>) {
        let Some(membership) = read(text).map(Arc::new) else { return };
        self.report_older_configuration(&membership);
        let before = self.hold(now, membership.clone());
        self.ask_whether_saved(designated);
        let Some(before) = before else { return };
        let ensemble = self.ensemble.as_deref_mut().expect("a learner has an ensemble");
        let observes = ensemble.observes();
        let Role::Following(following) = &ensemble.role else { return };
        let leader = following.zab.leader();
        let is_other_role = observes != following.is_observer;
        let is_other_leader = match designated {
            Some(designated) => designated != leader,
            None => !Ensemble::is_same_leader(leader, &before, &membership),
        };
        if !is_other_role && !is_other_leader {
            return;
        }
        // Without a designated leader, an election follows.
        ensemble.designated = designated;
        let why = "the ensemble was reconfigured: new leader or new role";
        if designated.is_none() {
            // The server has no clients yet.
            return self.stand_down(now, why);
        }
        // First answer the client that asked for it, if possible.
        if !self.open.is_empty() {
            self.launch(now);
        }
        self.leave_when_saved(now, why);
    }
}

impl Replica {
    /// An Apache leader whose data was wiped starts at epoch 1, while this server may have configuration files of later epochs.
    fn report_older_configuration(&self, activated: &Membership) {
        let ensemble = self.ensemble.as_deref().expect("a learner has an ensemble");
        let present = &ensemble.options.membership;
        if ensemble.reconfig_enabled && activated.version < present.version && !activated.same_members(present) {
            tracing::error!(
                target: "ensemble",
                activated = format_args!("{:x}", activated.version),
                present = format_args!("{:x}", present.version),
                "ignoring a configuration from the leader that is older than this server's; data was wiped or restored without \
                 the configuration files: on all servers, remove the version from dynamicConfigFile and from the name of that file"
            );
        }
    }
}

fn read(text: &[u8]) -> Option<Membership> {
    Membership::parse_text(std::str::from_utf8(text).ok()?).ok()
}
