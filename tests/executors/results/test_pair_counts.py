"""Pair counts that a program prints and a template's `summary` pattern captures."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest

from executors.process.shim_client import ExitRecord
from executors.results import classification, collect
from executors.results.summary import parse_pentanomial_counts
from statemachine.commands.work import AddWork
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.templates import Template
from statemachine.types import MatchResult, Tally


@pytest.mark.parametrize("text", ["[1, 200, 400, 220, 0]", "1 200 400 220 0", "1,200,400,220,0", "(1/200/400/220/0)"])
def test_printed_pair_counts_become_the_histogram_of_the_match(tmp_path: Path, text: str) -> None:
    template = Template(("referee",), summary=r"Ptnml\(0-2\): (?P<pentanomial>.+)")
    (tmp_path / "stdout.log").write_text(f"Ptnml(0-2): {text}\n")
    spec = AddWork("e", "evaluation", "chess", params={"participant_a": "new", "participant_b": "base"})
    ended = ExitRecord(0, 0, "exited")
    result = collect.collect_result(tmp_path, template, bytes)
    success = classification.classify_job_outcome(
        ended, result, Work(spec, WorkStatus.RUNNING, 1, 0, 0), template, "", ""
    )
    assert success.match == MatchResult("new", "base", (Tally(1, 1, 220, 202, 1220),), (1, 200, 400, 220, 0))
    assert success.counts["games"] == 1642


@pytest.mark.parametrize("line_end", ["", ", WL/DD Ratio: 1.02", ", WL/DD Ratio: inf"])
def test_the_pattern_in_the_manual_reads_the_output_of_fastchess(tmp_path: Path, line_end: str) -> None:
    manual = (Path(__file__).parents[3] / "docs/reference/job-templates.md").read_text(encoding="utf-8")
    (example,) = re.findall(r'^\{"summary": "Ptnml.*', manual, re.MULTILINE)
    template = Template(("fastchess",), summary=json.loads(example)["summary"])
    (tmp_path / "stdout.log").write_text(f"Ptnml(0-2): [0, 1, 2, 1, 0]\nPtnml(0-2): [3, 20, 41, 22, 14]{line_end}\n")
    spec = AddWork("e", "evaluation", "chess", params={"participant_a": "new", "participant_b": "base"})
    ended = ExitRecord(0, 0, "exited")
    result = collect.collect_result(tmp_path, template, bytes)
    success = classification.classify_job_outcome(
        ended, result, Work(spec, WorkStatus.RUNNING, 1, 0, 0), template, "", ""
    )
    assert success.match.histogram == (3, 20, 41, 22, 14)


@pytest.mark.parametrize("counts", [{"wins": 8}, {"losses": 6}, {"draws": 6}, {"games": 20, "wins": 8, "losses": 6}])
def test_game_counts_show_how_many_level_pairs_were_a_win_and_a_loss(counts: dict[str, int]) -> None:
    assert parse_pentanomial_counts("1 2 3 2 2", counts)[1] == {"games": 20, "wins": 8, "draws": 6, "losses": 6}


@pytest.mark.parametrize(
    ("text", "counts"),
    [
        ("1 2 3 2", {}),
        ("1 2 3 2 -2", {}),
        ("1 2 3 2 2.5", {}),
        ("1 2 3 2 2", {"games": 10}),
        ("1 2 3 2 2", {"wins": 10}),
        ("1 2 3 2 2", {"wins": 6, "losses": 6}),
    ],
)
def test_invalid_or_contradictory_pair_counts_are_refused(text: str, counts: dict[str, int]) -> None:
    with pytest.raises(ValueError, match=text):
        parse_pentanomial_counts(text, counts)
