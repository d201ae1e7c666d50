//! Tests that clients wait for memory, on a server with one shard and with eight.

use super::long_reads::{body, header};
use super::*;
use crate::shard::connection::Sending;
use crate::wire::error_code::ErrorCode;
use crate::wire::stat::Stat;
use crate::wire::txn::CreateKind;

const CLIENTS: usize = 96;
const VALUE: usize = 100_000;
/// Less than half of the clients can have a value.
const BUDGET: usize = 40 * VALUE;
const TICK: Duration = Duration::from_millis(500);

/// All shards. `/a` has a large value, and `/b` as long a list.
struct Server(Vec<Rig>);

fn servers() -> impl Iterator<Item = Server> {
    let options = Options { buffered_bytes_max: BUDGET, read_bytes_at_once: VALUE / 10, ..Options::default() };
    [1, 8].into_iter().map(move |shards| {
        let mut rigs = Rig::shards(shards, &vec![1; CLIENTS / usize::from(shards)], &options);
        for rig in &mut rigs {
            let children = (0..VALUE / 2000).map(|child| format!("/b/{child:02000}"));
            ["/a".into(), "/b".into()]
                .into_iter()
                .chain(children)
                .for_each(|path| rig.create(&path, CreateKind::Persistent));
            rig.set_value(VALUE);
        }
        Server(rigs)
    })
}

impl Rig {
    fn set_value(&mut self, len: usize) {
        self.commit(OpCode::SET_DATA, &Txn::SetData { path: "/a".into(), data: Some(&vec![7; len]), version: 1 });
    }

    /// The client takes what waits for it now, and no more.
    fn read_once(&mut self, client: usize) {
        self.take_output(client);
        self.finish();
    }

    /// The same, but no deferred work runs.
    fn take_output(&mut self, client: usize) {
        let (id, pipe) = &self.clients[client];
        pipe.is_full.set(false);
        self.shard.writable(*id);
        self.shard.flush_dirty();
        while self.shard.connections.find(*id).is_some_and(|connection| connection.sending == Sending::Deferred) {
            self.shard.send_deferred(*id);
        }
        pipe.is_full.set(true);
        self.turn(Shard::pace);
    }
}

impl Server {
    fn each(&mut self, mut act: impl FnMut(&mut Rig, usize)) {
        self.0.iter_mut().for_each(|rig| (0..rig.clients.len()).for_each(|client| act(rig, client)));
    }

    /// Each client sends a read this many `times`, and its socket is full.
    fn ask(&mut self, op: OpCode, path: &str, times: usize) {
        self.each(|rig, client| {
            rig.clients[client].1.is_full.set(true);
            (0..times).for_each(|_| rig.send(client, op, &body(path, &[])));
        });
    }

    fn tick(&mut self) {
        for rig in &mut self.0 {
            rig.pass(TICK);
            rig.finish();
        }
    }

    fn open(&self) -> usize {
        self.0.iter().map(|rig| rig.shard.connections.values().count()).sum()
    }

    /// Lets all clients read, and checks that each gets `count` responses with at least `len` bytes.
    fn assert_all_get(&mut self, count: usize, len: usize) {
        (0..60).for_each(|_| self.each(Rig::read_once));
        assert_eq!(self.open(), CLIENTS);
        self.each(|rig, client| {
            let is_wanted = |frame: &&Vec<u8>| frame.len() >= len && header(frame).err == ErrorCode::OK;
            assert_eq!(rig.frames(client).iter().filter(is_wanted).count(), count);
            assert_eq!(rig.shard.memory.buffered.get(), 0);
        });
    }
}

#[test]
fn a_herd_of_readers_waits_for_memory() {
    for (op, path) in [(OpCode::GET_DATA, "/a"), (OpCode::GET_CHILDREN, "/b")] {
        for mut server in servers() {
            server.ask(op, path, 2);
            server.tick();
            server.assert_all_get(2, VALUE);
        }
    }
}

#[test]
fn readers_of_one_value_share_it_and_get_its_old_bytes() {
    for mut server in servers() {
        let value: Vec<u8> = (0..VALUE).map(|at| (at % 251) as u8).collect();
        let set = Txn::SetData { path: "/a".into(), data: Some(&value), version: 1 };
        server.0.iter_mut().for_each(|rig| rig.commit(OpCode::SET_DATA, &set));
        server.ask(OpCode::GET_DATA, "/a", 1);
        server.each(|rig, client| assert!(rig.shard.connections[client as u32].has_unsent(), "nobody waits"));
        server.0.iter_mut().for_each(|rig| rig.set_value(VALUE));
        (0..16).for_each(|_| server.tick());
        (0..60).for_each(|_| server.each(Rig::read_once));
        server.each(|rig, client| {
            let [response, event] = &rig.frames(client)[..] else { panic!("the frames are wrong") };
            assert!(response[..response.len() - Stat::LEN].ends_with(&value) && header(event).xid == Xid::NOTIFICATION);
            assert_eq!(rig.shard.memory.buffered.get(), 0);
        });
    }
}

