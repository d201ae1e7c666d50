//! Reconfiguration steps that leaders and learners share. These steps also keep `/zookeeper/config` up to date.

use std::sync::Arc;

use super::context::Context;
use crate::ids::ServerId;
use crate::pipeline::CONFIG_PATH;
use crate::quorum::{self, Membership};
use crate::storage::epochs::EpochChange;

/// The source from which the in-memory state was just loaded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DataSource {
    Disk,
    Leader,
}

pub(super) fn parse(text: &[u8]) -> Option<Membership> {
    Membership::parse_text(std::str::from_utf8(text).ok()?).ok()
}

/// Whether `leader` is a voter in `after` and its quorum addresses are unchanged.
pub(super) fn is_same_leader(leader: ServerId, before: &Membership, after: &Membership) -> bool {
    let Some(new) = after.members.get(&leader).filter(|member| member.is_participant()) else { return false };
    let quorum =
        |member: &quorum::Member| -> Vec<_> { member.addresses.iter().map(|address| address.quorum.clone()).collect() };
    before.members.get(&leader).is_none_or(|old| quorum(old) == quorum(new))
}

/// Records with the epochs that the files have the active configuration. If they lack it later, an operator has edited
/// them. The log takes no command during a rebuild, so the next save of the files then catches up.
pub(super) fn note_saved(cx: &mut Context<'_>) {
    let active = cx.configurations.active();
    let saved = cx.disk.pending_epochs();
    let is_new = Membership::is_reconfiguration(active.version) && active.version != saved.configuration;
    let has_other_voters = saved.voters.differ_from(active) && saved.voters.replaced_by(active).is_none();
    if (is_new || has_other_voters) && !cx.configurations.is_saving() && !cx.disk.is_rebuilding() {
        let configuration = is_new.then_some(active.version);
        let voters = cx.configurations.saved_voters().filter(|_| saved.voters.replaced_by(active).is_none());
        cx.disk.save_epochs(cx.common, EpochChange { configuration, voters, ..EpochChange::default() });
    }
}

/// Writes the active configuration to `/zookeeper/config`, as Apache does (`initConfigInZKDatabase`). Leaves the znode
/// unchanged if a transaction has already written the same text.
pub(super) fn write_config_znode(cx: &mut Context<'_>) {
    let active = cx.configurations.active();
    let (text, now) = (active.to_text(), cx.common.now().wall);
    let shown = cx.common.pipeline().view().znode(CONFIG_PATH);
    if shown.and_then(|znode| znode.data()) != Some(text.as_bytes()) {
        let has_watchers = cx.kept.is_some();
        cx.common.with_sink(|pipeline, sink| {
            let mut unwatched = Vec::new();
            pipeline.set_config(now, &text, active.version, if has_watchers { sink.changes } else { &mut unwatched });
        });
    }
}

/// Reconciles the znode `/zookeeper/config` with this server's configuration files. Call this after the tree has been
/// loaded or replaced.
///
/// If the znode holds a newer configuration than the files, this function records it as proposed ("last seen") but does
/// not activate it. In all cases, the function sets the znode to the active configuration, for clients to read.
pub(super) fn reconcile_with_data(cx: &mut Context<'_>, source: DataSource) {
    let newer = newer_in_data(cx, source);
    write_config_znode(cx);
    if let Some(newer) = newer {
        cx.configurations.set_last_seen(cx.common, cx.election, newer);
    }
}

/// Returns the configuration in the znode `/zookeeper/config` if it is newer than this server's configuration files.
/// That can happen if the files were lost, replaced or not writable. The log does not show whether the returned
/// configuration was committed, so the caller treats it as only proposed.
///
/// The files win if an operator has written them: they once had this configuration, or they have no version. They
/// also win if the addresses differ, because the data is then from another ensemble, whose servers this one must not
/// contact.
fn newer_in_data(cx: &Context<'_>, source: DataSource) -> Option<Arc<Membership>> {
    let newest = cx.configurations.newest();
    let recovered = parse(cx.common.pipeline().view().znode(CONFIG_PATH)?.data()?)?;
    if recovered.version <= newest.version || !Membership::is_reconfiguration(recovered.version) {
        return None;
    }
    let (members, version) = (recovered.to_text().replace('\n', " "), recovered.version);
    let is_edited = version <= cx.disk.epochs().configuration || newest.version == 0;
    if source == DataSource::Disk && (is_edited || newest.has_moved(cx.options.my_id(), &recovered)) {
        tracing::warn!(
            target: "ensemble",
            znode_members = %members,
            "the member list in the configuration files replaces the one in /zookeeper/config"
        );
        return None;
    }
    if !cx.is_reconfig_enabled() {
        tracing::warn!(
            target: "ensemble",
            znode_members = %members,
            "ignoring the newer configuration in /zookeeper/config, because reconfigEnabled is false"
        );
        return None;
    }
    // A leader that has sent this data also sends its configuration.
    if source == DataSource::Disk && !recovered.agrees_with(newest) {
        tracing::warn!(
            target: "ensemble",
            znode_members = %members,
            "the znode /zookeeper/config has a newer member list than the configuration files, so an election now \
             needs a quorum in both lists. To use only the list in the files, add the line `version={version:x}` to \
             zoo.cfg and restart"
        );
    }
    Some(cx.configurations.with_known_hosts(recovered))
}
