"""Judges an ended job: exit status, result.json and the template's requirements become a success or a failure. Pure.

exit 0 (or the exit code of a verdict) and a valid result     Success
told to stop, and a valid result                              Success(stopped=True)
anything else                                                 Failure(error_class, text)

class            when
user             the program refused its arguments, crashed, ended itself, misused CUDA, or does not exist
infrastructure   its shim was killed or could not start it, or its output says that the machine failed
oom              memory ran out, on the host or on a GPU
cuda             the GPU, its driver or its libraries failed
preempted        it was ended by a signal while the provider takes the machine away
timeout          it ran longer than it may
no_output        it succeeded by its exit code, without a valid result
lost             it had started, and no process of it is on this node any more
stopped          it was told to stop and left no valid result
"""

from __future__ import annotations

import errno
import re
import signal
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import PurePosixPath
from typing import Annotated

from msgspec import Meta, Struct, structs

from executors.jobs import output_patterns
from executors.jobs.error_summary import summarize
from executors.jobs.job_dir import MAX_RESULT_BYTES
from executors.jobs.templates import board_of
from executors.machine.gpu.errors import INCOMPATIBLE_GPU
from executors.process.shim_client import ExitRecord
from executors.results import summary
from executors.text import lenient_json
from statemachine.commands.jobs import FailJob
from statemachine.errors import UNDECODABLE
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.settings.templates import Template
from statemachine.tallies import lacks_losses, score_of_counts
from statemachine.types import Count, Counts, Id, MatchResult, Short, Tally

MAX_METRICS = 128
MAX_ERROR_CHARS = 4000
#: the exit code of a workload that ended because of SIGTERM
TERMINATED = 128 + signal.SIGTERM
#: explains an end by a signal that the cluster did not send
UNKNOWN_SENDER = ", which the cluster did not send; the program may have (a script's `kill 0` ends the script as well)"
NO_RESULT = (
    "it exited with 0 and left no result.json; a program writes one before it ends, or `summary` in its template finds "
    "the result in what it prints"
)
#: what to do after memory ran out; it stands below the output, since lists show only the beginning of an error
MORE_MEMORY = (
    "Let it take less memory, such as with a smaller batch, or say in its `needs` how much it takes (`ram_bytes`, of a "
    "GPU `vram_bytes`): then it starts only where that is free."
)
#: what an evaluation has to say
COUNT_BOTH = "have `summary`, `outputs` or its result.json name `wins` and `losses`, or `wins` and `games`"

_OOM = re.compile(
    r"OutOfMemoryError|MemoryError\b|can't allocate memory|Cannot allocate memory|bad_alloc"
    r"|(?i:\b(?:CUDA|HIP|GPU|RESOURCE_EXHAUSTED)\b[^\n]{0,80}?\bout of memory)"
    r"|cudaErrorMemoryAllocation|CUDA_ERROR_OUT_OF_MEMORY|\bCU[A-Z]+_(?:STATUS_)?ALLOC_FAILED"
    r"|memory allocation of \d+ bytes failed|JavaScript heap out of memory"  # Rust, Node.js
)
#: what NVIDIA documents as a fault of the device or its link; it takes precedence over other errors
_DEVICE = re.compile(
    r"uncorrectable (?:ECC|NVLink) error|cudaError(?:ECC|Nvlink)Uncorrectable|CUDA_ERROR_(?:ECC|NVLINK)_UNCORRECTABLE"
    r"|GPU is lost|fallen off the bus"
)
#: What NVIDIA documents as a fault of the CUDA kernel or of the call, which would fail on any device.
#: "device-side assert" alone does not count, since PyTorch prints advice about such asserts after every CUDA error.
_MISUSE = re.compile(
    r"device-side assert triggered|an illegal memory access was encountered|an illegal instruction was encountered"
    r"|misaligned address|unspecified launch failure|the launch timed out and was terminated|hardware stack error"
    r"|invalid program counter|operation not supported on global/shared address space"
    r"|too many (?:resources requested for|blocks in cooperative) launch"
    r"|CUDA error: (?:invalid|operation not (?:supported|permitted))"
    r"|cudaError(?:Assert|Illegal(?:Address|Instruction)|MisalignedAddress|Launch(?:Failure|Timeout|OutOfResources)"
    r"|HardwareStackError|Invalid\w+)\b"
    r"|CUDA_ERROR_(?:ASSERT|ILLEGAL_(?:ADDRESS|INSTRUCTION)|MISALIGNED_ADDRESS|LAUNCH_(?:FAILED|TIMEOUT|OUT_OF_RESOURCES)"
    r"|HARDWARE_STACK_ERROR|INVALID_\w+)\b"
    r"|\bCU[A-Z]+_STATUS_(?:INVALID_VALUE|BAD_PARAM\w*|NOT_SUPPORTED\w*)"
)
_CUDA = re.compile(
    r"CUDA (?:error|driver)|(?i:CUDA failure)|cudaError[A-Z]|CUDA_ERROR_|cuDNN error|\bCU[A-Z]+_STATUS_|NCCL error"
    r"|no CUDA-capable device"
)
#: signals that a program causes by a fault of its own; others are sent, by the program itself or by another one
_CRASHES = frozenset(
    {
        signal.SIGSEGV, signal.SIGABRT, signal.SIGFPE, signal.SIGILL, signal.SIGBUS, signal.SIGSYS, signal.SIGTRAP,
        signal.SIGPIPE, signal.SIGALRM, signal.SIGXCPU, signal.SIGXFSZ,
    }
)  # fmt: skip
#: signals that an exit code of 128 + their number stands for
_PASSED_ON = _CRASHES | {signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGKILL, signal.SIGTERM}
#: errors of a start that will always fail: the template names what does not exist or is no program
_NO_PROGRAM = re.compile(rf"\[Errno ({errno.ENOENT}|{errno.EACCES}|{errno.ENOEXEC}|{errno.ENOTDIR}|{errno.E2BIG})\]")
_INFRASTRUCTURE = re.compile(r"No space left on device|Input/output error|Stale file handle|Disk quota exceeded")


