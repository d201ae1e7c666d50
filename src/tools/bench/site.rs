//! One ensemble under test. Its znodes last from the first run to the end, and each run has sessions of its own.

use std::sync::atomic::AtomicBool;
use std::time::{SystemTime, UNIX_EPOCH};

use zoo_core::wire::path;
use zoo_runtime::client::{ConnectString, HostPort};

use super::failure::Failure;
use super::job::Job;
use super::layout::Layout;
use super::measure::Run;
use super::outcome::Outcome;
use super::runner::Runner;
use super::znodes::Created;
use crate::common::connect::Credentials;

/// What all sites of one command share.
pub(super) struct Context<'a> {
    pub(super) job: &'a Job,
    pub(super) credentials: Credentials,
    pub(super) stop: &'a AtomicBool,
    /// The data of the root. Two sites may be members of one ensemble, and then share their znodes.
    pub(super) mark: String,
}

pub(super) struct Site<'a> {
    context: &'a Context<'a>,
    /// The connect string.
    pub(super) name: String,
    hosts: Vec<HostPort>,
    layout: Layout,
    created: Created,
    is_prepared: bool,
    /// That of the last run, whose connections can do the cleanup.
    runner: Option<Runner<'a>>,
}

/// Differs from run to run.
pub(super) fn new_mark() -> String {
    format!("{:x}", SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros())
}

impl<'a> Site<'a> {
    /// Checks the connect string and the root, without contacting a server.
    pub(super) fn new(context: &'a Context<'a>, name: String) -> Result<Self, Failure> {
        let job = context.job;
        let connect = ConnectString::parse(&name).map_err(|error| Failure::Usage(error.kind().to_string()))?;
        path::validate(&job.args.root).map_err(|error| Failure::Usage(format!("--root: {error}")))?;
        let root = connect.chroot + &job.args.root;
        if job.args.root == "/" || root == "/zookeeper" || root.starts_with("/zookeeper/") {
            return Err(Failure::Usage(format!("--root: {root} is reserved; choose a separate znode")));
        }
        let layout = Layout::new(root, &job.load);
        Ok(Self {
            context,
            name,
            hosts: connect.hosts,
            layout,
            created: Created::default(),
            is_prepared: false,
            runner: None,
        })
    }

    fn connect(&self) -> Result<Runner<'a>, Failure> {
        let Context { job, credentials, stop, .. } = self.context;
        Runner::connect(job, &self.hosts, credentials.clone(), stop)
    }

    /// Opens new sessions, and creates the znodes unless that is done.
    pub(super) fn prepare(&mut self) -> Result<(), Failure> {
        self.rest();
        let runner = self.connect()?;
        let runner = self.runner.insert(runner);
        if !self.is_prepared {
            runner.prepare(&self.layout, &self.context.mark, &mut self.created)?;
            self.is_prepared = true;
        }
        Ok(())
    }

    /// Makes one run. Adds its result to `outcomes`, even if the cleanup then fails.
    pub(super) fn run(
        &mut self,
        rate: Option<f64>,
        round: u32,
        outcomes: &mut Vec<Outcome<'a>>,
    ) -> Result<(), Failure> {
        self.prepare()?;
        let job = self.context.job;
        let runner = self.runner.as_mut().expect("it was just prepared");
        let mark = new_mark();
        let scratches: Vec<_> = (0..job.crews.len()).map(|crew| self.layout.scratch(&mark, crew)).collect();
        let run = Run { layout: &self.layout, scratches: &scratches, rate };
        let figures = runner.prepare_scratch(&scratches).and_then(|()| runner.measure(run));
        // Clean up even after a failure. The other crews would send no pings meanwhile.
        let removed = runner
            .close_crews(|crew| crew > 0)
            .and_then(|()| if job.args.keep { Ok(()) } else { runner.remove_scratch(&scratches) });
        outcomes.push(Outcome {
            job,
            hosts: self.name.clone(),
            root: self.layout.root.clone(),
            is_tls: self.context.credentials.tls.is_some(),
            rate,
            round,
            figures: figures?,
        });
        removed
    }

    /// Closes the sessions, which would expire while another site runs.
    pub(super) fn rest(&mut self) {
        if let Some(runner) = self.runner.take() {
            runner.close();
        }
    }

    /// Removes the znodes, unless they are to be kept.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        let args = &self.context.job.args;
        if args.keep || args.reuse || args.prepare_only || self.created.is_empty() {
            self.rest();
            return Ok(());
        }
        let left = |failure| Failure::Run(format!("{} is left on {}: {failure}", self.layout.root, self.name));
        let mut runner = self.runner.take().map_or_else(|| self.connect(), Ok).map_err(left)?;
        let removed = runner.remove(&self.layout, &self.created);
        runner.close();
        removed.map_err(left)
    }
}
