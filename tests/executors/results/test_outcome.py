from __future__ import annotations

import json
import re
import signal

import pytest
from msgspec.structs import replace

from executors.jobs.job_dir import MAX_RESULT_BYTES
from executors.process.shim_client import ExitRecord
from executors.results.classification import (
    NO_RESULT,
    UNKNOWN_SENDER,
    classify_job_outcome,
    classify_terminating_signal,
)
from executors.results.outcome import MAX_ERROR_CHARS, Failure, Success
from executors.results.output_errors import OUT_OF_MEMORY_ADVICE
from executors.results.result_format import is_inside_out_dir
from executors.results.validation import MISSING_LOSSES_ADVICE
from statemachine.commands.work import AddWork
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.templates import Template
from statemachine.types import MatchResult, Tally

PLAIN = Template(argv=("p",))
STRICT = Template(argv=("p",), require_outputs=("games",), require_counts=("games",), exit_codes={3: "verdict"})
GOOD = {"counts": {"games": 5}, "outputs": [{"path": "g.npz", "kind": "games", "counts": {"games": 5}}]}


def work(**params: str) -> Work:
    return Work(AddWork("w", "t", params=params), WorkStatus.RUNNING, 1, 0, 0)


def code(number: int, cause: str = "exited") -> ExitRecord:
    return ExitRecord(number, 0, cause)


def by_signal(number: int, cause: str = "exited", oom: bool = False) -> ExitRecord:
    return ExitRecord(0, number, cause, oom=oom)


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
    ("a lapsed lease is infrastructure", by_signal(15, "lease"), None, "", "", "infrastructure", ""),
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


BELOW = "Compile with `TORCH_USE_CUDA_DSA` to enable device-side assertions."
#: Error output as libraries print it, and its failure class according to NVIDIA's documentation.
GPU_WORDS = [
    ("RuntimeError: CUDA error: device-side assert triggered", "user"),
    ("torch.AcceleratorError: CUDA error: an illegal memory access was encountered", "user"),
    ("RuntimeError: CUDA error: misaligned address", "user"),
    ("RuntimeError: CUDA error: unspecified launch failure", "user"),
    ("RuntimeError: CUDA error: the launch timed out and was terminated", "user"),
    ("RuntimeError: CUDA error: invalid device ordinal", "user"),
    ("RuntimeError: CUDA error: no kernel image is available for execution on the device", "cuda"),
    ("cudaErrorNoKernelImageForDevice", "cuda"),
    ("CUDA_ERROR_NO_BINARY_FOR_GPU", "cuda"),
    ("RuntimeError: cuDNN error: CUDNN_STATUS_NOT_SUPPORTED_ARCH_MISMATCH", "cuda"),
    ("AssertionError: Torch not compiled with CUDA enabled", "cuda"),
    ("RuntimeError: No CUDA GPUs are available", "cuda"),
    ("RuntimeError: The NVIDIA driver on your system is too old (found version 12040).", "cuda"),
    ("UserWarning: CUDA initialization: The NVIDIA driver on your system is too old\nKeyError: 'x'", "user"),
    ("cudaErrorIllegalAddress: an illegal memory access was encountered", "user"),
    ("CUDA_ERROR_ILLEGAL_INSTRUCTION", "user"),
    ("RuntimeError: CUDA error: CUBLAS_STATUS_INVALID_VALUE when calling `cublasSgemm`", "user"),
    ("RuntimeError: cuDNN error: CUDNN_STATUS_BAD_PARAM", "user"),
    ("torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 2.00 GiB", "oom"),
    ("RuntimeError: CUDA error: out of memory", "oom"),
    ("Cuda failure 2 'out of memory'", "oom"),
    ("cudaErrorMemoryAllocation: out of memory", "oom"),
    ("CUDA_ERROR_OUT_OF_MEMORY: out of memory", "oom"),
    ("RuntimeError: CUDA error: CUBLAS_STATUS_ALLOC_FAILED when calling `cublasCreate(handle)`", "oom"),
    ("RuntimeError: cuDNN error: CUDNN_STATUS_ALLOC_FAILED", "oom"),
    ("cuFFT error: CUFFT_ALLOC_FAILED", "oom"),
    ("XlaRuntimeError: RESOURCE_EXHAUSTED: Out of memory while trying to allocate 8 bytes.", "oom"),
    ("numpy._core._exceptions._ArrayMemoryError: Unable to allocate 7.28 TiB", "oom"),
    ("RuntimeError: CUDA error: uncorrectable ECC error encountered", "cuda"),
    ("CUDA error: uncorrectable ECC error encountered\nCUDA error: unspecified launch failure", "cuda"),
    ("RuntimeError: CUDA error: unknown error", "cuda"),
    ("RuntimeError: CUDA error: system not yet initialized", "cuda"),
    ("RuntimeError: CUDA error: CUBLAS_STATUS_EXECUTION_FAILED", "cuda"),
    ("RuntimeError: cuDNN error: CUDNN_STATUS_INTERNAL_ERROR", "cuda"),
    ("Unable to determine the device handle for GPU0: GPU is lost.", "cuda"),
]


