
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
    title,
    sort: () => ((sort = key), list.restart()),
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

/** Tells where a session's client is, from the answer of the endpoint `owner`. */
function whereIs({ address, member, silent }) {
  if (address) return `${address}, on ${model.state?.server.isStandalone || member == null ? "this server" : `server ${member}`}`;
  return silent.length ? `not connected, or on server ${silent.join(" or ")}, which this server cannot ask` : "not connected";
}

/** The other members that may have a session's connection. */
const otherHosts = ({ member, silent }) => [member, ...silent].map(memberOf).filter((found) => found && !found.isSelf);

function endSessionDialog(session, done) {
  openDialog({
    title: "End this session?",
    action: "End session",
    isDangerous: true,
    content: [
      h("p.muted.code", null, session),
      h("p", null, "Its client is disconnected, and learns that the session has expired. Its ephemeral znodes are deleted, so its locks pass on."),
      h("p.muted", null, "Only the super user may do this."),
    ],
    submit: () => postCommand("end_session", { session }).then(done),
  });
}

function sessionView() {
  let [id, user, owner, failure, isEnded] = [null, null, null, null, false];
  const [title, actions, client, remote] = [h("span.code"), h("div.actions"), h("p.muted"), h("p.notice")];
  const { reload, refresh } = loader(async () => {
    user = await identity().catch(() => null);
    return api("owner", { id });
  }, (loaded, error) => (([owner, failure] = [loaded, error]), render()));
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
    h("div.heading", null, h("h2", null, "Session ", title), actions), client,
    card("Ephemeral znodes", ephemerals.filter, ephemerals.element), card("Watches", watches.filter, remote, watches.element));

  function render() {
    const hasEnded = isEnded || owner?.hasEnded;
    const hosts = owner && !hasEnded ? otherHosts(owner) : [];
    patch(actions, h("a", { href: link("sessions") }, "All sessions"),
      user?.mayWrite && !hasEnded && button("End session", () => endSessionDialog(id, ended), "caution"), accountButton(user, identityChanged));
    patch(client, hasEnded ? "The session has ended." : (owner || failure) && `Client: ${failure?.message ?? whereIs(owner)}`);
    patch(remote, hosts.length > 0 && ["Only the server of its client knows its watches. See ", consoleList(hosts, link("session", { id })), "."]);
    watches.element.hidden = hosts.length > 0;
  }

  function identityChanged() {
    [ephemerals, watches].forEach((list) => list.reset());
    reload();
  }

  function ended() {
    isEnded = true;
    render();
    [ephemerals, watches].forEach((list) => list.reload());
  }

  function open(parameters) {
    [id, owner, failure, isEnded] = [parameters.get("id"), null, null, false];
    title.textContent = id;
    [ephemerals, watches].forEach((list) => list.reset());
    reload();
  }
  return { element, open, update: () => (render(), refresh(), [ephemerals, watches].forEach((list) => list.refresh())) };
}

const watchesView = () =>
  listView("Watched paths", "The list has the watches of this server's clients. The paths with the most watches come first.", pagedList({
    label: "Filter by path",
    load: (page) => api("watches", page),
    render: watchTable,
    nothing: "No client of this server has a watch.",
  }));
