"""Formats the report of `doctor --test-gpus` as plain text."""

from __future__ import annotations

from collections.abc import Iterator

from executors.gpu_test.records import Comparison
from ringrift_cluster.cli.render.format import format_byte_size
from ringrift_cluster.node.doctor.gpu_report import GpuReport, GpuTestReport, StepReport, Verdict

VERDICT_LABELS = {Verdict.PASSED: "passed", Verdict.FAILED: "FAILED", Verdict.NOT_TESTED: "not tested"}
DETAIL_INDENT = " " * 14


def format_gpu_test_report(report: GpuTestReport) -> Iterator[str]:
    yield from _format_fields(
        {
            "Release": report.release,
            "OS": report.os,
            "Python": report.python,
            "torch": _append_cuda_version(report.torch, report.torch_cuda) or "not installed",
            "Driver": _append_cuda_version(report.driver, report.driver_cuda),
        }
    )
    for gpu in report.gpus:
        yield ""
        yield from _format_gpu(gpu)
    yield ""
    verdicts = [gpu.verdict for gpu in report.gpus]
    counts = ", ".join(f"{verdicts.count(verdict)} {label.lower()}" for verdict, label in VERDICT_LABELS.items())
    summary = report.detail or f"GPUs: {counts}; {report.seconds:.0f} s"
    yield from _format_fields({"Result": f"{VERDICT_LABELS[report.verdict]} ({summary})"})


def _append_cuda_version(version: str, cuda: str) -> str:
    return f"{version} (CUDA {cuda})" if cuda else version


def _format_fields(fields: dict[str, str]) -> Iterator[str]:
    return (f"{name:<13} {value}" for name, value in fields.items() if value)


def _format_gpu(gpu: GpuReport) -> Iterator[str]:
    memory = f"{gpu.memory_bytes >> 20:,} MiB" if gpu.memory_bytes else ""
    if gpu.used_bytes is not None:
        memory += f", {gpu.used_bytes >> 20:,} MiB in use (other processes: {gpu.other_processes})"
    yield from _format_fields(
        {
            "GPU": f"{gpu.name} ({gpu.uuid})" if gpu.name else gpu.uuid,
            "Capability": gpu.capability,
            "Memory": memory,
            "Compute mode": gpu.compute_mode,
            "cuDNN": gpu.cudnn,
            "Inference": gpu.inference_precision,
            "Training": gpu.training_precision,
            "Network": gpu.network,
        }
    )
    for step in gpu.steps:
        yield from _format_step(step)


def _format_step(step: StepReport) -> Iterator[str]:
    figures = [] if step.seconds is None else [f"{step.seconds:.1f} s"]
    if step.peak_bytes is not None:
        figures.append(f"peak memory {format_byte_size(step.peak_bytes)}")
    yield f"  {VERDICT_LABELS[step.verdict]:<11} {step.name:<16}{', '.join(figures)}".rstrip()
    details = [_format_comparison(comparison) for comparison in step.comparisons]
    notes = {"slow without CUDA graphs": step.graph_failure, "error": step.error, "fix": step.fix}
    details += [f"{label}: {text}" for label, text in notes.items() if text]
    yield from (DETAIL_INDENT + line for line in [*details, *step.traceback.splitlines()])


def _format_comparison(comparison: Comparison) -> str:
    difference = "not finite" if comparison.difference is None else f"{comparison.difference:.3g}"
    text = f"  {comparison.name:<16}difference {difference}, tolerance {comparison.tolerance:g}"
    if comparison.cpu_value is not None and comparison.gpu_value is not None:
        text += f" (CPU {comparison.cpu_value:g}, GPU {comparison.gpu_value:g})"
    return text if comparison.passed else f"{text}: FAILED"