@pytest.mark.parametrize(("words", "error_class"), GPU_WORDS, ids=[row[0][:70] for row in GPU_WORDS])
def test_gpu_errors_are_classified_by_their_documented_meaning(words: str, error_class: str) -> None:
    verdict = classify_job_outcome(code(1), None, work(), PLAIN, stderr=f"Traceback\n{words}\n{BELOW}\n")
    assert isinstance(verdict, Failure)
    assert verdict.error_class == error_class


@pytest.mark.parametrize(
    "words",
    [
        "memory allocation of 70368744177664 bytes failed",
        "FATAL ERROR: Reached heap limit Allocation failed - JavaScript heap out of memory",
        "terminate called after throwing an instance of 'std::bad_alloc'",
    ],
)
def test_allocation_abort_is_out_of_memory_in_any_language(words: str) -> None:
    verdict = classify_job_outcome(
        by_signal(signal.SIGABRT), None, work(), PLAIN, stderr=f"game 7\n{words}\nnote: a backtrace\n"
    )
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "oom"


@pytest.mark.parametrize("ended", [code(1), by_signal(9, oom=True)])
def test_an_error_of_memory_begins_with_what_happened_and_ends_with_what_to_do(ended: ExitRecord) -> None:
    said = "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 2.00 GiB"
    verdict = classify_job_outcome(ended, None, work(), PLAIN, stderr=f"{'x' * 400}\n" * 30 + said)
    assert isinstance(verdict, Failure)
    assert said in verdict.error.splitlines()[0]
    assert verdict.error[:MAX_ERROR_CHARS].endswith(f"{said}\n{OUT_OF_MEMORY_ADVICE}"), "it is reported whole"


