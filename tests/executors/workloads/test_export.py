"""The exported ONNX file and the OpenSpiel bot."""

from __future__ import annotations

import json
import random
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import pyspiel
import pytest
import torch

from executors.workloads import games
from executors.workloads.bot import ModelBot
from executors.workloads.contract import WorkloadError
from executors.workloads.engines import sample
from executors.workloads.export import export_model
from executors.workloads.games.base import AnyGame, Array
from executors.workloads.nn.compiled import onnxruntime
from executors.workloads.nn.layers import ResidualNet
from executors.workloads.nn.portable import FORMAT_KEY, PortableNetwork
from tests.support.messages import mentions
from tests.support.model_files import write_random_model

MANUAL = Path(__file__).parents[3] / "docs" / "training" / "use-model.md"
GO = "go(board_size=3)"
#: The actions of Pig.
ROLL, STOP = 0, 1
slow = pytest.mark.long("test-slow")


def slow_cases(*cases: object) -> list[Any]:
    return [pytest.param(*(case if isinstance(case, tuple) else [case]), marks=slow) for case in cases]


def predict(network: ResidualNet, game: AnyGame, history: list[int]) -> tuple[Array, Array]:
    """Return the policy and the scores by seat, as the training computes them."""
    state = game.start(1)
    for action in history:
        state = game.step(state, np.array([action]))
    with torch.no_grad():
        logits, log_scores = network(torch.from_numpy(game.observe(state)))
    policy = torch.softmax(logits.masked_fill(torch.from_numpy(~game.legal(state)), -torch.inf), 1)
    return policy[0].numpy(), np.roll(log_scores[0].exp().numpy(), game.mover(state)[0])


def export_and_open(folder: Path) -> Any:
    description = export_model(folder / "model.pt", folder / "model.onnx")
    onnx.checker.check_model(folder / "model.onnx", full_check=True)
    session = onnxruntime.InferenceSession(folder / "model.onnx")
    assert session.get_modelmeta().custom_metadata_map["description"] == description
    for tensor in (*session.get_inputs(), *session.get_outputs()):
        assert re.search(rf"{tensor.name}: \w+ \[{', '.join(map(str, tensor.shape))}\]", description)
    return session


class DescribedChanceNode:
    """A chance node with the replacements that the description requires."""

    def __init__(self, state: Any, last_mover: int) -> None:
        self._state = state
        self.current_player = lambda: last_mover
        self.observation_tensor = lambda: state.observation_tensor(last_mover)
        self.legal_actions_mask = lambda: [0] * state.num_distinct_actions()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._state, name)


def evaluate_from_description(session: Any, states: list[Any]) -> list[Array]:
    """Call the model like a user who has only its description, in which each input is an expression."""
    description = session.get_modelmeta().custom_metadata_map["description"]
    entries = re.findall(r"  (\w+): (\w+) \[.*\n +(.*)", description.partition("Outputs:")[0])
    inputs = {
        name: np.array([eval(expression, {"state": state}) for state in states], dtype)
        for name, dtype, expression in entries
    }
    return session.run(["policy", "value"], inputs)


@pytest.mark.system
@pytest.mark.parametrize(
    "rules",
    [
        GO,
        *slow_cases("othello", "hex(board_size=3,swap=True)", "hex(num_rows=3,num_cols=5)", "mancala", "chess", "nim"),
        *slow_cases(
            "dots_and_boxes(num_rows=3,num_cols=2)", "chinese_checkers(players=3)", "misere(game=tic_tac_toe())"
        ),
    ],
)
def test_the_description_is_enough_to_get_the_outputs_of_the_network(tmp_path: Path, rules: str) -> None:
    network = write_random_model(tmp_path / "model.pt", "game", rules)
    session = export_and_open(tmp_path)
    state = pyspiel.load_game(session.get_modelmeta().custom_metadata_map["openspiel_game"]).new_initial_state()
    states, generator = [], random.Random(0)
    while not state.is_terminal() and len(states) < 30:
        states.append(state)
        # The last action is the pass or the swap, if the game has one.
        state = state.child(state.legal_actions()[-1] if len(states) == 2 else generator.choice(state.legal_actions()))
    policies, values = evaluate_from_description(session, states)
    game = games.load("game", rules)
    for state, policy, value in zip(states, policies, values, strict=True):
        expected_policy, expected_value = predict(network, game, state.history())
        np.testing.assert_allclose(policy, expected_policy, rtol=0.005, atol=1e-6)
        np.testing.assert_allclose(value, expected_value, atol=1e-4)
    assert np.ptp(values[:, 0]) > 0.001


