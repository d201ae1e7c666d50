//! The leader's side of ZAB (Apache's `Leader`, `LearnerHandler`): chooses an epoch, synchronizes learners and
//! broadcasts proposals.
//!
//! Invariants:
//! - An epoch is saved before any packet announces it.
//! - A proposal is committed when it is durable on a quorum of participants *and* all earlier proposals are committed.
//! - An ACK counts only while its link is open, because a learner that reconnects may have truncated its log. The same
//!   holds for the ACK of NEWLEADER, because a disconnected learner may follow another leader by now.
//! - An ACKEPOCH still counts after its link closes, because the learner's promise to reject earlier epochs is durable.
//!
//! The protocol guide lists how this leader differs from Apache's.

mod admission;
mod broadcast;
mod capabilities;
mod catch_up;
mod discovery;
mod ending;
mod evictions;
mod full_disks;
mod invariants;
mod keys;
mod lease;
mod link;
mod preference;
mod reconfig;
pub(super) mod sync;
mod throttle;
mod transfer;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub use self::admission::LearnerRank;
use self::broadcast::{PendingSync, Pings};
use self::capabilities::Features;
use self::discovery::Discovery;
use self::ending::Ending;
pub use self::ending::{Outstanding, Parting};
pub use self::keys::KeyPlan;
use self::keys::Keys;
pub use self::lease::Grant;
use self::link::{Handshake, Link};
use self::throttle::Throttle;
pub use self::transfer::Goal;
use super::{History, LinkId, Options, ProposalQueue, Run, next_action};
use crate::ids::{Epoch, ServerId, SessionId, Zxid};
use crate::lineage::Lineage;
use crate::quorum::Membership;
use crate::text;
use crate::time::Instant;
use crate::wire::acl::Identities;
use crate::wire::connect::Password;
use crate::wire::jute::DecodeError;
use crate::wire::quorum::{
    DiskRoom, ForwardedRequest, PacketType, QuorumPacket, SnapFormat, StateSummary, decode_revalidate, decode_touches,
    revalidated_password, revalidated_to_bytes,
};

/// Maximum number of learner connections (links). An ensemble has at most 255 members. Each may have two links, because
/// it may reconnect before the leader notices that its old link has closed.
///
/// At the limit, a new link evicts a link whose peer has not identified itself. If all peers have identified
/// themselves, the new link evicts the link of a non-member.
pub const LINKS_MAX: usize = 512;

/// New requests wait while this many proposals and `sync` requests wait for a quorum. That allows a million writes per
/// second at a round trip of 250 ms.
pub const OUTSTANDING_MAX: usize = 1 << 18;

