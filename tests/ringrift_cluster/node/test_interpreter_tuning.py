"""Tests of the interpreter setup that a node performs before it starts threads."""

from __future__ import annotations

import platform
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from executors.results.result_format import ResultFile
from ringrift_cluster.node import interpreter_tuning
from statemachine.commands.work import AddWork
from statemachine.settings.templates import Template

#: A script in which four threads concurrently decode types that have not been used before.
RACE = """
import sys, threading
from typing import Annotated
import msgspec
from ringrift_cluster.node import interpreter_tuning
from statemachine.types import Count, Counts, Id, Short, Tally

SOURCE = '''
class Part(msgspec.Struct):
    path: Annotated[str, msgspec.Meta(min_length=1, max_length=256)]
    kind: Id
    counts: Counts = {}

class Whole(msgspec.Struct):
    counts: Counts = {}
    metrics: Annotated[dict[Short, str | int | float | bool | None], msgspec.Meta(max_length=128)] = {}
    parts: Annotated[tuple[Part, ...], msgspec.Meta(max_length=1024)] = ()
    tally: Annotated[tuple[Tally, ...], msgspec.Meta(max_length=16)] = ()
'''
DATA = b'{"counts": {"games": 1}, "parts": [{"path": "a", "kind": "b", "counts": {"games": 1}}]}'
sys.setswitchinterval(1e-6)
for number in range(200):
    names = {k: v for k, v in globals().items()}
    exec(SOURCE, names)
    KNOW
    barrier = threading.Barrier(4)

    def go():
        barrier.wait()
        msgspec.json.decode(DATA, type=names["Whole"])

    threads = [threading.Thread(target=go) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
"""


@pytest.mark.system
def test_concurrent_first_decoding_of_types_does_not_crash() -> None:
    code = RACE.replace("KNOW", "interpreter_tuning.initialize_msgspec_types()")
    root = Path(__file__).parents[3]
    ended = subprocess.run([sys.executable, "-c", code], cwd=root, capture_output=True, timeout=120, check=False)
    assert (ended.returncode, ended.stderr) == (0, b"")


def test_all_types_of_commands_settings_and_results_are_known() -> None:
    class Local(msgspec.Struct):
        number: int

    assert {AddWork, Template, ResultFile, Local} <= set(interpreter_tuning.initialize_msgspec_types())


@pytest.mark.system
def test_a_node_process_holds_no_library_of_the_workloads() -> None:
    code = "import sys, ringrift_cluster.node.process; print({'torch', 'numpy', 'scipy'} & set(sys.modules))"
    said = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=120, check=True)
    assert said.stdout == "set()\n"


COUNT_ARENAS = """
import ctypes, threading
from ringrift_cluster.node.interpreter_tuning import use_single_malloc_arena
use_single_malloc_arena()
thread = threading.Thread(target=bytearray, args=(10_000,))
thread.start()
thread.join()
ctypes.CDLL(None).malloc_stats()
"""


@pytest.mark.system
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc has this setting")
def test_threads_share_one_malloc_arena() -> None:
    statistics = subprocess.run([sys.executable, "-c", COUNT_ARENAS], check=True, capture_output=True, text=True).stderr
    assert statistics.count("Arena ") == 1
