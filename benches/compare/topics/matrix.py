"""What a sick member costs the holders of locks, beside Apache."""

from concurrent.futures import ThreadPoolExecutor

from benches.compare.lib.figures import markdown
from benches.compare.lib.measurement import row
from tests.system.ensemble import trial
from tests.system.lib import curator

APACHE = "AAA"
ENSEMBLES = {APACHE: "Apache", trial.OURS: "Ours", "AZZ": "Ours, one Apache follower", "ZZA": "Ours, Apache leads"}
# Apache's own trials differ by a session or two in a cell.
TRIALS = 3
# The trials mostly wait.
PARALLEL = 6


def entry(runs):
    """The sessions lost per trial, and the longest time with two holders if there was one. `runs` has a list of scores for each trial."""
    if not runs:
        return ""
    scores = [score for run in runs for score in run]
    lost, twice = sum(score.lost for score in scores) / len(runs), max(score.twice for score in scores)
    return f"{round(lost, 1):g}" + (f", **{twice:g} s**" if twice else "")


def worse_cells(cells, ours, apache):
    """Compares the totals of equally many trials. Maps each cell in which we do worse to a description."""
    found = {}
    for cell, own, other in zip(cells, zip(*ours), zip(*apache)):
        for field, what in (("lost", "sessions lost"), ("twice", "s with two holders")):
            mine, theirs = (round(sum(getattr(score, field) for score in scores), 2) for scores in (own, other))
            if mine > theirs:
                found[cell] = f"{mine:g} {what} in {len(ours)} trials, and {theirs:g} with Apache"
    return found


def matrix(run):
    """For each fault, the kinds of client that lose more sessions than with Apache, or have two holders for longer."""
    faults, cells = run.size(trial.FAULTS, [trial.Fault("follower", "silent cut")]), run.size(trial.CELLS, trial.SHORT_CELLS)
    keys = [(word, fault) for fault in faults for word in ENSEMBLES if fault.role == "leader" or word in (APACHE, trial.OURS)]
    new_host, pool = curator.build(run.folder()), ThreadPoolExecutor(PARALLEL)
    # Waits for the trials that have begun, so that they thaw their disks.
    run.callback(pool.shutdown, cancel_futures=True)
    futures = {key: [pool.submit(trial.run, *key, new_host, cells) for _ in range(run.size(TRIALS))] for key in keys}
    runs = {key: [future.result() for future in futures[key]] for key in keys}
    print(markdown(["Fault", *ENSEMBLES.values()], [[fault, *(entry(runs.get((word, fault))) for word in ENSEMBLES)] for fault in faults]))
    for fault in faults:
        assert not any(score.twice_running for scores in runs[trial.OURS, fault] for score in scores), f"{fault}: a lock had two holders"
    for word, fault in keys:
        if word != APACHE:
            name, worse = f"{fault} ({ENSEMBLES[word]})", worse_cells(cells, runs[word, fault], runs[APACHE, fault])
            for cell, description in worse.items():
                print(f"{name}, {cell}: {description}")
            yield row(name, len(worse), at_most=0)


MEASUREMENTS = [matrix]
