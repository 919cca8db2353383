"""Gathers the evidence about shims that ended without an exit record. Runs on the job's machine, also on SSH hosts."""

from __future__ import annotations

import contextlib
import json
import threading
import time
from pathlib import Path
from typing import Any

from executors.process import control as process_control
from executors.process import memory_samples, oom_kills, shim_files

EVIDENCE_FILE = "kill-evidence.json"
#: Jobs count as killed together if their last samples are this close. A shortage of memory can stall a shim for long.
SAME_KILL_S = 60.0
GUARD_TIMEOUT_S = 30.0

_lock = threading.Lock()


def record_kill_evidence(job_dir: Path) -> dict[str, Any] | None:
    """Store and return the evidence about a job's shim, or return None if it left an exit record or no sample. Blocks.

    All jobs that were killed together get the same evidence at once, because a reported job's directory may be deleted
    before the next job is examined. `executors.results.killed_shims.KillEvidence` describes the fields.
    """
    if (job_dir / "exit.json").exists():
        return None
    _wait_for_guard(job_dir)
    with _lock:
        sample = _read_sample_of_unexplained_kill(job_dir)
        if sample is None:
            return shim_files.read_json_record(str(job_dir / EVIDENCE_FILE))
        has_guard_survived = (job_dir / shim_files.SHIM_KILLED_FILE).exists()
        samples = {job_dir: sample}
        if not has_guard_survived:
            samples.update(_find_jobs_killed_together(job_dir, sample))
        evidence = {
            "has_guard_survived": has_guard_survived,
            "machine_oom_kills": oom_kills.read_machine_oom_kill_count(),
            "samples": list(samples.values()),
        }
        for folder in samples:
            save_kill_evidence(folder, evidence)
        return evidence


def save_kill_evidence(job_dir: Path, evidence: dict[str, Any]) -> None:
    with contextlib.suppress(OSError):  # Without evidence, the kill is not held against the job.
        shim_files.write_atomically(str(job_dir / EVIDENCE_FILE), json.dumps(evidence))


def _wait_for_guard(job_dir: Path) -> None:
    deadline_s = time.monotonic() + GUARD_TIMEOUT_S
    while _is_supervised(job_dir) and time.monotonic() < deadline_s:
        time.sleep(0.05)  # Poll, because the guard is not a child of this process.


def _is_supervised(job_dir: Path) -> bool:
    return bool(process_control.find_job_pids(job_dir, process_control.SHIM_VARIABLE))


def _read_sample_of_unexplained_kill(job_dir: Path) -> dict[str, Any] | None:
    if (job_dir / "exit.json").exists() or (job_dir / EVIDENCE_FILE).exists():
        return None
    sample = shim_files.read_json_record(str(job_dir / memory_samples.SAMPLE_FILE))
    return sample if sample is not None and isinstance(sample.get("at_s"), (int, float)) else None


def _find_jobs_killed_together(job_dir: Path, own_sample: dict[str, Any]) -> dict[Path, dict[str, Any]]:
    samples = {}
    for folder in sorted(job_dir.parent.iterdir()):
        sample = _read_sample_of_unexplained_kill(folder)
        if sample is None or sample.get("boot_id") != own_sample.get("boot_id"):
            continue
        is_simultaneous = abs(sample["at_s"] - own_sample["at_s"]) <= SAME_KILL_S
        if is_simultaneous and not _is_supervised(folder) and not (folder / shim_files.SHIM_KILLED_FILE).exists():
            samples[folder] = sample
    return samples
