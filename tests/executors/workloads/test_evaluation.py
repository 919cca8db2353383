from __future__ import annotations

import argparse
from pathlib import Path

import numpy as np
import pytest

from executors.engines import heuristic_weights
from executors.workloads import evaluation, games, init, players
from executors.workloads.contract import StopSignal, WorkloadError
from executors.workloads.evaluation import Openings, score, seatings
from ringrift_cluster.controllers.evaluation.failed_evaluations import CANNOT_PLAY
from tests.executors.workloads import programs


def run(job_dir: Path, *words: str) -> dict[str, object]:
    assert evaluation.main(["--job-dir", str(job_dir), *words], StopSignal()) == 0
    return programs.result(job_dir)


def test_two_players_swap_seats_and_more_rotate_alone_against_the_rest() -> None:
    assert seatings(2).tolist() == [[True, False], [False, True]]
    three = seatings(3)
    assert three.sum(1).tolist() == [1, 1, 1, 2, 2, 2]
    assert three.sum(0).tolist() == [3, 3, 3]


def test_groups_become_a_tally_and_a_histogram_of_half_points() -> None:
    # Group by group: A wins both; A loses both; a win and a draw; two draws.
    outcome = score(np.array([[0, 1], [1, 0], [0, -1], [-1, -1]]), seatings(2))
    assert outcome.histogram == [1, 0, 1, 1, 1]
    assert outcome.tally == [{"seats_a": 1, "seats_b": 1, "wins_a": 3, "wins_b": 2, "draws": 3}]
    assert (outcome.games, outcome.half_points) == (8, 9)


def test_three_players_are_tallied_by_the_size_of_the_team() -> None:
    # A alone wins its first game; the pair of A's wins when seat 0 is B's and seat 1 wins.
    outcome = score(np.array([[0, 0, -1, 1, 1, 2]]), seatings(3))
    assert outcome.tally == [
        {"seats_a": 1, "seats_b": 2, "wins_a": 1, "wins_b": 1, "draws": 1},
        {"seats_a": 2, "seats_b": 1, "wins_a": 1, "wins_b": 2, "draws": 0},
    ]
    assert len(outcome.histogram) == 13
    assert outcome.histogram[2 + 1 + 2] == 1


@pytest.mark.parametrize(("key", "size"), [("connect4_2p", 2), ("hex8_3p", 6), ("square8_4p", 8)])
def test_equal_players_share_the_points(tmp_path: Path, key: str, size: int) -> None:
    found = run(tmp_path, "--config", key, "--a", "random", "--b", "random", "--groups", "80", "--seed", "4")
    assert found["counts"] == {"games": 80 * size, "groups": 80}
    histogram = found["histogram"]
    assert isinstance(histogram, list)
    assert len(histogram) == 2 * size + 1
    assert sum(histogram) == 80
    assert sum(h * count for h, count in enumerate(histogram)) / (160 * size) == pytest.approx(0.5, abs=0.1)


def test_the_heuristic_beats_random_play_and_the_order_of_names_matters(tmp_path: Path) -> None:
    shares = []
    for a, b in (("heuristic", "random"), ("random", "heuristic")):
        found = run(tmp_path, "--config", "square8_2p", "--a", a, "--b", b, "--groups", "30")
        metrics = found["metrics"]
        assert isinstance(metrics, dict)
        shares.append(float(metrics["score"]))
    assert shares[0] > 0.8
    assert shares[1] < 0.2


@pytest.mark.system
def test_a_model_against_itself_without_randomness_wins_as_often_as_it_loses(tmp_path: Path) -> None:
    words = ["--config", "connect4_2p", "--channels", "4", "--blocks", "1", "--job-dir", str(tmp_path / "m")]
    assert init.main(words, StopSignal()) == 0
    model = str(tmp_path / "m" / "out" / "model.pt")
    search = ["--engine", "gumbel-mcts", "--simulations", "2", "--groups", "8"]
    found = run(tmp_path, "--config", "connect4_2p", "--a", model, "--b", model, *search)
    # A deterministic engine plays both games of a pair identically, so every pair is tied.
    assert found["histogram"] == [0, 0, 8, 0, 0]
    assert run(tmp_path, "--config", "connect4_2p", "--a", model, "--b", model, *search) == found


def test_openings_are_different_unfinished_and_not_decided_by_the_next_ply(monkeypatch: pytest.MonkeyPatch) -> None:
    game = games.load("connect4_2p")
    openings = Openings(game, 9, players.generator(1, 0))
    parts = [openings.deal(150), openings.deal(150)]
    state = type(parts[0]).join(parts)
    assert state.ply.tolist() == [9] * 300  # type: ignore[attr-defined]
    assert len(np.unique(game.identity(state))) == 300  # type: ignore[arg-type]
    assert not game.done(state).any()  # type: ignore[arg-type]
    assert not game.winning(state).any()  # type: ignore[arg-type]
    monkeypatch.setattr(evaluation, "OPENING_TRIES", 3)
    with pytest.raises(WorkloadError, match="--opening-plies"):
        Openings(game, 42, players.generator(1, 0)).deal(1)


