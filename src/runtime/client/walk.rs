//! The one way to walk a subtree. The tools use this module, and it is no part of the public API.
//!
//! A walk has a queue of znodes in the order of their visits. When the first one is incomplete, a *round* asks for what the
//! first few thousand lack. Stats come first, and they say how many lists and values fit into a round. So a walk holds one
//! round's values, and the names of the znodes that it has yet to visit.
//!
//! Each znode is read at its own moment. One that is deleted before that is skipped.

use std::collections::VecDeque;
use std::rc::Rc;

use zoo_core::wire::acl::Acl;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::stat::Stat;

use super::bulk::{Content, Part, READ_BYTES_MAX, Read, Reply};
use super::error::Error;
use super::handle::Client;

/// The most znodes that one round reads.
const ROUND_LEN_MAX: usize = 4096;

/// A round of up to this many znodes lists them without knowing their stats. That halves the time for a deep, narrow tree.
const UNSIZED_MAX: usize = 16;

/// The assumed memory for a child's name, and for a znode in the queue.
const NAME_BYTES: usize = 64;
const ENTRY_BYTES: usize = 256;

/// In both orders, a parent comes before its children, and siblings are sorted by name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    /// Level by level. The walk holds the names of a whole level.
    BreadthFirst,
    /// A znode's subtree comes before its next sibling.
    DepthFirst,
}

/// What a walk reads.
#[derive(Clone, Copy)]
pub struct Plan<'a> {
    pub order: Order,
    /// Whether to visit the children of the znode with this path and stat.
    pub enters: &'a dyn Fn(&str, &Stat) -> bool,
    pub reads_data: &'a dyn Fn(&str, &Stat) -> bool,
    pub reads_acls: bool,
    /// Whether to set a child watch on each znode. The events go to the client's listener.
    pub watches: bool,
}

impl Plan<'_> {
    /// Only names and stats.
    pub fn new(order: Order) -> Self {
        Self { order, enters: &|_, _| true, reads_data: &|_, _| false, reads_acls: false, watches: false }
    }
}

/// What a walk has read of one znode. All parts belong to the same znode, even if its path was deleted and created again.
#[derive(Default, Debug)]
pub struct Visit {
    pub path: String,
    /// The sorted names of the children that the walk goes on with.
    pub children: Rc<[String]>,
    /// `None` if the data is null, or was not read.
    pub data: Option<Vec<u8>>,
    /// The ACL with the stat of that moment. ADMIN shows it, even if the rest is hidden.
    pub acl: Option<(Vec<Acl<'static>>, Stat)>,
    stat: Option<Stat>,
    refusal: Option<ErrorCode>,
}

impl Visit {
    /// The stat that goes with the children. It is no newer than the data.
    ///
    /// Fails with `NO_AUTH` if the ACL hides a part, and with `SYSTEM_ERROR` if the server cannot list so many children.
    pub fn stat(&self) -> Result<Stat, Error> {
        match self.refusal {
            Some(code) => Err(Error::new("children", Some(&self.path), code)),
            None => Ok(self.stat.expect("a znode is visited after its stat or a refusal")),
        }
    }
}

/// A znode in the queue.
struct Znode {
    visit: Visit,
    lacks_children: bool,
    lacks_data: bool,
    lacks_acl: bool,
}

impl Znode {
    fn new(path: String, plan: &Plan<'_>) -> Self {
        let visit = Visit { path, ..Visit::default() };
        Self { visit, lacks_children: true, lacks_data: true, lacks_acl: plan.reads_acls }
    }

    const fn is_complete(&self) -> bool {
        !(self.lacks_children || self.lacks_data || self.lacks_acl)
    }

    /// About the memory that this part takes, or will take.
    fn bytes_of(&self, part: Part) -> usize {
        let Visit { stat: Some(stat), children, data, .. } = &self.visit else { return 0 };
        match part {
            Part::Children if self.lacks_children => stat.num_children.max(0) as usize * NAME_BYTES,
            Part::Children => children.len() * NAME_BYTES,
            Part::Data if self.lacks_data || data.is_some() => stat.data_length.max(0) as usize,
            _ => 0,
        }
    }

    /// The next reads. Without a stat, that is `first`.
    fn lacks(&self, first: Part, list: Part) -> impl Iterator<Item = Part> + use<> {
        let has_stat = self.visit.stat.is_some();
        let children = self.lacks_children.then_some(if has_stat { list } else { first });
        let data = (self.lacks_data && has_stat).then_some(Part::Data);
        [children, data, self.lacks_acl.then_some(Part::Acl)].into_iter().flatten()
    }

    fn take(&mut self, part: Part, reply: Reply, plan: &Plan<'_>) {
        let visit = &mut self.visit;
        let (content, stat) = match reply {
            Ok(found) => found,
            Err(code) => {
                visit.refusal = visit.refusal.filter(|_| code != ErrorCode::NO_NODE).or(Some(code));
                (self.lacks_children, self.lacks_data) = (false, false);
                self.lacks_acl &= part != Part::Acl && code != ErrorCode::NO_NODE;
                return;
            }
        };
        if visit.stat.is_some_and(|known| (known.czxid, known.ctime) != (stat.czxid, stat.ctime)) {
            *self = Self::new(std::mem::take(&mut visit.path), plan);
            return;
        }
        let names = match content {
            // After a new beginning, the data has to follow the new list.
            Content::Data(_) if self.lacks_children => return,
            Content::Data(data) => {
                (visit.data, self.lacks_data) = (data, false);
                return;
            }
            Content::Acl(entries) => {
                visit.stat.get_or_insert(stat);
                (visit.acl, self.lacks_acl) = (Some((entries, stat)), false);
                return;
            }
            Content::Children(names) => Some(names),
            Content::Nothing => None,
        };
        let enters = (plan.enters)(&visit.path, &stat);
        self.lacks_children = enters && names.is_none() && stat.num_children > 0;
        self.lacks_data = (plan.reads_data)(&visit.path, &stat);
        visit.stat = Some(stat);
        if let Some(mut names) = names.filter(|_| enters) {
            names.sort_unstable();
            visit.children = names.into();
        }
    }

