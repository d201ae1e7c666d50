//! Dispatches events from the storage and from other servers to the current role.

use super::abstention::Reason;
use super::context::{Context, Step, StepDown};
use super::disk::RequestedBy;
use super::role::Role;
use super::{advice, rebuild, reconfig_common, transitions, trust};
use crate::election::ElectionAction;
use crate::ids::{ServerId, Zxid};
use crate::quorum::Membership;
use crate::replica::event::{Action, Event, Reloaded};
use crate::replica::message::ServingState;
use crate::storage::engine::{Report, Room};
use crate::wire::election::{Notification, Suspicion};

pub(super) fn handle(role: &mut Role, cx: &mut Context<'_>, event: Event) -> Step {
    match event {
        Event::Log(report) => return handle_report(role, cx, &report),
        Event::Reloaded(state) => handle_truncated(role, cx, state.tree.view().zxid(), Some(*state)),
        Event::Freed => cx.disk.note_freed(),
        Event::Configured => return handle_configured(role, cx),
        Event::ConfigureFailed => return handle_configure_failed(role, cx),
        Event::Notification { from, bytes } => handle_notification(role, cx, from, &bytes),
        // The election tracks which peers are reachable, so that it does not wait for votes of unreachable peers.
        Event::PeerConnected(peer) => cx.election.connected(cx.now(), peer),
        Event::PeerLost(peer) => {
            // One loss proves nothing: a peer closes its connection to replace it, most often when a partition heals.
            let has_redial_failed = cx.election.is_unreachable(peer);
            cx.election.disconnected(cx.now(), peer);
            if has_redial_failed && let Role::Following(following) = role {
                return following.handle_peer_gone(peer);
            }
        }
        event => match (role, event) {
            (Role::Leading(leading), event) => return leading.handle_link_event(cx, event),
            (_, Event::LinkOpened(link, _)) => cx.common.emit(Action::CloseLink(link)),
            (Role::Following(following), event) => return following.handle_leader_event(cx, event),
            // Ignore the event. It comes from an old connection, left over from when this server was a leader or a
            // learner.
            (Role::Settling | Role::Looking(_), _) => {}
        },
    }
    Ok(())
}

/// Handles a report from the log core.
///
/// The reports of purges and of the scrub are only for the log. After `Failed` or `Closed`, the caller stops the replica.
fn handle_report(role: &mut Role, cx: &mut Context<'_>, report: &Report) -> Step {
    match *report {
        Report::Durable { through, .. } => handle_durable(role, cx, through),
        Report::Room(room) => return handle_room(role, cx, room),
        Report::Measured { after, bytes } => {
            if let Role::Leading(leading) = role {
                leading.handle_log_measured(cx, after, bytes);
            }
        }
        Report::EpochsSaved => handle_epochs_saved(role, cx),
        Report::EpochsFailed { .. } => return handle_epochs_failed(role, cx),
        Report::Truncated { through } => handle_truncated(role, cx, through, None),
        Report::TruncateImpossible { .. } => return handle_truncate_impossible(role, cx),
        Report::Files(ref event) => cx.disk.handle_file_event(event),
        Report::Kept { .. } => advice::log_kept_files(cx.options.data_folders()),
        Report::Installed { zxid } => handle_installed(role, cx, zxid),
        Report::InstallFailed { zxid, .. } => handle_install_failed(role, cx, zxid),
        // `Replica` handles snapshot reports itself, because they are the same for standalone servers and members.
        Report::SnapshotDone(_) | Report::SnapshotFailed { .. } | Report::SnapshotNeeded | Report::AtDiskLimit => {}
        // These reports need no action from a member (see this function's doc comment).
        Report::Purged { .. } | Report::GivingUp { .. } | Report::Scrub(_) | Report::Failed(_) | Report::Closed => {}
    }
    Ok(())
}

fn handle_durable(role: &mut Role, cx: &mut Context<'_>, through: Zxid) {
    cx.common.set_log_durable(through);
    match role {
        Role::Settling | Role::Looking(_) => {}
        Role::Leading(leading) => leading.handle_durable(cx.common, through),
        Role::Following(following) => following.handle_durable(cx, through),
    }
    cx.common.start_snapshot_if_logged();
}

