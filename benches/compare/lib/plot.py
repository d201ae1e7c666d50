"""Line plots and bar charts as SVG, and a self-contained HTML page for them."""

import html
import math

WIDTH, HEIGHT = 720, 360
LEFT, RIGHT, TOP, BOTTOM = 84, 190, 30, 52
COLOURS = ("#1f6feb", "#d1242f", "#1a7f37", "#9a6700", "#8250df", "#57606a")
STYLE = """body{font:15px/1.5 system-ui,sans-serif;margin:2em auto;max-width:72em;color:#1f2328;background:#fff}
table{border-collapse:collapse;margin:1em 0}th,td{border:1px solid #d1d9e0;padding:.25em .7em;text-align:right}
th:first-child,td:first-child{text-align:left}
@media(prefers-color-scheme:dark){body{background:#0d1117;color:#e6edf3}th,td{border-color:#3d444d}}"""


def _short(value):
    """An axis label."""
    for limit, unit in ((1e9, "G"), (1e6, "M"), (1e3, "k")):
        if abs(value) >= limit:
            return f"{value / limit:g}{unit}"
    return f"{value:g}"


class Logarithmic:
    """An axis between powers of ten. Values that are not positive are omitted."""

    least = math.ulp(0)

    def __init__(self, values):
        first = math.floor(math.log10(min(values)))
        self.ticks = [10.0**power for power in range(first, max(math.ceil(math.log10(max(values))), first + 1) + 1)]

    def share(self, value):
        return math.log(value / self.ticks[0]) / math.log(self.ticks[-1] / self.ticks[0])

    def label(self, tick):
        return _short(tick)


class Percentiles(Logarithmic):
    """HdrHistogram's axis, on which 90 %, 99 % and 99.9 % are equally far apart. A value is 100 / (100 - percentile)."""

    def label(self, tick):
        return f"{100 - 100 / tick:g} %"


class Linear(Logarithmic):
    """An axis from zero, with about five round ticks."""

    least = 0

    def __init__(self, values):
        most = max(*values, 1)
        size = 10 ** math.floor(math.log10(most / 6))
        step = next(size * factor for factor in (1, 2, 5, 10) if size * factor >= most / 6)
        self.ticks = [step * number for number in range(math.ceil(most / step) + 1)]

    def share(self, value):
        return value / self.ticks[-1]


def _text(x, y, words, anchor="middle", more=""):
    return f'<text x="{x:g}" y="{y:g}" text-anchor="{anchor}"{more}>{html.escape(words)}</text>'


def _frame(title, height, left, width=WIDTH):
    """The start of an image. Its own background keeps it readable on a dark page."""
    return [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}" role="img" '
        f'aria-label="{html.escape(title)}" font-family="sans-serif" font-size="12" fill="#1f2328">',
        '<rect width="100%" height="100%" fill="#fff" />',
        _text(left, 18, title, "start", ' font-weight="bold"'),
    ]


def bars(title, groups, label, highlighted):
    """Draws {group: {name: value}}, and colors the `highlighted` names. Each group has its own scale, from zero."""
    # It is narrow, so that its text stays readable on a phone.
    margin, left, longest, row = 12, 136, 230, 18
    out, y = [], TOP + 6
    for group, values in groups.items():
        out.append(_text(margin, y + 11, group, "start", ' font-weight="bold"'))
        y += row
        for name, value in values.items():
            width = round(longest * value / (max(values.values()) or 1), 1)
            bar = f'<rect x="{left}" y="{y}" width="{width}" height="{row - 4}" fill="{COLOURS[0 if name in highlighted else -1]}" />'
            out.append(_text(left - 8, y + 11, name, "end") + bar + _text(left + width + 6, y + 11, label(value), "start"))
            y += row
        y += margin
    return "\n".join([*_frame(title, y, margin, width=440), *out, "</svg>"])


def lines(title, x_label, y_label, series, x_axis=Logarithmic, y_axis=Logarithmic):
    """Draws a plot that also works as a file of its own. `series` maps each name to [(x, y)]."""
    series = {name: [(x, y) for x, y in points if x >= x_axis.least and y >= y_axis.least] for name, points in series.items()}
    points = [point for of in series.values() for point in of]
    if not points:
        return ""
    across, up = x_axis([x for x, _ in points]), y_axis([y for _, y in points])
    right, bottom = WIDTH - RIGHT, HEIGHT - BOTTOM

    def place(x, y):
        return round(LEFT + (right - LEFT) * across.share(x), 1), round(bottom - (bottom - TOP) * up.share(y), 1)

    out = [
        *_frame(title, HEIGHT, LEFT),
        _text((LEFT + right) / 2, HEIGHT - 12, x_label),
        _text(-(TOP + bottom) / 2, 24, y_label, more=' transform="rotate(-90)"'),
    ]
    for tick in across.ticks:
        x, _ = place(tick, up.ticks[0])
        out.append(f'<path d="M{x} {TOP}V{bottom}" stroke="#ddd" />' + _text(x, bottom + 16, across.label(tick)))
    for tick in up.ticks:
        _, y = place(across.ticks[0], tick)
        out.append(f'<path d="M{LEFT} {y}H{right}" stroke="#ddd" />' + _text(LEFT - 8, y + 4, up.label(tick), "end"))
    for number, (name, of) in enumerate(series.items()):
        colour, y = COLOURS[number % len(COLOURS)], TOP + 14 + 18 * number
        path = " ".join("{},{}".format(*place(*point)) for point in of)
        out.append(f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2" />')
        out.append(f'<rect x="{right + 12}" y="{y - 9}" width="10" height="10" fill="{colour}" />' + _text(right + 28, y, name, "start"))
    return "\n".join([*out, "</svg>"])


def table(header, rows):
    head = "".join(f"<th>{html.escape(cell)}</th>" for cell in header)
    body = "".join("<tr>" + "".join(f"<td>{html.escape(str(cell))}</td>" for cell in row) + "</tr>" for row in rows)
    return f"<table><tr>{head}</tr>{body}</table>"


def page(title, parts):
    """One file. `parts`: HTML."""
    return (
        f'<!doctype html><html lang="en"><head><meta charset="utf-8"><title>{html.escape(title)}</title><style>{STYLE}</style></head>'
        f"<body><h1>{html.escape(title)}</h1>\n" + "\n".join(parts) + "\n</body></html>\n"
    )


def paragraph(text, tag="p"):
    return f"<{tag}>{html.escape(text)}</{tag}>"
