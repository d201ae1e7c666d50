//! How a learner handles a reconfiguration.

use std::time::Duration;

use crate::ids::SessionId;
use crate::quorum::Membership;
use crate::replica::member::configurations::ConfigurationStore;
use crate::replica::member::context::{Context, Step, StepDown};
use crate::replica::member::reconfig_common::parse;
use crate::time::Instant;
use crate::zab::{Learner, LearnerPhase};

/// How long a learner waits for the confirmation of a handover. After that, it leaves without answering its client. The
/// old leader may have failed, and the new leader may need this server for its quorum.
const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(2);

/// Delays the response to a `reconfig` request until the new configuration is saved. If that configuration requires
/// this server to step down, the step-down waits too.
#[derive(Default)]
pub(super) struct Reconfiguration {
    /// The session that requested the last committed reconfiguration, if its client is connected to this server.
    requested_by: Option<SessionId>,
    /// Whether the open batch holds the response to a `reconfig` request. `requested_by` names the requesting session.
    is_answer_open: bool,
    /// The number of reconfigurations that this server's clients requested and that still await the leader's
    /// confirmation. The leader confirms a reconfiguration once a quorum has saved it. The number can exceed 1, because
    /// a second reconfiguration can commit before the first is confirmed (seed 195039 of the simulator).
    unconfirmed: u32,
    /// When this server began to wait for the confirmation of a configuration that changes the leader.
    handover: Option<Instant>,
    pending_step_down: Option<StepDown>,
}

impl Reconfiguration {
    /// Call this when a `reconfig` request from a client of this server is committed. It records that the open batch
    /// now contains the response to that request.
    pub(super) const fn note_answer(&mut self, session: SessionId) {
        self.requested_by = Some(session);
        self.is_answer_open = true;
    }

    /// Call this when closing the open batch. Returns whether the caller must delay publishing it. A batch with the
    /// response to a `reconfig` must wait until both this server and a quorum have saved the new configuration.
    pub(super) fn take_open_answer(&mut self, configurations: &ConfigurationStore) -> bool {
        std::mem::take(&mut self.is_answer_open) && (configurations.is_saving() || self.awaits_quorum())
    }

    /// Whether the open batch holds the response to a `reconfig` request.
    pub(super) const fn is_answer_open(&self) -> bool {
        self.is_answer_open
    }

    fn awaits_quorum(&self) -> bool {
        self.unconfirmed > 0 || self.handover.is_some()
    }

    /// Holds back the response to a client's `reconfig` until a quorum has saved the configuration that was just
    /// activated. The caller must send the leader a `sync` with the returned session id. The wait ends when the leader
    /// answers that `sync`.
    ///
    /// Returns `None` if no client of this server requested the configuration.
    ///
    /// The answer to the `sync` proves that a quorum has saved the configuration. Before it answers, the leader waits
    /// until a quorum has responded to a ping or proposal sent after the activation. Each member saves the
    /// configuration before it responds to such a packet.
    pub(super) fn begin_quorum_wait(&mut self) -> Option<SessionId> {
        let session = self.requested_by.take();
        self.unconfirmed += u32::from(session.is_some());
        session
    }

    /// Like `begin_quorum_wait`, for a configuration that ends the leader's term. That leader answers no more `sync`
    /// requests, so this server asks it for a confirmation of the handover. That confirmation also covers the earlier
    /// configurations. Every learner asks, even if none of its clients waits, because the leader counts these requests.
    ///
    /// If the leader cannot confirm a handover, a response waits only until this server has saved the configuration.
    pub(super) fn begin_handover_wait(&mut self, zab: &mut Learner, cx: &Context<'_>) {
        self.requested_by = None;
        if zab.supports_handover_ack() {
            (self.unconfirmed, self.handover) = (0, Some(cx.now()));
            zab.report_handover_saved(cx.configurations.active().version);
        }
    }

    /// Notes that a quorum has saved the configuration that changes the leader.
    pub(super) fn end_handover_wait(&mut self, cx: &mut Context<'_>) -> Step {
        self.handover = None;
        self.finish_if_saved(cx)
    }

    /// Notes that a quorum has saved a new configuration. Call this when the leader answers a `sync` that was sent
    /// after `begin_quorum_wait`. If several such waits are pending, the answer ends the oldest one.
    pub(super) fn end_quorum_wait(&mut self, cx: &mut Context<'_>) -> Step {
        self.unconfirmed = self.unconfirmed.saturating_sub(1);
        self.finish_if_saved(cx)
    }

    /// Schedules a step-down. It happens once the configuration is saved and the client that requested the change has
    /// been answered.
    pub(super) fn step_down_when_saved(&mut self, cx: &mut Context<'_>, step_down: StepDown) -> Step {
        self.pending_step_down = Some(step_down);
        self.finish_if_saved(cx)
    }

    pub(super) const fn is_stepping_down(&self) -> bool {
        self.pending_step_down.is_some()
    }

