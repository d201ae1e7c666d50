//! `zoo-server bench model`: describes what a running ensemble does, as a load file.
//!
//! The `log` has the writes, the `tree` its shape, and the `counters` the reads and watches. Those modules keep only
//! numbers, so no name or value can reach the file. `fit` turns them into a load.

mod counters;
mod fit;
mod log;
mod sizes;
mod tree;

use zoo_runtime::client::ConnectString;

use self::counters::Counters;
use self::log::Writes;
use self::tree::Shape;
use super::args::ModelArgs;
use super::failure::Failure;
use crate::common::logging::print_text;

pub(super) fn run(args: &ModelArgs) -> Result<bool, Failure> {
    let connect = ConnectString::parse(&args.servers.connect_string());
    let connect = connect.map_err(|error| Failure::Usage(error.kind().to_string()))?;
    if !connect.chroot.is_empty() {
        return Err(Failure::Usage("the counters cover the whole ensemble: remove the path from --server".to_owned()));
    }
    let credentials = args.connect.credentials().map_err(Failure::Usage)?;
    // These two come before the walk, whose session and reads they would count.
    let counters = Counters::ask(&connect.hosts, credentials.tls.as_ref())?;
    let writes = Writes::read(&args.folder).map_err(Failure::Usage)?;
    let shape = Shape::walk(&connect.hosts, &credentials, counters.znodes)?;
    let (load, notes) = fit::fit(&writes, &shape, &counters);
    if load.tasks().next().is_none() {
        return Err("the ensemble has served no request that a load could repeat: try again after it has worked"
            .to_owned()
            .into());
    }
    load.check().map_err(|invalid| format!("this ensemble exceeds the limits of a load: {}", invalid.problem))?;
    print_text(&format!("{notes}\n{load}"));
    Ok(true)
}
