"""What a sick member costs the holders of locks, beside Apache. With `-s`, the tests print the table for the guide.

Each test is one fault in one ensemble. The selected tests all begin at once, and then report in turn.

    ZOO_TEST_APACHE_SCORES    a JSON file that keeps Apache's scores for later runs, since they do not depend on our build
    ZOO_TEST_PARALLEL         the number of ensembles that run at once (default: 6)
    ZOO_TEST_TRACE            prints the story of each lock that was lost, in seconds since the fault
    ZOO_TEST_TRIALS           the number of trials for each test (default: one, and five if that one is worse than Apache's)
"""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tests.system.ensemble.matrix import tables
from tests.system.ensemble.matrix.trial import CELLS, ROLES, Fault
from tests.system.ensemble.matrix.trials import APACHE, Trials
from tests.system.ensemble.sickness import FAULTS
from tests.system.lib import curator

pytestmark = [
    pytest.mark.full,
    pytest.mark.quiet,
    pytest.mark.curator,
    pytest.mark.kazoo,
    pytest.mark.socket_kill,
    pytest.mark.ext4,
    pytest.mark.timeout(7200),
]

OURS = "ZZZ"
COUNTS = [int(os.environ["ZOO_TEST_TRIALS"])] if "ZOO_TEST_TRIALS" in os.environ else [1, 5]
ALL_FAULTS = [Fault(role, name) for role in ROLES for name in FAULTS if (role, name) != ("follower", "dead machine")]
ROWS = [(word, fault) for fault in ALL_FAULTS for word in tables.ENSEMBLES if fault.role == "leader" or word in (APACHE, OURS)]


def worse_cells(ours, apache):
    """Compares the totals of equally many trials, and describes where we do worse."""
    found = []
    for cell, own, other in zip(CELLS, zip(*ours), zip(*apache)):
        for field, what in (("lost", "sessions lost"), ("twice", "s with two holders")):
            mine, theirs = (round(sum(getattr(score, field) for score in scores), 2) for scores in (own, other))
            if mine > theirs:
                found.append(f"{cell}: {mine:g} {what} in {len(ours)} trials, and {theirs:g} with Apache")
    return found


def unsafe_cells(word, runs):
    return [
        f"{cell}: two holders for {score.twice_running:g} s, while the holder's member ran"
        for scores in runs
        for cell, score in zip(CELLS, scores)
        if word == OURS and score.twice_running
    ]


def judge(trials, word, fault):
    """Returns what is wrong in a row. A single worse trial may be bad luck, but two holders never are."""
    for count in COUNTS:
        ours, apache = trials.scores([word, APACHE], fault, count)
        unsafe, worse = unsafe_cells(word, ours), worse_cells(ours, apache)
        if unsafe or not worse:
            break
    return unsafe + worse


@pytest.fixture(scope="module")
def verdicts(request, tmp_path_factory):
    rows = [item.callspec.params["row"] for item in request.session.items if item.module is request.module]
    trials = Trials(
        curator.build(tmp_path_factory.mktemp("curator")),
        int(os.environ.get("ZOO_TEST_PARALLEL", 6)),
        os.environ.get("ZOO_TEST_APACHE_SCORES"),
    )
    with ThreadPoolExecutor(len(rows)) as judges, closing(trials):
        yield {row: judges.submit(judge, trials, *row) for row in rows}
    faults = [fault for fault in ALL_FAULTS if any(fault in row for row in rows)]
    print("", tables.details(trials, faults), sep="\n\n", end="\n\n")
    print(*(f"FIGURE {line}" for line in tables.summary(trials, faults).splitlines()), sep="\n")


@pytest.mark.parametrize("row", ROWS, ids=["-".join([word, fault.role, *fault.name.split()]) for word, fault in ROWS])
def test_no_worse_than_apache(verdicts, row):
    wrong = verdicts[row].result()
    assert not wrong, "\n".join(wrong)
