"""The markers of the tests that install their own tools."""

import pytest

# These tests share package managers, build folders and costly fixtures.
ONE_AT_A_TIME = pytest.mark.xdist_group("deploy")
# The timeout includes the first installation.
INSTALLS = [pytest.mark.release, pytest.mark.apt, pytest.mark.mounts, pytest.mark.timeout(3600), ONE_AT_A_TIME]
SANDBOXED = [*INSTALLS, pytest.mark.namespaces, pytest.mark.cgroups]
