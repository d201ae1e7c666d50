"""The driver that all applications share. trial.py has the events and the checks."""

import pytest

from tests.system.applications.driver.application import Application, Unavailable
from tests.system.applications.driver.site import request

__all__ = ["MARKS", "Application", "Unavailable", "request"]

MARKS = [pytest.mark.applications, pytest.mark.maven, pytest.mark.namespaces, pytest.mark.ext4, pytest.mark.timeout(3600)]
