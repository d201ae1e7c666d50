use std::collections::BTreeMap;

use super::*;
use crate::ids::{Epoch, HistoryId, SessionId, Zxid};
use crate::lineage::Lineage;
use crate::random::Random;
use crate::storage::apache::export::write_restorable_snapshot;
use crate::storage::epochs::{self, Epochs};
use crate::storage::recovery::{self, Recovered};
use crate::storage::sim_disk::SimDisk;
use crate::storage::{DurableTree, DurableTreeOptions, StorageError};
use crate::time::WallTime;
use crate::tree::{self, Loader, StatPersisted, Tree};
use crate::wire::acl::{Acl, AclList, Id, Perms};
use crate::wire::session_key::{KeyChange, KeyStage, SessionKey};
use crate::wire::trust::Trust;

const LIMITS: Limits = Limits { request_bytes_max: 1000, session_timeout_max_ms: 40_000 };
const LAST: Zxid = Zxid::new(Epoch(7), 9);
const KEY: SessionKey = SessionKey { secret: [7; 16], generation: 5, stage: KeyStage::InUse, earlier: None };

/// A session id with the generation of a key.
const fn keyed(generation: i64) -> SessionId {
    SessionId(1 << 56 | 1 << 54 | generation << 48)
}

/// A znode of a crafted tree.
#[derive(Clone)]
struct Entry {
    path: String,
    data: Vec<u8>,
    acl: AclList<'static>,
    stat: StatPersisted,
}

fn entry(path: &str) -> Entry {
    Entry { path: path.to_owned(), data: Vec::new(), acl: AclList::OPEN, stat: StatPersisted::default() }
}

fn owned(path: &str, owner: SessionId) -> Entry {
    Entry { stat: StatPersisted { ephemeral_owner: owner.0, ..StatPersisted::default() }, ..entry(path) }
}

fn with_acl(scheme: &'static str, id: String) -> Entry {
    Entry { acl: AclList::from_entries([Acl { perms: Perms::ALL, id: Id::new(scheme, id) }].iter()), ..entry("/a") }
}

fn tree_with(hash_seed: u64, entries: &[Entry]) -> Tree {
    let mut loader = Loader::new(tree::Options { hash_seed, ..tree::Options::default() });
    let mut part = loader.part();
    for Entry { path, data, acl, stat } in [entry("/"), entry("/zookeeper")].iter().chain(entries) {
        part.add(path, Some(data), loader.insert_acl(acl), *stat);
    }
    loader.insert_part(part).expect("known ACLs");
    loader.finish_load(LAST).expect("a tree")
}

fn state_with(entries: &[Entry], sessions: &[(SessionId, i32)]) -> Result<State, Invalid> {
    State::new(tree_with(1, entries), sessions.iter().copied().collect(), Epoch(0), LIMITS)
}

fn with_mzxid(mzxid: Zxid) -> Entry {
    Entry { stat: StatPersisted { mzxid, ..StatPersisted::default() }, ..entry("/a") }
}

#[test]
fn a_state_that_would_harm_a_server_is_invalid() {
    for (entry, words) in [
        (owned("/zookeeper/quota", keyed(0)), "/zookeeper/quota is not persistent"),
        (with_mzxid(Zxid::MAX), "too high"),
        (Entry { acl: KEY.to_list(), ..entry(&format!("/{}", "a".repeat(1000))) }, "session key"),
    ] {
        let error = state_with(&[entry], &[]).err().unwrap_or_else(|| panic!("valid: {words}")).to_string();
        assert!(error.contains(words) && error.len() < 400, "{words}: {error}");
    }
    assert!(State::new(tree_with(1, &[]), BTreeMap::new(), Epoch(EPOCH_MAX.0 + 1), LIMITS).is_err());
}

#[test]
fn whatever_a_server_serves_is_valid() {
    let ttl = SessionId(0xff << 56 | 1000);
    for entries in [
        vec![entry("/a\0"), entry("/..")],
        vec![Entry { data: vec![0; 5000], ..entry("/a") }],
        vec![owned("/a", ttl), entry("/a/b")],
        vec![with_mzxid(Zxid(-1))],
        vec![with_mzxid(Zxid::new(Epoch(1_800_000_000), 1))],
        vec![with_acl("digest", "a".repeat(5000))],
        vec![with_acl("auth", String::new())],
        vec![with_acl("world", "me".to_owned())],
        vec![with_acl("provider", "of Apache's".to_owned())],
        vec![Entry { acl: AclList::from_entries([].iter()), ..entry("/a") }],
    ] {
        let state = state_with(&entries, &[]).expect("valid");
        for Entry { path, data, acl, stat } in &entries {
            let znode = state.view().znode(path).expect("kept");
            let kept = (znode.data(), &state.view().acl(znode.acl_id()).list, znode.persisted());
            assert_eq!(kept, (Some(&data[..]), acl, *stat), "{path}");
        }
        assert_eq!(state.disabled_ttls(), usize::from(entries[0].stat.ephemeral_owner == ttl.0));
    }
}

