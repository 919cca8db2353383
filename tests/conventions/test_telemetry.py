"""Libraries that report usage by default are switched off before they are loaded.

Each library is replaced by a stub that prints its opt-out variable, so a failing test sends nothing.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.system

ROOT = Path(__file__).resolve().parents[2]
#: library to its opt-out variable and the only file that may import it
LIBRARIES = {
    "onnxruntime": ("ORT_DISABLE_TELEMETRY", "executors/workloads/nn/compiled.py"),
}


@pytest.mark.parametrize("inherited", [None, "0"])
@pytest.mark.parametrize("library", LIBRARIES)
def test_telemetry_is_off_before_a_library_is_imported(tmp_path: Path, library: str, inherited: str | None) -> None:
    variable, importer = LIBRARIES[library]
    (tmp_path / f"{library}.py").write_text(f"import os\nprint(os.environ.get({variable!r}))\nos._exit(0)\n")
    environment = {name: value for name, value in os.environ.items() if name != variable}
    environment |= {"PYTHONPATH": str(tmp_path)} | ({variable: inherited} if inherited else {})
    command = [sys.executable, "-u", "-P", str(ROOT / importer)]
    assert subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout == "1\n"


@pytest.mark.smoke
def test_no_other_file_imports_these_libraries() -> None:
    statement = re.compile(rf"^\s*(?:import|from) ({'|'.join(LIBRARIES)})\b", re.MULTILINE)
    imports = {
        (library, path.relative_to(ROOT).as_posix())
        for package in ("executors", "ringrift_cluster", "statemachine", "tests")
        for path in (ROOT / package).rglob("*.py")
        for library in statement.findall(path.read_text(encoding="utf-8"))
    }
    assert imports == {(library, importer) for library, (_, importer) in LIBRARIES.items()}
