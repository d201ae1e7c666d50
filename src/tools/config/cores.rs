//! Assignment of threads to cores.
//!
//! A CPU quota counts as that many cores. Threads are pinned only on request, or if the cores are exclusive and the
//! layout uses all of them. Otherwise, servers on one machine would all choose the same cores and leave the others
//! idle. Without pinning, the layout only decides which threads exist.
//!
//! From three cores on, the replica thread and the log thread each get their own core, because all writes pass them. They
//! take the first cores, and each remaining core runs a shard. On three or four cores, they share one if the operator asks for
//! more shards than that leaves.
//!
//! If a single core handles all interrupts of the log's disk, that core is moved to the front of the core list, and the
//! log thread runs on it. This avoids a cross-core wake-up when a disk operation completes (see `os/fs/interrupts.rs`). On
//! the development machine it saves 50 us per unbatched write.
//!
//! With one core, all threads share it. With two cores, the log gets one core. The shard and the replica run as one
//! thread on the other, so they call each other directly instead of waking each other.
//!
//! The alternative for two cores is to run the replica and the log on one core, and the shard on the other. Both
//! layouts were measured on 2 virtual cores that also ran the clients. Compared with the alternative, the chosen layout
//! gives these results:
//!
//! - A single write takes 20% less time.
//! - Durable write throughput is 10 to 30% higher. The loads ranged from 4 clients with 1 outstanding request each to
//!   32 clients with 32 outstanding requests each.
//! - Read throughput is the same.
//!
//! On two cores, adding a second shard on the log's core (`zoo.shards=2`) lowers throughput. Pipelined reads drop by
//! 40%, and 256 connections with one outstanding read each drop by 50%. The reason is that each shard finds half as
//! much work per event loop iteration, so it sleeps twice as often.

use std::path::Path;

use zoo_runtime::os::executor::backend::Choice;
use zoo_runtime::server::options::{self, Options, PeerOptions};

use super::error::{ConfigError, ErrorKind};
use super::key::{Key, declare, key};
use super::settings::{Setting, Settings, canonical};

declare! {
    PIN = key("zoo.pin").or("auto");
    SHARDS = key("zoo.shards");
    SHARD_CORES = key("zoo.shard.cores");
    REPLICA_CORE = key("zoo.replica.core");
    LOG_CORE = key("zoo.log.core");
    IO = key("zoo.io").or("auto");
}

/// Maximum number of shards. A shard's number must fit in a `u8`.
const SHARDS_MAX: usize = 256;

/// On a machine with this many cores or fewer, the replica thread gives its core up to a further shard.
const SHARED_CORES_MAX: usize = 4;

/// By default, each shard needs this much of the memory limit.
const MEMORY_PER_SHARD: u64 = 64 << 20;

/// The machine properties that determine the core layout.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The cores this process may run on, ascending, at least one.
    pub cores: Vec<usize>,
    /// The number of cores whose time the process may use, if it has a CPU quota. At least 1.
    pub quota: Option<usize>,
    /// About how many shards the process's other limits allow.
    pub shards_max: usize,
    /// The process's memory limit, in bytes.
    pub memory: u64,
    /// Whether `cores` are reserved for this process.
    pub is_exclusive: bool,
    /// Returns the core that handles the interrupts of the disk that holds the given folder. Returns `None` unless
    /// exactly one core handles them.
    pub core_of_disk: fn(&Path) -> Option<usize>,
}

impl Machine {
    /// Creates a machine that has the exclusive `cores`. Its disks are not tied to any core, so `core_of_disk` always
    /// returns `None`.
    pub fn with_cores(cores: impl Into<Vec<usize>>) -> Self {
        Self {
            cores: cores.into(),
            quota: None,
            shards_max: usize::MAX,
            memory: u64::MAX,
            is_exclusive: true,
            core_of_disk: |_| None,
        }
    }

    /// The same machine, for a process with this memory limit in bytes.
    #[must_use]
    pub fn within(self, memory: u64) -> Self {
        let shards_max = self.shards_max.min((memory / MEMORY_PER_SHARD) as usize);
        Self { shards_max, memory: self.memory.min(memory), ..self }
    }
}

