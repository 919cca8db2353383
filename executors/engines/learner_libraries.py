"""The libraries that the built-in programs need, and the package extras that install them."""

from __future__ import annotations

from collections.abc import Sequence
from importlib.util import find_spec

from executors.engines.learner_parameters import WORKLOADS

WORKLOADS_EXTRA, OPENSPIEL_EXTRA = "workloads", "openspiel"
#: The top-level modules that the extra `openspiel` installs. It includes the extra `workloads`.
LIBRARIES = ("numpy", "onnx", "onnxruntime", "open_spiel", "torch")
_OPENSPIEL_OPTION = "--openspiel"


def list_missing_libraries() -> tuple[str, ...]:
    """Return the libraries that this interpreter cannot find, without importing any. Blocking."""
    return tuple(name for name in LIBRARIES if find_spec(name) is None)


def list_required_libraries(argv: Sequence[str]) -> tuple[str, ...]:
    """Return the libraries without which a command of a built-in program fails on every machine and with any values."""
    trains = any(f"{WORKLOADS}.{program}" in argv for program in ("init", "training"))
    plays = any(f"{WORKLOADS}.{program}" in argv for program in ("selfplay", "evaluation"))
    if not trains and not plays:
        return ()
    libraries = ["numpy", "torch"] if trains else ["numpy"]
    if _OPENSPIEL_OPTION in argv:
        libraries += ["onnx", "open_spiel"] if trains else ["open_spiel"]
    return tuple(libraries)


def choose_required_extra(argv: Sequence[str]) -> str:
    return OPENSPIEL_EXTRA if _OPENSPIEL_OPTION in argv else WORKLOADS_EXTRA


def describe_missing_libraries(node: str, libraries: Sequence[str], extra: str) -> str:
    return (
        f"node {node} lacks the package extra `{extra}` ({', '.join(libraries)}); run "
        f"`ringrift-node fleet install {node} --extra {extra}`, or `pip install '.[{extra}]'` in its checkout"
    )
