"""Runs the tutorial. Where the reader looks at the output of the watch, the test waits for it."""

import pytest

from tests.system.guides.test_guides import read, run_examples


def until(condition):
    """`run_examples` bounds the wait."""
    return f"\nuntil {condition}; do sleep 0.1; done"


AFTER = {
    "watch -R -d /shop &": "> events &" + until("grep 'Watching /shop' events"),
    "set /shop/config/color green": until("grep 'NodeDataChanged.*green' events"),
    # A watch misses a change while it reconnects. The reader waits for its line `Reconnected`.
    "set /shop/config/color red": "\nuntil grep 'NodeDataChanged.*red' events; do zoo-server shell set /shop/config/color red; done",
}


@pytest.mark.system
@pytest.mark.xdist_group("default_ports")
def test_tutorial(tmp_path):
    text = read("src/guide/start/tutorial.md")
    for command, addition in AFTER.items():
        assert text.count(command) == 1, command
        text = text.replace(command, command + addition)
    run_examples(text, tmp_path)
