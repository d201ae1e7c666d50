//! `zoo-server log dump|verify`: prints the log, or checks that a server could recover from it.

use std::fmt;
use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use serde::Serialize;
use serde_json::{Value, json};
use zoo_core::ids::Zxid;
use zoo_core::storage::dump::{self, LogItem};
use zoo_core::storage::log::LogIndex;
use zoo_core::storage::startup::{HAS_LOG, Import, Refusal, Role, Standing, Survey};
use zoo_core::storage::{StorageError, apache, recovery};
use zoo_core::wire::txn::TxnRecord;
use zoo_runtime::os::fs::live_folder::LiveFolder;
use zoo_runtime::os::fs::read_only::ReadOnlyFolder;

use super::advice::SEPARATE_COPIES;
use super::args::{InspectArgs, LogCommand, LogDumpArgs};
use super::describe::{self, Data, RecordJson};
use super::{EXIT_CONFIG, EXIT_FAILED, print_error};
use crate::common::folder::{LogFile, Target};
use crate::common::terminal;

pub(super) fn run(command: &LogCommand) -> ExitCode {
    let mut out = io::BufWriter::new(io::stdout().lock());
    let result = match command {
        LogCommand::Dump(args) => dump(args, &mut out),
        LogCommand::Verify(args) => verify(args, &mut out),
    };
    finish(result, &mut out)
}

/// Prints text or JSON, in which the files may have put control characters.
pub(super) fn print_line(out: &mut impl Write, text: impl fmt::Display) -> io::Result<()> {
    writeln!(out, "{}", terminal::lines(&text.to_string()))
}

/// Like [`print_line`], and much faster than the text of a `Value`.
pub(super) fn print_json(out: &mut impl Write, object: &impl Serialize) -> io::Result<()> {
    let mut line = Vec::with_capacity(512);
    serde_json::to_writer(&mut line, object)?;
    line.push(b'\n');
    out.write_all(terminal::lines(str::from_utf8(&line).expect("JSON is UTF-8")).as_bytes())
}

/// Flushes the output, reports any error and returns the exit code.
pub(super) fn finish(result: Result<bool, Problem>, out: &mut impl Write) -> ExitCode {
    let flushed = out.flush();
    match result.and_then(|is_valid| Ok(flushed.map(|()| is_valid)?)) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_FAILED),
        Err(Problem::Output(error)) if error.kind() == io::ErrorKind::BrokenPipe => ExitCode::from(EXIT_FAILED),
        Err(Problem::Output(error)) => {
            print_error(format_args!("zoo-server: standard output: {error}"));
            ExitCode::from(EXIT_FAILED)
        }
        Err(Problem::Input(text)) => {
            print_error(format_args!("zoo-server: {text}"));
            ExitCode::from(EXIT_CONFIG)
        }
    }
}

/// Why a command could not do its work.
pub(super) enum Problem {
    /// The files cannot be read.
    Input(String),
    /// The output cannot be written.
    Output(io::Error),
}

impl From<String> for Problem {
    fn from(text: String) -> Self {
        Self::Input(text)
    }
}

impl From<io::Error> for Problem {
    fn from(error: io::Error) -> Self {
        Self::Output(error)
    }
}

fn dump(args: &LogDumpArgs, out: &mut impl Write) -> Result<bool, Problem> {
    let target = Target::new(&args.inspect.path)?;
    let mut disk = target.open()?;
    let data = if args.values { Data::Whole } else { Data::Length };
    let (from, to) = (args.from_zxid.unwrap_or(Zxid::ZERO), args.to_zxid.unwrap_or(Zxid::MAX));
    let mut is_valid = true;
    for log in target.logs(&mut disk)? {
        let file = log.name();
        // The scan cannot be aborted, so keep the first write error and skip further output.
        let mut written = Ok(());
        let mut decoded = true;
        let whole = log
            .scan(&mut disk, &mut |item| {
                if written.is_err() {
                    return;
                }
                if let LogItem::Record(record) = &item {
                    if !(from..=to).contains(&record.zxid) {
                        return;
                    }
                    decoded &= TxnRecord::decode(record.payload).is_ok();
                }
                if matches!(item, LogItem::Frame { .. }) && !args.frames {
                    return;
                }
                written = if args.inspect.json {
                    print_item_json(out, &file, &item, data)
                } else {
                    print_line(out, item_text(&file, &item, data))
                };
            })
            .map_err(|error| error.to_string())?;
        written?;
        is_valid &= whole && decoded;
    }
    Ok(is_valid)
}

