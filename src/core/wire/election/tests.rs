//! Tests the election wire format with bytes captured from Apache ZooKeeper, with the formats of older versions, and
//! with malformed input.

use super::*;
use crate::random::{Random, spread};

/// Bytes sent by Apache ZooKeeper 3.8.0 (Debian) on 127.0.0.1. It ran as server 1 in an ensemble of three participants
/// and an observer. Plain sockets simulated the other members.
mod captured {
    /// Server 1's handshake when it connected to server 2.
    pub(super) const HELLO: &str = "ffffffffffff000000000000000000010000000f3132372e302e302e313a3435373830";
    /// Server 1's notification while it is looking and votes for itself in round 1. Server 1 sent it to servers 2 and
    /// 3, and as a reply to observer 4.
    ///
    /// The notification constants hold only the first 44 bytes. Each notification continues with [`CONFIG`].
    pub(super) const LOOKING: &str =
        "00000000000000000000000100000000000000000000000000000001000000000000000000000002000000b2";
    /// Server 1 sent this notification after it adopted server 2's better vote and moved to server 2's round (7). It
    /// sent the same bytes again when server 2 later sent a vote for round 3.
    pub(super) const ROUND_7: &str =
        "00000000000000000000000200000000000000000000000000000007000000000000000000000002000000b2";
    /// Server 1's reply to a LOOKING notification from server 2. Server 1 had already elected server 2 as its leader in
    /// round 20.
    pub(super) const FOLLOWING: &str =
        "00000001000000000000000200000000000000000000000000000014000000000000000000000002000000b2";
    /// The notification that server 1 sent after adopting another server's vote. That vote had arrived in the old
    /// 28-byte format. It was for leader 2, with zxid 0x500000000, in round 11.
    pub(super) const AFTER_28_BYTES: &str =
        "0000000000000000000000020000000500000000000000000000000b000000000000000500000002000000b2";
    pub(super) const CONFIG: &str = "server.1=127.0.0.1:35805:45780:participant\n\
        server.2=127.0.0.1:24605:46909:participant\nserver.3=127.0.0.1:30018:41105:participant\n\
        server.4=127.0.0.1:23917:50967:observer\nversion=0";
}

fn unhex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn notification(head: &str) -> Vec<u8> {
    let mut bytes = unhex(head);
    bytes.extend_from_slice(captured::CONFIG.as_bytes());
    bytes
}

#[test]
fn notifications_of_a_real_server() {
    use ServerState::{Following, Looking};
    for (head, state, leader, zxid, election_epoch, peer_epoch) in [
        (captured::LOOKING, Looking, 1, 0, 1, 0),
        (captured::ROUND_7, Looking, 2, 0, 7, 0),
        (captured::FOLLOWING, Following, 2, 0, 20, 0),
        (captured::AFTER_28_BYTES, Looking, 2, 0x5_0000_0000, 11, 5),
    ] {
        let bytes = notification(head);
        let decoded = Notification::decode(&bytes).unwrap();
        let expected = Notification {
            state,
            leader: ServerId(leader),
            zxid: Zxid(zxid),
            election_epoch,
            peer_epoch,
            version: 2,
            config: Some(captured::CONFIG.to_owned()),
        };
        assert_eq!(decoded, expected);
        let mut again = Vec::new();
        decoded.encode(&mut again);
        assert_eq!(again, bytes);
    }
}

#[test]
fn handshake_of_a_real_server() {
    let bytes = unhex(captured::HELLO);
    let hello = Hello { form: HelloForm::V1, server: ServerId(1), addresses: vec![("127.0.0.1".to_owned(), 45780)] };
    assert_eq!(Hello::read(&bytes), Ok(Some((hello.clone(), bytes.len()))));
    let mut again = Vec::new();
    hello.encode(&mut again);
    assert_eq!(again, bytes);
    for cut in 0..bytes.len() {
        assert_eq!(Hello::read(&bytes[..cut]), Ok(None), "{cut} bytes");
    }
    // Bytes after the handshake are not consumed.
    let mut longer = bytes.clone();
    longer.extend_from_slice(&[0, 0, 0, 1, 7]);
    assert_eq!(Hello::read(&longer).unwrap().unwrap().1, bytes.len());
}

fn hello_bytes(version: i64, server: i64, text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.put_i64(version);
    bytes.put_i64(server);
    bytes.put_buffer(Some(text.as_bytes()));
    bytes
}

