"""A simulated `nvidia-smi` that answers `--query-gpu`."""

from __future__ import annotations

from pathlib import Path


def simulate_nvidia_smi(directory: Path, driver: str, *capabilities: str) -> Path:
    """Write the program to `directory` and return that path. Without GPUs, it reports a missing driver."""
    directory.mkdir(parents=True, exist_ok=True)
    short = "".join(f"echo '{index}, GPU-{index}abc, {driver}'; " for index in range(len(capabilities)))
    full = "".join(f"echo '{index}, GPU-{index}abc, {driver}, {value}'; " for index, value in enumerate(capabilities))
    if int(driver.partition(".")[0]) < 510:
        full = "echo 'Field \"compute_cap\" is not a valid field to query.'; exit 2"
    script = f'case "$1" in *compute_cap) {full} ;; *) {short} ;; esac'
    if not capabilities:
        script = "echo 'Failed to initialize NVML: Driver/library version mismatch'; exit 18"
    program = directory / "nvidia-smi"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)
    return directory
