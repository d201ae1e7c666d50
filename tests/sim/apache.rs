//! Models two ways in which Apache's servers differ from ours. First, Apache's servers refuse long records. Second, an
//! Apache leader's NEWLEADER may carry a configuration that our leader would never send.
//!
//! A configuration's version is a zxid, and our leader always chooses an epoch above that zxid's epoch. It also never
//! sends an uncommitted configuration with NEWLEADER. Apache's leader guarantees neither.
//!
//! So in each run, a member with the real replica and log core also joins a scripted Apache leader. That leader's data
//! may have been wiped while its configuration files were kept. The member must activate the configuration in
//! NEWLEADER, unless that configuration is an uncommitted proposal of the leader's current term.

use std::collections::VecDeque;
use std::sync::Arc;

use zoo_core::ids::{Epoch, ServerId, Zxid};
use zoo_core::pipeline::{self, CONFIG_PATH, Pipeline};
use zoo_core::quorum::{self, Membership};
use zoo_core::replica::event::{Action, DialId, Event, Options};
use zoo_core::replica::message::ServingState;
use zoo_core::replica::{EnsembleOptions, Replica};
use zoo_core::session::{Sessions, first_id};
use zoo_core::storage::disk::Disk;
use zoo_core::storage::engine::LogCore;
use zoo_core::storage::recovery;
use zoo_core::storage::sim_disk::SimDisk;
use zoo_core::wire::election::{NOTIFICATION_VERSION, Notification, ServerState};
use zoo_core::wire::op::OpCode;
use zoo_core::wire::quorum::{PROTOCOL_VERSION, PacketType, QuorumPacket};
use zoo_core::wire::txn::Txn;
use zoo_core::zab::History;

use crate::clock::Clock;
use crate::cuts::old_version;
use crate::ensemble;
use crate::files::Configurations;
use crate::network::server_id;
use crate::random::Random;
use crate::server::record;
use crate::world::World;

/// The value of `jute.maxbuffer` in the simulation. A real server's default is 1 MiB.
const JUTE_MAXBUFFER: usize = 8 << 10;

/// The longest record that Apache's decoder accepts: `jute.maxbuffer` plus an extra allowance of the same size.
pub const RECORD_LEN_MAX: usize = 2 * JUTE_MAXBUFFER;

const LEADER: ServerId = ServerId(1);
/// The server index of the member that runs the real replica and joins the scripted leader.
const MEMBER: usize = 2;

/// Checks that this record is short enough for an Apache follower. Such a follower rejects a record that is too long,
/// and then asks for it again forever.
pub fn check_record(server: usize, zxid: Zxid, bytes: &[u8]) -> Result<(), String> {
    match bytes.len() {
        ..=RECORD_LEN_MAX => Ok(()),
        len => Err(format!("server {server} logs {zxid} of {len} bytes, and Apache accepts {RECORD_LEN_MAX}")),
    }
}

fn membership(servers: i64, version: Zxid) -> Arc<Membership> {
    let lines: String = (1..=servers).map(|id| format!("server.{id}=h{id}:2888:3888:participant\n")).collect();
    Arc::new(Membership::parse_text(&format!("{lines}version={:x}", version.0)).expect("a valid membership"))
}

/// A real member with an empty disk. Its time stands still.
struct Member {
    replica: Replica,
    core: LogCore,
    disk: SimDisk,
    saved: Configurations,
    dial: Option<DialId>,
}

impl Member {
    fn new(world: &World, saved: Configurations) -> Self {
        let (plan, now) = (&world.plan, Clock::default().now(0));
        let mut disk = SimDisk::new(plan.seed);
        let how = recovery::Options { is_member: true, ..world.recovery_options() };
        let empty = recovery::recover(&mut disk, &how, &mut |_| {}).expect("an empty disk");
        let core = LogCore::open(&mut disk, world.storage_options(), &empty.log, 1).expect("a healthy disk");
        let sessions = Sessions::new(plan.tick_ms, first_id(server_id(MEMBER), now.wall));
        let rules = pipeline::Options { reconfig_enabled: true, ..pipeline::Options::default() };
        let pipeline = Pipeline::new(rules, empty.tree, sessions, Zxid::ZERO);
        let options = Options { shards: 1, ..world.replica_options(plan.seed) };
        let configurations = quorum::Configurations::new(saved.0.clone(), saved.1.clone());
        let ensemble = EnsembleOptions { configurations, ..ensemble::options(plan, MEMBER) };
        let history = History::recovered(ensemble.history, Zxid::ZERO, empty.history);
        let replica = Replica::join(options, ensemble, pipeline, empty.epochs, history, now);
        Self { replica, core, disk, saved, dial: None }
    }

