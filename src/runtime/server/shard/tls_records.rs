//! Encrypts the responses of a TLS connection.
//!
//! The shard buffers responses as plaintext. They are encrypted piece by piece, only when the socket is
//! ready. The unsent responses of a slow client are therefore counted in the same way with and without TLS.
//!
//! **Each response and each event starts a new TLS record.** Otherwise kazoo and the C client could stall. They read
//! one response, and then wait until the socket is readable again. But their OpenSSL has already taken the whole record
//! from the socket. A second response in that record would stay unnoticed in OpenSSL's buffer until more data arrives.
//!
//! The server still sends the records of many responses with one system call.

use zoo_core::shard::Sent;

use crate::tls::Session;
use crate::tls::session::{RECORD_MAX, ReadStatus};

/// The number of response bytes to encrypt in one step. The next step waits until the socket has accepted the encrypted
/// bytes. The last TLS record of a step may extend past this limit.
const ENCRYPT_BYTES_MAX: usize = 256 << 10;

/// A connection's TLS session and its unsent TLS records.
#[derive(Debug)]
pub(super) struct Records {
    session: Box<Session>,
    ciphertext: Vec<u8>,
    /// How many bytes of plaintext `ciphertext` stands for.
    consumed: usize,
    /// Bytes of the current frame that are not yet encrypted.
    frame_rest: usize,
}

impl Records {
    pub(super) fn new(session: Box<Session>) -> Self {
        Self { session, ciphertext: Vec::new(), consumed: 0, frame_rest: 0 }
    }

    /// Encrypts the start of `plain`, unless earlier records are unsent, and calls `write` once. The plaintext counts as
    /// taken only when all of its records are sent.
    pub(super) fn send(&mut self, plain: &[u8], write: impl FnOnce(&[u8]) -> Sent) -> Sent {
        if self.ciphertext.is_empty() {
            self.encrypt(plain);
        }
        match write(&self.ciphertext) {
            Sent::Bytes(len) if len == self.ciphertext.len() => {
                self.ciphertext = Vec::new();
                Sent::Bytes(std::mem::take(&mut self.consumed))
            }
            Sent::Bytes(len) => {
                self.ciphertext.drain(..len);
                Sent::Bytes(0)
            }
            failed => failed,
        }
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

    /// Appends the plaintext of `records` to `plain`. If TLS itself must reply, this tries once to `write` the reply.
    /// What is left of it goes out with the next response.
    pub(super) fn decrypt(
        &mut self,
        records: &[u8],
        plain: &mut Vec<u8>,
        write: impl FnOnce(&[u8]) -> Sent,
    ) -> Result<ReadStatus, String> {
        let status = self.session.decrypt(records, plain);
        if self.ciphertext.is_empty() && self.session.has_output() {
            self.send(&[], write);
        }
        status
    }

    /// Whether the connection should be closed soon, because its TLS key has reached the data limit (see
    /// [`Session::is_at_key_limit`]).
    pub(super) fn is_at_key_limit(&self) -> bool {
        self.session.is_at_key_limit()
    }

    /// The `close_notify` alert, or `None` if earlier records are unsent.
    pub(super) fn last_records(&mut self) -> Option<Vec<u8>> {
        let mut records = Vec::new();
        self.session.end(&mut records);
        self.ciphertext.is_empty().then_some(records)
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
