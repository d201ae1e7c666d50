
// Line charts of the history. The legend shows the values at the cursor, which follows the pointer or the arrow keys.

const CHART = { height: 190, left: 54, right: 10, top: 10, bottom: 24 };

/** A scale from 0 to a round number. */
function linearScale(values) {
  const top = Math.max(3, ...values) / 3;
  const power = 10 ** Math.floor(Math.log10(top));
  const step = [1, 2, 3, 4, 5, 10].find((factor) => factor * power >= top) * power;
  return { ticks: [0, 1, 2, 3].map((index) => index * step), share: (value) => value / (3 * step) };
}

/** A scale of powers of ten, because reads and writes differ by orders of magnitude. */
function logScale(values) {
  const logs = values.length ? values.map((value) => Math.log10(Math.max(1, value))) : [2];
  const low = Math.floor(Math.min(...logs));
  const span = Math.max(2, Math.ceil(Math.max(...logs)) - low);
  const ticks = Array.from({ length: span + 1 }, (_, index) => 10 ** (low + index));
  return { ticks, share: (value) => (Math.log10(Math.max(1, value)) - low) / span };
}

/** The runs of consecutive points that have a value, as lists of coordinates. */
function runs(points, value, x, y) {
  const all = [[]];
  for (const point of points) {
    if (value(point) == null) all.push([]);
    else all.at(-1).push([x(point.at), y(value(point))]);
  }
  return all.filter((run) => run.length);
}

/** Returns an element, and a function that draws lines into it. Each line has a `name`, a `color` and a `value` function. */
function chart(label, { format, isLog = false, isFilled = false }) {
  const plot = svg("svg", { height: CHART.height, "aria-hidden": "true" });
  const legend = h("div.legend");
  const element = h("div.chart", { role: "group", tabindex: 0, "aria-label": `${label}. The arrow keys move through time.` }, plot, legend);
  let [lines, cursor, x] = [[], null, null];
  const points = () => model.points[model.range];

  function draw(newLines = lines) {
    lines = newLines;
    const width = element.clientWidth;
    if (!model.state || !width) return;
    const [{ at: end, wall }, span, floor] = [model.state, RANGE_MS[model.range], CHART.height - CHART.bottom];
    const values = lines.flatMap((line) => points().map(line.value)).filter((value) => value != null);
    const scale = (isLog ? logScale : linearScale)(values);
    const y = (value) => (floor - scale.share(value) * (floor - CHART.top)).toFixed(1);
    x = (at) => (CHART.left + (1 - (end - at) / span) * (width - CHART.left - CHART.right)).toFixed(1);
    const shown = points().find((point) => point.at === cursor);
    const step = { live: 15_000, minutes: 60_000, hour: 600_000 }[model.range] * (width < 420 ? 2 : 1);
    const times = Array.from({ length: 7 }, (_, index) => (wall % step) + index * step).filter((age) => age < span && age > span / 20);
    const trace = (run) => `M${run.join("L")}h0`;
    const area = (run) => `${trace(run)}V${floor}H${run[0][0]}z`;
    patch(plot,
      svg("g", null, scale.ticks.map((tick) => [
        svg("line", { x1: CHART.left, x2: width - CHART.right, y1: y(tick), y2: y(tick) }),
        svg("text", { x: CHART.left - 8, y: y(tick), dy: 4, "text-anchor": "end" }, format(tick))])),
      svg("g", null, times.map((age) =>
        svg("text", { x: x(end - age), y: CHART.height - 6, "text-anchor": "middle" }, clock(wall - age).slice(0, step < 60_000 ? 8 : 5)))),
      svg("g", null, points().filter((point) => point.slowSyncs).map((point) =>
        svg("line", { class: "slow", x1: x(point.at), x2: x(point.at), y1: CHART.top, y2: floor }))),
      // Draw the lines in reverse order, so that the first line ends up on top.
      lines.toReversed().map((line) => {
        const parts = runs(points(), line.value, x, y);
        return svg("g", { class: `color-${line.color}${line.isFaint ? " faint" : ""}` },
          isFilled && svg("path", { class: "area", d: parts.map(area).join("") }),
          svg("path", { class: "line", d: parts.map(trace).join("") }),
          svg("path", { class: "dots", d: parts.filter((run) => run.length === 1).map(trace).join("") }));
      }),
      shown && svg("line", { class: "cursor", x1: x(shown.at), x2: x(shown.at), y1: CHART.top, y2: floor }));
    const point = shown ?? points().at(-1);
    // A screen reader announces the legend only while the user moves the cursor.
    legend.setAttribute("aria-live", shown ? "polite" : "off");
    patch(legend, lines.map((line) =>
      h("span", null, h("i", { class: `color-${line.color}${line.isFaint ? " faint" : ""}` }), line.name, " ",
        h("b", null, (point && format(line.value(point))) ?? "–"))),
      h("time", null, shown ? clock(wall - (end - shown.at)) : "now"));
  }

  function moveTo(point) {
    cursor = point?.at ?? null;
    draw();
  }
  element.onpointermove = (event) => {
    const distance = (point) => Math.abs(x(point.at) - (event.clientX - plot.getBoundingClientRect().left));
    moveTo(x && points().reduce((best, point) => (best && distance(best) < distance(point) ? best : point), null));
  };
  element.onpointerleave = element.onblur = () => moveTo(null);
  element.onkeydown = (event) => {
    const [index, last] = [points().findIndex((point) => point.at === cursor), points().length - 1];
    const target = { ArrowLeft: index < 0 ? last : Math.max(0, index - 1), ArrowRight: index < 0 ? last : index + 1, Home: 0, End: last }[event.key];
    if (target == null) return;
    event.preventDefault();
    moveTo(points()[target]);
  };
  new ResizeObserver(() => requestAnimationFrame(() => draw())).observe(element);
  return { element, draw };
}

/** The switch between the ranges of all charts. */
const rangeChoice = (redraw) =>
  choice("Time range", [["live", "1 min"], ["minutes", "5 min"], ["hour", "1 hour"]], model.range, async (range) => {
    model.range = range;
    await poll();
    redraw();
  });
