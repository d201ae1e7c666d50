//! Creates and removes the znodes of a load. Those of its groups last for all runs, and those of its crews for one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use zoo_runtime::client::CreateMode;

use super::failure::Failure;
use super::layout::{Layout, Scratch, filled};
use super::load::{Group, Role, Task};
use super::op::Op;
use super::runner::{Hand, Runner};
use super::setup::Numbers;
use super::template::Template;
use super::values::Values;
use crate::common::columns::grouped;

/// The lasting znodes that have been created, or may have been.
#[derive(Debug, Default)]
pub(super) struct Created {
    /// The root, its missing ancestors, and the folders below it.
    folders: Vec<String>,
    groups: Vec<Begun>,
}

/// How far the creation of a group has come. Each needless delete would cost the servers a transaction.
#[derive(Debug, Default)]
struct Begun {
    group: usize,
    znodes: Reach,
    children: Reach,
}

/// The number of a batch's requests up to the last one that was sent.
type Reach = Arc<AtomicU64>;

impl Created {
    pub(super) const fn is_empty(&self) -> bool {
        self.folders.is_empty() && self.groups.is_empty()
    }
}

impl Runner<'_> {
    /// Creates the znodes of the groups. `mark` tells this command's znodes from those of others.
    pub(super) fn prepare(&mut self, layout: &Layout, mark: &str, created: &mut Created) -> Result<(), Failure> {
        let args = &self.job.args;
        let begin = Instant::now();
        let mut path = String::new();
        for name in layout.folder()[1..].split('/') {
            path = format!("{path}/{name}");
            if self.control.claim(&path, mark)? {
                created.folders.push(path.clone());
            } else if path == layout.root && !args.reuse {
                return Err(Failure::Run(format!(
                    "{path} already exists, and may hold an application's data: choose another path with --root. If an \
                     aborted run has left it, remove it with `zoo-server shell deleteall`, or add --reuse, which overwrites \
                     znodes below it"
                )));
            }
        }
        let mut total = 0;
        for index in self.job.lasting_groups() {
            if !(args.reuse && self.has_group(layout, index)?) {
                let begun = created.groups.push_mut(Begun { group: index, ..Begun::default() });
                total += self.create_group(layout, begun)?;
            }
        }
        if args.prepare_only && total > 0 {
            let seconds = begin.elapsed().as_secs_f64();
            let rate = grouped((total as f64 / seconds.max(1e-9)) as u64);
            self.screen.print_line(&format!("{} znodes in {seconds:.2} s ({rate} /s)", grouped(total)));
        }
        Ok(())
    }

    /// Returns the number of znodes.
    fn create_group(&mut self, layout: &Layout, begun: &Begun) -> Result<u64, Failure> {
        let job = self.job;
        let index = begun.group;
        let group = &job.load.znodes[index];
        let template = |path: &str| Template::create(path, &job.values[index], CreateMode::Persistent);
        let znodes = template(&layout.key(index));
        self.for_pairs("creating znodes", Op::Create, (&znodes, group.bytes), [group.count, 1], &begun.znodes)?;
        let children = template(&layout.key_child(index, group));
        let pairs = [group.count, group.list_length];
        self.for_pairs("creating children", Op::Create, (&children, group.bytes), pairs, &begun.children)?;
        if self.is_stopped() {
            let left = if job.args.prepare_only { "; the created znodes are kept" } else { "" };
            return Err(Failure::Run(format!("interrupted while creating znodes{left}")));
        }
        Ok(u64::from(group.count) * u64::from(1 + group.list_length))
    }

    /// Whether the znodes of a group exist. Checks only the first and the last, because they are created roughly in order.
    fn has_group(&mut self, layout: &Layout, index: usize) -> Result<bool, Failure> {
        let group @ Group { count, bytes, values, list_length, .. } = &self.job.load.znodes[index];
        let first = filled(&layout.key(index), &[0]);
        let Some(data) = self.control.get(&first)? else { return Ok(false) };
        if !self.job.values[index].is_of(&data, 0) {
            return Err(Failure::Run(format!(
                "{first} holds {} bytes that do not match --data {bytes} --value-kind {}: use the same load as when it was \
                 created, or delete {}",
                data.len(),
                values.name(),
                layout.root
            )));
        }
        let last = match list_length.checked_sub(1) {
            None => filled(&layout.key(index), &[count - 1]),
            Some(child) => filled(&layout.key_child(index, group), &[count - 1, child]),
        };
        Ok(self.control.get(&last)?.is_some())
    }

    pub(super) fn remove(&mut self, layout: &Layout, created: &Created) -> Result<(), Failure> {
        self.screen.show("removing");
        for begun in &created.groups {
            let group = &self.job.load.znodes[begun.group];
            let children = Template::delete(&layout.key_child(begun.group, group));
            let pairs = reached(&begun.children, group.list_length);
            self.for_pairs("removing children", Op::Delete, (&children, 0), pairs, &Reach::default())?;
            let znodes = Template::delete(&layout.key(begun.group));
            self.for_each("removing znodes", Op::Delete, (&znodes, 0), reached(&begun.znodes, 1)[0])?;
        }
        for path in created.folders.iter().rev() {
            if !self.control.delete(path)? {
                self.screen.print_line(&format!("{path} was not removed: it contains other znodes"));
                break;
            }
        }
        Ok(())
    }

    /// Whether the crew creates znodes, and whether each of its connections needs a parent for them.
    fn needs_of(&self, crew: usize) -> (bool, bool) {
        let creates = self.job.load.weight(Task::Create) + self.job.load.weight(Task::Ephemeral) > 0.0;
        match self.job.crews[crew].role {
            Role::Requests => (creates, creates),
            Role::Session => (true, true),
            Role::Deletes | Role::Lock | Role::Election => (true, false),
            Role::Watch | Role::Connect => (false, false),
        }
    }

    /// Creates what each crew needs for one run.
    pub(super) fn prepare_scratch(&mut self, scratches: &[Scratch]) -> Result<(), Failure> {
        for (index, scratch) in scratches.iter().enumerate() {
            let (needs_scratch, needs_parents) = self.needs_of(index);
            if needs_scratch {
                self.control.claim(&scratch.0, "")?;
            }
            if needs_parents {
                let template = Template::create(&scratch.parent(), &Values::empty(), CreateMode::Persistent);
                self.for_each("creating parents", Op::Create, (&template, 0), self.job.crews[index].connections)?;
            }
        }
        Ok(())
    }

    /// Creates the znodes for the crew that only deletes.
    pub(super) fn restock(&mut self, scratch: &Scratch) -> Result<(), Failure> {
        let index = self.job.crews[0].group;
        let group = &self.job.load.znodes[index];
        let template = Template::create(&scratch.parent(), &self.job.values[index], CreateMode::Persistent);
        self.for_each("creating znodes", Op::Create, (&template, group.bytes), group.count)
    }

    /// Removes what the crews have created. A list might not hold all of it, so most goes by its numbers.
    pub(super) fn remove_scratch(&mut self, scratches: &[Scratch]) -> Result<(), Failure> {
        self.screen.show("removing");
        let first = self.job.crews[0];
        if first.role == Role::Deletes {
            let count = self.job.load.znodes[first.group].count;
            self.for_each("removing znodes", Op::Delete, (&Template::delete(&scratches[0].parent()), 0), count)?;
        }
        let left = |hand: &Hand| {
            Vec::from_iter(hand.worker.connections.iter().map(|connection| (connection.number, connection.made.left())))
        };
        let total = self.hands.iter().flat_map(left).map(|(_, numbers)| numbers.len() as u64).sum();
        if total > 0 {
            self.batch("removing znodes", Op::Delete, (&Template::delete(&scratches[0].child()), 0), total, |hand| {
                Box::new(left(hand).into_iter().flat_map(|(parent, numbers)| numbers.map(move |child| [parent, child])))
            })?;
        }
        for (index, scratch) in scratches.iter().enumerate() {
            if self.needs_of(index).0 {
                self.control.delete_all(&scratch.0)?;
            }
        }
        Ok(())
    }

    /// Sends a request for each number below `count`.
    fn for_each(&mut self, what: &str, op: Op, request: (&Template, u32), count: u32) -> Result<(), Failure> {
        self.for_pairs(what, op, request, [count, 1], &Reach::default())
    }

    /// Sends a request for each pair of a number below `count`, and one below `each`.
    fn for_pairs(
        &mut self,
        what: &str,
        op: Op,
        request: (&Template, u32),
        [count, each]: [u32; 2],
        reach: &Reach,
    ) -> Result<(), Failure> {
        let total = u64::from(count) * u64::from(each);
        if total == 0 || op == Op::Create && self.is_stopped() {
            return Ok(());
        }
        let threads = self.job.args.threads as usize;
        self.batch(what, op, request, total, |hand| -> Numbers {
            let firsts = (hand.thread..count).step_by(threads);
            let pairs = firsts.flat_map(move |first| (0..each).map(move |second| [first, second]));
            let reach = Arc::clone(reach);
            Box::new(pairs.inspect(move |&[first, second]| {
                reach.fetch_max(u64::from(first) * u64::from(each) + u64::from(second) + 1, Ordering::Relaxed);
            }))
        })
    }
}

/// The bounds of the pairs that cover all that a batch has sent.
fn reached(reach: &Reach, each: u32) -> [u32; 2] {
    let sent = reach.load(Ordering::Relaxed);
    let each = u64::from(each);
    [sent.div_ceil(each.max(1)), sent.min(each)].map(|bound| u32::try_from(bound).expect("at most the batch's bound"))
}
