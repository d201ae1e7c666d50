
// The tree browser. The list shows the children of the selected znode, or its siblings if it has none.

const HEX_BYTES_MAX = 64 * 1024;

/** The path in a field. Spaces at its end are usually a slip, but count if a znode has such a name. */
async function typedPath(input) {
  const [exact, trimmed] = [input.value.trimStart(), input.value.trim()].map((text) => `/${text.replace(/^\/+|\/+$/g, "")}`);
  const exists = exact !== trimmed && (await api("znode", { path: exact }).then(() => true, (error) => error.code === "NOAUTH"));
  return exists ? exact : trimmed;
}

function breadcrumbs(path) {
  const names = path.split("/").filter(Boolean);
  const crumb = (text, target) => h("a", { href: link("tree", { path: target }), "aria-current": target === path && "location" }, text);
  return [crumb("root", "/"), names.map((name, index) => [h("span", { "aria-hidden": "true" }, "/"), crumb(name, `/${names.slice(0, index + 1).join("/")}`)])];
}

function childList(parent, selected, rows) {
  return h("ul.children", null, rows.map(({ name, kind, children }) => {
    const path = childPath(parent, name);
    return h("li", null, h("a", { href: link("tree", { path }), "aria-current": path === selected && "true" },
      znodeName(name),
      kind == null && h("span.muted", { role: "img", "aria-label": "no read permission", title: "No read permission" }, icon("lock")),
      kind && kind !== "persistent" && h("span.tag", null, kind),
      children > 0 && h("small", null, count(children), h("span.unseen", null, " children"), icon("next"))));
  }));
}

function download(bytes, path) {
  const href = URL.createObjectURL(new Blob([bytes], { type: "application/octet-stream" }));
  h("a", { href, download: `${path.split("/").at(-1) || "root"}.bin` }).click();
  URL.revokeObjectURL(href);
}

/** The data in the `wanted` format if that is possible, and otherwise in the most readable one. */
function dataCard(znode, wanted, choose, editButton) {
  if (!znode.may.read) return card("Data", null, empty("The ACL does not let you read the data."));
  const bytes = fromBase64(znode.data ?? "");
  if (!bytes.length) return card("Data", editButton, empty(znode.data == null ? "The data is null." : "The data is empty."));
  const text = toText(bytes);
  const formats = [isJson(text) && ["json", "JSON"], ["text", "Text"], ["hex", "Hex"]].filter(Boolean);
  const format = formats.some(([name]) => name === wanted) ? wanted : text == null ? "hex" : formats[0][0];
  const content = {
    json: () => prettyJson(text),
    text: () => text ?? new TextDecoder().decode(bytes),
    hex: () => hexDump(bytes.subarray(0, HEX_BYTES_MAX)),
  }[format]();
  return card(["Data ", h("small", null, size(bytes.length))],
    h("div.actions", null, choice("Format", formats, format, choose), button("Download", () => download(bytes, znode.path)), editButton),
    h("pre.data", { class: format, tabindex: 0, role: "region", "aria-label": "Data" }, content),
    format === "hex" && bytes.length > HEX_BYTES_MAX && h("p.notice", null, `This is the first ${size(HEX_BYTES_MAX)}. Download the data to see all of it.`));
}

function statCard({ stat, kind, ttlMs, client }) {
  const code = (text) => h("span.code", null, text);
  const owner = kind === "ephemeral" ? h("a.code", { href: link("session", { id: stat.ephemeralOwner }) }, stat.ephemeralOwner) : null;
  return card("Stat", null, facts([
    ["Type", kind], ["Created", dateTime(stat.ctime)], ["Modified", dateTime(stat.mtime)],
    ["Data version", count(stat.version)], ["Children version", count(stat.cversion)], ["ACL version", count(stat.aversion)],
    ["Created in (czxid)", code(stat.czxid)], ["Modified in (mzxid)", code(stat.mzxid)], ["Children changed in (pzxid)", code(stat.pzxid)],
    ["Children", count(stat.numChildren)], ["Owner", owner], ["Owner's client", client], ["Time to live", duration(ttlMs)],
  ]));
}

