//! `find -delete`. It deletes while it walks, so its memory does not grow with the number of matches.

use serde_json::{Value, json};
use zoo_core::ids::{SessionId, Zxid};
use zoo_runtime::client::bulk::{delete_bytes, delete_unchanged};
use zoo_runtime::client::walk::{Order, Plan, Visit};
use zoo_runtime::client::{Error, ErrorCode, Stat};

use super::answer::Answer;
use super::context::Context;
use super::failure::Failure;
use super::input::until_signal;
use super::screen::Form;
use super::walk::{depth, is_system, visits};
use crate::common::progress::ProgressLine;
use crate::common::units::counted;

/// The size of one transaction: about 1,000 znodes. A larger one would delay other clients.
const BATCH_BYTES_MAX: usize = 192 << 10;

/// Why a match stays.
#[derive(Clone, Copy)]
enum Reason {
    Changed,
    Children,
    /// Its session is alive, and may hold a lock with it.
    Ephemeral,
    Permission,
}

impl Reason {
    const ALL: [Self; 4] = [Self::Changed, Self::Children, Self::Ephemeral, Self::Permission];

    /// Its name in JSON, and its words in the summary.
    const fn texts(self) -> (&'static str, &'static str) {
        match self {
            Self::Changed => ("changed", "changed meanwhile"),
            Self::Children => ("children", "with a child that stays"),
            Self::Ephemeral => ("ephemeral", "of a live session (-type e deletes those)"),
            Self::Permission => ("permission", "without permission"),
        }
    }
}

/// A znode whose subtree the walk is in.
struct Open {
    depth: usize,
    /// `None` unless it is to be deleted.
    matched: Option<(String, Stat)>,
    has_child_that_stays: bool,
}

struct Cleanup<'a> {
    context: &'a Context<'a>,
    open: Vec<Open>,
    batch: Vec<(String, Stat)>,
    batch_bytes: usize,
    deleted: usize,
    /// The number for each [`Reason`].
    kept: [usize; Reason::ALL.len()],
    skipped: Vec<Value>,
    exit: u8,
}

pub(super) fn delete_matches(
    context: &Context<'_>,
    top: &str,
    plan: Plan<'_>,
    is_match: &dyn Fn(&Visit, &Stat) -> bool,
    deletes_ephemerals: bool,
) -> Result<Answer, Failure> {
    let (open, batch, skipped) = Default::default();
    let mut cleanup = Cleanup { context, open, batch, batch_bytes: 0, deleted: 0, kept: [0; _], skipped, exit: 0 };
    // Quotas are old znodes too.
    let enters = |path: &str, stat: &Stat| !is_system(path, stat) && (plan.enters)(path, stat);
    let plan = Plan { order: Order::DepthFirst, enters: &enters, ..plan };
    until_signal(context.client, || {
        cleanup.run(top, plan, is_match, deletes_ephemerals).map_err(|error| match Failure::from(error) {
            missing if missing.code == Some(ErrorCode::NO_NODE) => missing,
            failure => {
                let deleted = counted(cleanup.deleted, "znode");
                let advice = "Run the command again to delete the rest.";
                Failure { message: format!("Deleted at least {deleted}. {advice}\n{}", failure.message), ..failure }
            }
        })
    })?;
    context.screen.remark(cleanup.summary());
    Ok(Answer::of(top).field("deleted", cleanup.deleted).field("skipped", cleanup.skipped).exit(cleanup.exit))
}

impl Cleanup<'_> {
    fn run(
        &mut self,
        top: &str,
        plan: Plan<'_>,
        is_match: &dyn Fn(&Visit, &Stat) -> bool,
        deletes_ephemerals: bool,
    ) -> Result<(), Error> {
        self.context.client.sync(top)?;
        let mut line = ProgressLine::new();
        for (count, visit) in visits(self.context.client, top, plan).enumerate() {
            let visit = visit?;
            let depth = depth(&visit.path);
            self.leave_subtrees(depth)?;
            let stat = visit.stat().map_err(|error| self.complain(error)).ok();
            let has_child_that_stays = stat.is_some_and(|stat| stat.num_children > 0 && visit.children.is_empty());
            // No client has created the servers' own znodes.
            let stat = stat.filter(|stat| stat.czxid != Zxid::ZERO && visit.path != "/" && is_match(&visit, stat));
            let mut matched = stat.map(|stat| (visit.path, stat));
            let is_held = |(_, stat): &mut (_, Stat)| stat.ephemeral_owner != SessionId::NONE && !deletes_ephemerals;
            if let Some((path, _)) = matched.take_if(is_held) {
                self.keep(&path, Reason::Ephemeral);
            }
            self.open.push(Open { depth, matched, has_child_that_stays });
            line.show(|| format!("deleting: {count} znodes read, {} deleted", self.deleted));
        }
        self.leave_subtrees(0)?;
        self.delete_batch()
    }

    /// Decides about the open znodes from this depth on. All their descendants are decided.
    fn leave_subtrees(&mut self, depth: usize) -> Result<(), Error> {
        while let Some(Open { matched, has_child_that_stays, .. }) = self.open.pop_if(|last| last.depth >= depth) {
            if let Some(parent) = self.open.last_mut() {
                parent.has_child_that_stays |= has_child_that_stays || matched.is_none();
            }
            match matched {
                None => {}
                Some((path, _)) if has_child_that_stays => self.keep(&path, Reason::Children),
                Some((path, stat)) => {
                    let bytes = delete_bytes(self.context.client, &path);
                    if self.batch_bytes + bytes > BATCH_BYTES_MAX {
                        self.delete_batch()?;
                    }
                    self.batch_bytes += bytes;
                    self.batch.push((path, stat));
                }
            }
        }
        Ok(())
    }

    fn delete_batch(&mut self) -> Result<(), Error> {
        self.batch_bytes = 0;
        delete_unchanged(self.context.client, &std::mem::take(&mut self.batch), |path, outcome| match outcome {
            Ok(()) => self.deleted += 1,
            Err(ErrorCode::NO_NODE) => {}
            Err(ErrorCode::BAD_VERSION) => self.keep(path, Reason::Changed),
            Err(ErrorCode::NOT_EMPTY) => self.keep(path, Reason::Children),
            Err(code) => {
                self.keep(path, Reason::Permission);
                self.complain(Error::new("delete", Some(path), code));
            }
        })
    }

    fn keep(&mut self, path: &str, reason: Reason) {
        self.kept[reason as usize] += 1;
        if self.context.screen.form() == Form::Json {
            self.skipped.push(json!({ "path": path, "reason": reason.texts().0 }));
        }
    }

    fn complain(&mut self, error: Error) {
        self.context.screen.print_error(Failure::from(error).message);
        self.exit = 1;
    }

    fn summary(&self) -> String {
        let kept = Reason::ALL.into_iter().zip(self.kept).filter(|(_, count)| *count > 0);
        let kept: Vec<_> = kept.map(|(reason, count)| format!("{count} {}", reason.texts().1)).collect();
        let deleted = format!("Deleted {}", counted(self.deleted, "znode"));
        if kept.is_empty() { deleted } else { format!("{deleted}. Skipped: {}", kept.join(", ")) }
    }
}
