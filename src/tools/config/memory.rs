//! Reads the limits on memory.

use zoo_core::memory_plan::MemoryPlan;
use zoo_runtime::server::options::Options;

use super::client::MAX_BUFFER;
use super::cores::Machine;
use super::error::ConfigError;
use super::key::{Key, declare, key};
use super::settings::Settings;

declare! {
    LIMIT = key("zoo.memory");
    QUOTA = key("zoo.memory.quota");
}

/// With less, the buffers of the log and a few large requests leave no memory for data.
const LIMIT_MIB_MIN: u64 = 128;

/// Returns the operator's limit for the process, in bytes.
pub(super) fn read(settings: &mut Settings, options: &mut Options) -> Result<Option<u64>, ConfigError> {
    options.pipeline.memory_quota = size(settings, QUOTA, 1)?;
    size(settings, LIMIT, LIMIT_MIB_MIN)
}

/// Fails if the machine cannot carry the largest request. Otherwise returns it with the shards that can.
pub(super) fn fit_requests(
    settings: &mut Settings,
    options: &Options,
    machine: Machine,
) -> Result<Machine, ConfigError> {
    let request_bytes = options.shard.core.frame_bytes_max as u64;
    let largest = MemoryPlan::request_bytes_max(machine.memory);
    if let Some(setting) = settings.text(MAX_BUFFER).filter(|_| request_bytes > largest) {
        let problem = format!("is too large for a server with {} MiB of memory", machine.memory >> 20);
        return Err(setting.refuse(problem, format!("use at most {largest}, or raise the memory limit")));
    }
    let affordable = MemoryPlan::shards_for_requests(machine.memory, request_bytes);
    Ok(Machine { shards_max: machine.shards_max.min(affordable as usize), ..machine })
}

fn size(settings: &mut Settings, key: Key, mib_min: u64) -> Result<Option<u64>, ConfigError> {
    let Some(setting) = settings.text(key) else { return Ok(None) };
    let bytes = setting.size()?;
    if bytes < mib_min << 20 {
        let advice = format!("use at least {mib_min}m, or remove the key");
        return Err(setting.refuse(format!("\"{}\" is too small", setting.value), advice));
    }
    Ok(Some(bytes))
}
