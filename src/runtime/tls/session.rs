//! The TLS state of one connection: decrypts incoming records and encrypts outgoing plaintext.
//!
//! Incoming data uses a bounded amount of memory. rustls buffers at most one incomplete record or handshake message (up
//! to 64 KiB). A complete record is decrypted and passed to the caller at once. Memory for outgoing data is not
//! bounded, so the caller must encrypt only as much as it can send soon.
//!
//! **How long a key lasts.** One AES-GCM key can safely encrypt at most 2^34 blocks of 16 bytes
//! (<https://eprint.iacr.org/2024/051>). TLS 1.3 replaces its keys automatically. TLS 1.2 cannot, so a TLS 1.2
//! connection must be closed before it exceeds the limit ([`Session::is_at_key_limit`]).
//!
//! This module counts the encrypted blocks itself, because rustls would close TLS 1.2 connections much too early.
//! rustls counts records, and assumes that each has the maximum size of 16 KiB. So it would close a connection after
//! 2^24 responses, however short they are.
//!
//! For example, take 10,000 responses per second, each of about 128 bytes. With rustls's count, the connection lasts
//! half an hour. With this module's count, it lasts two days.

use std::io::{Read, Write};

use rustls::{ClientConnection, Connection, Error, ProtocolVersion, ServerConnection};

use super::acceptor::{Acceptor, KEY_BLOCKS_MAX};
use super::certificate::Certificate;
use super::connector::{self, Connector};

/// The first byte of a TLS handshake (RFC 8446, 5.1: the record type). It tells TLS apart from plaintext: neither a
/// four-letter command nor the length prefix of a ZooKeeper handshake begins with this byte.
pub const TLS_HANDSHAKE: u8 = 0x16;

/// The most plaintext that one record holds (RFC 8446, 5.1).
pub const RECORD_MAX: usize = 16 << 10;

/// The AES block size in bytes.
const BLOCK: u64 = 16;

/// One TLS connection. See the module documentation.
#[derive(Debug)]
pub struct Session {
    tls: Connection,
    /// How many more AES blocks the session may safely encrypt with its key (see [`Session::is_at_key_limit`]).
    blocks_left: u64,
}

/// The state of the connection after processing input.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadStatus {
    /// The peer may send more data.
    Open,
    /// The peer has closed its side of the connection.
    Ended,
}

impl Session {
    /// Creates the server side of a connection.
    pub fn new(acceptor: &Acceptor) -> Self {
        let mut connection = ServerConnection::new(acceptor.config())
            .unwrap_or_else(|error| panic!("a configuration that was accepted cannot be used: {error}"));
        // rustls needs no buffer limit, because the caller limits how much it encrypts.
        connection.set_buffer_limit(None);
        Self { tls: connection.into(), blocks_left: acceptor.key_blocks_max() }
    }

    /// Begins a client handshake with the server named `host`. Call [`Session::unsent`] to get the first records to
    /// send.
    ///
    /// # Errors
    /// If host name verification is enabled and `host` is neither a valid DNS name nor an IP address.
    pub fn connect(connector: &Connector, host: &str) -> Result<Self, String> {
        let mut connection = ClientConnection::new(connector.config(), connector.name(host)?)
            .unwrap_or_else(|error| panic!("a configuration that was accepted cannot be used: {error}"));
        connection.set_buffer_limit(None);
        Ok(Self { tls: connection.into(), blocks_left: KEY_BLOCKS_MAX })
    }

    fn explain(&self, error: &Error) -> String {
        match self.tls {
            Connection::Client(_) => connector::explain(error),
            Connection::Server(_) => error.to_string(),
        }
    }

    /// Whether the handshake is still in progress.
    pub fn is_handshaking(&self) -> bool {
        self.tls.is_handshaking()
    }

    /// Decrypts bytes from the socket and appends the plaintext to `plaintext`. After an error, [`Session::unsent`]
    /// returns the alert for the peer, and the session is unusable.
    ///
    /// # Errors
    /// If the bytes cannot be processed as TLS. The error is a message for the operator.
    pub fn decrypt(&mut self, mut ciphertext: &[u8], plaintext: &mut Vec<u8>) -> Result<ReadStatus, String> {
        while !ciphertext.is_empty() {
            let len = self.tls.read_tls(&mut ciphertext).map_err(|error| error.to_string())?;
            let state = self.tls.process_new_packets().map_err(|error| self.explain(&error))?;
            let before = plaintext.len();
            plaintext.resize(before + state.plaintext_bytes_to_read(), 0);
            self.tls.reader().read_exact(&mut plaintext[before..]).map_err(|error| error.to_string())?;
            if state.peer_has_closed() || len == 0 {
                return Ok(ReadStatus::Ended);
            }
        }
        Ok(ReadStatus::Open)
    }

    /// Encrypts `plain` into TLS records of up to [`RECORD_MAX`] bytes each. Data from separate calls never shares a
    /// record. [`Session::unsent`] returns the records. No records are produced after [`Session::decrypt`] has failed.
    pub fn encrypt(&mut self, plain: &[u8]) {
        // Ignore errors: without a buffer limit, rustls rejects plaintext only if the connection has already failed.
        let _ = self.tls.writer().write_all(plain);
        let records = plain.len().div_ceil(RECORD_MAX) as u64;
        // Count two extra AES blocks per record: one for a partial last block and one for the authentication tag.
        self.blocks_left = self.blocks_left.saturating_sub(plain.len() as u64 / BLOCK + 2 * records);
    }

    /// Whether the connection should be closed soon, because its key has reached the data limit and TLS 1.2 cannot
    /// change keys. It is safe to keep using the connection for a few more seconds.
    pub fn is_at_key_limit(&self) -> bool {
        self.blocks_left == 0 && self.tls.protocol_version() == Some(ProtocolVersion::TLSv1_2)
    }

    /// Whether there are records to send.
    pub fn has_output(&self) -> bool {
        self.tls.wants_write()
    }

    /// Appends the unsent TLS records to `ciphertext`. They contain encrypted data, handshake messages and alerts.
    pub fn unsent(&mut self, ciphertext: &mut Vec<u8>) {
        while self.tls.wants_write() {
            self.tls.write_tls(ciphertext).expect("writing to a Vec cannot fail");
        }
    }

    /// Appends the unsent TLS records and a `close_notify` alert to `ciphertext`.
    pub fn end(&mut self, ciphertext: &mut Vec<u8>) {
        self.tls.send_close_notify();
        self.unsent(ciphertext);
    }

    /// The subject (RFC 2253) of the peer's verified certificate; `None` if it presented none.
    pub fn client(&self) -> Option<String> {
        subject(self.peer_certificate()?)
    }

    /// The peer's verified certificate (DER); `None` if it presented none.
    pub fn peer_certificate(&self) -> Option<&[u8]> {
        Some(self.tls.peer_certificates()?.first()?)
    }
}

/// The subject (RFC 2253) of a DER certificate; `None` if it is malformed.
pub fn subject(certificate: &[u8]) -> Option<String> {
    Certificate::parse(certificate).ok()?.subject_text().ok()
}
