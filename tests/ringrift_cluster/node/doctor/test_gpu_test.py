"""`doctor --test-gpus`: its reports without torch's help, and whole runs on simulated cards."""

from __future__ import annotations

import fcntl
import json
import math
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import psutil
import pytest
from click.testing import CliRunner

from executors.agent.probe_jobs import ProbeError, ProbeRunner
from executors.gpu_test.networks import BUILT_IN_NETWORK, OPENSPIEL_NETWORK
from executors.gpu_test.records import STEP_NAMES, Comparison, DeviceRecord, StepRecord, append_record, read_records
from executors.machine import torch_builds
from executors.machine.gpu.nvml import GpuReading, GpuScanResult, NvmlScanner
from ringrift_cluster.cli.app import app
from ringrift_cluster.cli.commands.doctor import EXIT_CHECK_FAILED, EXIT_NOT_TESTED
from ringrift_cluster.cli.core.exit_codes import EXIT_INTERRUPTED, EXIT_USAGE
from ringrift_cluster.cli.render.gpu_test import _format_step
from ringrift_cluster.node.doctor import gpus
from ringrift_cluster.node.doctor.gpu_report import Verdict
from ringrift_cluster.node.doctor.gpu_test import _WORKER_IMPORTS, report_steps
from statemachine.types import Gpu
from tests.support import gpu_cards
from tests.support.gpu_cards import H100, L4, MIB, format_card_uuid
from tests.support.simulated_cuda import simulate_cuda_machine
from tests.support.waiting import wait_until

PASSED, FAILED, NOT_TESTED = Verdict
CLOSE, FAR = Comparison("policy", 0.0125, 0.05, True), Comparison("policy", 0.375, 0.05, False)
PASSED_STEPS = [StepRecord(name, 1.5, MIB, (CLOSE,)) for name in STEP_NAMES]
WORKING_TORCH = {"installed": True, "version": "2.13.0", "cuda": "13.0", "capability": [8, 9], "computed": True}
SECRET = "the-root-token-of-this-cluster"


@pytest.mark.parametrize(
    ("records", "process_error", "verdicts"),
    [
        (PASSED_STEPS, "", [PASSED] * 4),
        ([StepRecord("inference", 1, 0, (CLOSE, FAR)), *PASSED_STEPS[1:]], "", [FAILED, PASSED, PASSED, PASSED]),
        ([*PASSED_STEPS[:3], StepRecord("evaluation", 1, error="KeyError")], "", [PASSED, PASSED, PASSED, FAILED]),
        ([*PASSED_STEPS[:3], StepRecord("evaluation", 1, error="CUDA out of memory")], "", [PASSED] * 3 + [NOT_TESTED]),
        (PASSED_STEPS[:1], "killed by signal 11", [PASSED, FAILED, NOT_TESTED, NOT_TESTED]),
        (PASSED_STEPS, "killed by signal 11", [PASSED] * 4 + [FAILED]),
        ([], "device(s) is/are busy or unavailable", [NOT_TESTED] * 4),
        ([], "", [NOT_TESTED] * 4),
    ],
)
def test_only_a_finished_step_within_its_tolerances_passes(
    records: list[StepRecord], process_error: str, verdicts: list[Verdict]
) -> None:
    assert [step.verdict for step in report_steps(records, process_error)] == verdicts


@pytest.mark.parametrize(
    ("comparisons", "has_caveat"),
    [
        ((CLOSE,), False),
        ((CLOSE, FAR), True),
        ((FAR, Comparison("value", None, 0.02, False)), False),
        ((Comparison("legal_games", 1, 0, False),), False),
    ],
)
def test_only_a_failure_that_rounding_could_cause_has_a_caveat(
    comparisons: tuple[Comparison, ...], has_caveat: bool
) -> None:
    step = report_steps([StepRecord("inference", 1, 0, comparisons)], "")[0]
    assert bool(step.fix) == has_caveat


def test_a_correct_step_without_cuda_graphs_passes_and_reports_the_reason() -> None:
    step = report_steps([StepRecord("inference", 1, 0, (CLOSE,), graph_failure="the capture was aborted")], "")[0]
    assert step.verdict is PASSED
    assert "the capture was aborted" in "".join(_format_step(step))


def test_a_torn_record_is_ignored(tmp_path: Path) -> None:
    path = tmp_path / "records"
    assert read_records(path) == []
    append_record(path, PASSED_STEPS[0])
    path.write_bytes(path.read_bytes() + b'{"type": "st')
    assert read_records(path) == PASSED_STEPS[:1]