#[test]
fn readers_of_different_values_wait_for_memory() {
    for mut server in servers() {
        server.each(|rig, client| {
            rig.set_value(VALUE);
            rig.clients[client].1.is_full.set(true);
            rig.send(client, OpCode::GET_DATA, &body("/a", &[]));
        });
        assert!(server.0.iter().map(|rig| rig.shard.memory.buffered.get()).sum::<usize>() < BUDGET);
        server.assert_all_get(1, VALUE);
    }
}

#[test]
fn reads_after_writes_wait_for_memory_also_if_their_znode_grows() {
    for (before, after) in [(VALUE / 2, VALUE / 2), (VALUE, VALUE), (0, VALUE)] {
        for mut server in servers() {
            server.0.iter_mut().for_each(|rig| rig.set_value(before));
            server.each(|rig, client| rig.request(client, OpCode::SET_DATA, 0));
            server.ask(OpCode::GET_DATA, "/a", 2);
            server.0.iter_mut().for_each(|rig| rig.set_value(after));
            server.each(|rig, client| rig.reply(client, ReplyKind::Answer(0..20)));
            server.assert_all_get(2, after);
        }
    }
}

#[test]
fn a_value_that_is_copied_later_shows_its_own_version_and_has_one_watch() {
    let mut rig = Rig::new(1, Options::default());
    rig.create("/a", CreateKind::Persistent);
    rig.request(0, OpCode::SET_DATA, 0);
    rig.send(0, OpCode::GET_DATA, &body("/a", &[]));
    rig.set_value(VALUE);
    rig.reply(0, ReplyKind::Answer(0..20));
    assert!(rig.frames(0).iter().all(Vec::is_empty), "only the write is answered");
    rig.set_value(1);
    rig.finish();
    let [response, event] = &rig.frames(0)[..] else { panic!("the frames are wrong") };
    assert!(response.len() > VALUE && header(event).xid == Xid::NOTIFICATION && rig.shard.watches.is_empty());
}

#[test]
fn slow_readers_stay_and_stalled_ones_make_way() {
    for mut server in servers() {
        server.each(|rig, client| rig.clients[client].1.unsent.set(1 << 20));
        server.ask(OpCode::GET_CHILDREN, "/b", 1);
        let (last, reader) = (server.0.len() - 1, server.0[0].clients.len() - 1);
        server.0[last].clients[reader].1.is_full.set(false);
        server.0[last].request(reader, OpCode::PING, 0);
        for _ in 0..10 {
            server.each(|rig, client| rig.clients[client].1.unsent.update(|bytes| bytes - 1000));
            server.tick();
        }
        assert_eq!(server.open(), CLIENTS);
        assert_eq!(Vec::from_iter(server.0[last].frames(reader).iter().map(|frame| header(frame).xid)), [Xid::PING]);
        (0..8).for_each(|_| server.tick());
        assert_eq!(server.open(), CLIENTS, "a short pause closes nothing");
        (0..4).for_each(|_| server.tick());
        assert!(server.open() < CLIENTS);
        for _ in 0..100 {
            server.0[last].request(reader, OpCode::PING, 0);
            server.tick();
        }
        assert!(server.0[last].frames(reader).iter().any(|frame| frame.len() > VALUE));
    }
}

#[test]
fn stalled_readers_stay_while_memory_lasts() {
    for mut server in servers() {
        server.0.iter_mut().for_each(|rig| rig.set_value(17_000));
        server.ask(OpCode::GET_DATA, "/a", 1);
        (0..16).for_each(|_| server.tick());
        server.assert_all_get(1, 17_000);
    }
}

