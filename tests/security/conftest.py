from tests.admin.conftest import start_admin  # noqa: F401
