//! The leader's connections to its learners. This module splits incoming bytes into packets, and buffers outgoing
//! packets.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::attendance::Attendance;
use crate::ids::{ServerId, Zxid};
use crate::metrics::Measure;
use crate::replica::common::{Common, SyncKind};
use crate::replica::event::{Action, LinkId, Now};
use crate::replica::member::buffers::SendBuffers;
use crate::replica::message::LinkReport;
use crate::time::Instant;
use crate::wire::op::OpCode;
use crate::wire::quorum::{PacketReader, QuorumPacket};
use crate::zab::Run;

/// Maximum bytes buffered before a connection identifies itself with its first packet (about 30 bytes). This bounds the
/// memory that an unknown peer on the quorum port can hold.
const GREETING_BYTES_MAX: usize = 64 << 10;

/// The open connections on the quorum port. The methods do nothing if they are given a link that is not open.
#[derive(Default)]
pub(super) struct Links {
    links: BTreeMap<LinkId, Link>,
}

struct Link {
    report: LinkReport,
    attendance: Attendance,
    reader: PacketReader,
    greeting: Greeting,
    /// Bytes to send at the end of the turn.
    out: SendBuffers,
    /// The kind of synchronization in progress, if any. Used for metrics.
    syncing: Option<SyncKind>,
}

/// How far the leader has processed the first packet of a learner's connection.
enum Greeting {
    Awaited,
    /// The packet claims a server id that another connection already uses. To choose between the two connections, the
    /// leader looks up the IP addresses configured for that id ([`Action::LookUpMember`]). The packet waits here until
    /// the lookup finishes.
    Contested(ServerId, QuorumPacket),
    Delivered,
}

/// Input received from a learner.
pub(super) enum Incoming {
    /// The learner's first packet.
    Greeting(QuorumPacket),
    Packet(QuorumPacket),
    /// Invalid input, with what is wrong. The connection must be closed.
    Invalid(String),
}

impl Link {
    const fn contested(&self) -> Option<ServerId> {
        if let Greeting::Contested(server, _) = self.greeting { Some(server) } else { None }
    }

    fn flush(&mut self, common: &mut Common, link: LinkId) {
        for bytes in self.out.take() {
            common.emit(Action::ToLink(link, bytes));
        }
    }
}

impl Links {
    pub(super) fn open(&mut self, link: LinkId, peer: SocketAddr, now: Now, packet_bytes_max: usize) {
        let reader = PacketReader::new(packet_bytes_max);
        let report = LinkReport {
            id: link,
            peer,
            opened: now.wall,
            received: 0,
            sent: 0,
            last_sent: Zxid::ZERO,
            queued: 0,
            queued_bytes: 0,
        };
        self.links.insert(
            link,
            Link {
                report,
                attendance: Attendance::new(peer, now.instant),
                reader,
                greeting: Greeting::Awaited,
                out: SendBuffers::default(),
                syncing: None,
            },
        );
    }

    /// Removes the entry of a connection that has closed. Returns whether the entry still existed.
    pub(super) fn remove(&mut self, common: &mut Common, link: LinkId) -> bool {
        self.note_syncing(common, link, None);
        self.links.remove(&link).is_some()
    }

    /// Where a learner's connection comes from.
    pub(super) fn peer(&self, link: LinkId) -> Option<SocketAddr> {
        self.links.get(&link).map(|link| link.report.peer)
    }

    pub(super) fn report(&self, link: LinkId) -> Option<LinkReport> {
        self.links.get(&link).map(|link| link.report)
    }

    /// Passes what the log knows about a connection to `note`.
    pub(super) fn attend(&mut self, link: LinkId, note: impl FnOnce(&mut Attendance)) {
        if let Some(entry) = self.links.get_mut(&link) {
            note(&mut entry.attendance);
        }
    }

    pub(super) fn receive(&mut self, link: LinkId, bytes: &[u8], now: Instant) {
        if let Some(entry) = self.links.get_mut(&link) {
            entry.attendance.note_bytes(now);
            entry.reader.push(bytes);
        }
    }

    /// See [`PacketReader::peek_requests`].
    pub(super) fn peek_requests(&self, link: LinkId) -> impl Iterator<Item = (OpCode, &[u8])> {
        self.links.get(&link).into_iter().flat_map(|entry| entry.reader.peek_requests())
    }

