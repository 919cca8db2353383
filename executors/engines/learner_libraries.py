"""The libraries that the built-in programs need, and the package extras that install them."""

from __future__ import annotations

import subprocess
import sys
import threading
from collections.abc import Sequence
from importlib.util import find_spec

from executors.engines.extras import advise_on_extra
from executors.engines.learner_parameters import OPENSPIEL_OPTION, find_program

WORKLOADS_EXTRA, OPENSPIEL_EXTRA = "workloads", "openspiel"
#: The top-level modules that the extra `openspiel` installs. It includes the extra `workloads`.
LIBRARIES = ("numba", "numpy", "onnx", "onnxruntime", "open_spiel", "torch")


def list_missing_libraries() -> tuple[str, ...]:
    """Return the libraries that this interpreter cannot find, without importing any. Blocking."""
    return tuple(name for name in LIBRARIES if find_spec(name) is None)


def list_required_libraries(argv: tuple[str, ...], *, reads_files_on_cpu: bool) -> tuple[str, ...]:
    """Return the libraries without which a job of a built-in program fails, whatever its parameters."""
    program = find_program(argv)
    if not program:
        return ()
    trains = program in ("init", "training")
    libraries = ["numpy", "torch"] if trains else ["numpy"]
    if reads_files_on_cpu and not trains:
        libraries.append("onnxruntime")  # The input files of a job that plays are its models.
    if OPENSPIEL_OPTION in argv:
        libraries += ["onnx", "open_spiel"] if trains else ["open_spiel"]
    return tuple(libraries)


def has_uncompiled_search(missing_libraries: Sequence[str]) -> bool:
    """Return whether a node can run the built-in self-play, but only slowly, as after an upgrade without the extra."""
    return "numba" in missing_libraries and not {"numpy", "onnxruntime"}.intersection(missing_libraries)


def compile_search_in_background() -> None:
    """Compile the search while a new node starts, so that its first jobs need not. A job reports any failure."""
    command = [sys.executable, "-P", "-m", "executors.workloads._search"]
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    threading.Thread(target=subprocess.run, args=(command,), kwargs=streams, daemon=True).start()


def choose_required_extra(argv: Sequence[str]) -> str:
    return OPENSPIEL_EXTRA if OPENSPIEL_OPTION in argv else WORKLOADS_EXTRA


def describe_missing_libraries(node: str, libraries: Sequence[str], extra: str, *, is_remote: bool = True) -> str:
    advice = advise_on_extra(extra, node, is_remote=is_remote)
    return f"node {node} lacks the package extra `{extra}` ({', '.join(libraries)}); {advice}"
