//! Builds two responses for the web console: the overview and this server's report. The web page in the browser polls
//! the overview. The other members poll the report for their own consoles.

use std::time::Duration;

use hyper::StatusCode;
use serde_json::{Value, json};
use tokio::time::timeout;
use zoo_core::quorum::{Member, Membership};
use zoo_core::replica::message::{EnsembleReport, LearnerReport, ServingState};
use zoo_runtime::admin::verdict::{Details, Learner, LearnerRole, Port, Report};
use zoo_runtime::admin::version::VERSION;
use zoo_runtime::monitor::ServerSummary;
use zoo_runtime::os::clock;

use super::ensemble::{Evidence, MemberState, report_json, to_json};
use super::reply::{Reply, ok};
use super::sampler;
use crate::http::ask::{OwnPorts, Target};
use crate::http::console_state::history::{Range, Sample};
use crate::http::console_state::lock;
use crate::http::console_state::peers::admin_asker;
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request, json_text, parameter};
use crate::http::failure::Failure;
use crate::http::tree_access::health_for;

/// How long the handler waits for the probes that it has sent to other members. If a probe takes longer, its result
/// appears in a later response.
const PROBE_WAIT: Duration = Duration::from_millis(300);

/// `GET member`: this server's own report. It never probes other members.
pub(super) async fn member(context: &Context) -> Reply {
    let sample = sampler::recent(context).await?;
    Ok(ok(&report_json(&own_report(context, &sample)?)))
}

/// Handles `GET overview?range=hour&since=AT`. The response holds the state of the ensemble, and the data points for
/// the console's charts. It includes only the points that are newer than the time `since`.
pub(super) async fn overview(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let range = match parameter(request, "range").as_deref() {
        Some("hour") => Range::Hour,
        Some("minutes") => Range::Minutes,
        _ => Range::Live,
    };
    let since = parameter(request, "since").and_then(|since| since.parse().ok()).unwrap_or(0);
    let sample = sampler::recent(context).await?;
    let summary = &sample.summary;
    let members = match &summary.ensemble {
        Some((report, membership)) => members(context, &sample, report, membership).await?,
        None => {
            let host = summary.info.about.environment.host_name.clone().unwrap_or_default();
            vec![MemberState::own(host, own_report(context, &sample)?)]
        }
    };
    let limits = health_for(context, peer, request.headers())?.limits;
    let (verdict, members) = to_json(&members, summary.ensemble.as_ref().map(|(_, membership)| membership));
    let history = lock(&context.console.history);
    let state = json!({
        "at": sample.at.as_millis(),
        "wall": sample.wall.0,
        "verdict": verdict,
        "server": server(summary),
        "members": members,
        "adminPort": context.options.admin.as_ref().map(|admin| admin.address.port()),
        "limits": limits,
        "events": history.events(),
    });
    Ok(json_text(StatusCode::OK, &format!("{{\"state\":{state},\"points\":{}}}", history.points(range, since))))
}

fn server(summary: &ServerSummary) -> Value {
    json!({
        // The page uses this time to detect a restart of the server. When the time changes, the page discards the
        // metrics that it has collected.
        "startedAt": summary.info.started.as_millis(),
        "isStandalone": summary.ensemble.is_none(),
        "electionMs": summary.ensemble.as_ref().and_then(|(report, _)| report.election_ms),
        "znodes": summary.znodes,
        "ephemerals": summary.ephemerals,
        "dataBytes": summary.data_bytes,
        "sessions": summary.sessions,
        "connections": summary.connections,
        "watches": summary.watches,
        "outstanding": summary.outstanding,
    })
}

/// Returns the state of each member, based on the results of probes (status requests to other members). Also starts the
/// probes that are due.
async fn members(
    context: &Context,
    sample: &Sample,
    report: &EnsembleReport,
    membership: &Membership,
) -> Result<Vec<MemberState>, Failure> {
    let (peers, own_id) = (&context.console.peers, sample.summary.id);
    let (own, probed) = (own_report(context, sample)?, peers.results());
    let evidence = Evidence { membership, own_id, own: &own, contacts: &report.contacts, probed: &probed };
    peers.retain(membership);
    let mut probes = Vec::new();
    for member in membership.members.values().filter(|member| member.id != own_id) {
        let target = target(context, sample, member, membership);
        probes.extend(peers.probe(member.id, target, admin_asker(&context.options), evidence.committed()));
    }
    let all_ended = async {
        for probe in probes {
            let _ = probe.await;
        }
    };
    let _ = timeout(PROBE_WAIT, all_ended).await;
    // Read this server's zxid only after the other members have been probed. If it were read earlier, this server would
    // seem to lag behind the leader.
    let (probed, own) = (peers.results(), own_report(context, sample)?);
    Ok(Evidence { own: &own, probed: &probed, ..evidence }.members())
}

fn target(context: &Context, sample: &Sample, member: &Member, membership: &Membership) -> Target {
    let ports = OwnPorts {
        client: Some(sample.summary.client_port).filter(|port| *port != 0),
        admin: context.options.admin.as_ref().map(|admin| admin.address.port()),
    };
    Target::of(member, membership, ports, context.options.console.policy.members.get(&member.id))
}

/// `GET members`: the configuration, and where to ask each member. The command line finds the ensemble with this.
pub(super) async fn targets(context: &Context) -> Reply {
    let sample = sampler::recent(context).await?;
    let Some((_, membership)) = &sample.summary.ensemble else { return Ok(ok(&json!({}))) };
    let ports = membership.members.values().map(|member| {
        let Target { admin, client } = target(context, &sample, member, membership);
        (member.id.0.to_string(), [admin, client].iter().flatten().map(ToString::to_string).collect::<Value>())
    });
    Ok(ok(&json!({ "membership": membership.to_text(), "ports": ports.collect::<Value>() })))
}

fn own_report(context: &Context, sample: &Sample) -> Result<Report, Failure> {
    let summary = &sample.summary;
    let ensemble = summary.ensemble.as_ref().map(|(report, _)| report);
    let health = context.inspector()?.health();
    let leading =
        ensemble.filter(|it| health.role == Some(ServingState::Leading) && it.serving_state == ServingState::Leading);
    let details = Details {
        version: Some(format!("zoo-server {VERSION}")),
        znodes: Some(summary.znodes),
        epoch: ensemble.map(|report| u64::from(report.epoch.0)),
        elections: ensemble.map(|report| report.elections),
        uptime_ms: Some(clock::now().since(summary.info.started).as_millis() as u64),
        learners: leading.map(|report| report.learners.iter().map(learner).collect()),
    };
    Ok(Report { port: Port::Admin, health, details })
}

fn learner(report: &LearnerReport) -> Learner {
    let role = match (report.is_synced, report.is_observer) {
        (false, _) => LearnerRole::Syncing,
        (true, false) => LearnerRole::Follower,
        (true, true) => LearnerRole::Observer,
    };
    Learner { id: report.server, role, lag: (role == LearnerRole::Follower).then_some(report.lag) }
}
