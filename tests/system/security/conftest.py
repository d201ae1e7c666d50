from tests.system.admin.conftest import start_admin  # noqa: F401
