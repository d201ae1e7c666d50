//! Tests TLS certificate checks, protocol and cipher settings, and record handling.
//!
//! The tests run complete handshakes in memory, with rustls as the client and the certificates in `tests/data/stores`.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{
    ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme, StreamOwned, SupportedCipherSuite,
};

use super::acceptor::cipher_suites;
use super::session::ReadStatus;
use super::*;

fn sections(name: &str, label: &str) -> Vec<Vec<u8>> {
    let path = format!("{}/../../tests/data/stores/{name}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{path}: {error}"));
    text.split(&format!("-----BEGIN {label}-----"))
        .skip(1)
        .map(|rest| rest.split("-----END").next().expect("text"))
        .map(|body| STANDARD.decode(body.split_whitespace().collect::<String>()).expect("base64"))
        .collect()
}

fn certificates(name: &str) -> Vec<CertificateDer<'static>> {
    sections(name, "CERTIFICATE").into_iter().map(CertificateDer::from).collect()
}

fn key(name: &str) -> PrivateKeyDer<'static> {
    PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(sections(name, "PRIVATE KEY").remove(0)))
}

fn acceptor(client_auth: ClientAuth, protocols: &[Protocol]) -> Acceptor {
    let identity = Identity { key: key("server.pem"), chain: certificates("server.pem") };
    let (keys, _) = Keys::load(vec![identity]).expect("a good key");
    Acceptor::new(keys, certificates("trust.pem"), client_auth, protocols, None).expect("good stores")
}

/// A TLS client policy that trusts every server. It presents the given client certificate, even one that rustls would
/// refuse to use.
#[derive(Debug)]
struct Anybody(Option<Arc<CertifiedKey>>);

impl ResolvesClientCert for Anybody {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.clone()
    }

    fn has_certs(&self) -> bool {
        self.0.is_some()
    }
}

impl ServerCertVerifier for Anybody {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto::provider().signature_verification_algorithms.supported_schemes()
    }
}

fn client(shown: Option<(&str, &str)>, protocol: Protocol) -> ClientConnection {
    let versions: &[_] = match protocol {
        Protocol::Tls12 => &[&rustls::version::TLS12],
        Protocol::Tls13 => &[&rustls::version::TLS13],
    };
    let provider = Arc::new(crypto::provider());
    let shown = shown.map(|(certificate, own_key)| {
        let key = provider.key_provider.load_private_key(key(own_key)).expect("a key");
        Arc::new(CertifiedKey::new(certificates(certificate), key))
    });
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .expect("versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Anybody(None)))
        .with_client_cert_resolver(Arc::new(Anybody(shown)));
    ClientConnection::new(Arc::new(config), "localhost".try_into().expect("a name")).expect("a client")
}

/// Runs a handshake, passing `step` bytes at a time in each direction. Returns the server's session on success.
fn run_handshake(acceptor: &Acceptor, client: &mut ClientConnection, step: usize) -> Result<Session, String> {
    let mut server = Session::new(acceptor);
    let mut plaintext = Vec::new();
    loop {
        let mut records = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut records).expect("writing to a Vec cannot fail");
        }
        let is_over = records.is_empty();
        for piece in records.chunks(step) {
            server.decrypt(piece, &mut plaintext)?;
        }
        let mut answer = Vec::new();
        server.unsent(&mut answer);
        if is_over && answer.is_empty() {
            assert!(plaintext.is_empty() && !server.is_handshaking() && !client.is_handshaking());
            return Ok(server);
        }
        let mut rest = answer.as_slice();
        while !rest.is_empty() {
            client.read_tls(&mut rest).expect("space");
            client.process_new_packets().map_err(|error| format!("client: {error}"))?;
        }
    }
}

const BOTH: [Protocol; 2] = [Protocol::Tls12, Protocol::Tls13];

/// An acceptor that admits every client, for tests of complete servers.
pub(crate) fn open_acceptor() -> Acceptor {
    acceptor(ClientAuth::None, &BOTH)
}

/// A TLS client for tests of complete servers.
pub(crate) fn established(stream: TcpStream, protocol: Protocol) -> impl Read + Write {
    StreamOwned::new(client(None, protocol), stream)
}

