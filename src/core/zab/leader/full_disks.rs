//! What the leader knows of full disks. See "Full disks" in the protocol guide.

use super::link::{Handshake, Link};
use super::{Leader, LeaderAction, LeaderPhase};
use crate::ids::{ServerId, Zxid};
use crate::wire::quorum::{DiskRoom, PacketType, QuorumPacket};

impl Leader {
    /// Whether the live followers that have disk space could form a quorum without this server.
    ///
    /// A follower also counts as live if it is waiting to join because it does not support the session password key. To
    /// admit that follower, the leader must first log a transaction that withdraws the key. A leader with a full disk
    /// cannot do so. If the follower did not count, that leader might never step down, and the follower would wait
    /// forever. Seed 246025 of the simulator found this case.
    pub fn followers_form_quorum(&self) -> bool {
        let others: Vec<_> = self.followers_with_space().chain(self.waiting_followers()).collect();
        self.phase == LeaderPhase::Established
            && self.reconfiguration.is_none()
            && !self.is_handing_over()
            && self.options.configurations.contains_quorum(&others)
    }

    fn followers_with_space(&self) -> impl Iterator<Item = ServerId> {
        self.live_followers().filter(|link| link.disk_room.record_len > 0).map(|link| link.server)
    }

    fn live_followers(&self) -> impl Iterator<Item = &Link> {
        let is_live = |link: &&Link| link.stage == Handshake::Serving && self.tick <= link.alive_until_tick;
        self.links.values().filter(is_live).filter(|link| !link.observer)
    }

    /// The largest window that a quorum has, of this server and the followers whose room `counts`.
    fn window_of(&self, counts: fn(&DiskRoom) -> bool) -> Option<u64> {
        let followers = || self.live_followers().filter(|link| counts(&link.disk_room));
        let has_quorum = |window: &u64| {
            let enough = followers().filter(|link| link.disk_room.window >= *window);
            self.membership().contains_quorum(enough.map(|link| link.server).chain([self.options.my_id]))
        };
        followers().map(|link| link.disk_room.window).chain([u64::MAX]).filter(has_quorum).max()
    }

    /// Without a quorum that has disk space, the last window holds until writes are refused.
    pub(super) fn update_window(&mut self) {
        if let Some(window) = self.window_of(|room| room.record_len > 0) {
            self.window = window.try_into().unwrap_or(usize::MAX);
        }
        self.is_reserve_spent = self.window_of(|_| true) == Some(0);
    }

    /// Whether no quorum can log the record of a session. This counts only while writes are refused.
    pub const fn is_reserve_spent(&self) -> bool {
        self.is_reserve_spent
    }

    /// The length of the longest record that all followers with disk space can take.
    pub fn followers_room(&self) -> u64 {
        let rooms = self.links.values().filter(|link| !link.observer).map(|link| link.disk_room.record_len);
        rooms.filter(|&bytes| bytes > 0).min().unwrap_or(u64::MAX)
    }

    /// Returns whether full disks keep every quorum from logging more writes, and tells the learners of a change.
    /// `is_log_exhausted` is about this server's own log.
    pub fn update_full_disks(&mut self, is_log_exhausted: bool) -> bool {
        let is_full = if is_log_exhausted {
            !self.followers_form_quorum()
        } else {
            self.links.values().any(|link| link.disk_room.record_len == 0 && !link.observer)
                && !self.membership().contains_quorum(self.followers_with_space().chain([self.options.my_id]))
        };
        if is_full {
            // Only sessions are left, and they have their reserve.
            self.window = usize::MAX;
        }
        for (id, link) in &mut self.links {
            if link.knows_of_full_disks != is_full && link.hears_of_transfers() {
                link.knows_of_full_disks = is_full;
                let packet = QuorumPacket::new(PacketType::DISKROOM, Zxid(if is_full { 0 } else { -1 }));
                self.actions.push_back(LeaderAction::Send { link: *id, packet });
            }
        }
        is_full
    }
}
