//! Simulates a power failure after every disk operation of an import or export. After each failure, the server must
//! start with the complete state. `rerun` interrupts the start itself, and repeats every command.

mod decisions;
mod discard;
mod guard;
mod rerun;
mod site;
mod starts;
mod timeline;
mod trace;

use site::{Apache, Site, State, small_segments};
use zoo_core::ids::{Epoch, Zxid};
use zoo_core::storage::apache::folder;
use zoo_core::storage::apache::import::{Import, epochs_of, install};
use zoo_core::storage::apache::import_record::{self, Decision, FolderSummary, OwnEnd};
use zoo_core::storage::epochs::Epochs;
use zoo_core::storage::sim_disk::SimDisk;
use zoo_core::storage::{StorageError, recovery};
use zoo_core::wire::trust::Trust;

use crate::skip::skip;

fn figure(name: &str, cuts: usize) {
    assert!(cuts > 10, "{name}: only {cuts} power cuts");
    println!("{name}: the whole state survived each of {cuts} power cuts");
}

fn after_each_cut(name: &str, site: &Site, words: &str, check: impl Fn()) {
    let images = match trace::power_cuts(site.command(words)) {
        Ok(images) => images,
        Err(error) => return skip(&format!("ptrace ({error})")),
    };
    for image in &images {
        println!("{:?}", image.keys());
        site.restore(image);
        check();
    }
    figure(name, images.len());
}

#[test]
fn first_start() {
    let apache = Apache::through(6);
    assert_eq!(Site::standalone("log").put(&apache).start(), apache.state);
}

#[test]
fn second_takeover() {
    let (site, later) = (Site::standalone("data"), Apache::through(8));
    site.put(&Apache::through(6)).ok("run").put(&later);
    assert_eq!(site.start(), later.state);
}

#[test]
fn second_takeover_keeps_a_members_vote_and_accepted_epoch() {
    let (site, later) = (Site::member("log"), Apache::through(8).with_epochs(3, 3));
    site.put(&Apache::through(6).with_epochs(9, 2)).ok("run").put(&later);
    assert_eq!(site.start(), later.state.with_epochs(9, 3, false));
}

#[test]
fn export_keeps_both_the_old_and_the_new_data() {
    let (site, apache) = (Site::standalone("log"), Apache::through(6));
    let old = site.put(&apache).ok("import").folders("version-2");
    after_each_cut("export", &site, "export", || {
        assert_eq!(site.start(), apache.state);
        let kept = site.ok("export").folders("version-2.until-");
        assert!(old.iter().all(|files| kept.contains(files)), "the old version-2 is lost");
    });
}

/// The simulated disk loses, reorders and tears writes that were not synced.
#[test]
fn torn_writes_leave_all_data_or_none() {
    const IMAGES_PER_OPERATION: u64 = 4;
    let Apache { files, state } = Apache::through(6).with_epochs(4, 3);
    let source = SimDisk::with_files(files);
    let apache = FolderSummary::of(&mut source.clone(), &mut source.clone()).expect("valid").expect("data");
    let import = |disk: &mut SimDisk, log_ids| -> Result<(), StorageError> {
        let found = folder::read(&mut source.clone(), &mut source.clone(), &folder::Options::default(), &mut |_| {});
        let import = Import {
            found: found.expect("valid").expect("data"),
            epochs: Some(epochs_of(&apache, state.zxid)?),
            apache,
        };
        let empty = recovery::recover(disk, &recovery::Options::default(), &mut |_| {})?;
        install(disk, import, &empty.log, small_segments().core, log_ids, &mut || {})
    };
    for seed in 0.. {
        let mut disk = SimDisk::new(seed);
        disk.cut_power_after(seed / IMAGES_PER_OPERATION);
        let is_done = import(&mut disk, [1, 2]).is_ok();
        assert!(is_done || disk.is_cut(), "seed {seed}");
        let mut disk = disk.crash_image(seed);
        let origin = import_record::read(&mut disk).expect("readable");
        let State { zxid, epochs: (accepted, current, in_doubt), .. } = State::of(&mut disk);
        if origin.is_none() && zxid == Zxid::ZERO {
            // The operator might now remove `version-2`. The member must then vote as an empty one.
            assert_eq!(current, 0, "seed {seed}");
            import(&mut disk, [3, 4]).expect("the next start repeats the import");
        } else if origin.is_none() {
            let trust = if in_doubt { Trust::Recovering } else { Trust::Complete };
            let epochs = Epochs { accepted: Epoch(accepted), current: Epoch(current), trust, ..Epochs::default() };
            let own = OwnEnd { zxid, epochs, time_ms: None };
            assert_eq!(import_record::decide(&apache, None, Some(&own), true), Decision::Own, "seed {seed}");
            import_record::keep_own(&mut disk, apache, &own, true, false).expect("the next start finishes the import");
        }
        assert_eq!(State::of(&mut disk), state, "seed {seed}");
        if is_done {
            assert_eq!(origin.map(|origin| origin.apache), Some(apache));
            return figure("simulated disk", seed as usize);
        }
    }
}
