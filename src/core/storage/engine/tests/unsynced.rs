//! Tests which holes before the last segment recovery takes for the result of a power failure.

use super::*;
use crate::storage::log::marker::MARKER_NAME;

/// Fills one segment and begins a second. The last frame of the first is lost. `keep` names the evidence that stays.
fn end_after_hole(force_sync: bool, keep: &[&str]) -> Result<i64, StorageError> {
    let mut rig = Rig::new(Options { force_sync, ..options() });
    for _ in 0..20 {
        rig.append(1);
        rig.settle();
    }
    rig.core.handle(Command::Close);
    rig.settle();
    let mut files = rig.disk.files();
    files.retain(|name, _| [segment_name(1), segment_name(2)].contains(name) || keep.contains(&name.as_str()));
    let first = files.get_mut(&segment_name(1)).expect("it is in use");
    let last_frame = first.len() - BLOCK_LEN;
    first[last_frame..].fill(0);
    tail_of(&SimDisk::with_files(files), Zxid::ZERO).map(|(tail, _)| tail.end.zxid.0)
}

#[test]
fn a_hole_ends_the_log_only_if_no_sync_can_have_covered_it() {
    assert_eq!(end_after_hole(false, &[]), Ok(14));
    end_after_hole(true, &[]).expect_err("each frame was synced");
    end_after_hole(false, &[MARKER_NAME]).expect_err("the marker is beyond the hole");
    end_after_hole(false, &[&segment_name(3)]).expect_err("the next segment is created only after the sync");
}
