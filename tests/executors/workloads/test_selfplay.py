from __future__ import annotations

import json
import signal
from pathlib import Path

import numpy as np
import pytest

from executors.engines import heuristic_weights
from executors.game_records import importer
from executors.workloads import games, players, selfplay, shards
from executors.workloads.contract import StopSignal, WorkloadError
from executors.workloads.engines import Random
from executors.workloads.games.dropk import DropK
from executors.workloads.nn import net
from executors.workloads.nn.modelfile import NetSpec
from executors.workloads.recorder import SEARCH_SHARE, Recorder, targets
from executors.workloads.selfplay import Seating, play
from executors.workloads.shards import Positions
from tests.executors.workloads import programs

pytestmark = pytest.mark.system

SMALL = ["--channels", "8", "--blocks", "1", "--engine", "gumbel-mcts", "--simulations", "4"]


@pytest.fixture
def model(tmp_path: Path) -> str:
    """A model file. Without one, a selfplay process spends seconds on importing torch."""
    game = games.load("connect4_2p")
    net.save(tmp_path / "model.pt", net.untrained(game, NetSpec(game.key, 8, 1), 1), 0)
    return str(tmp_path / "model.pt")


def run_in_process(job_dir: Path, *words: str) -> int:
    return selfplay.main(["--job-dir", str(job_dir), *words], StopSignal())


def load(game: DropK, job_dir: Path) -> list[Positions]:
    paths = sorted((job_dir / "out").glob("games-*.npz"))
    return [shards.read(path, game.key, game.height, game.width, game.players) for path in paths]


@pytest.mark.smoke
def test_the_same_seed_gives_the_same_bytes_and_another_seed_other_games(tmp_path: Path, model: str) -> None:
    words = ["--config", "connect4_2p", "--games", "6", "--batch", "4", "--model", model, *SMALL]
    process = programs.start(tmp_path / "a", "selfplay", *words, "--seed", "7")
    assert programs.finish(process) == (0, "")
    run_in_process(tmp_path / "b", *words, "--seed", "7")
    run_in_process(tmp_path / "c", *words, "--seed", "8")
    a, b, c = ((tmp_path / name / "out" / "games-00000.npz").read_bytes() for name in "abc")
    assert a == b
    assert a != c
    assert programs.result(tmp_path / "a")["counts"]["games"] == 6
    lines = programs.progress(tmp_path / "a")
    assert lines[0]["counts"]["games"] == 0
    assert lines[-1]["counts"].items() <= programs.result(tmp_path / "a")["counts"].items()
    assert lines[-1]["total"] == {"games": 6}


@pytest.mark.parametrize(
    ("key", "engine"), [("connect4_2p", "gumbel-mcts"), ("hex8_3p", "gumbel-mcts"), ("hex8_3p", "diverse")]
)
def test_every_recorded_game_can_be_followed_ply_by_ply_to_its_score(tmp_path: Path, key: str, engine: str) -> None:
    game = games.load(key)
    words = ["--config", key, "--games", "9", "--batch", "4", "--opening-plies", "3", "--shard-games", "4"]
    assert run_in_process(tmp_path, *words, *SMALL, "--engine", engine) == 0
    parts = load(game, tmp_path)
    assert len(parts) > 1
    found = Positions.join(parts)
    assert sorted(set(found.game.tolist())) == list(range(9))
    assert np.allclose(found.score.sum(1), 1, atol=0.01)
    assert np.allclose(found.policy.sum(1), 1, atol=0.01)
    for number in range(9):
        rows = found.take(found.game == number)
        assert rows.ply.tolist() == list(range(len(rows)))
        discs = (rows.observation >= 2).sum((1, 2))
        assert 0 <= discs[0] <= 3
        assert (np.diff(discs) == 1).all()
        # Scores are relative to the player to move, so that player's score appears in the last seat one ply later.
        for ply in range(1, len(rows)):
            assert np.array_equal(rows.score[ply], np.roll(rows.score[ply - 1], -1))
        # A full column has no landing cell and must not be a policy target.
        landing = (rows.observation == 1).any(1)
        assert (rows.policy[~landing] == 0).all()


@pytest.mark.parametrize(("engine", "players_of_a_game"), [("mixed", {1}), ("diverse", {1, 2, 3})])
def test_engines_are_drawn_for_each_game_or_for_each_seat(engine: str, players_of_a_game: set[int]) -> None:
    game = games.load("hex8_3p")
    chosen = selfplay.parser().parse_args(["--config", game.key, "--games", "40", "--job-dir", "x", *SMALL])
    seating = selfplay.seat(engine, game, NetSpec(game.key, 8, 1), chosen)
    assert seating.seats is not None
    assert {len(set(seats)) for seats in seating.seats.tolist()} == players_of_a_game
    assert set(seating.seats.flat) == {0, 1, 2, 3}
    whole = seating.decide(game.start(40), np.arange(40))
    assert game.legal(game.start(40))[np.arange(40), whole.action].all()


def test_finished_games_make_room_for_the_next_in_the_queue() -> None:
    game = games.load("connect4_2p")
    generator = players.generator(1, 0)
    recorder = Recorder(game, 1, 50)
    in_play: list[int] = []

    class Counting(Random[object]):  # type: ignore[type-var]
        def decide(self, state: object) -> object:  # type: ignore[override]
            in_play.append(len(game.done(state)))  # type: ignore[arg-type]
            return super().decide(state)

    engine = Counting(game, generator)  # type: ignore[arg-type]
    finished = list(play(game, Seating(game, [engine]), recorder, 50, 8, 0, generator, StopSignal()))  # type: ignore[arg-type]
    assert finished[-1] == 50
    assert finished == sorted(finished)
    for count, plying in zip([0, *finished], in_play, strict=False):
        assert plying == min(8, 50 - count)
    drained = recorder.drain()
    assert drained.games == 50
    assert len(recorder.drain()) == 0


