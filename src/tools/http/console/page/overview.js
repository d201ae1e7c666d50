
// The overview: the members, the key figures, the load and the recent events.

/** The label and the level of each role. */
const ROLES = {
  standalone: ["Standalone", "healthy"],
  leader: ["Leader", "healthy"],
  follower: ["Follower", "healthy"],
  observer: ["Observer", "healthy"],
  syncing: ["Catching up", "degraded"],
  looking: ["Looking for a leader", "degraded"],
  "read-only": ["Read-only", "degraded"],
  disconnected: ["Disconnected", "degraded"],
  unresponsive: ["Not responding", "critical"],
  down: ["Down", "critical"],
  unknown: ["Unknown", "uncertain"],
};

const memberName = (member) => (model.state.server.isStandalone ? "Server" : `Server ${member.id}`);

function memberCard(member) {
  const { report } = member;
  const [role, level] = report.trust === "diverged" ? ["Diverged", "critical"] : ROLES[report.role];
  const { disk } = report;
  // If the report has no epoch, use the epoch of its last transaction.
  const epoch = model.state.server.isStandalone ? null : report.epoch ?? (report.zxid && Number(BigInt(report.zxid) >> 32n));
  const lag = member.lag == null ? null : member.lag ? plural(member.lag, "write") : "none";
  const reason = report.reason && `${report.reason[0].toUpperCase()}${report.reason.slice(1)}.`;
  // Show the version only if the members differ, as during a migration or an upgrade.
  const versions = new Set(model.state.members.map((other) => other.report.version).filter(Boolean));
  const note = [versions.size > 1 && report.version && `${report.version}.`, member.source, reason].filter(Boolean).join(" ");
  const pairs = [
    ["Last zxid", report.zxid && h("span.code", null, report.zxid)],
    report.role === "leader" ? ["Learners", count(report.learners?.length)] : ["Lag", lag],
    ["Epoch", count(epoch)],
    ["Trust", report.trust],
    ["Elections", count(report.elections)],
    ["Connections", count(report.connections)],
    ["Uptime", duration(report.uptimeMs)],
    ["I/O backend", report.io],
  ];
  return h("li.member", { class: `${level} ${report.role}`, "data-member": member.id },
    h("header", null,
      h("h3", null, memberName(member)),
      h("span.badge", { class: report.role === "leader" ? "leader" : level }, role)),
    h("p.where", null, h("span.code", null, member.host),
      member.isSelf && h("span.tag", null, "this server"),
      !member.isVoter && !model.state.server.isStandalone && report.role !== "observer" && h("span.tag", null, "no vote"),
      member.console && h("a", { href: member.console, "aria-label": `Console of server ${member.id}` }, "console", icon("external"))),
    facts(pairs),
    disk && h("div.disk", null,
      h("span", null, report.isDiskSlow ? "Disk, recently slow" : "Disk"), h("span", null, `${size(disk.free)} free of ${size(disk.total)}`),
      meter(1 - disk.free / disk.total, (report.isDiskSlow || report.isDiskLow) && "degraded")),
    note !== "" && h("p.source", null, note));
}

function keyFigures() {
  const { server } = model.state;
  const figure = (name, value, note, view) =>
    h("a.figure", { href: link(view) }, h("span", null, name), h("b", null, value), h("small", null, note));
  const point = model.points[model.range].at(-1);
  const rate = point && rateOf(point, point.kinds.read) + rateOf(point, point.kinds.write);
  return [
    figure("Requests per second", compact(rate) ?? "–", `${count(server.outstanding)} in progress`, "requests"),
    figure("Connections", count(server.connections), "to this server", "sessions"),
    figure("Sessions", count(server.sessions), `${server.isStandalone ? "" : "ensemble-wide, "}${plural(server.ephemerals, "ephemeral")}`, "sessions"),
    figure("Watches", count(server.watches), "on this server", "watches"),
    figure("Znodes", count(server.znodes), `${size(server.dataBytes)} of data`, "tree"),
  ];
}

function eventList() {
  const { events, wall } = model.state;
  return h("ol.events", null, events.map((event) =>
    h("li", { class: event.kind }, h("span", null, event.text),
      h("time", { title: dateTime(event.wall) }, `${duration(wall - event.wall)} ago · ${clock(event.wall)}`))));
}

const KINDS = [["read", "Reads", 1], ["write", "Writes", 2]];

function overviewView() {
  const [members, note, figures, range, events] = [h("ul.members"), h("p.footnote"), h("div.figures"), h("div"), h("div")];
  const rates = chart("Requests per second", { format: compact, isFilled: true });
  const latencies = chart("Latency", { format: latency, isLog: true });
  const element = h("div.stack", null,
    h("h2.unseen", null, "Servers"), members, note,
    h("div.heading", null, h("h2", null, "Load on this server"), range), figures,
    h("div.columns", null, card("Requests per second", null, rates.element), card("Latency", null, latencies.element)),
    card("Recent events on this server", null, events));

  function update() {
    patch(members, model.state.members.map(memberCard));
    patch(note, model.state.members.some((member) => member.lag != null) &&
      "The servers report at different moments, so their zxids differ under load. That difference does not count as lag.");
    patch(figures, keyFigures());
    patch(range, rangeChoice(update));
    patch(events, eventList());
    rates.draw(KINDS.map(([kind, name, color]) => ({ name, color, value: (point) => rateOf(point, point.kinds[kind]) })));
    latencies.draw(KINDS.flatMap(([kind, name, color]) => [
      { name: `${name} p99`, color, value: (point) => point.kinds[kind]?.[P99] },
      { name: "p50", color, isFaint: true, value: (point) => point.kinds[kind]?.[P50] }]));
  }
  return { element, update };
}
