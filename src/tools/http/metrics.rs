//! `/metrics`: answers Prometheus's scrapes.

use std::sync::Arc;
use std::time::Duration;

use hyper::header::{ACCEPT, VARY};
use hyper::{Method, StatusCode};
use zoo_runtime::admin::FourLetterCommand;
use zoo_runtime::admin::health::Health;
use zoo_runtime::admin::prometheus::{Format, Window};
use zoo_runtime::monitor::StatusReports;
use zoo_runtime::server::inspector::Unavailable;

use super::context::Context;
use super::exchange::{Peer, Request, Response, WithHeader, method_not_allowed, unavailable, whole};
use super::tree_access::{health_for, reader};

/// Answers a Prometheus scrape. `POST` is allowed because Apache's metrics provider allows it.
pub(super) async fn respond(context: &Arc<Context>, peer: &Peer, request: Request) -> Response {
    if !matches!(*request.method(), Method::GET | Method::HEAD | Method::POST) {
        return method_not_allowed("GET, HEAD, POST");
    }
    let accept = request.headers().get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let parameters = form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes());
    let names = parameters.filter(|(key, _)| key == "name[]").map(|(_, name)| name.into_owned());
    let format = Arc::new(Format::negotiate(accept, names.collect()));
    let render = {
        let (context, format) = (context.clone(), format.clone());
        let nearly_full =
            health_for(&context, peer, request.headers()).map(|health| health.nearly_full).unwrap_or_default();
        let reader = reader(&context, peer, request.headers(), Vec::new()).ok();
        move |reports: StatusReports| {
            let mut inspection = reports.for_reader(reader).finish();
            inspection.status.health = inspection.status.health.map(|health| Health { nearly_full, ..health });
            let busy = context.inspector().map(|inspector| inspector.busy_times(Duration::ZERO)).unwrap_or_default();
            context.exporter.of_running(inspection, busy, &format)
        }
    };
    let body = match context.gather(FourLetterCommand::Mntr, render).await {
        Ok(body) => body,
        Err(Unavailable::Starting) => context.exporter.of_starting(&format),
        Err(reason) => return unavailable(reason),
    };
    whole(StatusCode::OK, format.content_type(), body).with_header(VARY, "Accept")
}

/// Periodically advances the time window that the quantiles cover. Advancing it only on scrapes would not work, because
/// scrapes may be hours apart.
pub(super) async fn slide_window(context: Arc<Context>) {
    loop {
        tokio::time::sleep(Window::STEP).await;
        let shared = context.clone();
        // Ignore a failure, because the next iteration advances the window again.
        let _ = context.inspect(FourLetterCommand::Mntr, move |inspection| shared.exporter.advance(inspection)).await;
    }
}
