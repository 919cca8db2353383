"""The compiled search is cached, survives a missing Numba, and agrees with the interpreter and with NumPy."""

from __future__ import annotations

import os
import pickle
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

import executors
from executors.workloads import benchmark, games
from executors.workloads._search import machine_code, position_kernels
from executors.workloads._search.positions import OpenSpielPositions
from executors.workloads.evaluator import IMPOSSIBLE, Evaluation, Evaluator
from executors.workloads.games.base import AnyGame, Array
from executors.workloads.search import GumbelSearch, softmax
from executors.workloads.trained_model import wrap_position
from tests.executors.workloads.test_batched_search import TableNetwork

#: Prints the move that searches in several threads find, and whether the process has imported Numba.
SEARCH_SCRIPT = """
import sys
from concurrent.futures import ThreadPoolExecutor
import numpy as np
from executors.workloads import games
from executors.workloads.evaluator import Evaluator
from executors.workloads.search import GumbelSearch
game = games.load("connect4_2p")
state = game.start(1)
for column in (4, 1, 4, 1, 4):
    state = game.step(state, np.array([column]))
def search(_):
    evaluate = Evaluator(game, lambda rows: (np.zeros((len(rows), 7)), np.full((len(rows), 2), 0.5)), foresight=True)
    return int(GumbelSearch(game, evaluate, 8).run(state, np.zeros((1, 7))).action[0])
print(*set(ThreadPoolExecutor(4).map(search, range(8))), "numba" in sys.modules)
"""
SEARCH_OUTPUT = "4 False\n"


class Installation:
    """A copy of the package without compiled code."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        ignored = shutil.ignore_patterns("__pycache__")
        shutil.copytree(Path(executors.__file__).parent, directory / "executors", ignore=ignored)
        self.own_cache = directory / "executors/workloads/_search/__pycache__"
        self.node_cache = directory / "node-cache"

    def hide_package(self, name: str) -> None:
        (self.directory / f"{name}.py").write_text(f"raise ModuleNotFoundError({name!r})")

    def start_search(self) -> subprocess.Popen[str]:
        variables = {"RINGRIFT_JOB_CACHE": str(self.node_cache), "XDG_CACHE_HOME": str(self.directory / "home")}
        return subprocess.Popen(
            [sys.executable, "-B", "-c", SEARCH_SCRIPT],
            cwd=self.directory,
            env=os.environ | variables | {"NUMBA_DISABLE_JIT": "1"},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )


@pytest.mark.system
def test_jobs_that_start_together_on_a_read_only_installation_fill_the_cache_of_the_node(tmp_path: Path) -> None:
    installation = Installation(tmp_path)
    installation.own_cache.touch()  # Not even root can create the directory.
    compiler, starts = tmp_path / "executors/workloads/_search/compiler.py", tmp_path / "starts"
    compiler.write_text(compiler.read_text() + f"open({str(starts)!r}, 'a').write('x')")
    searches = [installation.start_search() for _ in range(3)]
    assert [search.communicate() for search in searches] == [(SEARCH_OUTPUT, "")] * 3
    assert starts.read_text() == "x"
    assert len(list(installation.node_cache.iterdir())) == 1
    installation.hide_package("numba")
    assert installation.start_search().communicate() == (SEARCH_OUTPUT, "")


def test_a_frozen_compiler_does_not_block_other_processes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_code, "_iter_cache_directories", lambda: [tmp_path])
    monkeypatch.setattr(machine_code, "_run_compiler", lambda: b"code")
    with machine_code._lock_directory(tmp_path):
        monkeypatch.setattr(machine_code, "_LOCK_WAIT_S", 0.001)
        monkeypatch.setattr(machine_code, "_LOCK_POLL_S", 0)
        assert machine_code._compile_and_cache_code("name") == machine_code._read_cached_code("name") == b"code"


@pytest.mark.parametrize("kept_bytes", [0, 32, 1_000])
def test_a_damaged_file_is_skipped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kept_bytes: int) -> None:
    assert machine_code.is_compiled()
    name = machine_code._name_cache_file()
    intact_file = next(path for folder in machine_code._iter_cache_directories() if (path := folder / name).exists())
    code = machine_code._read_cached_code(name)
    (tmp_path / name).write_bytes(intact_file.read_bytes()[:kept_bytes])
    monkeypatch.setattr(machine_code, "_iter_cache_directories", lambda: [tmp_path, intact_file.parent])
    assert machine_code._read_cached_code(name) == code != b""


def test_the_name_of_the_file_follows_the_source_and_the_processor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = {machine_code._name_cache_file()}
    monkeypatch.setattr(machine_code, "_PACKAGE_DIR", shutil.copytree(machine_code._PACKAGE_DIR, tmp_path / "copy"))
    for module in machine_code.KERNEL_MODULES:
        (tmp_path / "copy" / Path(module.__file__).name).write_text("changed")
        names.add(machine_code._name_cache_file())
    monkeypatch.setattr(machine_code, "_describe_processor", lambda: ("other", ""))
    assert len(names | {machine_code._name_cache_file()}) == 2 + len(machine_code.KERNEL_MODULES)


@pytest.mark.system
@pytest.mark.parametrize("package", ["numba", "llvmlite"])
def test_without_numba_the_search_plays_and_gives_the_command(tmp_path: Path, package: str) -> None:
    installation = Installation(tmp_path)
    installation.hide_package(package)
    output, warning = installation.start_search().communicate()
    assert output == SEARCH_OUTPUT
    assert warning.count(f"{sys.executable} -m pip install --upgrade numba") == 1


@pytest.fixture
def interpreter(monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Yield a function after whose call the kernels run in the interpreter, which checks every index."""

    def stop_compiled_code() -> None:
        monkeypatch.setattr(machine_code, "_load_machine_code", lambda: None)
        machine_code.bind_kernel.cache_clear()

    yield stop_compiled_code
    machine_code.bind_kernel.cache_clear()