/// The client's first message.
pub(crate) fn greeting() -> Vec<u8> {
    let mut records = Vec::new();
    client(None, Protocol::Tls13).write_tls(&mut records).expect("writing to a Vec cannot fail");
    records
}

#[test]
fn trusted_clients_are_accepted_and_identified_by_subject() {
    let acceptor = acceptor(ClientAuth::Need, &BOTH);
    for protocol in BOTH {
        for (name, subject) in [
            (
                "client.pem",
                "CN=caf\u{e9} \\#1,1.2.840.113549.1.9.1=#16056140622e63,OU=keepers+UID=7,O=Zoo\\, Inc.,C=DE",
            ),
            ("client_v1.pem", "CN=client"),
            ("client_middle.pem", "CN=below the middle"),
            ("client_self.pem", "CN=self made"),
        ] {
            let mut client = client(Some((name, name)), protocol);
            let session = run_handshake(&acceptor, &mut client, usize::MAX)
                .unwrap_or_else(|error| panic!("{name} {protocol:?}: {error}"));
            assert_eq!(session.client().as_deref(), Some(subject), "{name} {protocol:?}");
        }
    }
}

#[test]
fn the_first_hello_gives_a_post_quantum_key() {
    let mut client = client(None, Protocol::Tls13);
    run_handshake(&open_acceptor(), &mut client, usize::MAX).unwrap();
    assert_eq!(client.handshake_kind(), Some(rustls::HandshakeKind::Full));
    assert_eq!(client.negotiated_key_exchange_group().unwrap().name(), rustls::NamedGroup::X25519MLKEM768);
}

#[test]
fn untrusted_clients_are_rejected() {
    let acceptor = acceptor(ClientAuth::Need, &BOTH);
    for protocol in BOTH {
        for (shown, key, words) in [
            ("untrusted.pem", "untrusted.pem", "UnknownIssuer"),
            ("client_expired.pem", "client_expired.pem", "xpired"),
            ("client_leaf.pem", "client_leaf.pem", "UnknownIssuer"),
            // The client presents a certificate that does not belong to its key.
            ("client.pem", "untrusted.pem", "BadSignature"),
            ("client_v1.pem", "untrusted.pem", "BadSignature"),
            ("client_self.pem", "untrusted.pem", "BadSignature"),
        ] {
            let refused = run_handshake(&acceptor, &mut client(Some((shown, key)), protocol), usize::MAX);
            let problem = refused.err().unwrap_or_else(|| panic!("{shown} with the key of {key} was accepted"));
            assert!(problem.contains(words), "{shown} {protocol:?}: {problem}");
        }
        let nobody = run_handshake(&acceptor, &mut client(None, protocol), usize::MAX);
        assert!(nobody.is_err_and(|problem| problem.contains("certificate")), "{protocol:?}");
    }
}

#[test]
fn client_auth_want_and_none_make_certificates_optional() {
    for client_auth in [ClientAuth::Want, ClientAuth::None] {
        let acceptor = acceptor(client_auth, &BOTH);
        let session = run_handshake(&acceptor, &mut client(None, Protocol::Tls13), usize::MAX).unwrap();
        assert_eq!(session.client(), None);
        let mut known = client(Some(("client_v1.pem", "client_v1.pem")), Protocol::Tls12);
        let session = run_handshake(&acceptor, &mut known, usize::MAX).unwrap();
        assert_eq!(session.client().is_some(), client_auth == ClientAuth::Want);
    }
    let wanted = acceptor(ClientAuth::Want, &BOTH);
    let mut untrusted = client(Some(("untrusted.pem", "untrusted.pem")), Protocol::Tls13);
    assert!(run_handshake(&wanted, &mut untrusted, usize::MAX).is_err(), "a presented certificate must be valid");
}

