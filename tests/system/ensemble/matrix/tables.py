"""The matrix as Markdown. An entry has the sessions lost per trial, and the longest time with two holders if there was one."""

from tests.system.ensemble.matrix.trial import CELLS, ROUTES

ENSEMBLES = {"AAA": "Apache", "ZZZ": "Ours", "AZZ": "Ours, Apache follows", "ZZA": "Ours, Apache leads"}


def entry(runs):
    """`runs` has a list of scores for each trial."""
    if not runs:
        return ""
    scores = [score for run in runs for score in run]
    lost, twice = sum(score.lost for score in scores) / len(runs), max(score.twice for score in scores)
    return f"{round(lost, 1):g}" + (f", **{twice:g} s**" if twice else "")


def markdown(head, rows):
    return "\n".join("| " + " | ".join(map(str, row)) + " |" for row in [head, ["---"] * len(head), *rows])


def summary(trials, faults):
    rows = [[fault, *(entry(trials.finished(word, fault)) for word in ENSEMBLES)] for fault in faults]
    return markdown([f"Of {len(CELLS) * len(ROUTES)} sessions", *ENSEMBLES.values()], rows)


def details(trials, faults):
    rows = [
        [fault, name, len(runs), *(entry([[score] for score in column]) for column in zip(*runs))]
        for fault in faults
        for word, name in ENSEMBLES.items()
        if (runs := trials.finished(word, fault))
    ]
    return markdown([f"Of {len(ROUTES)} sessions", "Ensemble", "Trials", *CELLS], rows)
