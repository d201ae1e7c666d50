//! The table of starts.

use super::Standing::{AwaitsData, Saved, Vouched};
use super::Step::*;
use super::*;
use crate::ids::{Epoch, HistoryId, Zxid};
use crate::storage::apache::import_record::{Decision, FolderSummary};
use crate::storage::intent::Promise;
use crate::storage::timeline::Plan;
use crate::wire::trust::Trust;

fn comparison(decision: Decision) -> Box<Comparison> {
    let apache = FolderSummary { accepted: None, current: None, snapshot: Zxid(1), log_end: None, stamps: None };
    Box::new(Comparison {
        decision,
        apache,
        own: None,
        is_noted: false,
        is_outdated: false,
        is_guarded: false,
        lone_file: None,
    })
}

/// Plans the start that these words describe. A word without another meaning is a file in `zoo-1`.
fn plan_for(words: &str) -> Result<Vec<Step>, Refusal> {
    let mut survey = Survey { apache: Apache::Settled, epochs: Some(Epochs::default()), ..Survey::default() };
    let mut policy = Policy { role: Role::Standalone, members: None, may_start_empty: true, has_archive: false };
    let followed = Epochs { accepted: Epoch(2), current: Epoch(2), ..Epochs::default() };
    for word in words.split_whitespace() {
        match (word, &mut survey.apache) {
            ("member", _) => policy.role = Role::Member,
            ("only-voter", _) => policy.role = Role::OnlyVoter,
            ("no-autocreate", _) => policy.may_start_empty = false,
            ("archives", _) => policy.has_archive = true,
            ("archive-ahead", _) => survey.trace = Some(Trace::Archive),
            ("archive-level", _) => survey.trace = Some(Trace::None),
            ("guard", Apache::Found(comparison)) => comparison.is_guarded = true,
            ("guard", _) => survey.has_guard = true,
            ("empty", _) => survey.trace = Some(Trace::Guard),
            ("reset", _) => survey.orphaned_markers = vec!["marker".into()],
            ("initialize", _) => survey.has_initialize = true,
            ("nested", _) => survey.nested = Some("zoo-1/zoo-1".into()),
            ("followed", _) => survey.epochs = Some(followed.clone()),
            ("waited", _) => survey.epochs = Some(followed.clone().after_damage(Zxid(1))),
            ("diverged", _) => survey.epochs = Some(Epochs { trust: Trust::Diverged, ..followed.clone() }),
            ("restored", _) => survey.epochs = Some(followed.after_restore(HistoryId(1), Zxid(1))),
            ("promised", _) => survey.epochs = Some(Epochs { accepted: Epoch(2), ..Epochs::default() }),
            ("uncompared", apache) => *apache = Apache::Unknown,
            ("own-newer", apache) => *apache = Apache::Found(comparison(Decision::Own)),
            ("apache-newer", apache) => *apache = Apache::Found(comparison(Decision::Apache)),
            ("both-changed", apache) => *apache = Apache::Found(comparison(Decision::Unknown)),
            ("backup", apache) => *apache = Apache::Found(comparison(Decision::Backup)),
            ("used", Apache::Found(comparison)) => comparison.is_outdated = true,
            ("lone", Apache::Found(comparison)) => comparison.lone_file = Some("snapshot.0".to_owned()),
            _ if Intent::parse(word).is_some() => survey.intent = Intent::parse(word),
            _ if word.starts_with("log.") => survey.log_files.push(word.replace('N', "0000000000000001")),
            _ => survey.snapshot_files.push(word.replace('N', "0000000100000005")),
        }
    }
    plan(&survey, &policy)
}

