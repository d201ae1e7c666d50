//! Builds the writes of one client, as a shard passes them to the replica.

use std::fmt::Write as _;
use std::sync::Arc;

use zoo_core::ids::SessionId;
use zoo_core::random::Random;
use zoo_core::replica::message::{ConnectionId, ShardBatch, ShardItem, Write};
use zoo_core::time::Instant;
use zoo_core::wire::acl::{AclList, Id};
use zoo_core::wire::header::Xid;
use zoo_core::wire::jute::Put;
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{CreateRequest, SetDataRequest};

use super::{DATA_LEN, put_path};

pub const CONNECTION: ConnectionId = ConnectionId { shard: 0, slot: 0, generation: 1 };

/// A table keeps the znodes of this many inserts.
const INSERTS_KEPT: usize = 100;
const SEQUENTIAL: i32 = 2;

/// What a client writes.
#[derive(Clone, Copy, Debug)]
pub enum Shape {
    /// `setData` on a random znode.
    SetData,
    /// Creates znodes below one parent.
    Create,
    /// A `multi` like that of an insert into a replicated table of ClickHouse: a check, a sequential create and two
    /// creates, on paths of about 100 bytes. It also deletes the three znodes of an earlier insert.
    Insert,
}

pub struct Client {
    pub session: SessionId,
    shape: Shape,
    znodes: usize,
    random: Random,
    identities: Arc<[Id<'static>]>,
    table: String,
    /// Reused, so that the client's allocations are not counted as the server's.
    path: String,
    xid: i32,
    /// The number of writes of the shape so far.
    sent: usize,
}

impl Client {
    /// Each `number` has its own table.
    pub fn new(number: usize, znodes: usize, shape: Shape) -> Self {
        Self {
            session: SessionId::NONE,
            shape,
            znodes,
            random: Random::xorshift(9 + 2 * number as u64),
            identities: [Id::new("ip", "127.0.0.1")].into(),
            table: format!("/services/clickhouse-tables-4f1c7b52-9a0e-4d3b-8c66-2e5d91a7b0f3-shard-{number:02}"),
            path: String::new(),
            xid: 0,
            sent: 0,
        }
    }

    /// The next `count` writes.
    pub fn batch(&mut self, count: usize) -> ShardBatch {
        self.batch_of(count, Self::put_write)
    }

    /// A write that creates the znode at `path`.
    pub fn creation(&mut self, path: &str) -> ShardBatch {
        self.batch_of(1, |_, out| {
            put_create(out, path, 0);
            OpCode::CREATE
        })
    }

    fn batch_of(&mut self, count: usize, put: impl Fn(&mut Self, &mut Vec<u8>) -> OpCode) -> ShardBatch {
        let mut batch = ShardBatch { bodies: Vec::with_capacity(count << 8), items: Vec::with_capacity(count) };
        for _ in 0..count {
            let start = batch.bodies.len();
            let op = put(self, &mut batch.bodies);
            self.xid += 1;
            batch.items.push(ShardItem::Write(Write {
                connection: CONNECTION,
                session: self.session,
                xid: Xid(self.xid),
                op,
                identities: self.identities.clone(),
                body: start..batch.bodies.len(),
                after_read: false,
                enqueued_at: Instant::default(),
            }));
        }
        batch
    }

    fn put_write(&mut self, out: &mut Vec<u8>) -> OpCode {
        self.sent += 1;
        // The first write creates the table.
        match (self.shape, self.sent.checked_sub(2)) {
            (Shape::SetData, _) => {
                self.path.clear();
                put_path(&mut self.path, self.random.index(self.znodes));
                SetDataRequest { path: self.path.as_str().into(), data: Some(&[8; DATA_LEN]), version: -1 }.encode(out);
                return OpCode::SET_DATA;
            }
            (Shape::Create, number) => {
                self.path.clone_from(&self.table);
                if let Some(number) = number {
                    write!(self.path, "/node-{number:010}").expect("a string takes any text");
                }
                put_create(out, &self.path, 0);
                return OpCode::CREATE;
            }
            (Shape::Insert, None) => {
                for folder in ["", "/log", "/blocks", "/parts"] {
                    self.put_operation(out, OpCode::CREATE, format_args!("{folder}"), 0);
                }
            }
            (Shape::Insert, Some(number)) => {
                self.put_operation(out, OpCode::CHECK, format_args!(""), 0);
                self.put_operation(out, OpCode::CREATE, format_args!("/log/log-"), SEQUENTIAL);
                self.put_block_and_part(out, OpCode::CREATE, number);
                if let Some(earlier) = number.checked_sub(INSERTS_KEPT) {
                    self.put_operation(out, OpCode::DELETE, format_args!("/log/log-{earlier:010}"), 0);
                    self.put_block_and_part(out, OpCode::DELETE, earlier);
                }
            }
        }
        put_multi_header(out, OpCode::ERROR);
        OpCode::MULTI
    }

    fn put_block_and_part(&mut self, out: &mut Vec<u8>, op: OpCode, number: usize) {
        let hash = (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.put_operation(out, op, format_args!("/blocks/202701_{hash:020}"), 0);
        self.put_operation(out, op, format_args!("/parts/202701_{number}_{number}_0"), 0);
    }

    fn put_operation(&mut self, out: &mut Vec<u8>, op: OpCode, below_table: std::fmt::Arguments<'_>, flags: i32) {
        self.path.clear();
        write!(self.path, "{}{below_table}", self.table).expect("a string takes any text");
        put_multi_header(out, op);
        if op == OpCode::CREATE {
            put_create(out, &self.path, flags);
        } else {
            out.put_ustring(&self.path);
            out.put_i32(-1);
        }
    }
}

fn put_create(out: &mut Vec<u8>, path: &str, flags: i32) {
    let request =
        CreateRequest { path: path.into(), data: Some(&[8; DATA_LEN]), acl: AclList::OPEN, flags, ttl_ms: -1 };
    request.encode(OpCode::CREATE, out);
}

/// The type of an error ends the list.
fn put_multi_header(out: &mut Vec<u8>, op: OpCode) {
    out.put_i32(op.0);
    out.put_bool(op == OpCode::ERROR);
    out.put_i32(-1);
}

/// Checks the error code of a response, and the type of a `multi`'s first result.
pub fn check_answer(frame: &[u8]) {
    assert!(frame[16..20] == [0; 4] && frame[20..24] != OpCode::ERROR.0.to_be_bytes(), "a write has failed");
}
