//! The checked options of a benchmark, with its load.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};

use super::args::LoadArgs;
use super::failure::Failure;
use super::load::{Crew, Load, Role};
use super::values::Values;
use super::workload::{Sizes, Workload};
use crate::text_file::{self, Charset};

const WEEK: Duration = Duration::from_secs(7 * 86_400);

/// The rates of one round.
#[derive(Clone, Debug)]
pub(super) enum Schedule {
    ClosedLoop,
    Rates(Vec<f64>),
    /// For the highest rate that meets the goal.
    Search,
}

#[derive(Debug)]
pub(super) struct Job {
    pub(super) args: LoadArgs,
    /// The name of the workload, or of the load file.
    pub(super) workload: String,
    pub(super) load: Load,
    pub(super) crews: Vec<Crew>,
    /// Those of each group.
    pub(super) values: Vec<Values>,
    pub(super) schedule: Schedule,
}

/// The load that the command line names, with the changes that it asks for.
pub(super) fn load_of(args: &LoadArgs) -> Result<Load, Failure> {
    let mut load = match (args.workload, &args.load) {
        (Some(workload), _) => workload.load(Sizes {
            connections: args.connections.unwrap_or_else(|| Load::default().connections),
            keys: args.keys,
            data: args.data,
            write_percent: args.write_percent,
            multi_ops: args.multi_ops,
            children: args.children,
            watchers: args.watchers,
        }),
        (None, Some(file)) => text_file::read(file, Charset::Utf8)
            .map_err(|error| error.to_string())
            .and_then(|text| Load::parse(&text))
            .map_err(|problem| Failure::Usage(format!("{}: {problem}", file.display())))?,
        (None, None) => unreachable!("the command line requires one of them"),
    };
    load.connections = args.connections.unwrap_or(load.connections);
    load.outstanding = args.outstanding.unwrap_or(load.outstanding);
    load.distribution = args.distribution.unwrap_or(load.distribution);
    load.znodes.iter_mut().for_each(|group| group.values = args.value_kind.unwrap_or(group.values));
    load.check().map_err(|invalid| Failure::Usage(invalid.problem))?;
    Ok(load)
}

impl Job {
    pub(super) fn new(args: &LoadArgs) -> Result<Self, Failure> {
        let mut load = load_of(args)?;
        let stem = || args.load.as_deref().and_then(Path::file_stem).unwrap_or_default().to_string_lossy().into_owned();
        let schedule = match (args.goal, load.rate) {
            _ if !args.rates.is_empty() => Schedule::Rates(args.rates.clone()),
            (Some(_), _) => Schedule::Search,
            (None, Some(rate)) => Schedule::Rates(vec![rate]),
            (None, None) => Schedule::ClosedLoop,
        };
        // Only the rate in the user's own file shows how much room is left.
        load.rate.take_if(|_| args.load.is_none());
        let job = Self {
            args: args.clone(),
            workload: args.workload.map_or_else(stem, Workload::name),
            crews: load.crews(),
            values: load.znodes.iter().map(|group| Values::new(group.values, group.bytes as usize)).collect(),
            load,
            schedule,
        };
        job.problem().map_or(Ok(job), |problem| Err(Failure::Usage(problem)))
    }

    /// Does the validation that clap cannot do.
    fn problem(&self) -> Option<String> {
        let args = &self.args;
        let first = self.crews[0];
        let mut folders = [&args.hgrm, &args.hlog].into_iter().filter_map(|file| file.as_ref()?.parent());
        Some(if first.role.needs_one_thread() && args.threads > 1 {
            format!("{} runs on one thread: omit --threads", self.workload)
        } else if args.threads > first.connections {
            format!("{} threads cannot share {} connections", args.threads, first.connections)
        } else if self.crews.len() > 1 && matches!(self.schedule, Schedule::ClosedLoop) && !args.prepare_only {
            "watches, locks and sessions keep their weights only at a rate: add --rate or --goal".to_owned()
        } else if args.duration.is_zero() {
            "--duration must be greater than zero".to_owned()
        } else if args.duration.max(args.warm_up) > WEEK {
            "--duration and --warm-up must not exceed one week".to_owned()
        } else {
            let folder = folders.find(|folder| !Path::new(".").join(folder).is_dir())?;
            format!("cannot write results to {}: create that folder", folder.display())
        })
    }

    /// The name of its runs in reports.
    pub(super) fn label(&self) -> &str {
        self.args.name.as_deref().unwrap_or(&self.workload)
    }

    pub(super) fn rounds(&self) -> u32 {
        let default = if self.args.against.is_some() { 3 } else { 1 };
        self.args.rounds.unwrap_or(default)
    }

    /// Whether a round has several rates.
    pub(super) const fn is_sweep(&self) -> bool {
        match &self.schedule {
            Schedule::ClosedLoop => false,
            Schedule::Rates(rates) => rates.len() > 1,
            Schedule::Search => true,
        }
    }

    pub(super) fn has_several_runs(&self) -> bool {
        self.is_sweep() || self.rounds() > 1 || self.args.against.is_some()
    }

    pub(super) fn connections(&self) -> u64 {
        self.crews.iter().map(|crew| u64::from(crew.connections)).sum()
    }

    /// `--threads` applies to the first crew.
    pub(super) const fn threads_of(&self, crew: usize) -> u32 {
        if crew == 0 { self.args.threads } else { 1 }
    }

    /// The groups whose znodes exist from the beginning to the end.
    pub(super) fn lasting_groups(&self) -> impl Iterator<Item = usize> {
        let first = self.crews[0];
        let is_stock = move |group| first.role == Role::Deletes && first.group == group;
        (0..self.load.znodes.len()).filter(move |group| self.load.znodes[*group].count > 0 && !is_stock(*group))
    }

    /// The kinds of its values.
    pub(super) fn kinds(&self) -> String {
        let mut names: Vec<_> = self.load.znodes.iter().map(|group| group.values.name()).collect();
        names.sort_unstable();
        names.dedup();
        names.join(", ")
    }

    /// The options for a result file. It has the whole load besides.
    pub(super) fn options_json(&self) -> Value {
        let Self { args, load, .. } = self;
        let mut options = json!({
            "connections": self.connections(),
            "outstanding": if self.crews[0].role.pipelines() { load.outstanding } else { 1 },
            "duration_s": args.duration.as_secs_f64(),
            "warm_up_s": args.warm_up.as_secs_f64(),
            "threads": args.threads,
            "values": self.kinds(),
            "distribution": load.distribution,
            "seed": args.seed,
            "keep": args.keep,
            "reuse": args.reuse,
        });
        if args.workload.is_some_and(|workload| workload.file().is_none()) {
            for (key, value) in [
                ("data", args.data),
                ("keys", load.znodes[0].count),
                ("write_percent", args.write_percent),
                ("multi_ops", args.multi_ops),
                ("children", load.znodes.iter().map(|group| group.list_length).max().unwrap_or(0)),
                ("watchers", args.watchers),
            ] {
                options[key] = value.into();
            }
        }
        options
    }
}