fn item_text(file: &str, item: &LogItem<'_>, data: Data) -> String {
    match item {
        LogItem::Header(header) => format!(
            "{file}: log {:016x}, {} bytes, first zxid {}, continues {}",
            header.log_id, header.segment_len, header.zxid_first, header.previous.zxid
        ),
        LogItem::Frame { offset, header, records_len } => format!(
            "  frame at {offset}: {} records, {records_len} bytes, {} stored, {} to {}",
            header.records, header.stored_len, header.zxid_first, header.zxid_last
        ),
        LogItem::Record(record) => match TxnRecord::decode(record.payload) {
            Ok(txn) => format!("  {}", describe::record_text(&txn, data)),
            Err(error) => format!("  {} at {}: not a transaction: {error}", record.zxid, record.offset),
        },
        LogItem::Unused { offset } => format!("{file}: unused from {offset}"),
        LogItem::Torn { offset, len } => {
            format!("{file}: torn at {offset}, {len} bytes: write interrupted by a crash")
        }
        LogItem::Damaged { offset, what } => format!("{file}: DAMAGED at {offset}: {what}"),
    }
}

fn print_item_json(out: &mut impl Write, file: &str, item: &LogItem<'_>, data: Data) -> io::Result<()> {
    let object = match item {
        LogItem::Header(header) => json!({
            "item": "segment",
            "file": file,
            "log_id": format!("{:016x}", header.log_id),
            "len": header.segment_len,
            "zxid_first": header.zxid_first.to_string(),
            "zxid_before": header.previous.zxid.to_string(),
        }),
        LogItem::Frame { offset, header, records_len } => json!({
            "item": "frame",
            "file": file,
            "offset": offset,
            "records": header.records,
            "records_len": records_len,
            "stored_len": header.stored_len,
            "zxid_first": header.zxid_first.to_string(),
            "zxid_last": header.zxid_last.to_string(),
        }),
        LogItem::Record(found) => match TxnRecord::decode(found.payload) {
            Ok(record) => return print_json(out, &RecordJson { file, offset: found.offset, record: &record, data }),
            Err(error) => json!({
                "item": "record",
                "file": file,
                "offset": found.offset,
                "zxid": found.zxid.to_string(),
                "undecodable": error.to_string(),
            }),
        },
        LogItem::Unused { offset } => json!({ "item": "unused", "file": file, "offset": offset }),
        LogItem::Torn { offset, len } => json!({ "item": "torn", "file": file, "offset": offset, "len": len }),
        LogItem::Damaged { offset, what } => json!({ "item": "damaged", "file": file, "offset": offset, "what": what }),
    };
    print_json(out, &object)
}

/// The result of scanning one segment.
#[derive(Default)]
struct Found {
    frames: u64,
    records: u64,
    first: Option<Zxid>,
    last: Option<Zxid>,
    torn: Option<(u64, u64)>,
    damage: Vec<(u64, String)>,
}

fn verify(args: &InspectArgs, out: &mut impl Write) -> Result<bool, Problem> {
    let target = Target::new(&args.path)?;
    let mut disk = target.open()?;
    let mut is_valid = true;
    let logs = target.logs(&mut disk)?;
    for log in &logs {
        let file = log.name();
        let mut found = Found::default();
        is_valid &=
            log.scan(&mut disk, &mut |item| record_item(&mut found, item)).map_err(|error| error.to_string())?;
        is_valid &= found.damage.is_empty();
        if args.json {
            print_line(out, found_json(&file, &found))?;
        } else {
            print_line(out, found_text(&file, &found).trim_end())?;
        }
    }
    // The log may have gaps even if each file is intact: a file may be missing or truncated.
    if target.file.is_none() {
        let is_own = matches!(logs[0], LogFile::Own(_));
        let verified = if is_own { verify_own(&target.folder, &mut disk) } else { verify_apache(&target.folder) };
        is_valid &= verified.is_ok();
        if args.json {
            let problem = verified.as_ref().err();
            let digests = verified.as_ref().is_ok_and(|verified| verified.is_digest_checked);
            let item = json!({ "item": "log", "sound": is_valid, "problem": problem, "digests_checked": digests });
            print_line(out, item)?;
        } else {
            match verified {
                Ok(verified) if is_valid => writeln!(out, "the log is valid: {verified}")?,
                Ok(_) => writeln!(out, "the log is CORRUPTED")?,
                Err(problem) => print_line(out, format_args!("the log is CORRUPTED: {problem}"))?,
            }
        }
    }
    Ok(is_valid)
}

