//! Gives arbitrary bytes to the decoders of the quorum port and the election port.
//!
//! The packets must not depend on how the bytes arrive, and each decoded value must survive its own encoding.

use std::time::Duration;

use zoo_core::ids::{Epoch, ServerId, SessionId, Zxid};
use zoo_core::lineage::Lineage;
use zoo_core::quorum::Membership;
use zoo_core::wire::acl::Id;
use zoo_core::wire::capabilities::Capabilities;
use zoo_core::wire::election::{Hello, HelloForm, Notification, ServerState, put_frame, read_frame};
use zoo_core::wire::jute::{DecodeError, Reader};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::quorum::{
    self, DiskRoom, ForwardedRequest, LeaderInfo, LearnerInfo, PacketReader, PacketType, QuorumPacket, StateSummary,
};
use zoo_core::wire::session_key::KeyUse;
use zoo_core::wire::timing::{Terms, Timing};

const DATA_MAX: usize = 2048;

const MEMBERS: &str =
    "server.1=a:1:2|[::1]:3:4:participant;0.0.0.0:5\nserver.2=b:1:2:observer\ngroup.1=1\nweight.1=2\nversion=1f";

/// Returns the number of whole packets.
pub fn run(bytes: &[u8]) -> usize {
    let (packets, error) = read(bytes, usize::MAX, false);
    assert_eq!(read(bytes, 1, false), (packets.clone(), error));
    assert_eq!(read(bytes, 61, true).0, packets);
    for packet in &packets {
        let encoded = encode(std::slice::from_ref(packet));
        assert_eq!(encoded.len(), packet.encoded_len());
        assert_eq!(read(&encoded, usize::MAX, false), (vec![packet.clone()], None));
        check_data(packet);
    }
    let mut reader = PacketReader::new(DATA_MAX);
    reader.push(bytes);
    if let Some((count, last)) = reader.take_acks() {
        assert_eq!((packets[count - 1].kind, packets[count - 1].zxid), (last.kind, last.zxid));
    }
    check_election(bytes);
    packets.len()
}

/// Reads pieces of `piece_len` bytes, up to the first error. `lends` adds the fast paths.
fn read(bytes: &[u8], piece_len: usize, lends: bool) -> (Vec<QuorumPacket>, Option<DecodeError>) {
    let mut reader = PacketReader::new(DATA_MAX);
    let mut packets = Vec::new();
    for piece in bytes.chunks(piece_len) {
        reader.push(piece);
        loop {
            if lends {
                assert!(reader.peek_requests().all(|(_, body)| body.len() < reader.unread_len()));
                reader.take_while(|kind, zxid, data| {
                    packets.push(QuorumPacket { kind, zxid, data: data.map(|it| it.to_vec().into()), authinfo: None });
                    true
                });
            }
            match reader.next_packet() {
                Ok(Some(packet)) => packets.push(packet),
                Ok(None) => break,
                Err(error) => return (packets, Some(error)),
            }
        }
    }
    (packets, None)
}

fn encode(packets: &[QuorumPacket]) -> Vec<u8> {
    let mut out = Vec::new();
    packets.iter().for_each(|packet| packet.encode(&mut out));
    out
}

/// Tries the decoders of all types, so that the fuzzer need not guess the type.
fn check_data(packet: &QuorumPacket) {
    let room = DiskRoom::of(packet);
    assert_eq!(DiskRoom::of(&room.packet()), room);
    let Some(data) = &packet.data else { return };
    let info = LearnerInfo::decode(Some(data));
    if info.server.is_some() && info.capabilities != Capabilities::NONE {
        assert_eq!(LearnerInfo::decode(Some(&info.to_bytes())), info);
    }
    if let Some(info) = LeaderInfo::decode(data).ok().filter(|info| info.capabilities != Capabilities::NONE) {
        assert_eq!(LeaderInfo::decode(&info.to_bytes()).as_ref(), Ok(&info));
        check_lineage(&info.lineage);
    }
    if let Ok(request) = ForwardedRequest::decode(data) {
        assert_eq!(request.to_bytes(), data);
    }
    if let Ok(touches) = quorum::decode_touches(data) {
        assert_eq!(quorum::touches_to_bytes(&touches), data);
    }
    if let Ok(sessions) = quorum::decode_moved(data) {
        assert_eq!(quorum::moved_to_bytes(&sessions), data);
    }
    if let (Ok((session, timeout_ms)), Some(password)) =
        (quorum::decode_revalidate(data), quorum::revalidated_password(data))
    {
        assert!(data.starts_with(&quorum::revalidate_with_password(session, timeout_ms, &password)));
    }
    if let Ok((session, is_valid)) = quorum::decode_revalidated(data) {
        assert_eq!(
            quorum::decode_revalidated(&quorum::revalidated_to_bytes(session, is_valid)),
            Ok((session, is_valid))
        );
    }
    if let Some(terms) = Terms::decode(data) {
        assert!(data.starts_with(&terms.to_bytes()));
    }
    check_members(&String::from_utf8_lossy(data));
}