def test_sigterm_keeps_the_finished_games_and_says_so(tmp_path: Path, model: str) -> None:
    process = programs.start(
        tmp_path, "selfplay", "--config", "connect4_2p", "--games", "100000", "--batch", "16", "--model", model, *SMALL
    )
    programs.wait_while_running(
        lambda: any(line["counts"]["games"] >= 5 for line in programs.progress(tmp_path)), process
    )
    process.send_signal(signal.SIGTERM)
    assert programs.finish(process) == (0, "")
    found = programs.result(tmp_path)
    assert found["stopped"] is True
    (part,) = load(games.load("connect4_2p"), tmp_path)
    counts = {"games": part.games, "positions": len(part)}
    assert found["counts"].items() >= counts.items()
    assert found["outputs"] == [{"path": "games-00000.npz", "kind": "games", "counts": counts}]
    assert json.loads((tmp_path / "out" / "manifest.json").read_text())["counts"] == counts


def test_being_stopped_before_the_first_game_ended_is_an_error(tmp_path: Path) -> None:
    stop = StopSignal()
    stop.requested = True
    with pytest.raises(WorkloadError):
        selfplay.main(["--config", "connect4_2p", "--job-dir", str(tmp_path)], stop)
    assert not (tmp_path / "result.json").exists()
    assert run_in_process(tmp_path, "--config", "connect4_2p") == 0


def test_a_stop_after_the_last_game_keeps_the_games(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    stop, write_file = StopSignal(), selfplay.write_atomically

    def write_manifest_and_stop(path: Path, content: bytes) -> None:
        write_file(path, content)
        stop.requested |= path.name == "manifest.json"

    monkeypatch.setattr(selfplay, "write_atomically", write_manifest_and_stop)
    words = ["--config", "connect4_2p", "--games", "2", "--engine", "random", "--job-dir", str(tmp_path)]
    assert selfplay.main(words, stop) == 0
    result = programs.result(tmp_path)
    assert (result["counts"]["games"], result["stopped"]) == (2, True)


@pytest.mark.parametrize("engine", ["random", "heuristic", "policy-only"])
def test_every_engine_can_play_for_data(tmp_path: Path, engine: str) -> None:
    words = ["--config", "hex8_4p", "--games", "4", "--engine", engine, "--channels", "4", "--blocks", "0"]
    assert run_in_process(tmp_path, *words) == 0
    assert programs.result(tmp_path)["counts"]["games"] == 4


def test_score_targets_blend_outcomes_with_later_search_values() -> None:
    ply, nan = np.array([0, 1, 0, 1]), np.nan
    score = np.array([[1, 0], [0, 1], [0.5, 0.5], [0.5, 0.5]], np.float32)
    share = SEARCH_SHARE
    found = targets(score, np.array([0.7, 0.2, nan, nan]), ply)
    last = share * 0.2
    first = share * 0.7 + (1 - share) * (1 - last)
    assert np.allclose(found, [[first, 1 - first], [last, 1 - last], [0.5, 0.5], [0.5, 0.5]])


def test_remaining_score_is_split_among_other_seats_by_later_plies() -> None:
    score = np.array([[0, 0, 1], [1, 0, 0]], np.float32)
    found = targets(score, np.array([0.4, np.nan]), np.array([0, 0]))
    assert np.allclose(found[0], [0.04, 0, 0.96])
    won = targets(np.array([[1, 0, 0]], np.float32), np.array([0.6]), np.array([0]))
    assert np.allclose(won, [[0.96, 0.02, 0.02]]), "nobody else scored"


def test_the_heuristic_plays_with_the_weights_it_is_given(tmp_path: Path) -> None:
    words = ["--config", "connect4_2p", "--engine", "heuristic", "--games", "20", "--seed", "1", "--job-dir"]
    file = tmp_path / "weights"
    file.write_text(heuristic_weights.encode_weights({"build": "2", "block": "2"}))
    made = []
    for name, more in (("own", []), ("none", ["--weights="]), ("given", ["--weights", str(file)])):
        assert selfplay.main([*words, str(tmp_path / name), *more], StopSignal()) == 0
        made.append((tmp_path / name / "out/games-00000.npz").read_bytes())
    assert made[0] == made[1] != made[2]
    with pytest.raises(WorkloadError, match=str(tmp_path / "nothing")):
        selfplay.main([*words, str(tmp_path / "own"), "--weights", str(tmp_path / "nothing")], StopSignal())


@pytest.mark.parametrize(("key", "plies"), [("connect4_2p", 20), ("connect4_2p", 64), ("hex8_3p", 64)])
def test_a_file_has_every_game_that_is_counted_however_long_the_openings_are(
    tmp_path: Path, key: str, plies: int
) -> None:
    words = ["--config", key, "--games", "200", "--shard-games", "50", "--opening-plies", str(plies)]
    assert selfplay.main([*words, "--job-dir", str(tmp_path)], StopSignal()) == 0
    outputs = programs.result(tmp_path)["outputs"]
    assert sum(one["counts"]["games"] for one in outputs) == 200
    for one in outputs:
        assert importer.inspect_npz_shard(tmp_path / "out" / one["path"]) == (key, one["counts"]["games"])
