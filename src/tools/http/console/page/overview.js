
// The overview: the members, the key figures, the load and the recent events.

/** The label of each role. */
const ROLES = {
  standalone: "Standalone",
  leader: "Leader",
  follower: "Follower",
  observer: "Observer",
  syncing: "Catching up",
  looking: "Looking for a leader",
  "read-only": "Read-only",
  disconnected: "Disconnected",
  unresponsive: "Not responding",
  down: "Down",
  unknown: "Unknown",
};

const sentence = (clause) => `${clause[0].toUpperCase()}${clause.slice(1)}.`;

const memberName = (member) => (model.state.server.isStandalone ? "Server" : `Server ${member.id}`);

/** Whether the browser came by the address that the members use. Through a proxy or a published port, their links fail. */
function knowsMemberAddresses() {
  const { members, adminPort } = model.state;
  const plain = (host) => host.toLowerCase().replace(/^\[|\]$/g, "").replace(/^localhost$/, "127.0.0.1");
  return plain(location.hostname) === plain(members.find((member) => member.isSelf).host) && Number(location.port || (location.protocol === "https:" ? 443 : 80)) === adminPort;
}

const memberOf = (id) => model.state?.members.find((member) => member.id === String(id));

/** A link to a view in the console of another member, whose address must be known. */
const consoleLink = (member, view, ...content) => h("a", { href: member.console.replace("http:", location.protocol) + view }, content);

/** Names other members, and where to find their consoles. */
const consoleList = (members, view = "") => members.map((member, index) =>
  [index > 0 && ", or ", `server ${member.id} at `, member.console ? consoleLink(member, view, new URL(member.console).host) : member.host]);

function memberCard(member) {
  const { report, level } = member;
  const role = report.trust === "diverged" ? "Diverged" : ROLES[report.role];
  const { disk, scrub, memory_quota: quota } = report;
  // If the report has no epoch, use the epoch of its last transaction.
  const epoch = model.state.server.isStandalone ? null : report.epoch ?? (report.zxid && Number(BigInt(report.zxid) >> 32n));
  const lag = member.lag == null ? null : member.lag ? plural(member.lag, "write") : "none";
  const problems = [report.level === "unavailable" && report.reason, ...(report.warnings ?? [])].filter(Boolean).map(sentence);
  const note = [member.source, ...problems].filter(Boolean).join(" ");
  const lacksLeader = ["syncing", "looking", "read-only"].includes(report.role);
  const hasScrubProblem = scrub && report.warning_names.some((name) => ["scrub_late", "data_damaged"].includes(name));
  const pairs = [
    ["Last zxid", report.zxid && h("span.code", null, report.zxid)],
    report.role === "leader" ? ["Learners", count(report.learners?.length)] : ["Lag", lag],
    ["Epoch", lacksLeader ? count(epoch) : null],
    ["Trust", report.trust === "complete" ? null : report.trust],
    ["Elections", lacksLeader ? count(report.elections) : null],
    ["Connections", count(report.connections)],
    ["Uptime", duration(report.uptimeMs)],
    ["Version", report.version],
    ["I/O backend", report.io],
    ["Last scrub", hasScrubProblem ? (scrub.age_s == null ? "none yet" : `${duration(scrub.age_s * 1000)} ago`) : null],
    ["Repaired files", scrub?.repairs ? count(scrub.repairs) : null],
  ];
  return h("li.member", { class: `${level} ${report.role}`, "data-member": member.id },
    h("header", null,
      h("h3", null, memberName(member)),
      h("span.badge", { class: report.role === "leader" && level !== "critical" ? "leader" : level }, role)),
    h("p.where", null, h("span.code", null, member.host),
      member.isSelf && h("span.tag", null, "this server"),
      !member.isVoter && !model.state.server.isStandalone && report.role !== "observer" && h("span.tag", null, "no vote"),
      member.console && knowsMemberAddresses() && consoleLink(member, "", "console", h("span.unseen", null, ` of server ${member.id}`), icon("external"))),
    facts(pairs),
    disk && h("div.disk", null,
      h("span", null, "Disk"), h("span", null, `${size(disk.free)} free of ${size(disk.total)}`),
      meter(1 - disk.free / disk.total, [report.state, ...report.warning_names].some((name) => name.startsWith("disk_")) && level)),
    quota && h("div.memory", null,
      h("span", null, "Memory quota"), h("span", null, `${size(quota.used)} of ${size(quota.total)}`),
      meter(Math.min(quota.used / quota.total, 1), quota.used >= quota.total && level)),
    note !== "" && h("p.source", null, note));
}

