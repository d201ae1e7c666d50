
// A list that the server filters and pages.

const TYPING_PAUSE_MS = 150;

/**
 * `load(parameters)` fetches a page, and `render(rows, page)` shows it. `nothing` is the text of an empty list.
 * Returns the `filter` field and the `element` separately, so that the caller can place them.
 */
function pagedList({ label, load, render, nothing, partial = "There are too many paths to list them all. Use the filter.", showError = (error) => empty(error.message) }) {
  let [offset, timer, around] = [0, null, null];
  const filter = h("input.filter", { type: "search", placeholder: label, "aria-label": label, spellcheck: "false" });
  const [content, pager] = [h("div.rows", null, empty("Loading…")), h("div.pager")];
  const { reload, refresh } = loader(() => load({ filter: filter.value, offset, ...(around && { around }) }), (page, error) => {
    content.ariaBusy = null;
    if (error) {
      patch(content, showError(error));
      return patch(pager);
    }
    offset = page.offset;
    patch(content, page.total ? render(page.rows, page) : empty(filter.value ? "Nothing matches the filter." : nothing),
      page.isPartial && h("p.notice", null, partial));
    patch(pager, page.total > 0 && pagerOf(page));
    const current = content.querySelector("a[aria-current]");
    if (around && current) scrollWithin(content, current);
    around = null;
    keepOneTabStop();
  });

  /** The Tab key passes the list in one step. The arrow keys move within it. */
  function keepOneTabStop() {
    const links = [...content.querySelectorAll("a")];
    const stop = links.find((node) => node === document.activeElement) ?? links.find((node) => node.ariaCurrent) ?? links[0];
    links.forEach((node) => (node.tabIndex = node === stop ? 0 : -1));
  }

  function pagerOf({ total, step, rows }) {
    const pageButton = (name, glyph, target) => {
      const isPossible = target >= 0 && target < total && target !== offset;
      // Use `aria-disabled`: with `disabled`, the button would lose the keyboard focus on reaching the last page.
      return h("button.icon", { type: "button", "aria-label": name, title: name, "aria-disabled": String(!isPossible), onclick: () => isPossible && go(target) }, glyph);
    };
    const range = total > step ? `${count(offset + 1)}–${count(offset + rows.length)} of ${count(total)}` : `${count(total)} in total`;
    return [h("span", null, range), total > step && [
      pageButton("First page", [icon("previous"), icon("previous")], 0),
      pageButton("Previous page", icon("previous"), offset - step),
      pageButton("Next page", icon("next"), offset + step),
      pageButton("Last page", [icon("next"), icon("next")], Math.floor((total - 1) / step) * step)]];
  }

  /** Loads the page at the offset `target`, or that of the row with the key `wanted`. Meanwhile, the old rows are dimmed. */
  function go(target, wanted = null) {
    [offset, around, content.ariaBusy] = [target, wanted, "true"];
    if (!wanted) content.scrollTop = 0;
    return reload();
  }

  /** Starts again with another subject, to which the old rows and the filter do not apply. */
  function reset() {
    filter.value = "";
    patch(content, empty("Loading…"));
    patch(pager);
    return go(0);
  }

  filter.oninput = () => {
    clearTimeout(timer);
    timer = setTimeout(() => go(0), TYPING_PAUSE_MS);
  };
  const element = h("div.list", null, content, pager);
  for (const part of [filter, content]) part.addEventListener("keydown", (event) => moveFocus(event, [filter, ...content.querySelectorAll("a")]));
  content.addEventListener("focusin", keepOneTabStop);
  return { element, filter, reload, refresh, reset, restart: (wanted) => go(0, wanted) };
}

/** Scrolls `box` so that `row` is visible. `scrollIntoView` would also scroll the page. */
function scrollWithin(box, row) {
  const top = row.offsetTop - box.scrollTop;
  if (top < 0 || top + row.offsetHeight > box.clientHeight) box.scrollTop = row.offsetTop - (box.clientHeight - row.offsetHeight) / 2;
}

/** Moves the focus through `stops` with the arrow keys. */
function moveFocus(event, stops) {
  const [index, step] = [stops.indexOf(event.target), { ArrowDown: 1, ArrowUp: -1 }[event.key]];
  if (index < 0 || !step) return;
  event.preventDefault();
  stops[index + step]?.focus();
}
