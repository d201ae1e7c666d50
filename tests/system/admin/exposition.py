"""Scrapes /metrics and parses Prometheus's two formats.

metrics = scrape(server)
metrics.types["fsynctime"]                      # "summary"
metrics.value("fsynctime", quantile="0.5")
"""

import re
import struct
from collections import defaultdict

from tests.system.lib.servers import free_port
from tests.system.lib.web import admin_keys, fetch

PROVIDER = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider"
TEXT = "text/plain; version=0.0.4; charset=utf-8"
PROTOBUF = "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited"
# As Apache prints it: a comma after each label, and a point in each number.
SAMPLE = re.compile(r'(\w+)(?:\{((?:\w+="(?:[^"\\]|\\.)*",)+)\})? (-?\d+\.\d+|NaN)')
LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)",')


def metrics_keys():
    """The zoo.cfg keys for a Prometheus port and an admin port. Each server needs its own."""
    return admin_keys() | {
        "metricsProvider.className": PROVIDER,
        "metricsProvider.httpHost": "127.0.0.1",
        "metricsProvider.httpPort": free_port(),
    }


class Metrics:
    def __init__(self):
        self.types, self.helps = {}, {}
        self.samples = {}  # (name, sorted label pairs) to value
        self.family_of = {}  # sample name to family name

    def add(self, family, name, labels, value):
        key = (name, tuple(sorted(labels.items())))
        assert key not in self.samples, f"a duplicate sample: {key}"
        self.samples[key], self.family_of[name] = value, family

    def value(self, name, **labels):
        return self.samples[name, tuple(sorted(labels.items()))]

    def label_values(self, name, label):
        return {value for sample, labels in self.samples if sample == name for key, value in labels if key == label}

    def counters(self):
        """The samples that must never decrease."""
        return {
            (name, labels): value
            for (name, labels), value in self.samples.items()
            if self.types[self.family_of[name]] != "gauge" and "quantile" not in dict(labels)
        }


def request(server, query="", method="GET", **options):
    return fetch(server, "/metrics" + query, method, port=server.keys["metricsProvider.httpPort"], **options)


def scrape(server, query=""):
    response = request(server, query)
    assert (response.status, response.headers["Content-Type"]) == (200, TEXT), response
    return parse_text(response.body.decode())


def parse_text(text):
    metrics, family = Metrics(), None
    for line in text.splitlines():
        if line.startswith("# "):
            _, keyword, family, rest = line.split(" ", 3)
            table = {"HELP": metrics.helps, "TYPE": metrics.types}[keyword]
            assert family not in table, f"a duplicate family: {line}"
            table[family] = rest
        else:
            match = SAMPLE.fullmatch(line)
            assert match and match[1] in (family + end for end in ("", "_count", "_sum", "_bucket")), line
            metrics.add(family, match[1], dict(LABEL.findall(match[2] or "")), float(match[3]))
    return metrics


def parse_protobuf(data):
    """The samples that the text format would have. tests/system/admin/test_prometheus.py checks the native buckets."""
    metrics, at = Metrics(), 0
    while at < len(data):
        length, at = varint(data, at)
        family, at = fields(data[at : at + length]), at + length
        name, kind = family[1][0].decode(), {0: "counter", 1: "gauge", 2: "summary", 4: "histogram"}[family[3][0]]
        metrics.types[name], metrics.helps[name] = kind, family[2][0].decode()
        for series in map(fields, family[4]):
            labels = {pair[1][0].decode(): pair[2][0].decode() for pair in map(fields, series[1])}
            value = fields(series[{"gauge": 2, "counter": 3, "summary": 4, "histogram": 7}[kind]][0])
            if kind in ("gauge", "counter"):
                metrics.add(name, name, labels, value[1][0])
                continue
            metrics.add(name, name + "_count", labels, value[1][0])
            metrics.add(name, name + "_sum", labels, value[2][0])
            for part in map(fields, value[3]):
                if kind == "summary":
                    metrics.add(name, name, labels | {"quantile": str(part[1][0])}, part[2][0])
                else:
                    bound = re.sub(r"(?<!\.)0+$", "", f"{part[2][0]:f}")
                    metrics.add(name, name + "_bucket", labels | {"le": bound}, part[1][0])
            if kind == "histogram":
                metrics.add(name, name + "_bucket", labels | {"le": "+Inf"}, value[1][0])
    return metrics


def fields(message):
    """Field number to list of values. All fixed-size fields of Prometheus's schema are doubles."""
    found, at = defaultdict(list), 0
    while at < len(message):
        tag, at = varint(message, at)
        if tag & 7 == 1:
            value, at = struct.unpack_from("<d", message, at)[0], at + 8
        else:
            value, at = varint(message, at)
            if tag & 7 == 2:
                value, at = message[at : at + value], at + value
        found[tag >> 3].append(value)
    return found


def varint(data, at):
    value = shift = 0
    while True:
        value |= (data[at] & 0x7F) << shift
        at, shift = at + 1, shift + 7
        if data[at - 1] < 0x80:
            return value, at