/// The server sends the V1 form of the handshake unless several addresses are configured. It accepts all forms
/// (ZOOKEEPER-3720).
#[test]
fn handshake_forms_3720() {
    let read = |bytes: &[u8]| Hello::read(bytes).unwrap().unwrap().0;
    let address = |host: &str, port| (host.to_owned(), port);
    assert_eq!(HELLO_V1, -65536);

    let mut bare = Vec::new();
    bare.put_i64(3);
    assert_eq!(read(&bare), Hello { form: HelloForm::BareId, server: ServerId(3), addresses: Vec::new() });

    let v2 = read(&hello_bytes(HELLO_V2, 2, "zk2:3888|[::1]:3889|0.0.0.0:1|[::]:2|[0:0:0:0:0:0:0:0]:3"));
    assert_eq!((v2.form, v2.server), (HelloForm::V2, ServerId(2)));
    assert_eq!(v2.addresses, [address("zk2", 3888), address("::1", 3889)]);
    let mut again = Vec::new();
    v2.encode(&mut again);
    assert_eq!(again, hello_bytes(HELLO_V2, 2, "zk2:3888|[::1]:3889"));
    again.clear();
    Hello { form: HelloForm::V1, ..v2 }.encode(&mut again);
    assert_eq!(again, hello_bytes(HELLO_V1, 2, "zk2:3888"));

    // The receiver drops a wildcard address, so this handshake yields no address at all. The receiver then uses the
    // sender's address from the configuration.
    assert!(read(&hello_bytes(HELLO_V1, 2, "0.0.0.0:3888")).addresses.is_empty());
    assert_eq!(read(&hello_bytes(HELLO_V1, i64::MAX, "a:1")).server, ANONYMOUS_OBSERVER);
}

#[test]
fn malformed_handshakes_are_rejected() {
    use ElectionDecodeError as E;
    let address = |text: &str| Err(E::Address(text.to_owned()));
    assert_eq!(Hello::read(&hello_bytes(-1, 1, "a:1")), Err(E::HelloVersion(-1)));
    assert_eq!(Hello::read(&hello_bytes(HELLO_V1, 1, "")), Err(E::AddressesLength(0)));
    assert_eq!(Hello::read(&hello_bytes(HELLO_V1, 1, &"x".repeat(2049))), Err(E::AddressesLength(2049)));
    for text in ["zk1", "zk1:", "zk1:x", "zk1:70000", ":3888", "[::1]3888", "::1:3888", "a:1||b:2"] {
        let word = if text == "a:1||b:2" { "" } else { text };
        assert_eq!(Hello::read(&hello_bytes(HELLO_V1, 1, text)), address(word), "{text}");
    }
    // An invalid length is rejected before its payload arrives.
    let mut bytes = hello_bytes(HELLO_V1, 1, "a:1");
    bytes[16..20].copy_from_slice(&i32::MAX.to_be_bytes());
    assert_eq!(Hello::read(&bytes[..20]), Err(E::AddressesLength(i32::MAX)));
}

#[test]
fn frames() {
    let mut bytes = Vec::new();
    put_frame(b"vote", &mut bytes);
    put_frame(b"x", &mut bytes);
    assert_eq!(read_frame(&bytes), Ok(Some((&b"vote"[..], 8))));
    assert_eq!(read_frame(&bytes[8..]), Ok(Some((&b"x"[..], 5))));
    for cut in 0..8 {
        assert_eq!(read_frame(&bytes[..cut]), Ok(None));
    }
    for length in [0, -1, i32::MIN, FRAME_MAX as i32 + 1] {
        assert_eq!(read_frame(&length.to_be_bytes()), Err(ElectionDecodeError::FrameLength(length)));
    }
    assert_eq!(read_frame(&(FRAME_MAX as i32).to_be_bytes()), Ok(None));
}