#[test]
fn only_sessions_that_a_server_can_end_are_kept() {
    let long = format!("/{}", "a".repeat(1000));
    let entries = [owned("/kept", keyed(0)), owned("/lost", keyed(1)), entry("/lost/child"), owned(&long, keyed(2))];
    let sessions = [(keyed(0), i32::MAX), (keyed(2), 4000), (keyed(3), -1), (SessionId::NONE, 4000)];
    let state = state_with(&entries, &sessions).expect("valid");
    assert_eq!(entries.map(|entry| state.view().znode(&entry.path).is_some()), [true, false, false, false]);
    assert_eq!(state.sessions, BTreeMap::from([(keyed(0), 40_000)]));
}

#[test]
fn the_origin_depends_on_the_state_alone() {
    let origin = |seed, entries: &[Entry], sessions: &[(SessionId, i32)], known| {
        let state = State::new(tree_with(seed, entries), sessions.iter().copied().collect(), Epoch(known), LIMITS);
        state.expect("valid").origin()
    };
    let first = origin(1, &[entry("/a"), entry("/b")], &[], 7);
    assert!(first.is_restored() && first == origin(2, &[entry("/b"), entry("/a")], &[], 3));
    for other in [
        origin(1, &[entry("/a")], &[], 7),
        origin(1, &[Entry { data: vec![1], ..entry("/a") }, entry("/b")], &[], 7),
        origin(1, &[with_acl("ip", "::1".to_owned()), entry("/b")], &[], 7),
        origin(1, &[entry("/a"), entry("/b")], &[(keyed(0), 4000)], 7),
        origin(1, &[entry("/a"), entry("/b")], &[], 8),
    ] {
        assert_ne!(other.first_zxid(Epoch(7)), first.first_zxid(Epoch(7)));
    }
}

#[test]
fn a_session_ends_rather_than_get_a_computable_password() {
    let restored = |key| {
        let mut tree = tree_with(1, &[owned("/old", keyed(5)), owned("/new", keyed(6))]);
        tree.change_session_key(KeyChange::Set(key));
        let state = State::new(tree, BTreeMap::from([(keyed(5), 4000), (keyed(6), 4000)]), Epoch(0), LIMITS);
        let State { tree, sessions, .. } = state.expect("valid");
        (tree.view().session_key().expect("a key"), sessions.len(), tree.view().ephemeral_count())
    };
    let inherited = SessionKey::inherited(Some(KEY));
    assert_eq!([restored(KEY), restored(inherited)], [(inherited, 2, 2); 2]);
    let renewed = SessionKey { secret: [8; 16], generation: 6, ..inherited };
    assert_eq!(restored(renewed), (SessionKey::inherited(Some(renewed)), 1, 1));
}

/// Changes bytes of a file, and makes its checksums right again.
#[test]
fn no_file_causes_a_panic() {
    let entries = [owned("/e", keyed(5)), with_acl("ip", "10.0.0.0/8".to_owned()), entry("/a/b")];
    let quota =
        ["", "/a", "/a/zookeeper_limits", "/a/zookeeper_stats"].map(|it| entry(&format!("/zookeeper/quota{it}")));
    let mut tree = tree_with(1, &[&entries[..], &quota].concat());
    let mut file = Vec::new();
    write_restorable_snapshot(&mut file, tree.create_version(), vec![(keyed(5), 4000)]).expect("written");
    let summary = FileSummary::read(&mut &file[..]).expect("valid");
    assert_eq!((summary.zxid, summary.znodes), (LAST, 9));
    let body_len = file.windows(5).position(|end| end == b"\0\0\0\x01/").expect("the end of the znodes") + 5;
    let (mut random, mut valid) = (Random::new(1), 0);
    for _ in 0..2000 {
        let mut bytes = file[..body_len].to_vec();
        for _ in 0..=random.index(3) {
            bytes[random.index(body_len)] = [0, 1, b'/', b'.', 0x7f, 0x80, 0xff][random.index(7)];
        }
        bytes.extend(u64::from(simd_adler32::adler32(&&bytes[..])).to_be_bytes());
        bytes.extend(b"\0\0\0\x01/");
        let (summary, state) =
            (FileSummary::read(&mut &bytes[..]), read_file(&mut &bytes[..], *tree.options(), LIMITS));
        assert!(summary.is_ok() || state.is_err());
        valid += usize::from(state.is_ok());
    }
    assert!((200..1800).contains(&valid), "{valid} files were valid");
}

