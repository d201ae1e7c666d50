//! Takes numbers from `/counter` under a lock. No two programs get the same number.

use std::convert::Infallible;
use std::time::Duration;
use std::{env, thread};

use zoo_server::client::{Client, Error, ErrorCode, Op};

fn count(client: &Client) -> Result<Infallible, Error> {
    client.retry(|| client.create_all("/counter"))?;
    loop {
        // The end of each round drops the lock, which releases it.
        let lock = client.lock("/locks/counter")?;
        let (data, _) = client.retry(|| client.get("/counter"))?;
        let last: u64 = if data.is_empty() { 0 } else { String::from_utf8_lossy(&data).parse().expect("a number") };
        let number = (last + 1).to_string();
        thread::sleep(Duration::from_millis(500)); // your work

        // The check refuses the write if the lock was lost meanwhile.
        client.multi(&[Op::check(&lock.paths()[0], None), Op::set("/counter", &number, None)])?;
        println!("took {number}");
    }
}

fn main() -> Result<(), Error> {
    let servers = env::var("ZOO_CONNECT").unwrap_or_else(|_| "127.0.0.1:2181".to_owned());
    loop {
        let client = Client::builder(&servers).session_timeout(Duration::from_secs(10)).connect_in_background()?;
        let Err(error) = count(&client);
        match error.code() {
            Some(ErrorCode::SESSION_EXPIRED | ErrorCode::CONNECTION_LOSS | ErrorCode::NO_NODE) => {
                eprintln!("{error}; starting again")
            }
            _ => return Err(error),
        }
    }
}
