import pytest

from tests.system.applications.driver.trial import check


@pytest.fixture
def trial(cleanup, tmp_path):
    """`trial(Kafka)` takes an `Application` through all events."""
    return lambda application: check(cleanup, application, tmp_path)