@pytest.mark.system
@pytest.mark.parametrize("rules", ["backgammon", *slow_cases("pig(players=3)", "einstein_wurfelt_nicht", "yacht")])
def test_the_description_is_enough_in_a_game_with_chance(tmp_path: Path, rules: str) -> None:
    network = write_random_model(tmp_path / "model.pt", "game", rules)
    session, game = export_and_open(tmp_path), games.load("game", rules)
    state, generator, last_mover = pyspiel.load_game(rules).new_initial_state(), random.Random(0), 0
    exported, continued_count = PortableNetwork(tmp_path / "model.onnx"), 0
    while not state.is_terminal() and state.move_number() < 40:
        expected_policy, expected_value = predict(network, game, state.history())
        continued_count += game.wrap_position(state).continued[0]
        if state.is_chance_node():
            _, values = evaluate_from_description(session, [DescribedChanceNode(state, last_mover)])
        else:
            last_mover = state.current_player()
            policies, values = evaluate_from_description(session, [state])
            np.testing.assert_allclose(policies[0], expected_policy, rtol=0.005, atol=1e-6)
        np.testing.assert_allclose(values[0], expected_value, atol=1e-4)
        # The search gives the exported file observations instead of inputs.
        _, scores = exported(game.observe(game.wrap_position(state)))
        np.testing.assert_allclose(np.roll(scores[0], last_mover), expected_value, atol=1e-4)
        state.apply_action(generator.choice(state.legal_actions()))
    assert (continued_count > 0) == (rules == "backgammon")


@pytest.mark.parametrize(
    ("config", "lines"), [("connect4_2p", True), *slow_cases(("hex8_3p", False), ("square19_4p", True))]
)
def test_a_built_in_game_needs_only_the_board(tmp_path: Path, config: str, lines: bool) -> None:
    network = write_random_model(tmp_path / "model.pt", config, lines=lines)
    session, game = export_and_open(tmp_path), games.load(config)
    board, history = np.zeros((game.height, game.width), np.int64), []
    # The first moves fill column 0.
    first_column_height = 5 if config.startswith("hex8") else game.height
    for column in [0] * first_column_height + [1, 3, 3, 5, 6, 5]:
        bottom_row = max(4 - column, 0) if config.startswith("hex8") else 0
        board[bottom_row + history.count(column), column] = len(history) % game.players + 1
        history.append(column)
        policy, value = session.run(["policy", "value"], {"board": board[None]})
        expected_policy, expected_value = predict(network, game, history)
        np.testing.assert_allclose(policy[0], expected_policy, atol=1e-3)
        np.testing.assert_allclose(value[0], expected_value, atol=1e-3)
    assert policy[0, 0] == 0


