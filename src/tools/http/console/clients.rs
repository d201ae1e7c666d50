//! The web console's API for listing sessions, connections and watches. The admin commands `connections`, `dump` and
//! `watches` show the same data.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use zoo_core::ids::SessionId;
use zoo_core::pipeline::auth;
use zoo_core::shard::ClientName;
use zoo_core::tree::View;
use zoo_core::watch::WatchCounts;
use zoo_core::wire::acl::Id;
use zoo_runtime::admin::FourLetterCommand;
use zoo_runtime::admin::status::ConnectionStatus;
use zoo_runtime::monitor::listings::TooLarge;
use zoo_runtime::monitor::{Filter, Inspection, ListQuery, ListResult, Sight};
use zoo_runtime::os::clock;
use zoo_runtime::server::inspector::Unavailable;

use super::others::ask_others;
use super::paging::{Paging, shortened};
use super::reply::{Reply, ok, parse_hex};
use crate::http::context::Context;
use crate::http::exchange::{Peer, Request, parameter};
use crate::http::failure::Failure;
use crate::http::tree_access::{authorize_paths, authorize_reader, reader};

/// How long the shards may take for a list query.
const LIST_QUERY_TIMEOUT: Duration = Duration::from_secs(20);

/// Sets the pause between two list queries. The pause is this factor times the duration of the previous list query, but
/// at most [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The console runs this four-letter command to get the current tree. The server collects a status for every command,
/// and that status always includes the tree. `gtmk` is a cheap choice, because it does not query the shards.
pub(super) const TREE_ONLY: FourLetterCommand = FourLetterCommand::Gtmk;

/// One row of the session list. It shows a session with its connection, a session without a connection to this server,
/// or a connection that has no session yet.
struct Row {
    session: SessionId,
    /// The session's connection, or `None` if the session is not connected to this server.
    connection: Option<ConnectionStatus>,
    login: Option<ClientName>,
    watches: u32,
    ephemerals: usize,
}

/// `GET sessions?filter=&sort=&offset=`: this server's connections, and all other sessions that own ephemerals.
pub(super) async fn sessions(context: &Context, peer: &Peer, request: &Request) -> Reply {
    reader(context, peer, request.headers(), Vec::new())?;
    // The logins are as private as in `top`.
    let has_logins = authorize_reader(context, peer, request.headers(), Vec::new()).is_ok();
    let paging = Paging::of(request);
    let weight: fn(&Row) -> u64 = match parameter(request, "sort").as_deref() {
        Some("watches") => |row| row.watches.into(),
        Some("ephemerals") => |row| row.ephemerals as u64,
        Some("queued") => |row| row.connection.as_ref().map_or(0, |connection| connection.queued),
        _ => |row| row.connection.as_ref().map_or(0, |connection| connection.received),
    };
    let rank =
        move |row: &Row| (Reverse(weight(row)), row.session, row.connection.as_ref().map(|connection| connection.peer));
    list(context, ListQuery::Connections, move |mut result, inspection| {
        let mut rows = rows(&mut result, &inspection.version, has_logins)?;
        rows.retain(|row| row.matches(&paging.filter));
        let mut page = paging.page(rows, |one, other| rank(one).cmp(&rank(other)), Row::to_json);
        page["hasLogins"] = has_logins.into();
        Ok(page)
    })
    .await
}

/// Handles `GET session?id=&list=&filter=&offset=`. By default, it lists the ephemeral znodes of one session. With
/// `list=watches`, it lists the session's watches instead.
pub(super) async fn session(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let (reader, id, paging) = (Reader::of(context, peer, request)?, session_id(request)?, Paging::of(request));
    if parameter(request, "list").as_deref() == Some("watches") {
        return list_watches(context, ListQuery::WatchesOf(id), reader, paging).await;
    }
    let page = context.inspect(TREE_ONLY, move |mut inspection| {
        let sight = reader.sight(inspection.has_current_acls, &inspection.version);
        let paths = inspection.version.ephemerals(id).map(|path| Name::of(&sight, path));
        let paths = inspection.reservation.collect(paths.filter(|name| paging.filter.matches(name.visible)))?;
        Ok(ok(&paging.page(paths, Ord::cmp, |name| json!({ "path": name.text() }))))
    });
    page.await?
}

/// The user who asks for paths.
struct Reader {
    identities: Vec<Id<'static>>,
    options: auth::Options,
}