/// The core on which each thread runs. Cores are numbered as by the kernel and `taskset`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Cores {
    /// The core of each shard. Several shards may have the same core.
    shards: Vec<usize>,
    /// The core of the replica thread.
    replica: usize,
    /// The core of the log thread.
    log: usize,
    /// Whether the threads are bound to these cores. If not, the kernel places them.
    is_pinned: bool,
}

/// The values of the `zoo.*` keys that concern threads and cores. A field is `None` if its key is not set.
#[derive(Clone, Debug, Default)]
struct CoreSettings {
    shards: Option<usize>,
    shard_cores: Option<Vec<usize>>,
    replica: Option<usize>,
    log: Option<usize>,
    pin: Option<bool>,
}

impl CoreSettings {
    const fn names_cores(&self) -> bool {
        self.shard_cores.is_some() || self.replica.is_some() || self.log.is_some()
    }
}

/// Lays the threads out on the `machine`.
pub(super) fn read(
    settings: &mut Settings,
    machine: &Machine,
    log_folder: &Path,
    options: &mut Options,
) -> Result<(), ConfigError> {
    let is_alone = !options.ensemble.as_ref().is_some_and(|ensemble| shares_host(&ensemble.peers));
    let machine = Machine { is_exclusive: machine.is_exclusive && is_alone, ..machine.clone() };
    let cores = Cores::read(settings, &machine, log_folder)?;
    let (shards, pinned) = (cores.shards.len(), |core: usize| cores.is_pinned.then_some(core));
    options.cores = options::Cores {
        shards: cores.shards.iter().copied().map(pinned).collect(),
        replica: pinned(cores.replica),
        log: pinned(cores.log),
        replica_joins_shard: cores.shards.first() == Some(&cores.replica),
        are_own: machine.is_exclusive && machine.quota.is_none(),
    };
    options.replica.shards = shards;
    options.recovery_threads = (shards + usize::from(cores.log != cores.replica)).clamp(1, 8);
    let io = settings.get(IO);
    options.io = Choice::parse(&io.value)
        .ok_or_else(|| io.refuse(format!("\"{}\" is unknown", io.value), "use auto, io_uring or epoll"))?;
    Ok(())
}

/// Whether the configuration puts another member on this machine. Both would pin their threads to the same cores.
fn shares_host(peers: &PeerOptions) -> bool {
    let Some(own) = peers.own.as_ref().map(|member| &member.addresses[0].quorum) else { return false };
    let others = peers.configurations.committed().members.values().filter(|member| member.id != peers.my_id);
    others.map(|member| &member.addresses[0].quorum).any(|other| other.is_loopback() || other.host == own.host)
}

fn within(
    settings: &mut Settings,
    key: Key,
    [min, max]: [usize; 2],
    advice: &str,
) -> Result<Option<usize>, ConfigError> {
    let Some(number) = settings.int(key, advice)? else { return Ok(None) };
    let valid = usize::try_from(number).ok().filter(|number| (min..=max).contains(number));
    valid.map(Some).ok_or_else(|| settings.get(key).refuse(format!("{number} is not between {min} and {max}"), advice))
}

impl Cores {
    fn read(settings: &mut Settings, machine: &Machine, log_folder: &Path) -> Result<Self, ConfigError> {
        let core = "use a core number, as in taskset";
        let list = |it: Setting| parse_list(&it.value).ok_or_else(|| it.is_not("a list of cores", "write it as 2-7,9"));
        let core_settings = CoreSettings {
            shards: within(settings, SHARDS, [1, SHARDS_MAX], "use a number of shards")?,
            shard_cores: settings.text(SHARD_CORES).map(list).transpose()?,
            replica: within(settings, REPLICA_CORE, [0, 4095], core)?,
            log: within(settings, LOG_CORE, [0, 4095], core)?,
            pin: settings.choice(PIN, &[("auto", None), ("true", Some(true)), ("false", Some(false))])?.flatten(),
        };
        Self::choose(machine, (machine.core_of_disk)(log_folder), &core_settings).map_err(|error| {
            let place = settings
                .iter()
                .find(|(key, _)| error.key.as_deref().map(canonical) == Some(*key))
                .map(|(_, setting)| setting.place.clone());
            error.at(place)
        })
    }

