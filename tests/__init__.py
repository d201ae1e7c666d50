"""Makes `tests.system` a package, whatever else is installed under the name `tests`."""
