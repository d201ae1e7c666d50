
// Who causes the load, and the limits on clients. The admin command `top` does the work.

/** A smaller share may rest on a single sample. */
const SHARE_MIN = 0.005;

/** A client chooses its own name, so a shell must not interpret it. */
const shellWord = (text) => (/^[\w.:=@/-]+$/.test(text) ? text : `'${text.replace(/['\\]/g, "'\\$&'")}'`);

/** Shows the command that changes a limit. The page itself could change it only on this member. */
function limitDialog(title, client, change, note) {
  const isSecure = location.protocol === "https:";
  const server = `${location.hostname}:${location.port || (isSecure ? 443 : 80)}`;
  const line = `zoo-server limit ${shellWord(client)} --server ${shellWord(server)}${isSecure ? " --tls" : ""} ${change}`;
  openDialog({
    title,
    content: [
      h("p.muted", null, note),
      field("Copy this command", h("textarea.code", { readonly: true, autofocus: true, rows: 3, onfocus: (event) => event.target.select() }, line),
        "It acts on all members. If you need a login, add --auth."),
    ],
  });
}

const rowButton = (label, key, onclick) => h("button", { type: "button", "data-key": `${label} ${key}`, onclick }, label);

const limitButton = ({ client }) =>
  rowButton("Limit…", client, () => limitDialog("Limit this client", client, "--requests 1k", "Its requests wait, and none is rejected. Choose a rate per second, or use --bytes 2M."));

const removeButton = ({ client }) =>
  rowButton("Remove…", client, () => limitDialog("Remove this limit", client, "--remove", "A limit from zoo.cfg returns when the member restarts."));

function topView() {
  let [top, failure, user, sort, seconds, ranking] = [null, null, null, "requests", 10, "Clients"];
  const element = h("div.stack", null, empty("Loading…"));
  const { reload, refresh } = loader(async () => {
    user = await identity().catch(() => null);
    return command("top", { seconds, ensemble: true });
  }, (loaded, error) => (([top, failure] = [loaded, error]), render()));

  const isHere = (id) => id == null || memberOf(id)?.isSelf;
  const serverLink = (id) => (!isHere(id) && memberOf(id)?.console ? consoleLink(memberOf(id), link("top"), String(id)) : String(id));
  const servers = (ids) => ids.map((id, index) => [index > 0 && ", ", serverLink(id)]);
  const pathCell = ({ path }) => path && h("a", { href: link("tree", { path: path.replace(/\/\*$/, "") || "/" }) }, znodeName(path));
  const [CLIENT, OPERATION, PATH] = [
    { title: "Client", cell: (row) => h("span.code", { class: row.client.length > 40 && "wrap" }, row.client) },
    { title: "Operation", cell: (row) => row.operation },
    { title: "Path", cell: pathCell },
  ];
  const clientTable = (rows) =>
    loadTable([CLIENT], rows, [top.servers.length > 0 && { title: "Servers", cell: (row) => servers(row.servers) }, { title: "Action", cell: limitButton }].filter(Boolean));

  /** The columns in `last` follow the figures. */
  function loadTable(columns, rows, last = []) {
    const measure = (title, key, format) => ({ title, sort: () => ((sort = key), render()), sorted: sort === key, isNumber: true, cell: (row) => format(row[key]) });
    const share = { title: "Share", cell: (row) => h("div.usage", null, `${Math.round((100 * row[sort]) / top.total[sort])} %`, meter(row[sort] / top.total[sort])) };
    const heaviest = rows.filter((row) => row[sort] > top.total[sort] * SHARE_MIN).sort((one, other) => other[sort] - one[sort]).slice(0, 10);
    const all = [...columns, measure("Requests/s", "requests", compact), measure("Bytes/s", "bytes", size), measure("Events/s", "events", compact), share, ...last];
    return [table(ranking, all, heaviest), heaviest.length === 0 && empty("Nothing stands out.")];
  }

  function subtreeTable() {
    // A single znode without data is no subtree that anyone looks for.
    const withParts = (subtrees, depth) => subtrees.flatMap((row) => [{ ...row, depth }, ...withParts(row.parts ?? [], depth + 1)]);
    const rows = withParts(top.subtrees, 0).filter((row) => row.bytes > 0 || row.znodes > 1).filter((row) => !/^\/zookeeper(\/|$)/.test(row.path));
    const indented = { ...PATH, cell: (row) => h("div", { style: `margin-left: ${row.depth * 1.25}em` }, pathCell(row)) };
    const figure = (title, key, format) => ({ title, isNumber: true, sorted: key === "memory", cell: (row) => format(row[key]) });
    const columns = [indented, figure("Memory", "memory", size), figure("Znodes", "znodes", count), figure("Data", "bytes", size)];
    return [table(ranking, columns, rows), rows.length === 0 && empty("The tree has no data.")];
  }

  function rankingCard() {
    const tables = {
      "Clients": () => clientTable(top.clients),
      "Who does what": () => loadTable([CLIENT, OPERATION, PATH], top.details),
      "Paths": () => loadTable([PATH], top.paths),
      "Operations": () => loadTable([OPERATION], top.operations),
      "Addresses": () => clientTable(top.addresses),
      "Largest subtrees": subtreeTable,
    };
    // Without logins, the clients are the addresses.
    const isOffered = (name) => name !== "Addresses" || name === ranking || top.clients.some((row) => !row.client.startsWith("ip:"));
    const names = Object.keys(tables).filter(isOffered).map((name) => [name, name]);
    return h("section.card", null, h("header", null, choice("Ranking", names, ranking, (chosen) => ((ranking = chosen), render()))), tables[ranking]());
  }

  const limitsCard = () => card("Limits", null, table("Limits", [
    CLIENT,
    { title: "Server", cell: (row) => row.server && serverLink(row.server) },
    { title: "Requests/s", isNumber: true, cell: (row) => count(row.requests) },
    { title: "Bytes/s", isNumber: true, cell: (row) => count(row.bytes) },
    { title: "Action", cell: removeButton },
  ], top.limits));

  const nearlyFullCard = () => card("Nearly full", null, table("Nearly full", [
    PATH,
    { title: "Limit", cell: (row) => ({ sequence_high: "sequence numbers", list_long: `list of children (${size(row.max)})`, value_large: `data (${size(row.max)})` })[row.warning] },
    { title: "Used", isNumber: true, cell: (row) => `${Math.floor((100 * row.used) / row.max)} %` },
  ], top.nearly_full));

  function render() {
    const logIn = accountButton(user, reload);
    if (failure) return patch(element, h("section.card", null, empty(h("p", null, failure.message), logIn)));
    const periods = choice("Period", [[5, "5 s"], [10, "10 s"], [60, "1 min"]], seconds, (chosen) => ((seconds = chosen), reload()));
    patch(element,
      h("div.heading", null, h("h2", null, `${compact(top.total.requests)} requests/s · ${size(top.total.bytes)}/s · ${compact(top.total.events)} events/s`), h("div.actions", null, periods, logIn)),
      h("div.stack", { hidden: top.missing.length + top.limits.length + top.nearly_full.length === 0 },
        top.missing.length > 0 && h("p.notice", null, "The load of these servers is missing: ", servers(top.missing), ". Open their consoles, or use zoo-server top."),
        top.limits.length > 0 && limitsCard(), top.nearly_full.length > 0 && nearlyFullCard()),
      rankingCard(),
      h("p.footnote", null, "The figures are estimates from samples. A path with /* stands for the rest below it."));
  }
  return { element, open: reload, update: refresh };
}
