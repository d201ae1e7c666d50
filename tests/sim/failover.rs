//! Leader changes that members survive with their connections: transfers, and the end of the leader's process.
//!
//! The usual checkers watch the kept connections. [`crate::ledger`] finds a write that commits twice or is skipped, and
//! [`crate::client`] a missing watch event.

use std::sync::Arc;

use zoo_core::replica::batch::{Published, SubBatch};
use zoo_core::replica::message::{ServingState, ToShard};
use zoo_core::replica::{Action, Transfer};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::quorum::{ForwardedRequest, PacketReader, PacketType, QuorumPacket};

use crate::plan::Sabotage;
use crate::server::Crash;
use crate::world::{Due, Mend, World};

impl World {
    /// Asks a server for a transfer, and returns whether one has begun.
    pub fn transfer(&mut self, server: usize, transfer: Transfer) -> bool {
        let own = &self.servers[server];
        let (now, life, is_paused) = (own.clock.now(self.now), own.life, own.paused_until > self.now);
        let process = self.process(server).filter(|_| !is_paused);
        let has_begun = process.is_some_and(|process| process.replica.transfer(now, transfer).is_ok());
        self.trace(|| format!("server {server} is asked to {transfer:?}: {has_begun}"));
        if has_begun {
            self.stats.transfers += 1;
            self.at(0, Due::Replica { server, life });
        }
        has_begun
    }

    /// Replaces the leader in a random way. A server may crash at any step of that.
    pub fn change_leader(&mut self, claimant: usize) {
        let Some(leader) = self.leader() else { return };
        match self.random.below(4) {
            0 => self.crash(leader, Crash::Kill),
            1 => _ = self.transfer(leader, Transfer::Yield),
            2 => _ = self.transfer(claimant, Transfer::Claim),
            _ => {
                self.stop(leader);
                let delay = self.random.below(u64::from(self.plan.tick_ms) * 1000);
                self.at(delay, Due::Mend(Mend::Kill { server: leader, life: self.servers[leader].life }));
            }
        }
        if self.random.one_in(3) {
            let crash = if self.random.one_in(2) { Crash::Kill } else { Crash::PowerCut };
            let victim = self.random.index(self.servers.len());
            self.servers[victim].crash_after = Some((self.random.below(60) as u32, crash));
        }
    }

    /// Applies a sabotage to the turn in which a member serves its kept connections again.
    pub fn tamper_with_failover(&self, actions: &mut [Action]) {
        let resumes =
            |action: &Action| matches!(action, Action::ToShard(_, ToShard::RoleChanged(ServingState::Following)));
        for action in actions.iter_mut().skip_while(|action| !resumes(action)) {
            match (self.plan.sabotage, action) {
                (Some(Sabotage::LostResend), Action::ToLeader(_, bytes)) => *bytes = with_first_write(bytes, 0).into(),
                (Some(Sabotage::DoubledResend), Action::ToLeader(_, bytes)) => {
                    *bytes = with_first_write(bytes, 2).into()
                }
                (Some(Sabotage::SilentCatchUp), Action::ToShard(_, ToShard::Published(published))) => {
                    let sub_batches = published.sub_batches.iter().map(without_changes).collect();
                    *published = Arc::new(Published { sub_batches, decided: published.decided });
                }
                _ => {}
            }
        }
    }
}

/// The same packets, with this many copies of the first forwarded write that has a later one of its session. The loss of
/// a session's last write would only show as a lack of progress.
fn with_first_write(bytes: &[u8], copies: usize) -> Vec<u8> {
    let (mut reader, mut out) = (PacketReader::new(1 << 20), Vec::new());
    reader.push(bytes);
    let packets: Vec<_> = std::iter::from_fn(|| reader.next_packet().ok().flatten()).collect();
    let writer = |packet: &QuorumPacket| {
        let request =
            packet.body().and_then(ForwardedRequest::decode).ok().filter(|_| packet.kind == PacketType::REQUEST);
        request.filter(|request| request.op != OpCode::SYNC).map(|request| request.session)
    };
    let writers: Vec<_> = packets.iter().map(writer).collect();
    let first = (0..writers.len()).find(|&at| writers[at].is_some() && writers[at + 1..].contains(&writers[at]));
    for (at, packet) in packets.iter().enumerate() {
        (0..if Some(at) == first { copies } else { 1 }).for_each(|_| packet.encode(&mut out));
    }
    out
}

fn without_changes(sub_batch: &SubBatch) -> SubBatch {
    let mut replies = sub_batch.replies.clone();
    replies.iter_mut().flatten().for_each(|reply| reply.changes_before = 0);
    SubBatch {
        version: sub_batch.version.clone(),
        changes: Vec::new(),
        replaced_acls: Vec::new(),
        replies,
        frames: sub_batch.frames.clone(),
    }
}
