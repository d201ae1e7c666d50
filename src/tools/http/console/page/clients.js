
// Sessions and watches.

const orBlank = (value) => (value ? count(value) : h("span.muted", null, value == null ? "–" : "0"));

/** A view that consists of one list. */
function listView(title, note, list) {
  const element = h("div.stack", null, card(title, list.filter, list.element), h("p.footnote", null, note));
  return { element, open: list.reload, update: list.refresh };
}

function sessionsView() {
  let sort = "requests";
  const sortable = (title, key) => ({
    title: button(title, () => ((sort = key), list.restart()), "sort"),
    sorted: sort === key,
    isNumber: true,
    cell: (row) => orBlank(row[key]),
  });
  const columns = (hasLogins) => [
    { title: "Session", cell: (row) => (row.session ? h("a.code", { href: link("session", { id: row.session }) }, row.session) : h("span.muted", null, "none yet")) },
    { title: "Client", cell: (row) => (row.address ? h("span.code", null, row.address) : h("span.muted", null, "not connected here")) },
    { title: "Login", cell: (row) => (hasLogins ? row.login && h("span.code", { class: row.login.length > 40 && "wrap" }, row.login) : h("span.muted", { title: "Only a user who may see Top sees the logins." }, "hidden")) },
    { title: "Last operation", cell: (row) => row.lastOperation },
    sortable("Ephemerals", "ephemerals"),
    sortable("Watched paths", "watches"),
    sortable("Requests", "requests"),
    sortable("Queued", "queued"),
    { title: "Slowest", isNumber: true, cell: (row) => latency(row.latencyMaxUs) },
    { title: "Timeout", isNumber: true, cell: (row) => duration(row.timeoutMs) },
    { title: "Connected", isNumber: true, cell: (row) => row.established && model.state && duration(model.state.wall - row.established) },
  ];
  const list = pagedList({
    label: "Filter by session, address or login",
    load: (page) => api("sessions", { ...page, sort }),
    render: (rows, { hasLogins }) => table("Sessions", columns(hasLogins), rows),
    nothing: "No client is connected to this server.",
  });
  return listView("Sessions and connections", "The list has the connections to this server, and all other sessions that own ephemeral znodes.", list);
}

const watchTable = (rows) => table("Watches", [
  { title: "Path", cell: (row) => pathLink(row.path) },
  ...[["Data", "data"], ["Children", "child"], ["Persistent", "persistent"], ["Recursive", "recursive"]].map(([title, key]) =>
    ({ title, isNumber: true, cell: (row) => orBlank(row[key]) })),
], rows);

/** Tells where a session's client is. */
async function whereIs(id) {
  const { address, member, silent } = await api("owner", { id });
  if (address) return `${address}, on ${model.state?.server.isStandalone || member == null ? "this server" : `server ${member}`}`;
  return silent.length ? `not connected, or on server ${silent.join(" or ")}, which this server cannot ask` : "not connected";
}

function sessionView() {
  let id = null;
  const [title, client] = [h("span.code"), h("p.muted")];
  const owner = loader(() => whereIs(id), (text, error) => patch(client, `Client: ${text ?? error.message}`));
  const ephemerals = pagedList({
    label: "Filter ephemerals",
    load: (page) => api("session", { ...page, id }),
    render: (rows) => table("Ephemeral znodes", [{ title: "Path", cell: (row) => pathLink(row.path) }], rows),
    nothing: "The session owns no ephemeral znode.",
  });
  const watches = pagedList({
    label: "Filter watches",
    load: (page) => api("session", { ...page, id, list: "watches" }),
    render: watchTable,
    nothing: "The session has no watch on this server.",
  });
  const element = h("div.stack", null,
    h("div.heading", null, h("h2", null, "Session ", title), h("a", { href: link("sessions") }, "All sessions")), client,
    card("Ephemeral znodes", ephemerals.filter, ephemerals.element), card("Watches", watches.filter, watches.element));
  function open(parameters) {
    id = title.textContent = parameters.get("id");
    [ephemerals, watches].forEach((list) => list.restart());
    patch(client);
    owner.reload();
  }
  return { element, open, update: () => [ephemerals, watches, owner].forEach((list) => list.refresh()) };
}

const watchesView = () =>
  listView("Watched paths", "The list has the watches of this server's clients. The paths with the most watches come first.", pagedList({
    label: "Filter by path",
    load: (page) => api("watches", page),
    render: watchTable,
    nothing: "No client of this server has a watch.",
  }));
