//! Waits until this program leads, and then works in short steps.

use std::convert::Infallible;
use std::time::Duration;
use std::{env, thread};

use zoo_server::client::{Client, Error, ErrorCode};

fn lead(client: &Client) -> Result<Infallible, Error> {
    println!("standing by");
    let lock = client.lock("/election")?;
    loop {
        // This waits out a failover. It fails if the leadership is lost, or after a long time without a quorum.
        client.retry(|| lock.confirm())?;
        println!("leading with token {}", lock.token()); // one step of your work
        thread::sleep(Duration::from_millis(500));
    }
}

fn main() -> Result<(), Error> {
    let servers = env::var("ZOO_CONNECT").unwrap_or_else(|_| "127.0.0.1:2181".to_owned());
    loop {
        let client = Client::builder(&servers).session_timeout(Duration::from_secs(10)).connect_in_background()?;
        let Err(error) = lead(&client);
        match error.code() {
            Some(ErrorCode::SESSION_EXPIRED | ErrorCode::CONNECTION_LOSS | ErrorCode::NO_NODE) => {
                eprintln!("{error}; starting again")
            }
            _ => return Err(error),
        }
    }
}
