//! The plain requests of a load: reads and writes on open connections, each drawn by its weight.

use zoo_core::random::Random;
use zoo_core::wire::create_mode::CreateMode;
use zoo_core::wire::op::OpCode;

use super::checks::{self, Checked};
use super::connection::{Connection, Slot};
use super::digits::NUMBER_MAX;
use super::job::Job;
use super::keys::Keys;
use super::layout::{Layout, Scratch};
use super::load::{Role, Task};
use super::op::Op;
use super::template::Template;
use super::worker::Work;

/// Ephemeral znodes have the numbers from here on, and persistent ones those below.
const FIRST_EPHEMERAL: u32 = 900_000_000;

/// A task on one group.
#[derive(Debug)]
struct Choice {
    task: Task,
    group: usize,
    template: Template,
    /// It is chosen if a random number is above that of the choice before, and at most this one.
    until: u64,
}

/// One thread's share of the requests.
#[derive(Debug)]
pub(super) struct Requests<'a> {
    job: &'a Job,
    choices: Vec<Choice>,
    random: Random,
    /// Those of each group.
    keys: Vec<Keys>,
    scratch: String,
    delete: Template,
    /// The keys that the current multi writes.
    numbers: Vec<u32>,
}

impl<'a> Requests<'a> {
    pub(super) fn new(job: &'a Job, layout: &Layout, scratch: &Scratch, thread: u32) -> Self {
        let Job { args, load, .. } = job;
        let tasks = || load.tasks().filter(|(_, task, _)| Role::of(*task) == Role::Requests);
        let total: f64 = tasks().map(|(.., weight)| weight).sum();
        let mut sum = 0.0;
        let choice = |(group, task, weight): (usize, Task, f64)| {
            let key = layout.key(group);
            let values = &job.values[group];
            let template = match task {
                Task::Get => Template::read(OpCode::GET_DATA, &key, false),
                Task::Exists => Template::read(OpCode::EXISTS, &key, false),
                Task::Children => Template::read(OpCode::GET_CHILDREN2, &key, false),
                Task::Set => Template::set(&key, values),
                Task::Multi => Template::multi(&key, values, load.znodes[group].multi_ops),
                Task::Ephemeral => Template::create(&scratch.child(), values, CreateMode::Ephemeral),
                // A delete may have to create its znode first.
                _ => Template::create(&scratch.child(), values, CreateMode::Persistent),
            };
            sum += weight;
            // The last sum equals the total, and the cast saturates.
            Choice { task, group, template, until: (sum / total * u64::MAX as f64) as u64 }
        };
        let keys = |group: usize| {
            let seed = args.seed.wrapping_add((group as u64) << 32);
            Keys::new(load.distribution, load.znodes[group].count.max(1), seed, thread, args.threads)
        };
        Self {
            job,
            choices: tasks().map(choice).collect(),
            random: Random::new(args.seed ^ u64::from(thread) << 32),
            keys: (0..load.znodes.len()).map(keys).collect(),
            scratch: scratch.0.clone(),
            delete: Template::delete(&scratch.child()),
            numbers: Vec::new(),
        }
    }
}

impl Work for Requests<'_> {
    fn next(&mut self, connection: &mut Connection, since: u64) -> bool {
        let Choice { task, group, template, .. } = match &self.choices[..] {
            [only] => only,
            choices => {
                let drawn = self.random.next_u64();
                &choices[choices.partition_point(|choice| choice.until < drawn)]
            }
        };
        let slot = |op, key| Slot { group: *group as u8, ..Slot::new(op, key, since) };
        let keys = &mut self.keys[*group];
        let mut on_key = |op| {
            let key = keys.next();
            connection.push(template, &[key], slot(op, key));
            true
        };
        let (op, number) = match task {
            Task::Get => return on_key(Op::Get),
            Task::Exists => return on_key(Op::Exists),
            Task::Children => return on_key(Op::Children),
            Task::Set => return on_key(Op::Set),
            Task::Multi => {
                self.numbers.clear();
                self.numbers.extend((0..self.job.load.znodes[*group].multi_ops).map(|_| keys.next()));
                connection.push(template, &self.numbers, slot(Op::Multi, 0));
                return true;
            }
            Task::Ephemeral => next_ephemeral(connection),
            _ if connection.made.created == FIRST_EPHEMERAL => return false,
            _ => connection.made.next(*task == Task::Delete),
        };
        let template = if op == Op::Delete { &self.delete } else { template };
        connection.push(template, &[connection.number, number], slot(op, number));
        true
    }

    fn check(&mut self, connection: &Connection, slot: Slot, zxid: i64, body: &[u8]) -> Checked {
        let values = &self.job.values[usize::from(slot.group)];
        let group = || &self.job.load.znodes[usize::from(slot.group)];
        match slot.op {
            Op::Get => checks::get(values, slot.key, body),
            Op::Set => checks::set(values, zxid, body),
            Op::Exists => checks::stat(values, body),
            Op::Children => checks::children(group().list_length, group().name_bytes, body),
            Op::Multi => checks::multi(values, group().multi_ops, zxid, body),
            Op::Create => checks::created(&self.scratch, connection.number, slot.key, body),
            Op::Delete => checks::empty(body),
            other => panic!("unexpected operation {} in this workload", other.name()),
        }
    }

    fn lost(&mut self, connection: &mut Connection) {
        // It is unknown which znodes exist, so continue with new names.
        let in_flight = connection.outstanding();
        connection.made.abandon(in_flight);
        if connection.step == 1 {
            next_ephemeral(connection);
        }
    }
}

/// Creates the connection's ephemeral znode, or deletes it if it exists. Each has a new name.
const fn next_ephemeral(connection: &mut Connection) -> (Op, u32) {
    let number = FIRST_EPHEMERAL + connection.counter;
    connection.step = 1 - connection.step;
    if connection.step == 1 {
        return (Op::Create, number);
    }
    connection.counter = (connection.counter + 1) % (NUMBER_MAX - FIRST_EPHEMERAL);
    (Op::Delete, number)
}

/// Deletes znodes that were created in advance.
#[derive(Debug)]
pub(super) struct Deletes {
    template: Template,
    next: u32,
    step: u32,
    count: u32,
}

impl Deletes {
    /// Returns the delete workload for one thread. The znodes are numbered `0..count` and divided among the threads.
    pub(super) fn new(scratch: &Scratch, count: u32, thread: u32, threads: u32) -> Self {
        Self { template: Template::delete(&scratch.parent()), next: thread, step: threads, count }
    }
}

impl Work for Deletes {
    fn next(&mut self, connection: &mut Connection, since: u64) -> bool {
        if self.is_done() {
            return false;
        }
        connection.push(&self.template, &[self.next], Slot::new(Op::Delete, self.next, since));
        self.next += self.step;
        true
    }

    fn check(&mut self, _: &Connection, _: Slot, _: i64, body: &[u8]) -> Checked {
        checks::empty(body)
    }

    fn is_done(&self) -> bool {
        self.next >= self.count
    }
}