@slow
@pytest.mark.parametrize(("config", "rules"), [("game", GO), ("game", "chinese_checkers(players=3)"), ("hex8_3p", "")])
def test_the_search_gets_the_same_outputs_from_an_exported_file(tmp_path: Path, config: str, rules: str) -> None:
    network = write_random_model(tmp_path / "model.pt", config, rules)
    export_model(tmp_path / "model.pt", tmp_path / "model.onnx")
    exported = PortableNetwork(tmp_path / "model.onnx")
    game, generator = exported.game, np.random.default_rng(0)
    state = game.start(16)
    for _ in range(6):
        legal, (logits, scores) = game.legal(state), exported(game.observe(state))
        with torch.no_grad():
            expected_logits, log_scores = network(torch.from_numpy(game.observe(state)))
        offsets = np.where(legal, logits - expected_logits.numpy(), np.nan)
        assert (np.nanmax(offsets, 1) - np.nanmin(offsets, 1)).max() < 0.01
        np.testing.assert_allclose(scores, log_scores.exp().numpy(), atol=1e-3)
        state = game.step(state, sample(legal, generator))
        state = state.take(~game.done(state))


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with a model of tic-tac-toe, as `best.pt` and `best.onnx`."""
    folder = tmp_path_factory.mktemp("models")
    write_random_model(folder / "best.pt", "game", "tic_tac_toe")
    export_model(folder / "best.pt", folder / "best.onnx")
    return folder


def play_actions(game: Any, *actions: int) -> Any:
    state = game.new_initial_state()
    for action in actions:
        state.apply_action(action)
    return state


@pytest.mark.parametrize("name", ["best.pt", "best.onnx"])
def test_the_bot_searches_and_works_with_evaluate_bots(folder: Path, name: str) -> None:
    bot = ModelBot(folder / name, simulations=16)
    state = play_actions(pyspiel.load_game("tic_tac_toe"), 0, 3, 1, 4)
    policy, action = bot.step_with_policy(state)
    assert action == 2
    assert [action for action, _ in policy] == state.legal_actions()
    assert sum(probability for _, probability in policy) == pytest.approx(1)
    assert pyspiel.evaluate_bots(state, [bot, pyspiel.make_uniform_random_bot(1, 0)], 0) == [1, -1]


def test_the_bot_refuses_another_game_a_finished_game_and_an_empty_search(folder: Path) -> None:
    bot = ModelBot(folder / "best.pt")
    with pytest.raises(ValueError, match="misere"):
        bot.step(pyspiel.load_game("misere(game=tic_tac_toe())").new_initial_state())
    with pytest.raises(ValueError):
        bot.step(play_actions(bot.game, 0, 3, 1, 4, 2))
    with pytest.raises(ValueError, match="0"):
        ModelBot(folder / "best.pt", simulations=0)


@pytest.mark.system
def test_the_bot_plays_a_game_with_dice_and_refuses_a_chance_node(tmp_path: Path) -> None:
    write_random_model(tmp_path / "best.pt", "game", "pig(winscore=6,horizon=12)")
    export_model(tmp_path / "best.pt", tmp_path / "best.onnx")
    for name in ("best.pt", "best.onnx"):
        bot = ModelBot(tmp_path / name, simulations=16)
        state = play_actions(bot.game, ROLL, 1)
        assert sum(pyspiel.evaluate_bots(state, [bot, pyspiel.make_uniform_random_bot(1, 0)], 0)) == 0
        assert state.is_terminal()
        assert bot.step(play_actions(bot.game, ROLL, 5)) == STOP
        with pytest.raises(ValueError, match="chance_outcomes"):
            bot.step(play_actions(bot.game, ROLL))


def test_a_game_without_chance_keeps_its_inputs(folder: Path) -> None:
    names = [tensor.name for tensor in onnxruntime.InferenceSession(folder / "best.onnx").get_inputs()]
    assert names == ["observation_tensor", "legal_actions_mask", "current_player", "move_number", "last_action"]


def test_only_a_seed_varies_the_moves(folder: Path) -> None:
    for seed, varies in ((None, False), (1, True)):
        bot = ModelBot(folder / "best.pt", simulations=1, seed=seed)
        assert (len({bot.step(bot.game.new_initial_state()) for _ in range(6)}) > 1) == varies


@slow
def test_the_bot_compares_the_parameters_of_a_game_and_not_their_spelling(tmp_path: Path) -> None:
    write_random_model(tmp_path / "model.pt", "game", GO)
    bot = ModelBot(tmp_path / "model.pt", simulations=2)
    assert bot.step(pyspiel.load_game("go(komi=7.5,board_size=3)").new_initial_state()) in range(10)
    with pytest.raises(ValueError, match="komi"):
        bot.step(pyspiel.load_game("go(komi=0.5,board_size=3)").new_initial_state())


@slow
def test_connect_four_is_the_only_built_in_game_with_a_bot(tmp_path: Path) -> None:
    write_random_model(tmp_path / "model.pt", "connect4_2p")
    bot = ModelBot(tmp_path / "model.pt")
    assert bot.step(play_actions(bot.game, 5, 0, 5, 1, 5)) == 5
    assert len(pyspiel.evaluate_bots(bot.game.new_initial_state(), [bot, bot], 0)) == 2
    write_random_model(tmp_path / "model.pt", "hex8_2p")
    with pytest.raises(WorkloadError, match="hex8_2p"):
        ModelBot(tmp_path / "model.pt")


def test_files_of_other_programs_are_refused_and_nothing_is_written(folder: Path, tmp_path: Path) -> None:
    foreign, future = onnx.load(folder / "best.onnx"), onnx.load(folder / "best.onnx")
    del foreign.metadata_props[:]
    next(entry for entry in future.metadata_props if entry.key == FORMAT_KEY).value = "2"
    torch.save({"weight": torch.zeros(2)}, tmp_path / "checkpoint")
    contents = {"text": b"weights", "foreign": foreign.SerializeToString(), "future": future.SerializeToString()}
    for name, content in contents.items():
        (tmp_path / name).write_bytes(content)
    for name in (*contents, "checkpoint", "missing"):
        with pytest.raises(WorkloadError) as refusal:
            ModelBot(tmp_path / name)
        assert mentions(str(refusal.value), name)
        with pytest.raises(WorkloadError):
            export_model(tmp_path / name, tmp_path / "out.onnx")
    assert not (tmp_path / "out.onnx").exists()


def test_an_export_never_replaces_the_model(folder: Path) -> None:
    content = (folder / "best.pt").read_bytes()
    with pytest.raises(WorkloadError):
        export_model(folder / "best.pt", folder / "best.pt")
    assert (folder / "best.pt").read_bytes() == content


def run_manual_example(marker: str, folder: Path, forbidden_modules: list[str]) -> str:
    """Run the manual's Python example that contains `marker`, in a process that cannot import some modules."""
    examples = re.findall(r"^```python\n(.*?)^```", MANUAL.read_text(), re.DOTALL | re.MULTILINE)
    (example,) = (example for example in examples if marker in example)
    prelude = f"import os, sys; sys.modules.update(dict.fromkeys({forbidden_modules})); os.chdir({str(folder)!r})\n"
    return subprocess.check_output([sys.executable, "-c", prelude + example], text=True, timeout=60)


