import pytest

from tests.system.clients.interposer import Interposer


@pytest.fixture(params=["zoo", pytest.param("apache", marks=[pytest.mark.apache, pytest.mark.full])])
def kind(request):
    """The kind of server. The run against Apache validates the test itself."""
    return request.param


@pytest.fixture
def interpose(server, cleanup):
    def start(*arguments, **options):
        relay = Interposer(server, *arguments, **options)
        cleanup.callback(relay.close)
        return relay

    return start