fn record_item(found: &mut Found, item: LogItem<'_>) {
    match item {
        LogItem::Header(_) | LogItem::Unused { .. } => {}
        LogItem::Frame { .. } => found.frames += 1,
        LogItem::Record(record) => {
            found.records += 1;
            found.first.get_or_insert(record.zxid);
            found.last = Some(record.zxid);
            if let Err(error) = TxnRecord::decode(record.payload) {
                found.damage.push((record.offset, format!("record {} is not a transaction: {error}", record.zxid)));
            }
        }
        LogItem::Torn { offset, len } => found.torn = Some((offset, len)),
        LogItem::Damaged { offset, what } => found.damage.push((offset, what)),
    }
}

fn found_text(file: &str, found: &Found) -> String {
    let range = match (found.first, found.last) {
        (Some(first), Some(last)) => format!(", {first} to {last}"),
        _ => String::new(),
    };
    let mut text = format!("{file}: {} records in {} frames{range}\n", found.records, found.frames);
    if let Some((offset, len)) = found.torn {
        text += &format!("  torn at {offset}, {len} bytes: write interrupted by a crash, never acknowledged\n");
    }
    for (offset, what) in &found.damage {
        text += &format!("  DAMAGED at {offset}: {what}\n");
    }
    text
}

fn found_json(file: &str, found: &Found) -> Value {
    json!({
        "item": "segment",
        "file": file,
        "frames": found.frames,
        "records": found.records,
        "zxid_first": found.first.map(|zxid| zxid.to_string()),
        "zxid_last": found.last.map(|zxid| zxid.to_string()),
        "torn": found.torn.map(|(offset, len)| json!({ "offset": offset, "len": len })),
        "damaged": found.damage.iter().map(|(offset, what)| json!({ "offset": offset, "what": what })).collect::<Vec<_>>(),
    })
}

/// Summary of a log that passed verification.
struct Verified {
    records: u64,
    is_digest_checked: bool,
    /// The last gap in Apache's log, as the zxids before and after it. The gap is harmless, because a snapshot contains
    /// the missing transactions.
    gap: Option<(Zxid, Zxid)>,
}

impl fmt::Display for Verified {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.gap {
            None => write!(f, "{} records in one chain", self.records)?,
            Some((last, next)) => {
                write!(f, "{} records with a gap between {last} and {next} that a snapshot covers", self.records)?;
            }
        }
        f.write_str(match self.is_digest_checked {
            true => ", all tree digests match",
            false => " (tree digests not checked: the required snapshot is not in this folder)",
        })
    }
}

/// Verifies a log in this server's format, in two steps. The first step reads the whole log as recovery does. It checks
/// the file `log.marker`, and checks that each segment continues the previous one. The second step rebuilds the tree,
/// and compares the tree's digest with the digest stored in each record.
fn verify_own(folder: &Path, disk: &mut LiveFolder) -> Result<Verified, String> {
    let (from, records) = read_chain(disk).map_err(|error| problem(&Refusal::of_error(disk, error)))?;
    // Checking the digest rebuilds the tree, which needs a snapshot or the whole log. Skip the check if neither is
    // present, as can happen in a separate dataLogDir.
    let snapshots = dump::snapshots(disk).map_err(|error| error.to_string())?;
    let is_digest_checked = from == Zxid::ZERO || snapshots.iter().any(|&zxid| zxid >= from);
    if !is_digest_checked && folder.join(HAS_LOG).exists() {
        return Err(format!("it begins after {from}, and no snapshot holds the transactions before that"));
    }
    if is_digest_checked {
        let how = recovery::Options { is_member: false, ..recovery::Options::default() };
        let mut survey = Survey::default();
        let recovered = survey.load(disk, Standing::Saved, &how, &mut |_| {}).map_err(|error| error.to_string())?;
        if let Some(defect) = survey.defect() {
            return Err(problem(&defect));
        }
        let recovered = recovered.expect("data without a defect is loaded");
        // The process exits next, and freeing would take about as long as loading.
        std::mem::forget(recovered.tree);
        if let (mismatches @ 1.., Some(first)) = recovered.digest_mismatches {
            return Err(digests_differ(mismatches, first));
        }
    }
    Ok(Verified { records, is_digest_checked, gap: None })
}