@pytest.mark.system
@pytest.mark.parametrize(
    ("key", "rules"), [("hex8_3p", ""), ("game", "tic_tac_toe"), ("game", "pentago"), ("game", "pig(winscore=10)")]
)
def test_the_interpreter_gives_the_results_of_the_machine_code(key: str, rules: str, interpreter: Any) -> None:
    game, generator = games.load(key, rules), np.random.default_rng(1)
    state, noise = benchmark.random_positions(game, 3, generator), generator.gumbel(size=(3, game.actions))

    def search() -> Any:
        evaluate = Evaluator(game, TableNetwork(game), foresight=False)
        return GumbelSearch(game, evaluate, 40, considered=4, score_span=8).run(state, noise)

    compiled = search()
    interpreter()
    interpreted = search()
    assert compiled.action.tolist() == interpreted.action.tolist()
    assert np.allclose(compiled.policy, interpreted.policy, atol=1e-4)


def test_float16_is_rounded_as_by_numpy() -> None:
    halves = np.arange(0, 1 << 16, 61, dtype=np.uint16).view(np.float16)
    exact_bits = halves[np.isfinite(halves)].astype(np.float32).view(np.uint32)
    random_bits = np.random.default_rng(1).integers(1 << 32, size=2_000, dtype=np.uint32)
    limits = np.array([65_519, 65_520, np.inf, 2.0**-25, 2.0**-24 * 1.5, -0.0], np.float32).view(np.uint32)
    values = np.concatenate([exact_bits, exact_bits + 0x1000, exact_bits + 0x1001, random_bits, limits]).view(
        np.float32
    )
    values = values[~np.isnan(values)]
    with np.errstate(over="ignore"):
        expected = values.astype(np.float16).view(np.uint16).tolist()
    assert [position_kernels._round_to_float16(bits) for bits in values.view(np.uint32).tolist()] == expected