    fn children(&self) -> Option<Entry> {
        let Visit { path, children, .. } = &self.visit;
        let is_parent = !children.is_empty() && !self.is_gone();
        is_parent.then(|| Entry::Children { parent: path.clone(), names: Rc::clone(children), next: 0 })
    }

    fn is_gone(&self) -> bool {
        self.visit.refusal == Some(ErrorCode::NO_NODE)
    }
}

enum Entry {
    Znode(Box<Znode>),
    /// The children from `next` on. They get their paths only when a round reaches them.
    Children {
        parent: String,
        names: Rc<[String]>,
        next: usize,
    },
}

/// A walk through a znode and its descendants.
pub struct Walk<'a> {
    client: &'a Client,
    top: &'a str,
    plan: Plan<'a>,
    queue: VecDeque<Entry>,
}

impl<'a> Walk<'a> {
    pub fn new(client: &'a Client, top: &'a str, plan: Plan<'a>) -> Self {
        let queue = VecDeque::from([Entry::Znode(Box::new(Znode::new(top.to_owned(), &plan)))]);
        Self { client, top, plan, queue }
    }

    /// The next znode, or `None` at the end. Fails with `NO_NODE` if the top is missing.
    ///
    /// After a lost connection, another call goes on where the walk has stopped.
    pub fn visit(&mut self) -> Result<Option<Visit>, Error> {
        while let Some(znode) = self.pop() {
            if !znode.is_complete() {
                self.queue.push_front(Entry::Znode(znode));
                self.round()?;
            } else if !znode.is_gone() {
                if self.plan.order == Order::BreadthFirst {
                    self.queue.extend(znode.children());
                }
                return Ok(Some(znode.visit));
            } else if znode.visit.path == self.top {
                return Err(Error::new("children", Some(self.top), ErrorCode::NO_NODE));
            }
        }
        Ok(None)
    }

    fn pop(&mut self) -> Option<Box<Znode>> {
        match self.queue.pop_front()? {
            Entry::Znode(znode) => Some(znode),
            Entry::Children { parent, names, next } => {
                let path = join(&parent, &names[next]);
                if next + 1 < names.len() {
                    self.queue.push_front(Entry::Children { parent, names, next: next + 1 });
                }
                Some(Box::new(Znode::new(path, &self.plan)))
            }
        }
    }

    fn round(&mut self) -> Result<(), Error> {
        let (mut znodes, mut open, mut bytes) = (Vec::new(), Vec::new(), 0);
        while open.len() < ROUND_LEN_MAX
            && bytes < READ_BYTES_MAX
            && let Some(znode) = self.pop()
        {
            bytes += ENTRY_BYTES + znode.visit.path.len() + znode.bytes_of(Part::Children) + znode.bytes_of(Part::Data);
            open.extend((!znode.is_complete()).then_some(znodes.len()));
            znodes.push(*znode);
        }
        let read = self.read(&mut znodes, &open);
        for (index, znode) in znodes.into_iter().enumerate().rev() {
            let was_open = open.pop_if(|last| *last == index).is_some();
            // The children join the queue at once, so that the next round reads those of many parents.
            if self.plan.order == Order::DepthFirst
                && was_open
                && znode.is_complete()
                && let Some(children) = znode.children()
            {
                self.queue.push_front(children);
            }
            self.queue.push_front(Entry::Znode(Box::new(znode)));
        }
        read
    }

    /// Reads the next parts of the znodes whose indices are in `open`.
    fn read(&self, znodes: &mut [Znode], open: &[usize]) -> Result<(), Error> {
        let is_grouped = !self.plan.watches && self.client.can_group_reads(self.top)?;
        let list = if self.plan.watches { Part::WatchedChildren } else { Part::Children };
        // A request for each stat would double the work. Without them, `read_many` stops at a limit instead.
        let first = if is_grouped && open.len() > UNSIZED_MAX { Part::Stat } else { list };
        let mut lacking: Vec<_> =
            open.iter().flat_map(|&index| znodes[index].lacks(first, list).map(move |part| (index, part))).collect();
        // No `multiRead` has ACLs, so they must not stand between the other reads.
        lacking.sort_by_key(|(_, part)| is_grouped && *part == Part::Acl);
        let read = |&(index, part): &(usize, Part)| Read {
            part,
            path: &znodes[index].visit.path,
            bytes: znodes[index].bytes_of(part),
        };
        let replies = self.client.read_many(&Vec::from_iter(lacking.iter().map(read)), is_grouped)?;
        for ((index, part), reply) in lacking.into_iter().zip(replies) {
            znodes[index].take(part, reply, &self.plan);
        }
        Ok(())
    }
}

/// The path of a child.
pub fn join(parent: &str, child: &str) -> String {
    [parent.trim_end_matches('/'), "/", child].concat()
}
