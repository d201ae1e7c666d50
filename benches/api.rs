//! Makes the calls of the Rust client that `benches/compare/targets operations` times.
//!
//! Its argument is a connect string. Each line of its input has a call, a path and a number of repetitions, as in
//! `get /a 100`. It prints an empty line when they are done.

use std::error::Error;
use std::io::stdin;

use zoo_server::Client;
use zoo_server::client::Op;

fn main() -> Result<(), Box<dyn Error>> {
    // `cargo bench` passes only options.
    let Some(servers) = std::env::args().nth(1).filter(|word| !word.starts_with('-')) else { return Ok(()) };
    let client = Client::connect(&servers)?;
    for line in stdin().lines() {
        let line = line?;
        let [name, path, times] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(format!("expected a call, a path and a number: {line}").into());
        };
        (0..times.parse()?).try_for_each(|_: u32| call(&client, name, path))?;
        println!();
    }
    Ok(())
}

fn call(client: &Client, name: &str, path: &str) -> Result<(), Box<dyn Error>> {
    match name {
        "get" => drop(client.get(path)?),
        "set" => _ = client.set(path, [0; 100], None)?,
        "multi" => drop(client.multi(&[(); 100].map(|()| Op::set(path, &[0; 100], None)))?),
        "children" => drop(client.children(path)?),
        "descendants" => drop(client.descendants(path)?),
        "delete_recursive" => client.delete_recursive(path)?,
        "lock" => drop(client.lock(path)?),
        _ => return Err(format!("there is no call {name}").into()),
    }
    Ok(())
}