@pytest.fixture
def run_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., tuple[int, str]]:
    """Run the command on two GPUs with scripted processes. The GPU `GPU-1` computes a wrong policy."""
    devices = tuple(Gpu(f"GPU-{index}", "Card", 24_564 * MIB) for index in range(2))
    reading = GpuReading(1_434 * MIB, 24_564 * MIB, 0, 30, processes=((7, MIB),), single_process=True)
    scan = GpuScanResult(devices, {"GPU-0": reading}, driver="580.95.05", cuda="13.0")
    monkeypatch.setattr(NvmlScanner, "scan", lambda _: scan)
    monkeypatch.setattr(torch_builds, "query_cuda_version_and_capabilities", lambda _: ("", []))
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)

    def run(*arguments: str, torch: Mapping[str, object] = WORKING_TORCH, cpu_error: str = "") -> tuple[int, str]:
        async def run_script(runner: ProbeRunner, script: str, timeout_s: float, env: Mapping[str, str]) -> str:
            gpu = env["CUDA_VISIBLE_DEVICES"]
            if script == gpus.TORCH_PROBE:
                return json.dumps({"python": "python", **torch})
            if cpu_error:
                raise ProbeError(cpu_error)
            first_step = StepRecord("inference", 1, 0, (FAR if gpu == "GPU-1" else CLOSE,))
            for record in (DeviceRecord("91002", "bfloat16", "float32", "tic_tac_toe"), first_step, *PASSED_STEPS[1:]):
                append_record(runner.data_dir / f"{gpu}.jsonl", record)
            return ""

        monkeypatch.setattr(ProbeRunner, "run", run_script)
        result = CliRunner().invoke(app, ["doctor", "--test-gpus", *arguments], env={"RINGRIFT_TOKEN": SECRET})
        assert not list(tmp_path.iterdir())
        assert SECRET not in result.output
        return result.exit_code, result.stdout

    return run


def test_the_text_has_the_machine_and_every_difference(run_command: Callable[..., tuple[int, str]]) -> None:
    code, text = run_command()
    assert code == EXIT_CHECK_FAILED
    for value in ("2.13.0", "580.95.05", "GPU-1", "8.9", "24,564", "1,434", "exclusive", "91002", "bfloat16"):
        assert value in text
    for value in ("0.0125", "0.375", "0.05", "1.5 s", "1.0 MiB", "tic_tac_toe"):
        assert value in text


@pytest.mark.parametrize(
    ("arguments", "scripted", "code", "verdicts"),
    [
        ([], {}, EXIT_CHECK_FAILED, [PASSED, FAILED]),
        (["--gpus", "0"], {}, 0, [PASSED]),
        (["--gpus", "0,5"], {}, EXIT_NOT_TESTED, [PASSED, NOT_TESTED]),
        (["--gpus", "none"], {}, EXIT_NOT_TESTED, []),
        ([], {"torch": {"installed": False}}, EXIT_NOT_TESTED, [NOT_TESTED, NOT_TESTED]),
        ([], {"torch": {"installed": True, "version": "2.13.0+cpu"}}, EXIT_CHECK_FAILED, [FAILED, FAILED]),
        ([], {"cpu_error": "No module named 'onnxruntime'"}, EXIT_NOT_TESTED, [NOT_TESTED, NOT_TESTED]),
    ],
)
def test_the_exit_code_tells_a_failure_from_a_test_that_could_not_run(
    run_command: Callable[..., tuple[int, str]],
    arguments: list[str],
    scripted: dict[str, Any],
    code: int,
    verdicts: list[Verdict],
) -> None:
    actual_code, text = run_command("--json", *arguments, **scripted)
    report = json.loads(text)
    assert (actual_code, [gpu["verdict"] for gpu in report["gpus"]]) == (code, verdicts)
    assert bool(report["detail"]) == (not verdicts)
    assert run_command(*arguments, **scripted)[0] == code


@pytest.mark.parametrize("arguments", [["gpu-7"], ["--python", "python"], ["--data-dir", "."], ["--gpus", "first"]])
def test_arguments_that_would_be_ignored_are_refused(
    run_command: Callable[..., tuple[int, str]], arguments: list[str]
) -> None:
    assert run_command(*arguments) == (EXIT_USAGE, "")


def test_the_worker_turns_off_kernel_compilation_before_it_imports_torch(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("TORCH_DISABLE_NATIVE_JIT", raising=False)
    (tmp_path / "torch.py").write_text("import os\nprint(os.environ['TORCH_DISABLE_NATIVE_JIT'])\nraise SystemExit")
    assert subprocess.check_output([sys.executable, "-c", _WORKER_IMPORTS], cwd=tmp_path, text=True) == "1\n"


def hide_openspiel(tmp_path: Path, variables: dict[str, str]) -> dict[str, str]:
    folder = tmp_path / "hidden-modules"
    folder.mkdir()
    for module in ("pyspiel", "onnx"):
        (folder / f"{module}.py").write_text("raise ModuleNotFoundError(name=__name__)")
    return variables | {"PYTHONPATH": f"{variables['PYTHONPATH']}{os.pathsep}{folder}"}


def start_command(tmp_path: Path, variables: Mapping[str, str]) -> subprocess.Popen[str]:
    """Start the real command, with `tmp_path/files` as its home and temporary directory."""
    (tmp_path / "files").mkdir()
    environment = {name: value for name, value in os.environ.items() if name != "CUDA_VISIBLE_DEVICES"}
    environment |= dict.fromkeys(("HOME", "TMPDIR"), str(tmp_path / "files")) | dict(variables)
    command = [sys.executable, "-m", "ringrift_cluster", "doctor", "--test-gpus", "--json"]
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True)


