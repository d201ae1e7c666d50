// Builds and updates the document. Strings always become text nodes, never markup.

const byId = (id) => document.getElementById(id);

/** Sets attributes, `on...` handlers and children. Values that are null, undefined or false are left out. */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value == null || value === false) continue;
    if (name.startsWith("on")) element[name] = value;
    // The content security policy forbids the `style` attribute, but allows the `style` property.
    else if (name === "style") element.style.cssText = value;
    else element.setAttribute(name, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child != null && child !== false));
  return element;
}

/** Creates an element from a description such as "p.muted.small". */
function h(description, attributes, ...children) {
  const [tag, ...classes] = description.split(".");
  const element = fill(document.createElement(tag), attributes, children);
  if (classes.length) element.classList.add(...classes);
  return element;
}

const SVG = "http://www.w3.org/2000/svg";
const svg = (tag, attributes, ...children) => fill(document.createElementNS(SVG, tag), attributes, children);

/** Makes `children` the content of `parent`. Reuses the existing nodes, so that focus, selection and scrolling survive. */
function patch(parent, ...children) {
  const wanted = [...fill(document.createDocumentFragment(), null, children).childNodes];
  const focused = parent.contains(document.activeElement) && keyOf(document.activeElement);
  patchChildren(parent, wanted);
  if (!focused || keyOf(document.activeElement) === focused) return;
  [...parent.querySelectorAll("[data-key], [href]")].find((node) => keyOf(node) === focused)?.focus({ preventScroll: true });
}

/** What a link or a button stands for. If rows come and go, the focus follows this key and not the position. */
const keyOf = (element) => element.dataset.key ?? element.getAttribute("href");

function patchChildren(parent, wanted) {
  const existing = [...parent.childNodes];
  existing.slice(wanted.length).forEach((node) => node.remove());
  wanted.forEach((node, index) => (existing[index] ? patchNode(existing[index], node) : parent.append(node)));
}

function patchNode(node, wanted) {
  if (node.nodeName !== wanted.nodeName) return node.replaceWith(wanted);
  if (node.nodeType === Node.TEXT_NODE) {
    if (node.data !== wanted.data) node.data = wanted.data;
    return;
  }
  node.getAttributeNames().filter((name) => !wanted.hasAttribute(name)).forEach((name) => node.removeAttribute(name));
  for (const { name, value } of wanted.attributes) {
    if (name === "style") node.style.cssText = value;
    else if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  node.onclick = wanted.onclick;
  patchChildren(node, [...wanted.childNodes]);
}

const ICONS = {
  healthy: "M5 12.5l4.5 4.5L19 7.5",
  uncertain: "M9 9a3 3 0 1 1 4.7 2.5c-1.1.7-1.7 1.3-1.7 2.5M12 18v.01",
  degraded: "M12 6v7.5M12 18v.01",
  critical: "M7 7l10 10M17 7L7 17",
  offline: "M6 12v.01M12 12v.01M18 12v.01",
  pause: "M9 6v12M15 6v12",
  play: "M8 6v12l10-6z",
  theme: "M19.5 14A8 8 0 1 1 10 4.5a6.5 6.5 0 0 0 9.5 9.5z",
  lock: "M6 11h12v9H6zM8.5 11V8a3.5 3.5 0 0 1 7 0v3",
  next: "M9.5 6l6 6-6 6",
  previous: "M14.5 6l-6 6 6 6",
  external: "M8 16L17 7M9 7h8v8",
};

const icon = (name) => svg("svg", { class: "glyph", viewBox: "0 0 24 24", "aria-hidden": "true" }, svg("path", { d: ICONS[name] }));

const button = (label, onclick, kind) => h("button", { type: "button", onclick, class: kind }, label);

/** A group of buttons of which one is pressed. `options` holds pairs of value and label. */
const choice = (label, options, chosen, choose) =>
  h("div.choice", { role: "group", "aria-label": label }, options.map(([value, text]) =>
    h("button", { type: "button", "aria-pressed": String(value === chosen), onclick: () => choose(value) }, text)));

const card = (title, tools, ...content) =>
  h("section.card", null, h("header", null, h("h2", null, title), tools), content);

/** A description list from pairs of name and value. Pairs without a value are left out. */
const facts = (pairs) =>
  h("dl.facts", null, pairs.filter(([, value]) => value != null).map(([name, value]) =>
    h("div", null, h("dt", null, name), h("dd", null, value))));

const meter = (share, level) =>
  h("span.meter", { class: level, "aria-hidden": "true" }, h("span", { style: `width: ${Math.min(100, share * 100).toFixed(1)}%` }));

const empty = (...content) => h("div.empty", null, content);

/**
 * A table. Each column has a `title`, a function `cell` of the row, and optionally `isNumber`. A column that can be sorted
 * has the function `sort` and the flag `sorted`. On a narrow screen, each cell shows its title.
 */
function table(label, columns, rows) {
  const align = (column) => column.isNumber && "number";
  const head = columns.map((column) => h("th", { scope: "col", class: align(column), "aria-sort": column.sorted && "descending" },
    column.sort ? button(column.title, column.sort, "sort") : column.title));
  const body = rows.map((row) => h("tr", null, columns.map((column) =>
    h("td", { class: align(column), "data-title": columns.length > 1 && column.title }, column.cell(row) ?? "–"))));
  return h("div.scroll", { role: "region", "aria-label": label, tabindex: 0 },
    h("table", null, h("thead", null, h("tr", null, head)), h("tbody", null, body)));
}

/** The address of a view, as in `#tree?path=%2Fapp`. */
const link = (view, parameters) => `#${view}${parameters ? `?${new URLSearchParams(parameters)}` : ""}`;

/** A znode's name or path. A sequence number stands out, and stays on one line. */
function znodeName(name) {
  const [start, number] = name.split(/(?<!\d)(\d{10})$/);
  return h("span.code.name", null, start, number && h("b", null, number));
}

const pathLink = (path) => h("a", { href: link("tree", { path }) }, znodeName(path));

/** A text of the server, in which backticks mark a command. */
const withCode = (text) => (typeof text === "string" ? text.split("`").map((part, index) => (index % 2 ? h("code", null, part) : part)) : text);
