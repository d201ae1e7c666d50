//! Spreads requests over the group `/workers`, in turn.

use std::convert::Infallible;
use std::sync::Mutex;
use std::time::Duration;
use std::{env, thread};

use zoo_server::client::{Client, Error, ErrorCode};

static WORKERS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Uses the last known list, so it never waits for the ensemble.
fn send_requests() {
    for turn in 0..usize::MAX {
        match WORKERS.lock().expect("no thread panics").as_slice() {
            [] => println!("no workers"),
            workers => println!("request to {}", workers[turn % workers.len()]),
        }
        thread::sleep(Duration::from_millis(500));
    }
}

fn follow(client: &Client) -> Result<Infallible, Error> {
    loop {
        client.retry(|| client.create_all("/workers"))?;
        let (mut workers, _, watch) = client.retry(|| client.children_and_watch("/workers"))?;
        workers.sort();
        *WORKERS.lock().expect("no thread panics") = workers;
        // This also returns when the session ends. The next request then fails.
        watch.recv();
    }
}

fn main() -> Result<(), Error> {
    let servers = env::var("ZOO_CONNECT").unwrap_or_else(|_| "127.0.0.1:2181".to_owned());
    thread::spawn(send_requests);
    loop {
        let client = Client::builder(&servers).session_timeout(Duration::from_secs(10)).connect_in_background()?;
        let Err(error) = follow(&client);
        match error.code() {
            Some(ErrorCode::SESSION_EXPIRED | ErrorCode::CONNECTION_LOSS) => eprintln!("{error}; starting again"),
            _ => return Err(error),
        }
    }
}