#[test]
fn input_may_be_split_at_any_point() {
    let acceptor = acceptor(ClientAuth::Need, &BOTH);
    for (protocol, step) in [(Protocol::Tls12, 1), (Protocol::Tls13, 3)] {
        let mut client = client(Some(("client.pem", "client.pem")), protocol);
        let mut server = run_handshake(&acceptor, &mut client, step).unwrap();
        // Send more than one record in each direction.
        let text: Vec<u8> = (0..100_000_u32).map(|at| (at % 251) as u8).collect();
        client.set_buffer_limit(None);
        client.writer().write_all(&text).unwrap();
        let mut records = Vec::new();
        while client.wants_write() {
            client.write_tls(&mut records).unwrap();
        }
        let mut plaintext = Vec::new();
        for piece in records.chunks(1000) {
            assert_eq!(server.decrypt(piece, &mut plaintext), Ok(ReadStatus::Open));
        }
        assert!(plaintext == text);

        let mut ciphertext = Vec::new();
        server.encrypt(&text);
        server.end(&mut ciphertext);
        let (mut received, mut rest) = (Vec::new(), ciphertext.as_slice());
        while !rest.is_empty() {
            client.read_tls(&mut rest).unwrap();
            let state = client.process_new_packets().unwrap();
            let before = received.len();
            received.resize(before + state.plaintext_bytes_to_read(), 0);
            client.reader().read_exact(&mut received[before..]).unwrap();
        }
        assert!(received == text);
        assert_eq!(client.reader().read(&mut [0]).unwrap(), 0, "the client sees a clean close");

        client.send_close_notify();
        let mut records = Vec::new();
        client.write_tls(&mut records).unwrap();
        assert_eq!(server.decrypt(&records, &mut plaintext), Ok(ReadStatus::Ended));
    }
}

#[test]
fn tampered_records_are_rejected() {
    let acceptor = acceptor(ClientAuth::None, &BOTH);
    let mut client = client(None, Protocol::Tls13);
    let mut server = run_handshake(&acceptor, &mut client, usize::MAX).unwrap();
    client.writer().write_all(b"ruok").unwrap();
    let mut records = Vec::new();
    client.write_tls(&mut records).unwrap();
    *records.last_mut().unwrap() ^= 1;
    let mut plaintext = Vec::new();
    assert!(server.decrypt(&records, &mut plaintext).is_err() && plaintext.is_empty());
    assert!(server.has_output(), "an alert");
    // After the error, the server may still call `encrypt` for queued responses. No record may follow the alert.
    let mut alert = Vec::new();
    server.unsent(&mut alert);
    server.encrypt(b"an answer");
    assert!(!server.has_output(), "nothing follows the alert");
    for bytes in [&b"ruok"[..], &[0, 0, 0, 45, 0, 0], &[TLS_HANDSHAKE, 3, 1, 0xff, 0xff], &[TLS_HANDSHAKE; 600]] {
        assert!(Session::new(&acceptor).decrypt(bytes, &mut plaintext).is_err(), "{bytes:?}");
    }
}

#[test]
fn protocol_versions_and_cipher_suites_follow_the_configuration() {
    let only = acceptor(ClientAuth::None, &[Protocol::Tls13]);
    assert!(run_handshake(&only, &mut client(None, Protocol::Tls12), usize::MAX).is_err());
    assert!(run_handshake(&only, &mut client(None, Protocol::Tls13), usize::MAX).is_ok());

    let suite = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256".to_owned();
    assert!(cipher_suites().contains(&suite) && cipher_suites().contains(&"TLS_AES_128_GCM_SHA256".to_owned()));
    let identity = || Identity { key: key("server.pem"), chain: certificates("server.pem") };
    let with = |identities, suites: Option<&[String]>| {
        let (keys, _) = Keys::load(identities)?;
        Acceptor::new(keys, Vec::new(), ClientAuth::None, &BOTH, suites).map(drop)
    };
    assert_eq!(with(vec![identity()], Some(&[suite])), Ok(()));
    assert_eq!(with(vec![identity()], Some(&["x".to_owned()])), Err(TlsError::NoCipherSuite));
    assert_eq!(with(Vec::new(), None), Err(TlsError::NoKey));
    let mixed = Identity { key: key("client.pem"), chain: certificates("server.pem") };
    assert_eq!(with(vec![mixed], None), Err(TlsError::Certificate("it belongs to another key".to_owned())));
    let bare = Identity { key: key("server.pem"), chain: Vec::new() };
    assert!(matches!(with(vec![bare], None), Err(TlsError::Certificate(_))));
}

