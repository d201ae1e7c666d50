use super::*;

/// A member's saved state.
#[derive(Clone)]
struct Data {
    lineage: Lineage,
    position: StateSummary,
    shown: Zxid,
}

const fn zxid(epoch: u32, counter: u32) -> Zxid {
    Zxid::new(Epoch(epoch), counter)
}

impl Data {
    /// Data without a lineage, as after an import from Apache.
    fn plain(current: u32, last: Zxid) -> Self {
        Self {
            lineage: Lineage::default(),
            position: StateSummary { current: Epoch(current), last },
            shown: Zxid::ZERO,
        }
    }

    fn empty() -> Self {
        Self::plain(0, Zxid::ZERO)
    }

    fn restored(hash: u64, end: Zxid) -> Self {
        let lineage = Lineage::beginning(HistoryId::UNKNOWN.after_restore(hash << 32, true), end);
        Self { lineage, shown: end, ..Self::plain(0, end) }
    }

    /// The data after one more epoch, with this id and this many records.
    fn then(&self, epoch: u32, id: u64, records: u32) -> Self {
        let last = if records > 0 { zxid(epoch, records) } else { self.position.last };
        let lineage = self.lineage.continued(self.position, Epoch(epoch), id << 8);
        Self { lineage, position: StateSummary { current: Epoch(epoch), last }, shown: self.shown }
    }

    fn showing(self, shown: Zxid) -> Self {
        Self { shown, ..self }
    }

    /// The lineage that a leader with this data sends.
    fn sent(&self) -> Lineage {
        self.lineage.up_to(self.position)
    }
}

fn apache(epoch: u32) -> Lineage {
    Lineage::unknown(zxid(epoch, u32::MAX))
}

#[test]
fn histories_with_ids() {
    use Relation::{Diverged, Outdated, Shared};
    let first = |records| Data::empty().then(1, 10, records);
    let leader = first(5).then(3, 30, 0).then(4, 40, 2);
    for (learner, expected, case) in [
        (Data::empty(), Shared, "empty"),
        (Data::empty().then(1, 99, 0), Shared, "a failed first leader"),
        (first(3).showing(zxid(1, 3)), Shared, "behind"),
        (first(9).showing(zxid(1, 5)), Shared, "an uncommitted tail"),
        (first(9).then(2, 20, 0), Shared, "an epoch that was never established"),
        (first(5).then(3, 30, 7), Shared, "only uncommitted records in an established epoch"),
        (leader.clone(), Shared, "in step"),
        (leader.then(5, 50, 1), Outdated, "a successor"),
        (first(9).showing(zxid(1, 6)), Diverged, "a committed tail"),
        (first(5).then(2, 20, 1), Diverged, "an established epoch is missing"),
        (first(5).then(3, 31, 1), Diverged, "the same epoch with another id"),
        (first(5).then(4, 41, 1), Diverged, "the leader's epoch with another id"),
        (first(5).then(5, 50, 0), Diverged, "a later epoch of another timeline"),
        (Data::empty().then(1, 11, 5), Diverged, "another ensemble"),
    ] {
        assert_eq!(learner.lineage.compare(learner.position, learner.shown, &leader.sent()), expected, "{case}");
    }
}

#[test]
fn histories_without_ids() {
    use Relation::{Diverged, Shared, Unknown, Unverified};
    let born_here = Data::empty().then(1, 10, 5).then(3, 30, 2).sent();
    let migrated = Data::plain(2, zxid(2, 5)).then(3, 30, 2).sent();
    let grown = Data::plain(0, zxid(0, 5)).then(1, 10, 0);
    for (learner, leaders, expected, case) in [
        (Data::plain(2, zxid(2, 9)), &migrated, Unknown, "an epoch of Apache"),
        (Data::plain(1, zxid(1, 9)), &migrated, Unknown, "before the lineage"),
        (Data::plain(2, zxid(2, 9)).showing(zxid(2, 6)), &migrated, Diverged, "a committed tail"),
        (Data::plain(3, zxid(3, 2)), &migrated, Unverified, "Apache has followed this leader"),
        (Data::plain(3, zxid(3, 3)), &migrated, Diverged, "more than the leader has proposed"),
        (Data::plain(4, zxid(2, 5)), &migrated, Diverged, "a later epoch"),
        (Data::plain(2, zxid(2, 1)), &born_here, Diverged, "an epoch that the leader never had"),
        (Data::plain(2, zxid(2, 0)), &born_here, Unknown, "a snapshot from a failed Apache leader"),
        (Data::plain(0, zxid(0, 1)).showing(zxid(0, 1)), &born_here, Diverged, "a standalone server, a new ensemble"),
        (Data::plain(0, zxid(0, 1)), &born_here, Unverified, "a standalone server without znodes"),
        (Data::empty().then(1, 10, 9), &migrated, Relation::Unlisted, "Apache has led since, or the leader is foreign"),
        (Data::plain(0, zxid(0, 5)), &grown.sent(), Unverified, "a standalone server, or its copy"),
        (grown.clone(), &grown.then(2, 20, 0).sent(), Shared, "a standalone server that has led"),
        (Data::plain(0, zxid(0, 5)), &apache(1), Unverified, "a standalone server, and Apache"),
        (Data::empty().then(2, 20, 9), &apache(2), Unknown, "Apache's epoch"),
        (Data::empty().then(2, 20, 9), &apache(1), Diverged, "Apache has started again"),
    ] {
        assert_eq!(learner.lineage.compare(learner.position, learner.shown, leaders), expected, "{case}");
    }
}

