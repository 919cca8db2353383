"""Each release in the changelog has a few short entries, besides its required actions."""

import re
from pathlib import Path

import pytest

CHANGELOG = (Path(__file__).parents[2] / "CHANGELOG.md").read_text(encoding="utf-8")
RELEASES = dict(re.findall(r"^## (.+)\n((?:(?!## ).*\n)*)", CHANGELOG, flags=re.MULTILINE))
REQUIRED_ACTIONS = re.compile(r"^### Required actions.*\n(?:(?!### ).*\n)*", flags=re.MULTILINE)
#: Matches a list item with its indented lines, or a row of a table.
ENTRY = re.compile(r"^(?:- |\| ).*(?:\n +\S.*)*", flags=re.MULTILINE)
MAX_ENTRIES = 20
MAX_ENTRY_LINES = 2


def list_entries(release_text: str) -> list[str]:
    return ENTRY.findall(REQUIRED_ACTIONS.sub("", release_text))


def test_every_list_counts_except_the_required_actions() -> None:
    text = "- a\n  b\n\n### Required actions in 1.0\n\n- c\n\n### Fixed in 1.0\n\n- d\n\n| e | f |\n"
    assert list_entries(text) == ["- a\n  b", "- d", "| e | f |"]


@pytest.mark.parametrize("release", RELEASES)
def test_a_release_has_few_and_short_entries(release: str) -> None:
    entries = list_entries(RELEASES[release])
    assert 0 < len(entries) <= MAX_ENTRIES
    assert [entry for entry in entries if len(entry.splitlines()) > MAX_ENTRY_LINES] == []