impl Reader {
    fn of(context: &Context, peer: &Peer, request: &Request) -> Result<Self, Failure> {
        let identities = authorize_paths(context, peer, request.headers(), Vec::new())?;
        Ok(Self { identities, options: context.options.clients.auth.clone() })
    }

    fn sight<'a>(&'a self, has_current_acls: bool, tree: &'a View) -> Sight<'a> {
        Sight { view: has_current_acls.then_some(tree), identities: &self.identities, options: &self.options }
    }
}

/// A path without its hidden part. Filtering or sorting by the whole path would give that part away.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Name<'a> {
    visible: &'a str,
    has_hidden: bool,
}

impl<'a> Name<'a> {
    fn of(sight: &Sight<'_>, path: &'a str) -> Self {
        let visible = sight.visible_part(path);
        Self { visible, has_hidden: visible.len() < path.len() }
    }

    fn text(&self) -> String {
        shortened(self.visible) + if self.has_hidden { "*" } else { "" }
    }
}

fn session_id(request: &Request) -> Result<SessionId, Failure> {
    let id = parameter(request, "id").and_then(|id| parse_hex(&id)).filter(|id| *id != 0).map(SessionId);
    id.ok_or_else(|| Failure::invalid("The session id is not valid."))
}

/// `GET owner?id=`: the address of a session's client, and its member. Both are null if no member that answers has the
/// connection. `silent` then lists the others. With `local`, only this server is asked. `hasEnded` is true if the
/// session is known not to exist.
pub(super) async fn owner(context: &Context, peer: &Peer, request: &Request) -> Reply {
    reader(context, peer, request.headers(), Vec::new())?;
    let id = session_id(request)?;
    let own = query(context, ListQuery::Connections, move |result, _| {
        let mut all = result.connections.iter().map(|(connection, ..)| connection);
        match all.find(|connection| connection.session.as_ref().is_some_and(|session| session.id == id)) {
            None if result.is_partial => Err(TooLarge),
            found => Ok(found.map(|connection| connection.peer)),
        }
    });
    let (own, member) = (own.await?, context.inspector()?.health().id);
    let (found, silent) = if own.is_some() || parameter(request, "local").is_some() {
        (own.map(|address| (member, address)), Vec::new())
    } else {
        let parse = |member, text: &str| {
            let address = serde_json::from_str::<Value>(text).ok()?.get("address")?.as_str().map(str::parse);
            Some(address.transpose().ok()?.map(|address| (Some(member), address)))
        };
        let (answers, silent) = ask_others(context, format!("/console/api/owner?local=1&id={id}"), parse).await?;
        (answers.into_iter().flatten().next(), silent)
    };
    let exists = context.inspector()?.has_session(id).await?;
    Ok(ok(&json!({
        "hasEnded": found.is_none() && exists == Some(false),
        "address": found.map(|(_, address)| address.to_string()),
        "member": found.and_then(|(member, _)| member).map(|id| id.0.to_string()),
        "silent": silent.iter().map(|id| id.0.to_string()).collect::<Vec<_>>(),
    })))
}

/// `GET watches?filter=&offset=`: the watched paths, those with the most watches first.
pub(super) async fn watches(context: &Context, peer: &Peer, request: &Request) -> Reply {
    let (reader, paging) = (Reader::of(context, peer, request)?, Paging::of(request));
    list_watches(context, ListQuery::Watches(paging.filter.clone()), reader, paging).await
}

async fn list_watches(context: &Context, wanted: ListQuery, reader: Reader, paging: Paging) -> Reply {
    list(context, wanted, move |result, inspection| {
        let sight = reader.sight(inspection.has_current_acls, &inspection.version);
        let mut paths = BTreeMap::<Name<'_>, WatchCounts>::new();
        for (path, counts) in &result.paths {
            let name = Name::of(&sight, path);
            if paging.filter.matches(name.visible) {
                paths.entry(name).or_default().merge(counts);
            }
        }
        Ok(watch_page(&paging, paths, result.is_partial))
    })
    .await
}

fn watch_page(paging: &Paging, paths: BTreeMap<Name<'_>, WatchCounts>, is_partial: bool) -> Value {
    type Watched<'a> = (Name<'a>, WatchCounts);
    let order = |one: &Watched<'_>, other: &Watched<'_>| other.1.total().cmp(&one.1.total()).then(one.0.cmp(&other.0));
    let row = |(path, counts): &Watched<'_>| {
        let WatchCounts { data, child, persistent, recursive } = counts;
        json!({ "path": path.text(), "data": data, "child": child, "persistent": persistent, "recursive": recursive })
    };
    let mut page = paging.page(paths.into_iter().collect(), order, row);
    page["isPartial"] = is_partial.into();
    page
}