/// An action for the leader's caller. Actions must be performed in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LeaderAction {
    /// Durably save the given epochs, then call [`Leader::epochs_saved`].
    SaveEpochs {
        /// The new `acceptedEpoch`, or `None` if it does not change.
        accepted: Option<Epoch>,
        /// The new currentEpoch, or `None` if it does not change.
        current: Option<Epoch>,
    },
    /// Send a packet, in order with everything else on this link.
    Send {
        /// The learner's connection.
        link: LinkId,
        /// The packet to send.
        packet: QuorumPacket,
    },
    /// Like [`Self::Send`], for many packets.
    SendRun {
        /// The learner's connection.
        link: LinkId,
        /// The packets to send.
        run: Run,
    },
    /// Send a snapshot of the committed tree and sessions, exactly as of `zxid` (the current
    /// [`History::last_processed`]). On this link, the snapshot must follow all earlier messages and precede all later
    /// ones.
    SendSnapshot {
        /// What the SNAP packet has announced.
        format: SnapFormat,
        /// The learner's connection.
        link: LinkId,
        /// The snapshot's zxid.
        zxid: Zxid,
    },
    /// Make the log keep what [`Leader::log_needed`] says. Then find the size of its records after this zxid, and call
    /// [`Leader::log_measured`].
    MeasureLog {
        /// The last record that a learner has.
        after: Zxid,
    },
    /// Read committed records from the log and send them to the learner. Start with the first record after the zxid
    /// `after`, and end with the record at `through`. All of these records are already durable.
    ///
    /// Send each record as PROPOSAL and COMMIT, in order with everything else on this link. If the records cannot be
    /// read, close the link and call [`Leader::link_closed`].
    SendLog {
        /// The learner's connection.
        link: LinkId,
        /// The last record that the learner has.
        after: Zxid,
        /// The last record to send.
        through: Zxid,
    },
    /// Asks the caller to wait until the data that is now queued on this link has been sent. The caller must then call
    /// [`Leader::on_sent`].
    ReportWhenSent {
        /// The learner's connection.
        link: LinkId,
    },
    /// Reports that the leader now limits its commit rate, so that a voter can catch up.
    Throttled {
        /// The voter that is catching up.
        server: ServerId,
        /// The limit, which applies to the size of the committed records.
        bytes_per_second: u64,
    },
    /// Reports that the leader commits at full speed again.
    Unthrottled,
    /// Close this link. The leader has already removed it, so `link_closed` is not needed.
    Close {
        /// The learner's connection.
        link: LinkId,
        /// The reason, for the log message.
        why: String,
    },
    /// A quorum has synchronized with this leader, so the server can start serving clients. The next zxid has this
    /// `epoch` and the counter 1.
    Established {
        /// The new epoch.
        epoch: Epoch,
    },
    /// All proposals up to `through` are committed. Apply them in order, push them into the [`History`] and publish
    /// them.
    Commit {
        /// The last committed zxid.
        through: Zxid,
    },
    /// Reports that a new configuration is now active. This action normally comes after the `Commit` action whose last
    /// record is the reconfiguration. A configuration that was proposed in an earlier term can become active sooner,
    /// even before the `Established` action.
    ///
    /// If the configuration ends this term, [`Leader::parting`] says so from now on.
    Activate {
        /// The new configuration.
        membership: Arc<Membership>,
        /// The server that is to lead under the new configuration.
        designated: ServerId,
    },
    /// The leader has given up a transfer, and its term goes on.
    TransferFailed,
    /// A learner forwarded a client request. Requests from one link keep their order. For a `sync` request, the caller
    /// must first handle all earlier requests, then pass the `sync` to [`Leader::sync_request`].
    Request {
        /// The learner's connection.
        link: LinkId,
        /// The client's request.
        request: ForwardedRequest,
        /// The client's identities.
        identities: Identities,
    },
    /// A client has reconnected to a learner, which asks whether the session is still valid. The caller must answer
    /// with [`Leader::revalidated`]. If the session is valid, the caller must also make the learner the session's
    /// owner.
    Revalidate {
        /// The learner's connection.
        link: LinkId,
        /// The client's session.
        session: SessionId,
        /// The requested timeout.
        timeout_ms: i32,
        /// The client's password, for the leader to check. It is `None` if the learner has checked the password itself.
        /// A request with a wrong password must not affect the session.
        password: Option<Password>,
    },
    /// A learner reports client activity in these sessions.
    Touch {
        /// The learner's connection.
        link: LinkId,
        /// Sessions and their timeouts in milliseconds.
        sessions: Vec<(SessionId, i32)>,
    },
    /// The oldest pending `sync` request from this server's own clients is complete. Such requests are queued with
    /// [`Leader::sync_request`].
    SyncDone,
    /// A learner that has had a lease is gone. It may not know that, and still have client connections.
    Lapsed(Grant),
    /// A follower asks to become the leader.
    Claimed {
        /// The follower.
        by: ServerId,
    },
    /// An operator has asked a learner to end this session.
    EndSession(SessionId),
    /// The answer to [`Leader::evict`].
    Evicted {
        /// The learner's connection.
        link: LinkId,
        /// The session that has no connection there any more.
        session: SessionId,
    },
    /// The term is over: close all links and start an election. This is the last action.
    StepDown {
        /// The reason, for the log message.
        why: String,
    },
}

