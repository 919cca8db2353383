"""The error text of a failed program."""

from __future__ import annotations

import subprocess
import sys

import pytest

from executors.jobs.error_summary import MAX_CHARS, combine_stderr_and_stdout, summarize_process_failure

HOW = "it exited with code 1"
TRACEBACK = """Traceback (most recent call last):
  File "play.py", line 3, in <module>
    play(board)
KeyError: 'hex9'"""


def test_an_error_begins_with_the_cause_and_holds_the_end_of_the_traceback() -> None:
    assert summarize_process_failure(HOW, TRACEBACK + "\n") == f"{HOW}: KeyError: 'hex9'\n{TRACEBACK}"
    assert summarize_process_failure(HOW, "no such board\n") == f"{HOW}: no such board"
    assert summarize_process_failure(HOW, " \n") == HOW


def test_long_output_is_truncated_at_the_start() -> None:
    said = "\n".join([*(f"{n} {'x' * 400}" for n in range(30)), "ValueError: it is too large"])
    quoted = summarize_process_failure(HOW, said)
    assert quoted.startswith(f"{HOW}: ValueError: it is too large\n")
    assert quoted.endswith("x\nValueError: it is too large")
    assert len(quoted) <= MAX_CHARS
    line = summarize_process_failure(HOW, "{" + "y" * 100_000 + "the end")
    assert line.endswith("the end")
    assert len(line) <= MAX_CHARS


@pytest.mark.parametrize(
    ("said", "fault"),
    [
        (TRACEBACK.replace("KeyError: 'hex9'", "torch.Stop: a\n  b\nc"), "torch.Stop: a"),
        ("\n".join(f"[rank0]: {line}" for line in TRACEBACK.splitlines()), "KeyError: 'hex9'"),
        (f"{TRACEBACK}\n\nDuring it, another:\n\n{TRACEBACK.replace('hex9', 'hex10')}", "KeyError: 'hex10'"),
        ("usage: play.py [-h]\nplay.py: error: unrecognized arguments: --bord\n", "play.py: error: unrecognized"),
        ("ERROR: no GPU\ncleaning up\ndone", "ERROR: no GPU"),
        ("panicked at main.rs:9\nstack backtrace:\n   0: core::panicking::panic_fmt\n", "panicked at main.rs:9"),
        ("0: RuntimeError: expected c10::Half\n1: step 5\n", "0: RuntimeError: expected c10::Half"),
        ("one\ntwo\n", "two"),
    ],
)
def test_the_line_that_says_what_is_wrong_comes_first(said: str, fault: str) -> None:
    assert summarize_process_failure(HOW, said).startswith(f"{HOW}: {fault}")


def test_an_exception_of_a_group_is_found_in_what_python_prints() -> None:
    code = "raise ExceptionGroup('two', [KeyError('a'), ValueError('b')])"
    said = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False).stderr
    assert summarize_process_failure(HOW, said).startswith(f"{HOW}: ValueError: b\n")


def test_stdout_is_quoted_where_stderr_does_not_say_what_is_wrong() -> None:
    warning = "play.py:3: UserWarning: an unknown setting\n  warnings.warn(text)\n"
    assert summarize_process_failure(
        HOW, combine_stderr_and_stdout(warning, "begun\nno such board: hex9\n")
    ).startswith(f"{HOW}: no such board: hex9\n")
    assert "UserWarning" in combine_stderr_and_stdout(warning, "begun\n")
    assert combine_stderr_and_stdout(TRACEBACK, "begun\n") == TRACEBACK
    assert combine_stderr_and_stdout("", "begun\n") == "begun"
    assert combine_stderr_and_stdout(warning, " ") == warning


def test_the_summary_starts_with_a_blamed_player_however_much_output_surrounds_it() -> None:
    earlier_output = "ERROR: an earlier game crashed" + 200 * "." + "\n"
    blame = "player b cannot play: it crashed\nERROR: no network\nERROR: terminating"
    assert summarize_process_failure("exit 1", 10 * earlier_output + blame) == f"exit 1: {blame}"
    long_summary = summarize_process_failure("exit 1", blame + 5000 * ".")
    assert long_summary.startswith(f"exit 1: {blame}")
    assert len(long_summary) <= 3500
