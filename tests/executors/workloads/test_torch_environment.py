"""The built-in programs turn off torch's kernel compilation before they import torch. Other programs keep it."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

VARIABLE = "TORCH_DISABLE_NATIVE_JIT"
TRAINING = "executors.workloads.training"


def run_python(folder: Path, arguments: list[str], user_value: str | None = None) -> list[str]:
    """Run Python with the modules in `folder`, and return the lines of its output."""
    environment = {name: value for name, value in os.environ.items() if name != VARIABLE}
    environment["PYTHONPATH"] = str(folder)
    if user_value is not None:
        environment[VARIABLE] = user_value
    output = subprocess.check_output([sys.executable, *arguments], env=environment, text=True, timeout=120)
    return output.splitlines()


@pytest.mark.system
@pytest.mark.parametrize(
    ("arguments", "user_value", "expected_value"),
    [
        # torchrun starts its workers with -u.
        (["-u", "-m", TRAINING, "--steps", "1"], None, "1"),
        ([f"-m{TRAINING}"], None, "1"),
        (["-m", TRAINING], "0", "0"),
        (["-c", "import own_package.train"], None, "None"),
        (["-m", "own_package.train", TRAINING], None, "None"),
    ],
)
def test_the_value_when_torch_is_imported(
    tmp_path: Path, arguments: list[str], user_value: str | None, expected_value: str
) -> None:
    (tmp_path / "torch.py").write_text(f"import os\nprint(os.environ.get({VARIABLE!r}))\nraise SystemExit")
    package = tmp_path / "own_package"
    package.mkdir()
    (package / "__init__.py").write_text("import executors.workloads.contract")
    (package / "train.py").write_text("import torch")
    assert run_python(tmp_path, arguments, user_value) == [expected_value]


@pytest.mark.long("test-gpu")
def test_torch_reads_the_variable(tmp_path: Path) -> None:
    pytest.importorskip("torch", minversion="2.13")
    question = "sys.modules['torch._native.common_utils'].check_native_jit_disabled()"
    (tmp_path / "sitecustomize.py").write_text(f"import atexit, sys\natexit.register(lambda: print({question}))")
    assert run_python(tmp_path, ["-m", TRAINING, "--help"])[-1] == "True"