/// Reads all segments. Returns the zxid before their first record, and the number of records.
fn read_chain(disk: &mut LiveFolder) -> Result<(Zxid, u64), StorageError> {
    let index = LogIndex::read(disk)?;
    let from = index.reaches_back_to().unwrap_or(Zxid::ZERO);
    let mut replay = index.replay(from)?;
    let mut records = 0;
    while let Some(piece) = replay.next_piece(disk)? {
        records += piece.records().count() as u64;
    }
    let (tail, repairs) = replay.finish(disk)?;
    if repairs.is_partly_copied {
        tracing::warn!(
            target: "storage",
            last_zxid = %tail.end.zxid, "this is a copy of a running server; a start uses the log up to its first gap"
        );
    }
    Ok((from, records))
}

fn problem(refusal: &Refusal) -> String {
    match refusal {
        Refusal::Mixed { files, .. } => format!("{refusal}; {SEPARATE_COPIES}: {}", files.join(" ")),
        _ => refusal.to_string(),
    }
}

/// Checks that the newest state can be recovered from Apache ZooKeeper's files in `folder`. To detect missing
/// transactions, this function compares consecutive zxids. It has no other way, because Apache's log records, unlike
/// ours, do not refer to the previous record.
fn verify_apache(folder: &Path) -> Result<Verified, String> {
    let [mut snapshots, mut logs] = [ReadOnlyFolder::new(folder), ReadOnlyFolder::new(folder)];
    let (mut records, mut last, mut gap) = (0, None, None);
    for (_, name) in apache::folder::logs(&mut logs).map_err(|error| error.to_string())? {
        let mut follow = |item: LogItem<'_>| {
            let LogItem::Record(record) = item else { return };
            records += 1;
            if let Some(last) = last.filter(|&last| record.zxid > last && !apache::folder::follows(last, record.zxid)) {
                gap = Some((last, record.zxid));
            }
            last = last.max(Some(record.zxid));
        };
        apache::dump::log(&mut logs, &name, &mut follow).map_err(|error| error.to_string())?;
    }
    if apache::folder::snapshots(&mut snapshots).map_err(|error| error.to_string())?.is_empty() {
        return match gap {
            None => Ok(Verified { records, is_digest_checked: false, gap }),
            // The gap may be harmless: a member's log also has a gap after it installs a leader's snapshot. This folder
            // has no snapshots, so we cannot tell whether one covers the gap. The error message tells the operator how
            // to find out.
            Some((last, next)) => Err(format!(
                "the transactions between {last} and {next} are missing. `zoo-server import --check ZOO_CFG` shows \
                 whether a snapshot in dataDir has them"
            )),
        };
    }
    let mut how = apache::folder::Options::default();
    // The server may have had TTL znodes enabled. Accept them, so that they are not reported as damage.
    how.tree.owners.extended_types = true;
    let found =
        apache::folder::read(&mut snapshots, &mut logs, &how, &mut |_| {}).map_err(|error| error.to_string())?;
    let Some(found) = found else { return Ok(Verified { records, is_digest_checked: false, gap }) };
    let verdict = Import::judge(&found, Role::Standalone, false);
    std::mem::forget(found.tree);
    verdict.map_err(|refusal| refusal.to_string())?;
    Ok(Verified { records, is_digest_checked: true, gap })
}