fn check_lineage(bytes: &[u8]) {
    let Some(lineage) = Lineage::decode(&mut Reader::new(bytes)) else { return };
    let mut encoded = Vec::new();
    lineage.encode(&mut encoded);
    assert!(bytes.starts_with(&encoded));
    // A learner compares it with its own, which must not panic.
    let position = StateSummary { current: Epoch(2), last: Zxid::new(Epoch(2), 7) };
    for own in [Lineage::unknown(position.last), lineage.up_to(position)] {
        std::hint::black_box((own.compare(position, position.last, &lineage), lineage.leaders_position()));
    }
}

fn check_members(text: &str) {
    let Ok(members) = Membership::parse_text(text) else { return };
    let written = members.to_text();
    assert_eq!(Membership::parse_text(&written).map(|again| again.to_text()).ok(), Some(written));
}

fn check_election(bytes: &[u8]) {
    let Ok(Some((hello, len))) = Hello::read(bytes) else { return };
    assert!(matches!(Hello::read(&bytes[..len - 1]), Ok(None)));
    assert!(hello.addresses.iter().all(|(host, _)| !host.is_empty()));
    let mut rest = &bytes[len..];
    while let Ok(Some((payload, len))) = read_frame(rest) {
        rest = &rest[len..];
        let Ok(vote) = Notification::decode(payload) else { continue };
        let mut encoded = Vec::new();
        vote.encode(&mut encoded);
        let again = Notification::decode(&encoded).expect("our own encoding");
        assert_eq!(
            Notification { version: vote.version, config: again.config.filter(|_| vote.config.is_some()), ..again },
            vote
        );
        check_members(vote.config.as_deref().unwrap_or_default());
    }
}

/// What a learner, a leader and a voter send.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let session = SessionId(0x100_0000_0000_0001);
    let zxid = Zxid::new(Epoch(2), 7);
    let second = Duration::from_secs(1);
    let capabilities = Capabilities::own(KeyUse::InUse);
    let position = StateSummary { current: Epoch(2), last: zxid };
    let timing = Some(Timing { tick: second, earlier_hold: second });
    let info = LearnerInfo { capabilities, summary: Some(position), timing, ..LearnerInfo::apache(ServerId(1), 0) };
    let request = ForwardedRequest::encode(session, 1, OpCode::DELETE, b"\0\0\0\x02/a\xff\xff\xff\xff");
    let authinfo = Some([Id::new("ip", "127.0.0.1"), Id::new("digest", "bob:x")].into());
    let packet = |kind, data| QuorumPacket::with_data(kind, zxid, data);
    let learner = encode(&[
        packet(PacketType::FOLLOWERINFO, info.to_bytes()),
        QuorumPacket::new(PacketType::ACK, zxid),
        QuorumPacket { authinfo, ..packet(PacketType::REQUEST, request) },
        packet(PacketType::PING, quorum::touches_to_bytes(&[(session, 4000)])),
        packet(PacketType::REVALIDATE, quorum::revalidate_with_password(session, 4000, &[7; 16])),
    ]);
    let mut lineage = Vec::new();
    Lineage::unknown(zxid).continued(position, Epoch(3), 9).encode(&mut lineage);
    let leader = encode(&[
        packet(PacketType::LEADERINFO, LeaderInfo::new(capabilities, lineage).to_bytes()),
        packet(PacketType::NEWLEADER, MEMBERS.into()),
        packet(PacketType::TERMS, Terms { lease: second, hold: second }.to_bytes()),
        DiskRoom::UNLIMITED.packet(),
    ]);
    vec![("learner".to_owned(), learner), ("leader".to_owned(), leader), ("voter".to_owned(), voter(zxid))]
}

fn voter(zxid: Zxid) -> Vec<u8> {
    let mut bytes = Vec::new();
    let addresses = vec![("a".to_owned(), 2), ("::1".to_owned(), 4)];
    Hello { form: HelloForm::V2, server: ServerId(1), addresses }.encode(&mut bytes);
    let config = Some(MEMBERS.to_owned());
    let state = ServerState::Looking;
    let vote = Notification { state, leader: ServerId(1), zxid, election_epoch: 1, peer_epoch: 2, version: 2, config };
    let mut payload = Vec::new();
    vote.encode(&mut payload);
    put_frame(&payload, &mut bytes);
    bytes
}
