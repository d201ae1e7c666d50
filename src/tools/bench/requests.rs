//! Workloads that send requests on open connections, and the checks of their responses.

use zoo_core::wire::acl::AclList;
use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::multi::{MultiOp, encode_multi};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::request::{CreateRequest, PathVersionRequest, PathWatchRequest, SetDataRequest};
use zoo_core::wire::stat::Stat;

use super::args::{Lists, LoadArgs, Workload};
use super::connection::{Connection, Slot};
use super::keys::Keys;
use super::op::Op;
use super::template::{DIGITS, NUMBER_MAX, PLACEHOLDERS, Pattern, Template, digits};
use super::worker::Work;

/// Byte offsets of fields in an encoded stat.
const STAT_MZXID: usize = 8;
const STAT_VERSION: usize = 32;
const STAT_DATA_LENGTH: usize = 52;
const STAT_NUM_CHILDREN: usize = 56;

/// Length of the header before each result of a multi: opcode, done flag, error code.
const MULTI_HEADER: usize = 9;

/// Path and data templates for the znodes of a run.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub(super) root: String,
    /// A path below the root that only this run uses.
    pub(super) scratch: String,
    pub(super) pattern: Pattern,
}

impl Layout {
    pub(super) fn new(args: &LoadArgs, scratch: &str) -> Self {
        let root = args.root.trim_end_matches('/').to_owned();
        Self { scratch: format!("{root}/{scratch}"), root, pattern: Pattern::new(args.data as usize) }
    }

    /// The path template for the keys, which are the znodes that the benchmark works on. When a request is built, the
    /// key's number replaces the placeholder `PLACEHOLDERS[0]`.
    pub(super) fn key(&self) -> String {
        format!("{}/k{}", self.root, PLACEHOLDERS[0])
    }

    /// The path of the key with this number.
    pub(super) fn key_of(&self, number: u32) -> String {
        self.key().replace(PLACEHOLDERS[0], std::str::from_utf8(&digits(number)).expect("digits are ASCII"))
    }

    /// The path template of a key's child. The placeholder `PLACEHOLDERS[1]` marks where the child's number is filled
    /// in.
    pub(super) fn key_child(&self, lists: Lists) -> String {
        format!("{}/{}{}", self.key(), "c".repeat(lists.letters), PLACEHOLDERS[1])
    }

    /// The path template of a znode for the delete workload. Placeholder 0 stands for the znode's number.
    pub(super) fn stock(&self) -> String {
        format!("{}/n{}", self.scratch, PLACEHOLDERS[0])
    }

    /// Each connection creates its znodes below a parent znode of its own. Returns the path template of that parent.
    /// Placeholder 0 stands for the connection's number.
    pub(super) fn parent(&self) -> String {
        format!("{}/{}", self.scratch, PLACEHOLDERS[0])
    }

    /// The path template of a child of the connection's parent znode. The placeholder `PLACEHOLDERS[1]` stands for the
    /// child's number.
    pub(super) fn child(&self) -> String {
        format!("{}/{}", self.parent(), PLACEHOLDERS[1])
    }
}

/// Builds the template of a create request. `path` contains up to two placeholders, which each request later fills with
/// numbers. For example, placeholder 0 gets a key's number, and placeholder 1 gets the number of that key's child.
///
/// The znode's data also starts with one of these two placeholders. `place` is the index of that placeholder, 0 or 1.
pub(super) fn create(path: &str, pattern: &Pattern, place: usize, mode: CreateMode) -> Template {
    let data = pattern.with_placeholder(place);
    Template::new(OpCode::CREATE, |out| {
        CreateRequest::new(path, Some(&data), AclList::OPEN, mode).encode(OpCode::CREATE, out);
    })
}

/// A `delete` request that skips the version check.
pub(super) fn delete(path: &str) -> Template {
    Template::new(OpCode::DELETE, |out| PathVersionRequest { path: path.into(), version: -1 }.encode(out))
}

/// A setData request that skips the version check.
pub(super) fn set(path: &str, pattern: &Pattern) -> Template {
    let data = pattern.with_placeholder(0);
    Template::new(OpCode::SET_DATA, |out| {
        SetDataRequest { path: path.into(), data: Some(&data), version: -1 }.encode(out);
    })
}

/// A request that reads a path.
pub(super) fn read(op: OpCode, path: &str, watch: bool) -> Template {
    Template::new(op, |out| PathWatchRequest { path: path.into(), watch }.encode(out))
}

/// A multi with `ops` setData operations.
fn multi(path: &str, pattern: &Pattern, ops: u32) -> Template {
    let data = pattern.with_placeholder(0);
    let set = MultiOp::SetData(SetDataRequest { path: path.into(), data: Some(&data), version: -1 });
    let ops = vec![set; ops as usize];
    let gaps_each = 1 + usize::from(pattern.len() >= DIGITS);
    Template::new(OpCode::MULTI, |out| encode_multi(&ops, out)).renumbered(gaps_each)
}

