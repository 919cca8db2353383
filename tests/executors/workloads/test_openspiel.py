"""The workloads on real OpenSpiel games."""

from __future__ import annotations

import sys
from pathlib import Path

import msgspec
import numpy as np
import pytest
import torch

from executors.engines import positions, protocol
from executors.game_rules import openspiel_rules
from executors.workloads import evaluation, games, init, play, recorder, selfplay, shards, show, training
from executors.workloads.contract import StopSignal, WorkloadError
from executors.workloads.engines import Heuristic, Random, Weights
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.games.openspiel_view import OpenSpielView
from executors.workloads.nn import modelfile, net
from executors.workloads.nn.dataset import Window
from executors.workloads.nn.exported import Exported
from tests.executors.workloads import programs
from tests.support.messages import mentions

pytestmark = pytest.mark.system

#: Placement, movement, passes, extra turns, flat tensors, thousands of actions, and three players.
VARIED_GAMES = [
    "othello",
    "go(board_size=5)",
    "hex(board_size=5,swap=True)",
    "breakthrough(rows=6,columns=6)",
    "chess",
    "checkers",
    "mancala",
    "amazons(board_size=6)",
    "pentago",
    "nim",
    "ultimate_tic_tac_toe",
    "quoridor(board_size=5,players=3)",
]


def load(rules: str) -> OpenSpielGame:
    return OpenSpielGame("game", rules)


def after(game: OpenSpielGame, *actions: int) -> OpenSpielState:
    state = game.start(1)
    for action in actions:
        state = game.step(state, np.array([action]))
    return state


def random_games(game: OpenSpielGame, count: int) -> shards.Positions:
    generator, games_recorder = np.random.default_rng(0), recorder.Recorder(game, 0, count)
    seating = selfplay.Seating(game, [Random(game, generator)])
    list(selfplay.play(game, seating, games_recorder, count, count, 0, generator, StopSignal()))
    return games_recorder.drain()


@pytest.mark.parametrize(
    "rules",
    ["dots_and_boxes", *(pytest.param(rules, marks=pytest.mark.long("test-openspiel")) for rules in VARIED_GAMES)],
)
def test_one_generation_is_played_trained_gated_replayed_and_played_against(tmp_path: Path, rules: str) -> None:
    def run(workload: object, name: str, *words: object) -> Path:
        arguments = ["--config", "game", "--openspiel", rules, "--job-dir", tmp_path / name, *words]
        assert workload.main([str(word) for word in arguments], StopSignal()) == 0
        return tmp_path / name / "out"

    first = run(init, "init", "--channels", 8, "--blocks", 2) / "model.pt"
    shard = run(selfplay, "play", "--model", first, "--games", 4, "--batch", 3, "--simulations", 4) / "games-00000.npz"
    words = ("--init", first, "--data", shard, "--steps", 6, "--batch-size", 16, "--validation-share", 0.3)
    model = run(training, "train", *words) / "model.pt"
    run(evaluation, "gate", "--a", model, "--b", "random", "--groups", 2, "--simulations", 2)
    game = load(rules)
    assert programs.result(tmp_path / "gate")["counts"]["games"] == 2 * len(evaluation.seatings(game.players))

    # The stored graph computes the trained network, and so does the half-precision copy that a GPU would run.
    rows, network = shards.read_for(shard, game), net.load(model, game)[0]
    exported = Exported(game, modelfile.read_for(model, game).graph, 1)
    with torch.no_grad():
        logits, log_scores = network(torch.from_numpy(rows.observation[:5]))
    assert logits.any()
    for player, tolerance in ((exported, 1e-4), (net.playing(network, torch.device("cpu")), 0.05)):
        for actual, expected in zip(player(rows.observation[:5]), (logits, log_scores.exp()), strict=True):
            assert np.allclose(actual, expected, atol=tolerance)

    replay = positions.parse_game_positions(b"\n".join(map(msgspec.json.encode, show.read(shard, 4))))
    assert sorted(replay[-1].value) == pytest.approx(sorted(rows.score[-1]), abs=0.01)
    assert replay[0].board == OpenSpielView(game).position(game.start(1)).board

    ticks = iter(range(10**6))  # Each search seems to take a second, which keeps it small.
    opponent, moves = play.OpenSpielPlayer(game, exported, lambda: next(ticks)), []
    while (turn := protocol.parse_response(msgspec.json.encode(opponent.turn(moves)))).moves and len(moves) < 14:
        moves.append(turn.choice)
    assert sum(turn.value) == pytest.approx(1, abs=0.02)
    with pytest.raises(protocol.BadMove):
        opponent.turn(["no such move"])

    other_rules = games.load("game", "tic_tac_toe")
    for read, path in ((modelfile.read_for, model), (shards.read_for, shard)):
        with pytest.raises(WorkloadError, match="tic_tac_toe"):
            read(path, other_rules)


@pytest.mark.parametrize(
    ("rules", "reason"),
    [
        ("2048", "only one player"),
        ("phantom_ttt", "hidden"),
        ("oshi_zumo", "simultaneous"),
        ("morpion_solitaire", "player"),
        ("otello", "othello"),
        ("hex(size=7)", "size"),
        ("hex(board_size=big)", "board_size"),
        ("hex(board_size=7", "hex"),
        ("", "hex"),
    ],
)
def test_an_unsupported_game_is_refused_with_the_reason(rules: str, reason: str, capfd: pytest.CaptureFixture) -> None:
    with pytest.raises(openspiel_rules.UnsupportedGameError, match=reason):
        openspiel_rules.measure_game_properties(rules)
    assert not capfd.readouterr().err


