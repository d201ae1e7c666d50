//! Reads a script line by line. A program may wait for one answer before it writes the next line, so the script cannot
//! be decoded as a whole. It may have the same encodings as a file.

use std::io::{self, BufRead, Bytes};

use encoding_rs::{Decoder, UTF_8};

/// More than the decoder returns for one byte.
const PIECE_BYTES_MAX: usize = 32;

/// The lines, without their ends. As in Java, a line ends with LF, CR or both. An error ends the script.
pub(super) struct Script<R> {
    bytes: Bytes<R>,
    /// `None` after the end.
    decoder: Option<Decoder>,
    follows_return: bool,
    bytes_read: usize,
    /// Whether an invalid byte becomes U+FFFD, as in zkCli.
    is_lossy: bool,
}

impl<R: BufRead> Script<R> {
    pub(super) fn new(input: R, is_lossy: bool) -> Self {
        Self {
            bytes: input.bytes(),
            decoder: Some(UTF_8.new_decoder()),
            follows_return: false,
            bytes_read: 0,
            is_lossy,
        }
    }

    fn read_line(&mut self) -> io::Result<Option<String>> {
        let Some(mut decoder) = self.decoder.take() else { return Ok(None) };
        let (mut line, mut piece) = (String::new(), String::with_capacity(PIECE_BYTES_MAX));
        loop {
            let byte = self.bytes.next().transpose()?;
            piece.clear();
            let (_, _, has_errors) = decoder.decode_to_string(byte.as_slice(), &mut piece, byte.is_none());
            let refuse = |problem: String| Err(io::Error::new(io::ErrorKind::InvalidData, problem));
            self.bytes_read += 1;
            // A command begins with an ASCII letter, which has a zero byte in UTF-16. A later NUL is data.
            if byte == Some(0) && self.bytes_read <= 2 {
                return refuse("it has a NUL character, as in UTF-16 without a byte order mark".to_owned());
            } else if has_errors && !self.is_lossy {
                return refuse(format!("it is not valid {}", decoder.encoding().name()));
            }
            // Only the last letter of a piece can end the line.
            for letter in piece.chars() {
                let follows_return = std::mem::replace(&mut self.follows_return, letter == '\r');
                match letter {
                    '\n' if follows_return => {}
                    '\n' | '\r' => {
                        self.decoder = Some(decoder);
                        return Ok(Some(line));
                    }
                    _ => line.push(letter),
                }
            }
            if byte.is_none() {
                return Ok(Some(line).filter(|line| !line.is_empty()));
            }
        }
    }
}

impl<R: BufRead> Iterator for Script<R> {
    type Item = io::Result<String>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read_line().transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::little_endian_bytes, reason = "Windows writes UTF-16 that way")]
    fn each_line_end_counts_once() {
        let text = "\u{feff}ä\r\n\r\nb\rc\n\n\u{10a}";
        let utf_16: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf_16] {
            let lines: Vec<_> = Script::new(bytes, false).map(|line| line.expect("valid text")).collect();
            assert_eq!(lines, ["ä", "", "b", "c", "", "\u{10a}"]);
        }
    }
}
