//! The admin command `top`. It shows paths and identities, so it follows the access rules of the console's tree.
//!
//! Its parameters are `seconds`, `tree=false` to leave out the subtrees, and `ensemble=true` to add the members that the
//! console knows.

use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use hyper::header::AUTHORIZATION;
use serde_json::json;
use zoo_core::shard::TRAFFIC_SPAN_MAX;
use zoo_core::wire::path::abridged;
use zoo_runtime::admin::command::Command;
use zoo_runtime::admin::top::BusyThread;
use zoo_runtime::admin::wire;
use zoo_runtime::monitor::busy::BusyTime;
use zoo_runtime::monitor::{Inspection, Sight, top};

use super::access;
use super::reply::{self, Refusal};
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request, json_text, parameter};
use crate::http::{console, tree_access};

const SECONDS_DEFAULT: u64 = 10;

pub(super) async fn run(context: &Arc<Context>, peer: &Peer, request: Request) -> reply::Result {
    let headers = request.headers();
    let proved =
        if headers.contains_key(AUTHORIZATION) { access::identities(context, headers, peer).await? } else { vec![] };
    let identities = tree_access::authorize_reader(context, peer, headers, proved)?;
    let seconds = parameter(&request, "seconds").map_or(Some(SECONDS_DEFAULT), |text| text.parse().ok());
    let seconds = seconds.filter(|seconds| (1..=TRAFFIC_SPAN_MAX.as_secs()).contains(seconds));
    let seconds = seconds.ok_or_else(|| Refusal::invalid("seconds must be a number from 1 to 60"))?;
    let has = |name, value| parameter(&request, name).is_some_and(|given| given == value);
    let (others, missing) =
        if has("ensemble", "true") { console::others(context, seconds).await? } else { Default::default() };

    let _turn = context.commands.tops.lock().await;
    let (inspector, has_tree) = (context.inspector()?, !has("tree", "false"));
    let (traffic, health) = (inspector.traffic(Duration::from_secs(seconds)).await?, inspector.health_with_names());
    let busy_times = inspector.busy_times(Duration::from_secs(seconds));
    let rules = context.options.clients.clone();
    let render = move |Inspection { version, has_current_acls, .. }| {
        let mut all = top::load(&traffic, health.id);
        all.limits = health.limits;
        let of_thread = |time: BusyTime| Some(BusyThread { server: health.id, thread: time.thread, busy: time.share? });
        all.threads = busy_times.into_iter().filter_map(of_thread).collect();
        if has_tree {
            all.subtrees = top::subtrees(&version);
            all.nearly_full = top::nearly_full(&version, rules.buffer_bytes, rules.value_bytes_max);
        }
        others.into_iter().for_each(|other| all.merge(other));
        let sight = Sight { view: has_current_acls.then_some(&version), identities: &identities, options: &rules.auth };
        all.restrict(|path| sight.shown(&abridged(path)).into_owned());
        wire::merged(json!({ "command": Command::Top.name(), "error": null, "missing": missing }), &all).to_string()
    };
    Ok(json_text(StatusCode::OK, &context.inspect(Command::Top.four_letter(), render).await?))
}