fn connector(trusted: &str, names: HostNames, shown: Option<&str>) -> Connector {
    let keys = shown.map(|name| {
        let identity = Identity { key: key(name), chain: certificates(name) };
        Keys::load(vec![identity]).expect("a good key").0
    });
    Connector::new(keys, certificates(trusted), names, &BOTH, None).expect("good stores")
}

/// Runs a handshake between this crate's client and server. Returns the client's error if it fails.
fn connect(connector: &Connector, acceptor: &Acceptor, host: &str) -> Result<(), String> {
    let (mut client, mut server) = (Session::connect(connector, host)?, Session::new(acceptor));
    let (mut plaintext, mut refused) = (Vec::new(), None);
    loop {
        let (mut hello, mut answer) = (Vec::new(), Vec::new());
        client.unsent(&mut hello);
        if refused.is_none() {
            refused = server.decrypt(&hello, &mut plaintext).err();
        }
        server.unsent(&mut answer);
        if answer.is_empty() {
            assert!(refused.is_none() && !client.is_handshaking() && !server.is_handshaking());
            return Ok(());
        }
        client.decrypt(&answer, &mut plaintext)?;
    }
}

#[test]
fn a_client_trusts_servers_by_authority_and_name() {
    let acceptor = acceptor(ClientAuth::Need, &BOTH);
    let own = Some("client.pem");
    let checked = connector("ca.pem", HostNames::Checked, own);
    for host in ["localhost", "127.0.0.1"] {
        assert_eq!(connect(&checked, &acceptor, host), Ok(()));
    }
    let error = connect(&checked, &acceptor, "zk1.example").expect_err("host name mismatch");
    assert!(error.contains("not for zk1.example"), "{error}");
    assert_eq!(connect(&connector("ca.pem", HostNames::Ignored, own), &acceptor, "zk1.example"), Ok(()));
    let error = connect(&connector("untrusted.pem", HostNames::Ignored, own), &acceptor, "localhost");
    assert!(error.expect_err("an untrusted certificate").contains("is not trusted"));
    let error = connect(&connector("ca.pem", HostNames::Checked, None), &acceptor, "localhost");
    assert_eq!(error, Err("the server requires a client certificate".to_owned()));
}

#[test]
fn a_certificate_without_alternative_names_is_matched_by_common_name() {
    // This certificate is self-signed, and its common name is "self made".
    let identity = Identity { key: key("client_self.pem"), chain: certificates("client_self.pem") };
    let keys = Keys::load(vec![identity]).expect("a good key").0;
    let acceptor = Acceptor::new(keys, Vec::new(), ClientAuth::None, &BOTH, None).expect("a good key");
    let checked = connector("client_self.pem", HostNames::Checked, None);
    let error = connect(&checked, &acceptor, "localhost").expect_err("host name mismatch");
    assert_eq!(error, "the server's certificate is for self made, not for localhost");
    assert_eq!(connect(&connector("client_self.pem", HostNames::Ignored, None), &acceptor, "localhost"), Ok(()));
}

#[test]
fn the_key_usage_limit_counts_encrypted_blocks_instead_of_records() {
    for protocol in BOTH {
        let acceptor = acceptor(ClientAuth::None, &BOTH).with_key_blocks_max(3000);
        let mut server = run_handshake(&acceptor, &mut client(None, protocol), usize::MAX).unwrap();
        let mut ciphertext = Vec::new();
        for _ in 0..999 {
            server.encrypt(b"ten bytes.");
        }
        assert!(!server.is_at_key_limit(), "{protocol:?}: two blocks each");
        server.encrypt(&[0; 16 * 1000]);
        assert_eq!(server.is_at_key_limit(), protocol == Protocol::Tls12);
        // Even after the key has reached its usage limit, the server can send its remaining output.
        server.unsent(&mut ciphertext);
        server.encrypt(b"the last answer");
        assert!(server.has_output());
    }
    // rustls's own limit on records per key must be disabled. At that limit, rustls would close the connection without
    // sending the remaining output.
    let suites = open_acceptor().config().crypto_provider().cipher_suites.clone();
    let limits = suites.iter().filter_map(|suite| match suite {
        SupportedCipherSuite::Tls12(suite) => Some(suite.common.confidentiality_limit),
        SupportedCipherSuite::Tls13(_) => None,
    });
    assert_eq!(limits.min(), Some(u64::MAX));
}
