"""Which exits and results make a job a success, and the error class of the others."""

from __future__ import annotations

import json
import signal

import pytest

from executors.jobs.job_dir import MAX_RESULT_BYTES
from executors.process.shim_client import ExitRecord
from executors.results.classification import (
    NO_RESULT,
    UNKNOWN_SENDER,
    classify_job_outcome,
    classify_terminating_signal,
)
from executors.results.outcome import Failure, Success
from executors.results.output_errors import OUT_OF_MEMORY_ADVICE
from statemachine.settings.templates import Template
from tests.executors.results.outcomes import PLAIN, by_signal, code, work

STRICT = Template(argv=("p",), require_outputs=("games",), require_counts=("games",), exit_codes={3: "verdict"})
GOOD = {"counts": {"games": 5}, "outputs": [{"path": "g.npz", "kind": "games", "counts": {"games": 5}}]}


def result(**more: object) -> bytes:
    return json.dumps(GOOD | more).encode()


OUTSIDE = [{"path": "../x", "kind": "games"}]
NO_START = ExitRecord(127, 0, "spawn", error="x could not be started: [Errno 11] Resource temporarily unavailable")
NO_FILE = ExitRecord(127, 0, "spawn", error="x could not be started in /: [Errno 2] No such file or directory")
NO_TEXT = ExitRecord(127, 0, "spawn", error="x could not be started in /: embedded null byte")
TOO_LONG = ExitRecord(127, 0, "spawn", error="x could not be started in /: [Errno 7] Argument list too long")
NO_RIGHT = ExitRecord(127, 0, "spawn", error="x could not be started in /: [Errno 13] Permission denied")

FAILURES = [
    ("no result is no success", code(0), None, "", "", "no_output", NO_RESULT),
    ("half a result is no success", code(0), b'{"counts": {', "", "", "no_output", "result.json"),
    ("no UTF-8 is no success", code(0), b'{"counts": {"\xff": 1}}', "", "", "no_output", "result.json"),
    ("a negative count is no success", code(0), result(counts={"games": -1}), "", "", "no_output", "counts"),
    ("zero games are no success", code(0), result(counts={"games": 0}), "", "", "no_output", "games"),
    ("a missing kind is no success", code(0), result(outputs=[]), "", "", "no_output", "games"),
    ("an output outside is refused", code(0), result(outputs=OUTSIDE), "", "", "no_output", "../x"),
    ("a huge result is refused", code(0), b" " * (MAX_RESULT_BYTES + 1), "", "", "no_output", str(MAX_RESULT_BYTES)),
    ("exit 1 is the program's own doing", code(1), None, "", "Traceback\nValueError: x", "user", "ValueError: x"),
    ("exit 1 with a result is still a failure", code(1), result(), "", "", "user", "1"),
    ("a traceback of memory is oom", code(1), None, "", "torch.OutOfMemoryError: CUDA out of memory.", "oom", "1"),
    ("a CUDA error is cuda", code(1), None, "", "RuntimeError: CUDA error: unknown error", "cuda", "1"),
    ("a full disk is infrastructure", code(1), None, "", "OSError: No space left on device", "infrastructure", ""),
    ("a SIGKILL of nobody is the program's", by_signal(9), None, "", "", "user", "SIGKILL"),
    ("its shell passes it on", code(137), None, "", "", "user", "SIGKILL"),
    ("OOM kill in a shell", ExitRecord(137, 0, "exited", oom=True), None, "", "", "oom", OUT_OF_MEMORY_ADVICE),
    ("a shell passes on a hangup", code(129), None, "", "", "user", "SIGHUP"),
    ("a shell passes on an interrupt", code(130), None, "", "", "user", "SIGINT"),
    ("a shell passes on a quit", code(131), None, "", "", "user", "SIGQUIT"),
    ("a shell passes on a crash", code(139), None, "", "", "user", "SIGSEGV"),
    ("kill -9 by the kernel for memory is oom", by_signal(9, oom=True), None, "", "", "oom", OUT_OF_MEMORY_ADVICE),
    ("a segmentation fault is the program's own doing", by_signal(11), None, "", "", "user", "SIGSEGV"),
    ("an abort is the program's own doing", by_signal(6), None, "", "", "user", "SIGABRT"),
    ("a bus error is the program's own doing", by_signal(7), None, "", "", "user", "SIGBUS"),
    ("a division by zero is the program's own doing", by_signal(8), None, "", "", "user", "SIGFPE"),
    ("an illegal instruction is the program's own doing", by_signal(4), None, "", "", "user", "SIGILL"),
    ("a forbidden system call is the program's own doing", by_signal(31), None, "", "", "user", "SIGSYS"),
    ("an abort over CUDA is cuda", by_signal(6), None, "", "CUDA error: uncorrectable ECC error", "cuda", "SIGABRT"),
    ("a crash of a full disk is no fault", by_signal(7), None, "", "No space left on device", "infrastructure", ""),
    ("a hangup of nobody is the program's", by_signal(1), None, "", "", "user", "SIGHUP"),
    ("a program that does not exist is the template's fault", NO_FILE, None, "", "", "user", "No such file"),
    ("arguments that no program takes are the template's fault", NO_TEXT, None, "", "", "user", "null byte"),
    ("too many arguments are the template's fault", TOO_LONG, None, "", "", "user", "too long"),
    ("a program that is none is the template's fault", NO_RIGHT, None, "", "", "user", "Permission denied"),
    ("a SIGTERM of nobody is the program's", by_signal(15), None, "", "", "user", UNKNOWN_SENDER),
    ("an exit after a SIGTERM of nobody is the program's", code(143), None, "", "", "user", UNKNOWN_SENDER),
    ("a program that does not start is infrastructure", NO_START, None, "", "", "infrastructure", NO_START.error),
    ("no record is infrastructure", None, None, "", "", "infrastructure", ""),
    ("no record with a result is infrastructure as well", None, result(), "", "", "infrastructure", ""),
    ("no record after a stop is stopped", None, None, "asked", "", "stopped", ""),
    ("a stop without a result is stopped", by_signal(9, "stop"), None, "asked", "", "stopped", ""),
    ("a stop with a bad result is stopped", code(143, "stop"), b"{", "asked", "", "stopped", ""),
    ("a stop with exit 0 and no result is stopped", code(0, "stop"), None, "asked", "", "stopped", ""),
    ("a lapsed lease is a stop", by_signal(15, "lease"), None, "", "", "stopped", ""),
    ("a timeout is a timeout, also with a result", code(0, "stop"), result(), "timeout", "", "timeout", ""),
]  # fmt: skip