def test_spellings_of_a_game_are_the_same_game() -> None:
    assert load("nim").openspiel == load("nim()").openspiel
    assert load("mnk(m=4,n=3)").openspiel == load("mnk(n=3,m=4)").openspiel


def test_a_missing_package_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pyspiel", None)
    with pytest.raises(WorkloadError) as error:
        load("othello")
    assert mentions(str(error.value), "openspiel")


def test_a_player_without_the_package_does_not_blame_the_model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    game = load("nim")
    network = net.untrained(game, modelfile.NetSpec.of(game, 1, 0), 0)
    (tmp_path / "model.pt").write_bytes(net.encode(network, 0, graph=False))
    monkeypatch.setitem(sys.modules, "pyspiel", None)
    with pytest.raises(WorkloadError) as error:
        play.main(["game", str(tmp_path / "model.pt")])
    assert play.OTHERS not in str(error.value)


@pytest.mark.parametrize(
    ("rules", "count"),
    [
        ("tic_tac_toe", 7),
        ("breakthrough(rows=5,columns=4)", 1),
        ("hex(board_size=3,plain_obs_tensor=True)", 1),
        ("nim", 0),
    ],
)
def test_augmented_positions_keep_their_legal_actions(rules: str, count: int) -> None:
    game = load(rules)
    assert len(game.symmetries) == count
    rows = random_games(game, 6)
    observation, policy, _, choices = Window(game, rows, 0, torch.device("cpu")).batch(0, 0, len(rows))
    assert ((policy > 0) == (choices != shards.NO_ACTION)).all()
    # Every action of these games starts on an empty cell or on one of the mover's pieces.
    for planes, actions in zip(observation.flatten(2), choices, strict=True) if count else ():
        cells = (actions[actions != shards.NO_ACTION] // game.actions_per_cell).long()
        plane = game.tensor_planes if game.actions_per_cell == 1 else int(planes[-1, 0])
        assert planes[plane, cells].all()


@pytest.mark.parametrize("rules", ["go(board_size=5)", "breakthrough(rows=5,columns=4)", "nim"])
def test_the_memory_estimate_that_sizes_the_training_window_is_close(rules: str) -> None:
    game = load(rules)
    window = Window(game, random_games(game, 6), 0, torch.device("cpu"))
    position_bytes = sum(tensor.nbytes for tensor in window.training) / len(window)
    assert openspiel_rules.measure_game_properties(rules).position_bytes == pytest.approx(position_bytes, rel=0.25)


def test_score_targets_follow_a_player_who_moves_twice() -> None:
    mover, ply = np.array([0, 0, 1, 1, 0]), np.arange(5)
    first_seat_wins = np.eye(2, dtype=np.float32)[mover]
    belief = np.where(mover == 0, 0.8, 0.2)
    target = recorder.targets(first_seat_wins, belief, ply, mover)
    assert (target[ply, mover] > 0.9).all()
    assert np.allclose(recorder.beliefs(first_seat_wins, target, ply, mover)[:, 0], belief, atol=1e-4)


def test_a_pass_changes_the_observation_and_an_endless_game_is_a_draw(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(openspiel_rules, "MAX_PLIES", 4)
    go = load("go(board_size=3)")
    assert go.identity(after(go, 0, 1, 9)) != go.identity(after(go, 9, 1, 0))
    assert go.identity(after(go, 0, 1, 4)) == go.identity(after(go, 4, 1, 0))
    cut_off = after(go, 0, 1, 4, 8)
    assert go.done(cut_off).all()
    assert go.scores(cut_off).tolist() == [[0.5, 0.5]]


def test_the_heuristic_wins_and_blocks_but_has_no_weights() -> None:
    game = load("tic_tac_toe")
    state = OpenSpielState.join([after(game, 0, 3, 1, 4), after(game, 0, 4, 1)])
    assert Heuristic(game, np.random.default_rng(0)).decide(state).policy[:, 2].tolist() == [1, 1]
    with pytest.raises(WorkloadError):
        Heuristic(game, np.random.default_rng(0), Weights(build=1))


def test_openings_repeat_only_in_a_game_that_has_too_few() -> None:
    for rules, is_distinct in (("othello", True), ("tic_tac_toe", False)):
        game = load(rules)
        state = evaluation.Openings(game, evaluation.opening_plies(game, 2), np.random.default_rng(0)).deal(300)
        assert len(state.done) == 300
        assert not state.done.any()
        assert (len(set(game.identity(state))) == 300) == is_distinct


@pytest.mark.parametrize(
    ("rules", "actions", "board"),
    [
        ("tic_tac_toe", (1, 3), (".1.", "2..", "...")),
        ("go(board_size=3)", (1, 3), ("...", "2..", ".1.")),
        ("hex(board_size=3)", (1, 3, 4), (".1.", "21.", "...")),
        ("gomoku(size=3,connect=3)", (1, 3), ("...", "2..", ".1.")),
        ("mnk(m=4,n=2,k=3)", (1, 4), (".1..", "2...")),
        ("othello", (19,), (*["." * 8] * 2, "...1....", "...11...", "...12...", *["." * 8] * 3)),
    ],
)
def test_stones_are_drawn_for_their_players(rules: str, actions: tuple[int, ...], board: tuple[str, ...]) -> None:
    game = load(rules)
    assert OpenSpielView(game).position(after(game, *actions)).board == board
