"""Formats figures and tables."""

import statistics


def number(value):
    """Formats three significant digits with thousands separators: 1,380,000; 23.4; 0.0512."""
    if value == 0:
        return "0"
    if abs(value) >= 1000:
        digits = len(str(int(abs(value)))) - 4
        return f"{round(value, -digits if digits > 0 else 0):,.0f}"
    return f"{value:.3g}" if abs(value) < 100 else f"{value:.0f}"


def with_unit(value, unit):
    """Formats a figure with a readable unit: microseconds become milliseconds, and bytes become MiB."""
    if unit == "us":
        return f"{number(value)} µs" if value < 10_000 else f"{number(value / 1000)} ms" if value < 1e6 else f"{number(value / 1e6)} s"
    if unit == "s":
        return f"{number(value * 1000)} ms" if value < 1 else f"{number(value)} s"
    if unit == "bytes":
        return f"{number(value / 2**20)} MiB" if value < 2**30 else f"{number(value / 2**30)} GiB"
    return f"{number(value)} {unit}".strip()


def only_median(values, unit=""):
    """Formats the median: 2.5 ms."""
    return f"{number(statistics.median(values))} {unit}".strip()


def spread(values, unit=""):
    """Formats the median, the lowest and the highest: 2.5 ms (2.1 to 13). The unit is fixed, so that cells can be compared."""
    median = only_median(values, unit)
    return f"{median} ({number(min(values))} to {number(max(values))})" if len(values) > 1 else median


def markdown(header, rows):
    """A table."""
    lines = ["| " + " | ".join(header) + " |", "|" + "---|" * len(header)]
    return "\n".join(lines + ["| " + " | ".join(str(cell) for cell in row) + " |" for row in rows])


def plain(header, rows, indent=""):
    """A table for a terminal."""
    rows = [[str(cell) for cell in row] for row in rows]
    widths = [max(len(row[at]) for row in [header, *rows]) for at in range(len(header))]
    shown = [
        indent + "  ".join(cell.ljust(width) if at == 0 else cell.rjust(width) for at, (cell, width) in enumerate(zip(row, widths)))
        for row in [header, *rows]
    ]
    return "\n".join(line.rstrip() for line in shown)