class ResultOutput(Struct, frozen=True, forbid_unknown_fields=True):
    """A file below out/ that the job wants to publish."""

    path: Annotated[str, Meta(min_length=1, max_length=256)]
    kind: Id
    counts: Counts = {}


class ResultFile(Struct, frozen=True):
    """result.json. Other fields are allowed and ignored."""

    counts: Counts = {}
    metrics: Annotated[dict[Short, str | int | float | bool | None], Meta(max_length=MAX_METRICS)] = {}
    outputs: Annotated[tuple[ResultOutput, ...], Meta(max_length=1024)] = ()
    stopped: bool = False
    tally: Annotated[tuple[Tally, ...], Meta(max_length=16)] = ()
    histogram: Annotated[tuple[Count, ...], Meta(max_length=65)] = ()


#: made at import: threads that use a type for the first time at once crash the process (see `prepare_decoders`)
decode_result = lenient_json.decoder(ResultFile)


@dataclass(frozen=True, slots=True)
class Success:
    """A valid result, to be published when its outputs are in the store."""

    counts: dict[str, int]
    metrics: dict[str, str]
    outputs: tuple[ResultOutput, ...]
    match: MatchResult | None
    stopped: bool
    exit_code: int


@dataclass(frozen=True, slots=True)
class Failure:
    error_class: str
    error: str
    exit_code: int = 0

    def command(self, job: Job, at_ms: int) -> FailJob:
        error = self.error[:MAX_ERROR_CHARS] or "it failed without a word"
        return FailJob(job.job, job.fence, self.error_class, error, self.exit_code, at_ms)


def judge(
    ended: ExitRecord | None,
    result: bytes | None,
    work: Work,
    template: Template,
    stop_cause: str = "",
    stderr: str = "",
    absent: str = NO_RESULT,
    stdout: str = "",
    notice: bool = False,
) -> Success | Failure:
    """Decide what an ended job reports.

    `ended` is None when its shim left no record. `stop_cause` is why the agent ended it: empty, `asked` or `timeout`.
    `stderr` has its last lines; those of `stdout` count when `stderr` blames only the program. `absent` is the error
    when there is no result. `notice`: the provider takes the machine away.
    """
    code = exit_code_of(ended) if ended else 0
    if stop_cause == "timeout":
        return Failure("timeout", summarize("it ran longer than its limit and was stopped", stderr), code)
    if ended is None:
        if stop_cause:
            return Failure("stopped", "it was told to stop; its shim was killed and left no exit code")
        return Failure("infrastructure", "its shim was killed by another program, and its processes were ended with it")
    succeeded = has_succeeded(ended, template)
    failure = _failed(ended, template, stderr, notice)
    if failure.error_class == "user" and stdout:
        # Some programs print the machine's error there, and only warnings of libraries on stderr.
        failure = min(failure, _failed(ended, template, stdout, notice), key=lambda one: one.error_class == "user")
    asked = was_stopped(ended, stop_cause)
    if succeeded or (result is not None and (asked or code == TERMINATED)):
        checked = _checked(result, work, template, code, absent, whole=succeeded and not asked)
        if isinstance(checked, Success):
            # It was stopped, so its result is partial.
            return checked if succeeded else replace(checked, stopped=True)
        if not asked:
            return checked if succeeded else failure
    if asked:
        if ended.cause == "lease" and not stop_cause:
            return Failure("infrastructure", "its lease was over before the cluster could be reached again", code)
        return Failure("stopped", summarize(f"it was told to stop; {_how(ended)}", stderr), code)
    return failure


