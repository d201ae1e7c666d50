//! Pre-encoded requests: a frame to copy, with gaps for numbers and values.

use zoo_core::wire::acl::AclList;
use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::header::{RequestHeader, Xid};
use zoo_core::wire::jute::put_frame;
use zoo_core::wire::multi::{MultiOp, encode_multi};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{CreateRequest, PathVersionRequest, PathWatchRequest, SetDataRequest};

use super::digits::{DIGITS, digits};
use super::values::Values;

/// Placeholders that mark where a template's path needs a number. The caller passes the numbers when it builds
/// a request. The first number replaces `PLACEHOLDERS[0]`, and the second replaces `PLACEHOLDERS[1]`. The placeholders
/// consist of control characters, which a valid path never contains.
pub(super) const PLACEHOLDERS: [&str; 2] = [PLACEHOLDER_0, PLACEHOLDER_1];
const PLACEHOLDER_0: &str = "\u{1}\u{1}\u{1}\u{1}\u{1}\u{1}\u{1}\u{1}\u{1}";
const PLACEHOLDER_1: &str = "\u{2}\u{2}\u{2}\u{2}\u{2}\u{2}\u{2}\u{2}\u{2}";

/// A place in a frame that depends on one of a request's numbers.
#[derive(Clone, Copy, Debug)]
struct Gap {
    offset: usize,
    /// The index of that number.
    number: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Template {
    frame: Vec<u8>,
    digit_gaps: Vec<Gap>,
    value_gaps: Vec<Gap>,
    values: Values,
}

impl Template {
    /// Builds the template of an `op` request. `encode` appends the request's body, with one of the [`PLACEHOLDERS`]
    /// wherever a number is to be inserted later.
    pub(super) fn new(op: OpCode, encode: impl FnOnce(&mut Vec<u8>)) -> Self {
        let mut frame = Vec::new();
        put_frame(&mut frame, |out| {
            RequestHeader { xid: Xid(0), op }.encode(out);
            encode(out);
        });
        Self { digit_gaps: placeholders_in(&frame), frame, value_gaps: Vec::new(), values: Values::empty() }
    }

    /// Like [`Self::new`], for a request in which a value follows each `path`. It belongs to the path's last number.
    fn writing(op: OpCode, path: &str, values: &Values, encode: impl FnOnce(&[u8], &mut Vec<u8>)) -> Self {
        let template = Self::new(op, |out| encode(&vec![0; values.len()], out));
        let in_path = placeholders_in(path.as_bytes());
        let to_value = path.len() - in_path.last().expect("a path has a number").offset + size_of::<i32>();
        let last_gaps = template.digit_gaps.chunks(in_path.len()).filter_map(<[Gap]>::last);
        let value_gaps = last_gaps.map(|gap| Gap { offset: gap.offset + to_value, ..*gap }).collect();
        Self { value_gaps, values: values.clone(), ..template }
    }

    pub(super) fn create(path: &str, values: &Values, mode: CreateMode) -> Self {
        Self::writing(OpCode::CREATE, path, values, |data, out| {
            CreateRequest::new(path, Some(data), AclList::OPEN, mode).encode(OpCode::CREATE, out);
        })
    }

    /// A `delete` request that skips the version check.
    pub(super) fn delete(path: &str) -> Self {
        Self::new(OpCode::DELETE, |out| PathVersionRequest { path: path.into(), version: -1 }.encode(out))
    }

    /// A `setData` request that skips the version check.
    pub(super) fn set(path: &str, values: &Values) -> Self {
        Self::writing(OpCode::SET_DATA, path, values, |data, out| {
            SetDataRequest { path: path.into(), data: Some(data), version: -1 }.encode(out);
        })
    }

    pub(super) fn read(op: OpCode, path: &str, watch: bool) -> Self {
        Self::new(op, |out| PathWatchRequest { path: path.into(), watch }.encode(out))
    }