@slow
def test_the_bot_of_the_manual_has_fewer_than_ten_lines_and_needs_no_torch(folder: Path) -> None:
    (example,) = re.findall(r"```python\n([^`]*make_uniform_random_bot[^`]*)```", MANUAL.read_text())
    assert len(example.splitlines()) < 10
    assert json.loads(run_manual_example("ModelBot", folder, ["torch", "onnx", "ringrift_cluster"])) == [1, -1]


@slow
def test_the_onnx_example_of_the_manual_needs_only_onnxruntime_and_pyspiel(folder: Path) -> None:
    printed = run_manual_example("openspiel_game", folder, ["torch", "onnx", "executors", "ringrift_cluster"])
    state = pyspiel.load_game("tic_tac_toe").new_initial_state()
    policy, _ = evaluate_from_description(onnxruntime.InferenceSession(folder / "best.onnx"), [state])
    assert printed.startswith(state.action_to_string(policy.argmax()))


@slow
def test_the_onnx_example_of_the_manual_rolls_the_first_dice(tmp_path: Path) -> None:
    write_random_model(tmp_path / "model.pt", "game", "backgammon")
    export_model(tmp_path / "model.pt", tmp_path / "best.onnx")
    assert "/" in run_manual_example("openspiel_game", tmp_path, ["torch", "executors"])
