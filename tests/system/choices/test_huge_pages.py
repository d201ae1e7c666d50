"""The memory limit decides whether the server may have huge pages."""

from pathlib import Path

import pytest

from tests.system.choices.test_cores import machine
from tests.system.faults.helpers import GIB
from tests.system.faults.test_cleanup import has_huge_pages


@pytest.mark.mounts
@pytest.mark.skipif("THP_enabled:\t1" not in Path("/proc/self/status").read_text(), reason="needs transparent huge pages")
@pytest.mark.parametrize("gibibytes", [1, 2])
def test_huge_pages_need_two_gibibytes(start_server, gibibytes):
    assert has_huge_pages(start_server(launch=machine(2, memory=gibibytes * GIB))) == (gibibytes == 2)
