"use strict";
(() => {
  const { runs, servers, pairs } = JSON.parse(document.getElementById("data").textContent);
  const DASHES = ["", "7 4", "2 4", "10 4 2 4"];
  const COLOURS = 8;
  const shown = runs.map((run) => run.featured);
  const settings = { scale: "log", moment: "p99", percentile: "p99" };

  const featured = runs.map((_, i) => i).filter((i) => runs[i].featured);
  // A server has one colour, and its runs differ in their dashes.
  const serverColour = (server) => `var(--c${server % COLOURS})`;
  const colour = (i) => serverColour(runs[i].server);
  const dash = (i) => DASHES[featured.filter((other) => other < i && runs[other].server === runs[i].server).length % DASHES.length];
  const grouped = (n) => Math.round(n).toString().replace(/\B(?=(\d{3})+(?!\d))/g, ",");
  const short = (n) => {
    for (const [size, unit] of [[1e9, "G"], [1e6, "M"], [1e3, "k"]]) {
      if (n >= size) return +(n / size).toPrecision(3) + unit;
    }
    return String(+n.toPrecision(3));
  };
  const time = (us) => {
    if (us >= 1e6) return +(us / 1e6).toPrecision(3) + " s";
    if (us >= 1e3) return +(us / 1e3).toPrecision(3) + " ms";
    return +us.toPrecision(3) + " µs";
  };

  // Everything from the data goes into the page as text, never as markup.
  const el = (name, attributes = {}, ...children) => {
    const node = document.createElement(name);
    for (const [key, value] of Object.entries(attributes)) {
      if (key === "style") node.style.cssText = value; else node.setAttribute(key, value);
    }
    node.append(...children);
    return node;
  };
  // Take the SVG namespace from a parsed element, so that the page contains no URL.
  const example = document.createElement("template");
  example.innerHTML = "<svg></svg>";
  const NAMESPACE = example.content.firstChild.namespaceURI;
  const svg = (name, attributes = {}, ...children) => {
    const node = document.createElementNS(NAMESPACE, name);
    for (const [key, value] of Object.entries(attributes)) node.setAttribute(key, value);
    node.append(...children);
    return node;
  };
  const serverSwatch = (server) => el("span", { class: "swatch", style: `background:${serverColour(server)}` });
  const swatch = (i) => serverSwatch(runs[i].server);
  const row = (cell, ...cells) => el("tr", {}, ...cells.map((content) =>
    content instanceof Node ? content : el(cell, {}, String(content))));

  // The rates of one round and load make a curve.
  const curves = [...Map.groupBy(runs.filter((run) => run.options.rate), (run) => run.curve).values()];
  const sweeps = curves.filter((steps) => steps.length > 1).map((steps) => ({ run: runs.indexOf(steps[0]), steps }));
  const hasRounds = runs.some((run) => run.round);
  const hasWorkloads = runs.some((run) => run.workload !== runs[0].workload);
  for (const run of runs.filter((run) => servers.length > 1 && run.name === run.workload)) {
    run.name = servers[run.server] + (hasWorkloads ? `: ${run.name}` : "");
  }
  for (const sweep of sweeps) sweep.name = sweep.steps[0].name + (hasRounds ? `, round ${sweep.steps[0].round + 1}` : "");
  for (const step of sweeps.flatMap(({ steps }) => steps)) step.name += ` at ${short(step.options.rate)}/s`;

  // ---- tables
  const faults = (run) => Object.values(run.errors).reduce((sum, n) => sum + n, 0) + run.wrong;
  const isGood = (run) => run.operations > 0 && !faults(run) && run.sustained !== false;
  const load = (run) => `${run.options.connections} × ${run.options.outstanding}`;

  function pairsTables() {
    pairs.forEach((rows, index) => {
      if (!rows.length) return;
      const server = (number) => el("th", {}, serverSwatch(number), servers[number]);
      const gain = ({ text, factor }) => el("td", { class: factor > 1.05 ? "better" : factor && factor < 1 / 1.05 ? "worse" : "" }, text);
      const used = (cells) => cells.filter((_, column) => rows.some((pair) => pair.gains[column].text !== "-"));
      const table = el("table", {}, row("th", "load", server(0), server(index + 1), ...used(["throughput", "p50", "p99", "p99.9"]), "noise", "verdict"),
        ...rows.map((pair) => row("td", pair.load, ...pair.figures, ...used(pair.gains).map(gain), pair.noise, el("td", { class: "best" }, pair.verdict))));
      document.getElementById("pairs").append(el("div", { class: "wide" }, table));
      document.getElementById("comparison").hidden = false;
    });
  }

  function runsTable() {
    const table = document.getElementById("runs-table");
    const round = (text) => (hasRounds ? [text] : []);
    table.append(row("th", "run", ...round("round"), "workload", "values", "conn. × outst.", "rate", "per second", "p50", "p90", "p99", "p99.9",
      "p99.99", "max", "errors"));
    // Highlight the best value among runs of several servers that have the same load and the same rate.
    const best = (value, choose) => (i) => {
      const alike = runs.filter((run) => run.setting !== null && run.setting === runs[i].setting);
      const hasRival = alike.some((run) => run.server !== runs[i].server);
      return hasRival && isGood(runs[i]) && value(runs[i]) === choose(...alike.filter(isGood).map(value));
    };
    const bests = { per_second: (i) => !runs[i].options.rate && best((run) => run.per_second, Math.max)(i) };
    for (const key of ["p50", "p90", "p99", "p999", "p9999", "max"]) bests[key] = best((run) => run.latency_us[key], Math.min);
    runs.forEach((run, i) => {
      const figure = (key, text) => el("td", bests[key](i) ? { class: "best" } : {}, text);
      const bad = faults(run);
      const words = Object.entries(run.errors).map(([name, n]) => `${name}: ${grouped(n)}`);
      if (run.wrong) words.push(`wrong answers: ${grouped(run.wrong)}`);
      if (run.unsent) words.push(`never sent: ${grouped(run.unsent)}`);
      table.append(row("td",
        el("td", { class: "name", title: `${run.name} · ${run.servers.join(", ")}` }, swatch(i), run.name),
        ...round((run.round ?? 0) + 1), run.workload, run.options.values ?? "letters", load(run), run.options.rate ? short(run.options.rate) + "/s" : "closed loop",
        figure("per_second", grouped(run.per_second)),
        ...["p50", "p90", "p99", "p999", "p9999", "max"].map((key) => figure(key, run.operations ? time(run.latency_us[key]) : "–")),
        el("td", { class: isGood(run) && run.goal?.met !== false ? "" : "bad", title: words.join("\n") },
          bad ? grouped(bad) : run.sustained === false ? "not sustained" : run.goal?.met === false ? "goal missed" : "0")));
      // A search must overload the server, so its warnings say nothing.
      if (run.warnings?.length && (run.featured || !run.goal?.searched)) document.getElementById("warnings").append(el("li", {}, `${run.name}: ${run.warnings.join(" ")}`));
    });
  }

  function operationsTable() {
    if (!runs.some((run) => Object.keys(run.by_operation).length > 1)) return;
    const table = document.getElementById("operations-table");
    document.getElementById("operations").hidden = false;
    table.append(row("th", "run", "operation", "count", "mean", "p50", "p90", "p99", "p99.9", "p99.99", "max"));
    runs.forEach((run, i) => {
      if (!run.featured) return;
      for (const [name, fields] of Object.entries(run.by_operation)) {
        table.append(row("td", el("td", { class: "name" }, swatch(i), run.name), name, grouped(fields.operations),
          ...["mean", "p50", "p90", "p99", "p999", "p9999", "max"].map((key) => time(fields[key]))));
      }
    });
  }

  function stagesTable() {
    const table = document.getElementById("stages-table");
    runs.forEach((run, i) => {
      for (const [server, stages] of Object.entries(run.server_stages || {})) {
        // An older result has the totals from before the warm-up, and from after the run.
        for (const [stage, after] of Object.entries(stages.run ?? stages.after ?? {})) {
          if (typeof after !== "object" || !run.featured) continue;
          if (!table.hasChildNodes()) table.append(row("th", "run", "server", "stage", "samples", "mean"));
          const before = stages.before?.[stage] ?? { cnt: 0, avg: 0 };
          const count = after.cnt - before.cnt;
          const sum = after.avg * after.cnt - before.avg * before.cnt;
          table.append(row("td", el("td", { class: "name" }, swatch(i), run.name), server, stage, grouped(count),
            count > 0 ? time(sum / count) : "–"));
        }
      }
    });
    document.getElementById("stages").hidden = !table.hasChildNodes();
  }

  function environmentTable() {
    const table = document.getElementById("environment-table");
    table.append(row("th", "server", "process", "version", "machine"));
    for (const [server, name] of servers.entries()) {
      const run = runs.findIndex((one) => one.server === server);
      const { environment } = runs[run];
      if (!environment) continue;
      const add = (...cells) => table.append(row("td", el("td", { class: "name" }, swatch(run), name), ...cells));
      for (const { address, mode, version, machine } of environment.servers) {
        add(`${mode ?? "server"} ${address}`, version, machine ?? "unknown: add envi to 4lw.commands.whitelist");
      }
      add("load generator", environment.version, environment.machine);
    }
  }

  function sustainedRates() {
    document.getElementById("rates").hidden = !sweeps.length;
    for (const { run, name, steps } of sweeps) {
      const goal = steps[0].goal?.text;
      const rates = steps.filter((step) => (goal ? step.goal.met : step.sustained)).map((step) => step.options.rate);
      const highest = Math.max(...rates).toLocaleString("en-US");
      const verdicts = goal ? [`no rate meets ${goal}`, `the highest rate that meets ${goal} is ${highest} /s`]
        : ["no rate was sustained", `the highest sustained rate is ${highest} /s`];
      const verdict = verdicts[Math.sign(rates.length)];
      const advice = rates.length === steps.length ? " Try higher rates to find the limit." : "";
      document.getElementById("sustained").append(el("div", {}, swatch(run), `${name}: ${verdict}.${advice}`));
    }
  }

  function optionsTable() {
    const table = document.getElementById("options-table");
    const text = (value) => (value === null || value === undefined ? "–" : String(value));
    const about = {
      workload: (run) => run.workload, servers: (run) => run.servers.join(", "),
      started: (run) => new Date(run.started * 1000).toISOString().replace("T", " ").slice(0, 19) + " UTC",
      seconds: (run) => run.seconds.toFixed(2), operations: (run) => grouped(run.operations),
      "load generator CPU (cores)": (run) => (run.generator_cores || 0).toFixed(2),
      "load generator's send delay (p99, part of the latency)": (run) => run.lateness_us && time(run.lateness_us.p99),
    };
    const columns = featured.map((i) => runs[i]);
    table.append(row("th", "", ...featured.map((i) => el("th", {}, swatch(i), runs[i].name))));
    for (const [name, value] of Object.entries(about)) table.append(row("td", name, ...columns.map((run) => text(value(run)))));
    const names = [...new Set(columns.flatMap((run) => Object.keys(run.options)))].sort();
    for (const name of names) {
      const values = columns.map((run) => text(run.options[name]));
      const differs = values.some((value) => value !== values[0]);
      table.append(row("td", name, ...values.map((value) => el("td", differs ? { class: "differs" } : {}, value))));
    }
  }

  // ---- plots
  const WIDTH = 1100, HEIGHT = 340, LEFT = 70, RIGHT = 16, TOP = 10, BOTTOM = 44;

  // Round numbers that divide [0, most] into about `parts` intervals.
  function roundTicks(most, parts) {
    const raw = most / parts, size = 10 ** Math.floor(Math.log10(raw));
    const step = [1, 2, 5, 10].map((n) => n * size).find((n) => n >= raw);
    const ticks = [];
    for (let at = 0; at <= most * 1.0001; at += step) ticks.push(at);
    return ticks;
  }

  function logTicks(least, most) {
    const ticks = [];
    for (let power = Math.floor(Math.log10(least)); power <= Math.ceil(Math.log10(most)); power++) {
      for (const n of Math.log10(most / least) < 3 ? [1, 2, 5] : [1]) ticks.push(n * 10 ** power);
    }
    return ticks.filter((tick) => tick >= least * 0.999 && tick <= most * 1.001);
  }

  function linear(least, most) {
    return (value) => (value - least) / (most - least || 1);
  }
  function logarithmic(least, most) {
    const from = Math.log10(least), to = Math.log10(most);
    return (value) => (Math.log10(Math.max(value, least)) - from) / (to - from || 1);
  }

  // One plot: `series` are { run, points: [[x, y], ...] }; an axis maps values to 0..1 and lists its ticks.
  // A point of a sweep has its run as a third value.
  function plot(id, title, series, x, y, describe) {
    const figure = document.getElementById(id);
    const wide = WIDTH - LEFT - RIGHT, high = HEIGHT - TOP - BOTTOM;
    const px = (value) => LEFT + x.at(value) * wide, py = (value) => TOP + (1 - y.at(value)) * high;
    const root = svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, role: "img", "aria-label": title });
    for (const tick of y.ticks) {
      const at = py(tick);
      root.append(svg("line", { class: "grid", x1: LEFT, x2: WIDTH - RIGHT, y1: at, y2: at }),
        svg("text", { x: LEFT - 8, y: at + 4, "text-anchor": "end" }, y.format(tick)));
    }
    for (const tick of x.ticks) {
      const at = px(tick);
      root.append(svg("line", { class: "grid", x1: at, x2: at, y1: TOP, y2: TOP + high }),
        svg("text", { x: at, y: TOP + high + 18, "text-anchor": "middle" }, x.format(tick)));
    }
    root.append(svg("line", { class: "axis", x1: LEFT, x2: WIDTH - RIGHT, y1: TOP + high, y2: TOP + high }),
      svg("text", { x: LEFT + wide / 2, y: HEIGHT - 6, "text-anchor": "middle" }, x.title));
    for (const { run, points } of series) {
      const path = points.map(([vx, vy], i) => `${i ? "L" : "M"}${px(vx).toFixed(1)} ${py(vy).toFixed(1)}`).join("");
      root.append(svg("path", {
        class: "series", d: path, stroke: colour(run), "stroke-dasharray": points[0][2] ? "" : dash(run), "data-run": runs[run].name,
        "data-points": points.length,
      }));
      for (const [vx, vy, step] of points.filter((point) => point[2])) {
        const fill = step.sustained ? colour(run) : "var(--card)";
        root.append(svg("circle", { cx: px(vx), cy: py(vy), r: 4.5, stroke: colour(run), "stroke-width": 2, fill }));
      }
    }
    const cursor = svg("line", { class: "cursor", y1: TOP, y2: TOP + high, visibility: "hidden" });
    root.append(cursor);
    figure.replaceChildren(root);

    const tip = document.getElementById("tip");
    root.addEventListener("pointermove", (event) => {
      const box = root.getBoundingClientRect();
      const at = ((event.clientX - box.left) / box.width) * WIDTH;
      const near = series.map(({ run, points }) => ({
        run, point: points.reduce((best, point) => Math.abs(px(point[0]) - at) < Math.abs(px(best[0]) - at) ? point : best),
      }));
      if (!near.length || at < LEFT - 10 || at > WIDTH - RIGHT + 10) return leave();
      const nearest = near.reduce((best, one) => Math.abs(px(one.point[0]) - at) < Math.abs(px(best.point[0]) - at) ? one : best);
      cursor.setAttribute("x1", px(nearest.point[0]));
      cursor.setAttribute("x2", px(nearest.point[0]));
      cursor.setAttribute("visibility", "visible");
      tip.replaceChildren(el("b", {}, describe(nearest.point[0])), ...near.map(({ run, point }) =>
        el("div", {}, el("span", {}, swatch(run), (point[2] ?? runs[run]).name), el("span", {}, y.exact(point[1])))));
      tip.hidden = false;
      const left = event.clientX + 18 + tip.offsetWidth > innerWidth ? event.clientX - 18 - tip.offsetWidth : event.clientX + 18;
      tip.style.left = Math.max(4, left) + "px";
      tip.style.top = Math.max(4, Math.min(event.clientY + 12, innerHeight - tip.offsetHeight - 4)) + "px";
    });
    const leave = () => { cursor.setAttribute("visibility", "hidden"); tip.hidden = true; };
    root.addEventListener("pointerleave", leave);
  }

  const visible = () => runs.map((run, i) => ({ run: i, of: run })).filter(({ run }) => shown[run]);

  function timeAxis(values, scale) {
    const positive = values.filter((value) => value > 0);
    const most = Math.max(...positive, 1) * (scale === "log" ? 1.15 : 1.05);
    if (scale === "log") {
      const least = Math.max(Math.min(...positive, most / 10) / 1.3, 0.1);
      return { at: logarithmic(least, most), ticks: logTicks(least, most), format: time, exact: time };
    }
    return { at: linear(0, most), ticks: roundTicks(most, 6), format: time, exact: time };
  }

  function percentiles() {
    // Use the percentile axis of HdrHistogram's plotter, on which 90 %, 99 % and 99.9 % are equally far apart.
    const series = visible().map(({ run, of }) => ({
      run,
      points: of.percentiles.filter(([percentile]) => percentile < 100).map(([percentile, value]) => [1 / (1 - percentile / 100), value]),
    })).filter(({ points }) => points.length);
    const most = Math.max(10, ...series.flatMap(({ points }) => points.map(([nines]) => nines)));
    const ticks = [1, 2, 4];
    for (let nines = 10; nines <= most * 1.001; nines *= 10) ticks.push(nines);
    const name = (nines) => +(100 * (1 - 1 / nines)).toFixed(Math.max(0, Math.ceil(Math.log10(nines)) - 1)) + "%";
    plot("percentiles", "Latency by percentile", series,
      { at: logarithmic(1, most), ticks, format: name, title: "percentile (logarithmic tail)" },
      timeAxis(series.flatMap(({ points }) => points.map(([, value]) => value)), settings.scale),
      (nines) => +(100 * (1 - 1 / nines)).toPrecision(8) + "%");
  }

  function overTime(id, title, value, axis) {
    const series = visible().map(({ run, of }) => ({
      run, points: of.timeline.map((moment) => [moment[0] + 1, value(moment)]).filter(([, y]) => y !== null),
    })).filter(({ points }) => points.length);
    const seconds = series.flatMap(({ points }) => points.map(([second]) => second));
    const most = Math.max(2, ...seconds);
    const whole = roundTicks(most - 1, 10).map((tick) => tick + 1).filter((tick) => Number.isInteger(tick) && tick <= most);
    plot(id, title, series, { at: linear(1, most), ticks: whole, format: String, title: "second" },
      axis(series.flatMap(({ points }) => points.map(([, y]) => y))), (second) => `second ${second}`);
  }

  function throughputAxis(values) {
    const most = Math.max(1, ...values) * 1.08;
    return { at: linear(0, most), ticks: roundTicks(most, 5), format: (n) => short(n), exact: (n) => grouped(n) + " /s" };
  }

  function againstThroughput() {
    const series = sweeps.map(({ run, steps }) => ({
      run,
      points: steps.filter((step) => step.operations).sort((a, b) => a.options.rate - b.options.rate)
        .map((step) => [step.per_second, step.latency_us[settings.percentile], step]),
    })).filter(({ points }) => points.length);
    const all = series.flatMap(({ points }) => points);
    const x = { ...throughputAxis(all.map(([rate]) => rate)), title: "answered operations per second" };
    plot("sweep", "Latency against throughput", series, x, timeAxis(all.map(([, latency]) => latency), "log"), x.exact);
  }

  function draw() {
    againstThroughput();
    percentiles();
    overTime("throughput", "Operations in each second", (moment) => moment[1], throughputAxis);
    const column = { p50: 2, p99: 3, max: 4 }[settings.moment];
    // A second without answers has no latency. As a zero, a stall would look like the best second.
    overTime("latency", `${settings.moment} of each second`, (moment) => (moment[1] ? moment[column] : null), (values) => timeAxis(values, "log"));
  }

  // ---- controls
  const legend = document.getElementById("legend");
  featured.forEach((i) => {
    const line = svg("line", { x2: 26, y1: 3, y2: 3, stroke: colour(i), "stroke-width": 3, "stroke-dasharray": dash(i) });
    const button = el("button", { type: "button", "aria-pressed": "true" }, svg("svg", { class: "dash" }, line), runs[i].name);
    button.addEventListener("click", () => {
      shown[i] = !shown[i];
      button.setAttribute("aria-pressed", shown[i]);
      draw();
    });
    legend.append(button);
  });
  if (hasRounds) legend.append(el("span", { class: "quiet" }, "The plots below show only the first round."));
  for (const group of document.querySelectorAll(".switch")) {
    const key = group.dataset.key;
    const mark = () => { for (const button of group.children) button.setAttribute("aria-pressed", button.value === settings[key]); };
    group.addEventListener("click", (event) => {
      const button = event.target.closest("button");
      if (!button) return;
      settings[key] = button.value;
      mark();
      draw();
    });
    mark();
  }

  servers.forEach((name, server) => document.getElementById("servers").append(el("span", {}, serverSwatch(server), name)));
  const addresses = new Set(runs.flatMap((run) => run.servers));
  document.getElementById("about").textContent =
    `${runs.length} run${runs.length === 1 ? "" : "s"} · ${[...addresses].slice(0, 6).join(", ")}${addresses.size > 6 ? " …" : ""}`;
  pairsTables();
  runsTable();
  operationsTable();
  stagesTable();
  environmentTable();
  sustainedRates();
  optionsTable();
  draw();
})();
