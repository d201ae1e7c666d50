"""One SVG file with all figures and the faults, on the same time axis."""

import html

from benches.compare.lib import plot
from tests.system.soak.plan import KINDS
from tests.system.soak.stage import OBSERVER, SPARED

CHARTS = {
    "memory": ("Anonymous memory", "MiB", plot.Linear),
    "descriptors": ("File descriptors, without the clients' connections", "descriptors", plot.Linear),
    "disk": ("Disk use", "MiB", plot.Linear),
    "archive": ("Size of the archive", "MiB", plot.Linear),
    "latency": ("Latency of the real clients' writes, for every two seconds", "milliseconds", plot.Logarithmic),
}


def label(name):
    return name if isinstance(name, str) else f"member {name}" + " (spared)" * (name in SPARED) + " (observer)" * (name == OBSERVER)


def fault_chart(spans, axis):
    """A row for each kind, and the victim's colour. `spans` has (fault, start, end) in minutes."""
    width, height = plot.WIDTH - plot.LEFT - plot.RIGHT, (plot.HEIGHT - plot.TOP - 10) / len(KINDS)
    out = [
        '<svg font-family="sans-serif" font-size="11">',
        f'<text x="{plot.LEFT}" y="18" font-size="12" font-weight="bold">Faults, coloured by member; black: no single member</text>',
    ]
    for tick in axis.ticks:
        out.append(f'<path d="M{plot.LEFT + width * axis.share(tick):.1f} {plot.TOP}V{plot.HEIGHT - 10}" stroke="#ddd" />')
    for row, kind in enumerate(KINDS):
        out.append(f'<text x="{plot.LEFT - 6}" y="{plot.TOP + (row + 0.7) * height:.1f}" text-anchor="end">{kind}</text>')
    for fault, start, end in spans:
        out.append(
            f'<rect x="{plot.LEFT + width * axis.share(start):.1f}" y="{plot.TOP + (KINDS.index(fault.kind) + 0.1) * height:.1f}" '
            f'width="{max(width * axis.share(end - start), 1.5):.1f}" height="{0.8 * height:.1f}" '
            f'fill="{plot.COLOURS[fault.victim - 1] if fault.victim else "#000"}"><title>{html.escape(str(fault))}</title></rect>'
        )
    return "\n".join([*out, "</svg>"])


def draw(gauges, spans):
    spans = [(fault, (start - gauges.began) / 60, (end - gauges.began) / 60) for fault, start, end in spans]
    axis = plot.Linear([0, *(end for *_, end in spans), *(at / 60 for at, _ in gauges.series["archive"]["archive"])])
    charts = [fault_chart(spans, axis)]
    for quantity, (title, unit, y_axis) in CHARTS.items():
        # A member that is down shows as 0.
        series = {label(name): [(at / 60, value or 0) for at, value in samples] for name, samples in gauges.series[quantity].items()}
        chart = plot.lines(title, "minute", unit, series, _fixed(axis), y_axis)
        charts.append(chart.replace('stroke-width="2"', 'stroke-width="0.8"'))
    rows = [f'<g transform="translate(0 {row * plot.HEIGHT})">{chart}</g>' for row, chart in enumerate(charts)]
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {plot.WIDTH} {len(rows) * plot.HEIGHT}">'
        '<rect width="100%" height="100%" fill="#fff" />\n' + "\n".join(rows) + "\n</svg>\n"
    )


def _fixed(axis):
    """An axis class that ignores its values."""

    class Fixed(plot.Linear):
        def __init__(self, _):
            self.ticks = axis.ticks

    return Fixed