    /// Decides how many of the machine's cores to use, and whether to pin the threads to them.
    fn choose(machine: &Machine, disk: Option<usize>, settings: &CoreSettings) -> Result<Self, ConfigError> {
        if settings.names_cores() && settings.pin == Some(false) {
            let advice = "remove zoo.pin, or remove zoo.shard.cores, zoo.replica.core and zoo.log.core";
            return Err(
                ConfigError::new(ErrorKind::Value, "threads that are not pinned have no cores", advice).key(PIN.name)
            );
        }
        let all = &machine.cores[..];
        let affordable = machine.shards_max.saturating_add(2);
        // More shards than the quota suggests need cores too.
        let wanted =
            machine.quota.unwrap_or(usize::MAX).min(affordable).max(settings.shards.unwrap_or(0)).min(all.len());
        let mut cores =
            Self::lay_out(&all[..wanted], disk, &CoreSettings { shards: settings.shards, ..CoreSettings::default() })?;
        if settings.names_cores() {
            // The named cores may be any of the allowed ones, but the quota still sets the number of shards.
            let is_limited = wanted < all.len() && settings.shard_cores.is_none();
            let shards = settings.shards.or_else(|| is_limited.then_some(cores.shards.len()));
            cores = Self::lay_out(all, disk, &CoreSettings { shards, ..settings.clone() })?;
        }
        let uses_all = cores.shards.len() == SHARDS_MAX
            || all.iter().all(|core| cores.shards.contains(core) || [cores.replica, cores.log].contains(core));
        cores.is_pinned = settings.pin.unwrap_or_else(|| settings.names_cores() || machine.is_exclusive && uses_all);
        Ok(cores)
    }

    /// Assigns threads to the `available` cores, which must be in ascending order. If a single core handles all
    /// interrupts of the log's disk, `disk` is that core.
    ///
    /// # Panics
    /// If `available` is empty.
    fn lay_out(available: &[usize], disk: Option<usize>, settings: &CoreSettings) -> Result<Self, ConfigError> {
        assert!(!available.is_empty(), "no core to run on");
        // Move the core that handles the disk's interrupts to the front. The others keep their order.
        let disk = disk.filter(|core| available.contains(core));
        let preferred: Vec<_> =
            disk.into_iter().chain(available.iter().copied().filter(|&core| Some(core) != disk)).collect();
        let check = |key: &str, core: usize| {
            if available.contains(&core) {
                return Ok(core);
            }
            Err(ConfigError::new(
                ErrorKind::Value,
                format!("this process may not run on core {core}"),
                format!("use one of {}", list(available)),
            )
            .key(key))
        };
        let shards = settings.shards.or_else(|| settings.shard_cores.as_ref().map(Vec::len)).unwrap_or(1);
        let shared = available.len() <= SHARED_CORES_MAX && available.len() < shards + 2;
        let is_explicit = settings.replica.is_some()
            || settings.shard_cores.is_some()
            || settings.shards.is_some_and(|shards| shards > 1);
        if let ([first, second], false) = (&preferred[..], is_explicit) {
            // The log thread gets one of the two cores. The shard and the replica share the second core.
            let log = settings.log.map_or(Ok(*first), |core| check(LOG_CORE.name, core))?;
            let other = if log == *first { *second } else { *first };
            return Ok(Self { shards: vec![other], replica: other, log, is_pinned: true });
        }
        // The log thread waits for disk I/O. So if it does not share a core with the replica, put it on the core that
        // receives the disk's interrupts.
        let (replicas, logs) = match disk {
            _ if shared => (preferred[0], preferred[0]),
            Some(_) => (preferred[1], preferred[0]),
            None => (preferred[0], preferred[1]),
        };
        let replica = match settings.replica {
            Some(core) => check(REPLICA_CORE.name, core)?,
            None => replicas,
        };
        let log = match settings.log {
            Some(core) => check(LOG_CORE.name, core)?,
            None if shared || settings.replica.is_some_and(|core| core != replicas) => replica,
            None => logs,
        };
        let free: Vec<_> = preferred.iter().copied().filter(|&core| core != replica && core != log).collect();
        // The shards normally use only the cores that the replica and the log thread leave free. They use all cores if
        // none is free. They also do so if several shards are configured on just two cores.
        let is_crowded = free.is_empty() || available.len() == 2 && settings.shards.is_some_and(|shards| shards > 1);
        let mut count = free.len().max(1);
        let mut pool = if is_crowded { preferred } else { free };
        if let Some(cores) = &settings.shard_cores {
            for &core in cores {
                check(SHARD_CORES.name, core)?;
            }
            pool.clone_from(cores);
            count = pool.len();
        }
        let count = settings.shards.unwrap_or(count).min(SHARDS_MAX);
        let shards: Vec<_> = pool.iter().copied().cycle().take(count).collect();
        Ok(Self { shards, replica, log, is_pinned: true })
    }
}

