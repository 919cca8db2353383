"""Every name that the manual of the previous release teaches still exists, unless the changelog names it.

`tests/docs/reference/test_reference.py` ensures that today's pages match the code.
"""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from tests.compat.manual.names import RECORDING, NamesBySubject, iter_names_of_line, read_taught_names

CHANGELOG = Path(__file__).parents[3] / "CHANGELOG.md"


def list_unannounced_removals(old: NamesBySubject, new: NamesBySubject, announcements: str) -> list[str]:
    """Return the removed subjects and members that no code span of the announcements contains."""
    code_spans = [" ".join(span.split()) for span in re.findall(r"`([^`]+)`", announcements)]

    def is_announced(name: str) -> bool:
        return any(re.search(rf"(?<![\w-]){re.escape(name)}(?![\w/-])", span) for span in code_spans)

    removals = []
    for subject, members in old.items():
        if subject in new:
            removals += [f"{subject} {name}" for name in members if name not in new[subject] and not is_announced(name)]
        elif not is_announced(subject.partition(": ")[2] or subject):
            removals.append(subject)
    return removals


def test_the_changelog_names_everything_that_the_manual_no_longer_teaches() -> None:
    recording = json.loads(RECORDING.read_text())
    newer_releases, heading, _ = CHANGELOG.read_text(encoding="utf-8").partition(f"\n## {recording['release']}\n")
    assert heading
    removals = list_unannounced_removals(recording["names"], read_taught_names(), newer_releases)
    assert removals == [], "restore these names, or give their upgrade step in CHANGELOG.md"


@pytest.mark.parametrize(
    ("announcements", "removals"),
    [
        ("", ["cli: jobs --peer", "cli: nodes drain"]),
        ("Use `jobs --peers`. The nodes drain.", ["cli: jobs --peer", "cli: nodes drain"]),
        ("Replace `jobs --peer NODE`.", ["cli: nodes drain"]),
        ("`--peer` and `ringrift-node nodes\n  drain` are gone.", []),
    ],
)
def test_a_removal_needs_its_whole_name_in_a_code_span(announcements: str, removals: list[str]) -> None:
    old = {"cli: jobs": ["--peer", "--limit"], "cli: nodes drain": ["--reason"]}
    new = {"cli: jobs": ["--limit", "--node"], "cli: nodes": []}
    assert list_unannounced_removals(old, new, announcements) == removals


@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("| `-o, --output [text\\|wide]` | See `--json`. |", ["-o", "--output"]),
        ("| `--gpus / --no-gpus` | Text. |", ["--gpus", "--no-gpus"]),
        ("| `NODE_ID` | The node ID. |", []),
        ("| `lease_ms` | integer | `15000` |", ["lease_ms"]),
        ("upload(path: Path, *, kind: dict[str, int] = {}, **fields: Any) -> str", ["path", "kind", "fields"]),
        ("[Shared `x`](#shared): `NODE_ID`, `-p, --param`, `limit`.", ["-p", "--param", "limit"]),
        ("Default subcommand: [`list`](#nodes-list).", []),
        ("Text with `code`.", []),
    ],
)
def test_names_are_read_from_table_rows_and_signatures(line: str, names: list[str]) -> None:
    assert list(iter_names_of_line(line)) == names
