
// Request rates and latencies, by operation and by stage.

const STAGES = {
  decode: "Parse; answer a read",
  queue: "Wait for the next batch",
  log_write: "Write the log",
  sync: "Make the log durable",
  quorum: "Wait for a quorum",
  publish: "Hand over the result",
  answer: "Send the response",
};

/** The chart of rates shows this many operations, one per color. */
const OPERATIONS_SHOWN = 5;

/**
 * One row for each series in `group`. The percentiles of several points cannot be combined exactly. So a row shows the
 * median of each percentile over all points, and the highest maximum.
 */
function summaries(group) {
  const points = model.points[model.range];
  const totalMs = points.reduce((sum, point) => sum + point.ms, 0);
  return [...new Set(points.flatMap((point) => Object.keys(point[group])))].map((name) => {
    const all = points.map((point) => point[group][name]).filter(Boolean);
    const sorted = (position) => all.map((series) => series[position]).sort((one, other) => one - other);
    const median = (position) => sorted(position)[all.length >> 1];
    const rate = (all.reduce((sum, series) => sum + series[COUNT], 0) * 1000) / totalMs;
    return { group, name, rate, p50: median(P50), p99: median(P99), max: sorted(MAX).at(-1) };
  });
}

function requestsView() {
  let chosen = null;
  const [range, operations, stages, title, slow] = [h("div"), h("div"), h("div"), h("span"), h("div")];
  const rates = chart("Requests per second by operation", { format: compact });
  const latencies = chart("Latency of the selected operation or stage", { format: latency, isLog: true });
  const element = h("div.stack", null,
    h("div.heading", null, h("h2", null, "Requests on this server"), range), slow,
    h("div.columns", null, card("Requests per second", null, rates.element), card(title, null, latencies.element)),
    h("div.columns", null, card("By operation", null, operations), card("By stage", null, stages)),
    h("p.footnote", null, "Select a row to chart it. The tables show p50 and p99 of a typical interval, and the maximum of the " +
      "whole range. In an ensemble, quorum overlaps log_write and sync."));

  function summaryTable(label, rows, shown) {
    const select = (row) => h("button.select", {
      type: "button",
      "aria-pressed": String(row.group === shown?.group && row.name === shown.name),
      onclick: () => {
        chosen = row;
        update();
        latencies.element.scrollIntoView({ block: "nearest" });
      },
    }, h("span.code", null, row.name), row.group === "stages" && h("small", null, STAGES[row.name]));
    const columns = [
      { title: label, cell: select },
      { title: "Per second", isNumber: true, cell: (row) => (row.rate < 0.01 ? "< 0.01" : compact(row.rate)) },
      ...["p50", "p99", "max"].map((name) => ({ title: name, isNumber: true, cell: (row) => latency(row[name]) })),
    ];
    return rows.length ? table(label, columns, rows) : empty("There were no requests in this range.");
  }

  function update() {
    const busiest = summaries("operations").sort((one, other) => other.rate - one.rate);
    const order = Object.keys(STAGES);
    const shown = chosen ?? busiest[0];
    const slowSyncs = model.points[model.range].reduce((sum, point) => sum + point.slowSyncs, 0);
    patch(range, rangeChoice(update));
    patch(slow, slowSyncs > 0 && h("p.notice", null,
      `${plural(slowSyncs, "log sync")} exceeded fsync.warningthresholdms in this range. Dashed lines mark the times.`));
    patch(operations, summaryTable("Operation", busiest, shown));
    patch(stages, summaryTable("Stage", summaries("stages").sort((one, other) => order.indexOf(one.name) - order.indexOf(other.name)), shown));
    patch(title, shown ? `Latency of ${shown.group === "stages" ? "the stage " : ""}${shown.name}` : "Latency");
    // Assign the colors in the order of the names, so that two lines do not swap colors when their rates cross.
    rates.draw(busiest.slice(0, OPERATIONS_SHOWN).map((row) => row.name).sort().map((name, index) =>
      ({ name, color: index + 1, value: (point) => rateOf(point, point.operations[name]) })));
    latencies.draw([["p50", P50, 3], ["p99", P99, 1], ["p99.9", P999, 2], ["max", MAX, 0]].map(([name, position, color]) =>
      ({ name, color, isFaint: position === MAX, value: (point) => shown && point[shown.group][shown.name]?.[position] })));
  }
  return { element, update };
}
