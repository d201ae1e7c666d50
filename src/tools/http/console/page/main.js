
// The frame of the page: the verdict, the navigation and the polling loop.

const POLL_PERIOD_MS = 1000;

/** A view has an `element`. Its `open(parameters)` runs on each visit, and its `update()` after each poll. */
const VIEWS = new Map([
  ["overview", { title: "Overview", build: overviewView }],
  ["requests", { title: "Requests", build: requestsView }],
  ["top", { title: "Top", build: topView }],
  ["sessions", { title: "Sessions", build: sessionsView }],
  ["session", { parent: "sessions", build: sessionView }],
  ["watches", { title: "Watches", build: watchesView }],
  ["tree", { title: "Tree", build: treeView }],
  ["search", { parent: "tree", build: searchView }],
]);

const ICON_COLORS = { healthy: "#1a9560", uncertain: "#5b7bd5", degraded: "#e09a12", critical: "#dc3d43", offline: "#888" };

let current = null;

/** The server's verdict, or the page's own if the server does not answer. */
function currentVerdict() {
  const { state, failure } = model;
  if (!failure) return state.verdict;
  const isStarting = failure.code === "STARTING";
  const others = state?.members.filter((member) => !member.isSelf) ?? [];
  const advice = [
    failure.code === "OFFLINE" ? "Check that the server is running, and your own network." : "Check the server's log.",
    others.length > 0 && ["The ensemble may still be serving. Open the console of ", consoleList(others), "."],
  ];
  return {
    // A server that gives a reason is known to accept no writes. Without contact, the browser's network may be at fault.
    level: failure.code === "OFFLINE" ? "offline" : "critical",
    title: { STARTING: "Starting", STOPPING: "Stopping", UNRESPONSIVE: "Not responding" }[failure.code] ?? "No contact",
    headline: failure.message,
    detail: `${state ? `The figures below are from ${clock(state.wall)}. ` : ""}The page keeps trying.`,
    advice: isStarting ? [] : advice.filter(Boolean),
  };
}

function renderVerdict() {
  const { level, title, headline, detail, advice } = currentVerdict();
  const isBrief = current.name !== "overview";
  byId("verdict").className = `verdict ${level}${isBrief ? " brief" : ""}`;
  patch(byId("verdict"), h("span.mark", null, icon(level)), h("div", null,
    h("h1", null, h("strong", null, `${title}.`), " ", headline),
    isBrief ? advice.length > 0 && h("a", { href: link("overview") }, "What to do") : h("p", null, withCode(detail)),
    !isBrief && advice.length > 0 && h("div.advice", null, h("h2", null, "What to do"), h("ul", null, advice.map((text) => h("li", null, withCode(text)))))));
  patch(byId("announcer"), `${title}. ${headline}`);
  document.title = `${title} · zoo-server`;
  const dot = `<svg xmlns="${SVG}" viewBox="0 0 2 2"><circle cx="1" cy="1" r=".8" fill="${ICON_COLORS[level]}"/></svg>`;
  const href = `data:image/svg+xml,${encodeURIComponent(dot)}`;
  if (byId("icon").href !== href) byId("icon").href = href;
}

function render() {
  const { state, failure, isPaused } = model;
  const own = state?.members.find((member) => member.isSelf);
  patch(byId("whoami"), own && (state.server.isStandalone ? own.host : `server ${own.id}`));
  byId("whoami").title = own?.report.version ?? "";
  byId("live").className = isPaused || failure ? "stopped" : "";
  patch(byId("live"), isPaused ? "Paused" : failure ? "Offline" : "Live");
  byId("pause").setAttribute("aria-pressed", String(isPaused));
  patch(byId("pause"), icon(isPaused ? "play" : "pause"));
  byId("view").classList.toggle("stale", Boolean(failure));
  byId("view").hidden = !state;
  if (state || failure) renderVerdict();
  if (state) current.view.update();
}

function route() {
  const [wanted, query] = location.hash.slice(1).split("?");
  const name = VIEWS.has(wanted) ? wanted : "overview";
  const entry = VIEWS.get(name);
  closeDialogs();
  // A view that was left under another login may have names that this one must not see.
  const token = sessionStorage.getItem(TOKEN);
  if (current) VIEWS.get(current.name).token = token;
  if (!entry.view || entry.token !== token) entry.view = entry.build();
  if (current?.name !== name) {
    byId("view").replaceChildren(entry.view.element);
    // If the focused link was removed with the old view, move the keyboard focus to the new view.
    if (current && document.activeElement === document.body) byId("main").focus();
  }
  current = { name, view: entry.view };
  patch(byId("nav"), [...VIEWS].filter(([, { title }]) => title).map(([other, { title }]) =>
    h("a", { href: link(other), "aria-current": other === (entry.parent ?? name) && "page" }, title)));
  entry.view.open?.(new URLSearchParams(query));
  render();
}

/** A hidden or paused page sends no requests, so the server takes fewer samples and does not probe other members. */
async function keepPolling() {
  for (;;) {
    const next = new Promise((resolve) => setTimeout(resolve, POLL_PERIOD_MS));
    if (!model.isPaused && !document.hidden) await poll().then(render).catch(reportError);
    await next;
  }
}

function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const theme = (localStorage.getItem("theme") ?? system) === "dark" ? "light" : "dark";
  if (theme === system) localStorage.removeItem("theme");
  else localStorage.setItem("theme", theme);
  applyTheme();
}

function applyTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem("theme") ?? "";
}

byId("theme").append(icon("theme"));
byId("theme").onclick = switchTheme;
byId("skip").onclick = () => byId("main").focus();
byId("pause").onclick = () => {
  model.isPaused = !model.isPaused;
  render();
};
addEventListener("hashchange", route);
addEventListener("keydown", (event) => {
  const filter = byId("view").querySelector(".filter");
  if (event.key !== "/" || !filter || event.target.closest("input, textarea, dialog")) return;
  event.preventDefault();
  filter.focus();
});
applyTheme();
route();
keepPolling();