SUCCESSES = [
    ("exit 0", code(0), {}, "", False),
    ("a verdict code", code(3), {}, "", False),
    ("a part that the program itself calls one", code(0), {"stopped": True}, "", True),
    ("a stop that came after the end", code(0, "stop"), {}, "asked", False),
    ("a part kept at SIGTERM", code(143, "stop"), {}, "asked", True),
    ("a part of a program that was killed after its grace", by_signal(9, "stop"), {}, "asked", True),
    ("a part kept at somebody's SIGTERM", code(143), {}, "", True),
    ("a part left at somebody's SIGTERM, which the program does not handle", by_signal(15), {}, "", True),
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


TALLY = [{"seats_a": 1, "seats_b": 1, "wins_a": 3, "wins_b": 2, "draws": 1}]


def test_an_evaluation_becomes_a_match_of_the_participants_the_item_names() -> None:
    data = json.dumps({"counts": {"games": 6}, "tally": TALLY, "histogram": [0, 1, 1, 1, 0]}).encode()
    verdict = classify_job_outcome(code(0), data, work(participant_a="m1:policy", participant_b="random"), PLAIN)
    assert isinstance(verdict, Success)
    assert verdict.match == MatchResult("m1:policy", "random", (Tally(1, 1, 3, 2, 1),), (0, 1, 1, 1, 0))


def test_evaluation_without_participants_is_a_user_error() -> None:
    verdict = classify_job_outcome(code(0), json.dumps({"tally": TALLY}).encode(), work(participant_a="a"), PLAIN)
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "user"


def test_wins_losses_and_draws_that_were_counted_are_a_match() -> None:
    data = json.dumps({"counts": {"wins": 3, "losses": 2, "draws": 1}}).encode()
    verdict = classify_job_outcome(code(0), data, work(participant_a="m1:policy", participant_b="random"), PLAIN)
    assert isinstance(verdict, Success)
    assert verdict.match == MatchResult("m1:policy", "random", (Tally(1, 1, 3, 2, 1),), (2, 1, 3))
    nobody = classify_job_outcome(code(0), data, work(), PLAIN)
    assert isinstance(nobody, Success)
    assert nobody.match is None


@pytest.mark.parametrize(
    ("seats_a", "tally"),
    [
        (None, (Tally(1, 3, 3, 6, 2),)),
        (1, (Tally(1, 3, 3, 6, 2),)),
        (3, (Tally(3, 1, 3, 6, 2),)),
        (7, (Tally(3, 1, 3, 6, 2),)),
        ("both", (Tally(1, 3, 2, 3, 1), Tally(3, 1, 1, 3, 1))),
    ],
)
def test_wins_of_one_side_among_four_players_are_counted_from_the_seats_that_the_template_names(seats_a, tally) -> None:
    data = json.dumps({"counts": {"wins": 3, "losses": 6, "draws": 2}}).encode()
    item = work(participant_a="m1:policy", participant_b="random")
    item = replace(item, spec=replace(item.spec, config="hex8_4p"))
    verdict = classify_job_outcome(code(0), data, item, replace(PLAIN, seats_a=seats_a))
    assert verdict.match == MatchResult("m1:policy", "random", tally)


def test_a_copy_of_a_config_has_the_seats_of_its_original() -> None:
    data = json.dumps({"counts": {"wins": 3, "losses": 6, "draws": 2}}).encode()
    item = work(participant_a="m1:policy", participant_b="random", config="blokus_4p")
    item = replace(item, spec=replace(item.spec, config="wide"))
    verdict = classify_job_outcome(code(0), data, item, replace(PLAIN, seats_a=1))
    assert verdict.match == MatchResult("m1:policy", "random", (Tally(1, 3, 3, 6, 2),))


def test_a_tally_without_games_is_no_match() -> None:
    data = json.dumps(
        {"counts": {"positions": 9}, "tally": [TALLY[0] | {"wins_a": 0, "wins_b": 0, "draws": 0}]}
    ).encode()
    verdict = classify_job_outcome(code(0), data, work(), PLAIN)
    assert isinstance(verdict, Success)
    assert verdict.match is None


def test_metrics_become_canonical_text() -> None:
    data = json.dumps({"metrics": {"a": 1, "b": 0.25, "c": "x", "d": True, "e": None}}).encode()
    verdict = classify_job_outcome(code(0), data, work(), PLAIN)
    assert isinstance(verdict, Success)
    assert verdict.metrics == {"a": "1", "b": "0.25", "c": "x", "d": "true", "e": ""}


@pytest.mark.parametrize(
    ("path", "good"),
    [("a", True), ("a/b.c", True), ("/a", False), ("../a", False), ("a/../../b", False), (".", False), ("", False)],
)
def test_output_paths_stay_below_out(path: str, good: bool) -> None:
    assert is_inside_out_dir(path) is good


def test_a_result_that_shows_nothing_is_no_success_though_its_template_asks_for_nothing() -> None:
    for shown in ({}, {"tally": [{**TALLY[0], "wins_a": 0, "wins_b": 0, "draws": 0}]}):
        verdict = classify_job_outcome(code(0), json.dumps(shown).encode(), work(), PLAIN)
        assert isinstance(verdict, Failure)
        assert verdict.error_class == "no_output"
    verdict = classify_job_outcome(code(0), b'{"counts": {"games": 0}, "metrics": {"win_rate": "0"}}', work(), PLAIN)
    assert isinstance(verdict, Failure)
    assert (verdict.error_class, "games" in verdict.error) == ("no_output", True)
    for shown in ({"metrics": {"synced": "3"}}, {"counts": {"steps": 0, "files": 1}}, {"counts": {"errors": 0}}):
        assert isinstance(classify_job_outcome(code(0), json.dumps(shown).encode(), work(), PLAIN), Success)


@pytest.mark.parametrize("number", [0, 143])
def test_a_program_that_was_stopped_at_zero_has_made_nothing(number: int) -> None:
    verdict = classify_job_outcome(
        code(number, "stop"), b'{"counts": {"steps": 0}, "stopped": true}', work(), PLAIN, "asked"
    )
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "stopped"


@pytest.mark.parametrize(
    ("shown", "figures"),
    [
        ({"counts": {"games": 5, "wins": 7}}, {"7", "5"}),
        ({"counts": {"games": 10, "wins": 9, "draws": 9, "losses": 9}}, {"9", "10"}),
        ({"counts": {"games": 5, "losses": 6}}, {"6", "5"}),
        ({"counts": {"games": 5}, "tally": TALLY}, {"5", "6"}),
    ],
)
def test_figures_that_contradict_each_other_are_refused_and_never_rated(
    shown: dict[str, object], figures: set[str]
) -> None:
    verdict = classify_job_outcome(
        code(0), json.dumps(shown).encode(), work(participant_a="a", participant_b="b"), PLAIN
    )
    assert isinstance(verdict, Failure)
    assert (verdict.error_class, set(re.findall(r"\d+", verdict.error))) == ("no_output", figures)


@pytest.mark.parametrize("counts", [{"wins": 46}, {"wins": 0}, {"wins": 46, "draws": 2}])
def test_wins_without_losses_or_games_are_refused_and_never_rated(counts: dict[str, int]) -> None:
    data = json.dumps({"counts": counts}).encode()
    verdict = classify_job_outcome(code(0), data, work(participant_a="a", participant_b="b"), PLAIN)
    assert isinstance(verdict, Failure)
    assert MISSING_LOSSES_ADVICE in verdict.error
    assert isinstance(classify_job_outcome(code(0), data, work(), PLAIN), Success), (
        "where nobody plays, wins are a figure like others"
    )


def test_games_without_a_winner_yet_are_no_contradiction() -> None:
    for counts in (
        {"games": 10, "wins": 3, "draws": 1, "losses": 2},
        {"games": 7, "wins": 7},
        {"wins": 7, "losses": 0},
    ):
        data = json.dumps({"counts": counts}).encode()
        assert isinstance(
            classify_job_outcome(code(0), data, work(participant_a="a", participant_b="b"), PLAIN), Success
        )


def test_a_stop_before_the_first_game_is_a_stop_and_burns_no_attempt() -> None:
    verdict = classify_job_outcome(
        code(0, "stop"), b'{"counts": {"games": 0}, "stopped": true}', work(), PLAIN, "asked"
    )
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "stopped"