/// The phase of a leader's term.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LeaderPhase {
    /// The leader waits until a quorum of servers has reported their accepted epochs.
    CollectingEpochs,
    /// acceptedEpoch is being saved.
    SavingAccepted,
    /// The leader waits until a quorum has accepted the new epoch.
    CollectingAcks,
    /// The leader is saving its `currentEpoch`, and learners are synchronizing.
    SavingCurrent,
    /// The leader waits until a quorum holds its history.
    Synchronizing,
    /// The epoch is established, and the leader can propose transactions.
    Established,
    /// The leader has stepped down.
    Dead,
}

/// The status of one learner, for monitoring.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LearnerStatus {
    /// The connection to the learner.
    pub link: LinkId,
    /// The learner's server id.
    pub server: ServerId,
    /// Whether it connected as an observer.
    pub observer: bool,
    /// Whether the learner serves clients.
    pub synced: bool,
    /// The last proposal that the learner has acknowledged, or has got with its synchronization.
    pub acked: Zxid,
    /// The number of requests that the learner has forwarded.
    pub requests: u64,
}

/// The leader's state machine. The `zab` module documentation explains how to drive it.
#[derive(Debug)]
pub struct Leader {
    options: Options,
    phase: LeaderPhase,
    /// This term's epoch. It can still increase during `CollectingEpochs`.
    epoch: Epoch,
    discovery: Discovery,
    links: BTreeMap<LinkId, Link>,
    features: Features,
    /// The proposals that are not yet committed, oldest first.
    outstanding: ProposalQueue,
    /// The last zxid of each batch among them.
    batch_ends: VecDeque<Zxid>,
    /// The total number of bytes proposed so far.
    proposed_bytes: u64,
    last_proposed: Zxid,
    committed: Zxid,
    durable: Zxid,
    /// Whether an ACK has arrived since ACKs were last counted.
    acks_changed: bool,
    syncs: VecDeque<PendingSync>,
    /// The zxid of the uncommitted reconfiguration, if any. `options.configurations` has what it proposes.
    reconfiguration: Option<Zxid>,
    /// The bytes of uncommitted records for which the logs of a quorum have space.
    window: usize,
    is_reserve_spent: bool,
    /// Set while the leader ends its term on purpose.
    ending: Option<Ending>,
    pings: Pings,
    /// The latest time passed in by the caller.
    now: Instant,
    tick: u64,
    /// A copy of [`crate::zab::Settings::sync_timeout`]. Computing it for every ACK is measurable in `benches/counts`.
    sync_timeout: Duration,
    next_half_tick: Option<Instant>,
    half: bool,
    established: Option<Instant>,
    keys: Keys,
    throttle: Throttle,
    actions: VecDeque<LeaderAction>,
}

impl Leader {
    /// Starts a term after winning an election. `accepted` and `current` are the saved epochs. `last_zxid` is the end
    /// of the log, which must be durable and fully applied.
    ///
    /// # Panics
    /// If this server has no vote in `options.configurations`, because it then cannot have won an election.
    pub fn new(options: Options, now: Instant, accepted: Epoch, current: Epoch, last_zxid: Zxid) -> Self {
        assert!(
            options.configurations.is_participant(options.my_id),
            "server {} leads without a vote",
            options.my_id.0
        );
        // Raise currentEpoch to the last record's epoch. The `zab` module documentation explains why this is safe.
        let current = current.max(last_zxid.epoch());
        let own_epoch = Epoch(options.epoch_of_configuration(accepted.max(current)).0 + 1);
        let mut leader = Self {
            phase: LeaderPhase::CollectingEpochs,
            epoch: own_epoch,
            discovery: Discovery::new(&options, now, StateSummary { current, last: last_zxid }, own_epoch),
            links: BTreeMap::new(),
            features: Features::default(),
            outstanding: ProposalQueue::default(),
            batch_ends: VecDeque::new(),
            proposed_bytes: 0,
            last_proposed: last_zxid,
            committed: Zxid::ZERO,
            durable: last_zxid,
            acks_changed: false,
            syncs: VecDeque::new(),
            reconfiguration: None,
            window: usize::MAX,
            is_reserve_spent: false,
            ending: None,
            pings: Pings::default(),
            now,
            tick: 0,
            sync_timeout: options.settings.sync_timeout(),
            next_half_tick: None,
            half: false,
            established: None,
            keys: Keys::default(),
            throttle: Throttle::Off { cooldown_until: now },
            actions: VecDeque::new(),
            options,
        };
        leader.try_decide_epoch();
        leader
    }

