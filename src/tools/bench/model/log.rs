//! Counts the writes in a log, in one pass and in constant memory.

use std::collections::BTreeMap;
use std::path::Path;

use zoo_core::ids::{SessionId, Zxid};
use zoo_core::storage::dump::LogItem;
use zoo_core::wire::error_code::ErrorCode;
use zoo_core::wire::txn::{CreateKind, SubTxn, Txn, TxnRecord};

use super::sizes::{Mean, Paths, Sizes, class_of};
use crate::bench::values::Kind;
use crate::common::folder::Target;

/// A shorter value hardly compresses by itself, whatever it is.
const COMPRESSED_BYTES_MIN: usize = 1024;

/// The multis whose operations have one class of sizes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Multis {
    pub(super) count: f64,
    /// The data of their operations, without the checks.
    pub(super) operations: Mean,
}

/// The writes that were refused. Their records do not name the operation, but some errors do.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Refused {
    pub(super) creates: f64,
    pub(super) sets: f64,
    pub(super) deletes: f64,
    pub(super) unknown: f64,
}

/// The bytes of some values of a class, before and after compression.
#[derive(Clone, Copy, Debug, Default)]
struct Trial {
    seen: u64,
    plain: usize,
    compressed: usize,
}

#[derive(Debug, Default)]
pub(super) struct Writes {
    /// All transactions of clients.
    pub(super) transactions: f64,
    /// The times of the first and of the last, in milliseconds.
    period: Option<(i64, i64)>,
    pub(super) sets: Sizes,
    pub(super) creates: Sizes,
    pub(super) ephemerals: Sizes,
    pub(super) deletes: f64,
    pub(super) multis: BTreeMap<u32, Multis>,
    pub(super) sessions: f64,
    pub(super) refused: Refused,
    pub(super) paths: Paths,
    /// The places in the log that could not be read.
    pub(super) unreadable: u64,
    trials: BTreeMap<u32, Trial>,
}

impl Writes {
    pub(super) fn read(folder: &Path) -> Result<Self, String> {
        let target = Target::new(folder)?;
        let mut disk = target.open()?;
        let mut writes = Self::default();
        let mut last = Zxid::ZERO;
        for log in target.logs(&mut disk).map_err(|problem| format!("{problem}; name the server's dataLogDir"))? {
            let mut count = |item: LogItem<'_>| match item {
                // A truncation can leave a record in two files.
                LogItem::Record(record) if record.zxid > last => {
                    last = record.zxid;
                    match TxnRecord::decode(record.payload) {
                        Ok(record) => writes.add(&record),
                        Err(_) => writes.unreadable += 1,
                    }
                }
                LogItem::Damaged { .. } => writes.unreadable += 1,
                _ => {}
            };
            log.scan(&mut disk, &mut count).map_err(|error| error.to_string())?;
        }
        Ok(writes)
    }

    pub(super) fn add(&mut self, TxnRecord { header, txn, .. }: &TxnRecord<'_>) {
        // The server's own work, such as the deletion of containers.
        if header.session == SessionId::NONE {
            return;
        }
        self.transactions += 1.0;
        let (first, last) = self.period.get_or_insert((header.time.0, header.time.0));
        *first = header.time.0.min(*first);
        *last = header.time.0.max(*last);
        let bytes = self.note_znode(txn);
        match txn {
            Txn::SetData { .. } | Txn::SetAcl { .. } => self.sets.add(bytes.unwrap_or(0)),
            Txn::Create(create) if create.kind == CreateKind::Ephemeral => self.ephemerals.add(bytes.unwrap_or(0)),
            Txn::Create(_) => self.creates.add(bytes.unwrap_or(0)),
            Txn::Delete { .. } => self.deletes += 1.0,
            Txn::Multi(subs) => self.add_multi(subs),
            Txn::CreateSession { .. } => self.sessions += 1.0,
            Txn::Error { err: ErrorCode::NODE_EXISTS } => self.refused.creates += 1.0,
            Txn::Error { err: ErrorCode::BAD_VERSION } => self.refused.sets += 1.0,
            Txn::Error { err: ErrorCode::NOT_EMPTY } => self.refused.deletes += 1.0,
            Txn::Error { .. } => self.refused.unknown += 1.0,
            Txn::CloseSession { .. } | Txn::Check { .. } => {}
        }
    }

    fn add_multi(&mut self, subs: &[SubTxn<'_>]) {
        let mut operations = Mean::default();
        // A multi that fails changes nothing.
        if !subs.iter().any(|sub| matches!(sub.txn, Txn::Error { .. })) {
            subs.iter().filter_map(|sub| self.note_znode(&sub.txn)).for_each(|bytes| operations.add(bytes));
        }
        let multis = self.multis.entry(class_of(operations.get().unwrap_or(0.0) as usize)).or_default();
        multis.count += 1.0;
        multis.operations = [multis.operations, operations].into_iter().sum();
    }

    /// Returns the bytes of data, if the transaction creates, sets or deletes a znode.
    fn note_znode(&mut self, txn: &Txn<'_>) -> Option<usize> {
        let (path, data) = match txn {
            Txn::Create(create) => (&create.path, create.data.unwrap_or_default()),
            Txn::SetData { path, data, .. } => (path, data.unwrap_or_default()),
            Txn::Delete { path } => (path, &[][..]),
            _ => return None,
        };
        self.paths.add(path);
        if data.len() >= COMPRESSED_BYTES_MIN {
            let trial = self.trials.entry(class_of(data.len())).or_default();
            trial.seen += 1;
            if trial.seen.is_power_of_two() {
                trial.plain += data.len();
                trial.compressed +=
                    snap::raw::Encoder::new().compress_vec(data).map_or(data.len(), |bytes| bytes.len());
            }
        }
        Some(data.len())
    }

    /// The time that the log covers.
    pub(super) fn seconds(&self) -> f64 {
        self.period.map_or(0.0, |(first, last)| last.abs_diff(first) as f64 / 1e3)
    }

    /// The kind of values that compresses like the written ones of this size.
    pub(super) fn kind_of(&self, bytes: usize) -> Kind {
        let trial = self.trials.get(&class_of(bytes));
        trial.map_or(Kind::Opaque, |trial| Kind::compressing_by(trial.plain as f64 / trial.compressed as f64))
    }
}
