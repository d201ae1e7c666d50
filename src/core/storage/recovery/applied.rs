//! Applies replayed transactions to the tree and the session table.

use std::collections::BTreeMap;

use crate::ids::{SessionId, Zxid};
use crate::storage::error::StorageError;
use crate::storage::log::ReplaySegment;
use crate::storage::log::scan::Record;
use crate::tree::{AHEAD_MAX, Change, Tree};
use crate::wire::session_key::KeyChange;
use crate::wire::txn::{Txn, TxnDigest, TxnRecord};

/// The tree and the sessions, which recovery updates as it replays the log.
pub(in crate::storage) struct Applied {
    pub(in crate::storage) tree: Tree,
    pub(in crate::storage) sessions: BTreeMap<SessionId, i32>,
    pub(in crate::storage) transactions: u64,
    pub(in crate::storage) transaction_bytes: u64,
    pub(in crate::storage) digest_mismatches: (u64, Option<Zxid>),
    /// Digests are compared from this zxid on. At earlier zxids, a tree loaded from a fuzzy snapshot may already
    /// contain later changes, so its digest would not match the logged one.
    pub(in crate::storage) compares_from: Zxid,
    changes: Vec<Change>,
}

impl Applied {
    pub(in crate::storage) fn new(tree: Tree, sessions: BTreeMap<SessionId, i32>) -> Self {
        let (transactions, digest_mismatches, compares_from) = (0, (0, None), Zxid::ZERO);
        Self {
            tree,
            sessions,
            transactions,
            transaction_bytes: 0,
            digest_mismatches,
            compares_from,
            changes: Vec::new(),
        }
    }

    pub(super) fn segment(&mut self, segment: &ReplaySegment) -> Result<(), StorageError> {
        let (mut records, mut group) = (segment.records().peekable(), Vec::with_capacity(AHEAD_MAX));
        while records.peek().is_some() {
            for Record { offset, zxid, payload } in records.by_ref().take(AHEAD_MAX) {
                let unusable = |what| StorageError::Unusable { file: segment.name.clone(), offset, zxid, what };
                group.push((decode(zxid, payload).map_err(unusable)?, payload));
            }
            self.tree.view().prefetch_records(group.iter().map(|(_, payload)| *payload));
            for (record, payload) in group.drain(..) {
                self.transaction(&record, payload);
            }
        }
        Ok(())
    }

    /// Decodes and applies the record `zxid`. The error says why it is not a transaction.
    pub(in crate::storage) fn record(&mut self, zxid: Zxid, payload: &[u8]) -> Result<(), String> {
        self.transaction(&decode(zxid, payload)?, payload);
        Ok(())
    }

    /// Applies `record`, which was decoded from `payload`. Returns whether the record's digest equals the tree's, or
    /// `None` if they were not compared.
    pub(in crate::storage) fn transaction(&mut self, record: &TxnRecord<'_>, payload: &[u8]) -> Option<bool> {
        self.changes.clear();
        self.tree.apply(&record.header, &record.txn, &mut self.changes);
        match record.txn {
            Txn::CreateSession { timeout_ms } => {
                self.sessions.insert(record.header.session, timeout_ms);
            }
            Txn::CloseSession { .. } => {
                self.sessions.remove(&record.header.session);
            }
            _ => {}
        }
        self.transactions += 1;
        self.transaction_bytes += payload.len() as u64;
        let is_compared = self.tree.options().digest_enabled && record.header.zxid >= self.compares_from;
        let digest = record.digest.filter(|digest| is_compared && digest.version == TxnDigest::VERSION);
        let matches = digest.map(|digest| self.tree.view().has_digest(digest.tree));
        if matches == Some(false) {
            let (count, first) = self.digest_mismatches;
            self.digest_mismatches = (count + 1, first.or(Some(record.header.zxid)));
        }
        if let Some(change) = KeyChange::of_record(payload) {
            self.tree.change_session_key(change);
        }
        matches
    }
}

fn decode(zxid: Zxid, payload: &[u8]) -> Result<TxnRecord<'_>, String> {
    let record = TxnRecord::decode(payload).map_err(|error| error.to_string())?;
    if record.header.zxid != zxid {
        return Err(format!("its header has zxid {}", record.header.zxid));
    }
    Ok(record)
}