    /// Tells the leader that a connection to the quorum port was accepted and, if required, authenticated.
    pub fn link_opened(&mut self, now: Instant, link: LinkId) {
        if self.phase == LeaderPhase::Dead {
            return;
        }
        if self.links.len() >= LINKS_MAX && !self.evict_link() {
            return self.act(LeaderAction::Close { link, why: format!("more than {LINKS_MAX} learners") });
        }
        let alive =
            self.tick + u64::from(self.options.settings.init_limit) + u64::from(self.options.settings.sync_limit);
        self.links.insert(link, Link::new(now + self.options.settings.init_timeout(), alive));
    }

    /// Tells the leader that the connection to a learner has closed.
    pub fn link_closed(&mut self, link: LinkId) {
        self.on_learner_disconnected(link);
        self.forget_link(link);
        self.step_down_if_replaced();
    }

    fn forget_link(&mut self, id: LinkId) {
        if let Some(link) = self.links.remove(&id) {
            self.actions.extend(self.grant_of(id, &link).map(LeaderAction::Lapsed));
            // The learner may follow another leader by now, so its ACK of NEWLEADER must no longer count.
            self.discovery.new_leader_acks.remove(&link.server);
            if !self.options.configurations.is_member(link.server) {
                // A peer may connect under any number of ids.
                self.features.reported.remove(&link.server);
            }
        }
        self.syncs.retain(|sync| sync.link != Some(id));
        self.acks_changed = true;
    }

    /// Extends the deadline of the learner on `link`, because that learner is still receiving or installing the
    /// history. If the learner is a voter, the leader also extends its own deadline for completing the synchronization
    /// phase.
    pub fn sync_progress(&mut self, now: Instant, link: LinkId) {
        let deadline = now + self.options.settings.init_timeout();
        let alive = self.tick + u64::from(self.options.settings.init_limit);
        let is_synchronizing =
            |link: &&mut Link| (Handshake::CatchingUp..=Handshake::AwaitNewLeaderAck).contains(&link.stage);
        let Some(link) = self.links.get_mut(&link).filter(is_synchronizing) else { return };
        link.deadline = deadline;
        link.alive_until_tick = link.alive_until_tick.max(alive);
        if matches!(self.phase, LeaderPhase::SavingCurrent | LeaderPhase::Synchronizing)
            && self.options.configurations.is_participant(link.server)
        {
            self.discovery.deadline = deadline;
            // The learners that wait for this voter would leave after `syncLimit` (L1). They do not answer this ping.
            for id in self.links_in(Handshake::AwaitStart) {
                if !self.is_apache(self.links[&id].server) {
                    self.send(id, QuorumPacket::new(PacketType::PING, self.last_proposed));
                }
            }
        }
    }

    /// Handles a packet from a learner. `history` must be up to date with the tree, and must include the transactions
    /// of every earlier `Commit`.
    pub fn packet(&mut self, now: Instant, id: LinkId, packet: QuorumPacket, history: &History) {
        self.now = now;
        let Some(link) = self.links.get(&id) else { return };
        let result = match link.stage {
            Handshake::Greeting => self.greeting(now, id, &packet),
            Handshake::AwaitAckEpoch => self.ack_epoch(now, id, &packet, history),
            Handshake::CatchingUp | Handshake::AwaitNewLeaderAck if packet.kind == PacketType::PING => {
                self.on_keepalive(now, id, &packet, history);
                Ok(())
            }
            Handshake::AwaitNewLeaderAck => self.first_ack(now, id, &packet, history),
            Handshake::AwaitStart if packet.kind == PacketType::ACK => {
                self.ack(id, packet.zxid);
                Ok(())
            }
            Handshake::Serving => self.serve(now, id, packet),
            Handshake::AwaitEpoch
            | Handshake::AwaitEpochQuorum
            | Handshake::AwaitLogSize
            | Handshake::CatchingUp
            | Handshake::AwaitStart => Err(format!("unexpected packet {:?}", packet.kind)),
        };
        if let Err(why) = result {
            self.close(id, why);
        }
    }

