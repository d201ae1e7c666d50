//! Tests in which an attacker knows a session's id and tries to take over that session.

use std::net::SocketAddr;

use zoo_core::session::password as apaches;
use zoo_core::wire::connect::Password;

use super::*;

/// Resumes a session or opens a new one. Returns `None` if the server refuses it or is not serving clients yet.
fn open_or_resume(server: SocketAddr, session: SessionId, password: Password) -> Option<(TcpStream, ConnectResponse)> {
    let stream = TcpStream::connect(server).expect("connects");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a live socket");
    let request = ConnectRequest {
        protocol_version: 0,
        last_zxid_seen: Zxid::ZERO,
        timeout_ms: 40_000,
        session,
        password: &password,
        read_only: Some(false),
    };
    let mut out = Vec::new();
    put_frame(&mut out, |out| request.encode(out));
    (&stream).write_all(&out).ok()?;
    let answer = try_receive(&stream).ok()?;
    let response = ConnectResponse::decode(&mut Reader::new(&answer)).expect("an answer to the handshake");
    (response.timeout_ms > 0).then_some((stream, response))
}

/// Opens a session with an unpredictable password. At first, an ensemble derives passwords from the session id, as
/// Apache does. It switches to unpredictable passwords once all members have connected. This function retries until
/// that has happened.
fn protected(server: SocketAddr) -> (TcpStream, ConnectResponse) {
    let deadline = clock::now() + TIMEOUT;
    loop {
        if let Some((stream, response)) = open_or_resume(server, SessionId::NONE, [0; PASSWORD_LEN])
            && response.password != apaches(response.session)
        {
            return (stream, response);
        }
        assert!(clock::now() < deadline, "new sessions still get Apache's predictable passwords");
    }
}

fn is_served(client: &TcpStream) -> bool {
    let mut out = Vec::new();
    put_get(&mut out, 1);
    let mut stream = client;
    stream.write_all(&out).is_ok() && try_receive(client).is_ok_and(|answer| header(&answer).err == ErrorCode::OK)
}

#[test]
fn a_standalone_server_prevents_session_hijacking() {
    let folder = tempfile::tempdir().expect("a folder");
    let server = Server::start(Options::in_folder(folder.path())).expect("starts");
    let (owner, ConnectResponse { session, password, .. }) =
        open_or_resume(server.address(), SessionId::NONE, [0; PASSWORD_LEN]).expect("a session");
    assert!(open_or_resume(server.address(), session, apaches(session)).is_none());
    assert!(is_served(&owner));
    server.stop();

    // A session's original password stays valid across restarts. This holds even if `session_keys` is turned off and
    // the server therefore issues Apache's predictable passwords.
    let mut options = Options::in_folder(folder.path());
    let server = Server::start(options.clone()).expect("starts again");
    assert!(open_or_resume(server.address(), session, apaches(session)).is_none());
    assert_eq!(open_or_resume(server.address(), session, password).expect("its session").1.password, password);
    server.stop();
    options.session_keys = false;
    let server = Server::start(options.clone()).expect("starts again");
    assert_eq!(open_or_resume(server.address(), session, password).expect("its session").1.password, apaches(session));
    server.stop();
    options.session_keys = true;
    let server = Server::start(options).expect("starts again");
    for known in [apaches(session), password] {
        assert!(open_or_resume(server.address(), session, known).is_some(), "clients may have either password");
    }
    let (_, new) = open_or_resume(server.address(), SessionId::NONE, [0; PASSWORD_LEN]).expect("a session");
    assert_ne!(new.password, apaches(new.session), "the next key is in use");
    server.stop();
}

#[test]
fn every_ensemble_member_prevents_session_hijacking() {
    let ensemble = Ensemble::builder(3).temporary().start().expect("starts");
    let members = [0, 1, 2].map(|index| ensemble.member(index).address());
    // All members must be serving before the loop starts, because a member that is still synchronizing refuses even the
    // correct password. `members.map(protected)` ensures this by opening a session on every member.
    for (owner, ConnectResponse { session, password, .. }) in members.map(protected) {
        assert!(members.iter().all(|member| open_or_resume(*member, session, apaches(session)).is_none()));
        assert!(is_served(&owner));
        for member in members {
            assert_eq!(open_or_resume(member, session, password).expect("its session").1.password, password);
        }
    }
    ensemble.stop();
}
