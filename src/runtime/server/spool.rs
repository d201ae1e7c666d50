//! Uses an anonymous file to buffer a stream that is produced faster than the receiver reads it.
//!
//! The file saves memory while a learner receives a snapshot, which can take minutes. A snapshot is serialized from one
//! version of the tree. Until that version is released, it keeps old data in memory, even if later writes have replaced
//! the data. To release the version early, the server serializes the snapshot at full speed and writes the unsent part
//! to the file.
//!
//! A fast learner never needs the file. If the volume has no space to spare, the server serializes
//! at the learner's pace instead.

use std::io;

use crate::os::executor::inbox::{Sender, TrySendError};
use crate::os::fs::scratch::{Place, Scratch};

/// Bytes that are read back from the file at a time.
const READ_BYTES: usize = 1 << 20;

/// Output of the thread that produces a stream. If the output ends without [`Piece::End`], the thread has failed.
pub(super) enum Piece {
    /// Bytes that are sent unchanged.
    Bytes(Vec<u8>),
    /// The end of this stream.
    End,
}

/// Why a stream ends early.
#[derive(Debug)]
pub(super) enum Ended {
    /// The connection is gone.
    Disconnected,
    /// The unsent data could not be read back from the spool's file.
    Failed(io::Error),
}

/// The unsent part of a stream. The oldest bytes are in memory (`first`), and the later ones are in `file`.
pub(super) struct Spool<'a> {
    pieces: &'a Sender<Piece>,
    first: Option<Vec<u8>>,
    place: &'a Place,
    file: Option<Scratch>,
}

impl<'a> Spool<'a> {
    /// Creates an empty spool that sends to `pieces`. Its buffer file is created only when needed.
    pub(super) fn new(place: &'a Place, pieces: &'a Sender<Piece>) -> Self {
        Self { pieces, first: None, place, file: None }
    }

    /// Appends `bytes` to the stream. If the receiver is not ready for them, they are buffered. The call waits for the
    /// receiver only if that buffering fails.
    pub(super) fn push(&mut self, bytes: Vec<u8>) -> Result<(), Ended> {
        self.send_some()?;
        if self.first.is_none() {
            self.first = Some(bytes);
            return self.send_some();
        }
        if let Err(error) = self.keep(&bytes) {
            tracing::debug!(
                target: "ensemble",
                %error, "cannot buffer the snapshot on disk, sending it only as fast as the learner reads it"
            );
            self.send_all()?;
            self.first = Some(bytes);
        }
        Ok(())
    }

    /// Sends everything, at the receiver's pace.
    pub(super) fn send_all(&mut self) -> Result<(), Ended> {
        while let Some(bytes) = self.next()? {
            self.pieces.send_blocking(Piece::Bytes(bytes)).map_err(|_| Ended::Disconnected)?;
        }
        Ok(())
    }

    /// Sends as much as possible without blocking.
    fn send_some(&mut self) -> Result<(), Ended> {
        while let Some(bytes) = self.next()? {
            match self.pieces.try_send(Piece::Bytes(bytes)) {
                Ok(()) => {}
                Err(TrySendError::Full(Piece::Bytes(bytes))) => {
                    self.first = Some(bytes);
                    return Ok(());
                }
                Err(_) => return Err(Ended::Disconnected),
            }
        }
        Ok(())
    }

    fn next(&mut self) -> Result<Option<Vec<u8>>, Ended> {
        if let Some(bytes) = self.first.take() {
            return Ok(Some(bytes));
        }
        let Some(file) = &mut self.file else { return Ok(None) };
        let bytes = file.read(READ_BYTES).map_err(Ended::Failed)?;
        Ok((!bytes.is_empty()).then_some(bytes))
    }

    /// Appends to the file. An error leaves the file unchanged.
    fn keep(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.file.is_none() {
            self.file = Some(Scratch::new(self.place)?);
        }
        self.file.as_mut().expect("opened above").write(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::os::executor::inbox;

    /// Yields `count` pieces of `len` bytes. Each piece repeats its own index.
    fn numbers(count: u64, len: usize) -> impl Iterator<Item = Vec<u8>> {
        (0..count).map(move |number| number.to_be_bytes().repeat(len / 8))
    }

    #[test]
    fn bytes_arrive_in_order_with_or_without_a_backlog_file() {
        let folder = tempfile::tempdir().expect("a folder");
        for (path, is_kept) in [(folder.path(), true), ("/nowhere".as_ref(), false)] {
            let (pieces, mut inbox) = inbox::channel(2);
            let (made, may_read) = std::sync::mpsc::channel();
            let sender = thread::spawn({
                let place = Place::new(path);
                place.set_spare(u64::MAX);
                move || {
                    let mut spool = Spool::new(&place, &pieces);
                    for bytes in numbers(100, 64 << 10) {
                        spool.push(bytes).expect("received");
                    }
                    made.send(()).expect("heard");
                    spool.send_all().expect("received");
                }
            });
            // With a spool file, the sender must be able to push the whole stream before the receiver reads anything.
            if is_kept {
                may_read.recv().expect("made");
            }
            let (mut all, mut some) = (Vec::new(), Vec::new());
            while inbox.recv_many_blocking(&mut some, 1, None).is_ok() {
                for piece in some.drain(..) {
                    let Piece::Bytes(bytes) = piece else { panic!("unexpected end of stream") };
                    all.extend(bytes);
                }
            }
            sender.join().expect("no panic");
            assert!(all == numbers(100, 64 << 10).flatten().collect::<Vec<_>>(), "kept: {is_kept}");
        }
    }

    #[test]
    fn push_fails_after_the_receiver_is_dropped() {
        let (pieces, inbox) = inbox::channel(2);
        drop(inbox);
        assert!(matches!(Spool::new(&Place::default(), &pieces).push(vec![1]), Err(Ended::Disconnected)));
    }
}