    fn serve(&mut self, now: Instant, id: LinkId, packet: QuorumPacket) -> Result<(), String> {
        let bad = |error: DecodeError| format!("{:?}: {error}", packet.kind);
        let (deadline, alive) = (now + self.sync_timeout, self.tick + u64::from(self.options.settings.sync_limit));
        let link = self.links.get_mut(&id).expect("packet() checked that the link exists");
        link.deadline = deadline;
        link.alive_until_tick = alive;
        link.last_received = now;
        match packet.kind {
            PacketType::ACK if packet.zxid.counter() == 0 => link.has_acked_up_to_date = true,
            PacketType::ACK => self.ack(id, packet.zxid),
            PacketType::PING => {
                self.pong(id);
                let sessions = decode_touches(packet.data.as_deref().unwrap_or_default()).map_err(bad)?;
                if !sessions.is_empty() {
                    self.act(LeaderAction::Touch { link: id, sessions });
                }
            }
            PacketType::REVALIDATE => {
                let (session, timeout_ms) = packet.body().and_then(|data| decode_revalidate(data)).map_err(bad)?;
                let password = packet.data.as_deref().and_then(revalidated_password);
                if session == SessionId::NONE {
                    // A REVALIDATE without a session is a lease request; see `learner::lease`.
                    link.queue_lease_request(now);
                    // Until the answer, the learner may serve on a lease of the previous leader.
                    link.granted = link.granted.or(self.established);
                    self.acks_changed = true;
                } else {
                    self.act(LeaderAction::Revalidate { link: id, session, timeout_ms, password });
                }
            }
            PacketType::REQUEST => {
                let request = packet.body().and_then(ForwardedRequest::decode).map_err(bad)?;
                link.requests += 1;
                let identities = packet.authinfo.unwrap_or_default();
                self.act(LeaderAction::Request { link: id, request, identities });
            }
            PacketType::SYNC => self.handle_saved_report(id),
            PacketType::CANVASS => link.note_candidacy(now, packet.zxid.0),
            PacketType::DISKROOM => {
                link.disk_room = DiskRoom::of(&packet);
                self.update_window();
            }
            PacketType::CLAIM => self.actions.push_back(LeaderAction::Claimed { by: link.server }),
            PacketType::ENDSESSION => self.act(LeaderAction::EndSession(SessionId(packet.zxid.0))),
            PacketType::EVICT => self.act(LeaderAction::Evicted { link: id, session: SessionId(packet.zxid.0) }),
            // Ignore other packet types. Apache's leader also keeps the link open, and only logs a warning.
            _ => {}
        }
        Ok(())
    }

    /// Handles the caller's answer to [`LeaderAction::Revalidate`]: whether the session is still valid.
    pub fn revalidated(&mut self, link: LinkId, session: SessionId, valid: bool) {
        if let Some(entry) = self.links.get_mut(&link).filter(|link| link.stage == Handshake::Serving) {
            if valid {
                // The session is back on this learner. Remove it from `moved`, or the next ping would tell the learner
                // to close the session's new connection.
                entry.moved.retain(|moved| *moved != session);
            }
            let data = revalidated_to_bytes(session, valid);
            self.send(link, QuorumPacket::with_data(PacketType::REVALIDATE, Zxid(-1), data));
        }
    }

    /// Call this when the given epochs have become durable.
    pub fn epochs_saved(&mut self, now: Instant, accepted: Epoch, current: Epoch) {
        match self.phase {
            LeaderPhase::SavingAccepted if accepted >= self.epoch => self.accepted_is_saved(now),
            LeaderPhase::SavingCurrent if current >= self.epoch => {
                self.phase = LeaderPhase::Synchronizing;
                self.discovery.new_leader_acks.insert(self.options.my_id);
                self.try_establish(now);
            }
            _ => {}
        }
    }