async fn list(
    context: &Context,
    wanted: ListQuery,
    render: impl FnOnce(ListResult, &Inspection) -> Result<Value, TooLarge> + Send + 'static,
) -> Reply {
    Ok(query(context, wanted, |result, inspection| render(result, inspection).map(|value| ok(&value))).await?)
}

/// Collects a listing from the shards, then renders the result on a worker thread. Only one list query runs at a time,
/// so this function first waits for earlier list queries.
async fn query<T: Send + 'static>(
    context: &Context,
    query: ListQuery,
    render: impl FnOnce(ListResult, &Inspection) -> Result<T, TooLarge> + Send + 'static,
) -> Result<T, Unavailable> {
    let guard = context.console.list_queries.clone().lock_owned().await;
    let inspector = context.inspector()?;
    let (reply, answer) = tokio::sync::oneshot::channel();
    // Run the list query in a separate task, which owns the lock. If the HTTP client disconnects, this function is
    // canceled, but the task keeps the lock. So a client cannot start the next list query early by disconnecting.
    tokio::spawn(async move {
        let begun = clock::now();
        let run = async {
            let result = inspector.list(&query).await?;
            let reports = inspector.gather(TREE_ONLY).await?;
            let worker = tokio::task::spawn_blocking(move || render(result, &reports.finish()));
            Ok(worker.await.map_err(|_| Unavailable::Failed)??)
        };
        drop(reply.send(timeout(LIST_QUERY_TIMEOUT, run).await.unwrap_or(Err(Unavailable::Unresponsive))));
        sleep((clock::now().since(begun) * PAUSE_FACTOR).min(PAUSE_MAX)).await;
        drop(guard);
    });
    answer.await.unwrap_or(Err(Unavailable::Stopping))
}

fn rows(result: &mut ListResult, tree: &View, has_logins: bool) -> Result<Vec<Row>, TooLarge> {
    if result.is_partial {
        return Err(TooLarge);
    }
    let row = |session, connection, watches, login: Option<ClientName>| Row {
        session,
        connection,
        login: login.filter(|_| has_logins),
        watches,
        ephemerals: tree.ephemeral_count_of(session),
    };
    let session_of =
        |connection: &ConnectionStatus| connection.session.as_ref().map_or(SessionId::NONE, |session| session.id);
    let here: BTreeSet<_> = result.connections.iter().map(|(connection, ..)| session_of(connection)).collect();
    let connected =
        result.connections.drain(..).map(|(own, watches, login)| row(session_of(&own), Some(own), watches, login));
    let others = tree.ephemeral_sessions().filter(|session| !here.contains(session));
    result.reservation.collect(connected.chain(others.map(|session| row(session, None, 0, None))))
}

impl Row {
    fn matches(&self, filter: &Filter) -> bool {
        // `top` names a client without a login as ip:ADDRESS.
        let address = filter.as_str().strip_prefix("ip:").and_then(|address| address.parse().ok());
        filter.matches(&self.session.to_string())
            || self.login.as_ref().is_some_and(|login| filter.matches(login.as_str()))
            || self.connection.as_ref().is_some_and(|connection| Some(connection.peer.ip()) == address)
            || self.connection.as_ref().is_some_and(|connection| filter.matches(&connection.peer.to_string()))
    }

    fn to_json(&self) -> Value {
        let connection = self.connection.as_ref();
        let session = connection.and_then(|connection| connection.session.as_ref());
        json!({
            "session": (self.session != SessionId::NONE).then(|| self.session.to_string()),
            "address": connection.map(|connection| connection.peer.to_string()),
            "login": self.login.as_ref().map(ClientName::as_str),
            "requests": connection.map(|connection| connection.received),
            "queued": connection.map(|connection| connection.queued),
            "established": connection.map(|connection| connection.accepted.0),
            "timeoutMs": session.map(|session| session.timeout_ms),
            "lastOperation": session.and_then(|session| session.last_op?.name()),
            "latencyMaxUs": session.map(|session| session.latency.max()),
            "watches": connection.map(|_| self.watches),
            "ephemerals": self.ephemerals,
        })
    }
}