    /// Takes the next complete packet from the received bytes.
    pub(super) fn take_incoming(&mut self, link: LinkId) -> Option<Incoming> {
        let entry = self.links.get_mut(&link)?;
        let too_large = || Incoming::Invalid("first packet on the quorum port is too large".to_owned());
        let is_first = match entry.greeting {
            Greeting::Contested(..) => {
                return (entry.reader.unread_len() > GREETING_BYTES_MAX).then(too_large);
            }
            Greeting::Awaited => true,
            Greeting::Delivered => false,
        };
        if !is_first && let Some((count, ack)) = entry.reader.take_acks() {
            entry.report.received += count as u64;
            return Some(Incoming::Packet(ack));
        }
        let next = entry.reader.next_packet();
        entry.report.received += u64::from(matches!(next, Ok(Some(_))));
        match next {
            Ok(Some(packet)) if is_first => {
                entry.greeting = Greeting::Delivered;
                Some(Incoming::Greeting(packet))
            }
            Ok(Some(packet)) => Some(Incoming::Packet(packet)),
            Ok(None) if is_first && entry.reader.unread_len() > GREETING_BYTES_MAX => Some(too_large()),
            Ok(None) => None,
            Err(error) => Some(Incoming::Invalid(format!("malformed packet from learner: {error}"))),
        }
    }

    /// Handles a new connection, `link`, that claims the id of a member that is already connected. The leader must
    /// decide which of the two connections is the real member. To do so, it needs the member's addresses, so this
    /// function requests a lookup of the member's host names. Meanwhile, it holds back `greeting`, the first packet of
    /// the new connection.
    pub(super) fn contest(&mut self, common: &mut Common, link: LinkId, server: ServerId, greeting: QuorumPacket) {
        if !self.links.values().any(|link| link.contested() == Some(server)) {
            common.emit(Action::LookUpMember(server));
        }
        if let Some(entry) = self.links.get_mut(&link) {
            entry.greeting = Greeting::Contested(server, greeting);
        }
    }

    /// Returns a *contesting* link: one that claimed the id `server` while another link was using it. Also removes and
    /// returns the contesting link's first packet, which the leader has held back.
    pub(super) fn take_contested(&mut self, server: ServerId) -> Option<(LinkId, QuorumPacket)> {
        let (link, entry) = self.links.iter_mut().find(|(_, link)| link.contested() == Some(server))?;
        match std::mem::replace(&mut entry.greeting, Greeting::Delivered) {
            Greeting::Contested(_, greeting) => Some((*link, greeting)),
            Greeting::Awaited | Greeting::Delivered => None,
        }
    }

    /// Buffers a packet until the next flush.
    pub(super) fn send(&mut self, link: LinkId, packet: &QuorumPacket) {
        if let Some(entry) = self.links.get_mut(&link) {
            entry.out.push(packet);
            entry.report.sent += 1;
            entry.report.last_sent = entry.report.last_sent.max(packet.zxid);
        }
    }

    /// Like [`Self::send`], for many packets.
    pub(super) fn send_run(&mut self, link: LinkId, run: &Run) {
        if let Some(entry) = self.links.get_mut(&link) {
            let (count, last) = run.extent();
            entry.out.push_run(run);
            entry.report.sent += count as u64;
            entry.report.last_sent = entry.report.last_sent.max(last);
        }
    }

    /// Sends the packets that are buffered for this link, and then emits `action`.
    pub(super) fn emit_in_order(&mut self, common: &mut Common, link: LinkId, action: Action) {
        if let Some(entry) = self.links.get_mut(&link) {
            entry.flush(common, link);
        }
        common.emit(action);
    }

    /// Sends the buffered packets.
    pub(super) fn flush(&mut self, common: &mut Common) {
        for (link, entry) in &mut self.links {
            entry.flush(common, *link);
        }
    }

    /// Updates the metric that counts the running synchronizations of each kind. Pass the kind in `syncing` when a
    /// learner's synchronization starts, and `None` when it ends.
    pub(super) fn note_syncing(&mut self, common: &mut Common, link: LinkId, syncing: Option<SyncKind>) {
        let Some(entry) = self.links.get_mut(&link) else { return };
        let before = std::mem::replace(&mut entry.syncing, syncing);
        let Some(kind) = syncing.or(before) else { return };
        let count = self.links.values().filter(|link| link.syncing == Some(kind)).count() as u64;
        let measure = if kind == SyncKind::Diff { Measure::InflightDiffs } else { Measure::InflightSnaps };
        common.meter_mut().metrics_mut().record(measure, count);
    }
}
