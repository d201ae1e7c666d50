//! Generates the same load as `put_load` in `test_security.py`, but with a Rust client library. Usage: `load
//! HOST:PORT CA CERTIFICATE`
use std::env;
use std::fs;
use std::time::Duration;

use smol::future::or;
use zookeeper_client::{Acls, Client, CreateMode, Error, EventType, StateWatcher, TlsOptions};

const ROUNDS: usize = 20;
const BIG_LEN: usize = 400_000;

async fn connect(address: &str, authority: &str, certificate: &str) -> Result<Client, Error> {
    let tls = TlsOptions::new().with_pem_ca(authority)?.with_pem_identity(certificate, certificate)?;
    Client::connector()
        .with_tls(tls)
        .with_session_timeout(Duration::from_secs(60))
        .with_fail_eagerly()
        .secure_connect(address)
        .await
}

/// Sends rounds of large reads, with one write per round that fires a watch. Returns the number of responses to these
/// reads and writes.
async fn put_load(client: &Client) -> Result<usize, Error> {
    let big: Vec<u8> = (0..BIG_LEN).map(|at| (at % 251) as u8).collect();
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    client.create("/rust", &big, &options).await?;
    client.create("/rust/watched", b"", &options).await?;
    let mut reads = Vec::new();
    for _ in 0..ROUNDS {
        let (_, watcher) = client.check_and_watch_stat("/rust/watched").await?;
        // The client sends a request when its method is called, not when its future is first polled.
        reads.extend((0..3).map(|_| client.get_data("/rust")));
        let write = client.set_data("/rust/watched", b"x", None);
        reads.push(client.get_data("/rust"));
        let event = watcher.changed().await;
        assert_eq!(event.event_type, EventType::NodeDataChanged, "{event:?}");
        write.await?;
    }
    let answers = reads.len() + ROUNDS;
    for read in reads {
        assert!(read.await?.0 == big, "get: other data");
    }
    Ok(answers)
}

/// Panics when the connection is lost. Otherwise the client would silently reconnect, and the test would miss the loss.
async fn fail_if_disconnected(mut watcher: StateWatcher) -> Result<usize, Error> {
    panic!("the connection was lost: {:?}", watcher.changed().await);
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let words: Vec<String> = env::args().collect();
    let [_, address, authority, certificate] = &words[..] else {
        return Err("usage: load HOST:PORT CA CERTIFICATE".into());
    };
    let (authority, certificate) = (fs::read_to_string(authority)?, fs::read_to_string(certificate)?);
    smol::block_on(async {
        let client = connect(address, &authority, &certificate).await?;
        let answers = or(put_load(&client), fail_if_disconnected(client.state_watcher())).await?;
        println!("{answers} answers, {ROUNDS} events");
        Ok(())
    })
}