#[test]
fn a_herd_of_large_requests_waits_for_memory() {
    let mut frame = Vec::new();
    put_frame(&mut frame, |out| {
        RequestHeader { xid: Xid(1), op: OpCode::EXISTS }.encode(out);
        out.extend(body("/a", &vec![0; VALUE]));
    });
    // The start of the second request must not keep the buffer of the first.
    let frames = frame.repeat(2);
    for mut server in servers() {
        let mut inputs = vec![&frames[..]; CLIENTS];
        for _ in 0..500 {
            let mut inputs = inputs.iter_mut();
            server.each(|rig, client| {
                let (id, input) = (rig.clients[client].0, inputs.next().expect("one for each client"));
                let connection = rig.shard.connection(id).expect("no connection closes");
                if connection.interest() == Interest::Read && !input.is_empty() {
                    // The host reads all that it may. Only the last byte arrives later.
                    let len = connection.read_len_max().min(input.len() - 1).max(1);
                    rig.turn(|shard| shard.receive(id, input.split_off(..len).expect("it is that long")));
                }
            });
        }
        server.assert_all_get(2, 80);
    }
}

#[test]
fn a_dead_client_does_not_keep_its_session_by_waiting() {
    for mut server in servers() {
        server.each(|rig, client| rig.clients[client].1.unsent.set(1 << 20));
        server.ask(OpCode::GET_CHILDREN, "/b", 1);
        for _ in 0..30 {
            server.each(|rig, client| rig.clients[client].1.unsent.update(|bytes| bytes - 1000));
            server.tick();
        }
        let waiter = server.0.last().and_then(|rig| rig.shard.connections.values().last()).expect("it is still open");
        assert!(!waiter.has_unsent() && waiter.last_active == Instant(0) + waiter.timeout());
    }
}

#[test]
fn a_client_that_sends_everything_first_goes_on_while_memory_is_tight() {
    let mut rig = Rig::new(1, Options { buffered_bytes_max: 200_000, unsent_pause_bytes: 5000, ..Options::default() });
    rig.clients[0].1.is_full.set(true);
    while rig.shard.connections[0].output.bytes() < 50_000 {
        assert_eq!(rig.shard.connections[0].interest(), Interest::Read);
        rig.request(0, OpCode::EXISTS, 1);
        rig.finish();
    }
}

/// The memory holds one response. Only those for `/a` are large enough to be deferred.
#[test]
fn a_large_read_keeps_its_place_among_smaller_ones_on_a_busy_shard() {
    let mut rig = Rig::new(5, Options { buffered_bytes_max: 100_000, ..Options::default() });
    for (path, len) in [("/a", 70_000), ("/b", 60_000)] {
        rig.create(path, CreateKind::Persistent);
        rig.commit(OpCode::SET_DATA, &Txn::SetData { path: path.into(), data: Some(&vec![7; len]), version: 1 });
    }
    for (client, path) in ["/b", "/a", "/a", "/b", "/b"].into_iter().enumerate() {
        rig.clients[client].1.is_full.set(true);
        rig.send(client, OpCode::GET_DATA, &body(path, &[]));
    }
    // Only one large read may exceed each budget, so client 3 passes once.
    for clients in [&[0, 1][..], &[3], &[2], &[4]] {
        rig.shard.schedule.charge(TICK);
        for &client in clients {
            rig.take_output(client);
            assert_eq!(rig.answered(), [client as u32]);
        }
        rig.finish();
    }
}

#[test]
fn cached_lists_are_bounded_and_give_way_to_buffers_and_to_time() {
    let mut server = servers().next().expect("the server with one shard");
    let list = |rig: &mut Rig| {
        rig.send(0, OpCode::GET_CHILDREN, &body("/b", &[]));
        rig.finish();
        assert!(rig.frames(0)[0].len() > VALUE);
        rig.shard.cached_list_bytes()
    };
    let rig = &mut server.0[0];
    // A slice holds only a part of this list's one portion.
    rig.shard.options.read_bytes_at_once = 2 * VALUE;
    assert!((VALUE..BUDGET / 16).contains(&list(rig)));
    rig.shard.memory.account(0, BUDGET / 4);
    rig.shard.tick();
    rig.shard.memory.account(BUDGET / 4, 0);
    assert_eq!((rig.shard.cached_list_bytes(), list(rig)), (0, 0), "memory was tight");
    rig.shard.shared.report_memory(BUDGET as u64 / 2, BUDGET as u64);
    rig.pass(TICK);
    assert!(list(rig) < VALUE / 10, "little memory is free");
    rig.shard.shared.report_memory(u64::MAX, u64::MAX);
    rig.pass(TICK);
    assert!(list(rig) > VALUE);
    rig.pass(2 * LISTS_KEPT + TICK);
    assert_eq!(rig.shard.cached_list_bytes(), 0, "nobody has read the list");
}