fn digests_differ(mismatches: u64, first: Zxid) -> String {
    format!("tree digest mismatch in {mismatches} records, first after transaction {first}")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use clap::Parser;
    use zoo_core::ids::SessionId;
    use zoo_core::storage::disk::Disk;
    use zoo_core::storage::engine::{self, LogCore};
    use zoo_core::storage::log::BatchBuilder;
    use zoo_core::storage::sim_disk::SimDisk;
    use zoo_core::storage::{DurableTree, DurableTreeOptions};
    use zoo_core::time::WallTime;
    use zoo_core::wire::acl::AclList;
    use zoo_core::wire::op::OpCode;
    use zoo_core::wire::txn::{CreateKind, CreateTxn, Txn, TxnDigest, TxnHeader};

    use super::super::args::{Cli, Command, SnapshotCommand};
    use super::super::snapshot;
    use super::*;

    /// A data folder with five changes and a snapshot after the fourth.
    fn folder() -> tempfile::TempDir {
        let disk = SimDisk::new(1);
        let mut options = DurableTreeOptions::new(0x5eed);
        options.core.segment_len = 1 << 20;
        options.core.record_len_max = 64 << 10;
        let mut storage = DurableTree::over(Box::new(disk.clone()), options, Box::new(|| WallTime(1_795_358_808_123)))
            .expect("opened");
        for path in ["/a", "/b", "/c", "/d"] {
            storage.create(path, b"data of it", 0).expect("created");
        }
        storage.snapshot().expect("written");
        storage.set("/a", b"more", 1).expect("set");
        storage.close().expect("closed");
        let dir = tempfile::tempdir().expect("a folder");
        fs::create_dir(dir.path().join("zoo-1")).expect("made");
        for (name, bytes) in disk.files() {
            fs::write(dir.path().join("zoo-1").join(name), bytes).expect("written");
        }
        dir
    }

    /// Runs a command. Returns whether it succeeded, and its output.
    fn run_command(line: &str, path: &Path) -> (bool, String) {
        let words = ["zoo-server"].into_iter().chain(line.split_whitespace()).map(str::to_owned);
        let words = words.chain([path.display().to_string()]);
        let mut out = Vec::new();
        let result = match Cli::try_parse_from(words).expect("valid command line").command {
            Some(Command::Log(LogCommand::Dump(args))) => dump(&args, &mut out),
            Some(Command::Log(LogCommand::Verify(args))) => verify(&args, &mut out),
            Some(Command::Snapshot(SnapshotCommand::Dump(args))) => snapshot::dump(&args, &mut out),
            Some(Command::Snapshot(SnapshotCommand::Verify(args))) => snapshot::verify(&args, &mut out),
            other => panic!("{other:?}"),
        };
        match result {
            Ok(is_valid) => (is_valid, String::from_utf8(out).expect("text")),
            Err(Problem::Input(text)) => (false, text),
            Err(Problem::Output(error)) => panic!("{error}"),
        }
    }

    /// The path of the only file whose name begins with `start`.
    fn file(dir: &Path, start: &str) -> PathBuf {
        let mut names: Vec<_> = fs::read_dir(dir.join("zoo-1"))
            .expect("listed")
            .map(|entry| entry.expect("listed").path())
            .filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(start)))
            .collect();
        names.sort();
        names.remove(0)
    }

    #[test]
    fn log_dump_prints_the_records() {
        let dir = folder();
        let (is_valid, text) = run_command("log dump", dir.path());
        assert!(is_valid, "{text}");
        assert_eq!(text.lines().filter(|line| line.contains("  create")).count(), 4, "{text}");
        assert!(text.contains("2026-11-22T14:46:48.123Z"), "{text}");
        let (_, text) = run_command("log dump --from-zxid 0x2 --to-zxid 3 --values", dir.path());
        assert!(text.contains("\"/c\" 10 bytes \"data of it\"") && !text.contains("\"/a\""), "{text}");

        let (_, text) = run_command("log dump --json --values --frames", dir.path());
        let items: Vec<Value> =
            text.lines().map(|line| serde_json::from_str(line).expect("one JSON object per line")).collect();
        let records: Vec<_> = items.iter().filter(|item| item["item"] == "record").collect();
        assert_eq!(records.len(), 5);
        assert_eq!(records[0]["txn"]["data"], "ZGF0YSBvZiBpdA==");
        assert_eq!(records[4]["zxid"], "0x5");
        assert!(items.iter().any(|item| item["item"] == "frame"));
    }

    #[test]
    fn log_verify_accepts_a_valid_log_and_rejects_a_corrupted_one() {
        let dir = folder();
        let (is_valid, text) = run_command("log verify", dir.path());
        assert!(
            is_valid && text.ends_with("the log is valid: 5 records in one chain, all tree digests match\n"),
            "{text}"
        );

        // Corrupt one byte of the third record.
        let segment = file(dir.path(), "log.0");
        let mut bytes = fs::read(&segment).expect("read");
        let at = bytes.windows(2).position(|two| two == b"/c").expect("the path is there");
        bytes[at + 1] ^= 1;
        fs::write(&segment, &bytes).expect("written");
        let (is_valid, text) = run_command("log verify", dir.path());
        assert!(!is_valid);
        assert!(text.contains("DAMAGED at ") && text.contains("the log is CORRUPTED: log.0000000000000001"), "{text}");
        let (is_valid, text) = run_command("log dump", dir.path());
        assert!(!is_valid && text.contains("\"/d\""), "records after the corruption are shown: {text}");
        let (is_valid, text) = run_command("log verify --json", dir.path());
        let last: Value = serde_json::from_str(text.lines().last().expect("a line")).expect("JSON");
        assert!(!is_valid && last["sound"] == false && last["problem"].is_string(), "{text}");

        fs::remove_file(&segment).expect("removed");
        let (is_valid, text) = run_command("log verify", dir.path());
        assert!(!is_valid, "a log with a missing file is invalid: {text}");
    }

    #[test]
    fn log_verify_rejects_an_intact_log_with_a_digest_mismatch() {
        let mut disk = SimDisk::new(1);
        let empty = recovery::recover(&mut disk, &recovery::Options::default(), &mut |_| {}).expect("an empty folder");
        let mut options = DurableTreeOptions::new(0x5eed);
        options.core.segment_len = 1 << 20;
        options.core.record_len_max = 64 << 10;
        let mut core = LogCore::open(&mut disk, options.core, &empty.log, 0x5eed).expect("opened");
        let txn = Txn::Create(CreateTxn {
            path: "/a".into(),
            data: None,
            acl: AclList::OPEN,
            kind: CreateKind::Persistent,
            parent_cversion: 1,
        });
        let header = TxnHeader { session: SessionId(1), cxid: 1, zxid: Zxid(1), time: WallTime(1), op: OpCode::CREATE };
        let mut bytes = Vec::new();
        // This digest does not match the tree.
        let digest = Some(TxnDigest { version: TxnDigest::VERSION, tree: 12345 });
        TxnRecord { header, txn, digest }.encode(&mut bytes);
        let mut builder = BatchBuilder::new();
        builder.push(Zxid(1), &bytes);
        core.handle(engine::Command::Append(builder.finish().expect("one record")));
        core.handle(engine::Command::Close);
        let mut done = Vec::new();
        while !core.has_ended() {
            core.step(&mut disk);
            disk.wait(true, &mut done).expect("no fault");
            done.drain(..).for_each(|completion| core.complete(completion));
        }
        let dir = tempfile::tempdir().expect("a folder");
        for (name, bytes) in disk.files() {
            fs::write(dir.path().join(name), bytes).expect("written");
        }
        let (is_valid, text) = run_command("log verify", dir.path());
        assert!(
            !is_valid && text.contains("digest mismatch in 1 records") && text.contains("after transaction 0x1"),
            "{text}"
        );
    }

    #[test]
    fn snapshot_is_dumped_and_verified() {
        let dir = folder();
        let (is_valid, text) = run_command("snapshot dump --values", dir.path());
        assert!(is_valid && text.contains("znode \"/a\" 10 bytes \"data of it\" list "), "{text}");
        let (_, text) = run_command("snapshot dump --json", dir.path());
        let items: Vec<Value> =
            text.lines().map(|line| serde_json::from_str(line).expect("one JSON object per line")).collect();
        assert_eq!(items.first().expect("a header")["item"], "snapshot");
        assert_eq!(items.last().expect("an end")["item"], "whole");
        let snapshot = file(dir.path(), "snapshot.");
        let (is_valid, text) = run_command("snapshot verify", &snapshot);
        assert!(is_valid && text.ends_with(", intact\n"), "{text}");

        let mut bytes = fs::read(&snapshot).expect("read");
        let at = bytes.windows(10).position(|ten| ten == b"data of it").expect("the data is there");
        bytes[at] ^= 0x20;
        fs::write(&snapshot, &bytes).expect("written");
        let (is_valid, text) = run_command("snapshot verify", dir.path());
        assert!(!is_valid && text.contains("DAMAGED at "), "{text}");
        let (is_valid, text) = run_command("snapshot verify --json", dir.path());
        let value: Value = serde_json::from_str(text.trim()).expect("JSON");
        assert!(!is_valid && value["whole"] == false && value["damaged"]["offset"].is_u64(), "{text}");
        fs::write(&snapshot, &bytes[..bytes.len() - 4096]).expect("written");
        assert!(!run_command("snapshot verify", dir.path()).0, "a truncated snapshot is invalid");
    }

    #[test]
    fn missing_log_or_snapshot_is_reported() {
        let dir = tempfile::tempdir().expect("a folder");
        let (is_valid, text) = run_command("log dump", dir.path());
        assert!(!is_valid && text.ends_with("no log"), "{text}");
        let (_, text) = run_command("snapshot verify", &dir.path().join("nowhere"));
        assert!(text.contains("nowhere: No such file"), "{text}");
    }
}
