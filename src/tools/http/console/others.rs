//! Asks the other members for what only they know: their load, and their clients.

use tokio::task::JoinSet;
use zoo_core::ids::ServerId;
use zoo_runtime::admin::top::Top;
use zoo_runtime::server::inspector::Unavailable;

use crate::http::ask::Call;
use crate::http::console_state::lock;
use crate::http::console_state::peers::admin_asker;
use crate::http::context::Context;

/// The load of the members whose admin ports have answered the console's probes, and the ids of the others. A member shows
/// what this server may see there. The caller must restrict that to what its own user may see.
pub(in crate::http) async fn others(context: &Context, seconds: u64) -> Result<(Vec<Top>, Vec<ServerId>), Unavailable> {
    let parse = |id, text: &str| serde_json::from_str(text).ok().filter(|top: &Top| top.servers.iter().eq([&id]));
    ask_others(context, format!("/commands/top?tree=false&seconds={seconds}"), parse).await
}

/// Requests `path` from those members. Returns their answers, and the ids of the other members that gave none.
pub(super) async fn ask_others<T>(
    context: &Context,
    path: String,
    parse: impl Fn(ServerId, &str) -> Option<T>,
) -> Result<(Vec<T>, Vec<ServerId>), Unavailable> {
    let turn = context.console.other_queries.clone().lock_owned().await;
    let (sample, probed) = (lock(&context.console.history).latest()?, context.console.peers.results());
    let members = sample.summary.ensemble.iter().flat_map(|(_, membership)| membership.members.keys());
    let mut missing: Vec<_> = members.copied().filter(|id| *id != sample.summary.id).collect();
    let mut requests = JoinSet::new();
    for (id, probed) in probed.into_iter().filter(|(id, _)| missing.contains(id)) {
        if let Some(address) = probed.admin_port().cloned() {
            let (call, asker) = (Call { path: path.clone(), ..Call::default() }, admin_asker(&context.options));
            requests.spawn(async move { Some((id, asker.call(&address, &call).await.ok()?.1)) });
        }
    }
    // The task holds the turn, so a client cannot start more requests by disconnecting.
    let all = tokio::spawn(async { (requests.join_all().await, turn).0 }).await.map_err(|_| Unavailable::Failed)?;
    let (ids, answers): (Vec<_>, _) =
        all.into_iter().flatten().filter_map(|(id, text)| Some((id, parse(id, str::from_utf8(&text).ok()?)?))).unzip();
    missing.retain(|id| !ids.contains(id));
    Ok((answers, missing))
}
