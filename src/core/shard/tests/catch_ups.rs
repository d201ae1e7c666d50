//! Tests how the catch-ups of persistent watches take turns with other long reads, and with live events.

use super::long_reads::{body, sliced};
use super::*;
use crate::tree::RecentChanges;
use crate::wire::request::SetWatchesRequest;
use crate::wire::txn::{CreateKind, Txn};

impl Rig {
    /// The recent changes have created many children of `/a`.
    fn with_recent_changes(clients: usize) -> Self {
        let mut rig = Self::new(clients, sliced());
        rig.tree.set_recent_changes(RecentChanges::new(1 << 20, Zxid::ZERO));
        rig.create("/a", CreateKind::Persistent);
        (0..200).for_each(|child| rig.create(&format!("/a/{child}"), CreateKind::Persistent));
        rig
    }

    fn restore_recursive_watch(&mut self, client: usize) {
        self.restore_recursive_watch_at(client, Zxid::ZERO);
    }

    fn restore_recursive_watch_at(&mut self, client: usize, relative_zxid: Zxid) {
        let request = SetWatchesRequest {
            relative_zxid,
            data: vec![],
            exist: vec![],
            child: vec![],
            persistent: vec![],
            persistent_recursive: vec!["/a".into()],
        };
        let mut body = Vec::new();
        request.encode(&mut body);
        self.send(client, OpCode::SET_WATCHES2, &body);
    }
}

#[test]
fn a_list_does_not_wait_for_a_herd_of_catch_ups() {
    let mut rig = Rig::with_recent_changes(21);
    (0..20).for_each(|client| rig.restore_recursive_watch(client));
    rig.send(20, OpCode::GET_CHILDREN, &body("/a", &[]));
    while rig.frames(20).is_empty() {
        rig.turn(Shard::run_deferred);
    }
    let earlier = rig.answered().len();
    assert!(earlier <= 2, "{earlier} catch-ups were ahead of the list");
    rig.finish();
    assert_eq!(earlier + rig.answered().len(), 20);
}

#[test]
fn a_listener_whose_znodes_are_unchanged_does_not_search_all_recent_changes() {
    let turns_and_events = |deletes: bool| {
        let mut rig = Rig::with_recent_changes(1);
        let seen = rig.tree.view().zxid();
        if deletes {
            rig.commit(OpCode::DELETE, &Txn::Delete { path: "/a/7".into() });
        }
        (0..2000).for_each(|other| rig.create(&format!("/other{other}"), CreateKind::Persistent));
        rig.restore_recursive_watch_at(0, seen);
        let (mut turns, mut frames) = (0, Vec::new());
        while frames.is_empty() {
            rig.turn(Shard::run_deferred);
            (turns, frames) = (turns + 1, rig.frames(0));
        }
        (turns, frames.len() - 1)
    };
    let (idle, changed) = (turns_and_events(false), turns_and_events(true));
    assert!(idle.0 * 5 < changed.0 && (idle.1, changed.1) == (0, 1), "{idle:?}, {changed:?}");
}

#[test]
fn live_events_wait_behind_the_catch_up_of_a_login() {
    let mut rig = Rig::with_recent_changes(1);
    rig.restore_recursive_watch(0);
    rig.finish();
    assert_eq!(rig.frames(0).len(), 202);
    rig.send(0, OpCode::SASL, &[0; 4]);
    let id = rig.clients[0].0;
    rig.turn(|shard| shard.finish_login(id, Login::Proved { id: "alice".into(), token: None }));
    assert_eq!(rig.frames(0).len(), 1);
    rig.create("/a/live", CreateKind::Persistent);
    assert!(rig.frames(0).is_empty());
    rig.finish();
    assert_eq!(rig.frames(0).len(), 1);
}