#[test]
fn starts() {
    for (words, steps) in [
        ("", &[Load(Saved)][..]),
        ("snapshot.N has-log log.N", &[Load(Saved)]),
        ("member initialize", &[Load(Vouched)]),
        ("no-autocreate", &[Load(Saved)]),
        ("member no-autocreate initialize", &[Load(Vouched)]),
        ("member no-autocreate epochs.1", &[Load(Saved)]),
        ("member no-autocreate log.N", &[Load(Saved)]),
        ("promised log.N", &[Load(Saved)]),
        ("only-voter followed log.N", &[Load(Saved)]),
        ("followed log.N apache-newer", &[Import]),
        // Lost logs.
        ("member followed has-log", &[NoteLostLog, Load(Saved)]),
        ("member followed no-autocreate snapshot.N own-newer", &[KeepOwn, NoteLostLog, Load(Saved)]),
        ("member followed snapshot.N initialize", &[Load(Saved)]),
        ("member waited snapshot.N initialize", &[Load(Vouched)]),
        ("snapshot.N initialize", &[Load(Saved)]),
        ("has-log snapshot.N.install", &[Load(Saved)]),
        ("has-log log.N.damaged", &[Load(Saved)]),
        ("snapshot.N log.N.damaged epochs.pending", &[Load(Saved)]),
        // Unfinished operations.
        ("member discard nested has-log", &[Discard]),
        ("import.begun.7.0.8 snapshot.N", &[SetAside]),
        ("import.begun.7.0 apache-newer", &[Import]),
        ("import.begun.7.0 own-newer log.N", &[KeepOwn, EndIntent, Load(Saved)]),
        ("restore.staged.1.2 uncompared", &[InstallStaged]),
        ("restore.copied.1.2 uncompared", &[InstallStaged]),
        ("recover.done.1.2 snapshot.N log.N", &[EndIntent, Load(Saved)]),
        // Apache's folder.
        ("member no-autocreate uncompared", &[Compare]),
        ("archives apache-newer lone", &[Import]),
        ("member apache-newer used", &[Import]),
        // The guard.
        ("guard has-log log.N", &[Load(Saved)]),
        ("guard log.N", &[FindTrace]),
        ("guard initialize", &[Load(Vouched)]),
        ("member guard empty", &[Load(AwaitsData)]),
        ("reset", &[Load(Saved)]),
        ("member followed has-log reset", &[NoteLostLog, Load(Saved)]),
        // The archive.
        ("archives log.N", &[FindTrace]),
        ("archives archive-level", &[Load(Saved)]),
        ("archives has-log log.N", &[Load(Saved)]),
        ("archives initialize", &[Load(Vouched)]),
        ("member archives archive-ahead", &[Load(AwaitsData)]),
    ] {
        assert_eq!(plan_for(words).as_deref(), Ok(steps), "{words}");
    }
}

#[test]
fn refusals() {
    let begun = Stage::Begun(Plan { origin: HistoryId(1), log_id: 2 });
    for (words, refusal) in [
        ("member no-autocreate", Refusal::Empty),
        ("member no-autocreate .zoo-server.lock origin lost+found", Refusal::Empty),
        ("member no-autocreate log.N.gz snapshot.N.bak snapshot.N.tmp log.txt log.marker", Refusal::Empty),
        ("has-log", Refusal::LogLost),
        ("snapshot.N uncompared", Refusal::LogLost),
        ("snapshot.N restore.staged.1.2", Refusal::LogLost),
        ("snapshot.N log.N.damaged", Refusal::LogLost),
        ("snapshot.N snapshot.N.install", Refusal::LogLost),
        ("only-voter followed has-log", Refusal::LogLost),
        ("member snapshot.N", Refusal::LogLost),
        ("member diverged snapshot.N", Refusal::LogLost),
        ("followed log.N", Refusal::MemberData),
        ("followed log.N initialize own-newer", Refusal::MemberData),
        ("diverged log.N", Refusal::MemberData),
        ("waited log.N", Refusal::MemberData),
        ("restored snapshot.N log.N restore.done.1.2", Refusal::MemberData),
        ("nested initialize", Refusal::Nested("zoo-1/zoo-1".into())),
        ("discard", Refusal::StandaloneDiscard(Intent::Discard { joins: None })),
        ("restore.reading initialize", Refusal::Unfinished(Intent::Restore(Stage::Reading))),
        ("restore.begun.1.2", Refusal::Unfinished(Intent::Restore(begun))),
        ("member recover.begun.1.2", Refusal::Unfinished(Intent::Recover(begun))),
        ("apache-newer used", Refusal::OwnLost),
        ("member apache-newer used lone", Refusal::OwnLost),
        ("member apache-newer guard", Refusal::OwnLost),
        ("guard empty", Refusal::EmptyBesideGuard),
        ("only-voter guard empty", Refusal::EmptyBesideGuard),
        ("log.N reset", Refusal::Reset(vec!["marker".into()])),
        ("has-log log.N reset", Refusal::Reset(vec!["marker".into()])),
        ("member snapshot.N log.N reset initialize", Refusal::Reset(vec!["marker".into()])),
        ("both-changed", Refusal::Diverged(comparison(Decision::Unknown))),
        ("member backup", Refusal::UnseenBackup(comparison(Decision::Backup))),
        ("archives archive-ahead", Refusal::EmptyBesideArchive),
        ("only-voter archives archive-ahead", Refusal::EmptyBesideArchive),
    ] {
        assert_eq!(plan_for(words), Err(refusal), "{words}");
    }
}

