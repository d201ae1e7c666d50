//! Tests TLS against complete servers, from the client's side.

use super::*;
use crate::server::options::{ClientNames, TlsOptions};
use crate::tls::{Acceptor, Protocol, tests as tls};

fn start(folder: &std::path::Path, acceptor: Acceptor, handshakes_max: u32) -> Server {
    let mut options = watched(folder);
    options.secure_listen = options.listen;
    options.shard.core.tick_ms = 80;
    options.shard.tls = Some(TlsOptions {
        acceptor,
        port_unification: false,
        handshakes_max,
        handshake_timeout: TIMEOUT,
        client_names: ClientNames::Ignored,
    });
    Server::start(options).expect("starts")
}

fn dial(server: &Server) -> TcpStream {
    let stream = TcpStream::connect(server.secure_address().expect("a port with TLS")).expect("connects");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a live socket");
    stream
}

/// Reads the next frame. Returns `None` if the connection has closed.
fn next(stream: &mut impl Read) -> Option<Vec<u8>> {
    let mut len = [0; 4];
    stream.read_exact(&mut len).ok()?;
    let mut frame = vec![0; u32::from_be_bytes(len) as usize];
    stream.read_exact(&mut frame).ok()?;
    Some(frame)
}

/// Opens or resumes a session, and returns its id and password.
fn greet(stream: &mut (impl Read + Write), session: SessionId, password: &[u8]) -> (SessionId, Vec<u8>) {
    let (last_zxid_seen, read_only) = (Zxid::ZERO, Some(false));
    let request =
        ConnectRequest { protocol_version: 0, last_zxid_seen, timeout_ms: 30_000, session, password, read_only };
    let mut out = Vec::new();
    put_frame(&mut out, |out| request.encode(out));
    stream.write_all(&out).expect("sent");
    let answer = next(stream).expect("an answer to the handshake");
    let response = ConnectResponse::decode(&mut Reader::new(&answer)).expect("an answer to the handshake");
    (response.session, response.password.to_vec())
}

/// Sends up to `groups` groups of writes, and stops early if the server closes the connection. Returns the number of
/// responses.
fn write_to(stream: &mut (impl Read + Write), groups: i32) -> i32 {
    const GROUP: i32 = 20;
    let mut answered = 0;
    for _ in 0..groups {
        let mut out = Vec::new();
        (0..GROUP).for_each(|xid| put_set(&mut out, xid));
        if stream.write_all(&out).is_err() {
            return answered;
        }
        for _ in 0..GROUP {
            let Some(answer) = next(stream) else { return answered };
            assert_eq!(header(&answer).err, ErrorCode::OK);
            answered += 1;
        }
    }
    answered
}

/// A TLS key may only encrypt a limited amount of data, and TLS 1.2 cannot change its keys. So the server eventually
/// closes the connection, but only after it has answered every request that it has executed.
#[test]
fn a_connection_at_its_tls_key_limit_is_closed_after_its_pending_responses() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = start(folder.path(), tls::open_acceptor().with_key_blocks_max(1000), 10);
    let mut old = tls::established(dial(&server), Protocol::Tls12);
    let (session, password) = greet(&mut old, SessionId::NONE, &[0; PASSWORD_LEN]);
    let answered = write_to(&mut old, i32::MAX);
    assert!(answered > 1000 / 16, "the connection was closed after only {answered} responses");

    let mut next_one = tls::established(dial(&server), Protocol::Tls12);
    assert_eq!(greet(&mut next_one, session, &password).0, session, "the session is resumed");
    let mut out = Vec::new();
    put_get(&mut out, 1);
    next_one.write_all(&out).expect("sent");
    let answer = next(&mut next_one).expect("an answer");
    let mut body = Reader::new(&answer[ReplyHeader::LEN..]);
    body.buffer().expect("data");
    let stat = Stat::decode(&mut body).expect("a stat");
    assert_eq!(stat.version, answered, "each write that was executed was answered");

    let mut new = tls::established(dial(&server), Protocol::Tls13);
    greet(&mut new, SessionId::NONE, &[0; PASSWORD_LEN]);
    let groups = answered / 20 * 3;
    assert_eq!(write_to(&mut new, groups), groups * 20, "TLS 1.3 changes its keys by itself");
    server.stop();
}

/// Many concurrent TLS handshakes must not starve a client that is already connected. Handshakes are slow, because the
/// server computes a signature for each one.
#[test]
fn a_client_is_served_between_the_handshakes_of_others() {
    const HANDSHAKES: usize = 200;
    let folder = tempfile::tempdir().expect("a folder");
    let server = start(folder.path(), tls::open_acceptor(), HANDSHAKES as u32);
    let other = connect(&server);
    let greeting = tls::greeting();
    let mut waiting: Vec<_> = (0..HANDSHAKES).map(|_| dial(&server)).collect();
    for stream in &waiting {
        (&mut &*stream).write_all(&greeting).expect("sent");
        stream.set_nonblocking(true).expect("a live socket");
    }
    let mut served = 0;
    while !waiting.is_empty() {
        let mut out = Vec::new();
        put_request(&mut out, served, OpCode::PING, |_| {});
        (&other).write_all(&out).expect("sent");
        receive(&other);
        served += 1;
        waiting.retain(|stream| stream.peek(&mut [0]).is_err());
    }
    assert!(served > 20, "{served} requests were answered during {HANDSHAKES} handshakes");
    server.stop();
}

/// Whether a new client's first attempt succeeds within half of [`TIMEOUT`]. `meanwhile` is called while it waits.
fn is_accepted(server: &Server, mut meanwhile: impl FnMut()) -> bool {
    let (stream, end) = (dial(server), clock::now() + TIMEOUT / 2);
    (&stream).write_all(&tls::greeting()).expect("sent");
    stream.set_read_timeout(Some(TIMEOUT / 200)).expect("a live socket");
    while clock::now() < end {
        meanwhile();
        if let Ok(len) = stream.peek(&mut [0]) {
            return len > 0;
        }
    }
    false
}

#[test]
fn a_client_that_is_silent_in_its_handshake_is_evicted() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = start(folder.path(), tls::open_acceptor(), 2);
    let silent = [dial(&server), dial(&server)];
    (&silent[0]).write_all(&tls::greeting()).expect("sent");
    assert!(is_accepted(&server, || {}), "two silent clients keep all others out");
    server.stop();
}

#[test]
fn a_client_that_sends_its_handshake_byte_by_byte_is_evicted() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = start(folder.path(), tls::open_acceptor(), 1);
    let (slow, greeting, begun) = (dial(&server), tls::greeting(), clock::now());
    let mut sent = 0;
    let send = || {
        // The slow client sends single bytes, so it is never silent for long.
        if clock::now().since(begun) > TIMEOUT / 100 * sent as u32 {
            let _ = (&slow).write_all(&greeting[sent..=sent]);
            sent += 1;
        }
    };
    assert!(is_accepted(&server, send), "a slow client keeps all others out");
    server.stop();
}