/// One thread's share of the workload.
#[derive(Debug)]
pub(super) struct Requests {
    workload: Workload,
    keys: Keys,
    pattern: Pattern,
    write_percent: u32,
    lists: Lists,
    get: Template,
    set: Template,
    exists: Template,
    get_children: Template,
    multi: Template,
    create: Template,
    delete: Template,
    /// The keys that the current multi request writes. Each key is identified by the number in its path.
    numbers: Vec<u32>,
    /// The expected prefix of the path in a create response. The rest of the path is `<connection>/<number>`.
    child_head: Vec<u8>,
}

impl Requests {
    pub(super) fn new(args: &LoadArgs, layout: &Layout, thread: u32) -> Self {
        let key = layout.key();
        let mode = if args.workload == Workload::Ephemeral { CreateMode::Ephemeral } else { CreateMode::Persistent };
        Self {
            workload: args.workload,
            keys: Keys::new(args.distribution, args.key_count(), args.seed, thread, args.threads),
            pattern: layout.pattern.clone(),
            write_percent: args.write_percent,
            lists: args.lists(),
            get: read(OpCode::GET_DATA, &key, false),
            set: set(&key, &layout.pattern),
            exists: read(OpCode::EXISTS, &key, false),
            get_children: read(OpCode::GET_CHILDREN2, &key, false),
            multi: multi(&key, &layout.pattern, args.multi_ops),
            create: create(&layout.child(), &layout.pattern, 1, mode),
            delete: delete(&layout.child()),
            numbers: vec![0; args.multi_ops as usize],
            child_head: format!("{}/", layout.scratch).into_bytes(),
        }
    }

    fn check_get(&self, key: u32, body: &[u8]) -> Result<(), &'static str> {
        let Some((data, stat)) = split_buffer(body) else {
            return Err("malformed response");
        };
        if stat.len() != Stat::LEN {
            return Err("malformed response");
        }
        if self.pattern.is_of(data, key) { Ok(()) } else { Err("wrong data for this key") }
    }

    fn check_stat(&self, stat: &[u8]) -> Result<(), &'static str> {
        if stat.len() != Stat::LEN {
            return Err("malformed response");
        }
        if i32_at(stat, STAT_DATA_LENGTH) as usize == self.pattern.len() {
            Ok(())
        } else {
            Err("wrong dataLength in stat")
        }
    }

    fn check_set(&self, zxid: i64, stat: &[u8]) -> Result<(), &'static str> {
        self.check_stat(stat)?;
        if i32_at(stat, STAT_VERSION) < 1 {
            return Err("version in stat was not incremented");
        }
        if i64_at(stat, STAT_MZXID) > zxid {
            return Err("mzxid in stat is newer than the zxid of the response");
        }
        Ok(())
    }

    fn check_children(&self, body: &[u8]) -> Result<(), &'static str> {
        let Lists { children, letters, .. } = self.lists;
        let names_len = 4 + children as usize * (4 + letters + DIGITS);
        if body.len() != names_len + Stat::LEN || i32_at(body, 0) as u32 != children {
            return Err("wrong children for this key");
        }
        if i32_at(&body[names_len..], STAT_NUM_CHILDREN) as u32 == children {
            Ok(())
        } else {
            Err("wrong numChildren in stat")
        }
    }

    fn check_multi(&self, zxid: i64, body: &[u8]) -> Result<(), &'static str> {
        let each = MULTI_HEADER + Stat::LEN;
        if body.len() != self.numbers.len() * each + MULTI_HEADER {
            return Err("failed operation in multi, or malformed response");
        }
        for result in body[..self.numbers.len() * each].chunks_exact(each) {
            if i32_at(result, 0) != OpCode::SET_DATA.0 {
                return Err("failed operation in multi");
            }
            self.check_set(zxid, &result[MULTI_HEADER..])?;
        }
        Ok(())
    }

    fn check_create(&self, connection: u32, number: u32, body: &[u8]) -> Result<(), &'static str> {
        check_path(&self.child_head, connection, number, body)
    }

    /// Creates the connection's znode, or deletes it if it exists.
    fn create_or_delete(&self, connection: &mut Connection, since: u64) {
        let (op, template) = if connection.step == 0 { (Op::Create, &self.create) } else { (Op::Delete, &self.delete) };
        let slot = Slot { since, key: connection.counter, op };
        connection.push(template, &[connection.number, connection.counter], slot);
        connection.step = 1 - connection.step;
    }
}