#[test]
fn restored_histories() {
    use Relation::{Diverged, Shared};
    let old = Data::plain(2, zxid(2, 9));
    let restored = Data::restored(1, zxid(5, 5));
    let origin = restored.lineage.origin().after_restore(1 << 32, true);
    let again = Data { lineage: Lineage::beginning(origin, zxid(5, 5)), ..restored.clone() };
    for (learner, leaders, expected, case) in [
        (&restored, restored.then(6, 60, 1).sent(), Shared, "the same file"),
        (&Data::restored(2, zxid(5, 5)), restored.then(6, 60, 1).sent(), Diverged, "another file"),
        (&restored, again.then(6, 60, 1).sent(), Shared, "the learner has missed a restore of its file"),
        (&again, restored.then(6, 60, 1).sent(), Diverged, "the leader is next to be restored again"),
        (&Data::plain(6, zxid(6, 1)), restored.then(6, 60, 1).sent(), Relation::Unverified, "back from Apache"),
        (&old, restored.then(6, 60, 0).sent(), Diverged, "only the leader is restored"),
        (&restored, Data::plain(6, zxid(6, 9)).then(7, 70, 0).sent(), Diverged, "only the learner is restored"),
        (&restored, apache(7), Diverged, "Apache cannot be restored"),
        (&restored.then(6, 60, 1), restored.then(6, 61, 3).sent(), Diverged, "the same file twice"),
    ] {
        assert_eq!(learner.lineage.compare(learner.position, learner.shown, &leaders), expected, "{case}");
    }
}

#[test]
fn a_leaders_lineage_is_right_wherever_a_synchronization_ends() {
    let first = |records| Data::empty().then(1, 10, records);
    let leader = first(5).then(2, 20, 4).then(4, 40, 0);
    for learner in [first(3), first(5), first(5).then(2, 20, 1), leader.clone()] {
        assert_eq!(leader.sent().up_to(learner.position), learner.sent());
        assert_eq!(learner.lineage.last_shared_epoch(learner.position, &leader.sent()), learner.position.current);
    }
    for learner in [first(5).then(3, 30, 0), first(5).then(2, 21, 0)] {
        assert_eq!(learner.lineage.last_shared_epoch(learner.position, &leader.sent()), Epoch(1));
    }
}

#[test]
fn a_long_lineage_keeps_its_origin_and_fits_into_a_block() {
    let data = (1..1000).fold(Data::empty(), |data, epoch| data.then(epoch, epoch.into(), 1));
    let mut bytes = Vec::new();
    data.lineage.encode(&mut bytes);
    assert!(bytes.len() < 4000);
    assert_eq!(Lineage::decode(&mut Reader::new(&bytes)), Some(data.lineage.clone()));
    assert!((0..bytes.len()).step_by(7).all(|len| Lineage::decode(&mut Reader::new(&bytes[..len])).is_none()));
    for (id, expected) in [(1, Relation::Unlisted), (2, Relation::Diverged)] {
        let learner = Data::empty().then(1, id, 1);
        assert_eq!(learner.lineage.compare(learner.position, learner.shown, &data.sent()), expected);
    }
}

#[test]
fn an_epoch_id_shows_whether_a_record_belongs_to_the_history() {
    let imported = Data::plain(2, zxid(2, 9)).then(3, 3, 5).then(5, 5, 1).lineage;
    let includes = |epoch, counter, id: u64| imported.includes(zxid(epoch, counter), id << 8 | 1);
    assert_eq!([includes(3, 5, 3), includes(5, 99, 5)], [Some(true); 2]);
    assert_eq!([includes(3, 6, 3), includes(4, 1, 4)], [Some(false); 2], "the original has gone on without this copy");
    assert_eq!([includes(1, 1, 1), includes(5, 1, 7), includes(6, 1, 6), imported.includes(zxid(2, 9), 0)], [None; 4]);
    let restored = Data::restored(1, zxid(9, 7)).then(10, 1, 0).lineage;
    assert_eq!([8, 9].map(|epoch| restored.includes(zxid(epoch, 7), restored.origin().0)), [Some(false), Some(true)]);
}
