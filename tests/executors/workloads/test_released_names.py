"""Programs written for earlier releases can still import the built-in workloads."""

from __future__ import annotations

import json
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from executors import workloads
from statemachine.old_names import MOVED

PACKAGE = workloads.__name__
RECORDINGS = Path(__file__).parents[2] / "compat" / "released"
#: for each module of release 0.3.0, the public names that it defined or imported from its siblings
RELEASED: dict[str, list[str]] = json.loads((RECORDINGS / "8facab5/workloads.json").read_text())
#: the releases whose recordings list the public names that each module defined
LATER_RELEASES = sorted({file.parent.name for file in RECORDINGS.glob("*/workloads.json")} - {"8facab5"})
#: each statement leaves the imported names in the variable `names`
IMPORTS = {
    "import": "import {package}.{module}; names = dir({package}.{module})",
    "import as": "import {package}.{module} as module; names = dir(module)",
    "from package": "from {package} import {module}; names = dir({module})",
    "from module": "from {package}.{module} import {names}; names = dir()",
    "star": "from {package}.{module} import *; names = dir()",
}


@pytest.mark.parametrize("module", RELEASED)
def test_every_released_name_imports_in_every_form(module: str) -> None:
    for form, statement in IMPORTS.items():
        if f"{PACKAGE}.{module}" in MOVED:
            # Each form must work as the first import of a program.
            sys.modules.pop(f"{PACKAGE}.{module}", None)
            vars(workloads).pop(module, None)
        scope: dict[str, Any] = {}
        exec(statement.format(package=PACKAGE, module=module, names=", ".join(RELEASED[module])), scope)
        assert set(RELEASED[module]) <= set(scope["names"]), form


@pytest.mark.parametrize("release", LATER_RELEASES)
def test_every_name_that_a_released_module_defined_still_exists(release: str) -> None:
    missing = []
    for module, names in json.loads((RECORDINGS / release / "workloads.json").read_text()).items():
        imported = import_module(f"{PACKAGE}.{module}")
        missing += [f"{module}.{name}" for name in names if not hasattr(imported, name)]
    assert missing == []


def test_a_graph_is_encoded_with_the_released_arguments() -> None:
    from executors.workloads.compiled import onnxruntime
    from executors.workloads.onnx_graph import Graph

    graph = Graph()
    graph.add("Add", "x", "x", result="doubled")
    session = onnxruntime.InferenceSession(graph.encode({"x": "int64"}, ["doubled"]))
    assert session.run(None, {"x": np.array([1, 2])})[0].tolist() == [2, 4]
