"""Random operations of Keeper on our servers, and their equivalents in ordinary requests on a standalone Apache server."""

import collections
import random

import pytest

from tests.system.lib import keeper
from tests.system.lib.client import BAD_VERSION, NO_NODE, NODE_EXISTS, OK, Client
from tests.system.lib.compare import connect, read_tree, same_everywhere
from tests.system.lib.frames import OPEN, Op, create_body, path_version, path_watch, set_data_body
from tests.system.lib.keeper import NOT_EMPTY, call, call_all

COUNTERS = ("version", "cversion", "aversion", "dataLength", "numChildren")
RUNTIME_INCONSISTENCY = -2


def comparable(value):
    """Removes the zxids, times and session ids from the stats in `value`."""
    if isinstance(value, dict):
        return [*(value[name] for name in COUNTERS), bool(value["ephemeralOwner"])]
    return [comparable(item) for item in value] if isinstance(value, (list, tuple)) else value


class Twins:
    """`plan` and `read` return a request for our server, and what Apache says that its result must be."""

    def __init__(self, ours, apache, seed):
        self.ours, self.apache, self.random, self.seen = ours, apache, random.Random(seed), collections.Counter()

    def path(self):
        # "a-" sorts between "/a" and "/a/a".
        return "/".join(["/t", *self.random.choices(["a", "a-"], k=self.random.choice([1, 1, 2, 2, 3]))])

    def subtree(self, path):
        return list(read_tree(self.apache, path)) if self.apache.exists(path) else []

    def plan(self):
        """A write. It also returns the ordinary requests that have the same effect."""
        pick, path = self.random.choice, self.path()
        stat, version, data = self.apache.exists(path), pick([-1, -1, 0, 1]), self.random.randbytes(pick([0, 3]))
        matches = stat and version in (-1, stat["version"])
        match pick(["create"] * 6 + ["ordinary", "ordinary", "absent", "stat", "try", "recursive"]):
            case "create":
                parent, mode = self.apache.exists(path.rpartition("/")[0]), pick([0, 0, 0, 0, 1])
                result = NO_NODE if not parent else -108 if parent["ephemeralOwner"] else [path]
                request = keeper.create_if_not_exists(path, data, mode)
                return request, result, [] if stat else [(Op.CREATE, request[1])]
            case "ordinary":
                request = Op.SET_DATA, set_data_body(path, data, -1)
                return request, [stat | {"version": stat["version"] + 1, "dataLength": len(data)}] if stat else NO_NODE, [request]
            case "absent":
                return keeper.check_not_exists(path, version), NODE_EXISTS if matches else [], []
            case "stat":
                wanted = {name: stat[name] + (self.random.random() < 0.05) for name in COUNTERS} if stat else {}
                result = NO_NODE if not stat else [] if matches and wanted.items() <= stat.items() else BAD_VERSION
                return keeper.check_stat(path, wanted, version), result, []
            case "try":
                is_deleted = matches and not stat["numChildren"]
                return keeper.try_remove(path, version), [], [(Op.DELETE, path_version(path, version))] if is_deleted else []
            case "recursive":
                paths = sorted(self.subtree(path), reverse=True)
                limit = pick([max(len(paths) - 1, 0), len(paths), keeper.NO_LIMIT])
                deletes = [(Op.DELETE, path_version(each, -1)) for each in paths]
                return keeper.remove_recursive(path, limit), NOT_EMPTY if len(paths) > limit else [], deletes

    def write(self, count):
        """Sends `count` writes that succeed. Each failing one is tried after the earlier ones, which must then be undone."""
        requests, results = [], []
        while len(requests) < count:
            request, result, ordinary = self.plan()
            self.seen[request[0], isinstance(result, list)] += 1
            if isinstance(result, list):
                assert all(self.apache.ask(*each).err == OK for each in ordinary)
                requests.append(request)
                results.append(result)
            elif count == 1:
                assert call(self.ours, request) == result, request
            else:
                expected = [OK] * len(requests) + [result, RUNTIME_INCONSISTENCY]
                assert call_all(self.ours, Op.MULTI, [*requests, request, request]) == expected, (requests, request)
        assert comparable(self.send(Op.MULTI, requests)) == comparable(results), requests

    def read(self):
        pick, path = self.random.choice, self.random.choice(["/t", self.path(), self.path()])
        watch, kind, stat, data = pick([False, True]), pick([0, 1, 2]), pick([False, True]), pick([False, True])
        op = pick([Op.EXISTS, Op.GET_DATA, Op.GET_CHILDREN, Op.GET_CHILDREN2, *[500, 506, 507] * 2])
        if op == Op.LIST_RECURSIVE:
            paths, limit = self.subtree(path), pick([0, 1, 3])
            if not paths:
                return keeper.list_recursive(path), NO_NODE
            [first] = call(self.ours, keeper.list_recursive(path, limit))
            assert set(first) <= set(paths) and [one.count("/") for one in first] == [one.count("/") for one in paths[1 : limit + 1]]
            return keeper.list_recursive(path), [paths[1:]]
        if op < Op.FILTERED_LIST:
            return (op, path_watch(path, watch)), call(self.apache, (op, path_watch(path, watch)))
        request = keeper.filtered_list(path, kind, watch) if op == Op.FILTERED_LIST else keeper.list_with(path, kind, watch, stat, data)
        listed = call(self.apache, (Op.GET_CHILDREN2, path_watch(path, watch)))
        if listed == NO_NODE:
            return request, listed
        children = {name: self.apache.get(f"{path}/{name}") for name in listed[0]}
        children = {name: child for name, child in children.items() if kind in (0, 2 if child.stat["ephemeralOwner"] else 1)}
        details = [[child.stat for child in children.values() if stat], [child.data for child in children.values() if data]]
        return request, [list(children), listed[1], *(details if op != Op.FILTERED_LIST else [])]

    def send(self, op, requests):
        return [call(self.ours, requests[0])] if len(requests) == 1 else call_all(self.ours, op, requests)

    def step(self):
        self.write(self.random.choice([1, 1, 3, 12]))
        reads = [self.read() for _ in range(self.random.choice([1, 4]))]
        for (request, expected), result in zip(reads, self.send(Op.MULTI_READ, [request for request, _ in reads])):
            self.seen[request[0], isinstance(result, list)] += 1
            assert comparable(by_name(result)) == comparable(by_name(expected)), request
        assert comparable(sorted(read_tree(self.ours, "/t").items())) == comparable(sorted(read_tree(self.apache, "/t").items()))
        assert self.ours.events == self.apache.events