    /// A multi with `ops` setData operations, each of which takes a number of its own.
    pub(super) fn multi(path: &str, values: &Values, ops: u32) -> Self {
        let mut template = Self::writing(OpCode::MULTI, path, values, |data, out| {
            let set = MultiOp::SetData(SetDataRequest { path: path.into(), data: Some(data), version: -1 });
            encode_multi(&vec![set; ops as usize], out);
        });
        for gaps in [&mut template.digit_gaps, &mut template.value_gaps] {
            gaps.iter_mut().enumerate().for_each(|(index, gap)| gap.number = index);
        }
        template
    }

    /// Appends the request with this `xid` and these `numbers`. See [`Values::put`] for the `salt`.
    pub(super) fn put(&self, out: &mut Vec<u8>, xid: i32, numbers: &[u32], salt: u64) {
        let start = out.len();
        let mut copied = 0;
        for gap in &self.value_gaps {
            out.extend_from_slice(&self.frame[copied..gap.offset]);
            self.values.put(out, numbers[gap.number], salt ^ (gap.number as u64).reverse_bits());
            copied = gap.offset + self.values.len();
        }
        out.extend_from_slice(&self.frame[copied..]);
        let frame = &mut out[start..];
        frame[4..8].copy_from_slice(&xid.to_be_bytes());
        for gap in &self.digit_gaps {
            frame[gap.offset..][..DIGITS].copy_from_slice(&digits(numbers[gap.number]));
        }
    }
}

fn placeholders_in(bytes: &[u8]) -> Vec<Gap> {
    let mut gaps = Vec::new();
    let mut offset = 0;
    while let Some(window) = bytes.get(offset..offset + DIGITS) {
        match PLACEHOLDERS.iter().position(|place| place.as_bytes() == window) {
            Some(number) => {
                gaps.push(Gap { offset, number });
                offset += DIGITS;
            }
            None => offset += 1,
        }
    }
    gaps
}

#[cfg(test)]
mod tests {
    use zoo_core::wire::jute::Reader;
    use zoo_core::wire::multi::decode_as_multi;

    use super::super::values::Kind;
    use super::*;

    /// The body of the request.
    fn filled(template: &Template, op: OpCode, numbers: &[u32]) -> Vec<u8> {
        let mut out = Vec::new();
        template.put(&mut out, 77, numbers, 1);
        assert_eq!(out[..4], (out.len() as i32 - 4).to_be_bytes());
        let mut reader = Reader::new(&out[4..]);
        assert_eq!(RequestHeader::decode(&mut reader), Ok(RequestHeader { xid: Xid(77), op }));
        reader.rest().to_vec()
    }

    #[test]
    fn a_filled_template_decodes_as_the_request() {
        for len in [0, 5, 8, 9, 100] {
            let values = Values::new(Kind::Opaque, len);
            let path = format!("/bench/{}/x{}-", PLACEHOLDERS[1], PLACEHOLDERS[0]);
            let body = filled(&Template::set(&path, &values), OpCode::SET_DATA, &[12, 34]);
            let request = SetDataRequest::decode(&mut Reader::new(&body)).expect("a request");
            assert_eq!((&*request.path, request.version), ("/bench/000000034/x000000012-", -1));
            assert!(values.is_of(request.data.expect("data"), 12));
        }
    }

    #[test]
    fn each_operation_of_a_multi_has_its_own_znode_and_value() {
        let values = Values::new(Kind::Opaque, 40);
        let body = filled(&Template::multi(&format!("/{}", PLACEHOLDERS[0]), &values, 3), OpCode::MULTI, &[5, 6, 5]);
        let ops = decode_as_multi(OpCode::MULTI, &body).expect("a multi");
        assert!(ops.len() == 3 && ops[0] != ops[2]);
        for (op, number) in ops.iter().zip([5, 6, 5]) {
            let MultiOp::SetData(set) = op else { panic!("{op:?}") };
            assert!(set.path == format!("/{number:09}") && values.is_of(set.data.expect("data"), number));
        }
    }
}
