//! Joins the group `/workers` under the name in the first argument, and prints the group whenever it changes.

use std::convert::Infallible;
use std::env;
use std::time::Duration;

use zoo_server::client::{AclList, Client, CreateMode, Error, ErrorCode};

fn take_part(client: &Client, name: &str) -> Result<Infallible, Error> {
    let path = format!("/workers/{name}");
    loop {
        client.retry(|| client.create_all("/workers"))?;
        let (mut workers, _, watch) = client.retry(|| client.children_and_watch("/workers"))?;
        if workers.iter().any(|worker| worker == name) {
            workers.sort();
            println!("workers: {}", workers.join(" "));
        } else {
            match client.retry(|| client.create_with(&path, "", CreateMode::Ephemeral, &AclList::OPEN)) {
                // The znode exists if only the response to an earlier try was lost.
                Err(error) if error.code() != Some(ErrorCode::NODE_EXISTS) => return Err(error),
                _ => {}
            }
        }
        // This also returns when the session ends. The next request then fails.
        watch.recv();
    }
}

fn main() -> Result<(), Error> {
    let servers = env::var("ZOO_CONNECT").unwrap_or_else(|_| "127.0.0.1:2181".to_owned());
    let name = env::args().nth(1).expect("usage: membership NAME");
    loop {
        let client = Client::builder(&servers).session_timeout(Duration::from_secs(10)).connect_in_background()?;
        let Err(error) = take_part(&client, &name);
        match error.code() {
            Some(ErrorCode::SESSION_EXPIRED | ErrorCode::CONNECTION_LOSS) => eprintln!("{error}; starting again"),
            _ => return Err(error),
        }
    }
}