@pytest.mark.parametrize("config", ["connect4_2p", "square8_2p", "hex8_2p", "hex8_3p"])
def test_independent_jobs_of_a_match_rarely_share_an_opening(config: str) -> None:
    game = games.load(config)
    plies = evaluation.opening_plies(game, 2)
    dealt = [Openings(game, plies, players.generator(seed, 0)).deal(50) for seed in range(10)]
    assert len(np.unique(game.identity(type(dealt[0]).join(dealt)))) >= 490  # type: ignore[arg-type]


def test_openings_get_longer_when_too_few_short_ones_exist(tmp_path: Path) -> None:
    game = games.load("square8_2p")
    state = Openings(game, 0, players.generator(1, 0)).deal(200)
    assert len(np.unique(game.identity(state))) == 200  # type: ignore[arg-type]
    assert state.ply.max() <= 4  # type: ignore[attr-defined]
    found = run(tmp_path, "--config", "square8_2p", "--a", "random", "--b", "random", "--opening-plies", "1")
    assert found["metrics"]["distinct_openings"] == "50"  # type: ignore[index]


def test_zero_finished_groups_are_an_error_and_no_result(tmp_path: Path) -> None:
    stop = StopSignal()
    stop.requested = True
    words = ["--config", "connect4_2p", "--a", "random", "--b", "random", "--job-dir", str(tmp_path)]
    with pytest.raises(WorkloadError):
        evaluation.main(words, stop)
    assert not (tmp_path / "result.json").exists()
    assert evaluation.main(words, StopSignal()) == 0


@pytest.mark.system
def test_each_side_uses_its_own_settings(tmp_path: Path) -> None:
    words = ["--config", "connect4_2p", "--channels", "4", "--blocks", "1", "--job-dir", str(tmp_path / "m")]
    assert init.main(words, StopSignal()) == 0
    model = str(tmp_path / "m" / "out" / "model.pt")
    both = ["--config", "connect4_2p", "--a", model, "--b", model, "--groups", "20"]
    found = run(tmp_path, *both, "--engine", "gumbel-mcts:12,policy-only:50")
    assert float(found["metrics"]["score"]) > 0.7, "a search against nearly random play"  # type: ignore[index]
    assert run(tmp_path, *both, "--engine", "policy-only:50,gumbel-mcts:12")["metrics"] != found["metrics"]
    assert players.played("gumbel-mcts:64") == (("gumbel-mcts", {"simulations": 64}),)


@pytest.mark.parametrize("words", ["alpha-beta", "gumbel-mcts:many", "policy-only,policy-only,policy-only"])
def test_an_engine_that_does_not_exist_is_refused(words: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError):
        players.played(words)


def test_an_error_says_which_player_cannot_play(tmp_path: Path) -> None:
    broken = tmp_path / "broken.pt"
    broken.write_bytes(b"no model")
    words = ["--config", "connect4_2p", "--a", "random", "--b", str(broken), "--job-dir", str(tmp_path)]
    with pytest.raises(WorkloadError, match=CANNOT_PLAY.format("b")):
        evaluation.main(words, StopSignal())


TUNED = heuristic_weights.encode_weights({"centre": "0.5", "build": "1", "block": "1"})


@pytest.mark.system
def test_the_heuristic_with_better_weights_beats_the_one_with_its_own(tmp_path: Path) -> None:
    file = tmp_path / "weights"
    file.write_text(TUNED)
    against = ["--config", "connect4_2p", "--b", "heuristic", "--groups", "60", "--seed", "1"]
    as_text, as_file = (run(tmp_path, "--a", word, *against) for word in (TUNED, str(file)))
    assert as_text["metrics"] == as_file["metrics"]
    assert float(as_text["metrics"]["score"]) > 0.7  # type: ignore[index]
    usual = heuristic_weights.encode_weights({"centre": "1"})
    assert 0.4 < float(run(tmp_path, "--a", usual, *against)["metrics"]["score"]) < 0.6  # type: ignore[index]


@pytest.mark.parametrize(
    ("text", "value"),
    [
        (heuristic_weights.encode_weights({"material": "1"}), "centre.*build.*block"),
        (heuristic_weights.encode_weights({"build": "1e9"}), "'build'"),
        ('{"best_weights": {}}', "best_weights"),
        ('{"profiles": {"other": {"weights": {}}}}', "other"),
        ("{", "{"),
    ],
)
def test_weights_that_the_heuristic_does_not_have_are_named(tmp_path: Path, text: str, value: str) -> None:
    words = ["--config", "connect4_2p", "--a", text, "--b", "random", "--job-dir", str(tmp_path)]
    with pytest.raises(WorkloadError, match=f"{CANNOT_PLAY.format('a')}.*{value}"):
        evaluation.main(words, StopSignal())