fn handle_room(role: &mut Role, cx: &mut Context<'_>, room: Room) -> Step {
    let can_snapshot = match role {
        Role::Following(following) => following.can_snapshot(cx.common),
        _ => role.serving_state() == ServingState::Leading,
    };
    cx.common.note_room(room, can_snapshot);
    let has_backlog = match role {
        Role::Settling | Role::Looking(_) => false,
        Role::Following(following) => following.append_backlog(cx.common),
        Role::Leading(leading) => match leading.resume_stalled(cx) {
            Ok(()) => leading.has_stalled(),
            Err(step_down) => {
                transitions::step_down(role, cx, step_down);
                false
            }
        },
    };
    cx.common.refuse_writes_if_full(has_backlog);
    cx.full_disk.note_log(cx.now(), cx.common.space().is_exhausted());
    if let Role::Following(following) = role { following.leave_if_outgrown(cx) } else { Ok(()) }
}

fn handle_configured(role: &mut Role, cx: &mut Context<'_>) -> Step {
    cx.configurations.complete_save(true);
    reconfig_common::note_saved(cx);
    match role {
        _ if cx.configurations.is_saving() => Ok(()),
        Role::Settling | Role::Looking(_) | Role::Leading(_) => Ok(()),
        Role::Following(following) => following.handle_configurations_saved(cx),
    }
}

/// Leaves the quorum, because this member could not save its committed and proposed configurations to disk. The member
/// must not send any message that depends on an unsaved configuration. It votes again only after a save has succeeded.
/// Meanwhile, the other members continue without it.
fn handle_configure_failed(role: &mut Role, cx: &mut Context<'_>) -> Step {
    cx.configurations.complete_save(false);
    cx.abstain();
    match role {
        Role::Settling => Ok(()),
        Role::Looking(looking) => {
            looking.end_read_only(cx.common);
            cx.election.withdraw();
            role.enter(Role::Settling);
            Ok(())
        }
        Role::Leading(_) | Role::Following(_) => Err(StepDown::because("the ensemble's configuration cannot be saved")),
    }
}

fn handle_epochs_saved(role: &mut Role, cx: &mut Context<'_>) {
    match (cx.disk.complete_save(true), role) {
        (RequestedBy::LatestRole, Role::Leading(leading)) => leading.handle_epochs_saved(cx),
        (RequestedBy::LatestRole, Role::Following(following)) => following.handle_epochs_saved(cx),
        _ => {}
    }
}

fn handle_epochs_failed(role: &Role, cx: &mut Context<'_>) -> Step {
    if cx.disk.complete_save(false) == RequestedBy::LatestRole && role.has_leader() {
        cx.abstain();
        return Err(StepDown::because("no disk space to save the epoch"));
    }
    Ok(())
}

/// The storage has reloaded the `state` only if this member has dropped its tree.
fn handle_truncated(role: &mut Role, cx: &mut Context<'_>, zxid: Zxid, state: Option<Reloaded>) {
    let requested_by = cx.disk.complete_truncation(Some(zxid));
    rebuild::apply_truncated(cx, zxid, state);
    if let (RequestedBy::LatestRole, Role::Following(following)) = (requested_by, role) {
        following.handle_truncated(cx.now(), zxid);
    }
}

fn handle_truncate_impossible(role: &Role, cx: &mut Context<'_>) -> Step {
    let requested_by = cx.disk.complete_truncation(None);
    cx.common.snapshots_mut().cancel();
    if !cx.disk.is_unloaded() {
        // The tree lacks the records that the log still has.
        rebuild::drop_tree(cx);
    }
    if let (RequestedBy::LatestRole, Role::Following(following)) = (requested_by, role) {
        return Err(following.request_snapshot(cx, "the log cannot be truncated as the leader requires"));
    }
    Ok(())
}

fn handle_installed(role: &mut Role, cx: &mut Context<'_>, zxid: Zxid) {
    let requested_by = cx.disk.complete_install(zxid);
    cx.common.space_mut().restart();
    cx.common.snapshots_mut().note_installed(zxid);
    if let (RequestedBy::LatestRole, Role::Following(following)) = (requested_by, role) {
        following.handle_installed(cx.now(), zxid);
    }
}

