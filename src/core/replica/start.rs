//! Turns recovered data into a replica, for the server and for the simulator.

use super::event::{Now, Options};
use super::member::EnsembleOptions;
use super::node::Replica;
use crate::ids::ServerId;
use crate::pipeline::{self, Pipeline};
use crate::session::{Sessions, first_id};
use crate::storage::recovery::Recovered;
use crate::storage::snapshot::Growth;
use crate::storage::startup::Standing;
use crate::zab::History;

/// What a replica needs beside its data.
pub struct Setup {
    /// The options of the replica.
    pub options: Options,
    /// The options of its pipeline.
    pub pipeline: pipeline::Options,
    /// `None` for a standalone server.
    pub ensemble: Option<EnsembleOptions>,
    /// The id with which this server's session ids begin.
    pub server_id: ServerId,
    /// `tickTime`.
    pub tick_ms: u32,
    /// Random bytes, if the passwords of sessions are derived from a key.
    pub session_key: Option<[u8; 16]>,
}

impl Setup {
    /// Builds the replica that continues the `recovered` data.
    pub fn start(self, recovered: Recovered, standing: Standing, now: Now) -> Replica {
        let mut sessions = Sessions::new(self.tick_ms, first_id(self.server_id, now.wall));
        for (session, timeout_ms) in recovered.sessions {
            sessions.add(session, timeout_ms, None, now.instant);
        }
        let zxid = recovered.tree.view().zxid();
        let mut pipeline = Pipeline::new(self.pipeline, recovered.tree, sessions, zxid);
        if let Some(key) = self.session_key {
            pipeline.use_session_keys(key);
        }
        let mut replica = match self.ensemble {
            None => Replica::new(self.options, pipeline, now),
            Some(mut ensemble) => {
                ensemble.is_new |= standing == Standing::Vouched;
                ensemble.awaits_data = standing == Standing::AwaitsData;
                // A history must know the zxid before its first entry, so the oldest record only supplies that.
                let mut records = recovered.history.into_iter();
                let reaches_end = records.as_slice().last().is_some_and(|(last, _)| *last == zxid);
                let history = match records.next().filter(|_| reaches_end) {
                    Some((base, _)) => History::recovered(ensemble.history, base, records),
                    None => History::new(ensemble.history, zxid),
                };
                Replica::join(self.options, ensemble, pipeline, recovered.epochs, history, now)
            }
        };
        let replayed = Growth { records: recovered.transactions, bytes: recovered.transaction_bytes };
        replica.note_recovery(
            recovered.snapshot.unwrap_or_default(),
            recovered.snapshot_len,
            recovered.is_fuzzy,
            replayed,
        );
        replica
    }
}
