//! Prints the setting in `/color` whenever it changes.

use std::convert::Infallible;
use std::env;
use std::time::Duration;

use zoo_server::client::{Client, Error, ErrorCode};

fn follow(client: &Client) -> Result<Infallible, Error> {
    loop {
        // Watch before the read, so that no change falls between the two.
        let (_, watch) = client.retry(|| client.exists_and_watch("/color"))?;
        match client.retry(|| client.get("/color")) {
            Ok((data, _)) => println!("color: {}", String::from_utf8_lossy(&data)),
            Err(error) if error.code() == Some(ErrorCode::NO_NODE) => println!("color: default"),
            Err(error) => return Err(error),
        }
        // This also returns when the session ends. The next request then fails.
        watch.recv();
    }
}

fn main() -> Result<(), Error> {
    let servers = env::var("ZOO_CONNECT").unwrap_or_else(|_| "127.0.0.1:2181".to_owned());
    loop {
        let client = Client::builder(&servers).session_timeout(Duration::from_secs(10)).connect_in_background()?;
        let Err(error) = follow(&client);
        match error.code() {
            Some(ErrorCode::SESSION_EXPIRED | ErrorCode::CONNECTION_LOSS) => eprintln!("{error}; starting again"),
            _ => return Err(error),
        }
    }
}