/// Handles a failure to save the leader's snapshot. The snapshot has already replaced the state in memory, so the
/// member drops it, and then reloads its old state from disk.
fn handle_install_failed(role: &mut Role, cx: &mut Context<'_>, zxid: Zxid) {
    if cx.disk.complete_install(zxid) == RequestedBy::LatestRole && role.has_leader() {
        // Sit out the next election, because this server lacks the disk space to synchronize with any leader. Otherwise
        // a leader could win with this server's vote, and then time out while waiting for this server to synchronize.
        // The same would happen to every new leader.
        cx.abstention.begin(Reason::no_room_for_snapshot(cx.common), cx.now(), cx.options);
        transitions::step_down(role, cx, StepDown::because("no disk space for the leader's snapshot"));
    }
    rebuild::drop_tree(cx);
}

/// Warns if the member list in a vote differs from this server's. That may be why no leader is ever elected.
fn compare_member_lists(cx: &mut Context<'_>, from: ServerId, text: &str) {
    let own = cx.configurations.active();
    // Anyone can send a vote, so this server keeps no record of strangers.
    let Some(theirs) = own.members.contains_key(&from).then(|| Membership::parse_text(text).ok()).flatten() else {
        return;
    };
    if theirs.agrees_with(own) {
        return cx.carryover.note_same_list(from);
    }
    let listed = theirs.members.into_keys().filter(|_| own.is_participant(from)).collect();
    if cx.carryover.note_other_list(from, listed) {
        tracing::warn!(
            target: "ensemble",
            server = from.0, its_list = %text.replace('\n', " "),
            "another server's member list differs from this server's zoo.cfg. Use the same server.N lines on all servers"
        );
    }
}

/// Handles another server's vote.
fn handle_notification(role: &mut Role, cx: &mut Context<'_>, from: ServerId, bytes: &[u8]) {
    match Notification::decode(bytes) {
        Ok(notification) => {
            if let Some(text) = notification.config.as_ref().filter(|_| cx.is_reconfig_enabled())
                && cx.configurations.learn_own_host(cx.common, cx.election, cx.options.my_id(), text)
                && let Role::Leading(leading) = role
            {
                leading.fill_wildcards(cx.configurations.newest());
            }
            if let Some(text) = notification.config.as_ref().filter(|_| !cx.is_reconfig_enabled()) {
                compare_member_lists(cx, from, text);
                if let Role::Leading(leading) = role {
                    leading.update_vouched(cx);
                }
            }
            cx.election.handle(cx.now(), from, &notification);
            let suspicion = Suspicion::decode(bytes);
            if suspicion == Suspicion::Firm {
                cx.election.answer_observer(from);
            }
            if let Role::Following(following) = role
                && let Err(step_down) = following.handle_vote(cx, from, &notification, suspicion)
            {
                transitions::step_down(role, cx, step_down);
            }
        }
        Err(error) => tracing::warn!(target: "ensemble", from = from.0, %error, "ignoring malformed vote"),
    }
    if cx.election.is_recovering() {
        trust::note_history(cx);
    }
}

/// Performs one action of the election.
pub(super) fn perform_election(role: &mut Role, cx: &mut Context<'_>, action: ElectionAction) {
    match action {
        ElectionAction::Send { to, notification } => {
            let mut bytes = Vec::new();
            notification.encode(&mut bytes);
            if let Role::Following(following) = role {
                following.suspicion().encode(&mut bytes);
            }
            cx.common.emit(Action::Notify { to, bytes: bytes.into() });
        }
        ElectionAction::Elected(outcome) => transitions::enter_role(role, cx, &outcome),
        // A peer's vote carried a newer committed configuration. The election has already switched to it.
        ElectionAction::MembershipSeen(membership) => {
            cx.configurations.activate(cx.common, cx.election, &membership);
        }
        ElectionAction::LeaderLooking => {
            if matches!(role, Role::Following(following) if !following.is_serving()) {
                transitions::step_down(role, cx, StepDown::because("the elected server has given up"));
            }
        }
    }
}