const aclCard = (znode, editButton) =>
  card("ACL", editButton, table("ACL", [
    { title: "Scheme", cell: (entry) => entry.scheme },
    { title: "Id", cell: (entry) => h("span.code.wrap", null, entry.id) },
    { title: "Permissions", cell: (entry) => h("span.permissions", null, permissionNames(entry.perms)) },
  ], znode.acl));

function quotaCell({ used, soft, hard }, format) {
  const limit = hard ?? soft;
  if (limit == null) return h("div.usage", null, h("span", null, format(used)), h("small", null, "no limit"));
  const [isFull, isOver] = [hard != null && used >= hard, soft != null && used > soft];
  const kind = hard == null ? "soft limit" : "hard limit";
  const note = isFull ? "hard limit reached" : isOver ? "soft limit exceeded" : kind;
  const level = isFull ? "critical" : isOver && "degraded";
  return h("div.usage", null, h("span", null, `${format(used)} of ${format(limit)}`), h("small", { class: level }, note), meter(used / Math.max(1, limit), level));
}

/** All quotas. The card is hidden while the user can see none. */
function quotasCard() {
  const list = pagedList({
    label: "Filter quotas",
    async load(wanted) {
      const page = await api("quotas", wanted);
      element.hidden = page.total === 0 && !wanted.filter;
      return page;
    },
    render: (rows) => table("Quotas", [
      { title: "Path", cell: (row) => pathLink(row.path) },
      { title: "Znodes", cell: (row) => quotaCell(row.count, count) },
      { title: "Data", cell: (row) => quotaCell(row.bytes, size) },
    ], rows),
  });
  const element = h("div.stack", { hidden: true }, card("Quotas", list.filter, list.element),
    h("p.footnote", null, "A soft limit only logs a warning. A hard limit rejects writes if enforceQuota is set."));
  return { ...list, element };
}