#[test]
fn only_a_member_or_the_operator_goes_on_after_a_loss() {
    let loss = Loss::Known { last: Zxid(3), known: Zxid(5) };
    let plan_after = |role, has_initialize| {
        let loaded = Loaded { standing: Saved, is_repeated: false, finding: loaded::Finding::Lacking(loss) };
        let survey = Survey { loaded: Some(loaded), has_initialize, ..Survey::default() };
        plan(&survey, &Policy { role, members: None, may_start_empty: true, has_archive: false })
    };
    assert_eq!(plan_after(Role::Member, false), Ok(vec![NoteLoss(loss), Serve(Saved)]));
    for role in [Role::Standalone, Role::OnlyVoter] {
        assert_eq!(plan_after(role, false), Err(Refusal::Loss(loss)));
        assert_eq!(plan_after(role, true), Ok(vec![Serve(Saved)]));
    }
}

#[test]
fn a_discard_outranks_all_work_and_work_outranks_what_is_done() {
    let import = Intent::Import { replaces: None, promise: Promise::default() }.name();
    let names = ["restore.done.1.2", &import, "restore.reading", "restore.begun.1.2", "discard", "discard.begun.1"];
    assert!(names.map(|name| Intent::parse(name).expect("a record").rank()).is_sorted_by(|one, next| one < next));
}

/// Each list has the alternatives for one fact.
const FACTS: [&[&str]; 10] = [
    &["", "member", "only-voter"],
    &["", "no-autocreate"],
    &["", "archives", "archives archive-ahead", "archives archive-level"],
    &["", "followed", "waited", "diverged", "restored", "promised"],
    &[
        "",
        "uncompared",
        "own-newer",
        "apache-newer",
        "apache-newer used",
        "apache-newer used lone",
        "both-changed",
        "backup",
    ],
    &["", "guard", "guard empty"],
    &["", "reset", "nested"],
    &["", "initialize"],
    &["", "discard", "import.begun.7.0", "restore.staged.1.2", "restore.reading"],
    &["", "log.N", "has-log", "snapshot.N", "snapshot.N has-log log.N", "has-log log.N.damaged"],
];

/// For each outcome, the record has the number of combinations that lead to it, and a checksum of them.
#[test]
fn every_combination_of_facts_has_its_recorded_outcome() {
    let mut outcomes = std::collections::BTreeMap::<String, (u32, crc32fast::Hasher)>::new();
    for number in 0..FACTS.iter().map(|alternatives| alternatives.len()).product() {
        let choose = |rest: &mut usize, alternatives: &&[&'static str]| {
            let chosen = alternatives[*rest % alternatives.len()];
            *rest /= alternatives.len();
            Some(chosen)
        };
        let words = FACTS.iter().scan(number, choose).collect::<Vec<_>>().join(" ");
        let outcome = plan_for(&words).map_or_else(|refusal| refusal.to_string(), |steps| format!("{steps:?}"));
        let (count, sum) = outcomes.entry(outcome).or_default();
        *count += 1;
        sum.update(words.as_bytes());
    }
    let line = |(outcome, (count, sum)): (String, (u32, crc32fast::Hasher))| {
        format!("{count:6} {:08x} {outcome}\n", sum.finalize())
    };
    let record: String = outcomes.into_iter().map(line).collect();
    assert!(record == include_str!("outcomes.txt"), "if this change is meant, outcomes.txt becomes:\n{record}");
}
