"""Names the likely cause of a killed shim, and the job that is responsible. No I/O.

    evidence                                                   class
    the guard survived, so only the shim was killed            user
    memory ran out, and this job is the likely cause           oom
    memory ran out because of another job, or of no job        infrastructure
    nothing indicates a shortage of memory                     infrastructure

Every failure has the exit code of SIGKILL, so `user` and `oom` count as external kills (see `jobs.retries`).
A job that kills the node and the shims itself, as `pkill -9 -f python` does, cannot be told from `docker kill`.
"""

from __future__ import annotations

import signal
from typing import Any

import msgspec
from msgspec import Struct

from executors.results.outcome import Failure
from executors.results.output_errors import OUT_OF_MEMORY_ADVICE
from statemachine.jobs.retries import KILLED_EXIT_CODE

#: The share of the limit that indicates a shortage by itself, as the kernel does not count the kills of systemd-oomd.
FULL_SHARE = 0.95
#: The memory pressure that indicates a shortage. By default, systemd-oomd kills at 50 or 60 percent.
STALLED_PERCENT = 25.0
#: Below this share of the limit, the samples were taken too early to show which job has used up the memory.
TELLING_SHARE = 0.5
#: A job that exceeds its reservation by less than this share of the limit is not blamed before a larger job.
OVERRUN_SHARE = 0.1

#: The signal with which the shim has ended the job, by the cause in its exit record.
SIGNALS_BY_CAUSE = {"stop": signal.SIGTERM, "kill": signal.SIGKILL}

NO_EXIT_RECORD_ERROR = (
    "the job's shim left no exit record; check whether the shim was killed, or the disk is full or read-only"
)
SHIM_SIGNAL_ADVICE = (
    "The cluster did not send this signal. Check the program for commands such as `kill $PPID` or `pkill -f python`."
)


class MemorySample(Struct, frozen=True):
    """The last measurement by a job's shim."""

    job: str
    #: The memory of the job's processes, its increase since the previous sample, and the job's `ram_bytes`.
    job_bytes: int
    growth_bytes: int
    reserved_bytes: int
    #: The use and the limit of the cgroup or machine that had the least memory left.
    used_bytes: int
    limit_bytes: int
    stalled_percent: float
    #: Whether `memory.oom.group` makes the kernel kill all processes of the cgroup together.
    is_killed_as_group: bool
    #: The count of the whole machine, because a restarted container has a new cgroup.
    machine_oom_kills: int

    @property
    def expected_bytes(self) -> int:
        """The job's memory at the time of the next sample, which the kill has prevented."""
        return self.job_bytes + self.growth_bytes


class KillEvidence(Struct, frozen=True):
    has_guard_survived: bool
    #: The machine's count of OOM kills when the evidence was gathered.
    machine_oom_kills: int
    #: One sample for each job that was killed at the same time.
    samples: tuple[MemorySample, ...]


def decode_kill_evidence(record: dict[str, Any] | None) -> KillEvidence | None:
    try:
        return msgspec.convert(record, KillEvidence)
    except msgspec.ValidationError:
        return None  # The shim has taken no sample, or the disk was full.


def classify_killed_shim(job: str, evidence: KillEvidence) -> Failure:
    if evidence.has_guard_survived:
        return build_signaled_shim_failure(signal.SIGKILL)
    fullest = max(evidence.samples, key=lambda sample: sample.used_bytes)
    usage = f"{_format_size(fullest.used_bytes)} of {_format_size(fullest.limit_bytes)}"
    if not _has_memory_run_out(evidence, fullest):
        error = f"{NO_EXIT_RECORD_ERROR}. There is no sign that memory ran out ({usage} in use)"
        return Failure("infrastructure", error, KILLED_EXIT_CODE)
    cause = "memory probably ran out, and all jobs of the node were killed"
    culprit = _find_likely_culprit(evidence.samples, fullest)
    if culprit is None:
        error = f"{cause}; the last measurement ({usage} in use) does not show that a job caused it"
        return Failure("infrastructure", error, KILLED_EXIT_CODE)
    reservation = _format_size(culprit.reserved_bytes) if culprit.reserved_bytes else "none"
    details = f"it last used {_format_size(culprit.job_bytes)} and had reserved {reservation}; {usage} were in use"
    if culprit.job != job:
        return Failure(
            "infrastructure", f"{cause}; the likely cause is the job {culprit.job}: {details}", KILLED_EXIT_CODE
        )
    return Failure("oom", f"{cause}; the likely cause is this job: {details}\n{OUT_OF_MEMORY_ADVICE}", KILLED_EXIT_CODE)


def build_signaled_shim_failure(number: signal.Signals) -> Failure:
    error = f"another process signaled the job's shim, so the job received {number.name}\n{SHIM_SIGNAL_ADVICE}"
    return Failure("user", error, 128 + number)


def _has_memory_run_out(evidence: KillEvidence, fullest: MemorySample) -> bool:
    if not fullest.limit_bytes:
        return False  # The operating system reports no memory.
    if fullest.used_bytes >= FULL_SHARE * fullest.limit_bytes or _is_stalled(evidence.samples):
        return True
    # The count includes the kills in other containers, so it needs a second indication.
    has_kernel_killed = any(sample.machine_oom_kills < evidence.machine_oom_kills for sample in evidence.samples)
    return has_kernel_killed and (fullest.is_killed_as_group or _is_telling(fullest))


def _is_stalled(samples: tuple[MemorySample, ...]) -> bool:
    return any(sample.stalled_percent >= STALLED_PERCENT for sample in samples)


def _is_telling(sample: MemorySample) -> bool:
    return sample.used_bytes >= TELLING_SHARE * sample.limit_bytes


def _find_likely_culprit(samples: tuple[MemorySample, ...], fullest: MemorySample) -> MemorySample | None:
    """Return the job that exceeds its reservation most, or else the largest job, or None if no job stands out."""
    if not _is_telling(fullest):
        # A stall takes longer than the interval of the samples, so its cause was outside these jobs.
        return samples[0] if len(samples) == 1 and not _is_stalled(samples) else None
    if 2 * sum(sample.expected_bytes for sample in samples) < fullest.used_bytes:
        return None  # The node process, other programs or files in a tmpfs hold most of the memory.
    greediest = max(samples, key=lambda sample: (sample.expected_bytes - sample.reserved_bytes, sample.job))
    if greediest.expected_bytes - greediest.reserved_bytes >= OVERRUN_SHARE * fullest.limit_bytes:
        return greediest
    return max(samples, key=lambda sample: (sample.expected_bytes, sample.job))


def _format_size(size_bytes: int) -> str:
    return f"{size_bytes / 2**30:.1f} GiB" if size_bytes >= 2**30 else f"{size_bytes >> 20} MiB"