fn options() -> DurableTreeOptions {
    let mut options = DurableTreeOptions::new(0x5eed);
    (options.core.segment_len, options.core.record_len_max) = (1 << 20, 64 << 10);
    options
}

fn recovered(disk: &mut SimDisk, is_member: bool) -> Recovered {
    let how = recovery::Options { is_member, threads: 0, ..recovery::Options::default() };
    recovery::recover(disk, &how, &mut |_| {}).expect("a valid folder")
}

/// What every caller does, also after a crash.
fn restore(disk: &mut SimDisk, found: Recovered, plan: Plan, is_member: bool) -> Result<Zxid, StorageError> {
    let old = Replaced { log: found.log, epochs: is_member.then_some(found.epochs) };
    if let Some(zxid) = resume(disk, plan, &old)? {
        return Ok(zxid);
    }
    let state = state_with(&[entry("/restored")], &[]).expect("valid");
    match install(disk, state, plan, &old, (options().core, 3), &mut || {})? {
        Outcome::Installed(zxid) => Ok(zxid),
        Outcome::NoSpace(error) => Err(error.into()),
    }
}

/// The simulated disk loses, reorders and tears writes that were not synced.
#[test]
fn a_power_cut_leaves_the_old_state_or_the_new_one_and_a_retry_completes_the_work() {
    const PROMISED: Epoch = Epoch(9000);
    let plan = Plan { origin: HistoryId::UNKNOWN.after_restore(1 << 30, false), log_id: 77 };
    let first = plan.origin.first_zxid(LAST.epoch());
    let mut used = SimDisk::new(1);
    let mut storage = DurableTree::over(Box::new(used.clone()), options(), Box::new(|| WallTime(1))).expect("opened");
    storage.create("/old", b"", 0).expect("created");
    storage.close().expect("closed");
    let before = Epochs { accepted: PROMISED, trust: Trust::Diverged, ..Epochs::default() };
    epochs::save(&mut used, before.into()).expect("saved");
    for (disk, is_member, accepted) in
        [(&used, true, PROMISED), (&SimDisk::new(1), true, first.epoch()), (&used, false, first.epoch())]
    {
        for operations in 0.. {
            let mut disk = disk.crash_image(operations);
            let found = recovered(&mut disk, is_member);
            let old = found.tree.view().zxid();
            disk.cut_power_after(operations);
            let is_done = restore(&mut disk, found, plan, is_member).is_ok();
            assert!(is_done || disk.is_cut(), "{operations}");
            let mut disk = disk.crash_image(operations);
            let found = recovered(&mut disk, is_member);
            assert!([old, first].contains(&found.tree.view().zxid()), "{operations}");
            if !is_done {
                assert_eq!(restore(&mut disk, found, plan, is_member), Ok(first), "{operations}");
            }
            let Recovered { tree, epochs, .. } = recovered(&mut disk, is_member);
            assert!(tree.view().znode("/restored").is_some() && tree.view().znode("/old").is_none(), "{operations}");
            let lineage = Lineage::beginning(plan.origin, first);
            assert!(
                !is_member || epochs == Epochs { accepted, committed: first, lineage, ..Epochs::default() },
                "{epochs:?}"
            );
            if is_done {
                assert!(operations > 10, "only {operations} power cuts");
                break;
            }
        }
    }
}

#[test]
fn a_standalone_server_continues_above_its_own_zxids() {
    let mut disk = SimDisk::new(1);
    let [one, two] = [1, 2].map(|log_id| {
        let (plan, found) =
            (Plan { origin: HistoryId::UNKNOWN.after_restore(0, false), log_id }, recovered(&mut disk, false));
        restore(&mut disk, found, plan, false).expect("restored")
    });
    assert!(LAST.epoch() < one.epoch() && one.epoch() < two.epoch(), "{one} {two}");
}
