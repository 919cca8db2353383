"""The warning of `fleet create` about packages that a project imports and the machines lack."""

from __future__ import annotations

import json
import re
import shlex
import tomllib
from pathlib import Path

import pytest

from ringrift_cluster.extensions.ssh_fleet.project_imports import ExternalImports, find_external_imports
from ringrift_cluster.extensions.ssh_fleet.project_packages import build_package_warning, list_node_packages

SCRIPTS = {
    "run.sh": b"python -m engine.train",
    "play.py": b"import json, helper\nfrom tools import boards\ndef play():\n  import tqdm",
    "helper.py": b"try:\n  import fast\nexcept ImportError:\n  pass\nif TYPE_CHECKING:\n  import stubs",
    "fast.py": b"import numba",
    "tools/boards.py": b"import numpy.linalg, play",
    "src/engine/__init__.py": b"",
    "src/engine/train.py": b"from . import net",
    "src/engine/net.py": b"from torch import nn",
    "test_play.py": b"import pytest",
    "newer.py": b"import (",
}


@pytest.mark.parametrize(
    ("command", "required", "optional"),
    [
        ("{python} play.py --out {out}/games", {"tqdm", "numpy"}, {"numba"}),
        ("{python} {tree}/fast.py", {"numba"}, set()),
        ("bash ./run.sh", {"torch"}, set()),
        ("{python} newer.py", set(), set()),
        ("build/engine selfplay", set(), set()),
    ],
)
def test_only_the_imports_of_the_stages_count(command: str, required: set[str], optional: set[str]) -> None:
    assert find_external_imports(SCRIPTS, [command]) == ExternalImports(required, optional)


def read_requirements(warning: str) -> list[str]:
    table = re.search(r"\[build\]\n.*", warning)
    assert table
    return shlex.split(tomllib.loads(table[0])["build"]["run"][-1])[2:]


@pytest.mark.system
def test_a_package_is_missing_unless_the_release_or_an_extra_installs_it() -> None:
    assert {"pyyaml", "h11"} <= list_node_packages([""])
    imports = ExternalImports({"numpy", "yaml", "not_installed"}, {"pytest"})
    requirements = read_requirements(build_package_warning("game", "/game", imports, "", ""))
    assert [requirement.partition("==")[0] for requirement in requirements] == ["numpy", "pytest", "pyyaml"]
    assert build_package_warning("game", "/game", imports, "", "s3,workloads") == ""
    assert build_package_warning("game", "/game", ExternalImports(), "", "") == ""


def test_the_table_replaces_a_projects_own_environment(tmp_path: Path) -> None:
    for name, version in (("torch", "2.1+cpu"), ("mine", "1.0")):
        metadata_dir = tmp_path / f"lib/python3.11/site-packages/{name}-{version}.dist-info"
        metadata_dir.mkdir(parents=True)
        (metadata_dir / "METADATA").write_text(f"Name: {name}\nVersion: {version}\n")
        (metadata_dir / "RECORD").write_text(f"{name}/__init__.py,,\n")
    (metadata_dir / "direct_url.json").write_text(json.dumps({"url": "file:///mine", "dir_info": {}}))
    imports = ExternalImports({"torch", "mine"})
    warning = build_package_warning("game", "/game", imports, str(tmp_path / "bin/python"), "workloads")
    assert read_requirements(warning) == ["torch==2.1"]
    assert "mine" in warning