def by_name(result):
    """Sorts all vectors of a list's result by the names in the first."""
    if isinstance(result, int) or not isinstance(result[0], list):
        return result
    return [[item for _, item in sorted(zip(result[0], field))] if isinstance(field, list) else field for field in result]


def has_every_case(seen):
    return all(seen[op, True] and (seen[op, False] or op == Op.TRY_REMOVE) for op in range(500, 508))


@pytest.mark.apache
@pytest.mark.parametrize("steps", [75, pytest.param(300, marks=pytest.mark.full)])
def test_equal_to_ordinary_requests(start_server, new_ensemble, seed, steps):
    """On our leader and on our follower. The third member is Apache's, and must end with the same tree and digest."""
    apache = start_server({"forceSync": "no"}, kind="apache")
    ensemble = new_ensemble(["zoo", "zoo", "apache"])
    ensemble.start([1, 2])
    ensemble.start([3])
    seen = collections.Counter()
    for identity in (1, 2):
        # The write flags are off, because Apache votes. Our leader evaluates the writes all the same.
        twins = Twins(connect(ensemble[identity]), Client(apache), seed + identity)
        assert keeper.flags(twins.ours) == keeper.DEFAULT_FLAGS - keeper.WRITE_FLAGS
        watchers = [connect(ensemble[3]), Client(apache)]
        for client, watcher in zip((twins.ours, twins.apache), watchers):
            client.ask(Op.CREATE, create_body("/t", b"", OPEN, 0))
            assert watcher.sync() == watcher.ask(Op.ADD_WATCH, path_version("/t", 1)).err == OK
        # Some seeds need more steps to reach every case.
        for step in range(1, 20 * steps):
            twins.step()
            assert all(watcher.sync() == OK for watcher in watchers)
            if step >= steps and twins.ours.events and (identity == 1 or has_every_case(seen + twins.seen)):
                break
        assert watchers[0].events == watchers[1].events and twins.ours.events
        for client in (*watchers, twins.ours, twins.apache):
            client.end()
        seen += twins.seen
    assert has_every_case(seen), seen
    same_everywhere(ensemble)
    assert ensemble[3].figures()["zk_digest_mismatches_count"] == "0"
    # Apache also replays the records from its own log.
    ensemble.kill(3)
    ensemble.start([3])
    same_everywhere(ensemble)
