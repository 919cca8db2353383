"""What an operator sees of a node with deviating games, and the commands that remove or restore those games."""

from __future__ import annotations

import json
from typing import Any

import httpx
import pytest

from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay
from tests.support.fake_voters import FakeVoter
from tests.support.playing_nodes import PlayingCluster
from tests.support.state_machine import CONFIG

FIGURES = "1.0 moves, against 40.0"


@pytest.fixture
def files(voter: FakeVoter) -> dict[str, str]:
    """The node `bad` has played an old and a new file, and is excluded."""
    cluster = PlayingCluster()
    cluster.add_players("good", "bad")
    files = {"old": cluster.play("bad", 3)}
    cluster.advance_time(120_000, beating=["a", "good", "bad"])
    files |= {"new": cluster.play("bad", 4), "good": cluster.play("good")}
    cluster.apply_steps(ExcludeFromSelfplay(CONFIG, "bad", FIGURES))
    voter.adopt(cluster.machine)
    return files


def list_files(cli: Any) -> dict[str, tuple[str, bool]]:
    listing = json.loads(cli("games", "list", CONFIG, "--json"))
    return {file["file"]: (file["node_id"], file["excluded"]) for file in listing["files"]}


def list_deviation_alerts(url: str) -> list[dict[str, Any]]:
    return [alert for alert in httpx.get(f"{url}/status").json()["alarms"] if alert["kind"] == "deviating_nodes"]


def test_listing_alert_and_explanation_name_the_node(cli: Any, url: str, files: dict[str, str]) -> None:
    assert list_files(cli) == {files["good"]: ("good", False), files["new"]: ("bad", True), files["old"]: ("bad", True)}
    assert "bad" in cli("games", "list", CONFIG)
    (alert,) = list_deviation_alerts(url)
    assert alert["faulty_node"] == "bad"
    assert FIGURES in alert["sentence"]
    assert FIGURES in " ".join(cli("why", "bad").split())


@pytest.mark.usefixtures("files")
@pytest.mark.parametrize("action", ["readmit", "drain"])
def test_alert_ends_when_an_operator_acts(cli: Any, url: str, action: str) -> None:
    cli("nodes", action, "bad")
    assert list_deviation_alerts(url) == []


def test_trust_restores_the_games(cli: Any, files: dict[str, str]) -> None:
    cli("nodes", "readmit", "good", code=5)
    assert json.loads(cli("nodes", "readmit", "bad", "--trust", "--json"))["result"]["restored_games"] == 7
    assert list_files(cli)[files["old"]] == ("bad", False)


def test_games_are_removed_by_node_and_age(cli: Any, files: dict[str, str]) -> None:
    cli("games", "remove", CONFIG, "--node", "bad", "--since", "1m", "--yes")
    assert list_files(cli).keys() == {files["old"], files["good"]}
    cli("games", "remove", CONFIG, "--node", "bad", "--since", "1m", "--yes", code=5)
    cli("games", "remove", CONFIG, "--node", "bad", "--yes")
    assert list_files(cli).keys() == {files["good"]}


def test_unclear_selection_removes_nothing(cli: Any, url: str, files: dict[str, str]) -> None:
    for words in (
        [],
        ["--node", "bad"],
        [files["good"], "--node", "bad"],
        ["--since", "1m"],
        ["--node", "bad", "--since", "0s"],
    ):
        cli("games", "remove", CONFIG, *words, code=2)
    for words in ([CONFIG, "--node", "unknown"], ["other", "--node", "bad"]):
        cli("games", "remove", *words, "--yes", code=5)
    for body in ({}, {"files": [files["good"]], "node_id": "bad"}, {"files": [files["good"]], "max_age_seconds": 1}):
        assert httpx.post(f"{url}/artifacts/remove", json=body).status_code == 400
    assert len(list_files(cli)) == 3
