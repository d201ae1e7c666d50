//! Collects the shards' answers to the queries behind four-letter commands.

use std::collections::VecDeque;

use crate::monitor::query::{Query, QueryResult, ShardPart};
use crate::server::shard::ToShardInbox;

/// The queries need no limit here. A shard runs each command once at a time, and the HTTP interfaces limit their own.
pub(super) struct Queries {
    shards: usize,
    /// The unfinished queries, each with the answers that have arrived so far.
    pending: VecDeque<(Query, Vec<ShardPart>)>,
    /// This turn's messages, each with the number of its shard.
    messages: VecDeque<(usize, ToShardInbox)>,
}

impl Queries {
    pub(super) const fn new(shards: usize) -> Self {
        Self { shards, pending: VecDeque::new(), messages: VecDeque::new() }
    }

    /// Asks every shard for its data.
    pub(super) fn start(&mut self, query: Query) {
        self.pending.push_back((query, Vec::new()));
        self.messages.extend((0..self.shards).map(|shard| (shard, ToShardInbox::Query(query))));
    }

    /// Adds one shard's answer. Returns all answers once every shard has answered.
    pub(super) fn add_part(&mut self, query: Query, part: ShardPart) -> Option<Vec<ShardPart>> {
        let index = self.pending.iter().position(|(pending, _)| *pending == query)?;
        let (_, parts) = &mut self.pending[index];
        parts.push(part);
        if parts.len() < self.shards {
            return None;
        }
        self.pending.remove(index).map(|(_, parts)| parts)
    }

    pub(super) fn finish(&mut self, query: Query, result: Box<QueryResult>) {
        self.messages.push_back((query.shard.into(), ToShardInbox::QueryResult(query, result)));
    }

    pub(super) fn poll_message(&mut self) -> Option<(usize, ToShardInbox)> {
        self.messages.pop_front()
    }
}
