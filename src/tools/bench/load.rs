//! `zoo-server bench WORKLOAD`: checks the options, makes one run for each rate, and prints and saves the results.

use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use zoo_core::wire::path;
use zoo_runtime::client::{ConnectString, HostPort};
use zoo_runtime::os::process::signal;

use super::args::{LoadArgs, Workload};
use super::outcome::Outcome;
use super::runner::{self, Failure};
use super::{hlog, sweep};
use crate::common::connect::{ConnectArgs, ServerArgs};
use crate::common::logging::print_text;
use crate::common::terminal;

const WEEK: Duration = Duration::from_secs(7 * 86_400);

/// Returns true if there were no faults.
pub(super) fn run(args: &LoadArgs, servers: &ServerArgs, connect: &ConnectArgs) -> Result<bool, Failure> {
    let args = &mut LoadArgs { hosts: servers.connect_string(), ..args.clone() };
    let hosts = check(args)?;
    let show = |text: &str| if args.json { eprint!("{}", terminal::lines(text)) } else { print_text(text) };
    let credentials = connect.credentials().map_err(Failure::Usage)?;
    let stop = Arc::new(AtomicBool::new(false));
    let asked = Arc::clone(&stop);
    let _signals = signal::subscribe(move |_| {
        if asked.swap(true, Ordering::Relaxed) {
            eprintln!("zoo-server bench: second signal, exiting now; znodes may be left behind");
            std::process::exit(130);
        }
    });
    let (mut outcomes, mut ended) = (Vec::new(), Ok(()));
    for (at, step) in args.runs().iter().enumerate() {
        ended = runner::run(step, &hosts, credentials.clone(), &stop, &mut outcomes);
        let Some(outcome) = outcomes.get(at) else { break };
        if args.rates.len() > 1 {
            show(&format!("--- {}\n", outcome.title()));
        }
        show(&(outcome.to_table() + "\n"));
        if ended.is_err() || stop.load(Ordering::Relaxed) {
            break;
        }
    }
    // A high rate may bring the server down. The results of the earlier rates are still of use.
    if let Some(first) = outcomes.first() {
        show(&first.environment.to_text());
        if args.rates.len() > 1 {
            show(&sweep::to_text(&outcomes));
        }
        save(args, &outcomes)?;
    }
    ended?;
    let is_good = outcomes.iter().all(|outcome| outcome.faults.count() == 0);
    if is_good && outcomes.iter().any(|outcome| outcome.all.is_empty()) {
        return Err("no operation was measured: let it run for longer".to_owned().into());
    }
    Ok(is_good)
}

fn save(args: &LoadArgs, outcomes: &[Outcome]) -> Result<(), String> {
    let failed = |file: &Path, error: &dyn Display| format!("cannot write {}: {error}", file.display());
    let is_sweep = args.rates.len() > 1;
    if args.json {
        let json = if is_sweep { outcomes.iter().map(Outcome::to_json).collect() } else { outcomes[0].to_json() };
        print_text(&format!("{json:#}\n"));
    }
    if let Some(file) = &args.hlog {
        let runs: Vec<_> = outcomes.iter().map(Outcome::to_hlog).collect();
        hlog::encode(&runs).and_then(|log| Ok(fs::write(file, log)?)).map_err(|error| failed(file, &error))?;
    }
    if let Some(prefix) = &args.hgrm {
        for outcome in outcomes {
            let mut prefix = prefix.clone();
            if let Some(rate) = outcome.args.rate().filter(|_| is_sweep) {
                prefix.as_mut_os_string().push(format!("-{rate}"));
            }
            outcome.write_percentiles(&prefix).map_err(|error| failed(&prefix.with_added_extension("hgrm"), &error))?;
        }
    }
    Ok(())
}

/// Does the validation that clap cannot do, moves the root below the chroot, and returns the hosts.
fn check(args: &mut LoadArgs) -> Result<Vec<HostPort>, Failure> {
    let usage = |words: String| Failure::Usage(words);
    let connect = ConnectString::parse(&args.hosts).map_err(|error| usage(error.kind().to_string()))?;
    path::validate(&args.root).map_err(|error| usage(format!("--root: {error}")))?;
    if args.root != "/" {
        args.root.insert_str(0, &connect.chroot);
    }
    if args.root == "/" || args.root == "/zookeeper" || args.root.starts_with("/zookeeper/") {
        return Err(usage(format!("--root: {} is reserved; choose a separate znode", args.root)));
    }
    let name = args.workload.name();
    if (args.workload == Workload::Watch || args.workload.is_recipe()) && args.threads > 1 {
        return Err(usage(format!("{name} runs on one thread: omit --threads")));
    }
    if args.workload.is_recipe() && !args.rates.is_empty() {
        return Err(usage(format!("in {name}, each contender waits for the one before it: omit --rate")));
    }
    if args.threads > args.connections() {
        return Err(usage(format!("{} threads cannot share {} connections", args.threads, args.connections())));
    }
    if args.duration.is_zero() {
        return Err(usage("--duration must be greater than zero".to_owned()));
    }
    if args.duration.max(args.warm_up) > WEEK {
        return Err(usage("--duration and --warm-up must not exceed one week".to_owned()));
    }
    let mut folders = [&args.hgrm, &args.hlog].into_iter().filter_map(|file| file.as_ref()?.parent());
    if let Some(folder) = folders.find(|folder| !Path::new(".").join(folder).is_dir()) {
        return Err(usage(format!("cannot write results to {}: create that folder", folder.display())));
    }
    Ok(connect.hosts)
}
