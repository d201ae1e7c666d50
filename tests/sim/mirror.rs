//! Checks that the events of a persistent watch suffice to mirror its subtree across reconnects (`zoo.watchCatchUp`).
//!
//! Each path whose change the client has missed gets exactly one event before the response to `setWatches2`, and that
//! event is true in the state of the response. A path may be left out only if a server has counted an incomplete catch-up.

use std::collections::BTreeMap;

use zoo_core::ids::Zxid;
use zoo_core::tree::RecentChanges;
use zoo_core::wire::watch_event::EventType;

use crate::ledger::Ledger;
use crate::plan::{Plan, Sabotage};

/// The servers' memory for recent changes. Half of the runs have the default, a quarter outgrow it, and the rest have none.
pub fn recent_bytes_max(plan: &Plan) -> Option<usize> {
    let default = Some(RecentChanges::BYTES_MAX);
    match plan.sabotage {
        Some(Sabotage::ForgottenChanges) => None,
        _ => [default, None, default, Some(4 << 10)][(plan.seed / 2 % 4) as usize],
    }
}

/// Whether the clients rely on the feature.
pub fn is_promised(plan: &Plan) -> bool {
    recent_bytes_max(plan).is_some() || plan.sabotage == Some(Sabotage::ForgottenChanges)
}

/// A `setWatches2` in flight.
pub struct CatchUp {
    seen: Zxid,
    incomplete_before: u64,
    events: BTreeMap<String, i32>,
}

impl CatchUp {
    pub const fn new(seen: Zxid, ledger: &Ledger) -> Self {
        Self { seen, incomplete_before: ledger.incomplete_catch_ups, events: BTreeMap::new() }
    }

    pub fn event(&mut self, kind: i32, path: &str) -> Result<(), String> {
        self.events.insert(path.to_owned(), kind).map_or(Ok(()), |_| Err(format!("a catch-up tells {path} twice")))
    }

    /// Judges the events once the response shows `zxid`. `missed` are the paths of the changes that the client was not told.
    pub fn finish<'p>(
        self,
        zxid: Zxid,
        mut missed: impl Iterator<Item = &'p str>,
        ledger: &Ledger,
    ) -> Result<(), String> {
        let is_complete = ledger.incomplete_catch_ups == self.incomplete_before;
        for (path, kind) in &self.events {
            let is = |event: EventType| *kind == event as i32;
            let is_true = match ledger.model.at(path, zxid) {
                None => is(EventType::NodeDeleted),
                // A one-shot watch reports a znode that was created again as changed.
                Some(node) if node.czxid > self.seen => {
                    is(EventType::NodeCreated) || !is_complete && is(EventType::NodeDataChanged)
                }
                Some(node) => node.mzxid > self.seen && is(EventType::NodeDataChanged),
            };
            if !is_true {
                return Err(format!("a catch-up from {} to {zxid} tells {kind} at {path}, which is false", self.seen));
            }
        }
        match missed.find(|path| is_complete && !self.events.contains_key(*path)) {
            Some(path) => Err(format!("a catch-up from {} to {zxid} leaves out {path}", self.seen)),
            None => Ok(()),
        }
    }
}
