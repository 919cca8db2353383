"""Runs the built-in programs on each GPU of this machine, and reports how their results differ from the CPU's.

torch is imported only by the processes of `executors.gpu_test`, which run like jobs, under a shim.
"""

from __future__ import annotations

import contextlib
import platform
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from importlib import metadata
from pathlib import Path

from executors.agent.probe_jobs import ProbeError, ProbeRunner
from executors.drivers.local import LocalDriver
from executors.engines.extras import advise_on_extra
from executors.gpu_test.records import STEP_NAMES, DeviceRecord, Record, StepRecord, read_records
from executors.machine.gpu.nvml import GpuReading
from executors.machine.torch_probe import is_busy_error
from ringrift_cluster import __version__
from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.node.doctor import gpus
from ringrift_cluster.node.doctor.gpu_report import GpuReport, GpuTestReport, StepReport, Verdict
from ringrift_cluster.node.doctor.gpus import GpuFinding
from statemachine.conditions import Severity
from statemachine.types import Gpu

#: The limit for all steps on one device. The driver may first have to compile kernels for a very new GPU.
PROCESS_TIMEOUT_S = 300.0
REFERENCE_FIX = f"the programs failed on the CPU; if a module is missing, {advise_on_extra('workloads')}"
TOLERANCE_FIX = "report this result; the tolerances come from CPU kernels, so a small excess may be only rounding"
#: The worker calls the built-in programs as functions, so it must configure torch as they do when they start.
_WORKER_IMPORTS = """
from executors.workloads._torch_environment import disable_torch_kernel_compilation
disable_torch_kernel_compilation()
from executors.gpu_test import worker
"""


async def run_gpu_test(settings: Settings, report_progress: Callable[[str], None]) -> GpuTestReport:
    """Test the GPUs that a node with these settings would offer. Raises OSError without a temporary directory."""
    started_at = time.monotonic()
    scan, facts = gpus.scan_allowed_gpus(settings.gpus)
    gpu_reports = []
    with (
        tempfile.TemporaryDirectory(prefix="gpu-test-", ignore_cleanup_errors=True) as name,
        ThreadPoolExecutor(2) as threads,
    ):
        folder = Path(name)
        probes = ProbeRunner(LocalDriver(folder, threads, threads), folder, env_file=settings.program_env_file)
        if scan.gpus:
            report_progress("checking that torch can use the GPUs")
        findings = await gpus.examine_gpus(scan.gpus, facts, probes)
        workers = _WorkerRunner(probes, report_progress)
        for gpu in scan.gpus:
            # A GPU has no finding of its own only if torch lacks CUDA, which the last finding reports.
            finding = next((finding for finding in findings if finding.gpu == gpu), findings[-1])
            startup = _report_startup(finding)
            records, steps = await workers.test_gpu(gpu) if startup.verdict is Verdict.PASSED else ([], [])
            reading = (scan.readings or {}).get(gpu.uuid)
            gpu_reports.append(_build_gpu_report(gpu, reading, finding, records, [startup, *steps]))
    probe = next((finding.probe for finding in findings if finding.probe and finding.probe.version), None)
    return GpuTestReport(
        verdict=Verdict.combine(report.verdict for report in gpu_reports),
        detail="" if scan.gpus else f"no NVIDIA GPU: {scan.absent}",
        release=__version__,
        os=_describe_operating_system(),
        python=platform.python_version(),
        torch=probe.version if probe else _find_installed_torch_version(),
        torch_cuda=probe.cuda if probe else "",
        driver_cuda=scan.cuda,
        driver=scan.driver,
        seconds=time.monotonic() - started_at,
        gpus=gpu_reports,
    )


