"""`ringrift-node models` and `games add`."""

from __future__ import annotations

import gzip
import json
import re
from pathlib import Path
from typing import Any

from ringrift_cluster.cli.render.lineage import build_code_version_labels
from statemachine.commands.artifacts import DropHolder, ForgetArtifact
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import AddWork, CancelWork, ClaimWork
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.types import Input, Output, PeerFacts
from tests.support.fake_voters import FakeVoter
from tests.support.messages import mentions

#: The voter as a live node, so that the files that it stores are available.
STORING_VOTER = JoinPeer(
    "a", 1, "boot", "voter", "http://127.0.0.1:1", PeerFacts(feature_level=SUPPORTED_FEATURE_LEVEL)
)


def test_models_are_brought_in_and_written_to_files(cli: Any, tmp_path: Path) -> None:
    (tmp_path / "net.pt").write_bytes(b"weights")
    assert mentions(cli("models", "add", "hex8_2p", str(tmp_path / "net.pt")), "g1 hex8_2p")
    assert "none.pt" in cli("models", "add", "hex8_2p", str(tmp_path / "none.pt"), code=2)
    assert "hex8_2p" in cli("models", "get", "hex8_2p", code=5)
    for words in (("get",), ("rollback", "--reason", "x")):
        assert "hex9_2p" in cli("models", *words, "hex9_2p", code=5)
    cli("models", "promote", "hex8_2p", "g1", "--reason", "the best of last year")
    assert re.search(" champion .*(now|ago) .*(now|ago)", cli("models"))
    assert cli("models", "show", "hex8_2p", "--json") == cli("models", "show", "g1", "--json")
    for number, words in enumerate(((), ("g1",), ("hex8_2p",), ("hex8_2p", "g1"), ("hex8_2p/g1",))):
        out = tmp_path / f"best{number}.pt"
        assert "g1" in cli("models", "get", *words, "--out", str(out))
        assert out.read_bytes() == b"weights"
    assert "g7" in cli("models", "get", "hex8_2p", "g7", code=5)


def test_a_model_tells_where_it_comes_from_is_kept_and_made_again(cli: Any, voter: FakeVoter) -> None:
    model = Output("m.pt", "ab" * 32, 5, "model")
    games = Output("g.txt", "cd" * 32, 5, "games", {"games": 1_200})
    first, then = "c" * 40, f"{'d' * 40}-dirty"
    for work, kind, inputs, made, commit in (
        ("s", "selfplay", (), games, first),
        ("t", "training", (Input("games-0", games.digest),), model, then),
    ):
        voter.commit_commands(
            AddWork(work, kind, "hex8_2p", inputs=inputs), ClaimWork(f"c-{work}", "gpu-1", work_types=(kind,))
        )
        fence = voter.machine.state.jobs[f"{work}.1"].fence
        voter.commit_commands(CompleteJob(f"{work}.1", fence, {"games": 1_200}, {"commit": commit}, (made,)))
    said = cli("models", "show", "g1")
    assert mentions(said, "hex8_2p g1 candidate 1,200 cccccccccccc dddddddddddd")
    assert json.loads(cli("models", "show", "hex8_2p", "g1", "--json"))["derivation"]["window"]["games"] == 1_200
    cli("models", "show", "a", "b", "c", code=2)
    assert mentions(cli("models", "pin", "g1"), "hex8_2p g1")
    assert voter.machine.state.models[model.digest].kept is True
    assert cli("models", "show", "g1") != said
    cli("models", "unpin", "g1")
    assert voter.machine.state.models[model.digest].kept is False
    before = set(voter.machine.state.work)
    cli("models", "reproduce", "g1")
    (name,) = set(voter.machine.state.work) - before
    assert mentions(cli("work", "show", name), "g1")
    voter.commit_commands(CancelWork(name), ForgetArtifact(games.digest))
    assert "games-0" in cli("models", "reproduce", "g1", code=1)


def test_versions_that_would_be_called_alike_have_their_digests() -> None:
    one, other, clean = "1" * 64, "2" * 64, "3" * 64
    commits = {one: f"{'b' * 40}-dirty", other: f"{'b' * 40}-dirty", clean: "b" * 40}
    labels = build_code_version_labels(commits)
    assert labels[clean] == "b" * 12
    assert mentions(labels[one], "b" * 12, one[:12])
    assert mentions(labels[other], "b" * 12, other[:12])


def seed_configs_with_own_trainer(cli: Any) -> None:
    cli("settings", "seed", "fleet")
    cli("settings", "change", "template/training", 'argv=["train", "{init}"]')


def test_games_that_a_team_has_count_for_the_training_of_their_config(
    cli: Any, voter: FakeVoter, tmp_path: Path
) -> None:
    old, odd = tmp_path / "old.jsonl", tmp_path / "odd"
    old.write_text('{"moves": [1]}\n{"moves": [2]}\n{"moves": [1]}\n')
    odd.write_bytes(b"\0")
    words = ("games", "add", "hex8_2p", str(old), str(odd), str(tmp_path / "none"))
    assert "hex8_2p" in cli(*words, code=5)
    seed_configs_with_own_trainer(cli)
    voter.commit_commands(STORING_VOTER)
    said = cli(*words)
    assert re.search(r"old.jsonl +2 .*\b1\b", said)
    assert re.search(r"odd +0 .*--games", said)
    assert re.search(r"none +0 +\S", said)
    assert voter.machine.state.totals["hex8_2p"].games == 2
    assert re.search(r"old.jsonl +0 +\S", cli(*words[:4], code=1))
    assert json.loads(cli(*words[:3], str(odd), "--games", "50", "--json"))["games"] == 50
    assert voter.machine.state.totals["hex8_2p"].games == 52


def test_games_add_restores_missing_files_without_counting_them_again(
    cli: Any, voter: FakeVoter, tmp_path: Path
) -> None:
    plain, compressed = tmp_path / "plain.jsonl", tmp_path / "compressed.jsonl.gz"
    plain.write_text('{"moves": [1]}\n{"moves": [2]}\n')
    compressed.write_bytes(gzip.compress(b'{"moves": [3]}\n'))
    seed_configs_with_own_trainer(cli)
    words = ("games", "add", "hex8_2p", str(plain), str(compressed), "--json")
    state = voter.machine.state

    def count_restored_games() -> list[int]:
        return [file["restored"] for file in json.loads(cli(*words))["files"]]

    assert count_restored_games() == [0, 0]
    # The holder is listed but unreachable, so only an exact copy is recognized.
    assert count_restored_games() == [2, 0]
    voter.commit_commands(STORING_VOTER, *(DropHolder(digest, "a") for digest in state.artifacts))
    assert count_restored_games() == [2, 1]
    assert all(artifact.holders == ("a",) for artifact in state.artifacts.values())
    cli(*words, code=1)
    assert state.totals["hex8_2p"].games == 3


def test_a_champion_is_rolled_back_by_a_command(cli: Any) -> None:
    words = ("models", "rollback", "hex8_2p", "a" * 64)
    assert "hex8_2p" in cli(*words, "--reason", "loses to random", code=5)


def test_an_operator_promotes_a_candidate_by_a_command(cli: Any) -> None:
    words = ("models", "promote", "hex8_2p", "a" * 64)
    assert "a" * 12 in cli(*words, "--reason", "wins in the arena", code=5)