/** The limits on clients. The reports of the other members name no client. */
function limitNotice() {
  const { limits, members, server } = model.state;
  const rates = ({ requests, bytes }) => [requests && `${count(requests)} requests/s`, bytes && `${size(bytes)}/s`].filter(Boolean).join(" and ");
  const limiting = members.filter((member) => member.report.limits?.length).map((member) => member.id);
  return limiting.length > 0 && [
    limits.map((limit) => h("p", null, limit.client ? h("span.code", null, limit.client) : "A client", ` is limited to ${rates(limit)}.`)),
    h("p", null, !server.isStandalone && `Servers with limits on clients: ${limiting.join(", ")}. `, h("a", { href: link("top") }, "Show the limits")),
  ];
}

/** This server's view of the archive. */
function backupFacts() {
  const { backup } = model.state.members.find((member) => member.isSelf).report;
  if (!backup) return empty("Archiving is off. Set zoo.backup.store to be able to restore any second.");
  const hasSpan = backup.restorable_from_ms != null;
  return [
    facts([
      ["Lag", duration(backup.lag_ms)],
      ["Restorable from", hasSpan ? dateTime(backup.restorable_from_ms) : "unknown"],
      ["Restorable to", hasSpan ? dateTime(backup.restorable_to_ms) : null],
      ["Newest snapshot", backup.snapshot_age_s == null ? null : `${duration(backup.snapshot_age_s * 1000)} ago`],
      ["Log held back", size(backup.held_bytes)],
      ["Gaps", hasSpan || backup.gaps > 0 ? count(backup.gaps) : null],
    ]),
    backup.error != null && h("p.problem.failure", null, `The last attempt failed: ${backup.error}`),
  ];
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
    figure("Znodes", count(server.znodes), `${size(server.dataBytes)} with paths`, "tree"),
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
  const limits = h("div.notice.wrap");
  const backup = card("Backup", null, h("div.backup"));
  const rates = chart("Requests per second", { format: compact, isFilled: true });
  const latencies = chart("Latency", { format: latency, isLog: true });
  const element = h("div.stack", null,
    limits, h("h2.unseen", null, "Servers"), members, note,
    h("div.heading", null, h("h2", null, "Load on this server"), range), figures,
    h("div.columns", null, card("Requests per second", null, rates.element), card("Latency", null, latencies.element)),
    backup, card("Recent events on this server", null, events));

  function update() {
    patch(limits, limitNotice());
    patch(members, model.state.members.map(memberCard));
    patch(note, model.state.members.some((member) => member.lag != null) &&
      "The servers report at different moments, so their zxids differ under load. That difference does not count as lag.");
    patch(figures, keyFigures());
    patch(backup.querySelector(".backup"), backupFacts());
    patch(range, rangeChoice(update));
    patch(events, eventList());
    rates.draw(KINDS.map(([kind, name, color]) => ({ name, color, value: (point) => rateOf(point, point.kinds[kind]) })));
    latencies.draw(KINDS.flatMap(([kind, name, color]) => [
      { name: `${name} p99`, color, value: (point) => point.kinds[kind]?.[P99] },
      { name: "p50", color, isFaint: true, value: (point) => point.kinds[kind]?.[P50] }]));
  }
  return { element, update };
}