    /// Handles an event, and all work that follows from it.
    fn handle(&mut self, event: Event) {
        let now = Clock::default().now(0);
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            self.replica.handle(now, event);
            self.replica.end_turn(now);
            while let Some(action) = self.replica.poll_action() {
                match action {
                    Action::Log(command) => self.core.handle(command),
                    Action::Configure(next) => {
                        self.saved = (next.committed().clone(), next.proposed().cloned());
                        events.push_back(Event::Configured);
                    }
                    Action::Dial(dial, _) => {
                        self.dial = Some(dial);
                        events.push_back(Event::LeaderConnected(dial));
                    }
                    _ => {}
                }
            }
            self.run_log();
            events.extend(std::iter::from_fn(|| self.core.poll_report()).map(Event::Log));
        }
    }

    fn run_log(&mut self) {
        let mut done = Vec::new();
        loop {
            while self.core.step(&mut self.disk) {}
            self.disk.wait(true, &mut done).expect("a healthy disk");
            if done.is_empty() {
                return;
            }
            done.drain(..).for_each(|completion| self.core.complete(completion));
        }
    }

    /// Tells the member that the two other voters have elected the leader.
    fn receive_votes(&mut self, committed: &Membership) {
        for (from, state) in [(LEADER, ServerState::Leading), (ServerId(2), ServerState::Following)] {
            let vote = Notification {
                state,
                leader: LEADER,
                zxid: Zxid::ZERO,
                election_epoch: 1,
                peer_epoch: 0,
                version: NOTIFICATION_VERSION,
                config: Some(committed.to_text()),
            };
            let mut bytes = Vec::new();
            vote.encode(&mut bytes);
            self.handle(Event::Notification { from, bytes });
        }
    }

    fn receive_packet(&mut self, packet: &QuorumPacket) {
        let Some(dial) = self.dial else { return };
        let mut bytes = Vec::new();
        packet.encode(&mut bytes);
        self.handle(Event::LeaderBytes(dial, bytes));
    }
}

/// Makes a member join an Apache leader whose newest configuration adds a fourth voter. That configuration was proposed
/// either in the leader's current term or in another term.
pub fn join_leader(world: &World) -> Result<(), String> {
    let mut random = Random::new(world.plan.seed ^ 0xa9ac4e);
    let old = membership(3, old_version(&mut random));
    let start = Zxid::new(Epoch(1 + random.below(8) as u32), 0);
    let is_of_this_term = start.0 > old.version && random.one_in(2);
    let version = match Zxid(old.version + 1 + random.below(9) as i64) {
        _ if is_of_this_term => Zxid(start.0 + 1),
        // This configuration is from another term, so its version must not lie in the leader's new epoch. Such a
        // version would be the zxid of a transaction that the leader has not proposed yet.
        version if version.epoch() == start.epoch() => Zxid::new(Epoch(start.epoch().0 + 1), 1),
        version => version,
    };
    let new = membership(4, version);
    let text = new.to_text().into_bytes();
    let known = (!is_of_this_term && random.one_in(2)).then(|| new.clone());
    let mut member = Member::new(world, (old.clone(), known));
    member.handle(Event::Tick);
    member.receive_votes(&old);
    let protocol = PROTOCOL_VERSION.to_be_bytes().to_vec();
    member.receive_packet(&QuorumPacket::with_data(PacketType::LEADERINFO, start, protocol.into()));
    member.receive_packet(&QuorumPacket::new(PacketType::DIFF, Zxid::ZERO));
    if is_of_this_term {
        let txn = Txn::SetData { path: CONFIG_PATH.into(), data: Some(&text), version: -1 };
        let proposal = record(version, OpCode::RECONFIG, txn);
        member.receive_packet(&QuorumPacket::with_data(PacketType::PROPOSAL, version, proposal.into()));
    }
    member.receive_packet(&QuorumPacket::with_data(PacketType::NEWLEADER, start, text.into()));
    member.receive_packet(&QuorumPacket::new(PacketType::UPTODATE, Zxid(-1)));
    let expected = if is_of_this_term { (old, Some(new)) } else { (new, None) };
    let (serving_state, epoch) = (member.replica.serving_state(), start.epoch().0);
    if serving_state == ServingState::Following && member.saved == expected {
        return Ok(());
    }
    let versions = |(committed, next): &Configurations| (committed.version, next.as_ref().map(|next| next.version));
    Err(format!(
        "a member is {serving_state:?} under an Apache leader of epoch {epoch}, and has saved the configurations {:x?} \
         instead of {:x?}",
        versions(&member.saved),
        versions(&expected)
    ))
}