/// Checks that `body`, the response to a create, contains the path `<head><connection>/<number>`.
pub(super) fn check_path(head: &[u8], connection: u32, number: u32, body: &[u8]) -> Result<(), &'static str> {
    let is_right = split_buffer(body).is_some_and(|(path, rest)| {
        rest.is_empty()
            && path.strip_prefix(head).is_some_and(|tail| {
                tail.len() == 2 * DIGITS + 1
                    && tail[..DIGITS] == digits(connection)
                    && tail[DIGITS] == b'/'
                    && tail[DIGITS + 1..] == digits(number)
            })
    });
    if is_right { Ok(()) } else { Err("created path differs from the requested path") }
}

impl Work for Requests {
    fn next(&mut self, connection: &mut Connection, since: u64) -> bool {
        let (op, template) = match self.workload {
            Workload::Get => (Op::Get, &self.get),
            Workload::Set => (Op::Set, &self.set),
            Workload::Exists => (Op::Exists, &self.exists),
            Workload::Children => (Op::Children, &self.get_children),
            Workload::Mix if self.keys.percent(self.write_percent) => (Op::Set, &self.set),
            Workload::Mix => (Op::Get, &self.get),
            Workload::ListMix => match self.keys.roll() {
                0..45 => (Op::Get, &self.get),
                45..53 => (Op::Set, &self.set),
                53..55 => {
                    self.create_or_delete(connection, since);
                    return true;
                }
                _ => {
                    connection.push(&self.get_children, &[0], Slot { since, key: 0, op: Op::Children });
                    return true;
                }
            },
            Workload::Multi => {
                self.numbers.iter_mut().for_each(|number| *number = self.keys.next());
                connection.push(&self.multi, &self.numbers, Slot { since, key: 0, op: Op::Multi });
                return true;
            }
            Workload::Create => {
                if connection.counter == NUMBER_MAX {
                    return false;
                }
                let slot = Slot { since, key: connection.counter, op: Op::Create };
                connection.push(&self.create, &[connection.number, connection.counter], slot);
                connection.counter += 1;
                return true;
            }
            Workload::Ephemeral => {
                self.create_or_delete(connection, since);
                // Use a new name after each delete. The counter may wrap, because earlier znodes are already deleted.
                if connection.step == 0 {
                    connection.counter = (connection.counter + 1) % NUMBER_MAX;
                }
                return true;
            }
            Workload::Delete
            | Workload::Session
            | Workload::Watch
            | Workload::Connect
            | Workload::Lock
            | Workload::Election => {
                panic!("workload {} is not handled here", self.workload.name())
            }
        };
        let key = self.keys.next();
        connection.push(template, &[key], Slot { since, key, op });
        true
    }

    fn check(&mut self, connection: &Connection, slot: Slot, zxid: i64, body: &[u8]) -> Result<(), &'static str> {
        match slot.op {
            Op::Get => self.check_get(slot.key, body),
            Op::Set => self.check_set(zxid, body),
            Op::Exists => self.check_stat(body),
            Op::Children => self.check_children(body),
            Op::Multi => self.check_multi(zxid, body),
            Op::Create => self.check_create(connection.number, slot.key, body),
            Op::Delete => check_empty(body),
            other => panic!("unexpected operation {} in this workload", other.name()),
        }
    }

    fn lost(&mut self, connection: &mut Connection) {
        // If the session is resumed, its last znode may still exist, so continue with a new name.
        if matches!(self.workload, Workload::Ephemeral | Workload::ListMix) {
            connection.step = 0;
            connection.counter = (connection.counter + 1) % NUMBER_MAX;
        }
    }
}

/// Deletes znodes that were created in advance.
#[derive(Debug)]
pub(super) struct Deletes<'a> {
    template: &'a Template,
    next: u32,
    step: u32,
    count: u32,
}

impl<'a> Deletes<'a> {
    /// Returns the delete workload for one thread. The znodes are numbered `0..count` and divided among the threads.
    pub(super) const fn new(template: &'a Template, count: u32, thread: u32, threads: u32) -> Self {
        Self { template, next: thread, step: threads, count }
    }
}

impl Work for Deletes<'_> {
    fn next(&mut self, connection: &mut Connection, since: u64) -> bool {
        if self.is_done() {
            return false;
        }
        connection.push(self.template, &[self.next], Slot { since, key: self.next, op: Op::Delete });
        self.next += self.step;
        true
    }

    fn check(&mut self, _: &Connection, _: Slot, _: i64, body: &[u8]) -> Result<(), &'static str> {
        check_empty(body)
    }

    fn is_done(&self) -> bool {
        self.next >= self.count
    }
}

pub(super) fn check_empty(body: &[u8]) -> Result<(), &'static str> {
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
