//! Builds transactions for tests, encoded in the same way as in the log and in proposals. ZAB sees only a transaction's
//! zxid and bytes.

use bytes::Bytes;

use crate::ids::{SessionId, Zxid};
use crate::time::WallTime;
use crate::wire::error_code::ErrorCode;
use crate::wire::jute::Reader;
use crate::wire::op::OpCode;
use crate::wire::quorum::{PacketReader, QuorumPacket};
use crate::wire::txn::{self, TxnHeader, TxnRecord};
use crate::zab::Run;

/// A transaction: its zxid, and a number that distinguishes transactions with the same zxid.
pub(in crate::zab) type Txn = (Zxid, i64);

/// Encodes a transaction as a leader proposes it.
pub(in crate::zab) fn record((zxid, number): Txn) -> Bytes {
    let mut out = Vec::new();
    // Use an error transaction, because it is the shortest kind.
    let header = TxnHeader { session: SessionId(1), cxid: 1, zxid, time: WallTime(number), op: OpCode::ERROR };
    TxnRecord { header, txn: txn::Txn::Error { err: ErrorCode::NO_NODE }, digest: None }.encode(&mut out);
    out.into()
}

/// Decodes the transaction from a record.
pub(super) fn txn(record: &[u8]) -> Txn {
    let header = TxnHeader::decode(&mut Reader::new(record)).expect("a valid test record");
    (header.zxid, header.time.0)
}

/// Encodes a packet and decodes it again, feeding the bytes to the reader in two pieces.
pub(super) fn through_wire(packet: &QuorumPacket) -> QuorumPacket {
    let mut bytes = Vec::new();
    packet.encode(&mut bytes);
    let mut reader = PacketReader::new(1 << 20);
    let (start, end) = bytes.split_at(bytes.len() / 2);
    reader.push(start);
    assert_eq!(reader.next_packet(), Ok(None));
    reader.push(end);
    reader.next_packet().expect("a valid test packet").expect("the packet is complete")
}

/// The packets that a peer reads from a run.
pub(in crate::zab) fn packets_of(run: &Run) -> Vec<QuorumPacket> {
    let (mut bytes, mut reader) = (Vec::new(), PacketReader::new(usize::MAX));
    run.encode(&mut bytes);
    reader.push(&bytes);
    let packets: Vec<_> = std::iter::from_fn(|| reader.next_packet().expect("a valid packet")).collect();
    assert_eq!((run.encoded_len(), run.extent()), (bytes.len(), (packets.len(), packets[packets.len() - 1].zxid)));
    packets
}
