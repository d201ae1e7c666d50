//! Asks the other members for their load, for the console's view "Top".

use tokio::task::JoinSet;
use zoo_core::ids::ServerId;
use zoo_runtime::admin::top::Top;
use zoo_runtime::server::inspector::Unavailable;

use super::options::Endpoint;
use super::peers::ProbeOutcome;
use super::probe;
use super::state::lock;
use crate::http::context::Context;

const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// The load of the members whose admin ports have answered the console's probes, and the ids of the others. A member shows
/// what this server may see there. The caller must restrict that to what its own user may see.
pub(in crate::http) async fn others(context: &Context, seconds: u64) -> Result<(Vec<Top>, Vec<ServerId>), Unavailable> {
    let turn = context.console.other_tops.clone().lock_owned().await;
    let (sample, probed) = (lock(&context.console.history).latest()?, context.console.peers.results());
    let members = sample.summary.ensemble.iter().flat_map(|(_, membership)| membership.members.keys());
    let mut missing: Vec<_> = members.copied().filter(|id| *id != sample.summary.id).collect();
    let mut requests = JoinSet::new();
    for (id, probed) in probed.into_iter().filter(|(id, _)| missing.contains(id)) {
        if let ProbeOutcome::Answered(_, Endpoint::Admin(address)) = probed.outcome {
            requests.spawn(async move {
                let path = format!("/commands/top?tree=false&seconds={seconds}");
                let top: Top =
                    serde_json::from_str(&probe::get(&address, &path, RESPONSE_BYTES_MAX).await.ok()?).ok()?;
                top.servers.iter().eq([&id]).then_some(top)
            });
        }
    }
    // The task holds the turn, so a client cannot start more requests by disconnecting.
    let all = tokio::spawn(async { (requests.join_all().await, turn).0 }).await.map_err(|_| Unavailable::Failed)?;
    let tops: Vec<_> = all.into_iter().flatten().collect();
    missing.retain(|id| !tops.iter().any(|top| top.servers.contains(id)));
    Ok((tops, missing))
}