class _WorkerRunner:
    """Starts one process for each GPU, so that a GPU in exclusive mode works, and one for the CPU before the first."""

    def __init__(self, probes: ProbeRunner, report_progress: Callable[[str], None]) -> None:
        self._probes = probes
        self._report_progress = report_progress
        #: None until the CPU's process has run, and empty if it succeeded.
        self._reference_error: str | None = None

    async def test_gpu(self, gpu: Gpu) -> tuple[list[Record], list[StepReport]]:
        folder = self._probes.data_dir
        if self._reference_error is None:
            self._report_progress("computing the expected results on the CPU")
            self._reference_error = await self._call_worker("", "compute_reference", folder)
        if self._reference_error:
            return [], [StepReport("reference", Verdict.NOT_TESTED, error=self._reference_error, fix=REFERENCE_FIX)]
        self._report_progress(f"testing {gpu.name} ({gpu.uuid})")
        records_file = folder / f"{gpu.uuid}.jsonl"
        process_error = await self._call_worker(gpu.uuid, "compare_gpu", folder, records_file)
        records = read_records(records_file)
        return records, report_steps(records, process_error)

    async def _call_worker(self, visible_gpu: str, function: str, *paths: Path) -> str:
        """Call a function of the worker in a new process. Return the process's error, or an empty string."""
        script = f"{_WORKER_IMPORTS}worker.{function}(*{[str(path) for path in paths]!r})"
        # The libraries' caches would otherwise remain in the user's directories.
        scratch = dict.fromkeys(("TMPDIR", "XDG_CACHE_HOME", "CUDA_CACHE_PATH"), str(self._probes.data_dir))
        try:
            await self._probes.run(script, PROCESS_TIMEOUT_S, {"CUDA_VISIBLE_DEVICES": visible_gpu, **scratch})
        except ProbeError as error:
            return str(error)
        return ""


def _report_startup(finding: GpuFinding) -> StepReport:
    check = finding.check
    if check.severity is Severity.OK:
        return StepReport("startup", Verdict.PASSED)
    names_no_gpu = finding.gpu.fault_code == "grant"
    verdict = Verdict.FAILED if check.severity is Severity.FAILED and not names_no_gpu else Verdict.NOT_TESTED
    return StepReport("startup", verdict, error=check.cause, fix=check.remedy)


def report_steps(records: Sequence[Record], process_error: str) -> list[StepReport]:
    """Return a report for every step. A process's error belongs to the first step that has no record."""
    reports = [_report_finished_step(record) for record in records if isinstance(record, StepRecord)]
    unfinished_names = list(STEP_NAMES[len(reports) :])
    if process_error:
        name = unfinished_names.pop(0) if unfinished_names else "exit"
        reports.append(_report_error(name, process_error))
    return [*reports, *(StepReport(name, Verdict.NOT_TESTED) for name in unfinished_names)]


def _report_finished_step(record: StepRecord) -> StepReport:
    if record.error:
        return _report_error(record.name, record.error, record.seconds, record.traceback)
    failures = [comparison for comparison in record.comparisons if not comparison.passed]
    verdict = Verdict.FAILED if failures else Verdict.PASSED
    # Rounding explains neither a result that is not finite nor a difference in an exact comparison.
    may_be_rounding = failures and all(failure.difference is not None and failure.tolerance for failure in failures)
    fix = TOLERANCE_FIX if may_be_rounding else ""
    figures = record.seconds, record.peak_bytes, record.comparisons
    return StepReport(record.name, verdict, *figures, fix=fix, graph_failure=record.graph_failure)


def _report_error(name: str, error: str, seconds: float | None = None, traceback: str = "") -> StepReport:
    if is_busy_error(error):
        return StepReport(name, Verdict.NOT_TESTED, seconds, error=error, fix=gpus.BUSY_FIX)
    return StepReport(name, Verdict.FAILED, seconds, error=error, traceback=traceback)


def _build_gpu_report(
    gpu: Gpu, reading: GpuReading | None, finding: GpuFinding, records: Sequence[Record], steps: list[StepReport]
) -> GpuReport:
    device = next((record for record in records if isinstance(record, DeviceRecord)), DeviceRecord("", "", ""))
    capability = finding.probe.capability if finding.probe else None
    return GpuReport(
        uuid=gpu.uuid,
        name=gpu.name,
        verdict=Verdict.combine(step.verdict for step in steps),
        capability=".".join(map(str, capability or ())),
        memory_bytes=gpu.memory_bytes,
        compute_mode=_describe_compute_mode(gpu, reading),
        used_bytes=reading.used_bytes if reading else None,
        other_processes=len(reading.processes) if reading else None,
        cudnn=device.cudnn,
        inference_precision=device.inference_precision,
        training_precision=device.training_precision,
        network=device.network,
        steps=steps,
    )


def _describe_compute_mode(gpu: Gpu, reading: GpuReading | None) -> str:
    if gpu.fault_code == "compute mode":
        return "prohibited"
    if reading is None:
        return ""
    return "exclusive" if reading.single_process else "default"


def _describe_operating_system() -> str:
    kernel = f"{platform.system()} {platform.release()} {platform.machine()}"
    with contextlib.suppress(OSError):
        return f"{platform.freedesktop_os_release()['PRETTY_NAME']}, {kernel}"
    return kernel


def _find_installed_torch_version() -> str:
    try:
        return metadata.version("torch")
    except metadata.PackageNotFoundError:
        return ""