/// Checks the table under "Election notifications" in `src/guide/internals/apache.md`.
#[test]
fn notifications_of_all_versions() {
    let full = notification(captured::AFTER_28_BYTES);
    let decode = Notification::decode;

    let oldest = decode(&full[..28]).unwrap();
    assert_eq!((oldest.version, oldest.peer_epoch, oldest.config), (0, 5, None));
    assert_eq!(decode(&full[..36]), Err(ElectionDecodeError::Short(36)));

    let mut v1 = full[..40].to_vec();
    v1[36..].copy_from_slice(&1_i32.to_be_bytes());
    let v1 = decode(&v1).unwrap();
    assert_eq!((v1.version, v1.peer_epoch, v1.election_epoch, v1.config), (0, 5, 11, None));

    // Version 1 has no configuration. A version above 2 is read as version 2.
    let mut other = full.clone();
    other[36..40].copy_from_slice(&1_i32.to_be_bytes());
    assert_eq!(decode(&other).map(|it| (it.version, it.config)), Ok((1, None)));
    other[36..40].copy_from_slice(&3_i32.to_be_bytes());
    assert_eq!(decode(&other).unwrap().config.as_deref(), Some(captured::CONFIG));

    // Bytes after the configuration are ignored.
    other.push(0);
    assert_eq!(decode(&other).unwrap().config.as_deref(), Some(captured::CONFIG));

    for (length, error) in [(-1, -1), (i32::MIN, i32::MIN), (179 + 1, 180), (i32::MAX, i32::MAX)] {
        let mut bytes = full.clone();
        bytes[40..44].copy_from_slice(&i32::to_be_bytes(length));
        assert_eq!(decode(&bytes), Err(ElectionDecodeError::ConfigLength(error)));
    }
    let mut bytes = full.clone();
    bytes[3] = 4;
    assert_eq!(decode(&bytes), Err(ElectionDecodeError::State(4)));
    for cut in (0..44).filter(|cut| ![28, 40].contains(cut)) {
        assert!(decode(&full[..cut]).is_err(), "{cut} bytes");
    }
}

/// ZOOKEEPER-4787: the configuration is UTF-8 on every platform, and invalid UTF-8 does not break the vote.
#[test]
fn config_is_utf8_4787() {
    let text = "server.1=zk-\u{e4}\u{2603}:1:2\nversion=0";
    let looking = Notification {
        config: Some(text.to_owned()),
        ..Notification::decode(&notification(captured::LOOKING)).unwrap()
    };
    let mut bytes = Vec::new();
    looking.encode(&mut bytes);
    assert_eq!(Notification::decode(&bytes), Ok(looking));
    let at = bytes.len() - 5;
    bytes[at] = 0xff;
    assert!(Notification::decode(&bytes).unwrap().config.unwrap().contains('\u{fffd}'));
}

/// The decoders return a value or an error for any input, and never panic. The test takes valid messages and randomly
/// changes, truncates or inserts bytes, using a fixed seed.
#[test]
fn decoders_never_panic() {
    let valid = [
        unhex(captured::HELLO),
        hello_bytes(HELLO_V2, 2, "zk2:3888|[::1]:3889|0.0.0.0:1"),
        notification(captured::LOOKING),
        notification(captured::FOLLOWING),
    ];
    let mut good = 0;
    for seed in 1..=20_000_u64 {
        let mut random = Random::xorshift(spread(seed)).without_low_bits(11);
        let mut next = |bound| random.index(bound);
        let mut bytes = valid[next(valid.len())].clone();
        for _ in 0..=next(4) {
            let at = next(bytes.len());
            match next(5) {
                0 => bytes.truncate(at),
                1 => bytes.insert(at, next(256) as u8),
                2 if !bytes.is_empty() => bytes[at] ^= 1 << next(8),
                3 if !bytes.is_empty() => bytes[at] = [0, 0x7f, 0x80, 0xff][next(4)],
                _ => bytes.extend(std::iter::repeat_n(next(256) as u8, next(40))),
            }
        }
        if let Ok(Some((hello, used))) = Hello::read(&bytes) {
            assert!(used <= bytes.len() && hello.addresses.len() <= HELLO_ADDRESSES_MAX, "seed {seed}");
            good += 1;
        }
        if let Ok(Some((payload, used))) = read_frame(&bytes) {
            assert_eq!(used, payload.len() + 4, "seed {seed}");
        }
        if let Ok(vote) = Notification::decode(&bytes) {
            let mut again = Vec::new();
            vote.encode(&mut again);
            let again = Notification::decode(&again).unwrap();
            assert_eq!((again.leader, again.zxid, again.peer_epoch), (vote.leader, vote.zxid, vote.peer_epoch));
            good += 1;
        }
    }
    assert!(good > 1000, "only {good} mutated inputs were decoded");
}

#[test]
fn a_suspicion_follows_a_vote_without_changing_it() {
    let vote = Notification {
        state: ServerState::Following,
        leader: ServerId(3),
        zxid: Zxid(7),
        election_epoch: 1,
        peer_epoch: 2,
        version: NOTIFICATION_VERSION,
        config: Some("server.3=zoos:1:2\nversion=2".to_owned()),
    };
    for suspicion in [Suspicion::None, Suspicion::Overdue, Suspicion::Firm] {
        let mut bytes = Vec::new();
        vote.encode(&mut bytes);
        suspicion.encode(&mut bytes);
        assert_eq!((Notification::decode(&bytes), Suspicion::decode(&bytes)), (Ok(vote.clone()), suspicion));
    }
}