/// Parses a core list in the kernel's format, such as `0-3,8`. Returns `None` if it is malformed.
fn parse_list(text: &str) -> Option<Vec<usize>> {
    const CORE_MAX: usize = 4095;
    let mut cores = Vec::new();
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last): (usize, usize) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
        if first > last || last > CORE_MAX {
            return None;
        }
        cores.extend(first..=last);
    }
    Some(cores)
}

/// The inverse of [`parse_list`], for messages.
fn list(cores: &[usize]) -> String {
    let mut text = String::new();
    let mut rest = cores;
    while let Some(&first) = rest.first() {
        let run = rest.iter().enumerate().take_while(|&(index, &core)| core == first + index).count();
        if !text.is_empty() {
            text.push(',');
        }
        text += &if run == 1 { first.to_string() } else { format!("{first}-{}", first + run - 1) };
        rest = &rest[run..];
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lay_out(available: &[usize], settings: CoreSettings) -> Cores {
        Cores::choose(&Machine::with_cores(available), None, &settings).unwrap()
    }

    fn pinned(shards: &[usize], replica: usize, log: usize) -> Cores {
        Cores { shards: shards.to_vec(), replica, log, is_pinned: true }
    }

    /// The number of shards, and whether the threads are pinned.
    fn on_shared_cores(count: usize, quota: Option<usize>, settings: CoreSettings) -> (usize, bool) {
        let machine = Machine { quota, is_exclusive: false, ..Machine::with_cores((0..count).collect::<Vec<_>>()) };
        let cores = Cores::choose(&machine, None, &settings).unwrap();
        (cores.shards.len(), cores.is_pinned)
    }

    #[test]
    fn a_quota_sets_the_number_of_threads_and_shared_cores_are_not_pinned() {
        for (quota, shards) in [(Some(1), 1), (Some(2), 1), (Some(4), 2), (Some(6), 4), (Some(100), 62), (None, 62)] {
            assert_eq!(on_shared_cores(64, quota, CoreSettings::default()), (shards, false), "{quota:?}");
        }
        assert_eq!(on_shared_cores(2, Some(8), CoreSettings::default()), (1, false));
        assert_eq!(on_shared_cores(64, Some(1), CoreSettings { shards: Some(20), ..Default::default() }), (20, false));
    }

    #[test]
    fn threads_are_pinned_on_request() {
        let pin = |pin| CoreSettings { pin: Some(pin), ..Default::default() };
        assert_eq!(on_shared_cores(6, None, pin(true)), (4, true));
        assert_eq!(on_shared_cores(64, Some(2), CoreSettings { log: Some(40), ..Default::default() }), (1, true));
        assert!(!lay_out(&[0, 1], pin(false)).is_pinned);
        let contradictory = CoreSettings { log: Some(0), ..pin(false) };
        assert!(Cores::choose(&Machine::with_cores([0]), None, &contradictory).is_err());
    }

    #[test]
    fn defaults_follow_the_number_of_cores() {
        let cores = |n: usize| lay_out(&(0..n).collect::<Vec<_>>(), CoreSettings::default());
        assert_eq!(cores(1), pinned(&[0], 0, 0));
        assert_eq!(cores(2), pinned(&[1], 1, 0));
        let moved = lay_out(&[0, 1], CoreSettings { log: Some(1), ..Default::default() });
        assert_eq!(moved, pinned(&[0], 0, 1), "the other core is not left idle");
        let two = lay_out(&[0, 1], CoreSettings { shards: Some(2), ..Default::default() });
        assert_eq!(two.shards, [0, 1], "the first shard shares the replica's core");
        assert_eq!(cores(3), pinned(&[2], 0, 1));
        assert_eq!(cores(4), pinned(&[2, 3], 0, 1));
        let three = lay_out(&[0, 1, 2, 3], CoreSettings { shards: Some(3), ..Default::default() });
        assert_eq!(three, pinned(&[1, 2, 3], 0, 0), "each shard has a core");
        assert_eq!(cores(5), pinned(&[2, 3, 4], 0, 1));
        assert_eq!(cores(32), pinned(&Vec::from_iter(2..32), 0, 1));
        assert_eq!(cores(300), pinned(&Vec::from_iter(2..SHARDS_MAX + 2), 0, 1));
        let small = Machine { shards_max: 8, ..Machine::with_cores(Vec::from_iter(0..64)) };
        let cores = Cores::choose(&small, None, &CoreSettings::default()).unwrap();
        assert_eq!((cores.shards.len(), cores.is_pinned), (8, false));
    }

    #[test]
    fn log_thread_runs_on_the_core_that_handles_disk_interrupts() {
        let cores =
            |n: usize, disk| Cores::lay_out(&(0..n).collect::<Vec<_>>(), Some(disk), &CoreSettings::default()).unwrap();
        assert_eq!(cores(1, 0), pinned(&[0], 0, 0));
        assert_eq!(cores(2, 1), pinned(&[0], 0, 1));
        assert_eq!(cores(4, 2), pinned(&[1, 3], 0, 2));
        assert_eq!(cores(6, 3), pinned(&[1, 2, 4, 5], 0, 3));
        assert_eq!(cores(2, 7), pinned(&[1], 1, 0), "unavailable disk core");
        let set = CoreSettings { shards: Some(2), replica: Some(0), log: Some(1), ..Default::default() };
        assert_eq!(
            Cores::lay_out(&[0, 1], Some(1), &set).unwrap(),
            pinned(&[1, 0], 0, 1),
            "explicit settings take precedence"
        );
    }

    #[test]
    fn everything_can_be_set() {
        let settings =
            CoreSettings { shards: Some(4), shard_cores: Some(vec![5, 6]), replica: Some(7), log: Some(5), pin: None };
        let cores = lay_out(&[4, 5, 6, 7, 8], settings);
        assert_eq!(cores, pinned(&[5, 6, 5, 6], 7, 5));
        let moved = lay_out(&[0, 1, 2, 3, 4, 5], CoreSettings { replica: Some(1), ..Default::default() });
        assert_eq!(moved, pinned(&[0, 2, 3, 4, 5], 1, 1), "they share a core");
        let apart = lay_out(&[0, 1, 2, 3, 4, 5], CoreSettings { replica: Some(1), log: Some(0), ..Default::default() });
        assert_eq!(apart, pinned(&[2, 3, 4, 5], 1, 0));
    }

    #[test]
    fn unavailable_core_is_rejected() {
        let settings = CoreSettings { log: Some(9), ..Default::default() };
        let error = Cores::lay_out(&[0, 1, 2, 5], None, &settings).unwrap_err();
        assert_eq!(error.to_string(), "zoo.log.core: this process may not run on core 9; use one of 0-2,5");
    }

    #[test]
    fn lists_of_cores() {
        assert_eq!(parse_list("0-3,8"), Some(vec![0, 1, 2, 3, 8]));
        assert_eq!(parse_list("7"), Some(vec![7]));
        for wrong in ["", "a", "3-1", "1,,2", "0-99999999"] {
            assert_eq!(parse_list(wrong), None, "{wrong:?}");
        }
    }
}
