//! Checks the bodies of responses, without decoding more than is needed.

use zoo_core::wire::op::OpCode;
use zoo_core::wire::stat::Stat;

use super::digits::{DIGITS, digits};
use super::values::Values;

/// The error says what is wrong.
pub(super) type Checked = Result<(), &'static str>;

/// Byte offsets of fields in an encoded stat.
const STAT_MZXID: usize = 8;
const STAT_VERSION: usize = 32;
const STAT_DATA_LENGTH: usize = 52;
const STAT_NUM_CHILDREN: usize = 56;

/// Length of the header before each result of a multi: opcode, done flag, error code.
const MULTI_HEADER: usize = 9;

pub(super) fn get(values: &Values, key: u32, body: &[u8]) -> Checked {
    let (data, _) = split_buffer(body).filter(|(_, stat)| stat.len() == Stat::LEN).ok_or("malformed response")?;
    if values.is_of(data, key) { Ok(()) } else { Err("wrong data for this key") }
}

pub(super) fn stat(values: &Values, stat: &[u8]) -> Checked {
    if stat.len() != Stat::LEN {
        return Err("malformed response");
    }
    if i32_at(stat, STAT_DATA_LENGTH) as usize == values.len() { Ok(()) } else { Err("wrong dataLength in stat") }
}

pub(super) fn set(values: &Values, zxid: i64, body: &[u8]) -> Checked {
    stat(values, body)?;
    if i32_at(body, STAT_VERSION) < 1 {
        return Err("version in stat was not incremented");
    }
    if i64_at(body, STAT_MZXID) > zxid {
        return Err("mzxid in stat is newer than the zxid of the response");
    }
    Ok(())
}

pub(super) fn children(count: u32, name_bytes: u32, body: &[u8]) -> Checked {
    let names_len = 4 + count as usize * (4 + name_bytes as usize);
    if body.len() != names_len + Stat::LEN || i32_at(body, 0) as u32 != count {
        return Err("wrong children for this key");
    }
    if i32_at(&body[names_len..], STAT_NUM_CHILDREN) as u32 == count {
        Ok(())
    } else {
        Err("wrong numChildren in stat")
    }
}

pub(super) fn multi(values: &Values, ops: u32, zxid: i64, body: &[u8]) -> Checked {
    let each = MULTI_HEADER + Stat::LEN;
    if body.len() != ops as usize * each + MULTI_HEADER {
        return Err("failed operation in multi, or malformed response");
    }
    for result in body.chunks_exact(each) {
        if i32_at(result, 0) != OpCode::SET_DATA.0 {
            return Err("failed operation in multi");
        }
        set(values, zxid, &result[MULTI_HEADER..])?;
    }
    Ok(())
}

/// Checks that the response to a create has the path `<scratch>/<connection>/<number>`.
pub(super) fn created(scratch: &str, connection: u32, number: u32, body: &[u8]) -> Checked {
    let is_right = split_buffer(body).is_some_and(|(path, rest)| {
        rest.is_empty()
            && path.strip_prefix(scratch.as_bytes()).and_then(|tail| tail.strip_prefix(b"/")).is_some_and(|tail| {
                tail.len() == 2 * DIGITS + 1
                    && tail[..DIGITS] == digits(connection)
                    && tail[DIGITS] == b'/'
                    && tail[DIGITS + 1..] == digits(number)
            })
    });
    if is_right { Ok(()) } else { Err("created path differs from the requested path") }
}

pub(super) const fn empty(body: &[u8]) -> Checked {
    if body.is_empty() { Ok(()) } else { Err("unexpected response body") }
}

/// Splits off a length-prefixed buffer or string, and returns it with the remaining bytes.
fn split_buffer(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk::<4>()?;
    rest.split_at_checked(usize::try_from(i32::from_be_bytes(*len)).ok()?)
}

fn i32_at(bytes: &[u8], at: usize) -> i32 {
    i32::from_be_bytes(*bytes[at..].first_chunk().expect("the stat's length was checked"))
}

fn i64_at(bytes: &[u8], at: usize) -> i64 {
    i64::from_be_bytes(*bytes[at..].first_chunk().expect("the stat's length was checked"))
}
