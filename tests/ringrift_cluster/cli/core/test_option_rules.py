"""Options that exclude or require each other, and options that are repeated."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions


@pytest.mark.parametrize(
    ("line", "expected_words"),
    [
        ("nodes drain gpu-1 --stop-jobs --deadline 1h", "--stop-jobs --deadline"),
        ("games show --move 3 -o json", "--move --json"),
        ("games --after abc", "--after --config"),
        ("matches void m1 --node gpu-1", "--node MATCH"),
        ("tests start g1 --sprt 0,2,0.1,0.1 --confidence 0.9 --config abc", "--confidence --sprt"),
        ("work add x --needs gpus=1 --needs labels=fast", "--needs"),
        ("work add x --needs gpus=1,gpus=2", "gpus"),
        ("work add x -p lr=1 -p lr=2", "lr"),
        ("work add x -i a=w:1 -i a=w:2", "--input"),
        ("work --status failed --status pending", "--status"),
        ("games list --records --training-data", "--records --training-data"),
        ("run -e A=1 -e A=2 true", "--env"),
        ("settings change timing lease_ms=20s lease_ms=30s", "lease_ms"),
    ],
)
def test_a_command_line_with_a_lost_value_changes_nothing(
    cli: Any, voter: FakeVoter, line: str, expected_words: str
) -> None:
    voter.proposed.clear()
    assert mentions(cli(*line.split(), code=2), expected_words)
    assert not voter.proposed


def test_an_option_may_be_repeated_with_the_same_value(cli: Any, voter: FakeVoter) -> None:
    cli("work", "add", "x", "--json", "--id", "w", "--id", "w", "-p", "a=1", "-p", "a=1", "--json")
    assert voter.machine.state.work["w"].spec.params == {"a": "1"}


def test_the_arguments_of_another_program_may_repeat_an_option(cli: Any, voter: FakeVoter) -> None:
    cli("run", "--detach", "--id", "w", "echo", "--id", "a", "--id", "b")
    assert "w" in voter.machine.state.work


def test_an_environment_variable_conflicts_with_no_option(cli: Any, tmp_path: Path) -> None:
    """The fixture sets RINGRIFT_API, and --data-dir excludes --api."""
    assert "--api" not in cli("state", "dump", "--data-dir", str(tmp_path), code=2)


def test_an_empty_value_counts_as_omitted(cli: Any) -> None:
    cli("matches", "void", "--node", "gpu-1", "--since", "1h", "")


def test_the_pause_of_the_cluster_records_its_author(cli: Any, voter: FakeVoter) -> None:
    cli("pause", "--reason", "cables", "--by", "ops")
    assert mentions(voter.machine.state.cluster.pause_reason, "cables ops")


def test_options_replace_the_values_of_a_search_file(cli: Any, voter: FakeVoter) -> None:
    definition = '{"search_id": "old", "patience": 4, "generations": 5, "space": {"x": {"low": 1, "high": 2}}}'
    cli("search", "start", "--file", "-", "--id", "new", "--generations", "100", text=definition)
    spec = voter.machine.state.searches["new"].spec
    assert (spec.patience, spec.generations) == (4, 100)