def run_whole_test(tmp_path: Path, variables: Mapping[str, str]) -> tuple[int, list[dict[str, Any]]]:
    with start_command(tmp_path, variables) as process:
        output, _ = process.communicate()
    assert not list((tmp_path / "files").iterdir())
    return process.returncode, json.loads(output)["gpus"]


def list_steps(gpu: Mapping[str, Any], verdict: Verdict) -> list[str]:
    return [step["name"] for step in gpu["steps"] if step["verdict"] == verdict]


@pytest.mark.long("test-gpu-variants")
def test_every_simulated_card_passes(tmp_path: Path) -> None:
    variables = simulate_cuda_machine(tmp_path / "cuda", *gpu_cards.CARDS)
    code, reports = run_whole_test(tmp_path, variables)
    assert code == 0, reports
    for card, gpu in zip(gpu_cards.CARDS, reports, strict=True):
        assert list_steps(gpu, PASSED) == ["startup", *STEP_NAMES]
        assert all(step["peak_bytes"] > 0 for step in gpu["steps"][1:])
        assert (gpu["name"], gpu["memory_bytes"]) == (card.name, card.total_mib * MIB)
        assert gpu["inference_precision"] == ("float16" if card.capability < (8, 0) else "bfloat16")
        assert gpu["compute_mode"] == ("exclusive" if card is H100 else "default")
        assert gpu["other_processes"] == len(card.processes)


@pytest.mark.long("test-gpu-variants")
@pytest.mark.parametrize("has_openspiel", [True, False], ids=["openspiel", "built_in"])
def test_wrong_numbers_fail_the_steps_that_use_them(tmp_path: Path, has_openspiel: bool) -> None:
    activations = ("relu", "relu_")
    faults = [
        # The startup check computes a convolution and its gradients, so the later steps need other faults.
        ({"convolution": 1.1, "conv2d": 1.1}, {"startup"}, set()),
        ({"convolution_backward": 1.1}, {"startup"}, set()),
        (dict.fromkeys(activations, 1.1), {"inference"}, {"startup"}),
        ({"threshold_backward": 1.1}, {"training"}, {"inference", "selfplay", "evaluation"}),
        ({"_foreach_sqrt": 2}, {"training"}, {"inference", "selfplay", "evaluation"}),
        (dict.fromkeys(activations, -1), {"inference", "training", "evaluation"}, set()),
        (dict.fromkeys(activations, math.nan), set(STEP_NAMES), set()),
    ]
    variables = simulate_cuda_machine(tmp_path / "cuda", *[L4] * len(faults))
    if not has_openspiel:
        variables = hide_openspiel(tmp_path, variables)
    factors = {format_card_uuid(index): fault[0] for index, fault in enumerate(faults)}
    code, reports = run_whole_test(tmp_path, variables | {"SIMULATED_CUDA_WRONG_RESULTS": json.dumps(factors)})
    assert code == EXIT_CHECK_FAILED
    for gpu, (fault, failing, passing) in zip(reports, faults, strict=True):
        assert failing <= set(list_steps(gpu, FAILED)), fault
        assert passing <= set(list_steps(gpu, PASSED)), fault


@pytest.mark.long("test-gpu")
def test_the_network_of_openspiel_configs_passes(tmp_path: Path) -> None:
    code, (gpu,) = run_whole_test(tmp_path, simulate_cuda_machine(tmp_path / "cuda", L4))
    assert code == 0, gpu
    assert gpu["network"] == OPENSPIEL_NETWORK.description


@pytest.mark.long("test-gpu")
def test_a_busy_or_full_gpu_is_not_called_broken(tmp_path: Path) -> None:
    full, nearly_full = (replace(L4, unlisted_mib=L4.free_mib - free_mib) for free_mib in (0, 10))
    variables = hide_openspiel(tmp_path, simulate_cuda_machine(tmp_path / "cuda", H100, full, nearly_full))
    with (tmp_path / "cuda" / f"{format_card_uuid(0)}.lock").open("w") as other_context:
        fcntl.flock(other_context, fcntl.LOCK_EX)
        code, reports = run_whole_test(tmp_path, variables)
    assert code == EXIT_NOT_TESTED
    assert [list_steps(gpu, NOT_TESTED) for gpu in reports] == [["startup"], ["startup"], ["training"]]
    assert reports[-1]["network"] == BUILT_IN_NETWORK.description


@pytest.mark.long("test-gpu")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_test_leaves_no_process_and_no_file(tmp_path: Path, number: int) -> None:
    with start_command(tmp_path, simulate_cuda_machine(tmp_path / "cuda", L4)) as process:
        wait_until(lambda: list(tmp_path.glob("files/*/input-games")), "the CPU's process", 120)
        children = psutil.Process(process.pid).children(recursive=True)
        process.send_signal(number)
    assert process.returncode == EXIT_INTERRUPTED
    assert children
    assert not psutil.wait_procs(children, timeout=10)[1]
    assert not list((tmp_path / "files").iterdir())
