//! Tests that the log core and the programs that copy its files do each other no harm.

use super::lost::member_with;
use super::*;

fn go_on(rig: &mut Rig) {
    for _ in 0..40 {
        rig.append(1);
        rig.core.handle(Command::Tick);
        rig.settle();
    }
}

#[test]
fn a_new_modification_time_alone_is_no_damage() {
    let mut rig = member_with(options());
    rig.disk.files().keys().for_each(|name| rig.disk.damage(name, |_| {}));
    rig.reports.clear();
    go_on(&mut rig);
    assert_eq!(rig.reports.iter().find(|report| matches!(report, Report::Files(_) | Report::Scrub(_))), None);
    rig.check(rig.next - 1);
}

#[test]
fn no_file_with_a_second_name_changes() {
    for (is_restarted, force_sync) in [(false, true), (true, true), (false, false), (true, false)] {
        let options = Options { force_sync, snapshots_retained: 0, ..options() };
        let mut rig = member_with(options.clone());
        rig.disk.files().keys().for_each(|name| rig.disk.link(name, &format!("backup of {name}")));
        let backup =
            |rig: &Rig| rig.disk.files().into_iter().filter(|(name, _)| name.starts_with("backup")).collect::<Vec<_>>();
        let before = backup(&rig);
        if is_restarted {
            rig = Rig::over(rig.disk, options);
        } else {
            rig.core.handle(Command::Tick);
            rig.settle();
        }
        rig.core.handle(Command::SaveEpochs(EpochChange { accepted: Some(Epoch(9)), ..EpochChange::default() }));
        go_on(&mut rig);
        let changed = backup(&rig).into_iter().filter(|file| !before.contains(file)).map(|(name, _)| name);
        assert_eq!(changed.collect::<Vec<_>>(), [""; 0], "{is_restarted} {force_sync}");
        rig.check(rig.next - 1);
    }
}
