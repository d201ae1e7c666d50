"""Compares the traces of two servers by step and field, allowing for the accepted differences."""

import json
import re
from collections import namedtuple
from pathlib import Path

from tests.system.lib.releases import NEWEST

Difference = namedtuple("Difference", "step field left right")
Rule = namedtuple("Rule", "line scenarios patterns")

ABSENT = "(absent)"
ACCEPTED_FILE, LATER_FILE = Path(__file__).with_name("accepted.txt"), Path(__file__).with_name("later.json")
SHOWN_MAX = 30


def differences(left, right):
    """All differences between two traces of one scenario, as (difference, both sides' frames)."""
    found = []
    for number in range(max(len(left), len(right))):
        if number >= len(left) or number >= len(right):
            longer = (left if number < len(left) else right)[number]["step"]
            found.append(
                (
                    Difference(longer, "step", "there" if number < len(left) else ABSENT, "there" if number < len(right) else ABSENT),
                    None,
                    None,
                )
            )
            break
        one, other = left[number], right[number]
        if one["step"] != other["step"]:
            found.append((Difference(one["step"], "step", one["step"], other["step"]), None, None))
            break
        for difference in step_differences(one["step"], one["frames"], other["frames"]):
            found.append((difference, one["frames"], other["frames"]))
    return found


def step_differences(step, left, right):
    if [f["kind"] for f in left] != [f["kind"] for f in right]:
        # The frames do not line up, so a comparison by field would be misleading.
        return [Difference(step, "frames", summary(left), summary(right))]
    order = [[(f.get("op") or f.get("type"), f.get("xid")) for f in side] for side in (left, right)]
    if order[0] != order[1]:
        return [Difference(step, "order", *(" ".join(f"{op}({xid})" for op, xid in o) for o in order))]
    found = []
    for index, (one, other) in enumerate(zip(left, right)):
        prefix = f"{index}." if len(left) > 1 else ""
        for name in [*one, *(name for name in other if name not in one)]:
            a, b = one.get(name, ABSENT), other.get(name, ABSENT)
            if a != b:
                found.append(Difference(step, f"{prefix}{one['kind']}.{name}", a, b))
    return found


def summary(frames):
    """Formats frames as one readable line."""
    parts = []
    for frame in frames:
        rest = ", ".join(f"{k}={v}" for k, v in frame.items() if k not in ("kind", "len"))
        parts.append(f"{frame['kind']}({rest})" if rest else frame["kind"])
    return " + ".join(parts) or "nothing"


def accepted_rules():
    for number, line in enumerate(ACCEPTED_FILE.read_text().splitlines(), 1):
        if line and not line.startswith("#"):
            parts = [part.strip() for part in line.split(" | ")]
            assert len(parts) == 6 and parts[5], f"accepted.txt:{number}: expected six parts separated by ` | `, with the reason last"
            yield Rule(number, parts[0].split(), [re.compile(".*".join(map(re.escape, part.split("*"))), re.DOTALL) for part in parts[1:5]])


def complaints(scenario, left, right, is_newest):
    """Describes the differences that neither later.json nor accepted.txt explains, and the rules that match nothing."""
    later = {} if is_newest else json.loads(LATER_FILE.read_text())["steps"].get(scenario, {})
    case = f"{scenario}@newest" if is_newest else scenario
    rules = [rule for rule in accepted_rules() if scenario in rule.scenarios or case in rule.scenarios]
    unused, lines = {rule.line for rule in rules if case in rule.scenarios}, []
    for difference, frames, _ in differences(left, right):
        step = difference.step
        if frames is not None and step in later and difference in step_differences(step, frames, later[step]):
            continue
        for rule in rules:
            if all(pattern.fullmatch(str(part)) for pattern, part in zip(rule.patterns, difference)):
                unused.discard(rule.line)
                break
        else:
            lines.append(f"{step[:160]}\n    {difference.field}\n        Apache: {difference.left}\n        ours:   {difference.right}")
    if len(lines) > SHOWN_MAX:
        lines[SHOWN_MAX:] = [f"... and {len(lines) - SHOWN_MAX} more differences"]
    return lines + [f"accepted.txt:{line} no longer matches anything" for line in sorted(unused)]


def record_later(scenario, left, right):
    """Saves the steps of `right` that differ from `left` in later.json, one per line."""
    later = json.loads(LATER_FILE.read_text())
    steps = later["steps"][scenario] = {difference.step: frames for difference, _, frames in differences(left, right)}
    assert None not in steps.values(), "the steps do not line up"
    blocks = [
        f"{json.dumps(name)}: {{\n" + ",\n".join(f"  {json.dumps(step)}: {json.dumps(frames)}" for step, frames in steps.items()) + "\n}"
        for name, steps in later["steps"].items()
        if steps
    ]
    LATER_FILE.write_text(f'{{"release": {json.dumps(NEWEST)}, "steps": {{\n' + ",\n".join(blocks) + "\n}}\n")
