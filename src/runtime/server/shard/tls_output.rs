//! Encrypts the responses of a TLS connection.
//!
//! The shard buffers responses as plaintext in `out`, and encrypts them piece by piece, only when the socket is
//! ready. The unsent responses of a slow client are therefore counted in the same way with and without TLS.
//!
//! **Each response and each event starts a new TLS record.** Otherwise kazoo and the C client could stall. They read
//! one response, and then wait until the socket is readable again. But their OpenSSL has already taken the whole record
//! from the socket. A second response in that record would stay unnoticed in OpenSSL's buffer until more data arrives.
//!
//! The server still sends the records of many responses with one system call.

use crate::tls::Session;
use crate::tls::session::RECORD_MAX;

/// The number of response bytes to encrypt in one step. The next step waits until the socket has accepted the encrypted
/// bytes. The last TLS record of a step may extend past this limit.
pub(super) const ENCRYPT_BYTES_MAX: usize = 256 << 10;

/// A connection's TLS session and its unsent TLS records. A writer task runs until all of these records are sent.
#[derive(Debug)]
pub(super) struct TlsOutput {
    session: Box<Session>,
    ciphertext: Vec<u8>,
    /// The number of bytes at the start of the connection's `out` buffer that are already encrypted.
    consumed: usize,
    /// Bytes of the current frame that are not yet encrypted.
    frame_rest: usize,
}

impl TlsOutput {
    pub(super) fn new(session: Box<Session>) -> Self {
        Self { session, ciphertext: Vec::new(), consumed: 0, frame_rest: 0 }
    }

    /// Returns the next bytes for the socket. If no TLS records are waiting to be sent, it first encrypts the next
    /// piece of `plain`.
    ///
    /// After a piece of `plain` has been encrypted, its plaintext is not removed at once, because each removal moves
    /// all remaining bytes. The used plaintext is removed only when it makes up at least half of `plain`. This keeps
    /// the cost per byte constant.
    pub(super) fn unsent(&mut self, plain: &mut Vec<u8>) -> &mut Vec<u8> {
        if self.ciphertext.is_empty() {
            self.encrypt(plain);
            if self.consumed == plain.len() {
                plain.clear();
                self.consumed = 0;
            } else if self.consumed >= plain.len() - self.consumed {
                plain.drain(..self.consumed);
                self.consumed = 0;
            }
        }
        &mut self.ciphertext
    }

    /// Encrypts the next piece of `plain`. Each frame (a response or an event) starts a new TLS record.
    fn encrypt(&mut self, plain: &[u8]) {
        let end = plain.len().min(self.consumed + ENCRYPT_BYTES_MAX);
        while self.consumed < end {
            let rest = &plain[self.consumed..];
            if self.frame_rest == 0 {
                self.frame_rest = frame_len(rest);
            }
            // `end` is only a soft limit: the last TLS record may extend past it.
            let record = &rest[..self.frame_rest.min(RECORD_MAX)];
            self.session.encrypt(record);
            self.consumed += record.len();
            self.frame_rest -= record.len();
        }
        self.session.unsent(&mut self.ciphertext);
    }

    /// The TLS session, which the caller needs to decrypt incoming records.
    pub(super) fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    /// Discards unsent data.
    pub(super) fn forget(&mut self) {
        (self.ciphertext, self.consumed, self.frame_rest) = (Vec::new(), 0, 0);
    }

    /// Whether the connection should be closed soon, because its TLS key has reached the data limit (see
    /// [`Session::is_at_key_limit`]).
    pub(super) fn is_at_key_limit(&self) -> bool {
        self.session.is_at_key_limit()
    }

    /// Whether TLS records are waiting to be sent. Responses that are not encrypted yet do not count.
    pub(super) fn has_output(&self) -> bool {
        !self.ciphertext.is_empty() || self.session.has_output()
    }

    /// Returns the TLS records that are still to be sent, followed by the `close_notify` alert.
    pub(super) fn last_records(&mut self) -> Vec<u8> {
        let mut records = std::mem::take(&mut self.ciphertext);
        self.session.end(&mut records);
        records
    }
}

/// The length of the first frame in `plain`, including its length prefix. The result is at most `plain.len()`.
///
/// The output of a four-letter command has no length prefix, but it needs no special case. Its first four bytes are
/// text, which reads as a huge length. So all of `plain` counts as one frame. That is correct, because no frame follows
/// the output.
fn frame_len(plain: &[u8]) -> usize {
    let len = plain.first_chunk().map_or(u32::MAX, |head| u32::from_be_bytes(*head));
    plain.len().min(4 + len as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_len_handles_frames_and_four_letter_command_output() {
        assert_eq!(frame_len(&[0, 0, 0, 2, 7, 8, 0, 0]), 6);
        assert_eq!(frame_len(&[0, 0, 0, 0, 0, 0, 0, 1, 9]), 4);
        assert_eq!(frame_len(b"imok"), 4);
        assert_eq!(frame_len(b"Zookeeper version: 3"), 20);
        assert_eq!(frame_len(b"no"), 2);
    }
}
