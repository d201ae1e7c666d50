//! A server's zoo.cfg and dynamic files as real files, which the production code saves and loads.
//!
//! [`crate::files`] decides when each file is written, and knows what the files must contain. At each start, the server
//! must accept its files and load the expected configurations from them. The files are in a temporary folder, on an
//! in-memory file system if possible. The folder's name does not affect the run.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;
use zoo_core::quorum::{Configurations, Membership};
use zoo_runtime::admin::status::EnvironmentStatus;
use zoo_runtime::server::options::EnsembleOptions;
use zoo_tools::config::{self, Machine, Source};

use crate::cuts::own_membership;
use crate::ensemble::{INIT_LIMIT, SYNC_LIMIT};
use crate::network::server_id;
use crate::plan::Plan;
use crate::world::World;

const WRITABLE: &str = "the temporary folder is writable";

pub struct Folder(TempDir);

impl Folder {
    /// Creates a folder with the files that an operator would write: `zoo.cfg` and `myid`.
    fn new(plan: &Plan, server: usize) -> Self {
        let folder = Self(tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect(WRITABLE));
        let data_dir = folder.0.path().join("data");
        let settings = format!(
            "dataDir={}\nclientPort=1\ninitLimit={INIT_LIMIT}\nsyncLimit={SYNC_LIMIT}\nreconfigEnabled=true\n\
             standaloneEnabled=false\n",
            data_dir.display()
        );
        fs::create_dir(&data_dir).expect(WRITABLE);
        fs::write(data_dir.join("myid"), server_id(server).0.to_string()).expect(WRITABLE);
        fs::write(folder.zoo_cfg(), settings + &own_membership(plan, server).to_text()).expect(WRITABLE);
        folder
    }

    fn zoo_cfg(&self) -> PathBuf {
        self.0.path().join("zoo.cfg")
    }

    fn load(&self) -> Result<EnsembleOptions, String> {
        let config = config::load(&Source::File(self.zoo_cfg()), &[], &Machine::with_cores([0]));
        let config = config.map_err(|error| error.to_string().replace(&*self.0.path().to_string_lossy(), "."))?;
        config.server_options(EnvironmentStatus::default()).ensemble.ok_or_else(|| "it would run standalone".to_owned())
    }

    /// Loads the files as if Apache's server had written them, that is, without the comment lines in the file of the
    /// committed configuration.
    fn load_without_comments(&self, committed: &Membership) -> Result<EnsembleOptions, String> {
        let file = self.0.path().join(format!("zoo.cfg.dynamic.{:x}", committed.version));
        let Ok(text) = fs::read_to_string(&file) else { return self.load() };
        let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        fs::write(&file, lines.join("\n")).expect(WRITABLE);
        let loaded = self.load();
        fs::write(&file, text).expect(WRITABLE);
        loaded
    }
}

impl World {
    /// Loads a starting server's files, if the run has real ones.
    pub fn load_files(&mut self, server: usize) -> Option<EnsembleOptions> {
        if !self.plan.has_real_files {
            return None;
        }
        let (committed, next) = self.files(server);
        // A hand-written configuration has version 0. Ignore the proposal that gives it its first real version, because
        // that proposal changes no member.
        let next = next.filter(|next| committed.version != 0 || Membership::is_reconfiguration(next.version));
        let own = &mut self.servers[server];
        if let Some((_, proposed)) = &mut own.configurations {
            proposed.clone_from(&next);
        }
        let folder = own.folder.get_or_insert_with(|| Folder::new(&self.plan, server));
        let names_it = |membership: &Membership| membership.members.contains_key(&server_id(server));
        let is_joining = !names_it(&committed) && next.as_deref().is_some_and(names_it);
        self.stats.joiners_restarted += u64::from(is_joining);
        let loaded = if is_joining { folder.load_without_comments(&committed) } else { folder.load() };
        let saved = Configurations::new(committed, next);
        let verdict = match &loaded {
            Err(error) => Err(format!("server {server} does not start from its configuration files: {error}")),
            Ok(EnsembleOptions { replica, .. }) if replica.configurations != saved => {
                Err(format!("server {server} has saved {saved:?}, and loads {:?}", replica.configurations))
            }
            Ok(_) => Ok(()),
        };
        self.check(verdict);
        loaded.ok()
    }

    /// Saves the configurations in real files, using the production code. Does nothing if the server has no real
    /// configuration files.
    pub fn save_files(&mut self, server: usize, committed: &Membership, last_seen: Option<&Membership>) {
        let Some(store) = self.process(server).and_then(|process| process.config_store.as_ref()) else { return };
        let saved = store.save(committed, last_seen);
        self.check(saved);
    }
}