    /// Checks timeouts and sends pings. Call it at [`Leader::timer`], or more often.
    pub fn tick(&mut self, now: Instant) {
        self.now = now;
        if matches!(self.phase, LeaderPhase::Dead) {
            return;
        }
        self.note_quorum_of_links();
        if self.phase < LeaderPhase::Established && now >= self.candidate_deadline() {
            let what = match self.phase {
                LeaderPhase::CollectingEpochs | LeaderPhase::SavingAccepted => "for an epoch from a quorum",
                LeaderPhase::CollectingAcks => "for a quorum to accept the epoch",
                _ => "for a quorum to synchronize",
            };
            return self.step_down(format!("timed out waiting {what}"));
        }
        let limit = self.sync_timeout;
        let late: Vec<_> = self
            .links
            .iter()
            .filter_map(|(id, link)| {
                if !link.waits_for_others() && now >= link.deadline {
                    Some((*id, format!("learner timed out ({})", link.stage.limit())))
                } else if link.has_joined() && link.lag.is_overdue(now, limit) {
                    Some((*id, "a proposal was not acknowledged within syncLimit".to_owned()))
                } else {
                    None
                }
            })
            .collect();
        for (id, why) in late {
            self.close(id, why);
        }
        self.step_down_for_higher_epoch(now);
        self.admit_waiting(now);
        if self.phase == LeaderPhase::Established && self.next_half_tick.is_some_and(|at| now >= at) {
            self.next_half_tick = Some(self.half_tick_after(now));
            self.half_tick_passed();
        }
        self.step_down_if_replaced();
    }

    /// Does not wait for the regular check if the followers may have elected another leader, because the clients wait too.
    fn step_down_if_replaced(&mut self) {
        if self.phase == LeaderPhase::Established && self.is_confirmation_due() {
            self.step_down_if_deserted();
        }
    }

    /// Steps down to let in a member that cannot follow this leader. Such a member has already accepted a higher epoch
    /// from another leader. After the election, the next leader can choose an even higher epoch, which the member can
    /// accept. This function does nothing until the current term has lasted `initLimit`.
    pub(super) fn step_down_for_higher_epoch(&mut self, now: Instant) {
        if self.established.is_none_or(|since| now.since(since) < self.options.settings.init_timeout()) {
            return;
        }
        let waiting = |link: &&Link| link.stage == Handshake::AwaitEpoch && link.accepted > self.epoch;
        if let Some(Link { server, accepted, .. }) = self.links.values().find(waiting) {
            let (server, accepted, epoch) = (server.0, accepted.0, self.epoch.0);
            self.step_down(format!(
                "server {server} has promised epoch {accepted:#x} to another leader, and cannot follow one of epoch {epoch:#x}"
            ));
        }
    }

    /// Returns the highest epoch that a member has accepted from another leader, if it exceeds this leader's own epoch.
    /// The next time this server leads, it must choose an epoch above the returned one.
    pub const fn higher_accepted_epoch(&self) -> Option<Epoch> {
        self.discovery.higher_accepted_epoch
    }

    /// The deadline for the next call to [`Leader::tick`].
    pub fn timer(&self) -> Option<Instant> {
        if self.phase == LeaderPhase::Dead {
            return None;
        }
        if self.phase == LeaderPhase::Established {
            // The leader wakes every half tick to ping, which is often enough to check all other deadlines.
            return self.next_half_tick.into_iter().chain(self.commits_resume_at()).chain(self.ending_timer()).min();
        }
        let links = self.links.values().filter(|link| !link.waits_for_others()).map(|link| link.deadline);
        links.chain([self.candidate_deadline()]).chain(self.admits_waiting_at()).min()
    }

    /// Pings the learners every half tick, and checks every tick that a quorum is alive.
    fn half_tick_passed(&mut self) {
        // A reconfiguration may have changed the voters.
        self.update_keeper_writes();
        self.review_unlisted();
        self.note_steady_followers();
        self.half = !self.half;
        if !self.half {
            self.tick += 1;
            self.update_window();
            self.step_down_if_deserted();
            if self.is_handing_over() || self.phase == LeaderPhase::Dead {
                return;
            }
        }
        self.ping_all();
    }

