"""The first line of a build error has the cause, and the message ends with the end of the log."""

from __future__ import annotations

import pytest

from executors.jobs.build_errors import shorten_build_error, summarize_build_failure

NOISE = "".join(f"other.c:{line}:1: warning: unused variable\n" for line in range(100))
LAST_LINE = "make: *** [Makefile:2: engine] Error 1"


@pytest.mark.parametrize(
    ("output", "cause"),
    [
        (f"a.c:3:5: error: 'depht' undeclared\na.c:9:1: error: expected ';'\n{NOISE}", "a.c:3:5: error: 'depht'"),
        (f"\x1b[1ma.c:3:5: \x1b[31mfatal error: \x1b[0mnet.h: No such file\n{NOISE}", "net.h"),
        (f"error[E0425]: cannot find value `depht`\n --> src/main.rs:2:5\n{NOISE}", "src/main.rs:2:5"),
        (f"a.c:(.text+0x5): undefined reference to `probe'\n{NOISE}", "`probe'"),
        (f"{NOISE}the network has the wrong size\n", "wrong size"),
        (f"{NOISE}make: clang: No such file or directory\n", "clang"),
    ],
)
def test_the_cause_and_the_end_survive_shortening(output: str, cause: str) -> None:
    message = shorten_build_error(summarize_build_failure("make", "exit code 2", output + LAST_LINE), 600)
    lines = message.splitlines()
    assert cause in lines[0]
    assert lines[-1] == LAST_LINE
    assert len(message) <= 600
