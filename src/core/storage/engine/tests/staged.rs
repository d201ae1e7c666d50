//! The leader's snapshot is written while it arrives. Whatever happens to that file, the installation has the same result.

use super::*;
use crate::storage::compression::Packer;
use crate::storage::disk::BlockBuf;
use crate::storage::snapshot::SnapshotFrame;
use crate::storage::snapshot::format::{SnapshotValidator, SnapshotWriter};

const ZXID: Zxid = Zxid(20_000);
const LOG: u64 = 0xbeef;

/// The source of an installation that must use the staged frames.
struct Unread(SnapshotInfo);

impl SnapshotSource for Unread {
    fn info(&self) -> SnapshotInfo {
        self.0
    }

    fn fill(&mut self, _: &mut Vec<u8>, _: usize) -> u32 {
        panic!("the snapshot is encoded again")
    }
}

fn numbers(zxid: Zxid) -> Box<Numbers> {
    Box::new(Numbers { zxid, given: 0 })
}

/// What a learner gets of [`numbers`]. Every second frame is compressed if it is short.
fn arriving(zxid: Zxid, frame_len: usize) -> Vec<Staged> {
    let mut source = numbers(zxid);
    let info = source.info();
    let mut writer = SnapshotWriter::new(0, info);
    let mut validator = SnapshotValidator::new(zxid);
    let mut block = BlockBuf::zeroed(0);
    writer.header(&mut block);
    validator.frame(block.bytes()).unwrap();
    let mut all = vec![Staged::Header { log_id: LOG, info }];
    loop {
        let mut payload = Vec::new();
        match source.fill(&mut payload, frame_len) {
            0 => return all,
            count if all.len() % 2 == 0 && frame_len < 1 << 20 => {
                writer.compressed_frame(&payload, count, &mut Packer::default(), &mut block);
            }
            count => writer.records_frame(&payload, count, &mut block),
        }
        all.push(Staged::Records(SnapshotFrame::next(&mut validator, block.bytes().to_vec()).unwrap()));
    }
}

fn unloaded() -> Rig {
    let mut rig = Rig::new(options());
    rig.append(30);
    rig.settle();
    rig.core.handle(Command::Unload);
    rig
}

fn stage(rig: &mut Rig, parts: impl IntoIterator<Item = Staged>) {
    for part in parts {
        rig.core.handle(Command::Stage(part));
        rig.settle();
    }
}

fn has_staged_file(rig: &Rig) -> bool {
    rig.disk.files().into_keys().any(|name| name.ends_with(".install"))
}

fn install(rig: &mut Rig, source: Box<dyn SnapshotSource>, log_id: u64) {
    let zxid = source.info().zxid;
    rig.core.handle(Command::Install { source, log_id });
    rig.settle();
    assert_eq!(*rig.last_report(), Report::Installed { zxid });
    assert!(read_numbers(&rig.disk.crash_image(3), zxid).into_iter().eq(1..=zxid.0));
    assert_eq!(SnapshotReader::verify(&mut rig.disk, zxid), Ok(Some(log_id)));
    assert!(!has_staged_file(rig));
}

#[test]
fn staged_frames_are_installed_however_many_still_wait() {
    for written in 0..=arriving(ZXID, 20_000).len() {
        let mut rig = unloaded();
        let mut parts = arriving(ZXID, 20_000).into_iter();
        stage(&mut rig, parts.by_ref().take(written));
        parts.for_each(|part| rig.core.handle(Command::Stage(part)));
        install(&mut rig, Box::new(Unread(numbers(ZXID).info())), LOG);
    }
}

#[test]
fn frames_that_are_incomplete_or_of_another_snapshot_are_not_used() {
    for (zxid, lacking, log_id) in [(ZXID, 1, LOG), (Zxid(19_999), 0, LOG), (ZXID, 0, LOG + 1)] {
        let mut rig = unloaded();
        let mut parts = arriving(zxid, 20_000);
        parts.truncate(parts.len() - lacking);
        stage(&mut rig, parts);
        assert!(has_staged_file(&rig));
        install(&mut rig, numbers(ZXID), log_id);
    }
}

#[test]
fn a_second_transfer_replaces_the_first() {
    let mut rig = unloaded();
    stage(&mut rig, arriving(ZXID, 20_000).into_iter().take(4));
    stage(&mut rig, arriving(ZXID, 30_000));
    install(&mut rig, Box::new(Unread(numbers(ZXID).info())), LOG);
}

#[test]
fn a_failed_transfer_leaves_the_old_state_and_no_file() {
    let mut rig = unloaded();
    stage(&mut rig, arriving(ZXID, 20_000).into_iter().take(4));
    assert_eq!(rig.truncate(30), Report::Truncated { through: Zxid(30) });
    assert!(!has_staged_file(&rig));
    rig.check(30);
}

#[test]
fn a_full_disk_costs_only_the_staged_file() {
    for spare in [0, 5000, 50_000] {
        let mut rig = unloaded();
        rig.disk.set_capacity(Some(rig.disk.used() + spare));
        stage(&mut rig, arriving(ZXID, 20_000));
        assert!(!has_staged_file(&rig) && !rig.core.has_ended());
        rig.disk.set_capacity(None);
        install(&mut rig, numbers(ZXID), LOG);
    }
}

#[test]
fn frames_do_not_pile_up_behind_a_lagging_disk() {
    let mut rig = unloaded();
    let mut parts = arriving(Zxid(4_500_000), 1 << 20).into_iter();
    stage(&mut rig, parts.by_ref().take(2));
    parts.for_each(|part| rig.core.handle(Command::Stage(part)));
    rig.settle();
    assert!(!has_staged_file(&rig));
}