def class_of_signal(number: int, *, notice: bool, out_of_memory: bool) -> str:
    """The error class of a program that neither the agent nor the shim ended.

    `number` is the signal that ended it, or that its exit code stands for (143 is SIGTERM); 0 for any other exit code.
    `notice`: the provider takes the machine away. `out_of_memory`: the kernel killed for memory meanwhile.

    signal                        out of memory   notice   class
    SIGKILL                       yes             any      oom
    a crash (SIGSEGV, ...), 0     any             any      user
    any other                     no              yes      preempted
    any other                     no              no       user

    Without a notice the sender is most often the program: `kill 0` at the end of a script ends the script. As `user`
    the failure uses up an attempt of the item and is compared over the nodes.
    """
    if number == signal.SIGKILL and out_of_memory:
        return "oom"
    return "preempted" if notice and number and number not in _CRASHES else "user"


def is_below_out(path: str) -> bool:
    """Whether an output's path stays below out/."""
    pure = PurePosixPath(path)
    return not pure.is_absolute() and ".." not in pure.parts and str(pure) not in ("", ".")


def exit_code_of(ended: ExitRecord) -> int:
    """The exit code, or 128 + the signal."""
    return ended.code or (128 + ended.signal if ended.signal else 0)


def fails_over_cuda(error_class: str, error: str) -> bool:
    """Whether a failure may be the fault of its GPU: on a bad device correct CUDA code fails as if misused."""
    return error_class == "cuda" or (error_class == "user" and _MISUSE.search(error) is not None)


def signal_of(ended: ExitRecord) -> int:
    """The signal that ended a program, or that its exit code stands for; 0 when there was none."""
    passed_on = ended.code - 128
    return ended.signal or (passed_on if passed_on in _PASSED_ON else 0)


def has_succeeded(ended: ExitRecord, template: Template) -> bool:
    """Whether the program exited with 0, or with the exit code of a verdict."""
    return ended.signal == 0 and (ended.code == 0 or template.exit_codes.get(ended.code) == "verdict")


def was_stopped(ended: ExitRecord, stop_cause: str) -> bool:
    """Whether the agent or the shim ended the program."""
    return bool(stop_cause) or ended.cause in ("stop", "kill", "lease")


def may_have_result(ended: ExitRecord, template: Template, stop_cause: str) -> bool:
    """Whether a result of a program that ended like this may count."""
    return has_succeeded(ended, template) or was_stopped(ended, stop_cause) or exit_code_of(ended) == TERMINATED


def _checked(
    result: bytes | None, work: Work, template: Template, exit_code: int, absent: str, *, whole: bool
) -> Success | Failure:
    def nothing(text: str) -> Failure:
        return Failure("no_output", text, exit_code)

    if result is None:
        return nothing(absent)
    if len(result) > MAX_RESULT_BYTES:
        return nothing(f"its result.json has {len(result)} bytes, {MAX_RESULT_BYTES} are read")
    try:
        value = decode_result(result)
    except UNDECODABLE as error:
        return nothing(f"its result.json cannot be used: {error}")
    for output in value.outputs:
        if not is_below_out(output.path):
            return nothing(f"its result.json names the output {output.path!r}, which is not below out/")
    kinds = {output.kind for output in value.outputs}
    missing = [kind for kind in template.require_outputs if kind not in kinds]
    if missing:
        return nothing(f"it made no output of kind {', '.join(missing)}, which its template requires")
    empty = [name for name in template.require_counts if not value.counts.get(name)]
    if empty:
        return nothing(f"it counted no {', '.join(empty)}, which its template requires")
    if value.counts.get("games") == 0:
        return nothing("it counted no games, and zero games are never a result")
    # Copies of games are not counted, and their results are.
    if not any(rule.distinct for rule in template.outputs) and (wrong := _contradiction(value)):
        return nothing(f"it reports {wrong}, which cannot be; correct the program, or `summary` in its template")
    a, b = work.spec.params.get("participant_a", ""), work.spec.params.get("participant_b", "")
    if a and b and not value.tally:
        if lacks_losses(value.counts):
            return nothing(
                f"it counted {value.counts['wins']} wins, and nothing says how many games it lost; {COUNT_BOTH}"
            )
        value = _with_tally(value, int(board_of(work.spec.config).get("players", "2")), template.seats_a)
    played = any(t.games for t in value.tally)
    # Zero errors are a result; a program that was stopped at zero has made nothing.
    counted = any(value.counts.values()) or (value.counts and whole and not value.stopped)
    if not (value.outputs or value.metrics or played or counted):
        return nothing("its result.json shows nothing: no output, no count and no metric")
    match = None
    if played:
        if not a or not b:
            return Failure("user", "it measured a match, and the item's parameters do not name participant_a and _b")
        match = MatchResult(a, b, tuple(t for t in value.tally if t.games), value.histogram)
    metrics = {name: _text(v) for name, v in value.metrics.items()}
    return Success(value.counts, metrics, value.outputs, match, value.stopped, exit_code)


