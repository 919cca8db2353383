"""Self-play, training and evaluation use a simulated GPU, and compute the same results as on the CPU."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from executors.results.classification import classify_job_outcome
from executors.results.outcome import Failure
from executors.workloads.contract import EXIT_OK
from ringrift_cluster.controllers.evaluation.failed_evaluations import CANNOT_PLAY
from tests.executors.results.outcomes import PLAIN, code, work
from tests.executors.workloads import programs
from tests.executors.workloads.cuda import calls
from tests.executors.workloads.cuda.comparison import Comparison, Inputs, create_inputs
from tests.support.gpu_cards import CARDS, H100, L4, RTX_4090, T4, Card
from tests.support.simulated_cuda import simulate_cuda_machine
from tests.support.simulated_cuda.runner import CudaCallError, CudaRunner

pytestmark = pytest.mark.system

LONG = pytest.mark.long("test-gpu")
#: The line games differ in the layers of their network. So do OpenSpiel's games with and without a board.
GAMES = [
    pytest.param(("connect4_2p",), id="connect4_2p"),
    pytest.param(("square8_3p",), id="square8_3p", marks=LONG),
    pytest.param(("hex8_2p",), id="hex8_2p", marks=LONG),
    pytest.param(("board", "tic_tac_toe"), id="tic_tac_toe", marks=LONG),
    pytest.param(("flat", "nim"), id="nim", marks=LONG),
]


@pytest.fixture(scope="module", params=GAMES)
def inputs(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Inputs:
    return create_inputs(tmp_path_factory.mktemp("inputs"), *request.param)


@pytest.fixture
def comparison(runner: CudaRunner, inputs: Inputs, tmp_path: Path) -> Comparison:
    return Comparison(runner, inputs, tmp_path)


def test_training_stops_and_resumes_to_the_weights_of_the_cpu(comparison: Comparison) -> None:
    comparison.compare_training()


def test_selfplay_plays_the_games_of_the_cpu(comparison: Comparison) -> None:
    comparison.compare_selfplay()


@LONG
def test_search_processes_share_one_cuda_context_and_play_the_games_of_the_cpu(comparison: Comparison) -> None:
    # This card is in exclusive compute mode, so a second process could not use it.
    replace(comparison, card=H100).compare_selfplay(processes=2)


@LONG
def test_a_gpu_fault_is_attributed_to_the_gpu_with_several_search_processes(runner: CudaRunner, tmp_path: Path) -> None:
    options = ["--engine=policy-only", "--channels=4", "--processes=2"]
    arguments = Inputs(tmp_path, "connect4_2p").build_arguments(tmp_path, options)
    with pytest.raises(CudaCallError, match=r"WorkloadError: .*NaN"):
        runner.call([L4], calls.run_program_with_nan_results, "selfplay", arguments, "log_softmax")


def test_evaluation_reaches_the_score_of_the_cpu(comparison: Comparison) -> None:
    comparison.compare_evaluation()


@pytest.mark.parametrize("card", [RTX_4090, T4], ids=["bfloat16", "float16"])
def test_half_precision_differs_from_the_cpu_only_by_rounding(comparison: Comparison, card: Card) -> None:
    replace(comparison, card=card).compare_half_precision()


@LONG
@pytest.mark.parametrize("card", CARDS, ids=lambda card: card.label)
def test_an_untrained_network_plays_in_half_precision_on_each_card(comparison: Comparison, card: Card) -> None:
    options = ["--engine=diverse", "--games=6", "--channels=8", "--simulations=2"]
    result = replace(comparison, card=card).run_on_gpu("selfplay", comparison.directory, options)
    assert result["counts"]["games"] == 6


@LONG
def test_the_second_architecture_trains_as_on_the_cpu_and_plays(runner: CudaRunner, tmp_path: Path) -> None:
    inputs = create_inputs(tmp_path / "inputs", "board", "hex(num_rows=3,num_cols=4)", architecture=2)
    comparison = Comparison(runner, inputs, tmp_path)
    comparison.compare_training()
    # The CPU plays the int8 graph, so the games cannot be compared.
    options = [f"--model={inputs.model}", "--games=8", "--simulations=2", "--processes=2"]
    assert comparison.run_on_gpu("selfplay", tmp_path / "selfplay", options)["counts"]["games"] == 8


@LONG
def test_a_program_that_is_started_by_hand_finds_the_gpu(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES")
    for name, value in simulate_cuda_machine(tmp_path / "gpu", L4).items():
        monkeypatch.setenv(name, value)
    process = programs.start(tmp_path, "selfplay", "--config=connect4_2p", "--engine=policy-only", "--games=2")
    exit_code, errors = programs.finish(process)
    assert exit_code == EXIT_OK, errors
    assert programs.result(tmp_path)["metrics"]["device"] == f"cuda ({L4.name})"


@LONG
def test_the_benchmark_measures_the_gpu(runner: CudaRunner, inputs: Inputs, tmp_path: Path) -> None:
    options = [f"--model={inputs.model}", "--batch=8", "--seconds=0", "--simulations=2"]
    assert runner.call([L4], calls.run_program, "benchmark", inputs.build_arguments(tmp_path, options)) == EXIT_OK
    assert runner.usage is not None
    assert runner.usage.operators > 100


@pytest.mark.parametrize(
    ("card", "error_class"),
    [(replace(L4, total_mib=L4.reserved_mib + 1), "oom"), (replace(T4, capability=(6, 1)), "cuda")],
    ids=["too-small", "too-old"],
)
def test_training_on_an_unsuitable_card_fails_in_the_right_class(
    runner: CudaRunner, inputs: Inputs, tmp_path: Path, card: Card, error_class: str
) -> None:
    arguments = inputs.build_arguments(tmp_path, [f"--data={inputs.shard}", "--channels=128"])
    with pytest.raises(CudaCallError) as raised:
        runner.call([card], calls.run_program, "training", arguments)
    verdict = classify_job_outcome(code(1), None, work(), PLAIN, stderr=str(raised.value))
    assert isinstance(verdict, Failure)
    assert verdict.error_class == error_class


@pytest.mark.parametrize("operator", ["conv1d", "log_softmax"], ids=["policy", "score"])
def test_nan_from_a_gpu_fails_a_match_without_a_forfeit(runner: CudaRunner, tmp_path: Path, operator: str) -> None:
    inputs = Inputs(tmp_path, "connect4_2p")
    inputs.run_on_cpu("init", tmp_path, ["--channels=4"])
    arguments = inputs.build_arguments(tmp_path / "match", [f"--a={tmp_path / 'out/model.pt'}", "--b=random"])
    with pytest.raises(CudaCallError, match=r"WorkloadError: .*NaN") as raised:
        runner.call([L4], calls.run_program_with_nan_results, "evaluation", arguments, operator)
    assert CANNOT_PLAY.format("a") not in str(raised.value)


def test_a_model_does_not_forfeit_when_an_exclusive_card_is_busy(
    runner: CudaRunner, inputs: Inputs, tmp_path: Path
) -> None:
    arguments = inputs.build_arguments(tmp_path, [f"--a={inputs.model}", "--b=random"])
    with pytest.raises(CudaCallError, match="busy or unavailable") as raised:
        runner.call([H100], calls.run_program_beside_other_process, "evaluation", arguments)
    assert CANNOT_PLAY.format("a") not in str(raised.value)
