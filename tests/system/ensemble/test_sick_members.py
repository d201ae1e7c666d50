"""A sick member costs the holders of locks nothing. `benches/compare/targets matrix` adds longer sessions, and Apache's servers."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.system.ensemble import trial
from tests.system.lib import curator

# A busy machine could end a session of 4 s by itself.
pytestmark = [pytest.mark.full, pytest.mark.quiet, pytest.mark.curator, pytest.mark.kazoo, pytest.mark.socket_kill, pytest.mark.ext4]


def test_no_session_is_lost_and_no_lock_has_two_holders(tmp_path):
    new_host = curator.build(tmp_path)
    # The trials mostly wait.
    with ThreadPoolExecutor(7) as pool:
        found = list(pool.map(lambda fault: trial.run(trial.OURS, fault, new_host, trial.SHORT_CELLS), trial.FAULTS))
    assert not [
        f"{fault}, {cell}: {score}"
        for fault, scores in zip(trial.FAULTS, found)
        for cell, score in zip(trial.SHORT_CELLS, scores)
        if score.lost or score.twice_running
    ]