@pytest.mark.parametrize(
    ("ended", "data", "cause", "stderr", "error_class", "value"),
    [row[1:] for row in FAILURES],
    ids=[r[0] for r in FAILURES],
)
def test_the_table_of_failures(
    ended: ExitRecord | None, data: bytes | None, cause: str, stderr: str, error_class: str, value: str
) -> None:
    verdict = classify_job_outcome(ended, data, work(), STRICT, cause, stderr)
    assert isinstance(verdict, Failure), verdict
    assert verdict.error_class == error_class
    assert verdict.error
    assert value in verdict.error


@pytest.mark.parametrize("ended", [by_signal(15), code(143), by_signal(9), code(137), by_signal(1), code(130)])
def test_a_signal_from_outside_while_the_provider_takes_the_machine_away_is_preempted(ended: ExitRecord) -> None:
    verdict = classify_job_outcome(ended, None, work(), STRICT, notice=True)
    assert isinstance(verdict, Failure)
    assert (verdict.error_class, UNKNOWN_SENDER in verdict.error) == ("preempted", False)


@pytest.mark.parametrize("ended", [code(1), code(255), by_signal(11), code(139), code(134), by_signal(13)])
def test_a_notice_excuses_no_failure_of_the_program_itself(ended: ExitRecord) -> None:
    verdict = classify_job_outcome(ended, None, work(), STRICT, notice=True)
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "user"


def test_external_termination_is_excused_only_with_evidence() -> None:
    for number in (0, *signal.valid_signals()):
        assert classify_terminating_signal(number, notice=False, out_of_memory=False) == "user"
    assert classify_terminating_signal(signal.SIGKILL, notice=True, out_of_memory=True) == "oom"
    assert classify_terminating_signal(signal.SIGTERM, notice=False, out_of_memory=True) == "user", (
        "somebody else's memory"
    )


SUCCESSES = [
    ("exit 0", code(0), {}, "", False),
    ("a verdict code", code(3), {}, "", False),
    ("a part that the program itself calls one", code(0), {"stopped": True}, "", True),
]


@pytest.mark.parametrize(
    ("ended", "more", "cause", "stopped"), [row[1:] for row in SUCCESSES], ids=[row[0] for row in SUCCESSES]
)
def test_the_table_of_successes(ended: ExitRecord, more: dict[str, object], cause: str, stopped: bool) -> None:
    verdict = classify_job_outcome(ended, result(**more), work(), STRICT, cause)
    assert isinstance(verdict, Success), verdict
    assert (verdict.counts, verdict.stopped) == ({"games": 5}, stopped)
    assert [o.path for o in verdict.outputs] == ["g.npz"]
    assert verdict.exit_code == (ended.code or (128 + ended.signal if ended.signal else 0))


def test_a_stop_before_the_first_game_is_a_stop_and_burns_no_attempt() -> None:
    verdict = classify_job_outcome(
        code(0, "stop"), b'{"counts": {"games": 0}, "stopped": true}', work(), PLAIN, "asked"
    )
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "stopped"
