//! A learner's connection to its leader: splits incoming bytes into packets and snapshots, and buffers outgoing
//! packets.

use std::time::Duration;

use crate::ids::ServerId;
use crate::replica::common::Common;
use crate::replica::event::{Action, DialId};
use crate::replica::member::buffers::SendBuffers;
use crate::replica::member::context::StepDown;
use crate::storage::apache::Pushed;
use crate::storage::engine::Command;
use crate::storage::transfer::StateReader;
use crate::time::Instant;
use crate::wire::quorum::{PacketReader, PacketType, QuorumPacket};
use crate::zab::{Learner, Run};

/// The leader's snapshot, and the id of the log that will follow it.
pub(super) type Incoming = (StateReader, u64);

/// One attempt to follow a leader.
pub(super) struct Uplink {
    dial: DialId,
    /// When to connect to the leader, if a backoff delays the attempt. `None` once the attempt has started.
    dial_at: Option<Instant>,
    /// The observer masters to dial instead of the leader, if any.
    masters: Vec<ServerId>,
    reader: PacketReader,
    /// The snapshot that is being received. While this is set, bytes from the leader are read as snapshot data instead
    /// of packets.
    receiving: Option<Incoming>,
    /// The complete snapshot, until it is installed.
    received: Option<Incoming>,
    /// Bytes to send at the end of the turn.
    out: SendBuffers,
}

impl Uplink {
    /// Connects to the leader, at once or after a `pause`.
    pub(super) fn connect(
        common: &mut Common,
        dial: DialId,
        (leader, masters): (ServerId, Vec<ServerId>),
        pause: Option<Duration>,
        packet_bytes_max: usize,
    ) -> Self {
        let uplink = Self {
            dial,
            masters,
            dial_at: pause.map(|pause| common.now().instant + pause),
            reader: PacketReader::new(packet_bytes_max),
            receiving: None,
            received: None,
            out: SendBuffers::default(),
        };
        if pause.is_none() {
            uplink.dial(common, leader);
        }
        uplink
    }

    fn dial(&self, common: &mut Common, leader: ServerId) {
        common.emit(if self.leads_to_master() {
            Action::DialMasters(self.dial, self.masters.clone())
        } else {
            Action::Dial(self.dial, leader)
        });
    }

    /// Whether the peer is an observer master.
    pub(super) const fn leads_to_master(&self) -> bool {
        !self.masters.is_empty()
    }

    /// Whether an event with this id belongs to this connection.
    pub(super) fn is(&self, dial: DialId) -> bool {
        self.dial == dial
    }

    /// The time at which this learner connects to the leader, if it is waiting for the backoff delay to pass.
    pub(super) const fn timer(&self) -> Option<Instant> {
        self.dial_at
    }

    /// Connects to the leader once the backoff delay has passed.
    pub(super) fn tick(&mut self, common: &mut Common, leader: ServerId) {
        if self.dial_at.take_if(|at| common.now().instant >= *at).is_some() {
            self.dial(common, leader);
        }
    }

    pub(super) fn hang_up(self, common: &mut Common) {
        if self.dial_at.is_none() {
            common.emit(Action::HangUp(self.dial));
        }
    }

    pub(super) fn receive(&mut self, bytes: &[u8]) {
        self.reader.push(bytes);
    }

    /// Passes the next packet to ZAB, or tells ZAB that a snapshot is complete. Returns the packet's type, SNAP for a
    /// snapshot, or PROPOSAL for a run of records and commits. Returns `None` if more bytes must arrive first.
    pub(super) fn deliver_next(
        &mut self,
        zab: &mut Learner,
        common: &mut Common,
    ) -> Result<Option<PacketType>, StepDown> {
        let now = common.now().instant;
        let Some((snapshot, _)) = &mut self.receiving else {
            if zab.follow_run(now, &mut self.reader) {
                return Ok(Some(PacketType::PROPOSAL));
            }
            return match self.reader.next_packet() {
                Ok(Some(packet)) => {
                    let kind = packet.kind;
                    zab.packet(now, packet);
                    Ok(Some(kind))
                }
                Ok(None) => Ok(None),
                Err(error) => Err(StepDown::because(format!("malformed packet from leader: {error}"))),
            };
        };
        let bytes = self.reader.take_rest();
        if bytes.is_empty() {
            return Ok(None);
        }
        zab.on_snapshot_bytes(now);
        match snapshot.push(&bytes, &mut |staged| common.emit(Action::Log(Command::Stage(staged)))) {
            Ok(Pushed::More) => Ok(None),
            Ok(Pushed::Complete { used }) => {
                self.reader.push(&bytes[used..]);
                self.received = self.receiving.take();
                zab.snapshot_received(now);
                Ok(Some(PacketType::SNAP))
            }
            Err(error) => Err(StepDown::because(format!("cannot read snapshot from leader: {error}"))),
        }
    }

    /// Treats the next bytes from the leader as a snapshot.
    pub(super) fn begin_snapshot(&mut self, incoming: Incoming) {
        self.receiving = Some(incoming);
    }

    pub(super) const fn take_snapshot(&mut self) -> Option<Incoming> {
        self.received.take()
    }

    /// Buffers a packet until the next flush.
    pub(super) fn send(&mut self, packet: &QuorumPacket) {
        self.out.push(packet);
    }

    /// Like [`Self::send`], for many packets.
    pub(super) fn send_run(&mut self, run: &Run) {
        self.out.push_run(run);
    }

    pub(super) fn flush(&mut self, common: &mut Common) {
        for bytes in self.out.take() {
            common.emit(Action::ToLeader(self.dial, bytes));
        }
    }
}
