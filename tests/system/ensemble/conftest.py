"""The fixtures of a scenario. See scenario.py."""

import os

import pytest

from tests.system.ensemble.scenario import layout
from tests.system.lib.load import Load


@pytest.fixture
def ensemble(plan, new_ensemble, mount, two_shards):
    folders = {plan.small_disk: os.path.join(mount("ext4"), "data")} if plan.small_disk else None
    ensemble = new_ensemble(**layout(plan.word), network=plan.network, config=plan.config, initial=plan.initial, folders=folders)
    ensemble.start(plan.start)
    return ensemble


@pytest.fixture
def load(plan, ensemble, cleanup, seed, tmp_path):
    load = Load(ensemble, tmp_path / "history.txt", seed=seed, **plan.load)
    cleanup.callback(load.close)
    load.start()
    return load
