//! Tests which batches wake a shard, and what it tells its host to expect.

use super::*;
use crate::outlook::{CROWD_MIN, Outlook};
use crate::tree::{Change, Tables};
use crate::watch::{WatchKind, Watcher};
use crate::wire::watch_event::EventType;

impl Rig {
    fn is_woken_by(&mut self, paths: &[&str]) -> bool {
        let change = |path: &&str| Change {
            event: EventType::NodeDataChanged,
            path: (*path).into(),
            zxid: Zxid(1),
            acl: None,
            tables: Tables::Data,
            data_len: 0,
            ended_session: SessionId::NONE,
        };
        let changes = paths.iter().map(change).collect();
        let sub_batch = SubBatch {
            version: self.tree.create_version(),
            changes,
            replaced_acls: Vec::new(),
            replies: Vec::new(),
            frames: Vec::new(),
        };
        self.shard.shared.must_wake(0, &Published { sub_batches: vec![sub_batch], decided: Instant(0) })
    }
}

#[test]
fn only_a_batch_that_may_fire_a_watch_wakes_a_shard() {
    let mut rig = Rig::new(1, Options::default());
    assert!(!rig.shard.widens_attention() && !rig.is_woken_by(&["/a"]));
    for path in ["/a", "/b"] {
        rig.shard.watches.add(path, WatchKind::Data, Watcher(0));
        assert!(rig.shard.widens_attention(), "a batch for that path may be in the inbox");
        assert!(!rig.shard.widens_attention());
    }
    assert!(rig.is_woken_by(&["/c", "/a"]));
    assert!(!rig.is_woken_by(&["/c", "/a/child"]));
    assert!(rig.is_woken_by(&["/c"; 100]), "the replica does not look at so many");
    rig.shard.watches.add("/a", WatchKind::PersistentRecursive, Watcher(0));
    assert!(rig.shard.widens_attention() && rig.is_woken_by(&["/a/child"]) && !rig.is_woken_by(&["/c"]));
}

#[test]
fn every_batch_wakes_a_shard_that_is_behind() {
    let mut rig = Rig::new(1, Options::default());
    rig.shard.shared.announce(Zxid(1));
    rig.request(0, OpCode::EXISTS, 1);
    assert!(rig.shard.widens_attention() && rig.is_woken_by(&[]));
}

#[test]
fn input_gathers_only_for_a_crowd_that_does_not_read() {
    let mut rig = Rig::new(2, Options { share_bytes: 1 << 20, ..Options::default() });
    assert_eq!(rig.shard.outlook(), Outlook::Request);
    rig.request(0, OpCode::SET_DATA, 0);
    assert_eq!(rig.shard.outlook(), Outlook::Commit);
    (1..CROWD_MIN).for_each(|_| rig.request(0, OpCode::SET_DATA, 0));
    assert_eq!(rig.shard.outlook(), Outlook::URGENT_CROWD);
    (0..300).for_each(|_| rig.request(0, OpCode::SET_DATA, 0));
    rig.request(1, OpCode::PING, 0);
    assert!(matches!(rig.shard.outlook(), Outlook::Crowd { gathering } if !gathering.is_zero()));
    rig.request(1, OpCode::EXISTS, 1);
    assert_eq!(rig.shard.outlook(), Outlook::URGENT_CROWD);
    (0..300 + CROWD_MIN).for_each(|_| rig.reply(0, ReplyKind::Answer(0..20)));
    assert_eq!(rig.shard.outlook(), Outlook::Request);
}