function treeView() {
  let [path, listed, format, user, znode, failure] = ["/", null, null, null, null, null];
  const [crumbs, account, details, listTitle] = [h("nav.crumbs.code", { "aria-label": "Path" }), h("div.actions"), h("div.stack"), h("span")];
  const children = pagedList({
    label: "Filter by name",
    load: (page) => api("children", { ...page, path: listed }),
    render: (rows) => childList(listed, path, rows),
    nothing: "There are no children.",
    showError: (error) => empty(error.code === "NOAUTH" ? "The ACL does not let you list the children." : "There is nothing to list."),
  });
  const target = h("input.code", { name: "path", placeholder: "Go to /path", "aria-label": "Go to path", spellcheck: "false", autocapitalize: "none" });
  const goTo = h("form", { onsubmit: (event) => (event.preventDefault(), typedPath(target).then(show), (target.value = "")) }, target);
  const quotas = quotasCard();
  const sidebar = card(listTitle, children.filter, children.element);
  const element = h("div.stack", null, h("div.heading", null, crumbs, h("div.actions", null, goTo, h("a", { href: link("search") }, "Find by name"), account)), h("div.browser", null, sidebar, details), quotas.element);

  const { reload, refresh } = loader(async () => {
    user = await identity();
    const loaded = await api("znode", { path });
    return { ...loaded, client: loaded.kind === "ephemeral" ? await api("owner", { id: loaded.stat.ephemeralOwner }).then(whereIs, (error) => error.message) : null };
  }, (loaded, error) => {
    const isUnchanged = loaded && JSON.stringify(loaded) === JSON.stringify(znode);
    const isNew = !znode && !failure;
    [znode, failure] = [loaded, error];
    const parent = znode?.stat.numChildren || path === "/" ? path : parentPath(path);
    sidebar.hidden = Boolean(error) && !["NOAUTH", "NONODE"].includes(error.code);
    if (!sidebar.hidden && (isNew || parent !== listed)) {
      if (parent !== listed) [listed, children.filter.value] = [parent, ""];
      children.restart(parent === path ? null : path);
    } else if (!sidebar.hidden && !isUnchanged) children.reload();
    if (sidebar.hidden) quotas.element.hidden = true;
    else if (!isUnchanged) quotas.reload();
    renderAccount();
    if (!isUnchanged) render();
  });

  function show(wanted) {
    if (wanted === path) reload();
    else location.hash = link("tree", { path: wanted });
  }

  /** Reloads everything, because another identity may see other things. */
  function identityChanged() {
    znode = null;
    reload();
  }

  const logIn = (kind) => user?.schemes.length > 0 && button("Log in", () => loginDialog(user.schemes, identityChanged), kind);

  function renderAccount() {
    patch(account,
      h("span.identities", null, h("span.unseen", null, "Your identities: "), user?.identities.map(({ scheme, name }) => h("span.tag.code", null, name ? `${scheme}:${name}` : scheme))),
      accountButton(user, identityChanged));
  }

  function render() {
    patch(listTitle, "In ", h("span.code", null, listed));
    const shown = znode ?? { path };
    const action = (label, isAllowed, dialog, kind) => user?.mayWrite && isAllowed && button(label, () => dialog(shown, show), kind);
    if (failure) {
      const needsLogin = ["NOAUTH", "LOGIN_REQUIRED"].includes(failure.code);
      const message = { NOAUTH: "The ACL does not let you see this znode.", NONODE: "This znode does not exist." }[failure.code] ?? failure.message;
      return patch(details, h("section.card", null, h("div.empty", { role: "status" }, failure.code !== "NONODE" && icon("lock"), h("p", null, message),
        // The parent's ACL decides about a deletion.
        h("div.actions", null, needsLogin && logIn("primary"), action("Delete", failure.code === "NOAUTH" && path !== "/", subtreeDialog, "caution")))));
    }
    patch(details,
      h("div.heading", null, h("h2.code.wrap", null, path.split("/").at(-1) || "/"), h("div.actions", null,
        !user.mayWrite && h("span.muted", { title: "Set admin.console.write=true to enable editing." }, "Editing is off"),
        action("Create child", znode.may.create && znode.kind !== "ephemeral", createDialog),
        action("Delete", path !== "/", znode.stat.numChildren ? subtreeDialog : deleteDialog, "caution"))),
      dataCard(znode, format, (chosen) => ((format = chosen), znode && render()), action("Edit data", znode.may.write && znode.may.read, dataDialog)),
      statCard(znode), aclCard(znode, action("Edit ACL", znode.may.admin, aclDialog)));
  }

  function open(parameters) {
    [path, format, znode, failure] = [parameters.get("path") || "/", null, null, null];
    patch(details, h("section.card", null, h("div.empty", { role: "status" }, "Loading…")));
    patch(crumbs, breadcrumbs(path));
    reload();
  }
  return { element, open, update: () => (refresh(), sidebar.hidden || [children, quotas].forEach((list) => list.refresh())) };
}

/** A search is costly, so its result is not refreshed. */
function searchView() {
  const top = h("input.code", { value: "/", "aria-label": "Search below", spellcheck: "false", autocapitalize: "none", onchange: () => list.restart() });
  const list = pagedList({
    label: "Part of the name, or a path",
    load: async (page) => (page.filter.trim() ? api("search", { ...page, path: await typedPath(top) }) : { total: 0, offset: 0 }),
    render: (rows) => table("Znodes", [{ title: "Path", cell: (row) => pathLink(row.path) }], rows),
    nothing: "Type a part of a znode's name, or paste a path.",
    partial: "The search has stopped early. Type more of the name, or search below a deeper path.",
  });
  const element = h("div.stack", null, card("Find by name", h("div.actions", null, list.filter, "below", top), list.element));
  return { element, open: () => (list.reload(), list.filter.focus()), update() {} };
}