    fn step_down_if_deserted(&mut self) {
        // An observer acknowledges no proposals, so it normally does not count toward the quorum. But a proposed
        // configuration may have turned an observer into a voter. That server needs time to reconnect as a follower.
        // During the first `syncLimit` ticks of the term, it therefore counts even while it is still connected as an
        // observer.
        let is_starting = self.tick <= u64::from(self.options.settings.sync_limit);
        let links =
            self.links.values().filter(|link| (is_starting || !link.observer) && self.tick <= link.alive_until_tick);
        let alive: Vec<_> = [self.options.my_id].into_iter().chain(links.map(|link| link.server)).collect();
        if !self.is_handing_over() && !self.options.configurations.contains_quorum(&alive) {
            let ids = text::list(alive.iter().map(|id| id.0));
            self.step_down(format!("not enough followers: the only server ids in contact are {ids}"));
        }
    }

    /// Like `poll`, but does not check whether new ACKs commit a proposal. When several packets arrive together, call
    /// this method between the packets, and call `poll` after the last one. The actions of each packet then run before
    /// the next packet is handled, but the commit check runs only once.
    pub fn poll_between(&mut self) -> Option<LeaderAction> {
        self.actions.pop_front()
    }

    /// Returns the next action. If no action is queued and new ACKs have arrived, the leader first commits the
    /// proposals that a quorum has acknowledged.
    pub fn poll(&mut self) -> Option<LeaderAction> {
        // While commits are slowed down, a commit can become due without a new ACK.
        if (self.acks_changed || self.throttle.is_on()) && self.actions.is_empty() {
            self.acks_changed = false;
            self.commit_acked();
        }
        next_action(&mut self.actions)
    }

    /// The current phase of the term.
    pub const fn phase(&self) -> LeaderPhase {
        self.phase
    }

    /// The lineage of the leader's history, up to its newest proposal. It is final once the epoch is chosen.
    pub fn lineage(&self) -> Lineage {
        let lineage = self.options.lineage.continued(self.discovery.summary, self.epoch, self.options.epoch_id);
        lineage.up_to(StateSummary { current: self.epoch, last: self.last_proposed })
    }

    /// The epoch of this leader's term. The leader may still raise it until a quorum has connected.
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The zxid of the newest proposal, or `(epoch, 0)` if this leader has not proposed anything yet.
    pub const fn last_proposed(&self) -> Zxid {
        self.last_proposed
    }

    /// The zxid of the newest committed proposal, or `(epoch, 0)` if none has been committed yet.
    pub const fn committed(&self) -> Zxid {
        self.committed
    }

    /// All learners that have sent their id.
    pub fn learners(&self) -> impl Iterator<Item = LearnerStatus> {
        self.links.iter().filter(|(_, link)| link.stage > Handshake::Greeting).map(|(id, link)| LearnerStatus {
            link: *id,
            server: link.server,
            observer: link.observer,
            synced: link.stage == Handshake::Serving,
            // A learner does not acknowledge what the synchronization has brought.
            acked: match link.stage {
                Handshake::Serving if link.acked == Zxid::ZERO && !link.observer => {
                    link.lag.first_missing().map_or(self.committed, |zxid| Zxid(zxid.0 - 1))
                }
                _ => link.acked,
            },
            requests: link.requests,
        })
    }

    const fn start_of_epoch(&self) -> Zxid {
        Zxid::new(self.epoch, 0)
    }

    fn act(&mut self, action: LeaderAction) {
        self.actions.push_back(action);
    }

    fn send(&mut self, link: LinkId, packet: QuorumPacket) {
        self.actions.push_back(LeaderAction::Send { link, packet });
    }

    fn close(&mut self, link: LinkId, why: String) {
        self.act(LeaderAction::Close { link, why });
        self.forget_link(link);
    }

    fn step_down(&mut self, why: String) {
        if self.phase != LeaderPhase::Dead {
            self.phase = LeaderPhase::Dead;
            self.links.clear();
            self.syncs.clear();
            self.outstanding = ProposalQueue::default();
            self.batch_ends.clear();
            self.acks_changed = false;
            self.act(LeaderAction::StepDown { why });
        }
    }
}

#[cfg(test)]
mod tests;
