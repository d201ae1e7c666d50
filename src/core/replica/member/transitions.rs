//! The changes of role: starting an election, taking a role after it, and stepping down.

use super::abstention::Reason;
use super::context::{Context, StepDown};
use super::following::Following;
use super::leading::Leading;
use super::looking::Looking;
use super::role::Role;
use super::trust;
use crate::election::Outcome;
use crate::ids::{Epoch, Zxid};
use crate::replica::message::{CloseReason, ServingState, ToShard};
use crate::wire::election::ServerState;
use crate::wire::trust::Trust;
use crate::zab;

/// Starts an election once all storage writes are durable, because the zxid in a vote must be on disk. Returns whether
/// it started one.
pub(super) fn start_election_if_settled(role: &mut Role, cx: &mut Context<'_>) -> bool {
    if !matches!(role, Role::Settling) {
        return false;
    }
    if cx.disk.is_unloaded() {
        tracing::info!(target: "ensemble", "catching up has failed, reloading the old data from disk");
        cx.disk.truncate(cx.common, Zxid::MAX);
    }
    // During a reload, the log's report is outdated.
    cx.abstention.end_if_due(cx.now(), cx.full_disk.is_full() || !cx.disk.is_idle(), cx.common.space().room());
    let is_settled = cx.disk.is_idle() && !cx.disk.has_lost_files() && cx.common.log_durable() >= cx.common.log_end();
    if !is_settled || cx.abstention.until().is_some() {
        return false;
    }
    // Like the log, the ensemble configurations must be durable before the election starts.
    cx.configurations.retry_failed_save(cx.common);
    if cx.configurations.is_saving() {
        return false;
    }
    role.enter(Role::Looking(Looking::start(cx)));
    true
}

/// Starts leading or following after an election.
pub(super) fn enter_role(role: &mut Role, cx: &mut Context<'_>, outcome: &Outcome) {
    let Role::Looking(looking) = role else { panic!("an election ended although this server was not looking") };
    looking.end_read_only(cx.common);
    let took_ms = u64::try_from(cx.now().since(looking.since()).as_millis()).unwrap_or(u64::MAX);
    if looking.is_election() {
        cx.stats.record_election_ms(took_ms);
    }
    cx.disk.begin_role();
    cx.common.schedule_mut().forget_pause();
    let (options, zxid) = (zab_options(cx, outcome), cx.common.log_end());
    role.enter(if outcome.role == ServerState::Leading {
        tracing::info!(target: "ensemble", took_ms, %zxid, "elected as leader");
        Role::Leading(Box::new(Leading::start(cx, options)))
    } else {
        tracing::info!(target: "ensemble", leader = outcome.leader.0, took_ms, %zxid, "another server was elected leader");
        let is_observer = outcome.role == ServerState::Observing;
        Role::Following(Box::new(Following::start(cx, options, outcome.leader, is_observer)))
    });
}

fn zab_options(cx: &mut Context<'_>, outcome: &Outcome) -> zab::Options {
    let mut options = zab::Options::new(cx.options.my_id(), *cx.options.zab(), cx.configurations.active().clone());
    options.configurations = cx.configurations.current().clone();
    options.epoch_timeout_ms = cx.backoff.epoch_timeout_ms(cx.options);
    options.reconfig_enabled = cx.is_reconfig_enabled();
    options.lineage = cx.disk.epochs().lineage.clone();
    options.trust = trust::current(cx);
    options.epoch_id = cx.options.random(cx.common.now());
    // A standalone server has committed all its records, but only its znodes are worth keeping.
    let standalone = if cx.common.pipeline().view().has_client_znodes() { cx.common.log_end() } else { Zxid::ZERO };
    options.committed = if cx.common.log_end().epoch() == Epoch(0) { standalone } else { cx.disk.committed() };
    options.damaged_through = cx.disk.epochs().damaged_through.max(Zxid(cx.options.awaits_data().into()));
    options.former_voters = cx.disk.pending_epochs().voters.replaced_by(cx.configurations.active()).cloned();
    options.has_wrong_tree = cx.carryover.has_wrong_tree();
    options.want_snapshot = cx.carryover.take_snapshot_request();
    options.key = cx.common.pipeline().key_use();
    options.has_keeper_writes = cx.common.pipeline().options().keeper_extensions;
    options.assumes_keeper_writes = cx.common.offered_keeper_writes();
    options.record_bytes_max = cx.common.pipeline().record_len_max();
    options.unfinished_diffs.clone_from(cx.carryover.unfinished_diffs());
    options.earlier_hold = cx.carryover.earlier_hold();
    options.is_public = !cx.options.clients_must_log_in() && !cx.common.pipeline().has_had_closed_acl();
    options.vouched = cx.carryover.listed_by_others().collect();
    options.reported_epoch = outcome.reported_epoch;
    options.supporters.clone_from(&outcome.supporters);
    options.follows_unlisted = cx.backoff.has_tried_others();
    options
}

/// Stops leading or following. Committed transactions stay. Uncommitted ones remain in the log, and the next leader may
/// commit them.
pub(super) fn step_down(role: &mut Role, cx: &mut Context<'_>, decision: StepDown) {
    let (mut why, rejected) = decision.into_parts();
    // A leader waits much longer for a follower than the followers wait for it.
    let limit = cx.options.zab().failover().filter(|_| matches!(role, Role::Leading(_)));
    if let Some(pause) = cx.common.recent_pause(limit.unwrap_or_else(|| cx.options.zab().sync_timeout())) {
        why = format!("this process was paused for {} ms, and then found: {why}", pause.as_millis());
    }
    let had_clients = role.serving_state() != ServingState::Looking;
    if had_clients {
        cx.disk.note_committed(cx.common);
    }
    let next = match cx.carryover.designated() {
        Some(leader) => format!("server {} is the leader without an election", leader.0),
        None if trust::current(cx) == Trust::Diverged => "waiting for the operator".to_owned(),
        None if cx.hanging_disk.is_hanging() => "waiting for the disk".to_owned(),
        None if cx.abstention.until().is_some() => "sitting out the election".to_owned(),
        None => "starting election".to_owned(),
    };
    match role.enter(Role::Settling) {
        Role::Leading(leading) => leading.stop(cx, &why, &next),
        Role::Following(following) => following.stop(cx, &why, &next),
        Role::Settling | Role::Looking(_) => panic!("cannot step down during an election"),
    }
    cx.election.withdraw();
    cx.common.end_role();
    match (had_clients, cx.kept.is_some()) {
        (true, true) => cx.common.send_to_shards(&ToShard::RoleChanged(ServingState::Looking)),
        (true, false) => cx.close_connections(),
        (false, true) => {}
        (false, false) => cx.common.drop_batches(),
    }
    // A voter with a full disk sits out the next election. If the next leader is already designated, there is no
    // election to sit out.
    let would_vote =
        cx.configurations.active().is_participant(cx.options.my_id()) && cx.carryover.designated().is_none();
    if would_vote && cx.full_disk.is_full() && cx.abstention.until().is_none() {
        cx.abstention.begin(Reason::FULL_LOG, cx.now(), cx.options);
    }
    if cx.abstention.until().is_some() {
        cx.close_kept("this member sits out the election");
    }
    if let Some(connection) = rejected {
        cx.common.disconnect(connection, CloseReason::LeaderChanged);
    }
}