@pytest.mark.system
@pytest.mark.parametrize(
    "rules",
    [
        *("othello", "go(board_size=3)", "chess", "oware", "chinese_checkers(players=3)", "python_tic_tac_toe"),
        *("backgammon", "pig(players=3)", "banqi"),
    ],
)
def test_the_network_gets_the_observations_of_the_game(rules: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executors.workloads._search.positions._TENSOR_BYTES", 4_000)  # Several parts per batch.
    game, generator = games.load("game", rules), np.random.default_rng(1)
    roots = benchmark.random_positions(game, 20, generator)
    parents, actions = np.nonzero(game.legal(roots))
    children, table, seen = game.step(roots.take(parents), actions), TableNetwork(game), set()

    def network(observations: Array) -> tuple[Array, Array]:
        seen.update(row.tobytes() for row in observations)
        return table(observations)

    positions = OpenSpielPositions(game, Evaluator(game, network, foresight=False)._cache, roots, 20 + len(actions))
    positions.submit_roots()()
    leaves = positions.submit_children(parents, actions)()
    assert seen == {row.tobytes() for state in (roots, children) for row in game.observe(state.take(~state.done))}
    expected = Evaluator(game, table, foresight=False)(children)
    assert np.array_equal(leaves.scores, expected.scores)
    assert np.array_equal(leaves.logits, expected.logits[game.legal(children)])


@pytest.mark.parametrize("places", [1, 4, 256])
def test_a_full_cache_returns_what_the_network_would(places: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Evaluator, "PLACES", places)
    game, generator = games.load("square8_3p"), np.random.default_rng(places)
    table, pool = TableNetwork(game), benchmark.random_positions(game, 60, generator)
    evaluate = Evaluator(game, table, foresight=False)
    for _ in range(20):
        states = [pool.take(generator.integers(60, size=generator.integers(1, 30))) for _ in range(2)]
        for state, wait in [(state, evaluate.submit(state)) for state in states]:
            logits, scores = table(game.observe(state))
            evaluation = wait()
            assert np.array_equal(evaluation.logits, np.where(game.legal(state), logits, IMPOSSIBLE))
            assert np.array_equal(evaluation.scores[np.arange(len(scores)), game.mover(state)], scores[:, 0])


def test_the_limited_choices_of_a_root_do_not_reach_the_cache() -> None:
    game = games.load("game", "tic_tac_toe")
    start, noise = game.start(1), np.zeros((1, game.actions))
    search = GumbelSearch(game, Evaluator(game, TableNetwork(game), foresight=False), 12)
    limited = search.run(wrap_position(game, start.states[0], [2, 7]), noise)
    assert set(np.flatnonzero(limited.policy[0])) <= {2, 7}
    fresh_search = GumbelSearch(game, Evaluator(game, TableNetwork(game), foresight=False), 12)
    assert np.array_equal(search.run(start, noise).policy, fresh_search.run(start, noise).policy)


def search_start_position(game: AnyGame, evaluate: Any, state: Any = None) -> Any:
    return GumbelSearch(game, evaluate, 8).run(state or game.start(1), np.zeros((1, game.actions)))


@pytest.mark.parametrize("choices", [[9], [200], [-1], [0] * 10])
def test_actions_outside_the_game_are_refused(choices: list[int]) -> None:
    game = games.load("game", "tic_tac_toe")
    state = wrap_position(game, game.start(1).states[0], choices)
    with pytest.raises(ValueError):
        search_start_position(game, Evaluator(game, TableNetwork(game), foresight=False), state)


@pytest.mark.parametrize(("actions", "players"), [(6, 2), (8, 2), (7, 1)])
def test_outputs_of_the_wrong_shape_are_refused(actions: int, players: int) -> None:
    game, outputs = games.load("connect4_2p"), (np.zeros((1, actions)), np.zeros((1, players)))
    for evaluate in (Evaluator(game, lambda _: outputs, foresight=False), lambda _: Evaluation(*outputs)):
        with pytest.raises(ValueError):
            search_start_position(game, evaluate)


@pytest.mark.parametrize("value", [np.nan, np.inf, -np.inf])
def test_outputs_that_are_not_finite_give_a_legal_move(value: float) -> None:
    game = games.load("game", "tic_tac_toe")

    def network(observations: Array) -> tuple[Array, Array]:
        return np.full((len(observations), 9), value), np.full((len(observations), 2), value)

    state = game.step(game.start(1), np.array([0]))
    assert 0 < search_start_position(game, Evaluator(game, network, foresight=False), state).action[0] < 9


def test_a_search_accepts_an_empty_batch_a_finished_game_pickling_and_a_new_scale() -> None:
    game = games.load("connect4_2p")
    search = GumbelSearch(game, Evaluator(game, TableNetwork(game), foresight=False), 8)
    assert search.run(game.start(0), np.zeros((0, 7))).policy.shape == (0, 7)
    state, noise = game.start(1), np.zeros((1, 7))
    copy = pickle.loads(pickle.dumps(search))
    assert np.array_equal(copy.run(state, noise).policy, search.run(state, noise).policy)
    copy.score_scale = 0
    assert np.allclose(copy.run(state, noise).policy, softmax(copy.evaluate(state).logits))
    for column in (0, 1, 0, 1, 0, 1, 2, 1):
        state = game.step(state, np.array([column]))
    assert search.run(state, noise).score.tolist() == game.scores(state)[0, game.mover(state)].tolist()


@pytest.mark.parametrize("method", ["identity", "step"])
def test_a_game_that_returns_too_many_rows_is_refused(method: str, monkeypatch: pytest.MonkeyPatch) -> None:
    game = games.load("connect4_2p")
    monkeypatch.setattr(game, method, lambda *_: game.start(8) if method == "step" else np.arange(8))
    with pytest.raises(ValueError):
        search_start_position(game, Evaluator(game, TableNetwork(game), foresight=False))