    /// Finishes the reconfiguration once both this server and a quorum have saved the new configuration. If a client is
    /// waiting for the `reconfig` response, sends it. Any step-down that `step_down_when_saved` has scheduled happens
    /// now, or in a later turn if a response was just sent.
    pub(super) fn finish_if_saved(&mut self, cx: &mut Context<'_>) -> Step {
        if self.handover.is_some_and(|at| cx.now().since(at) >= HANDOVER_WAIT_MAX) {
            return self.pending_step_down.take().map_or(Ok(()), Err);
        }
        if cx.configurations.is_saving() || self.awaits_quorum() {
            return Ok(());
        }
        self.is_answer_open = false;
        let is_answered = cx.common.release_configuration();
        cx.publish_ready();
        // Stepping down may close all connections, and the response would then be lost.
        self.pending_step_down.take_if(|_| !is_answered).map_or(Ok(()), Err)
    }
}

/// Handles a configuration that the leader proposes. `is_awaited` is true if it came with NEWLEADER, and false if it
/// came in a transaction.
pub(super) fn handle_proposed(zab: &mut Learner, cx: &mut Context<'_>, text: &[u8], is_awaited: bool) -> Step {
    if cx.is_reconfig_enabled() {
        match parse(text).map(|received| cx.configurations.with_known_hosts(received)) {
            // Ignore a reconfig transaction whose configuration is no newer than the active one. The leader may replay
            // such old transactions during catch-up. This check does not apply to a configuration that came with
            // NEWLEADER (`is_awaited`).
            Some(membership) if !is_awaited && membership.version <= cx.configurations.active().version => {}
            Some(membership) => cx.configurations.set_last_seen(cx.common, cx.election, membership),
            None => tracing::error!(
                target: "ensemble",
                config = &*String::from_utf8_lossy(text), "leader proposed an invalid configuration, ignoring it"
            ),
        }
    } else {
        // Check whether this server can follow the leader while keeping its own configuration. Skip this check for a
        // configuration that arrived before NEWLEADER, because it may be outdated.
        let is_current = is_awaited || zab.phase() >= LearnerPhase::AwaitUpToDate;
        if is_current && !can_keep_configuration(cx.configurations.active(), text) {
            // With `reconfigEnabled` off, this server cannot switch to the new configuration. An acknowledgment would
            // promise that switch, so the server stops following the leader instead.
            cx.abstain();
            return Err(StepDown::because(
                "the ensemble was reconfigured, and reconfigEnabled is false on this server",
            ));
        }
    }
    // Synchronization resumes once all configurations are saved.
    if is_awaited && !cx.configurations.is_saving() {
        zab.configuration_saved(cx.now());
    }
    Ok(())
}

/// Whether this server can safely follow the leader while keeping its own configuration. Used only if `reconfigEnabled`
/// is off.
///
/// With that setting off, a server never saves a new configuration (ZOOKEEPER-3829). The operator must therefore keep
/// the configuration files of all servers equal.
///
/// If the ensemble has been reconfigured nevertheless, this server refuses to follow the leader, unlike Apache. If it
/// followed, it would acknowledge the new configuration but forget it on restart. Several such servers could form a
/// quorum of the old configuration and elect a second leader.
fn can_keep_configuration(own: &Membership, leaders_text: &[u8]) -> bool {
    let theirs = parse(leaders_text);
    if theirs.as_ref().is_some_and(|theirs| theirs.agrees_with(own)) {
        return true;
    }
    let (text, version) =
        (String::from_utf8_lossy(leaders_text).replace('\n', " "), theirs.map_or(0, |theirs| theirs.version));
    if version <= own.version || !Membership::is_reconfiguration(version) {
        return true;
    }
    tracing::error!(
        target: "ensemble",
        leader_config = %text,
        "cannot join the ensemble: it was reconfigured, but reconfigEnabled is false on this server. If zoo.cfg lists \
         the correct members, add the line `version={version:x}` to it and restart. Otherwise, set \
         reconfigEnabled=true on all servers and restart this one"
    );
    false
}

/// Logs an error if the leader activates a configuration that is older than this server's. This can happen when the
/// leader is an Apache server whose data was wiped. That leader starts again at epoch 1, while this server may still
/// have configuration files from later epochs.
pub(super) fn log_if_older(cx: &Context<'_>, activated: &Membership) {
    let present = cx.configurations.active();
    if cx.is_reconfig_enabled() && activated.version < present.version && !activated.agrees_with(present) {
        tracing::error!(
            target: "ensemble",
            leader_version = format_args!("{:x}", activated.version),
            own_version = format_args!("{:x}", present.version),
            "the leader's configuration is older than this server's, ignoring it. The leader's data may have been \
             wiped or restored. On each server, remove the version suffix from the name of the dynamic configuration \
             file, and set dynamicConfigFile to the new name"
        );
    }
}
