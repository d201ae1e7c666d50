"""Every link in the Markdown files leads to a file and a heading, and every path that they mention exists."""

import re
from pathlib import Path

import pytest

from tests.system import ROOT

GUIDES = Path(ROOT, "src/guide")
PAGES = [*sorted(GUIDES.glob("*.md")), *Path(ROOT).glob("README.md"), *sorted(Path(ROOT).glob("*/README.md"))]
DEFINITION = re.compile(r"^\[([^]]+)\]: (.+)$", re.M)

each_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))


def without_blocks(page):
    return re.sub(r"(?ms)^```.*?^```$", "", page.read_text(encoding="utf-8"))


def anchors(page):
    headings = re.findall(r"(?m)^#+ (.+)$", without_blocks(page))
    return {re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings}


@each_page
def test_links_have_targets(page):
    text = re.sub(r"`[^`]*`", "code", without_blocks(page))
    definitions = {label.lower(): target for label, target in DEFINITION.findall(text)}
    labels = re.findall(r"\[([^]]+)\](?![(\[])", DEFINITION.sub("", text))
    assert {" ".join(label.lower().split()) for label in labels} == definitions.keys()
    for link in [*re.findall(r"\]\((?!https?:)([^)]+)\)", text), *definitions.values()]:
        file, _, anchor = link.partition("#")
        target = page.parent / file if file else page
        assert target.exists() and (not anchor or anchor in anchors(target)), link


def test_rustdoc_has_the_same_links():
    in_guides = {
        (label, "crate::guide::" + target.replace(".md", ""))
        for page in GUIDES.glob("*.md")
        for label, target in DEFINITION.findall(without_blocks(page))
    }
    assert set(DEFINITION.findall(without_blocks(GUIDES / "links.txt"))) == in_guides


@each_page
def test_mentioned_paths_exist(page):
    paths = re.findall(r"(?<![\w/.-])(?:src|tests|benches|fio-profiles|\.ci)/[\w/.-]*\w", page.read_text(encoding="utf-8"))
    assert [path for path in paths if not Path(ROOT, path).exists()] == []
