//! Data folders that earlier commits wrote must keep loading. Never regenerate a sample; add one for a new format.
//!
//! Each folder in `samples` has the gzipped files of `zoo-1` from the binary of that commit. The server was the only
//! member of its ensemble, and had `snapCount=40`. One client sent these requests, and kept its session open:
//! 1. Create `/app`, `/app/secret` with a digest ACL, the ephemeral `/app/ephemeral`, and `/app/gone`.
//! 2. Create 36 sequential `/app/item-`, with the numbers from 0 as data. The server took a snapshot meanwhile.
//! 3. In one `multi`, create `/app/multi` and delete `/app/gone`.
//! 4. Set `/app` to `last`.

use std::io::Read;

use flate2::read::GzDecoder;

use super::*;
use crate::session::Passwords;
use crate::storage::log::segment_name;

/// What the client and the server of a sample saw.
struct Sample {
    files: &'static [(&'static str, &'static [u8])],
    snapshot: Zxid,
    last: Zxid,
    session: SessionId,
    password: u128,
    /// Whether the epoch files have a lineage, and the last committed zxid.
    has_lineage: bool,
}

/// The names and gzipped contents of a sample's files: those that all samples have, and the given ones.
macro_rules! files {
    ($commit:literal, $($name:literal),+) => {
        files!(@all $commit, "epochs.1", "epochs.2", "has-log", "log.marker", "log.0000000000000001",
            "log.0000000000000002", $($name),+)
    };
    (@all $commit:literal, $($name:literal),+) => {
        &[$(($name, include_bytes!(concat!("samples/", $commit, "/", $name, ".gz")))),+]
    };
}

fn disk_of(sample: &Sample) -> SimDisk {
    SimDisk::with_files(sample.files.iter().map(|&(name, gzipped)| {
        let mut bytes = Vec::new();
        GzDecoder::new(gzipped).read_to_end(&mut bytes).expect("valid gzip");
        (name.to_owned(), bytes)
    }))
}

fn assert_has_the_clients_writes(view: &View, sample: &Sample) {
    let znode = |path: &str| view.iter().find(|znode| &**znode.path() == path).unwrap_or_else(|| panic!("no {path}"));
    let app = znode("/app");
    assert_eq!((app.data(), app.num_children()), (Some(&b"last"[..]), 39));
    assert_eq!(znode("/app/multi").data(), Some(&b"m"[..]));
    for number in 0..36 {
        assert_eq!(znode(&format!("/app/item-{:010}", number + 3)).data(), Some(number.to_string().as_bytes()));
    }
    let acl = format!("{:?}", view.acl(znode("/app/secret").acl_id()).list);
    assert!(acl.contains("bob:") && acl.contains("anyone"), "{acl}");
    assert_eq!(view.ephemerals(sample.session).collect::<Vec<_>>(), ["/app/ephemeral"]);
}

fn assert_loads(sample: &Sample) {
    let mut disk = disk_of(sample);
    let options = Options { is_member: true, ..Options::default() };
    let recovered = recover(&mut disk, &options, &mut |_| {}).expect("the sample loads");
    assert_eq!(read_end(&mut disk.clone()).expect("the end is readable").0, recovered.tree.view().zxid());
    let view = recovered.tree.view();
    assert_eq!((recovered.snapshot, view.zxid()), (Some(sample.snapshot), sample.last));
    assert_eq!(recovered.digest_mismatches, (0, None));
    assert_has_the_clients_writes(view, sample);
    let epochs = Epochs { accepted: Epoch(1), current: Epoch(1), ..Epochs::default() };
    let Epochs { lineage, committed, .. } = recovered.epochs.clone();
    assert_eq!(lineage != epochs.lineage, sample.has_lineage);
    assert_eq!(recovered.epochs, if sample.has_lineage { Epochs { lineage, committed, ..epochs } } else { epochs });
    assert_eq!(recovered.sessions, BTreeMap::from([(sample.session, 30_000)]));
    assert!(Passwords(view.session_key()).accept(sample.session, &sample.password.to_be_bytes()));

    // The current code continues the old log, and reads both parts again.
    let mut core = LogCore::open(&mut disk, engine::Options::default(), &recovered.log, 9).expect("the log opens");
    let (zxid, session) = (sample.last.next(), SessionId(7));
    let header = TxnHeader { session, cxid: 1, zxid, time: WallTime(1), op: OpCode::CREATE_SESSION };
    let (mut bytes, mut builder) = (Vec::new(), BatchBuilder::new());
    TxnRecord { header, txn: Txn::CreateSession { timeout_ms: 4000 }, digest: None }.encode(&mut bytes);
    builder.push(zxid, &bytes);
    core.handle(Command::Append(builder.finish().expect("one record")));
    settle(&mut core, &mut disk);
    let again = recover(&mut disk.restart(), &options, &mut |_| {}).expect("the continued sample loads");
    assert_eq!((again.tree.view().zxid(), again.sessions.get(&session)), (zxid, Some(&4000)));
    assert_has_the_clients_writes(again.tree.view(), sample);
    let name = segment_name(recovered.log.tail.end.sequence);
    assert!(disk.files()[&name] == disk_of(sample).files()[&name], "a segment of version 1 takes no further frame");
}

#[test]
fn a_data_folder_of_a7ad53a_loads() {
    assert_loads(&Sample {
        files: files!("a7ad53a", "snapshot.0000000100000016"),
        snapshot: Zxid(0x1_0000_0016),
        last: Zxid(0x1_0000_002b),
        session: SessionId(0x1a2_b5df_52f5_0000),
        password: 0xc112_6e7e_ba93_382e_07ce_48a6_934b_30cc,
        has_lineage: false,
    });
}

#[test]
fn a_data_folder_of_5a1030ce_loads() {
    assert_loads(&Sample {
        files: files!("5a1030ce", "snapshot.0000000100000017", "epochs.history"),
        snapshot: Zxid(0x1_0000_0017),
        last: Zxid(0x1_0000_002c),
        session: SessionId(0x140_a2b5_df70_af00),
        password: 0xed96_af6a_af0f_cd90_94ae_82e6_a103_8463,
        has_lineage: false,
    });
}

#[test]
fn a_data_folder_of_b9780fb1_loads() {
    assert_loads(&Sample {
        files: files!("b9780fb1", "snapshot.0000000100000025"),
        snapshot: Zxid(0x1_0000_0025),
        last: Zxid(0x1_0000_002c),
        session: SessionId(0x140_a2c3_3ae7_de00),
        password: 0x6a4f_3312_899d_7782_4135_120b_a978_be12,
        has_lineage: true,
    });
}
