"""A scenario checks that its rules in accepted.txt match. This checks that no rule has lost its scenario."""

import importlib

from tests.system.side_by_side.compare import accepted_rules


def test_accepted_rules_name_scenarios():
    for rule in accepted_rules():
        for module, name in (scenario.removesuffix("@newest").split(".") for scenario in rule.scenarios):
            assert hasattr(importlib.import_module(f"tests.system.side_by_side.test_{module}"), f"test_{name}")
