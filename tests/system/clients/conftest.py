import pytest


@pytest.fixture(params=["zoo", pytest.param("apache", marks=[pytest.mark.apache, pytest.mark.full])])
def kind(request):
    """The kind of server. The run against Apache validates the test itself."""
    return request.param