def _contradiction(value: ResultFile) -> str:
    """The figures of a result that cannot all be true; empty when they can."""
    played = sum(one.games for one in value.tally)
    if played > value.counts.get("games", played):
        return f"{value.counts['games']} games and a tally of {played}"
    return summary.contradiction(value.counts)


def _with_tally(value: ResultFile, players: int, seats_a: int | str | None) -> ResultFile:
    """The counts `wins`, `losses` and `draws` of a program that knows no tally, as games of a against b.

    Which games had one opening is not known, so each counts by itself.

    Of the games from both sides it is not known either which were won from which. Half of each kind is written down for
    each side: ratings and tests depend on the sum alone.
    """
    won, drawn, lost = score_of_counts(value.counts)
    if not won + lost + drawn:
        return value
    if players == 2:
        return structs.replace(value, tally=(Tally(1, 1, won, lost, drawn),), histogram=(lost, drawn, won))
    if seats_a != "both":
        seats = min(int(seats_a or 1), players - 1)
        return structs.replace(value, tally=(Tally(seats, players - seats, won, lost, drawn),))
    # Every other game, in the order won, lost, drawn: both sides have as many games.
    until = [(games + 1) // 2 for games in (0, won, won + lost, won + lost + drawn)]
    first = [after - before for before, after in pairwise(until)]
    rest = [games - half for games, half in zip((won, lost, drawn), first, strict=True)]
    return structs.replace(value, tally=(Tally(1, players - 1, *first), Tally(players - 1, 1, *rest)))


def _text(value: str | int | float | bool | None) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if value is None:
        return ""
    return value[:4096] if isinstance(value, str) else repr(value)


def _failed(ended: ExitRecord, template: Template, last_output: str, notice: bool) -> Failure:
    how, number = _how(ended), signal_of(ended)
    error_class = _class_of(ended, template, last_output, notice)
    if error_class == "user" and number and number not in _CRASHES:
        how += UNKNOWN_SENDER
    error = summarize(how, last_output)
    return Failure(error_class, f"{error}\n{MORE_MEMORY}" if error_class == "oom" else error, exit_code_of(ended))


def _class_of(ended: ExitRecord, template: Template, last_output: str, notice: bool) -> str:
    if ended.cause == "spawn":
        # Without a number it is none of the system's errors, but a text that can be no argument.
        return "user" if _NO_PROGRAM.search(ended.error) or "[Errno" not in ended.error else "infrastructure"
    if ended.signal == 0 and (meaning := template.exit_codes.get(ended.code, "verdict")) != "verdict":
        return meaning
    if template.transient and output_patterns.matches(template.transient, last_output):
        return "infrastructure"
    by_end = class_of_signal(signal_of(ended), notice=notice, out_of_memory=ended.oom)
    return _class_of_output(last_output) if by_end == "user" else by_end


def _class_of_output(last_output: str) -> str:
    """The error class of a program that failed by itself, by its last output."""
    if _OOM.search(last_output):
        return "oom"
    if _DEVICE.search(last_output) or INCOMPATIBLE_GPU.search(last_output):
        return "cuda"
    if _MISUSE.search(last_output):
        return "user"
    if _CUDA.search(last_output):
        return "cuda"
    return "infrastructure" if _INFRASTRUCTURE.search(last_output) else "user"


def _how(ended: ExitRecord) -> str:
    if ended.cause == "spawn":
        return ended.error
    if ended.oom:
        return "the kernel killed it because memory ran out"
    number = signal_of(ended)
    if ended.signal:
        return f"it was ended by signal {number} ({_signal_name(number)})"
    return f"it exited with code {ended.code}" + (f" ({_signal_name(number)})" if number else "")


def _signal_name(number: int) -> str:
    try:
        return signal.Signals(number).name
    except ValueError:
        return "unknown"
