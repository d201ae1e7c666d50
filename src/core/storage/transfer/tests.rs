use super::*;
use crate::random::Random;
use crate::storage::disk::BLOCK_LEN;
use crate::storage::snapshot::SnapshotSource;
use crate::storage::snapshot::format::field;
use crate::time::WallTime;
use crate::tree::View;
use crate::wire::acl::AclList;
use crate::wire::op::OpCode;
use crate::wire::txn::{CreateKind, CreateTxn, Txn, TxnHeader};

/// A leader's snapshot can have the zxid of the start of its epoch.
const ZXID: Zxid = Zxid(1 << 32);
const CONFIG: &str = "/zookeeper/config";
const SESSIONS: [(SessionId, i32); 2] = [(SessionId(7), 4000), (SessionId(9), 30_000)];

/// A tree with one znode for each value, which repeats some bytes. Every third znode is ephemeral.
fn tree_of(values: &[(Vec<u8>, usize)]) -> Tree {
    let mut tree = Tree::new(tree::Options::default());
    for (number, (bytes, repeats)) in (1..).zip(values) {
        let zxid = Zxid(number.into());
        let header = TxnHeader { session: SessionId(7), cxid: 0, zxid, time: WallTime(5), op: OpCode::CREATE };
        let kind = if number % 3 == 0 { CreateKind::Ephemeral } else { CreateKind::Persistent };
        let data = bytes.repeat(*repeats);
        let path = format!("/{number}").into();
        let create = CreateTxn { path, data: Some(&data), acl: AclList::OPEN, kind, parent_cversion: number };
        tree.apply(&header, &Txn::Create(create), &mut Vec::new());
    }
    tree
}

fn sent(tree: &mut Tree, format: SnapFormat) -> Vec<u8> {
    let replaced = Some((CONFIG, b"newer".to_vec()));
    StateWriter::new(format, ZXID, tree.create_version(), SESSIONS.to_vec(), replaced).into_bytes()
}

fn reader(format: SnapFormat, limits: Limits) -> StateReader {
    StateReader::new(format, ZXID, 3, tree::Options { hash_seed: 99, ..tree::Options::default() }, limits)
}

fn read(bytes: &[u8], limits: Limits) -> Result<Tree, SnapError> {
    let mut reader = reader(SnapFormat::Frames, limits);
    reader.push(bytes, &mut drop)?;
    Ok(reader.finish()?.0)
}

fn contents(view: &View) -> BTreeMap<&str, (Option<&[u8]>, crate::wire::stat::Stat)> {
    view.iter().map(|znode| (&**znode.path(), (znode.data(), znode.stat()))).collect()
}

fn values(random: &mut Random) -> Vec<(Vec<u8>, usize)> {
    let value = |random: &mut Random| {
        let len = random.below(200) as usize;
        let repeats_max = if random.below(2) == 0 { 2 } else { 1000 };
        (random.bytes(len), 1 + random.below(repeats_max) as usize)
    };
    (0..random.below(12)).map(|_| value(random)).collect()
}

#[test]
fn both_formats_give_the_same_state_however_the_bytes_are_split() {
    for seed in 0..48 {
        let mut random = Random::new(seed);
        let mut tree = tree_of(&values(&mut random));
        let piece_len = 1 + random.below(if seed % 4 == 0 { 60 } else { 9000 }) as usize;
        let mut staged = Vec::new();
        let [apache, mut ours] = [SnapFormat::Apache, SnapFormat::Frames].map(|format| {
            let stream = [&sent(&mut tree, format)[..], b"packets"].concat();
            let mut reader = reader(format, Limits::default());
            let mut left = Vec::new();
            for piece in stream.chunks(piece_len) {
                if let Pushed::Complete { used } = reader.push(piece, &mut |part| staged.push(part)).unwrap() {
                    left.extend_from_slice(&piece[used..]);
                }
            }
            assert_eq!(left, b"packets");
            let (tree, sessions) = reader.finish().unwrap();
            assert_eq!(sessions, SESSIONS.into());
            tree
        });
        assert_eq!(contents(apache.view()), contents(ours.view()));
        assert_eq!(contents(ours.view())[CONFIG].0, Some(&b"newer"[..]));
        assert_eq!((ours.view().zxid(), ours.view().digest()), (ZXID, tree.view().digest()));
        // The log core uses the staged frames only then.
        let own = ImageSource::new(ours.create_version(), SESSIONS.to_vec()).info();
        assert!(matches!(staged[0], Staged::Header { log_id: 3, info } if info == own), "seed {seed}");
    }
}

#[test]
fn a_changed_or_cut_stream_gives_no_tree() {
    for seed in 0..100 {
        let mut random = Random::new(seed);
        let mut stream = sent(&mut tree_of(&values(&mut random)), SnapFormat::Frames);
        let at = random.below(stream.len() as u64) as usize;
        assert!(matches!(read(&stream[..at], Limits::default()), Err(SnapError::Incomplete(_))), "seed {seed}");
        stream[at] ^= 1 << random.below(8);
        assert!(read(&stream, Limits::default()).is_err(), "seed {seed}");
    }
}

#[test]
fn the_limits_count_expanded_bytes_and_refuse_a_long_frame_before_it_arrives() {
    let mut stream = sent(&mut tree_of(&[(vec![7], 900_000)]), SnapFormat::Frames);
    assert!(stream.len() < 100_000 && read(&stream, Limits::default()).is_ok());
    let small = Limits { body_bytes_max: 500_000, ..Limits::default() };
    assert_eq!(read(&stream, small).err(), Some(SnapError::TooLong(500_000)));
    stream[BLOCK_LEN + field::BLOCKS..][..4].copy_from_slice(&1000_u32.to_be_bytes());
    let short = Limits { record_bytes_max: 1 << 20, ..Limits::default() };
    assert!(matches!(read(&stream[..BLOCK_LEN + field::PAYLOAD], short), Err(SnapError::BadLength { .. })));
}
